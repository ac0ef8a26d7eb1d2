//! Changes of the membership: a new member is a learner, becomes a voter once it has caught up, and can be
//! removed.
//!
//! A change of the voters goes through a joint configuration (Ongaro's dissertation, 4.3), which Raft leaves
//! automatically. A learner is added or removed in one step. Only one change runs at a time, and ids are
//! never reused.
//!
//! A change is first *proposed*. It is *in force* once it is applied and Raft has left any joint
//! configuration. It is *complete* when one more entry has committed, and only then does its caller get the
//! reply. Before a removal is proposed, the remaining voters must prove that they are alive ([`removal`]).
//!
//! * [`admission`]: assigns ids to new nodes, and promotes learners, which may replace a voter.
//! * [`upgrade`]: switches to the highest log version that all members support.
//! * [`transfer`]: hands over leadership, for example when [`slow_disk`] finds that the leader's own disk
//!   delays the cluster.

mod admission;
mod removal;
mod slow_disk;
mod transfer;
mod upgrade;

use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};
use tracing::info;

use self::removal::RequestedRemoval;
pub use self::slow_disk::DiskLag;
use super::{Leader, attribution::Attribution};
use crate::{
    call::{MemberChange, MemberRefusal, ReplicaError, Reply},
    entry::{Change, Registration},
    members::{Incarnation, Member, NodeId},
    replica::node::ReplicaState,
};

/// The changes of the members that this leader has in progress.
pub struct Membership<C> {
    change: Option<PendingChange<C>>,
    /// Where the log ended when this leader last applied a change, which an earlier leader may have begun.
    pub last_index_at_change: Option<u64>,
    /// A request to remove a member, which is not proposed until the remaining voters have proved that they
    /// are alive.
    removal: Option<RequestedRemoval<C>>,
    /// Members' data directories and log versions to record in the next log entry, each with its caller, if
    /// any.
    pub registrations: Vec<(Registration, Option<C>)>,
    pub attribution: Attribution,
}

/// A membership change that was proposed and has not completed.
struct PendingChange<C> {
    /// `None` if the leader has started the change by itself, to promote a learner.
    caller: Option<C>,
    change: Change,
    /// The index of the log entry that holds the change.
    index: u64,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Proposed,
    /// The change took effect when the log ended at `last_index`. It is complete when a later entry commits,
    /// because a quorum has then stored on disk that the change is committed.
    InForce {
        last_index: u64,
    },
}

impl<C> Default for Membership<C> {
    fn default() -> Self {
        Membership {
            change: None,
            last_index_at_change: None,
            removal: None,
            registrations: Vec::new(),
            attribution: Attribution::default(),
        }
    }
}

impl<C> Membership<C> {
    /// Whether a change is proposed and has not completed.
    pub fn is_changing(&self) -> bool {
        self.change.is_some()
    }

    /// Returns the callers whose requests are not proposed, and the caller of the proposed change.
    pub fn into_callers(self) -> (impl Iterator<Item = C>, Option<C>) {
        let removing = self.removal.map(|removal| removal.caller);
        let registering = self.registrations.into_iter().filter_map(|(_, caller)| caller);
        (removing.into_iter().chain(registering), self.change.and_then(|change| change.caller))
    }
}

impl<C> PendingChange<C> {
    /// Whether the change is complete once the log is applied up to `applied_index`.
    fn is_complete_at(&self, applied_index: u64) -> bool {
        let Stage::InForce { last_index } = self.stage else { return false };
        // Without a caller there is no reply to hold back, so the change is complete as soon as it is in
        // force.
        last_index < applied_index || self.caller.is_none()
    }
}

impl<C> Leader<C> {
    pub(super) fn add_member(&mut self, node: &mut ReplicaState<C>, member: Member, caller: C) {
        let members = node.machine.members();
        let conflicts = |other: &&Member| {
            other.id == member.id
                || other.peer_address == member.peer_address
                || other.client_address == member.client_address
        };
        if let Some(other) = members.by_id.values().find(conflicts) {
            let refusal = MemberRefusal::Exists(other.id);
            return self.refuse_change_once_confirmed(caller, refusal);
        }
        if members.removed.contains(&member.id) {
            return self.refuse_change_once_confirmed(caller, MemberRefusal::IdWasRemoved(member.id));
        }
        // The identity of the member's data directory is recorded later, on first contact with the member.
        self.propose_change(node, Change::Add(Member { incarnation: None, ..member }), Some(caller));
    }

