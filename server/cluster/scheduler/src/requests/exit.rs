//! The ways in which a request ends.

use std::sync::Arc;

use minicbor::{Decode, Encode};
use tollgate_limiter::{Acquire, CommandResult, Label, Nanos, ResourceName};
use tollgate_queue::{Bound, MAX_WAITERS};

use super::Wait;

/// A request that has ended.
#[derive(Debug)]
pub struct Exit<C> {
    /// Where the reply goes.
    pub caller: C,
    /// How the request has ended.
    pub ending: Ending,
    /// Whether the request was in a batch when it ended. If not, it was decided from the applied state, which
    /// is outdated if this leader has been deposed.
    pub was_proposed: bool,
    /// How long the request had waited, including earlier attempts, when it was last chosen, denied or
    /// cancelled in the waiting queue.
    pub waited: Nanos,
    /// The wait that the client had asked for.
    pub wait: Option<Box<Wait>>,
}

/// How a request has ended.
#[derive(Debug)]
pub enum Ending {
    /// A command other than a permit request was applied, with this result.
    Applied(Box<CommandResult>),
    /// A permit request was granted or denied, or has failed. A grant always comes from the log. A denial or
    /// an error can also come from the applied state: when the request is first decided, or when its time is
    /// up.
    Decided {
        /// The request.
        acquire: Arc<Acquire>,
        /// The grant, the denial or the error.
        result: Box<CommandResult>,
        /// For a denied job, the result to send instead. It says when the job should come back.
        for_job: Option<Box<CommandResult>>,
    },
    /// The request was a long poll, and its client's next attempt has taken over its place in the queue.
    NextPollArrived,
    /// The request has no result of the limiter.
    Refused(Refusal),
    /// The client has cancelled the request, so it gets no reply.
    Cancelled {
        /// Whether the client gave up while the request was in the waiting queue.
        was_waiting: bool,
    },
}

/// Why a request has no result of the limiter. Only after the last two may it have changed the state.
#[derive(Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This request had to wait, but the waiting queue was full.
    QueueFull(Arc<Acquire>, QueueFull),
    /// The request's token was revoked, or expired, while it waited.
    TokenEnded,
    /// The log did not accept the request's batch.
    Overloaded,
    /// The leader's term ended before the request was proposed.
    NotLeader,
    /// The leader's term ended after the request was proposed. The next leader may still commit it.
    OutcomeUnknown,
    /// The request may be a [late copy](crate::late_attempts), so its permit is being given back.
    LateAttempt,
}

/// A bound on waiting requests that is reached.
#[derive(Debug, PartialEq, Eq)]
pub struct QueueFull {
    /// Which bound it is.
    pub queue: FullQueue,
    /// The bound's value.
    pub max: u64,
}

/// Which bound on waiting requests was reached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Encode, Decode)]
pub enum FullQueue {
    /// The bound for one resource: [`tollgate_limiter::Queueing::max_waiters`].
    #[error("resource {0}")]
    #[n(0)]
    Resource(#[n(0)] ResourceName),
    /// The bound for one consumer of a resource: [`tollgate_limiter::Queueing::max_waiters_per_consumer`].
    #[error("consumer `{0}` at this resource")]
    #[n(1)]
    Consumer(#[n(0)] Label),
    /// The bound for all resources of the cluster together.
    #[error("all resources together")]
    #[n(2)]
    Cluster,
    /// The team of one access token has too many requests that may wait, counted over all resources. A team
    /// may fill only a part of the cluster's queue.
    #[error("the bearer of this token, at all resources")]
    #[n(3)]
    Token,
}

impl From<Bound> for QueueFull {
    fn from(bound: Bound) -> QueueFull {
        match bound {
            Bound::Resource { resource, max } => {
                QueueFull { queue: FullQueue::Resource(resource), max: max.into() }
            }
            Bound::Consumer { consumer, max, .. } => {
                QueueFull { queue: FullQueue::Consumer(consumer), max: max.into() }
            }
            Bound::Leader => QueueFull { queue: FullQueue::Cluster, max: MAX_WAITERS as u64 },
        }
    }
}
