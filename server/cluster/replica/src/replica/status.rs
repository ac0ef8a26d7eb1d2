//! What the driver and the simulator can read from a replica. Nothing here changes it.

use tollgate_limiter::Nanos;
use tollgate_monitor::Figures;
use tollgate_runtime::clock::ClockReading;

use super::{Replica, leader::Leader, node::view::Role};
use crate::{backup::StateCopy, call::ClusterView, handle::Status, machine::Machine};

impl<C> Replica<C> {
    /// The replicated state.
    pub fn machine(&self) -> &Machine {
        &self.node.machine
    }

    /// Whether [`Replica::apply_all`] has entries to apply.
    pub fn has_committed(&self) -> bool {
        !self.node.committed.is_empty()
    }

    /// Whether the leader's command queue has room for more calls. Otherwise they should stay in the channel
    /// from `ReplicaHandle`.
    pub fn has_room(&self) -> bool {
        self.leader.as_ref().is_none_or(Leader::has_room)
    }

    /// The latest time, by this node's monotonic clock, at which to call [`Replica::flush`], because a
    /// waiting request may become grantable or time out then.
    pub fn next_wake(&self) -> Option<Nanos> {
        self.leader.as_ref().and_then(|leader| leader.scheduler().next_wake())
    }

    /// Whether this node leads, and replies to calls.
    pub fn is_serving(&self) -> bool {
        self.role() == Role::Serving
    }

    /// The term in which this node leads, whether or not it replies to calls yet.
    pub fn leads_in(&self) -> Option<u64> {
        self.leader.as_ref().map(Leader::term)
    }

    /// The cluster as this node sees it.
    pub fn view(&self) -> ClusterView {
        self.node.view(self.role())
    }

    /// The status for the rest of the node.
    pub fn status(&self) -> Status {
        let node = &self.node;
        Status {
            id: node.config.id,
            leader: node.known_leader(self.role()),
            term: node.raw.raft.term,
            commit_index: node.raw.raft.raft_log.committed,
            applied_index: node.machine.index(),
            disk_is_low: node.disk_is_low,
            stalled: node.stalled_members(),
            lagging_disks: node.lagging_disks(),
            slow_disks: node.slow_disks_without_leader(),
            is_shutting_down: node.is_shutting_down,
            is_joining: node.machine.is_joining(node.config.id),
            log_version: node.machine.log_version(),
            members: node.machine.members().clone(),
            is_empty: node.machine.limiter().view().is_empty(),
            tokens: node.machine.limiter().view().tokens().clone(),
        }
    }

    /// The state and the log entries that follow it, for a backup.
    pub fn copy_state(&self, now: ClockReading) -> StateCopy {
        let node = &self.node;
        let unapplied =
            node.raw.store().newest_first().take_while(|entry| entry.index > node.machine.index());
        let mut entries: Vec<_> = unapplied.cloned().collect();
        entries.reverse();
        StateCopy { machine: node.machine.clone(), entries, taken_at: node.stamp(now).wall }
    }

    /// The index of the last log entry that the latest snapshot covers.
    pub fn snapshot_index(&self) -> u64 {
        self.node.raw.store().start().snapshot_index
    }

    /// Whether the log has grown so much since the last snapshot that the next snapshot must be written at
    /// full speed.
    pub fn snapshot_is_late(&self) -> bool {
        self.node.snapshot_is_late()
    }

    /// Returns a copy of the current statistics of all resources.
    pub fn figures(&self, now: ClockReading) -> Figures {
        let queue = self.leader.as_ref().map(|leader| leader.scheduler().queue());
        self.node.monitor.figures(self.node.machine.for_monitor(), queue, self.node.queue_time(now))
    }
}