    /// Changes a member's addresses. This is proposed as a `Change::Add` of the existing member, which keeps
    /// its role.
    pub(super) fn move_member(&mut self, node: &mut ReplicaState<C>, to: Member, caller: C) {
        let members = &node.machine.members().by_id;
        let conflicts = |other: &&Member| {
            other.id != to.id
                && (other.peer_address == to.peer_address || other.client_address == to.client_address)
        };
        let Some(known) = members.get(&to.id) else {
            return self.refuse_change_once_confirmed(caller, MemberRefusal::NotFound(to.id));
        };
        if let Some(other) = members.values().find(conflicts) {
            let refusal = MemberRefusal::Exists(other.id);
            return self.refuse_change_once_confirmed(caller, refusal);
        }
        let Member { peer_address, client_address, http_address, .. } = to;
        let moved = Member { peer_address, client_address, http_address, ..known.clone() };
        self.propose_change(node, Change::Add(moved), Some(caller));
    }

    /// Records a member's incarnation, unless an incarnation is already recorded.
    pub(super) fn register_incarnation(
        &mut self,
        node: &mut ReplicaState<C>,
        id: NodeId,
        incarnation: Incarnation,
        caller: Option<C>,
    ) {
        let changed = match node.machine.members().by_id.get(&id) {
            None => Err(MemberRefusal::NotFound(id)),
            Some(member) if member.incarnation == Some(incarnation) => Ok(MemberChange::Registered),
            Some(member) if member.incarnation.is_some() => Err(MemberRefusal::WipedData(id)),
            Some(_) => {
                // Nothing is recorded yet. The caller gets its reply when the log entry is applied.
                self.membership
                    .registrations
                    .push((Registration { id, incarnation, log_version: None }, caller));
                return;
            }
        };
        if let Some(caller) = caller {
            node.reply(caller, Ok(Reply::Changed(changed)));
        }
    }

    /// Refuses a change because of the recorded members, which a newer leader may have changed.
    fn refuse_change_once_confirmed(&mut self, caller: C, refusal: MemberRefusal) {
        self.reject_once_confirmed(Box::new(Ok(Reply::Changed(Err(refusal)))), caller);
    }

    /// Whether this leader is established, and no membership change or leadership transfer is in progress.
    pub(super) fn can_change_members(&self, node: &ReplicaState<C>) -> bool {
        self.is_established
            && self.membership.change.is_none()
            && self.membership.removal.is_none()
            && node.transfer.is_none()
            && !node.machine.is_joint()
            && !node.raw.raft.has_pending_conf()
    }

    fn propose_change(&mut self, node: &mut ReplicaState<C>, change: Change, caller: Option<C>) {
        if !self.can_change_members(node) {
            return refuse_as_busy(node, caller);
        }
        let mut raft_change = raft_change(node, &change);
        // Raft knows only ids, so the whole change, with any addresses, travels in the opaque context.
        raft_change.set_context(self.change_context(&change, caller.is_some()).into());
        if node.raw.propose_conf_change(Vec::new(), raft_change).is_ok() {
            let index = node.last_index();
            self.membership.change = Some(PendingChange { caller, change, index, stage: Stage::Proposed });
        } else {
            refuse_as_busy(node, caller);
        }
    }

