//! Checks that the cluster keeps its quorum before a member is removed.
//!
//! Suppose that node 3 of three is down, and an operator removes node 2. Node 1 could then commit nothing,
//! not even a change that undoes the mistake. So the leader first proposes an empty log entry, and proposes
//! the removal only when a majority of the remaining voters has acknowledged that entry.

use super::refuse_as_busy;
use crate::{
    call::{MemberChange, MemberRefusal, Reply},
    entry::Change,
    members::NodeId,
    replica::{ELECTION_TICKS, leader::Leader, node::ReplicaState},
};

/// Before a member is removed, the other voters must prove within this many ticks that they are alive, by
/// acknowledging a log entry. Otherwise the removal is rejected.
const REMOVAL_TICKS: u64 = 2 * ELECTION_TICKS as u64;

/// A request to remove a member, which waits for proof that the cluster will keep its quorum. The proof is
/// that a quorum of the remaining voters acknowledges a log entry that is newer than the request. Recent
/// contact is no proof, because messages from a node that has just died may still arrive.
pub struct RequestedRemoval<C> {
    pub caller: C,
    id: NodeId,
    requested_at_tick: u64,
    /// The index of the log entry that the remaining voters must acknowledge, to prove that they are alive.
    index: u64,
}

impl<C> Leader<C> {
    /// Begins the removal of a member, by proposing an empty log entry that tests which voters are alive.
    /// `decide_removal` then proposes the removal itself, or rejects it.
    pub fn remove_member(&mut self, node: &mut ReplicaState<C>, id: NodeId, caller: C) {
        let members = node.machine.members();
        if members.removed.contains(&id) {
            // The member is already removed, so this call is a retry after a lost reply.
            node.reply(caller, Ok(Reply::Changed(Ok(MemberChange::Removed))));
        } else if !members.by_id.contains_key(&id) {
            self.refuse_change_once_confirmed(caller, MemberRefusal::NotFound(id));
        } else if node.machine.voters() == [id] {
            node.refuse_change(caller, MemberRefusal::LastVoter(id));
        } else if !self.can_change_members(node) || node.propose_empty_entry().is_err() {
            refuse_as_busy(node, Some(caller));
        } else {
            let index = node.last_index();
            self.membership.removal =
                Some(RequestedRemoval { caller, id, requested_at_tick: node.ticks, index });
            self.decide_removal(node);
        }
    }

    /// Starts the requested removal once the remaining voters are known to form a quorum, or rejects it after
    /// a timeout.
    pub fn decide_removal(&mut self, node: &mut ReplicaState<C>) {
        let Some(removal) = &self.membership.removal else {
            return;
        };
        let RequestedRemoval { id, requested_at_tick, .. } = *removal;
        let missing = voters_missing_for_quorum_without(node, id, removal.index);
        let keeps_quorum = missing.is_empty();
        if !keeps_quorum && node.ticks - requested_at_tick < REMOVAL_TICKS {
            return;
        }
        let Some(RequestedRemoval { caller, .. }) = self.membership.removal.take() else { return };
        if !keeps_quorum {
            let refusal = MemberRefusal::QuorumLost { without: id, missing };
            node.refuse_change(caller, refusal);
        } else if id == node.config.id {
            self.transfer_before_own_removal(node, caller);
        } else {
            self.propose_change(node, Change::Remove(id), Some(caller));
        }
    }
}

/// Checks that the cluster keeps a quorum if member `id` is removed. Returns an empty list if a majority of
/// the other voters has acknowledged the log entry at `index`. Otherwise returns the voters that have not.
fn voters_missing_for_quorum_without<C>(node: &ReplicaState<C>, id: NodeId, index: u64) -> Vec<NodeId> {
    let voters = node.machine.voters();
    if !voters.contains(&id) {
        return Vec::new();
    }
    let progress = node.raw.raft.prs();
    let has_acknowledged = |voter: &NodeId| {
        *voter == node.config.id || progress.get(*voter).is_some_and(|voter| voter.matched >= index)
    };
    let remaining = voters.iter().copied().filter(|voter| *voter != id);
    let (acknowledged, missing): (Vec<_>, Vec<_>) = remaining.partition(has_acknowledged);
    if acknowledged.len() > missing.len() { Vec::new() } else { missing }
}
