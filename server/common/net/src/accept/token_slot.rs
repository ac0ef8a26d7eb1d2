//! Limits connections per token. A connection counts against the first token that is sent on it.
//!
//! The caller is unknown when a connection is accepted, so this limit applies at the first request with a
//! token. If that token already holds as many connections as the port has left, the request is refused and
//! the connection closed, which leaves room for other tokens ([`FairSemaphore`]). Callers without a token are
//! limited only by address.

use std::sync::{Arc, OnceLock};

use prometheus_client::metrics::counter::Counter;
use tollgate_model::TokenId;
use tollgate_runtime::fair_semaphore::{FairPlace, FairSemaphore};

/// Records which token a connection counts against.
#[derive(Debug)]
pub struct TokenSlot {
    /// Divides the port's connections among the tokens.
    connections_by_token: Arc<FairSemaphore>,
    /// The metric that counts connections that were closed because their access token had too many open
    /// connections.
    refused: Counter,
    /// Unset until the client presents a token.
    admission: OnceLock<Admission>,
}

#[derive(Debug)]
enum Admission {
    /// The connection counts against its token until the place is dropped.
    Admitted { _place: FairPlace },
    /// The token already had too many connections.
    Refused,
}

impl TokenSlot {
    /// Creates the state for a connection that has not presented a token yet.
    pub fn new(connections_by_token: Arc<FairSemaphore>, refused: Counter) -> Arc<TokenSlot> {
        Arc::new(TokenSlot { connections_by_token, refused, admission: OnceLock::new() })
    }

    /// Returns whether requests may use this connection. The first call counts the connection against
    /// `token`.
    pub fn admits(&self, token: TokenId) -> bool {
        let admission = self.admission.get_or_init(|| match self.connections_by_token.take(token) {
            Some(place) => Admission::Admitted { _place: place },
            None => {
                self.refused.inc();
                Admission::Refused
            }
        });
        matches!(admission, Admission::Admitted { .. })
    }

    /// Whether the connection must be closed because its token has too many connections.
    pub fn is_refused(&self) -> bool {
        matches!(self.admission.get(), Some(Admission::Refused))
    }
}
