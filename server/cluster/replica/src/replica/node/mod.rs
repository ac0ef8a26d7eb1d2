//! The part of a replica that exists in every role: Raft, the state machine and the cluster clock. It knows
//! nothing of the [`Leader`](super::leader::Leader).
//!
//! * [`peers`]: handles messages and beats from peers; [`validate_message`] checks messages before Raft steps
//!   them.
//! * [`ready`]: processes Raft's `Ready`, and decides when messages may be sent.
//! * [`apply`]: applies committed entries to the state machine; [`arrivals`] knows when each entry arrived in
//!   the log.
//! * [`snapshots`]: takes snapshots, and installs snapshots from the leader.
//! * [`health`]: finds stalled members and slow disks; [`stall`] times this node's progress.
//! * [`log_version`]: the log versions that the members support.
//! * [`transfer`]: a planned transfer of leadership, which outlasts the leader that began it.
//! * [`view`]: the cluster as this node sees it.

pub mod apply;
mod arrivals;
mod health;
mod lag;
mod log_version;
mod peers;
mod ready;
mod snapshots;
mod stall;
pub mod sync_time;
pub mod transfer;
mod validate_message;
pub mod view;

use std::collections::{BTreeMap, VecDeque};

use raft::{RawNode, StateRole, eraftpb::Entry as RaftEntry};
use tollgate_history::ReleaseCache;
use tollgate_limiter::Stamp;
use tollgate_monitor::Monitor;
use tollgate_queue::QueueTime;
use tollgate_runtime::clock::ClockReading;
use tollgate_scheduler::Context;

use self::{
    arrivals::ArrivalTimes, lag::Lag, peers::PeerState, ready::Writes, snapshots::Snapshots,
    stall::StallDetector, transfer::LeadershipTransfer,
};
use super::{ApplyObserver, CallSubject, ELECTION_TICKS, Effect, ReplicaConfig, access::Access};
use crate::{
    call::{MemberRefusal, ReplicaError, Reply},
    cluster_time::ClusterClock,
    digests::Digests,
    fatal::Fatal,
    log::Log,
    machine::Machine,
    members::NodeId,
    observer::Observation,
    storage::{Recovered, snapshot_file},
};

/// Ticks between two heartbeats of the leader.
const HEARTBEAT_TICKS: usize = 2;

/// Ticks between two beats.
const BEAT_TICKS: u64 = 4;

/// Ticks for which this node keeps running after its removal from the cluster.
const REMOVED_GRACE_TICKS: u64 = 10;

/// The maximum number of unacknowledged messages to one follower. At this limit, the leader waits for a
/// response.
const MESSAGES_IN_FLIGHT_MAX: usize = 128;

/// The maximum bytes of uncommitted entries. Further proposals are rejected with an overload error. The
/// leader also keeps the decoded commands, which take several times as much memory.
const UNCOMMITTED_BYTES_MAX: u64 = 16 << 20;

/// The maximum bytes of committed log entries in one Raft `Ready`. One step of the replica processes all
/// available `Ready`s.
const COMMITTED_BYTES_MAX: u64 = 4 << 20;

/// The state that a replica has whether or not it leads.
pub struct ReplicaState<C> {
    pub config: ReplicaConfig,
    pub raw: RawNode<Log>,
    pub machine: Machine,
    pub clock: ClusterClock,
    pub releases: ReleaseCache,
    pub monitor: Monitor,
    pub apply_observer: Option<ApplyObserver>,
    /// The effects that the driver has not collected yet.
    pub effects: Vec<Effect<C>>,
    pub writes: Writes,
    /// Entries that are still to be applied.
    pub committed: VecDeque<RaftEntry>,
    pub ticks: u64,
    pub disk_is_low: bool,
    pub is_shutting_down: bool,
    /// The leadership transfer in progress, if any.
    pub transfer: Option<LeadershipTransfer<C>>,
    /// Until this tick, leadership is not handed over again because of the disk.
    pub next_disk_transfer_tick: u64,
    /// Whether one of this node's connection threads is more than a second behind.
    connections_lag: bool,
    peers: BTreeMap<NodeId, PeerState>,
    /// The lags of the reachable voters, while this node leads.
    lags: BTreeMap<NodeId, Lag>,
    digests: Digests,
    snapshots: Snapshots,
    stall: StallDetector,
    arrivals: ArrivalTimes,
    /// Log entries up to this index may be arbitrarily old, so their timestamps must not be taken as the
    /// current time. They were either on disk at startup, or already committed when they arrived.
    last_old_index: u64,
    /// The tick at which this node was removed from the configuration.
    removed_at_tick: Option<u64>,
}

