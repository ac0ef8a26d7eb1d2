//! Takes snapshots so that the log can be compacted, and installs snapshots received from a leader that has
//! compacted its log.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::{
    SnapshotStatus,
    eraftpb::{ConfState, Message},
};
use tollgate_runtime::clock::ClockReading;

use super::{ReplicaState, view::Role};
use crate::{
    cluster_time::AppliedStamp,
    fatal::Fatal,
    machine::Machine,
    members::NodeId,
    observer::Observation,
    replica::Effect,
    storage::{LogStart, snapshot_file},
};

/// After a snapshot, the log keeps up to `snapshot_log_bytes / TAIL_DIVISOR` of the covered entries, for
/// followers that are slightly behind.
const TAIL_DIVISOR: u64 = 4;

/// The snapshot thread normally throttles itself. It runs at full speed once the log has grown to this
/// multiple of `snapshot_log_bytes`.
const LATE_FACTOR: u64 = 4;

/// The ticks after which a sent snapshot counts as lost, if the transport has reported no result.
const SENDING_TICKS_MAX: u64 = 600;

/// The snapshots that are being taken, received, installed or sent.
#[derive(Default)]
pub struct Snapshots {
    /// The snapshot that is being saved in the background.
    taking: Option<Taking>,
    /// A snapshot that was received and validated. Raft decides whether to install it.
    incoming: Option<Incoming>,
    /// A snapshot from the leader that is still being written to disk.
    installing: Option<Installing>,
    /// The followers to which a snapshot is being sent, with the tick at which each transfer began.
    sending: BTreeMap<NodeId, u64>,
}

struct Taking {
    /// The index of the last log entry that the snapshot covers.
    index: u64,
    /// The voters and learners at that index.
    conf_state: ConfState,
}

struct Installing {
    /// The number of the write that stores the snapshot.
    write: u64,
    /// The index of the last log entry that the snapshot covers.
    index: u64,
}

struct Incoming {
    machine: Machine,
    /// The contents of the snapshot file, including the header with the checksum.
    sealed: Bytes,
}

impl Snapshots {
    /// Whether a snapshot has replaced the state, and is not durable yet.
    pub fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Handles the report that all writes up to `number` are durable. If they include the snapshot that is
    /// being installed, ends the installation and returns the snapshot's last log index.
    pub fn finish_installing(&mut self, number: u64) -> Option<u64> {
        let installed = self.installing.take_if(|installing| installing.write <= number)?;
        Some(installed.index)
    }
}

impl<C> ReplicaState<C> {
    pub(super) fn record_snapshot_sent(&mut self, to: NodeId) {
        self.snapshots.sending.insert(to, self.ticks);
    }

    /// Reports snapshot transfers that have timed out as failed. Raft sends a follower nothing else until it
    /// has the result of the transfer, so a lost report would block that follower forever.
    pub(super) fn time_out_snapshot_transfers(&mut self) {
        self.snapshots.sending.retain(|to, began_at_tick| {
            let is_lost = self.ticks - *began_at_tick >= SENDING_TICKS_MAX;
            if is_lost {
                // Reporting a failure is harmless if the follower did receive the snapshot and has resumed
                // replication.
                self.raw.report_snapshot(*to, SnapshotStatus::Failure);
            }
            !is_lost
        });
    }

    /// Whether the log has outgrown the snapshot thread: see [`LATE_FACTOR`].
    pub fn snapshot_is_late(&self) -> bool {
        self.raw.store().bytes_since_snapshot() >= LATE_FACTOR * self.config.snapshot_log_bytes
    }

    pub fn take_snapshot_if_due(&mut self, role: Role) {
        if self.is_snapshot_due(role)
            && self.snapshots.taking.is_none()
            && self.snapshots.installing.is_none()
        {
            self.snapshots.taking =
                Some(Taking { index: self.machine.index(), conf_state: self.machine.conf_state() });
            self.effects.push(Effect::TakeSnapshot(Box::new(self.machine.clone())));
        }
    }

    fn is_snapshot_due(&self, role: Role) -> bool {
        let log = self.raw.store();
        // A new snapshot is needed if a member joined after the last snapshot, because a node cannot start
        // from a snapshot that does not list it.
        let mut members = self.machine.members().by_id.keys();
        let snapshot_lacks_member = role.leads() && members.any(|id| !log.snapshot_has_member(*id));
        let is_log_full = log.bytes_since_snapshot() >= self.config.snapshot_log_bytes;
        let has_new_entries = self.machine.index() > log.start().snapshot_index;
        (is_log_full || snapshot_lacks_member) && has_new_entries
    }

