//! One node's part of the Raft group: Raft, the state machine, and the calls that wait for replies. It handles events and returns
//! effects.
//!
//! The replica is synchronous and reads no clock, so both the driver of a real node and the simulator can run it. Each event is
//! handled immediately. [`Replica::flush`] then packs the queued commands into one log entry, and returns the messages and
//! writes. [`Replica::apply_all`] applies the committed entries, and returns the replies and other effects. Each concern has its
//! own file.
//!
//! # The path of a call
//!
//! * [`event`]: the events that a replica handles, and the effects that it returns.
//! * [`leadership`]: the state that only a leader has, such as its [`command_queue`].
//! * [`dispatch`]: passes each new call to the code that handles it.
//! * [`access`]: authorises calls by their token; [`ownership`] decides which permits a token can access.
//! * [`operation_names`]: normalises operation names, and reports unknown operations.
//! * [`attribution`]: records the caller of each change for the audit log.
//! * [`propose`]: when the leader proposes a log entry.
//! * [`packing`]: which commands go into the next entry; [`proposal`] holds the entry until it is applied.
//! * [`ready`]: processes Raft's `Ready` (messages, writes, committed entries), and decides when messages may be sent.
//! * [`apply`]: applies committed entries to the state machine; [`results`] replies to their callers.
//! * [`release_cache`]: caches recent releases, so that a retried release gets the original reply.
//! * [`reads`]: queries, answered once a quorum has confirmed that this node leads.
//! * [`planning`]: computes work estimates on a copy of the state, in the background.
//!
//! # Waiting for capacity
//!
//! * [`waiting`]: requests that wait for their turn, and when they are proposed; [`waiters`] holds them.
//! * [`queue_updates`]: notifies the waiting queue of freed capacity and changed resources.
//! * [`backdated_grants`]: grants the waiting requests for which capacity became available between two entries.
//! * [`silence`]: passes over the requests of workers that send no heartbeats, and frees their slots; [`sessions`] holds them.
//!
//! # Running the cluster
//!
//! * [`peer_events`]: handles messages and status reports from peers.
//! * [`validate_message`]: checks messages before Raft steps them.
//! * [`arrivals`]: the time at which each entry arrived in the log.
//! * [`membership`]: adds members as learners, and removes members; [`removal`] first checks that a quorum will remain.
//! * [`admission`]: assigns ids to new nodes, and promotes learners, which may replace a voter.
//! * [`upgrade`]: chooses the highest log version that all members support.
//! * [`leadership_transfer`]: planned transfers of leadership.
//! * [`slow_disk`]: detects that the leader's own disk delays the cluster.
//! * [`snapshots`]: takes snapshots, and installs snapshots from the leader.
//!
//! # Monitoring
//!
//! * [`view`]: the status of the replica for the rest of the node.
//! * [`queue_figures`]: the waiting requests in a resource's usage figures.
//! * [`activity`]: waiting requests, failed calls and [`proxies`], for the overview.
//! * [`queue_samples`]: writes the lengths of the waiting queues to the log, for the history.
//! * [`apply_observer`]: lets a simulation observe every entry that is applied.
//!
//! # Guarantees
//!
//! **Invariant:** a definite rejection, such as [`ReplicaError::NotLeader`], is returned only for a call that cannot take effect.
//!
//! **Invariant:** a leader replies to no call before it has applied the first entry of its own term.
//!
//! `seeded_bug!` is false unless a test enables that deliberate bug, to check that the bug is detected.

mod access;
mod activity;
mod admission;
mod apply;
mod apply_observer;
mod arrivals;
mod attribution;
mod backdated_grants;
mod command_queue;
mod control;
mod dispatch;
mod event;
mod in_flight;
mod leadership;
mod leadership_transfer;
mod membership;
mod monitoring;
mod open_requests;
mod operation_names;
mod ownership;
mod packing;
mod peer_events;
mod peer_state;
mod planning;
mod proposal;
mod propose;
mod proxies;
mod queue_figures;
mod queue_samples;
mod queue_updates;
mod reads;
mod ready;
mod recent_delays;
mod release_cache;
mod removal;
mod results;
mod sessions;
mod silence;
mod slow_disk;
mod snapshots;
mod unresolved_problems;
mod upgrade;
mod validate_message;
mod vendor_calls;
mod view;
mod waiters;
mod waiting;
mod work_reports;

use std::collections::{BTreeMap, VecDeque};

use raft::{
    RawNode, StateRole,
    eraftpb::{Entry as RaftEntry, HardState},
};
use tollgate_history::QuotaUsers;
use tollgate_limiter::{CommandResult, LogVersion, Nanos, Stamp, seeded_bug};
use tollgate_queue::QueueTime;
use tollgate_runtime::clock::ClockReading;

use crate::storage::{Recovered, WriteBatch, snapshot_file};

