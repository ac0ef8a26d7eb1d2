//! Decides when the leader proposes a log entry, passes the entry to Raft, and handles an entry that Raft
//! drops.
//!
//! * [`command_queue`]: the commands that are not proposed yet.
//! * [`packing`]: chooses the entry's commands; [`proposal`] keeps the entry until it is applied.
//! * [`backdated_grants`]: grants the waiting requests for which capacity became available between two
//!   entries.
//!
//! Each entry carries `wall_at_most`, an upper bound on the wall time, from which the length of a later
//! outage is measured.

mod backdated_grants;
mod command_queue;
mod packing;
mod proposal;

use tollgate_limiter::{Command, Founding, Stamp, WallTime};
use tollgate_queue::QueueTime;
use tollgate_runtime::clock::ClockReading;

use self::proposal::CommandsByResource;
pub use self::{
    command_queue::CommandQueue,
    proposal::{DraftEntry, Proposal},
};
use super::{Leader, wall_step::WallStep};
use crate::{
    call::{OpenCall, ReplicaError},
    entry::{Entry, Record},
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

impl<C> Leader<C> {
    /// Proposes one log entry that holds as many queued commands as fit, and the waiting requests that can be
    /// granted now. If the applied state already denies a request, the denial is sent at once, without a log
    /// entry.
    ///
    /// After an outage, the leader decides nothing until the cluster clock has restarted. The restart moves
    /// the clock forward by the length of the outage, which could immediately end a lease or a window that
    /// had just begun.
    pub fn propose(&mut self, node: &mut ReplicaState<C>, now: ClockReading) {
        // `None` while the leader cannot timestamp entries.
        let wall_at_most = self.resume_clock(node, now);
        let stamp = node.stamp(now);
        let must_postpone = self.is_log_busy(node) || is_transferring_leadership(node);
        let queue_time = QueueTime { monotonic: now.monotonic, stamp };
        // The waiting queue and the audit log read no clock, so update their time even if nothing is
        // proposed.
        self.waiters.queue.set_now(queue_time);
        self.attribution.now = stamp.wall;
        if !self.is_established || !self.has_work(now) {
            return;
        }

        if !must_postpone && let Some(wall_at_most) = wall_at_most {
            // Grants that a token bucket allowed since the last entry go first, with earlier timestamps, to
            // use its full rate.
            self.propose_backdated_grants(node, queue_time, wall_at_most);
            let draft = self.build_entry(node, queue_time);
            self.propose_entry(node, draft, queue_time, wall_at_most);
        } else {
            // Nothing can be proposed now, but waiting requests must still time out.
            self.time_out_waiters(node, now);
        }
    }

    /// Proposes `draft` as one log entry with the timestamp `queue_time`, adding any pending registrations of
    /// members' data directories. Does nothing if there is nothing to write.
    fn propose_entry(
        &mut self,
        node: &mut ReplicaState<C>,
        draft: DraftEntry<C>,
        queue_time: QueueTime,
        wall_at_most: WallTime,
    ) {
        let DraftEntry { mut entry, calls, by_resource, .. } = draft;
        let stamp = queue_time.stamp;
        if calls.is_empty() && self.registrations.is_empty() && !self.needs_entry {
            return;
        }
        self.needs_entry = false;
        entry.record_queue_lengths(self.queue_lengths_due(node, stamp.cluster));
        if node.machine.members().founding.is_none() {
            entry.record(Record::Founding(new_cluster_identity(node, stamp)));
        }
        for record in node.monitor.take_records() {
            entry.record(record.into());
        }
        let (registrations, registration_callers): (Vec<_>, Vec<_>) = self.registrations.drain(..).unzip();
        let (entry, bytes) = entry.finish(node.common_log_version(), stamp, registrations, wall_at_most);
        match node.raw.propose(Vec::new(), bytes) {
            Ok(()) => self.proposals.push_back(Proposal {
                index: node.last_index(),
                entry,
                proposed_at: queue_time.monotonic,
                calls,
                by_resource,
                registration_callers,
            }),
            // Raft dropped the proposal because too much data is uncommitted. The quorum is slow or lost.
            Err(error) => {
                tracing::debug!("proposal dropped: {error}");
                self.handle_dropped_proposal(
                    node,
                    entry,
                    calls,
                    &by_resource,
                    registration_callers,
                    queue_time,
                );
            }
        }
    }

    /// Whether anything may have to go into a new log entry.
    fn has_work(&self, now: ClockReading) -> bool {
        self.needs_entry
            || !self.command_queue.is_empty()
            || !self.registrations.is_empty()
            || self.waiters.are_due(now.monotonic)
    }

    /// Whether too many writes or log entries are pending, so that new commands should wait for a later
    /// entry.
    fn is_log_busy(&self, node: &ReplicaState<C>) -> bool {
        let log = &node.raw.raft.raft_log;
        let uncommitted = log.last_index().saturating_sub(log.committed);
        let queued = self.command_queue.len();
        node.writes.pending_count() >= PENDING_WRITES_MAX
            || (uncommitted >= UNCOMMITTED_ENTRIES_MAX && queued < LARGE_ENTRY_COMMANDS)
            || (self.wall_step == WallStep::Pending && !self.proposals.is_empty())
    }

    /// Handles a log entry that Raft did not accept. Its permit requests return to the waiting queue if they
    /// have wait time left. All other calls are rejected. The leader's own commands are queued again, because
    /// no client would resend them.
    fn handle_dropped_proposal(
        &mut self,
        node: &mut ReplicaState<C>,
        entry: Entry,
        calls: Vec<Option<OpenCall<C>>>,
        by_resource: &CommandsByResource,
        registration_callers: Vec<Option<C>>,
        queue_time: QueueTime,
    ) {
        // The waiting queue had counted on the dropped commands, so it must check their resources again.
        for resource in by_resource.resources() {
            self.waiters.queue.on_resource_changed(resource);
        }
        let mut refused: Vec<C> = registration_callers.into_iter().flatten().collect();
        let mut own_commands = Vec::new();
        for (command, call) in entry.commands.into_iter().zip(calls) {
            match (command, call) {
                // The leader's own commands have no client call.
                (command, None) => own_commands.push(command),
                (Command::Acquire(acquire) | Command::AcquireFrom { acquire, .. }, Some(call))
                    if call.has_wait_left(queue_time.monotonic) =>
                {
                    self.requeue(node, acquire, call, queue_time);
                }
                (_, Some(call)) => {
                    self.waiters.stop_tracking(&call);
                    refused.push(call.caller);
                }
            }
        }
        self.command_queue.put_back_own(own_commands);
        for caller in refused {
            node.reply(caller, Err(ReplicaError::Overloaded { retry_after: OVERLOADED_RETRY_AFTER }));
        }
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

#[cfg(test)]
mod tests {
    use tollgate_limiter::{CallScope, ClusterTime, Epoch, PermitId, ResourceName, Restrict, Restriction};

    use super::*;
    use crate::{replica::ReplicaConfig, storage::Recovered};

    /// Raft drops all proposals of this node, because it was never elected.
    fn unelected_node() -> ReplicaState<()> {
        let config = ReplicaConfig {
            id: 1,
            incarnation: 1,
            snapshot_log_bytes: 1 << 20,
            log_version: tollgate_limiter::LogVersion::LATEST,
            message_bytes: 1 << 10,
            seed: Some(1),
            requires_tokens: false,
            default_labels: Default::default(),
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        ReplicaState::new(config, Recovered::default(), &logger).unwrap()
    }

    #[test]
    fn dropped_commands_of_the_leader_are_queued_again_in_order() {
        let restrict = Command::from(Restrict {
            resource: ResourceName::new("crm").unwrap(),
            epoch: Epoch::default(),
            calls: CallScope::default(),
            restriction: Restriction::OwnWaits,
            until: ClusterTime(1),
        });
        let mark_silent = Command::MarkSilent { permit: PermitId(1), is_unused: false };
        let mark_alive = Command::MarkAlive(PermitId(1));

        // The first two commands are in the entry, and the third is still queued.
        let mut draft = DraftEntry::with_capacity(2);
        draft.push(restrict.clone(), None);
        draft.push(mark_silent.clone(), None);
        let mut leader = Leader::new(1);
        leader.command_queue.push_own(mark_alive.clone());

        leader.propose_entry(&mut unelected_node(), draft, QueueTime::default(), WallTime::default());
        let queue = &leader.command_queue;
        assert_eq!(Vec::from_iter(queue.commands().cloned()), [restrict, mark_silent, mark_alive]);
    }
}
