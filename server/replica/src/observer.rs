//! The interface through which a replica reports to monitoring. No decision depends on it.
//!
//! Monitoring also reads two views: [`Progress`] on every tick, and [`Figures`](crate::replica::Figures) on request.

use tollgate_limiter::{Label, Nanos, ResourceName, apply::Totals};

use crate::{
    call::{ReplicaError, Reply, WorkReport},
    handle::Status,
    replica::{About, EndedVendorCall},
};

/// Receives the reports of a running replica. The driver calls it between permits, so it must be fast and must not block.
pub trait Observer: Send {
    /// The replica replies to a call.
    fn on_reply(&mut self, result: &Result<Reply, ReplicaError>, about: &About);

    /// Something other than a reply has happened.
    fn observe(&mut self, observation: Observation);

    /// A tick has passed.
    fn on_tick(&mut self, progress: &Progress<'_>);
}

/// An event that only monitoring needs.
#[derive(Debug)]
pub enum Observation {
    /// An entry of this leader reports the outcomes of these calls to vendors.
    VendorCallsEnded(Vec<EndedVendorCall>),
    /// An entry of this leader took back this many permits that had reached no client.
    PermitsGivenBack(u64),
    /// A client has reported the results of its work to this node.
    WorkReported(WorkReport),
    /// A request was cancelled while it waited for its turn.
    GaveUp {
        /// How long it had waited.
        after: Nanos,
    },
    /// An entry of this leader was applied.
    Committed {
        /// How many commands it has.
        commands: u64,
        /// The time since its proposal.
        after: Nanos,
    },
    /// A write to the log is durable.
    LogSynced {
        /// The duration of the write and its fsync.
        took: Nanos,
        /// The size of the log on the disk.
        log_bytes: u64,
    },
    /// An entry removed a resource, or a snapshot from the leader does not contain it.
    ResourceGone(ResourceName),
    /// A call has named an operation that its resource does not know.
    UnknownOperation {
        /// The resource of the call.
        resource: ResourceName,
        /// The operation as the call names it.
        operation: Label,
        /// The operation that was probably meant.
        meant: Option<Label>,
    },
}

/// The state of a replica at a tick.
#[derive(Debug)]
pub struct Progress<'a> {
    /// Its position in the cluster and in the log.
    pub status: &'a Status,
    /// Whether it leads and replies to calls.
    pub is_serving: bool,
    /// The last entry of its newest snapshot.
    pub snapshot_index: u64,
    /// The limiter's totals.
    pub totals: Totals,
}
