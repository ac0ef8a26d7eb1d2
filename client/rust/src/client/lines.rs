//! Calls that wait in this process, because enough of their kind wait at the cluster.
//!
//! A resource's queue takes 5,000 requests of a consumer by default, and a connection 15,360. The cluster refuses the rest, which then poll,
//! get in by chance, and keep out requests for other resources. The cluster serves requests of one kind in order anyway, so only the first
//! of them need to be there.
//!
//! Those that follow do not claim their time in line as `waited_for`: they would overtake the first ones, whose way to the cluster took longer.

use std::time::Duration;

use tokio::time::timeout;
use tollgate_proto::v1::AcquirePermitRequest;

use crate::{
    clock::SleepAwareInstant,
    keyed_semaphore::{KeyedSemaphore, Ticket},
    request_kind::kind,
};

/// Calls of one kind that wait at the cluster, at most.
const ASKING_MAX: usize = 1_000;

/// The lines of a client, by kind of request.
pub(crate) struct Lines(KeyedSemaphore);

/// A place in a line, until it is dropped.
pub(crate) struct Place<'a> {
    _ticket: Ticket<'a>,
    /// How long it stood in line.
    pub(crate) waited: Duration,
}

impl Default for Lines {
    fn default() -> Lines {
        Lines(KeyedSemaphore::new(ASKING_MAX))
    }
}

impl Lines {
    /// Waits until the request may go to the cluster, for at most `wait`. After that, the cluster decides it at once.
    pub(crate) async fn enter(&self, request: &AcquirePermitRequest, wait: Duration) -> Place<'_> {
        let (mut ticket, mut waited) = (self.0.join(kind(request)), Duration::ZERO);
        if !ticket.has_turn() && request.max_wait.is_some() {
            let since = SleepAwareInstant::now();
            let _ = timeout(wait, ticket.turn()).await;
            waited = since.elapsed();
        }
        Place { _ticket: ticket, waited }
    }
}
