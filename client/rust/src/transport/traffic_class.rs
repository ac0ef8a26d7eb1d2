//! Classifies requests to the cluster, so that each class gets its own connection and never waits behind
//! another.

/// The class of a call to the cluster. A node limits the concurrent calls on a connection, so each class has
/// its own connection. A release must never wait behind the requests that wait for its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TrafficClass {
    /// A permit request that may wait in the cluster's queue, or a read that takes long to compute.
    Queued,
    /// A permit request that the cluster grants or denies immediately, without queueing it.
    Immediate,
    /// A release, a renewal, a report, or any other call.
    Control,
}
