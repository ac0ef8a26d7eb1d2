//! The events that a replica handles, and the effects that it returns.

use std::sync::Arc;

use raft::eraftpb::Message;
use tollgate_limiter::{Acquire, CircuitChange, Limiter, PermitId, QueuedAhead, ResourceName, Stamp, Work};

use crate::{
    call::{Call, CallNumber, OpenCall, ReplicaError, Reply},
    handle::{NodeHealth, PeerEvent},
    machine::Machine,
    members::Members,
    observer::Observation,
    storage::WriteBatch,
};

/// Everything that can happen to a replica.
#[derive(Debug)]
pub enum Event<C> {
    /// A call has arrived.
    Call(Call, OpenCall<C>),
    /// The caller has stopped waiting for the reply to this call.
    Cancelled(CallNumber),
    /// An event from the transport, such as a peer's message.
    Peer(PeerEvent),
    /// All log writes up to and including the write with this number are durable.
    Persisted(u64),
    /// The snapshot that ends at this log entry is on the disk.
    SnapshotSaved(u64),
    /// This permit was granted, but the reply could not be delivered to its caller.
    Undelivered(PermitId),
    /// The result of a check of the free disk space.
    DiskSpace {
        /// Whether free space is below the configured reserve. A leader then grants no permits.
        low: bool,
    },
    /// The result of a check of the threads that serve clients' connections.
    Connections {
        /// Whether a thread is more than a second behind. Workers' silence then frees no slots.
        lag: bool,
    },
    /// [`super::TICK`] has passed.
    Tick,
    /// Transfer leadership, if this node leads, and stop.
    ShutDown,
}

/// An action that the driver performs for the replica. Effects must be performed in order.
///
/// Each reply is an effect, so the larger and rarer variants are boxed.
#[derive(Debug)]
pub enum Effect<C> {
    /// Send a Raft message to `message.to`.
    Send(Box<Message>),
    /// Send a snapshot to `message.to`. The message holds only the metadata, and the data is read from the
    /// snapshot file.
    SendSnapshot {
        /// A `MsgSnapshot`.
        message: Box<Message>,
        /// The index of the last log entry that the snapshot covers, which identifies its file.
        index: u64,
    },
    /// Make this batch durable, after the batches before it, and report it as [`Event::Persisted`].
    Write(Box<WriteBatch>),
    /// Encode and store this copy of the replicated state in the background, and report it as
    /// [`Event::SnapshotSaved`].
    TakeSnapshot(Box<Machine>),
    /// Compute a work estimate in the background, and send it as the reply.
    Plan {
        /// The inputs of the estimate.
        planning: Box<EstimateJob>,
        /// The caller that receives the reply.
        caller: C,
    },
    /// Send the reply to a call.
    Reply {
        /// The caller that receives the reply.
        caller: C,
        /// The reply, or the error.
        result: Result<Reply, ReplicaError>,
        /// What the call was about, for the metrics.
        about: CallSubject,
    },
    /// Drop the caller of a cancelled command, which gets no reply.
    Discard(C),
    /// Pass this event to the [`Observer`](crate::observer::Observer).
    Observe(Observation),
    /// A log entry opened or closed a resource's circuit breaker while this node was the leader.
    CircuitChanged(Box<CircuitChange>),
    /// Send this node's [beat](PeerEvent::Beat) to its peers.
    Beat {
        /// The index of the last applied log entry.
        index: u64,
        /// The digest of the state at that entry.
        digest: u64,
        /// This node's health.
        health: NodeHealth,
    },
    /// Forward a permit that never reached its client to the leader, so that the leader can free it. Used
    /// when this node is not the leader.
    GiveBack(PermitId),
    /// The members have changed.
    Members(Arc<Members>),
    /// The replica has ended, after [`Event::ShutDown`].
    Stopped,
}

/// The inputs of an estimate of how long some work will take. Its copy of the limiter is cheap, because it
/// shares unchanged data with the original.
#[derive(Debug)]
pub struct EstimateJob {
    pub(super) limiter: Limiter,
    pub(super) stamp: Stamp,
    pub(super) work: Work,
    /// The requests that already wait, and would be served before the work.
    pub(super) ahead: Vec<QueuedAhead>,
}

impl EstimateJob {
    /// Computes how long the work would take under the limits. Takes up to some tens of milliseconds.
    pub fn run(&self) -> Reply {
        Reply::Estimate(Box::new(self.limiter.at(self.stamp).estimate(&self.work, &self.ahead)))
    }
}

/// What a call to the cluster asked for, in as much detail as the metrics need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallSubject {
    /// A request for a permit.
    Acquire(Arc<Acquire>),
    /// Any other call.
    Other,
}

impl CallSubject {
    /// Returns the resource that a result refers to. Index 0 is the request's own resource, and higher
    /// indexes are its alternatives.
    pub fn resource(&self, alternative: u32) -> Option<&ResourceName> {
        let CallSubject::Acquire(acquire) = self else { return None };
        acquire.resources().nth(usize::try_from(alternative).ok()?)
    }
}
