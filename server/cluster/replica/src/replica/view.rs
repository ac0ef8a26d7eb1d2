//! Views of a replica's state, for the rest of the node and for operators.

use tollgate_limiter::Stamp;
use tollgate_runtime::clock::ClockReading;

use super::{
    super::{
        backup::StateCopy,
        call::{ClusterView, MemberView},
        handle::Status,
        members::NodeId,
    },
    ELECTION_TICKS, Replica,
    peer_state::PeerState,
};

impl<C> Replica<C> {
    /// The status for the rest of the node.
    pub fn status(&self) -> Status {
        Status {
            id: self.config.id,
            leader: self.known_leader(),
            term: self.node.raft.term,
            commit_index: self.node.raft.raft_log.committed,
            applied_index: self.machine.index(),
            disk_is_low: self.disk_is_low,
            is_shutting_down: self.is_shutting_down,
            is_joining: self.machine.is_joining(self.config.id),
            log_version: self.machine.log_version(),
            members: self.machine.members().clone(),
            is_empty: self.machine.limiter().is_empty(),
            tokens: self.machine.limiter().tokens().clone(),
        }
    }

    /// The state and the log entries that follow it, for a backup.
    pub fn copy_state(&self, now: ClockReading) -> StateCopy {
        let unapplied =
            self.node.store().newest_first().take_while(|entry| entry.index > self.machine.index());
        let mut entries: Vec<_> = unapplied.cloned().collect();
        entries.reverse();
        StateCopy { machine: self.machine.clone(), entries, taken_at: self.stamp(now).wall }
    }

    /// The index of the last log entry that the latest snapshot covers.
    pub fn snapshot_index(&self) -> u64 {
        self.node.store().start().snapshot_index
    }

    /// Whether this node leads, and replies to calls.
    pub fn is_serving(&self) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| leadership.is_established)
            && !self.is_shutting_down
            // A new cluster cannot serve until its clock has started, which needs wall clock readings from a quorum.
            && self.machine.limiter().now() != Stamp::default()
    }

    /// The term in which this node leads, whether or not it replies to calls yet.
    pub fn leads_in(&self) -> Option<u64> {
        self.leadership.as_ref().map(|leadership| leadership.term)
    }

    /// The cluster as this node sees it.
    pub fn view(&self) -> ClusterView {
        let members = self.machine.members().by_id.keys();
        ClusterView {
            leader: self.known_leader().unwrap_or(raft::INVALID_ID),
            term: self.node.raft.term,
            commit_index: self.node.raft.raft_log.committed,
            applied_index: self.machine.index(),
            digest: self.machine.digest(),
            cluster_time: self.machine.limiter().now().cluster,
            answered_by: self.config.id,
            log_version: self.machine.log_version(),
            members: members.filter_map(|id| self.member_view(*id)).collect(),
        }
    }

    /// The cluster as this node sees it, including the offsets of the members' wall clocks.
    pub(super) fn view_with_clocks(&self, now: ClockReading) -> ClusterView {
        let mut view = self.view();
        for member_view in &mut view.members {
            member_view.clock_offset_ns = self.clock.offset_ns(member_view.member.id, now);
        }
        view
    }

    pub(super) fn member_view(&self, id: NodeId) -> Option<MemberView> {
        let is_this_node = id == self.config.id;
        let progress = if self.leadership.is_some() { self.node.raft.prs().get(id) } else { None };
        Some(MemberView {
            member: self.machine.members().by_id.get(&id)?.clone(),
            voter: self.machine.voters().contains(&id),
            reachable: is_this_node || self.recent_peer(id).is_some(),
            matched_index: progress.map_or(0, |progress| progress.matched),
            log_version: self.announced_log_version(id),
            disk_is_low: if is_this_node { self.disk_is_low } else { self.has_peer_reported_low_disk(id) },
            clock_offset_ns: None,
        })
    }

    fn has_peer_reported_low_disk(&self, id: NodeId) -> bool {
        self.recent_peer(id).is_some_and(|peer| peer.has_reported_low_disk())
    }

    /// The state of a peer, if there was contact with it within an election timeout.
    pub(super) fn recent_peer(&self, id: NodeId) -> Option<PeerState> {
        self.peers.get(&id).copied().filter(|peer| self.ticks - peer.last_contact <= ELECTION_TICKS as u64)
    }

    /// The leader, if known. This node counts as the leader only once it is serving calls.
    pub(super) fn known_leader(&self) -> Option<NodeId> {
        match self.node.raft.leader_id {
            raft::INVALID_ID => None,
            id if id == self.config.id => self.is_serving().then_some(id),
            id => Some(id),
        }
    }
}
