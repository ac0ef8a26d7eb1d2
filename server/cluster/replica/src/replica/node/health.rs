//! The health of the members. Each node judges itself, and reports the result in its beats, which need no
//! disk. The results are for operators, for readiness, for the choice of a successor, and for judging
//! workers' silence.

use raft::INVALID_ID;
use tollgate_limiter::Nanos;

use super::{ReplicaState, stall::Position};
use crate::{handle::NodeHealth, members::NodeId, replica::ELECTION_TICKS};

/// A disk is slow if a write takes this many ticks. An election needs two writes in a row, the candidate's
/// and a voter's, and may time out after twice this number.
const SLOW_WRITE_TICKS: u64 = ELECTION_TICKS as u64 / 2;

/// A disk is far slower than another if its fsync takes this many times as long.
const FAR_SLOWER_FACTOR: u64 = 4;

impl<C> ReplicaState<C> {
    pub(super) fn check_progress(&mut self, now: Nanos) {
        let applied = self.machine.index();
        let position = Position {
            applied,
            has_leader: self.raw.raft.leader_id != INVALID_ID,
            is_writing: self.writes.has_pending(),
            needs_snapshot: applied == 0 || self.snapshots.is_installing(),
        };
        self.stall.check(&position, now);

        // A large snapshot takes long on any disk.
        if self.snapshots.is_installing() {
            self.writes.sync_timer.skip();
        }
        self.writes.sync_timer.check(self.ticks, now);
    }

    pub(super) fn own_health(&self) -> NodeHealth {
        NodeHealth {
            disk_is_low: self.disk_is_low,
            disk_is_slow: self.writes.latency_ticks(self.ticks) >= SLOW_WRITE_TICKS,
            is_stalled: self.stall.is_stalled(self.machine.index()),
            connections_lag: self.connections_lag,
            sync_time: self.writes.sync_timer.time(self.ticks),
        }
    }

    /// The health that a member has last reported.
    pub(super) fn health_of(&self, id: NodeId) -> NodeHealth {
        if id == self.config.id {
            return self.own_health();
        }
        let report = self.peers.get(&id).and_then(|peer| peer.last_report);
        report.map(|report| report.health).unwrap_or_default()
    }

    /// The members that have stopped applying the log.
    pub fn stalled_members(&self) -> Vec<NodeId> {
        let members = self.machine.members().by_id.keys().copied();
        members.filter(|id| self.health_of(*id).is_stalled).collect()
    }

    /// Whether a connection thread of any member is behind. The last report of an unreachable member does not
    /// count, because that member may never send another.
    pub fn has_lagging_connections(&self) -> bool {
        let mut members = self.machine.members().by_id.keys();
        members.any(|id| self.is_reachable(*id) && self.health_of(*id).connections_lag)
    }

    /// Whether a member's fsync has for some time taken longer than the election timeout, and far longer than
    /// another member's. It could not form a quorum with that member. A disk that hangs counts as a stall
    /// instead.
    pub(super) fn has_lagging_disk(&self, id: NodeId) -> bool {
        let sync_time = |id: NodeId| self.health_of(id).sync_time.filter(|_| self.is_reachable(id));
        let Some(own) = sync_time(id).filter(|time| time.stays_slow) else { return false };
        let mut all = self.machine.members().by_id.keys().filter_map(|id| sync_time(*id));
        all.any(|other| other.ticks <= own.ticks / FAR_SLOWER_FACTOR) && !self.health_of(id).is_stalled
    }

    /// The members that [have a lagging disk](Self::has_lagging_disk).
    pub fn lagging_disks(&self) -> Vec<NodeId> {
        self.machine.members().by_id.keys().copied().filter(|id| self.has_lagging_disk(*id)).collect()
    }

    /// Whether the member is this node, or there was contact with it within an election timeout.
    pub(super) fn is_reachable(&self, id: NodeId) -> bool {
        id == self.config.id || self.recent_peer(id).is_some()
    }

    /// The voters with slow disks, if there is no leader because of them: the reachable voters are a quorum,
    /// but not without these. A follower answers its leader only after its earlier writes, so to Raft, a slow
    /// disk looks like a lost node.
    pub fn slow_disks_without_leader(&self) -> Vec<NodeId> {
        if self.raw.raft.leader_id != INVALID_ID {
            return Vec::new();
        }
        let voters = self.machine.voters();
        let reachable = voters.iter().filter(|id| self.is_reachable(**id));
        let (slow, fast): (Vec<NodeId>, Vec<NodeId>) =
            reachable.partition(|id| self.health_of(**id).disk_is_slow);
        let quorum = voters.len() / 2 + 1;
        if fast.len() < quorum && fast.len() + slow.len() >= quorum { slow } else { Vec::new() }
    }
}