pub use self::{
    apply_observer::{Applied, ApplyObserver},
    event::{CallSubject, Effect, EndedVendorCall, Event},
    monitoring::Figures,
    planning::EstimateJob,
};
use self::{
    arrivals::ArrivalTimes, leadership::Leadership, leadership_transfer::LeadershipTransfer,
    peer_state::PeerState, ready::Writes, release_cache::ReleaseCache, slow_disk::DiskLag,
    snapshots::Snapshots,
};
use super::{
    call::{ReplicaError, Reply},
    cluster_time::ClusterClock,
    digests::Digests,
    fatal::Fatal,
    log::Log,
    machine::{FOUNDING_INDEX, FOUNDING_TERM, Machine},
    members::{Incarnation, Members, NodeId},
};

/// How long a tick is, unless the election timeout is configured.
pub const TICK: Nanos = Nanos::from_millis(50);

/// The minimum ticks without a leader before a node starts an election. The actual timeout is random, up to twice this number.
pub const ELECTION_TICKS: usize = 10;

/// Ticks between two heartbeats of the leader.
const HEARTBEAT_TICKS: usize = 2;

/// Ticks between two beats. A beat is the status report in which a node sends its digest and disk state to its peers.
const BEAT_TICKS: u64 = 4;

/// Ticks between two checks for proxies that have stopped reporting.
const SWEEP_TICKS: u64 = 20;

/// Ticks for which this node keeps running after its removal from the cluster.
const REMOVED_GRACE_TICKS: u64 = 10;

/// The maximum bytes of log entries in one message. A larger entry is sent alone.
pub const MESSAGE_BYTES: u64 = 1 << 20;

/// The maximum number of unacknowledged messages to one follower. At this limit, the leader waits for a response.
const MESSAGES_IN_FLIGHT_MAX: usize = 128;

/// The maximum bytes of uncommitted entries. Further proposals are rejected with an overload error. The leader also keeps the
/// decoded commands, which take several times as much memory.
const UNCOMMITTED_BYTES_MAX: u64 = 16 << 20;

/// The maximum bytes of committed log entries in one Raft `Ready`. One step of the replica processes all available `Ready`s.
const COMMITTED_BYTES_MAX: u64 = 4 << 20;

/// The configuration of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaConfig {
    /// This node.
    pub id: NodeId,
    /// The random number that identifies this node's data directory.
    pub incarnation: Incarnation,
    /// The log size at which a snapshot is taken and the log is compacted.
    pub snapshot_log_bytes: u64,
    /// The highest log version that this node supports. It is [`LogVersion::LATEST`], except in simulations of older versions.
    pub log_version: LogVersion,
    /// The maximum bytes of log entries in one message. A larger entry is sent alone. Real nodes use [`MESSAGE_BYTES`].
    pub message_bytes: u64,
    /// If set, election timeouts are derived from this seed, the node id and the term. Otherwise they are random.
    pub seed: Option<u64>,
}

/// One node's part of the Raft group. `C` identifies the caller that a reply goes to: a reply channel in a real node, or a number
/// in tests.
pub struct Replica<C> {
    config: ReplicaConfig,
    node: RawNode<Log>,
    machine: Machine,
    /// The use of the busiest quotas, by consumer.
    quota_users: QuotaUsers,
    /// How long recent calls have waited, and how long the vendor has taken.
    delays: recent_delays::RecentDelays,
    clock: ClusterClock,
    digests: Digests,
    /// `None` unless this node is the Raft leader.
    leadership: Option<Leadership<C>>,
    /// The leadership transfer in progress, if any.
    transfer: Option<LeadershipTransfer<C>>,
    writes: Writes,
    // Entries that are still to be applied.
    committed: VecDeque<RaftEntry>,
    snapshots: Snapshots,
    /// Recently released permits, so that a retried release gets its original reply.
    releases: ReleaseCache,
    ticks: u64,
    peers: BTreeMap<NodeId, PeerState>,
    // Log entries up to this index may be arbitrarily old, so their timestamps must not be taken as the current time. They were
    // either on disk at startup, or already committed when they arrived.
    last_old_index: u64,
    arrivals: ArrivalTimes,
    disk_is_low: bool,
    disk_lag: DiskLag,
    // Until this tick, leadership is not handed over again because of the disk.
    next_disk_transfer_tick: u64,
    is_shutting_down: bool,
    // The tick at which this node was removed from the configuration.
    removed_at_tick: Option<u64>,
    // A buffer for the results of a log entry's commands. It is reused to avoid allocations, and is empty between entries.
    results: Vec<CommandResult>,
    effects: Vec<Effect<C>>,
    apply_observer: Option<ApplyObserver>,
}

