//! The holder of a connection: the bearer of the first token that was sent on it.
//!
//! Anybody can open connections, and who calls is known only later. Then a bearer who holds as many as are left is refused, and the
//! connection closed, so that others find one ([`FairSemaphore`]). Callers without a token are bounded by their address alone.

use std::sync::{Arc, OnceLock};

use prometheus_client::metrics::counter::Counter;
use tollgate_limiter::TokenId;
use tollgate_replica::fair_semaphore::{FairPlace, FairSemaphore};

/// The holder of one connection.
#[derive(Debug)]
pub struct Holder {
    places: Arc<FairSemaphore>,
    /// Counts the connections that are closed.
    refused: Counter,
    /// Nothing until a token is shown. None if its bearer held too many connections by then.
    place: OnceLock<Option<FairPlace>>,
}

impl Holder {
    /// Nobody yet.
    pub fn new(places: Arc<FairSemaphore>, refused: Counter) -> Arc<Holder> {
        Arc::new(Holder { places, refused, place: OnceLock::new() })
    }

    /// The bearer of a token calls. Returns whether the connection is open to them.
    pub fn admits(&self, token: TokenId) -> bool {
        let place = self.place.get_or_init(|| {
            let place = self.places.take(token);
            self.refused.inc_by(u64::from(place.is_none()));
            place
        });
        place.is_some()
    }

    /// Whether the connection is to be closed.
    pub fn is_refused(&self) -> bool {
        matches!(self.place.get(), Some(None))
    }
}