    /// Compacts the log after the snapshot at `index` was saved. Drops the entries that the snapshot covers,
    /// except for the last few, which slow followers may need.
    pub fn compact_log(&mut self, index: u64) {
        if let Some(taken) = self.snapshots.taking.take_if(|taking| taking.index == index) {
            let tail_bytes = self.config.snapshot_log_bytes / TAIL_DIVISOR;
            self.writes.compact = self.raw.mut_store().compact(index, taken.conf_state, tail_bytes);
        }
    }

    /// Checks the snapshot in a message before Raft accepts it. Moves the snapshot's data from the message
    /// into `self.snapshots`, so that Raft sees only the metadata.
    pub(super) fn validate_and_stage_snapshot(&mut self, message: &mut Message) -> Result<(), &'static str> {
        let snapshot = message.mut_snapshot();
        let sealed = snapshot.take_data();
        let metadata = snapshot.get_metadata();
        if metadata.index < self.raw.raft.raft_log.committed {
            // An outdated snapshot needs no further checks: Raft ignores it, and only reports this node's
            // commit index to the leader.
            return if metadata.index > 0 { Ok(()) } else { Err("its snapshot is empty") };
        }
        if self.has_raft_accepted_snapshot() {
            return Err("another snapshot is being installed");
        }
        let machine = snapshot_file::unseal(&sealed).and_then(Machine::decode).map_err(|reason| {
            tracing::warn!("a snapshot cannot be understood: {reason}");
            "its snapshot cannot be understood"
        })?;
        let matches_metadata = (machine.index(), machine.term()) == (metadata.index, metadata.term)
            && is_same_configuration(&machine.conf_state(), metadata.get_conf_state());
        if !matches_metadata || metadata.term > message.term || machine.voters().is_empty() {
            return Err("its snapshot does not match its metadata");
        }
        if !machine.has_node(self.config.id) {
            return Err("its snapshot does not list this node as a member");
        }
        self.snapshots.incoming = Some(Incoming { machine, sealed });
        Ok(())
    }

    /// Whether Raft holds a received snapshot that it has not yet handed over for installation.
    fn has_raft_accepted_snapshot(&self) -> bool {
        self.raw.snap().is_some()
    }

    /// Drops the received snapshot if Raft did not need it after all.
    pub(super) fn forget_unused_snapshot(&mut self) {
        if !self.has_raft_accepted_snapshot() {
            self.snapshots.incoming = None;
        }
    }

    /// Replaces the state with the snapshot that Raft has accepted. Returns the log's new start and the
    /// snapshot's bytes, to be stored in the batch numbered `write`.
    pub(super) fn install_snapshot(
        &mut self,
        write: u64,
        now: ClockReading,
    ) -> Result<(LogStart, Bytes), Fatal> {
        let Incoming { machine, sealed } =
            self.snapshots.incoming.take().expect("Raft accepts only a snapshot that was validated");
        let index = machine.index();
        let log_start = LogStart::at(index, machine.term());
        self.raw.mut_store().install(log_start, machine.conf_state());
        self.digests.restart(index, machine.digest())?;
        self.effects.push(Effect::Members(machine.members().clone()));
        let gone = self.machine.limiter().view().resources_missing_in(machine.limiter().view());
        self.effects.extend(gone.cloned().map(Observation::ResourceGone).map(Effect::Observe));
        // The snapshot's time may be arbitrarily old, so the clock must not take it for the present.
        self.clock.follow(AppliedStamp {
            time: machine.limiter().now(),
            term: None,
            issued_no_later_than: now.boot,
            is_from_current_leader: false,
        });
        self.machine = machine;
        // A pending compaction or snapshot of this node refers to the log that was just replaced.
        self.writes.compact = None;
        self.snapshots.taking = None;
        self.snapshots.installing = Some(Installing { write, index });
        Ok((log_start, sealed))
    }
}

fn is_same_configuration(ours: &ConfState, theirs: &ConfState) -> bool {
    sorted(&ours.voters) == sorted(&theirs.voters)
        && sorted(&ours.learners) == sorted(&theirs.learners)
        && sorted(&ours.voters_outgoing) == sorted(&theirs.voters_outgoing)
        && sorted(&ours.learners_next) == sorted(&theirs.learners_next)
        && ours.auto_leave == theirs.auto_leave
}

fn sorted(ids: &[NodeId]) -> Vec<NodeId> {
    let mut ids = ids.to_vec();
    ids.sort_unstable();
    ids
}