    /// Replies to the caller of the pending membership change, if applying the log entry at `index` completes
    /// that change.
    ///
    /// A change is complete only when one more entry has been committed after it, because a quorum has then
    /// stored a commit index that covers the change. Without that, a restarted node could fall back to the
    /// old configuration, and count a removed member towards a quorum.
    pub(super) fn finish_change(&mut self, node: &mut ReplicaState<C>, index: u64) {
        self.record_change_in_force(node, index);
        self.propose_after_change(node);
        let Some(done) = self.membership.change.take_if(|pending| pending.is_complete_at(index)) else {
            return;
        };
        match done.change {
            Change::Promote(id) => info!("node {id} has caught up: it votes from now on"),
            Change::Replace { old, new } => {
                info!("node {new} has caught up: it replaces node {old} as a voter")
            }
            Change::Add(_) | Change::Remove(_) => {}
        }
        let Some(caller) = done.caller else { return };
        let changed = match done.change {
            Change::Add(Member { id, .. }) => {
                node.member_view(id, self.role(node)).map(Box::new).map(MemberChange::Added)
            }
            Change::Remove(_) => Some(MemberChange::Removed),
            // The leader starts these by itself, so they have no caller.
            Change::Promote(_) | Change::Replace { .. } => None,
        };
        let result = changed.map(|changed| Reply::Changed(Ok(changed)));
        node.reply(caller, result.ok_or(ReplicaError::OutcomeUnknown));
    }

    /// If the pending change has taken effect with the entry at `index`, records that.
    fn record_change_in_force(&mut self, node: &ReplicaState<C>, index: u64) {
        let Some(change) = &mut self.membership.change else { return };
        if change.stage == Stage::Proposed && index >= change.index && !node.machine.is_joint() {
            change.stage = Stage::InForce { last_index: node.last_index() };
        }
    }

    /// Proposes an empty log entry after a membership change has taken effect, unless another entry already
    /// follows. Writing that entry makes a quorum store on disk that the change is committed. Raft drops
    /// proposals during a leadership transfer, so this is tried again if the transfer fails.
    pub(super) fn propose_after_change(&self, node: &mut ReplicaState<C>) {
        let needs_later_entry =
            self.membership.last_index_at_change == Some(node.last_index()) && !node.machine.is_joint();
        if needs_later_entry && let Err(error) = node.propose_empty_entry() {
            tracing::debug!("proposal dropped: {error}");
        }
    }

    /// Rejects the membership change that was proposed at `index`, if any. Called when Raft has replaced the
    /// entry with an empty entry, which it does while another change is pending.
    pub(super) fn refuse_dropped_change(&mut self, node: &mut ReplicaState<C>, index: u64) {
        if let Some(dropped) = self.membership.change.take_if(|pending| pending.index == index) {
            refuse_as_busy(node, dropped.caller);
        }
    }
}

/// Translates a membership change into Raft's configuration change.
fn raft_change<C>(node: &ReplicaState<C>, change: &Change) -> ConfChangeV2 {
    use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
    let is_voter = |id: &NodeId| node.machine.voters().contains(id);
    let (steps, changes_voters) = match change {
        // Adding an existing voter only changes its addresses, so it stays a voter.
        Change::Add(member) if is_voter(&member.id) => (vec![(AddNode, member.id)], false),
        Change::Add(member) => {
            // If an older learner has the same address, remove it. It is the same machine, which lost its
            // disk before it became a voter.
            let others = node.machine.members().at(&member.peer_address).map(|other| other.id);
            let lost = others.filter(|id| *id != member.id && !is_voter(id)).map(|id| (RemoveNode, id));
            (lost.chain([(AddLearnerNode, member.id)]).collect(), false)
        }
        Change::Promote(id) => (vec![(AddNode, *id)], true),
        Change::Remove(id) => (vec![(RemoveNode, *id)], is_voter(id)),
        // A learner takes the place of the voter that has the same address.
        Change::Replace { old, new } => (vec![(AddNode, *new), (RemoveNode, *old)], true),
    };
    let singles = steps.into_iter().map(|(change_type, node_id)| ConfChangeSingle {
        change_type,
        node_id,
        ..ConfChangeSingle::default()
    });
    let mut raft_change = ConfChangeV2::default();
    raft_change.set_changes(singles.collect());
    // With `Implicit`, Raft enters a joint configuration and leaves it automatically. With `Auto`, it applies
    // a single step directly.
    let transition = if changes_voters { ConfChangeTransition::Implicit } else { ConfChangeTransition::Auto };
    raft_change.set_transition(transition);
    raft_change
}

fn refuse_as_busy<C>(node: &mut ReplicaState<C>, caller: Option<C>) {
    if let Some(caller) = caller {
        node.refuse_change(caller, MemberRefusal::ChangeInProgress);
    }
}
