//! The types of the queue: a waiter, what becomes of it, and the time.

use std::sync::Arc;

use tollgate_limiter::{Acquire, CommandResult, Label, Nanos, ResourceName, Stamp, WallTime};

/// The same moment on two scales. Patience and arrival are measured by the leader's own clock, which runs on
/// when cluster time stands still; capacity is measured by cluster time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueTime {
    /// Since any fixed moment; never goes backwards.
    pub monotonic: Nanos,
    /// As an entry would be stamped now.
    pub stamp: Stamp,
}

impl QueueTime {
    /// The moment `span` later, on both scales.
    pub fn after(self, span: Nanos) -> QueueTime {
        QueueTime { monotonic: self.monotonic + span, stamp: self.stamp.after(span) }
    }

    /// The moment `span` earlier, on both scales.
    pub fn before(self, span: Nanos) -> QueueTime {
        let Stamp { cluster, wall } = self.stamp;
        let stamp = Stamp { cluster: cluster - span, wall: WallTime(wall.0.saturating_sub_unsigned(span.0)) };
        QueueTime { monotonic: self.monotonic.saturating_sub(span), stamp }
    }
}

/// Identifies a waiter in the queue that it entered; each one is greater than the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterId(pub(crate) u64);

/// A request that waits for its turn.
#[derive(Clone, Debug)]
pub struct Waiter<C> {
    /// The request.
    pub acquire: Arc<Acquire>,
    /// How long it had waited before it entered. It gets the place of a request that has waited here for that
    /// long.
    pub waited_for: Nanos,
    /// How long it waits after its entry, at most. Zero: it takes part in the next turn of its resource, and
    /// is answered then.
    pub patience: Nanos,
    /// The caller that gets the answer.
    pub caller: C,
}

/// What becomes of a waiter. It has left the queue.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "turns are few, and move once")]
pub enum Turn<C> {
    /// It is its turn: propose it now, for this one of its resources. Unless another entry comes before it in
    /// the log, it will be granted.
    Go {
        /// The request to propose.
        waiter: Waiter<C>,
        /// 0 is the request's own resource, then its alternatives.
        alternative: u32,
        /// As of when it is granted: now, or when its turn came ([`WaitingQueue::catch_up`](super::WaitingQueue::catch_up)).
        at: QueueTime,
        /// How long it has waited by then, the time before it entered included. If it enters again with this time, it
        /// keeps its place.
        waited: Nanos,
    },
    /// The wait is over without a permit.
    Done {
        /// The waiter.
        waiter: Waiter<C>,
        /// A denial, or why the request cannot be granted any more.
        answer: CommandResult,
        /// How long it has waited, the time before it entered included.
        waited: Nanos,
    },
}

/// The queue is full; the waiter is returned.
#[derive(Clone, Debug)]
pub struct Full<C> {
    /// The waiter, unchanged.
    pub waiter: Waiter<C>,
    /// What is full.
    pub bound: Bound,
}

/// The bounds on the number of waiters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bound {
    /// `max_waiters` of the resource.
    Resource {
        /// Which.
        resource: ResourceName,
        /// The bound.
        max: u32,
    },
    /// `max_waiters_per_consumer` of the resource.
    Consumer {
        /// Of which resource.
        resource: ResourceName,
        /// Whose; may be empty.
        consumer: Label,
        /// The bound.
        max: u32,
    },
    /// [`super::MAX_WAITERS`].
    Leader,
}

/// The waiters of a resource, counted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Waiting {
    /// All.
    pub total: u64,
    /// By name.
    pub consumers: Vec<ConsumerWaiting>,
}

/// The waiters of one consumer, counted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerWaiting {
    /// May be empty.
    pub consumer: Label,
    /// Of high priority.
    pub high: u64,
    /// Of medium priority.
    pub medium: u64,
    /// Of low priority.
    pub low: u64,
    /// How long the oldest has waited.
    pub oldest: Nanos,
}

/// The waiters of a resource of low, medium and high priority.
pub type WaitingByPriority = [PriorityWaiting; 3];

/// The waiters of one priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PriorityWaiting {
    /// How many.
    pub requests: u64,
    /// How long the oldest has waited.
    pub oldest: Nanos,
}
