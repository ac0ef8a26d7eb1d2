//! Starts and kills the processes of simulated nodes, and handles their exits.

use tollgate_limiter::{LogVersion, Nanos};
use tollgate_replica::{
    fatal::Fatal,
    members::NodeId,
    replica::{ReplicaConfig, TICK},
};

use super::{
    clock::Clock,
    disk::Disk,
    events::SimEvent,
    node::{Node, ProcessId, StartupState},
    scenario::Scenario,
    simulation::Simulation,
};

/// The maximum bytes of entries in one message. It is a thousandth of the real limit, to match the small
/// simulated load.
pub(super) const MESSAGE_BYTES: u64 = 4 << 10;

impl Simulation {
    /// Adds a machine, and schedules the start of its process.
    pub(super) fn add_machine(&mut self, id: NodeId, disk: Disk) {
        let mut clock = Clock::default();
        let rates = &self.scenario.drift_ppm;
        if !rates.is_empty() {
            clock.set_drift_ppm(self.now, rates[id as usize % rates.len()]);
        }
        let incarnation = self.random.seed();
        // The first nodes may run the last release until they are upgraded. A node that joins later runs the
        // latest version.
        let log_version = if self.scenario.begins_outdated && self.now == Nanos::ZERO {
            LogVersion::OLDEST_PEER
        } else {
            LogVersion::LATEST
        };
        self.nodes.insert(id, Node::new(disk, clock, incarnation, log_version));
        self.event_queue.schedule(self.now, SimEvent::StartNode(id));
    }

    /// Whether a process still runs.
    pub(super) fn is_running(&self, process: ProcessId) -> bool {
        self.process_id(process.id) == Some(process)
    }

    /// Starts the node's process, unless it is already running or the node is permanently down.
    pub(super) fn start_process(&mut self, id: NodeId) {
        let Scenario { seed, snapshot_log_bytes, .. } = self.scenario;
        let Some(node) =
            self.nodes.get_mut(&id).filter(|node| node.running.is_none() && !node.is_permanently_down)
        else {
            return;
        };
        // An upgrade begins only after the founding, which would otherwise leave out an older member.
        if is_upgrade_due(seed, id, node.start_count) && self.history.log().any(|entry| entry.stamp.is_some())
        {
            node.log_version = LogVersion::LATEST;
        }
        let incarnation = node.incarnation;
        let log_version = node.log_version;
        let config = ReplicaConfig {
            id,
            incarnation,
            snapshot_log_bytes,
            log_version,
            message_bytes: MESSAGE_BYTES,
            seed: Some(seed),
            requires_tokens: false,
            default_labels: Default::default(),
        };

        match node.start(self.now, config, &self.applied_entries) {
            Ok(_) if node.disk.is_unrecoverable() => {
                self.fail("start", format!("node {id} has started, though its log is damaged or gone"));
            }
            Ok(startup) => {
                let process = ProcessId { id, start_count: node.start_count };
                self.on_process_start(process, startup);
            }
            Err(fatal) => {
                node.is_permanently_down = true;
                self.trace.log(self.now, || format!("node {id} cannot start: {fatal}"));
                if !node.disk.is_unrecoverable() {
                    self.fail("start", format!("node {id} cannot start: {fatal}"));
                }
            }
        }
    }

    /// Records the start of a process, and schedules its first tick and flush.
    fn on_process_start(&mut self, process: ProcessId, startup: StartupState) {
        let id = process.id;
        if startup.is_from_snapshot {
            self.coverage.hit("node restarted from a snapshot");
            self.hit_if_template_is_changing(id, "node restarted during a change of a template");
            // Record the instances of templates that the snapshot has restored.
            self.record_instances(id);
        }
        self.trace.log(self.now, || format!("node {id} starts"));
        let first_tick = Nanos(self.random.below(TICK.0));
        self.event_queue.schedule(self.now + first_tick, SimEvent::Tick(process));
        self.schedule_flush(id);
    }

    /// Handles a process that has exited on its own. An unexpected error fails the run.
    pub(super) fn on_process_exit(&mut self, id: NodeId, exit: Result<(), Fatal>) {
        self.trace.log(self.now, || match &exit {
            Ok(()) => format!("node {id} has stopped"),
            Err(fatal) => format!("node {id} ends: {fatal}"),
        });
        let surviving_writes = 0;
        self.kill(id, surviving_writes);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        match exit {
            Ok(()) => {
                self.coverage.hit("graceful stop");
                let downtime = Nanos::from_millis(self.random.between(30, 400));
                self.event_queue.schedule(self.now + downtime, SimEvent::StartNode(id));
            }
            // `end_sync` schedules the restart.
            Err(Fatal::Storage(_)) => self.coverage.hit("failed sync"),
            Err(Fatal::Removed(_)) => {
                node.is_permanently_down = true;
                self.coverage.hit("removed node ended");
            }
            // A wiped node can detect its own loss from messages that its peers sent before they noticed.
            Err(Fatal::LostEntries { .. }) if node.has_lost_data => {
                node.is_permanently_down = true;
                self.coverage.hit("wiped node refused by its peers");
            }
            Err(fatal) => self.fail("survival", format!("node {id} ended: {fatal}")),
        }
    }

    /// Kills a process. Its disk keeps the first `surviving_writes` unsynced writes, and may keep the
    /// snapshots that were being written.
    pub(super) fn kill(&mut self, id: NodeId, surviving_writes: usize) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Some(running) = node.running.take() else { return };
        drop(running);
        let unsynced = node.disk.unsynced_count();
        self.trace.log(self.now, || {
            format!(
                "node {id} is gone; {surviving_writes} of {unsynced} writes that were not synced are there"
            )
        });
        if surviving_writes < unsynced {
            self.coverage.hit("crash lost unsynced writes");
        }
        if node.disk.is_installing() {
            self.coverage.hit("crash while a snapshot was being installed");
        }
        let keeps_snapshots = node.disk.is_writing_snapshot() && self.snapshot_random.chance_per_mille(500);
        if node.disk.is_writing_snapshot() && !keeps_snapshots {
            self.coverage.hit("crash lost a snapshot that was being written");
        }
        if let Err(fatal) = node.disk.crash(surviving_writes, keeps_snapshots) {
            self.fail("harness", format!("a disk in memory cannot be written: {fatal}"));
        }
        self.fail_calls_at_node(id);
    }
}

/// Some nodes are upgraded at their first restart, the others at their second. One bit of the seed decides.
fn is_upgrade_due(seed: u64, id: NodeId, earlier_starts: u64) -> bool {
    let upgrades_early = (seed >> (id % 8)) & 1 == 0;
    earlier_starts > 1 || (earlier_starts == 1 && upgrades_early)
}
