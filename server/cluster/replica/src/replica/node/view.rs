//! The cluster as one node sees it, for operators and for the rest of the node.

use tollgate_limiter::Nanos;
use tollgate_runtime::clock::ClockReading;

use super::ReplicaState;
use crate::{
    call::{ClusterView, MemberView},
    members::NodeId,
};

/// Whether a node leads, and whether it accepts calls.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A follower, a candidate or a learner.
    NotLeader,
    /// A leader that does not accept calls yet, or is shutting down.
    Elected,
    /// A leader that accepts calls.
    Serving,
}

impl Role {
    pub fn leads(self) -> bool {
        self != Role::NotLeader
    }
}

impl<C> ReplicaState<C> {
    /// The cluster as this node sees it.
    pub fn view(&self, role: Role) -> ClusterView {
        let members = self.machine.members().by_id.keys();
        ClusterView {
            leader: self.known_leader(role).unwrap_or(raft::INVALID_ID),
            term: self.raw.raft.term,
            commit_index: self.raw.raft.raft_log.committed,
            applied_index: self.machine.index(),
            digest: self.machine.digest(),
            cluster_time: self.machine.limiter().now().cluster,
            answered_by: self.config.id,
            wall_lead: None,
            log_version: self.machine.log_version(),
            requires_tokens: self.machine.limiter().view().tokens().are_required(),
            members: members.filter_map(|id| self.member_view(*id, role)).collect(),
        }
    }

    /// The cluster as this node sees it, including the offsets of the members' wall clocks.
    pub fn view_with_clocks(&self, role: Role, now: ClockReading) -> ClusterView {
        let mut view = self.view(role);
        view.wall_lead = self.wall_lead(now);
        for member_view in &mut view.members {
            member_view.clock_offset_ns = self.clock.offset_ns(member_view.member.id, now);
        }
        view
    }

    /// How far the log's wall time is ahead of the voters' clocks, if that is a lot.
    pub fn wall_lead(&self, now: ClockReading) -> Option<Nanos> {
        self.clock.wall_lead(self.machine.limiter().now().wall, self.machine.voters(), now)
    }

    pub fn member_view(&self, id: NodeId, role: Role) -> Option<MemberView> {
        let is_this_node = id == self.config.id;
        let progress = if role.leads() { self.raw.raft.prs().get(id) } else { None };
        Some(MemberView {
            member: self.machine.members().by_id.get(&id)?.clone(),
            voter: self.machine.voters().contains(&id),
            reachable: self.is_reachable(id),
            matched_index: progress.map_or(0, |progress| progress.matched),
            log_version: self.announced_log_version(id),
            disk_is_low: if is_this_node { self.disk_is_low } else { self.has_peer_reported_low_disk(id) },
            is_stalled: self.health_of(id).is_stalled,
            disk_is_slow: self.has_lagging_disk(id) || self.slow_disks_without_leader().contains(&id),
            clock_offset_ns: None,
            requires_tokens: self.settings_require_tokens(id),
        })
    }

    fn has_peer_reported_low_disk(&self, id: NodeId) -> bool {
        self.recent_peer(id).is_some_and(|peer| peer.has_reported_low_disk())
    }

    /// The leader, if known. This node counts as the leader only once it is serving calls.
    pub fn known_leader(&self, role: Role) -> Option<NodeId> {
        match self.raw.raft.leader_id {
            raft::INVALID_ID => None,
            id if id == self.config.id => (role == Role::Serving).then_some(id),
            id => Some(id),
        }
    }
}
