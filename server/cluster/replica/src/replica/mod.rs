//! One node's part of the Raft group. It handles events and returns effects.
//!
//! The replica is synchronous and reads no clock, so both the driver of a real node and the simulator can run
//! it. Each event is handled immediately. [`Replica::flush`] then packs the queued commands into one log
//! entry, and returns the messages and writes. [`Replica::apply_all`] applies the committed entries, and
//! returns the replies and other effects.
//!
//! A [`Replica`] is a [`ReplicaState`] and, while that node leads, a [`Leader`]. Each entry point checks once
//! whether there is a leader, and lends the node to it. Each of these modules uses only those below it:
//!
//! * [`calls`] receives new calls, [`role`] begins and ends the leader, and [`status`] describes the replica.
//! * [`leader`]: proposes the scheduler's batches, answers queries, and changes the members.
//! * [`node`]: Raft, the state machine and the cluster clock.
//! * [`access`] authorises calls by their token.
//! * [`event`] defines the events and effects, and [`applied`] shows the applied entries to the simulator.
//!
//! # Guarantees
//!
//! **Invariant:** a definite rejection, such as [`NotLeader`](crate::call::ReplicaError::NotLeader), is
//! returned only for a call that cannot take effect.
//!
//! **Invariant:** a leader replies to no call before it has applied the first entry of its own term.

mod access;
mod applied;
mod calls;
mod event;
mod leader;
mod node;
mod role;
mod status;

use std::collections::BTreeMap;

use raft::eraftpb::HardState;
use tollgate_limiter::{DefaultLabels, LogVersion, Nanos, PermitId};
use tollgate_runtime::clock::ClockReading;

pub use self::node::sync_time::SyncTime;
pub use self::{
    applied::{Applied, ApplyObserver},
    event::{CallSubject, Effect, EstimateJob, Event},
};
use self::{leader::Leader, node::ReplicaState};
use crate::{
    call::CallNumber,
    fatal::Fatal,
    machine::{FOUNDING_INDEX, FOUNDING_TERM, Machine},
    members::{Incarnation, Members, NodeId},
    storage::{Recovered, WriteBatch, snapshot_file},
};

/// How long a tick is, unless the election timeout is configured.
pub const TICK: Nanos = Nanos::from_millis(50);

/// The minimum ticks without a leader before a node starts an election. The actual timeout is random, up to
/// twice this number.
pub const ELECTION_TICKS: usize = 10;

/// The maximum bytes of log entries in one message. A larger entry is sent alone.
pub const MESSAGE_BYTES: u64 = 1 << 20;

/// The configuration of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaConfig {
    /// This node.
    pub id: NodeId,
    /// This node's incarnation.
    pub incarnation: Incarnation,
    /// The log size at which a snapshot is taken and the log is compacted.
    pub snapshot_log_bytes: u64,
    /// The highest log version that this node supports. It is [`LogVersion::LATEST`], except in simulations
    /// of older versions.
    pub log_version: LogVersion,
    /// The maximum bytes of log entries in one message. A larger entry is sent alone. Real nodes use
    /// [`MESSAGE_BYTES`].
    pub message_bytes: u64,
    /// If set, election timeouts are derived from this seed, the node id and the term. Otherwise they are
    /// random.
    pub seed: Option<u64>,
    /// Whether this node's own settings require tokens.
    pub requires_tokens: bool,
    /// The presets' labels for calls that name no operation, by vendor.
    pub default_labels: BTreeMap<String, DefaultLabels>,
}

/// One node's part of the Raft group.
pub struct Replica<C> {
    node: ReplicaState<C>,
    /// `None` unless this node is the Raft leader.
    leader: Option<Leader<C>>,
}

impl<C> Replica<C> {
    /// Creates a replica from the state that was recovered from disk.
    pub fn new(
        config: ReplicaConfig,
        recovered: Recovered,
        logger: &slog::Logger,
    ) -> Result<Replica<C>, Fatal> {
        Ok(Replica { node: ReplicaState::new(config, recovered, logger)?, leader: None })
    }

    /// Registers a callback for every entry that this node applies from now on. Installing a snapshot does
    /// not call it, so indexes can have gaps.
    pub fn observe_applied(&mut self, apply_observer: ApplyObserver) {
        self.node.apply_observer = Some(apply_observer);
    }