impl<C> ReplicaState<C> {
    /// Creates a node from the state that was recovered from disk.
    pub fn new(
        config: ReplicaConfig,
        recovered: Recovered,
        logger: &slog::Logger,
    ) -> Result<ReplicaState<C>, Fatal> {
        let machine = match recovered.log_start.snapshot() {
            None => Machine::default(),
            Some(index) => read_snapshot(index, &recovered.snapshot)?,
        };
        let log = Log::new(recovered, machine.conf_state()).map_err(Fatal::BrokenLog)?;
        log_version::check_stored_log_version(&machine, &log, config.log_version)?;
        let last_old_index = log.last();
        let raw = RawNode::new(&raft_config(&config, machine.index()), log, logger)?;
        let mut digests = Digests::default();
        digests.restart(machine.index(), machine.digest())?;
        let mut node = ReplicaState {
            clock: ClusterClock::new(config.id),
            effects: vec![Effect::Members(machine.members().clone())],
            config,
            raw,
            machine,
            monitor: Monitor::default(),
            apply_observer: None,
            digests,
            transfer: None,
            writes: Writes::default(),
            committed: VecDeque::new(),
            snapshots: Snapshots::default(),
            stall: StallDetector::default(),
            releases: ReleaseCache::default(),
            ticks: 0,
            peers: BTreeMap::new(),
            lags: BTreeMap::new(),
            last_old_index,
            arrivals: ArrivalTimes::default(),
            disk_is_low: false,
            connections_lag: false,
            next_disk_transfer_tick: 0,
            is_shutting_down: false,
            removed_at_tick: None,
        };
        node.seed_election_timeout();
        Ok(node)
    }

    /// Returns the current cluster time and wall time.
    pub fn stamp(&self, now: ClockReading) -> Stamp {
        self.clock.stamp(self.machine.limiter().now(), self.machine.voters(), now)
    }

    pub fn queue_time(&self, now: ClockReading) -> QueueTime {
        QueueTime { monotonic: now.monotonic, stamp: self.stamp(now) }
    }

