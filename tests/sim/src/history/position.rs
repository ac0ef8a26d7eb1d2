//! Records of the nodes' progress, and of a run's final state.

use tollgate_limiter::{Label, LimitName, Nanos, PermitId, ResourceName};
use tollgate_replica::members::NodeId;

/// A node's applied index and digest at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodePosition {
    /// When the position was recorded.
    pub at: Nanos,
    /// The node's id.
    pub node: NodeId,
    /// The last entry that its state contains.
    pub index: u64,
    /// The digest of its state.
    pub digest: u64,
}

/// The interval from the start of a planned change of leader until a leader serves again. No queued request
/// is granted during it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderlessInterval {
    /// When the handover was requested.
    pub began_at: Nanos,
    /// When a leader served again.
    pub ended_at: Nanos,
}

/// The members' positions, and an earlier index that all must have reached. Under load, members are never at
/// exactly the same index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CatchUp {
    /// When `index` was noted.
    pub noted_at: Nanos,
    /// The highest index that any member had applied at that time.
    pub index: u64,
    /// When the positions were recorded.
    pub at: Nanos,
    /// The positions of the members that ran throughout that interval.
    pub nodes: Vec<NodePosition>,
}

/// How a run ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FinalState {
    /// When the run ended.
    pub at: Nanos,
    /// When the faults ended, or `None` if they never did.
    pub healed_at: Option<Nanos>,
    /// The slots with a live lease, or `None` if there was no leader to report them.
    pub held: Option<Vec<HeldSlot>>,
    /// The final position of every member. Simulations only.
    pub nodes: Vec<NodePosition>,
}

/// A slot that is held.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldSlot {
    /// The slot's resource.
    pub resource: ResourceName,
    /// The slot's limit.
    pub limit: LimitName,
    /// The scope value, which is empty for a limit on the whole resource.
    pub scope_value: Label,
    /// The slot's index.
    pub index: u32,
    /// The permit that holds the slot.
    pub permit: PermitId,
}