    /// Handles an event. `now` is what this node's clocks show.
    pub fn handle(&mut self, event: Event<C>, now: ClockReading) -> Result<(), Fatal> {
        debug_assert!(self.node.committed.is_empty(), "committed entries must be applied first");
        match event {
            Event::Call(call, open) => self.handle_call(call, open, now),
            Event::Cancelled(number) => self.cancel(number, now),
            Event::Peer(event) => self.node.handle_peer_event(event, now)?,
            Event::Persisted(number) => self.node.finish_writes(Some(number)),
            Event::SnapshotSaved(index) => self.node.compact_log(index),
            Event::Undelivered(permit) => self.give_back(permit),
            Event::DiskSpace { low } => self.node.set_disk_is_low(low),
            Event::Connections { lag } => self.node.set_connections_lag(lag),
            Event::Tick => self.tick(now)?,
            Event::ShutDown => self.shut_down(now),
        }
        self.update_role(now);
        Ok(())
    }

    /// Proposes the queued commands, and returns the messages to send and the writes to start.
    ///
    /// Call [`Replica::apply_all`] next. The two steps are separate so that the peers and the disk can work
    /// while this node applies committed entries.
    pub fn flush(&mut self, now: ClockReading) -> Result<Vec<Effect<C>>, Fatal> {
        debug_assert!(self.node.committed.is_empty(), "committed entries must be applied first");
        if let Some(leader) = &mut self.leader {
            leader.flush(&mut self.node, now);
        }
        self.drain_ready(now)?;
        // Check again, because the leader may have changed with Raft's output.
        if let Some(leader) = &mut self.leader {
            leader.time_own_writes(&self.node, now);
        }
        Ok(std::mem::take(&mut self.node.effects))
    }

    /// Applies roughly the next `bytes` bytes of committed log entries, but only if more entries remain after
    /// them. Returns whether it applied any.
    ///
    /// A starting node may need seconds to apply its log, and uses this to answer liveness checks in between.
    /// Do not handle any event until [`Replica::apply_all`] has applied the rest.
    pub fn apply_part(&mut self, now: ClockReading, bytes: usize) -> Result<bool, Fatal> {
        // The part ends with the entry at which the sizes add up to `bytes`.
        let mut bytes_left = bytes;
        let last_of_part = self.node.committed.iter().position(|entry| {
            bytes_left = bytes_left.saturating_sub(entry.data.len());
            bytes_left == 0
        });
        match last_of_part {
            Some(last) if last + 1 < self.node.committed.len() => self.apply_committed(last + 1, now),
            // Leave the final part to `apply_all`, which also processes the output that Raft has afterwards.
            _ => Ok(false),
        }
    }

    /// The second half of [`Replica::flush`]: applies the committed log entries, and returns the effects,
    /// mostly replies.
    pub fn apply_all(&mut self, now: ClockReading) -> Result<Vec<Effect<C>>, Fatal> {
        while self.apply_committed(self.node.committed.len(), now)? {
            // An applied log entry may have changed the configuration.
            self.drain_ready(now)?;
        }
        if let Some(leader) = &mut self.leader {
            leader.answer_reads(&mut self.node, now);
        }
        self.finish_transfer(now);
        self.node.take_snapshot_if_due(self.role());
        Ok(std::mem::take(&mut self.node.effects))
    }

    fn cancel(&mut self, number: CallNumber, now: ClockReading) {
        if let Some(leader) = &mut self.leader {
            leader.cancel(&mut self.node, number, now);
        }
    }

    /// Frees a permit whose client disconnected before receiving it. A node that does not lead forwards the
    /// permit to the leader.
    fn give_back(&mut self, permit: PermitId) {
        match &mut self.leader {
            Some(leader) => leader.give_back(permit),
            None => self.node.effects.push(Effect::GiveBack(permit)),
        }
    }

    fn tick(&mut self, now: ClockReading) -> Result<(), Fatal> {
        self.node.begin_tick()?;
        if let Some(leader) = &mut self.leader {
            leader.tick(&mut self.node, now);
        }
        self.node.finish_tick(now);
        Ok(())
    }

    /// Processes all of Raft's pending output.
    fn drain_ready(&mut self, now: ClockReading) -> Result<(), Fatal> {
        while self.node.raw.has_ready() {
            let read_states = self.node.process_ready(now)?;
            if let Some(leader) = &mut self.leader {
                leader.confirm_reads(read_states);
            }
            self.update_role(now);
        }
        self.node.write_compaction();
        Ok(())
    }

    /// Applies `count` committed log entries, in order. Returns whether there were any.
    fn apply_committed(&mut self, count: usize, now: ClockReading) -> Result<bool, Fatal> {
        let mut last = None;
        for _ in 0..count {
            let Some(committed) = self.node.committed.pop_front() else { break };
            last = Some(committed.index);
            match &mut self.leader {
                Some(leader) => leader.apply(&mut self.node, &committed, now)?,
                None => self.node.apply(&committed, now)?,
            }
        }
        let Some(last) = last else { return Ok(false) };
        self.node.raw.advance_apply_to(last);
        self.update_role(now);
        Ok(true)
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