    /// This node's state and time, for the scheduler.
    pub fn context(&self, now: QueueTime) -> Context<'_> {
        Context {
            limiter: self.machine.limiter(),
            releases: &self.releases,
            now,
            applied_index: self.machine.index(),
            last_index: self.last_index(),
            disk_is_low: self.disk_is_low,
        }
    }

    /// The index of the last entry in the log.
    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    pub fn access(&self) -> Access<'_> {
        Access { machine: &self.machine, releases: &self.releases }
    }

    pub fn reply(&mut self, caller: C, result: Result<Reply, ReplicaError>) {
        self.effects.push(Effect::Reply { caller, result, about: CallSubject::Other });
    }

    pub fn refuse_change(&mut self, caller: C, refusal: MemberRefusal) {
        self.reply(caller, Ok(Reply::Changed(Err(refusal))));
    }

    pub fn observe(&mut self, observation: Observation) {
        self.effects.push(Effect::Observe(observation));
    }

    pub fn propose_empty_entry(&mut self) -> raft::Result<()> {
        self.raw.propose(Vec::new(), Vec::new())
    }

    /// Counts a tick, and advances Raft's timers. Fails once a removed node's grace period is over.
    pub fn begin_tick(&mut self) -> Result<(), Fatal> {
        self.ticks += 1;
        if self.removed_at_tick.is_some_and(|tick| self.ticks - tick >= REMOVED_GRACE_TICKS) {
            return Err(Fatal::Removed(self.config.id));
        }
        self.tick_raft();
        Ok(())
    }

    /// Runs the periodic work of every role.
    pub fn finish_tick(&mut self, now: ClockReading) {
        self.monitor.tick(now.monotonic);
        self.time_out_snapshot_transfers();
        self.check_progress(now.monotonic);
        self.check_lags();
        if self.ticks.is_multiple_of(BEAT_TICKS) {
            self.send_beat();
        }
    }

    /// Updates the disk state and reports a change to the peers immediately, so that a leader whose disk
    /// fills up at the same time does not transfer leadership to this node.
    pub fn set_disk_is_low(&mut self, is_low: bool) {
        if self.disk_is_low == is_low {
            return;
        }
        self.disk_is_low = is_low;
        self.send_beat();
    }

    /// Updates the state of the connection threads, and reports a change to the peers immediately. With a
    /// long election timeout, the next beat could come after the leader has freed a worker's slots.
    pub fn set_connections_lag(&mut self, lag: bool) {
        if self.connections_lag != lag {
            self.connections_lag = lag;
            self.send_beat();
        }
    }

    /// Advances Raft's heartbeat and election timers.
    fn tick_raft(&mut self) {
        // A Raft tick can start an election, which is unsafe in two cases. A sole voter wins at once, and
        // Raft then asserts that no writes are pending. And during the installation of a snapshot, Raft would
        // look for log entries that the snapshot replaces.
        let is_sole_voter_writing = self.raw.raft.prs().is_singleton() && self.writes.has_pending();
        let may_start_election = !is_sole_voter_writing && !self.snapshots.is_installing();
        if may_start_election || self.raw.raft.state == StateRole::Leader {
            self.raw.tick();
            self.seed_election_timeout();
        }
    }

    fn send_beat(&mut self) {
        let (index, digest) = self.digests.last();
        self.effects.push(Effect::Beat { index, digest, health: self.own_health() });
    }

    /// Makes the election timeout deterministic if a seed is configured. Otherwise Raft draws it from the
    /// thread's random generator.
    fn seed_election_timeout(&mut self) {
        let Some(seed) = self.config.seed else { return };
        let range = ELECTION_TICKS as u64;
        let drawn = mix(seed ^ mix(self.config.id) ^ mix(self.raw.raft.term).rotate_left(17)) % range;
        self.raw.raft.set_randomized_election_timeout(ELECTION_TICKS + drawn as usize);
    }
}

/// Decodes the snapshot that should end at `index`. `sealed` is the whole file, including its checksum.
fn read_snapshot(index: u64, sealed: &[u8]) -> Result<Machine, Fatal> {
    let machine = snapshot_file::unseal(sealed).and_then(Machine::decode);
    let machine = machine.map_err(|reason| Fatal::BrokenSnapshot { index, reason })?;
    if machine.index() != index {
        let reason = format!("it ends at entry {}", machine.index());
        return Err(Fatal::BrokenSnapshot { index, reason });
    }
    Ok(machine)
}

fn raft_config(config: &ReplicaConfig, applied: u64) -> raft::Config {
    raft::Config {
        id: config.id,
        applied,
        election_tick: ELECTION_TICKS,
        heartbeat_tick: HEARTBEAT_TICKS,
        max_size_per_msg: config.message_bytes,
        max_inflight_msgs: MESSAGES_IN_FLIGHT_MAX,
        max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
        max_committed_size_per_ready: COMMITTED_BYTES_MAX,
        check_quorum: true,
        pre_vote: true,
        // Do not let Raft merge append messages. It merges without a size limit, so a follower that is far
        // behind would get a message too large to accept. Entries are proposed one at a time, so there is
        // little to merge anyway.
        batch_append: false,
        // Followers learn the commit index with the next log entry, or with a heartbeat: a separate message
        // for each entry, and the response to it, would cost more than the entry.
        skip_bcast_commit: true,
        ..raft::Config::default()
    }
}

/// SplitMix64's finalizer (Steele, Lea, Flood 2014), which maps neighbouring numbers to unrelated numbers.
pub fn mix(number: u64) -> u64 {
    let mut z = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
