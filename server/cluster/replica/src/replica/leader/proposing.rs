//! Decides when the leader proposes a log entry, and passes the scheduler's batches to Raft.
//!
//! Each entry carries `wall_at_most`, an upper bound on the wall time, from which the length of a later
//! outage is measured.

use tollgate_limiter::{Founding, Nanos, Stamp, WallTime};
use tollgate_runtime::clock::ClockReading;
use tollgate_scheduler::Batch;

use super::{Leader, wall_step::WallStep};
use crate::{
    call::ReplicaError,
    entry::{Entry, GROUP, Record},
    handle::OVERLOADED_RETRY_AFTER,
    replica::node::{ReplicaState, mix},
};

/// The maximum number of log writes that are not durable yet. At this limit, commands are batched for the
/// next entry.
const PENDING_WRITES_MAX: usize = 2;

/// The maximum number of uncommitted log entries. At this limit, new commands are collected for the next
/// entry.
///
/// Two entries let the leader write one entry while the previous entry is being committed. Few large entries
/// are cheaper than many small entries, because each entry costs every node an fsync, a message and some
/// wake-ups.
const UNCOMMITTED_ENTRIES_MAX: u64 = 2;

/// The number of queued commands at which the leader proposes a log entry even if [`UNCOMMITTED_ENTRIES_MAX`]
/// entries are uncommitted. Such a large entry is efficient. Without this exception, slow followers would
/// limit the throughput to two entries per round trip.
const LARGE_ENTRY_COMMANDS: usize = 1_024;

/// A log entry that was proposed and is not applied yet.
pub struct Proposal<C> {
    pub index: u64,
    /// The entry without its commands, which the scheduler keeps.
    pub entry: Entry,
    pub proposed_at: Nanos,
    /// The caller of each of the entry's registrations, or `None` if no caller waits for a reply.
    pub registration_callers: Vec<Option<C>>,
}

impl<C> Leader<C> {
    /// Proposes the scheduler's next batch, if the log has room for another entry.
    ///
    /// After an outage, the leader decides nothing until the cluster clock has restarted. The restart moves
    /// the clock forward by the length of the outage, which could immediately end a lease or a window that
    /// had just begun.
    pub fn propose(&mut self, node: &mut ReplicaState<C>, now: ClockReading) {
        // `None` while the leader cannot timestamp entries.
        let wall_at_most = self.resume_clock(node, now);
        let time = node.queue_time(now);
        let must_postpone = self.is_log_busy(node) || is_transferring_leadership(node);
        // The scheduler and the audit log read no clock, so update their time even if nothing is proposed.
        self.scheduler.set_time(time);
        self.membership.attribution.now = time.stamp.wall;
        let has_work = self.needs_bare_entry() || self.scheduler.has_work(now.monotonic);
        if !self.is_established || !has_work {
            return;
        }

        if !must_postpone && let Some(wall_at_most) = wall_at_most {
            for batch in self.scheduler.backdated_batches(node.context(time)) {
                self.propose_batch(node, batch, wall_at_most);
            }
            let batch = self.scheduler.next_batch(node.context(time));
            self.propose_batch(node, batch, wall_at_most);
        } else {
            self.scheduler.time_out_waiters(node.context(time));
        }
        self.send_exits(node, now.monotonic);
    }

    /// Proposes `batch` as one log entry, together with the pending registrations and records. Does nothing
    /// if there is nothing to write.
    fn propose_batch(&mut self, node: &mut ReplicaState<C>, batch: Batch, wall_at_most: WallTime) {
        if batch.is_empty() && !self.needs_bare_entry() {
            return;
        }
        self.needs_entry = false;
        let time = batch.time();
        let (registrations, registration_callers) = self.membership.registrations.drain(..).unzip();
        let entry = Entry {
            log_version: node.common_log_version(),
            group_id: GROUP,
            stamp: time.stamp,
            commands: Vec::new(),
            registrations,
            wall_at_most,
            queues: self.queue_lengths_due(node, time.stamp.cluster),
            actors: batch.actors().to_vec(),
            records: take_records(node, time.stamp),
        };
        match node.raw.propose(Vec::new(), entry.encode_with(&batch)) {
            Ok(()) => {
                let index = node.last_index();
                self.proposals.push_back(Proposal {
                    index,
                    entry,
                    proposed_at: time.monotonic,
                    registration_callers,
                });
                self.scheduler.proposed(batch);
            }
            // Raft dropped the proposal because too much data is uncommitted. The quorum is slow or lost.
            Err(error) => {
                tracing::debug!("proposal dropped: {error}");
                self.scheduler.dropped(batch, node.context(time));
                for caller in registration_callers.into_iter().flatten() {
                    node.reply(caller, Err(ReplicaError::Overloaded { retry_after: OVERLOADED_RETRY_AFTER }));
                }
            }
        }
    }

