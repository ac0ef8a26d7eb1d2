//! Simulates power failures: of one machine, of all machines, or at a critical moment.
//!
//! A fault for a critical moment stays *pending* until that moment comes. It is dropped if the simulation
//! `is_healed` by then.

use tollgate_replica::members::NodeId;

use super::{
    events::SimEvent, fault_injection::Direction, faults::Target, node::ProcessId, simulation::Simulation,
};

impl Simulation {
    pub(super) fn crash(&mut self, target: Target, downtime_ms: u64) {
        let leader = self.leader();
        let Some((id, _)) = self.resolve_target(target) else { return };
        self.coverage.hit(if leader == Some(id) { "crash of a leader" } else { "crash of a follower" });
        self.crash_node(id, downtime_ms);
    }

    /// Cuts a machine's power, which loses a random suffix of its unsynced writes. Restarts it after
    /// `downtime_ms`.
    pub(super) fn crash_node(&mut self, id: NodeId, downtime_ms: u64) {
        let surviving_writes = self.draw_surviving_writes(id);
        self.cut_power(id, surviving_writes);
        self.event_queue.schedule(self.after_ms(downtime_ms), SimEvent::StartNode(id));
    }

    fn draw_surviving_writes(&mut self, id: NodeId) -> usize {
        let unsynced = self.nodes.get(&id).map_or(0, |node| node.disk.unsynced_count() as u64);
        self.random.between(0, unsynced) as usize
    }

    /// Kills the process with [`Simulation::kill`], and drops the machine's page cache.
    fn cut_power(&mut self, id: NodeId, surviving_writes: usize) {
        self.kill(id, surviving_writes);
        if let Some(node) = self.nodes.get(&id) {
            node.disk.cut_power();
        }
    }

    pub(super) fn crash_all(&mut self, downtime_ms_max: u64) {
        self.coverage.hit("crash of all nodes");
        for id in self.node_ids() {
            let surviving_writes = self.draw_surviving_writes(id);
            self.cut_power(id, surviving_writes);
            let downtime_ms = self.random.between(10, downtime_ms_max);
            self.event_queue.schedule(self.after_ms(downtime_ms), SimEvent::StartNode(id));
        }
    }

    /// Triggers a pending [`super::faults::Fault::CrashDuringSnapshotInstall`], before the snapshot that the
    /// process installs is synced.
    pub(super) fn maybe_crash_during_install(&mut self, process: ProcessId) {
        let Some(downtime_ms) = self.install_crash_downtime_ms.take() else { return };
        if !self.is_healed {
            self.trace.log(self.now, || format!("node {} is killed as it installs a snapshot", process.id));
            self.event_queue.schedule(self.now, SimEvent::Crash { process, downtime_ms });
        }
    }

    /// Runs the second half of a pending [`super::faults::Fault::InterruptElection`] on a node that has just
    /// won an election.
    ///
    /// The first half isolated the former leader. Now that node is reconnected, the winner is isolated
    /// instead, and all other nodes restart without their unsynced writes.
    pub(super) fn interrupt_election(&mut self, id: NodeId) {
        let Some((isolated_leader, until)) = self.isolated_leader.take() else { return };
        if isolated_leader == id || self.is_healed || until < self.now {
            return;
        }
        self.coverage.hit("election interrupted");
        self.trace.log(self.now, || format!("node {id} is cut off as it begins to lead"));
        self.network.reconnect(isolated_leader);
        for voter in self.node_ids() {
            if voter == id || voter == isolated_leader {
                continue;
            }
            let surviving_writes = 0;
            self.cut_power(voter, surviving_writes);
            self.event_queue.schedule(self.after_ms(30), SimEvent::StartNode(voter));
        }
        self.cut_off(id, until, Direction::Both);
    }
}
