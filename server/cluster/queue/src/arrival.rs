//! The order in which requests arrived at the queue.

use tollgate_limiter::Nanos;

use super::{QueueTime, WaiterId};

/// A request's position in the order of arrival. Requests that arrived at the same time are ordered by when
/// they entered the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Arrival {
    pub at: ArrivedAt,
    pub id: WaiterId,
}

/// When a request began to wait, in nanoseconds of the leader's clock. Negative if the request was already
/// waiting on another node before that clock started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ArrivedAt(pub i64);

impl ArrivedAt {
    /// The arrival time of a request that has waited for `waited` by `now`.
    pub fn before(now: QueueTime, waited: Nanos) -> ArrivedAt {
        let now_ns = i64::try_from(now.monotonic.0).unwrap_or(i64::MAX);
        let waited_ns = i64::try_from(waited.0).unwrap_or(i64::MAX);
        ArrivedAt(now_ns - waited_ns)
    }

    /// When the request entered this queue, given that it had already waited for the duration `waited` in
    /// earlier attempts.
    pub fn entered_at(self, waited: Nanos) -> Nanos {
        Nanos(u64::try_from(self.0.saturating_add_unsigned(waited.0)).unwrap_or(0))
    }

    /// How long the request has waited by `now`.
    pub fn waited(self, now: QueueTime) -> Nanos {
        let now = ArrivedAt::before(now, Nanos::ZERO);
        Nanos(u64::try_from(now.0.saturating_sub(self.0)).unwrap_or(0))
    }
}
