//! Bounds how many calls of one connection may wait in the queue. A connection carries a bounded number of
//! open calls; if all of them were waiting for slots, the client could not send the releases that free those
//! slots.

use std::{collections::HashMap, net::SocketAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::status::ApiError;

/// Maximum number of calls on one connection that may wait in the queue; a batch counts as one. This leaves
/// about a thousand of the connection's HTTP/2 streams ([`tollgate_net::ports`]) for other calls, such as
/// releases.
pub const WAITING_PER_CONNECTION_MAX: usize = 15_360;

/// Counts the waiting calls of each connection.
#[derive(Clone, Default)]
pub struct ConnectionWaitLimit {
    /// A connection is identified by the client's address and port.
    by_connection: Arc<Mutex<HashMap<SocketAddr, usize>>>,
}

/// Counts one waiting call against its connection's limit until it is dropped.
pub struct WaitSlot {
    limit: ConnectionWaitLimit,
    connection: SocketAddr,
}

impl ConnectionWaitLimit {
    /// Counts a call that may wait for `max_wait` against its connection's limit. Returns `None` if the call
    /// does not wait.
    ///
    /// # Errors
    ///
    /// `OVERLOADED` if the connection already has the maximum number of waiting calls.
    pub fn enter(
        &self,
        connection: Option<SocketAddr>,
        max_wait: Duration,
    ) -> Result<Option<WaitSlot>, ApiError> {
        // A call from within this process has no connection.
        let Some(connection) = connection else { return Ok(None) };
        if max_wait.is_zero() {
            return Ok(None);
        }

        let mut by_connection = self.by_connection.lock();
        let waiting = by_connection.entry(connection).or_default();
        if *waiting >= WAITING_PER_CONNECTION_MAX {
            return Err(ApiError::too_many_waiting("connection", WAITING_PER_CONNECTION_MAX));
        }
        *waiting += 1;
        Ok(Some(WaitSlot { limit: self.clone(), connection }))
    }
}

impl Drop for WaitSlot {
    fn drop(&mut self) {
        let mut by_connection = self.limit.by_connection.lock();
        let Some(waiting) = by_connection.get_mut(&self.connection) else { return };
        *waiting -= 1;
        if *waiting == 0 {
            by_connection.remove(&self.connection);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT: Duration = Duration::from_secs(1);

    #[test]
    fn a_connection_with_too_many_waiting_calls_is_refused_without_affecting_others() {
        let limit = ConnectionWaitLimit::default();
        let connection = |port| Some(SocketAddr::from(([127, 0, 0, 1], port)));
        let wait_from_port = |port| limit.enter(connection(port), WAIT);
        let mut slots: Vec<_> = (0..WAITING_PER_CONNECTION_MAX).map(|_| wait_from_port(1).ok()).collect();
        assert!(wait_from_port(1).is_err());
        assert!(limit.enter(connection(1), Duration::ZERO).is_ok(), "it does not wait");
        assert!(wait_from_port(2).is_ok());
        slots.pop();
        assert!(wait_from_port(1).is_ok());
        drop(slots);
        assert!(limit.by_connection.lock().is_empty(), "idle connections leave nothing behind");
    }
}
