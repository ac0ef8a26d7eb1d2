//! The wait that a client asks for. Followers forward it to the leader, so its field numbers must stay.

use minicbor::{Decode, Encode};
use tollgate_limiter::{JobId, Nanos};

/// How long a request may wait in the queue. The time counts from the first attempt, even if the leader has
/// changed since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Wait {
    /// The maximum wait, counted from the first attempt. It never extends beyond the call's deadline.
    #[n(0)]
    pub max_wait: Nanos,
    /// How much of `max_wait` had passed when this attempt began. Larger values count as `max_wait`.
    #[n(1)]
    pub waited_for: Nanos,
    /// The length of this attempt, if it is a long poll. Its client then stops listening, and sends the next
    /// attempt.
    #[n(2)]
    pub long_poll: Option<Nanos>,
    /// The client will ask again after a denial.
    #[cbor(n(3), default, skip_if = "std::ops::Not::not")]
    pub asks_again: bool,
    /// The request has low priority, and its client has sent it with others that share one response, so it
    /// takes no turns. This has nothing to do with the scheduler's batches.
    #[cbor(n(4), default, skip_if = "std::ops::Not::not")]
    pub is_in_batch: bool,
    /// The job that sends the request, and comes back after a denial.
    #[n(5)]
    pub job: Option<JobId>,
}

impl Wait {
    /// The wait of an attempt that is no long poll.
    pub fn new(max_wait: Nanos, waited_for: Nanos) -> Wait {
        Wait { max_wait, waited_for, long_poll: None, asks_again: false, is_in_batch: false, job: None }
    }

    /// Returns how long the request waited before this attempt, capped at `max_wait`.
    pub fn before(self) -> Nanos {
        self.waited_for.min(self.max_wait)
    }

    /// Returns how much longer the request may wait.
    pub fn left(self) -> Nanos {
        self.max_wait.saturating_sub(self.waited_for)
    }
}
