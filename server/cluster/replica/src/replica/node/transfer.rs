//! A planned transfer of leadership. A leader hands over when an operator asks for it, when it is to be
//! removed, when its disk is low or slow, or when it shuts down.
//!
//! First the leader stops proposing, and waits until its proposals are applied and their callers have
//! replies. Then it asks the target voter, which by now has the whole log, to start an election. Calls that
//! arrived during the transfer go to the new leader. The transfer ends when this node no longer leads, or
//! after a timeout.

use raft::INVALID_ID;

use super::ReplicaState;
use crate::{
    call::{MemberChange, MemberRefusal, ReplicaError, Reply},
    members::NodeId,
    replica::ELECTION_TICKS,
};

/// How many ticks a leadership transfer waits for pending proposals to be applied. If it proceeds without
/// them, their callers may get an unknown outcome.
pub const DRAIN_TICKS: u64 = ELECTION_TICKS as u64;

/// The timeout of a whole leadership transfer, in ticks. It covers the wait for pending proposals, plus one
/// election timeout, after which Raft itself gives up.
pub const TRANSFER_TIMEOUT_TICKS: u64 = DRAIN_TICKS + ELECTION_TICKS as u64 + 2;

/// A leadership transfer in progress.
pub struct LeadershipTransfer<C> {
    pub reason: TransferReason<C>,
    /// The node that is to become leader, or `None` if there is no other voter.
    pub to: Option<NodeId>,
    /// Whether Raft has been told to transfer leadership.
    pub is_requested: bool,
    /// The tick at which the transfer began.
    pub began_at_tick: u64,
}

/// Why leadership is handed over.
pub enum TransferReason<C> {
    /// An operator has asked for the transfer.
    Operator(C),
    /// The leader itself is to be removed from the cluster.
    Removal(C),
    /// The leader's disk is slow, or low on space.
    Disk,
    ShutDown,
}

impl<C> ReplicaState<C> {
    /// Begins a transfer. If another is in progress, rejects the caller instead, if there is one.
    pub fn begin_transfer(&mut self, reason: TransferReason<C>, to: Option<NodeId>) {
        if self.transfer.is_none() {
            self.transfer =
                Some(LeadershipTransfer { reason, to, is_requested: false, began_at_tick: self.ticks });
        } else if let TransferReason::Operator(caller) | TransferReason::Removal(caller) = reason {
            self.refuse_change(caller, MemberRefusal::ChangeInProgress);
        }
    }

    /// The reply to an operator whose transfer to the node `to` has ended.
    pub fn transfer_result(&self, to: NodeId) -> Result<Reply, ReplicaError> {
        let leader = self.raw.raft.leader_id;
        if leader == to {
            Ok(Reply::Changed(Ok(MemberChange::Transferred(to))))
        } else if leader != INVALID_ID {
            Ok(Reply::Changed(Err(MemberRefusal::TransferTimedOut(to))))
        } else {
            Err(ReplicaError::OutcomeUnknown)
        }
    }

    /// Returns the best other voter to become leader. The criteria, in order, are recent contact, free disk
    /// space and the longest log.
    pub fn best_voter(&self) -> Option<NodeId> {
        self.other_voters().max_by_key(|id| {
            let progress = self.raw.raft.prs().get(*id);
            progress.map(|progress| (progress.recent_active, self.has_disk_space(*id), progress.matched))
        })
    }

    /// Returns the other voter with the longest log, among the voters that recently reported enough disk
    /// space.
    pub fn best_voter_with_disk_space(&self) -> Option<NodeId> {
        let with_room = self.other_voters().filter(|id| self.has_disk_space(*id));
        with_room.max_by_key(|id| self.raw.raft.prs().get(*id).map(|progress| progress.matched))
    }

    fn other_voters(&self) -> impl Iterator<Item = NodeId> {
        self.machine.voters().iter().copied().filter(|id| *id != self.config.id)
    }

    fn has_disk_space(&self, id: NodeId) -> bool {
        self.recent_peer(id).is_some_and(|peer| peer.has_reported_disk_space())
    }
}