    /// Whether a log entry is needed even if it has no commands.
    fn needs_bare_entry(&self) -> bool {
        self.needs_entry || !self.membership.registrations.is_empty()
    }

    /// Whether too many writes or log entries are pending, so that new commands should wait for a later
    /// entry.
    fn is_log_busy(&self, node: &ReplicaState<C>) -> bool {
        let log = &node.raw.raft.raft_log;
        let uncommitted = log.last_index().saturating_sub(log.committed);
        let queued = self.scheduler.queued_count();
        node.writes.pending_count() >= PENDING_WRITES_MAX
            || (uncommitted >= UNCOMMITTED_ENTRIES_MAX && queued < LARGE_ENTRY_COMMANDS)
            || (self.wall_step == WallStep::Pending && !self.proposals.is_empty())
    }

    /// Starts the leader's cluster clock if it is not running yet. Returns an upper bound on the current wall
    /// time, or `None` if the leader cannot timestamp log entries yet. In a new cluster, also requests a log
    /// entry to record the starting time.
    fn resume_clock(&mut self, node: &mut ReplicaState<C>, now: ClockReading) -> Option<WallTime> {
        let last_stamp = node.machine.limiter().now();
        // An outage is measured from the timestamp of the last log entry before it. Wait until this leader
        // has applied the first entry of its own term, because only then are all earlier entries applied.
        if !self.is_established {
            return None;
        }
        let last_wall_at_most = node.machine.wall_at_most();
        let wall_at_most = node.clock.resume(last_stamp, last_wall_at_most, node.machine.voters(), now)?;
        let is_new_cluster = last_stamp == Stamp::default();
        if is_new_cluster && self.is_idle() {
            self.needs_entry = true;
        }
        Some(wall_at_most)
    }

    /// Requests a log entry, even an empty one, when a lease is due to expire, because leases expire only
    /// when an entry is applied. An idle cluster without leases writes nothing.
    pub(super) fn request_entry_if_lease_is_due(&mut self, node: &ReplicaState<C>, now: ClockReading) {
        if self.is_idle()
            && let Some(due) = node.machine.limiter().next_due()
            && due <= node.stamp(now).cluster
        {
            self.needs_entry = true;
        }
    }
}

/// Takes the records for the next log entry: the identity of a new cluster, and those of the monitor.
fn take_records<C>(node: &mut ReplicaState<C>, stamp: Stamp) -> Vec<Record> {
    let mut records = Vec::new();
    if node.machine.members().founding.is_none() {
        records.push(Record::Founding(new_cluster_identity(node, stamp)));
    }
    records.extend(node.monitor.take_records().map(Record::from));
    records
}

/// Generates the random identity of a new cluster. The replica has no random generator, so it derives the
/// identity from the current time and its incarnation.
fn new_cluster_identity<C>(node: &ReplicaState<C>, stamp: Stamp) -> Founding {
    // Compute when the cluster was created, which is when its cluster time was zero.
    let at = WallTime(stamp.wall.0.saturating_sub_unsigned(stamp.cluster.0));
    Founding { at, id: mix(node.config.incarnation ^ stamp.wall.0.cast_unsigned()) }
}

fn is_transferring_leadership<C>(node: &ReplicaState<C>) -> bool {
    node.transfer.is_some() || node.raw.raft.lead_transferee.is_some()
}
