//! What the proxy knows about waiting: the calls that wait, the permits that it has fetched in advance, and
//! how long callers and the vendor take.

mod hang_ups;
mod prefetch_pool;
mod queued;
mod response_times;
mod retry_schedule;
mod successes;
mod waiters;

use std::time::Duration;

pub use self::{
    hang_ups::{Caller, HangUps, longest_similar},
    prefetch_pool::PrefetchPool,
    queued::QueueTransport,
    response_times::ResponseTimes,
    retry_schedule::RetrySchedule,
    successes::Successes,
    waiters::{Backlog, Waiters},
};

/// The minimum timeout for a request to the cluster, even if the caller does not want to wait. It is longer
/// than a leader failover.
pub const DECISION_TIME: Duration = Duration::from_secs(2);
