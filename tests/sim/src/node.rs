//! A simulated machine: its disk, its clocks, and its process if the node is up.

use std::sync::{
    Arc,
    mpsc::{Receiver, channel},
};

use tollgate_limiter::{LogVersion, Nanos};
use tollgate_replica::echoes::Echoes;
use tollgate_replica::{
    call::CallNumber,
    fatal::Fatal,
    handshake::PeerRejections,
    members::{Incarnation, Member, Members, NodeId},
    replica::{Applied, Replica, ReplicaConfig},
    storage::LogStart,
};

use crate::history;

use super::{applied_entries::AppliedEntries, clock::Clock, disk::Disk, exits::ReceivedCommands};

/// Identifies one process among the successive processes of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessId {
    /// The machine's id.
    pub id: NodeId,
    /// The machine's `start_count` when this process started.
    pub start_count: u64,
}

/// A simulated machine that runs one Tollgate node.
pub struct Node {
    /// The disk, which outlives each process.
    pub disk: Disk,
    /// The monotonic clock and the wall clock.
    pub clock: Clock,
    /// The random number that identifies its data directory.
    pub incarnation: Incarnation,
    /// The highest log version that the installed release supports.
    pub log_version: LogVersion,
    /// The process, or `None` while the node is down.
    pub running: Option<RunningProcess>,
    /// How many times the process has started.
    pub start_count: u64,
    /// The process handles no events until this time.
    pub frozen_until: Nanos,
    /// The time until which syncs are slow.
    pub slow_disk_until: Nanos,
    /// The extra time that a slow sync takes.
    pub slow_disk_delay: Nanos,
    /// The node never starts again.
    pub is_permanently_down: bool,
    /// The node has lost acknowledged data, so its peers reject it.
    pub has_lost_data: bool,
}

/// The in-memory state of a node, which a crash destroys.
pub struct RunningProcess {
    /// The production replica.
    pub replica: Replica<CallNumber>,
    /// The clock readings that its transport has received from peers.
    pub echoes: Echoes,
    /// Its peers' claims that it does not belong to the cluster.
    pub rejections: PeerRejections,
    /// The commands that its replica has received.
    pub commands: ReceivedCommands,
    /// Entries that it has applied.
    applied: Receiver<Arc<history::Entry>>,
    /// The last applied index that the history has recorded.
    pub recorded_index: u64,
    // The voters and learners at the last observation.
    voters: Vec<NodeId>,
    learners: Vec<NodeId>,
    /// Whether a flush of its pending events is already scheduled.
    pub is_flush_scheduled: bool,
    /// When the replica's timer is due, by the node's own clock.
    pub wakes_at: Option<Nanos>,
    /// Whether it served as leader at the last observation.
    pub was_serving: bool,
}

/// Facts about the state that a process recovered at its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StartupState {
    /// The log begins at a snapshot later than the one with which every cluster starts, at index 1.
    pub is_from_snapshot: bool,
}

impl Node {
    /// Creates a machine without starting its process.
    pub fn new(disk: Disk, clock: Clock, incarnation: Incarnation, log_version: LogVersion) -> Node {
        Node {
            disk,
            clock,
            incarnation,
            log_version,
            running: None,
            start_count: 0,
            frozen_until: Nanos::ZERO,
            slow_disk_until: Nanos::ZERO,
            slow_disk_delay: Nanos::ZERO,
            is_permanently_down: false,
            has_lost_data: false,
        }
    }

    /// Starts the process, and begins to collect the entries that it applies.
    pub fn start(
        &mut self,
        now: Nanos,
        config: ReplicaConfig,
        applied_entries: &AppliedEntries,
    ) -> Result<StartupState, Fatal> {
        let recovered = self.disk.load()?;
        let LogStart { snapshot_index, .. } = recovered.log_start;
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let id = config.id;
        let mut replica = Replica::new(config, recovered, &logger)?;
        let (sender, applied) = channel();
        let applied_entries = applied_entries.clone();
        replica.observe_applied(Box::new(move |applied: Applied<'_>| {
            // The receiver is gone once the process has ended.
            let _ = sender.send(applied_entries.entry(applied));
        }));
        let machine = replica.machine();
        let recorded_index = machine.index();
        let voters = machine.voters().to_vec();
        let learners = machine.learners().to_vec();
        self.start_count += 1;
        self.clock.restart(now);
        self.frozen_until = now;
        let unique_process_id = id << 32 | self.start_count;
        let echoes = Echoes::new(unique_process_id);
        self.running = Some(RunningProcess {
            replica,
            echoes,
            rejections: PeerRejections::default(),
            applied,
            recorded_index,
            voters,
            learners,
            commands: ReceivedCommands::default(),
            is_flush_scheduled: false,
            wakes_at: None,
            was_serving: false,
        });
        Ok(StartupState { is_from_snapshot: snapshot_index > 1 })
    }
}

impl RunningProcess {
    /// Returns the entries applied since the last call.
    pub fn take_applied(&mut self) -> Vec<Arc<history::Entry>> {
        self.applied.try_iter().collect()
    }

    /// Returns the members, if the voters or learners have changed since the last call. The leader sees a
    /// change first.
    pub fn take_changed_members(&mut self) -> Option<Arc<Members>> {
        let machine = self.replica.machine();
        if (&self.voters[..], &self.learners[..]) == (machine.voters(), machine.learners()) {
            return None;
        }
        self.voters = machine.voters().to_vec();
        self.learners = machine.learners().to_vec();
        Some(machine.members().clone())
    }
}

/// Builds a member whose addresses are derived from its id.
pub fn member(id: NodeId) -> Member {
    Member {
        id,
        peer_address: format!("node-{id}:7601"),
        client_address: format!("node-{id}:7600"),
        http_address: format!("node-{id}:7602"),
        incarnation: None,
        log_version: None,
    }
}