impl<C> Replica<C> {
    /// Creates a replica from the state that was recovered from disk.
    pub fn new(
        config: ReplicaConfig,
        recovered: Recovered,
        logger: &slog::Logger,
    ) -> Result<Replica<C>, Fatal> {
        let machine = match recovered.log_start.snapshot_index {
            // There is no snapshot yet.
            0 => Machine::default(),
            index => read_snapshot(index, &recovered.snapshot)?,
        };
        let log = Log::new(recovered, machine.conf_state()).map_err(Fatal::BrokenLog)?;
        upgrade::check_stored_log_version(&machine, &log, config.log_version)?;
        let last_old_index = log.last();
        let node = RawNode::new(&raft_config(&config, machine.index()), log, logger)?;
        let mut digests = Digests::default();
        digests.restart(machine.index(), machine.digest())?;
        let mut replica = Replica {
            clock: ClusterClock::new(config.id),
            effects: vec![Effect::Members(machine.members().clone())],
            config,
            node,
            machine,
            quota_users: QuotaUsers::default(),
            delays: recent_delays::RecentDelays::default(),
            digests,
            leadership: None,
            transfer: None,
            writes: Writes::default(),
            committed: VecDeque::new(),
            snapshots: Snapshots::default(),
            releases: ReleaseCache::default(),
            ticks: 0,
            peers: BTreeMap::new(),
            last_old_index,
            arrivals: ArrivalTimes::default(),
            disk_is_low: false,
            disk_lag: DiskLag::default(),
            next_disk_transfer_tick: 0,
            is_shutting_down: false,
            removed_at_tick: None,
            results: Vec::new(),
            apply_observer: None,
        };
        replica.seed_election_timeout();
        Ok(replica)
    }

    /// Handles an event. `now` is what this node's clocks show.
    pub fn handle(&mut self, event: Event<C>, now: ClockReading) -> Result<(), Fatal> {
        debug_assert!(self.committed.is_empty(), "committed entries must be applied first");
        match event {
            Event::Call(call, open) => self.handle_call(call, open, now),
            Event::Cancelled(number) => self.cancel(number, now),
            Event::Peer(event) => self.handle_peer_event(event, now)?,
            Event::Persisted(number) => self.finish_writes(number),
            Event::SnapshotSaved(index) => self.compact_log(index),
            Event::Undelivered(permit) => self.give_back(permit),
            Event::DiskSpace { low } => self.set_disk_is_low(low),
            Event::Tick => self.tick(now)?,
            Event::ShutDown => self.shut_down(),
        }
        self.update_leadership(now);
        Ok(())
    }

    /// Proposes the queued commands, and returns the messages to send and the writes to start.
    ///
    /// Call [`Replica::apply_all`] next. The two steps are separate so that the peers and the disk can work while this node
    /// applies committed entries.
    pub fn flush(&mut self, now: ClockReading) -> Result<Vec<Effect<C>>, Fatal> {
        debug_assert!(self.committed.is_empty(), "committed entries must be applied first");
        self.propose(now);
        self.begin_read_round();
        self.advance_transfer();
        self.drain_ready(now)?;
        match self.leadership {
            Some(_) => self.disk_lag.observe_log(&self.node.raft.raft_log, now.monotonic),
            None => self.disk_lag = DiskLag::default(),
        }
        Ok(std::mem::take(&mut self.effects))
    }

    /// Applies roughly the next `bytes` bytes of committed log entries, but only if more entries remain after them. Returns
    /// whether it applied any.
    ///
    /// A starting node may need seconds to apply its log, and uses this to answer liveness checks in between. Do not handle any
    /// event until [`Replica::apply_all`] has applied the rest.
    pub fn apply_part(&mut self, now: ClockReading, bytes: usize) -> Result<bool, Fatal> {
        // The part ends with the entry at which the sizes add up to `bytes`.
        let mut bytes_left = bytes;
        let last_of_part = self.committed.iter().position(|entry| {
            bytes_left = bytes_left.saturating_sub(entry.data.len());
            bytes_left == 0
        });
        match last_of_part {
            Some(last) if last + 1 < self.committed.len() => self.apply_committed(last + 1, now),
            // Leave the final part to `apply_all`, which also processes the output that Raft has afterwards.
            _ => Ok(false),
        }
    }

    /// The second half of [`Replica::flush`]: applies the committed log entries, and returns the effects, mostly replies.
    pub fn apply_all(&mut self, now: ClockReading) -> Result<Vec<Effect<C>>, Fatal> {
        while self.apply_committed(self.committed.len(), now)? {
            // An applied log entry may have changed the configuration.
            self.drain_ready(now)?;
        }
        self.answer_reads(now);
        self.finish_transfer();
        self.take_snapshot_if_due();
        Ok(std::mem::take(&mut self.effects))
    }

    /// Whether [`Replica::apply_all`] has entries to apply.
    pub fn has_committed(&self) -> bool {
        !self.committed.is_empty()
    }

