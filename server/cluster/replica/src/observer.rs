//! The interface through which a replica reports events to monitoring. It never influences the replica's
//! behaviour.
//!
//! Monitoring also receives [`Progress`] on every tick, and can request
//! [`Figures`](tollgate_monitor::Figures) at any time.

use tollgate_limiter::{GivenUp, Limiter, Nanos, ResourceName, Totals};
use tollgate_monitor::EndedVendorCall;
use tollgate_scheduler::UnknownOperation;

use crate::{
    call::{ReplicaError, Reply, WorkReport},
    handle::Status,
    replica::CallSubject,
};

/// Receives events from a running replica. The driver calls it on the thread that grants permits, so it must
/// be fast and must not block. `limiter` is the current state, in which the observer can look up the template
/// of an instance.
pub trait Observer: Send {
    /// Called when the replica replies to a call.
    fn on_reply(&mut self, result: &Result<Reply, ReplicaError>, about: &CallSubject, limiter: &Limiter);

    /// Called for each event other than a reply.
    fn observe(&mut self, observation: Observation, limiter: &Limiter);

    /// Called on every tick.
    fn on_tick(&mut self, progress: &Progress<'_>);
}

/// An event that only monitoring needs.
#[derive(Debug)]
pub enum Observation {
    /// This leader applied a log entry that reports the outcomes of these vendor calls.
    VendorCallsEnded(Vec<EndedVendorCall>),
    /// This leader applied a log entry in which calls of these resources were given up.
    CallsGivenUp(Vec<(ResourceName, GivenUp)>),
    /// This leader applied a log entry that gave back this number of undelivered permits.
    PermitsGivenBack(u64),
    /// This leader applied a log entry that returned this number of permits as too old to use.
    PermitsReturnedLate(u64),
    /// This leader has found workers that send no heartbeats.
    WorkersSilent {
        /// The number of permits that those workers hold for running vendor calls.
        permits: u64,
    },
    /// A client has sent this node its counts of failed tasks and batched records, for the metrics.
    WorkReported(WorkReport),
    /// A request was cancelled while it waited in the queue for a permit.
    GaveUp {
        /// How long the request had waited.
        after: Nanos,
    },
    /// A log entry that this leader proposed was applied.
    Committed {
        /// The number of commands in the log entry.
        commands: u64,
        /// The time since the log entry was proposed.
        after: Nanos,
    },
    /// A write to the log is durable.
    LogSynced {
        /// The duration of the write and its fsync.
        took: Nanos,
        /// The size of the log on the disk.
        log_bytes: u64,
    },
    /// A log entry removed a resource, or a snapshot from the leader does not contain it.
    ResourceGone(ResourceName),
    /// A limit counts a custom unit, such as LLM tokens, but several calls in a row stated no amount of that
    /// unit.
    Uncounted(Box<tollgate_limiter::UncountedLimit>),
    /// A call has named an operation that its resource does not know.
    UnknownOperation(UnknownOperation),
}

/// The replica's state, as it is reported to monitoring on every timer tick.
#[derive(Debug)]
pub struct Progress<'a> {
    /// The replica's status, such as the leader, the term and the applied log index.
    pub status: &'a Status,
    /// Whether the replica is the leader and is serving calls.
    pub is_serving: bool,
    /// The index of the last log entry that the latest snapshot covers.
    pub snapshot_index: u64,
    /// The limiter's counts, summed over all resources.
    pub totals: Totals,
}