    /// Whether the leader's command queue has room for more calls. Otherwise they should stay in the channel from
    /// `ReplicaHandle`.
    pub fn has_room(&self) -> bool {
        self.leadership.as_ref().is_none_or(Leadership::has_room)
    }

    /// The replicated state.
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// Returns the current cluster time and wall time.
    fn stamp(&self, now: ClockReading) -> Stamp {
        self.clock.stamp(self.machine.limiter().now(), self.machine.voters(), now)
    }

    fn queue_time(&self, now: ClockReading) -> QueueTime {
        QueueTime { monotonic: now.monotonic, stamp: self.stamp(now) }
    }

    /// Advances Raft's timers, and runs all periodic checks.
    fn tick(&mut self, now: ClockReading) -> Result<(), Fatal> {
        self.ticks += 1;
        if self.removed_at_tick.is_some_and(|tick| self.ticks - tick >= REMOVED_GRACE_TICKS) {
            return Err(Fatal::Removed(self.config.id));
        }
        self.tick_raft();
        self.request_entry_if_lease_is_due(now);
        self.check_session_timeouts(now);
        self.sample_queues_if_due(now);
        self.delays.tick(now.monotonic);
        self.advance_upgrade();
        self.decide_removal();
        self.promote_learners();
        self.propose_after_change();
        self.time_out_snapshot_transfers();
        self.transfer_if_disk_is_low();
        self.transfer_if_disk_is_slow(now.monotonic);
        if self.ticks.is_multiple_of(BEAT_TICKS) {
            self.send_beat();
        }
        if self.ticks.is_multiple_of(SWEEP_TICKS) {
            self.sweep_proxies(now.monotonic);
        }
        Ok(())
    }

    /// Advances Raft's heartbeat and election timers.
    fn tick_raft(&mut self) {
        // A Raft tick can start an election, which is unsafe in two cases. A sole voter wins at once, and Raft then asserts that
        // no writes are pending. And during the installation of a snapshot, Raft would look for log entries that the snapshot
        // replaces.
        let is_sole_voter_writing = self.node.raft.prs().is_singleton() && self.writes.has_pending();
        let may_start_election = !is_sole_voter_writing && !self.snapshots.is_installing();
        if may_start_election || self.node.raft.state == StateRole::Leader {
            self.node.tick();
            self.seed_election_timeout();
        }
    }

    /// Updates the disk state and reports a change to the peers immediately, so that a leader whose disk fills up at the same
    /// time does not transfer leadership to this node.
    fn set_disk_is_low(&mut self, is_low: bool) {
        if self.disk_is_low == is_low {
            return;
        }
        if !is_low && seeded_bug!("low-disk-stays") {
            return;
        }
        self.disk_is_low = is_low;
        self.send_beat();
    }

    fn send_beat(&mut self) {
        let (index, digest) = self.digests.last();
        self.effects.push(Effect::Beat { index, digest, disk_is_low: self.disk_is_low });
    }

    /// Makes the election timeout deterministic if a seed is configured. Otherwise Raft draws it from the thread's random
    /// generator.
    fn seed_election_timeout(&mut self) {
        let Some(seed) = self.config.seed else { return };
        let range = ELECTION_TICKS as u64;
        let drawn = mix(seed ^ mix(self.config.id) ^ mix(self.node.raft.term).rotate_left(17)) % range;
        self.node.raft.set_randomized_election_timeout(ELECTION_TICKS + drawn as usize);
    }

    fn reply(&mut self, caller: C, result: Result<Reply, ReplicaError>) {
        self.effects.push(Effect::Reply { caller, result, about: CallSubject::Other });
    }
}

/// Returns the first log write of a new cluster with these members. Every founder writes the same batch.
pub fn founding(members: Members) -> WriteBatch {
    let sealed = snapshot_file::seal(&Machine::founded(members).encode());
    let hard_state = HardState { term: FOUNDING_TERM, commit: FOUNDING_INDEX, ..HardState::default() };
    WriteBatch {
        install: Some((crate::storage::LogStart::at(FOUNDING_INDEX, FOUNDING_TERM), sealed)),
        hard_state: Some(hard_state),
        ..WriteBatch::default()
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
        // Do not let Raft merge append messages. It merges without a size limit, so a follower that is far behind would get a
        // message too large to accept. Entries are proposed one at a time, so there is little to merge anyway.
        batch_append: seeded_bug!("appends-merge-without-bound"),
        // Followers learn the commit index with the next log entry, or with a heartbeat: a separate message for each entry, and
        // the response to it, would cost more than the entry.
        skip_bcast_commit: true,
        ..raft::Config::default()
    }
}

/// SplitMix64's finalizer (Steele, Lea, Flood 2014), which maps neighbouring numbers to unrelated numbers.
fn mix(number: u64) -> u64 {
    let mut z = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
