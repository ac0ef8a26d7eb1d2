//! Applies committed log entries to the state machine.
//!
//! An entry is empty, holds limiter commands, or changes the membership. Every node applies all three kinds. Only the leader
//! that proposed an entry knows its callers, and replies to them ([`super::results`]).
//!
//! `seeded_bug!` is false unless a test enables that deliberate bug, to check that the bug is detected.

use std::collections::BTreeSet;

use protobuf::Message as _;
use raft::{
    StateRole,
    eraftpb::{ConfChangeV2, EntryType},
};
use tollgate_limiter::{Command, CommandResult, Nanos, ResourceName, seeded_bug};
use tollgate_runtime::clock::ClockReading;

use super::{
    super::{
        cluster_time::AppliedStamp,
        entry::{Change, Entry},
        fatal::Fatal,
        machine::Registered,
    },
    Effect, Replica, attribution,
    release_cache::ReleaseCache,
};
use crate::observer::Observation;

impl<C> Replica<C> {
    /// Applies `count` committed log entries, in order. Returns whether there were any.
    pub(super) fn apply_committed(&mut self, count: usize, now: ClockReading) -> Result<bool, Fatal> {
        let mut last = None;
        for _ in 0..count {
            let Some(entry) = self.committed.pop_front() else { break };
            last = Some(entry.index);
            let arrived_at = self.arrivals.take(entry.index).unwrap_or(now.boot);
            match entry.get_entry_type() {
                EntryType::EntryNormal if entry.data.is_empty() => self.apply_empty(entry.index, entry.term),
                EntryType::EntryNormal => {
                    self.apply_entry(entry.index, entry.term, &entry.data, arrived_at, now)?
                }
                EntryType::EntryConfChangeV2 => self.apply_change(entry.index, entry.term, &entry.data)?,
                EntryType::EntryConfChange => {
                    return Err(unknown_entry(entry.index, "unsupported entry type EntryConfChange"));
                }
            }
            // This fails if the digest, a hash of the state, differs from the digest that the leader has sent.
            self.digests.record(entry.index, self.machine.digest())?;
            // An entry of any kind may complete an earlier membership change.
            self.finish_change(entry.index);
        }
        let Some(last) = last else { return Ok(false) };
        self.node.advance_apply_to(last);
        self.update_leadership(now);
        Ok(true)
    }

    /// Applies an empty entry: a new leader's no-op, or a configuration change that Raft replaced with an empty entry.
    fn apply_empty(&mut self, index: u64, term: u64) {
        self.machine.skip((index, term));
        self.notify_apply_observer(index, term, None, &[]);
        self.refuse_dropped_change(index);
    }

    /// Applies a log entry that holds limiter commands. If this leader proposed the entry, also replies to the callers.
    fn apply_entry(
        &mut self,
        index: u64,
        term: u64,
        data: &[u8],
        arrived_at: Nanos,
        now: ClockReading,
    ) -> Result<(), Fatal> {
        // The leader still has the entry that it proposed. Other nodes decode it.
        let proposal = self.leadership.as_mut().and_then(|leadership| leadership.take_proposal(index, term));
        let decoded;
        let entry = match &proposal {
            Some(proposal) => {
                debug_assert_eq!(
                    Entry::decode(data, self.config.log_version).as_ref(),
                    Ok(&proposal.entry),
                    "the log entry must match the proposal with the same index and term"
                );
                &proposal.entry
            }
            None => {
                decoded = Entry::decode(data, self.config.log_version)
                    .map_err(|reason| unknown_entry(index, reason))?;
                &decoded
            }
        };
        let entry = if seeded_bug!("local-clock") {
            &Entry { stamp: self.stamp(now), ..entry.clone() }
        } else if seeded_bug!("rules-without-the-log") {
            &Entry { log_version: self.config.log_version, ..entry.clone() }
        } else {
            entry
        };

        let members_before = self.machine.members().clone();
        // Borrow the empty buffer for results, which is reused to avoid allocations.
        let mut results = std::mem::take(&mut self.results);
        // An entry can also register members' data directories. This collects the results of those registrations.
        let mut registered = Vec::new();
        let freed_capacity = self.freed_by(entry);
        self.apply_to_state(entry, index, term, &mut results, &mut registered);

        // Only the node that proposed the entry reports its calls, so that the metrics do not count them on every node.
        if proposal.is_some() {
            self.report_vendor_calls(entry, &results);
        }
        self.report_to_queue(entry, &results, &freed_capacity);
        self.notify_apply_observer(index, term, Some(entry), &results);
        self.report_circuits_and_uncounted_limits(index);
        let removed = removed_resources(entry, &results);
        self.update_clock(entry, index, term, arrived_at);

        if let Some(proposal) = proposal {
            self.reply_to_callers(proposal, &mut results, registered, now);
            // Let the controller react to vendor refusals and failures in this entry, for example with a pause.
            self.run_controller();
        }
        results.clear();
        self.results = results;
        // Do this after the replies, because counting a reply would recreate a removed resource's metrics.
        self.forget_resources(removed);
        if *self.machine.members() != members_before {
            self.effects.push(Effect::Members(self.machine.members().clone()));
        }
        Ok(())
    }

    /// Applies the entry to the state machine, and updates this node's statistics and its cache of releases.
    fn apply_to_state(
        &mut self,
        entry: &Entry,
        index: u64,
        term: u64,
        results: &mut Vec<CommandResult>,
        registered: &mut Vec<Registered>,
    ) {
        // Read the state that the entry is about to change.
        let released_permit_holders = ReleaseCache::holders(entry, self.machine.limiter());
        let log_version_before = self.machine.log_version();
        self.machine.apply((index, term), entry, results, registered);

        if self.machine.log_version() > log_version_before {
            self.recheck_all_waiting();
        }
        self.quota_users.record(self.machine.limiter().now().cluster, self.machine.limiter().quota_changes());
        self.releases.record(entry, results, released_permit_holders);
    }

    /// Drops the statistics and metrics of removed resources.
    fn forget_resources(&mut self, removed: BTreeSet<ResourceName>) {
        for resource in &removed {
            self.delays.forget(resource);
        }
        self.effects.extend(removed.into_iter().map(Observation::ResourceGone).map(Effect::Observe));
    }

    /// Sets this node's cluster clock from the entry that was just applied.
    fn update_clock(&mut self, entry: &Entry, index: u64, term: u64, arrived_at: Nanos) {
        let state_time = self.machine.limiter().now();
        let is_of_this_term = term == self.node.raft.term;
        let was_stamped_here = is_of_this_term && self.node.raft.state == StateRole::Leader;
        if !was_stamped_here {
            // Treat the timestamp as recent only if the current leader issued it, and this node is not replaying old entries.
            let is_recent = is_of_this_term && !self.is_old_entry(index);
            self.clock.follow(AppliedStamp {
                time: state_time,
                term: Some(term),
                issued_no_later_than: arrived_at,
                is_from_current_leader: is_recent,
            });
        } else if state_time.cluster > entry.stamp.cluster {
            // The entry has moved the time forward, as the restore of a backup does.
            self.clock.advance_to(state_time, arrived_at);
        }
    }

    /// Whether the entry may be arbitrarily old, because it was on disk at startup or was already committed when it arrived.
    fn is_old_entry(&self, index: u64) -> bool {
        index <= self.last_old_index
    }

    /// Reports the circuit breakers that the entry opened or closed. Also reports limits that count nothing, such as a limit on
    /// LLM tokens whose calls state no amount. Only the leader reports these, and not while it replays old entries.
    fn report_circuits_and_uncounted_limits(&mut self, index: u64) {
        if self.leadership.is_some() && !self.is_old_entry(index) {
            let changes = self.machine.limiter().circuit_changes().iter().cloned();
            self.effects.extend(changes.map(|change| Effect::CircuitChanged(Box::new(change))));
            for limit in self.machine.limiter().uncounted_limits().to_vec() {
                self.observe(Observation::Uncounted(Box::new(limit)));
            }
        }
    }

    /// Applies a membership change to Raft, the member list and the audit log.
    fn apply_change(&mut self, index: u64, term: u64, data: &[u8]) -> Result<(), Fatal> {
        // An empty configuration change is how Raft leaves a joint configuration, in which both the old and the new voters count.
        let raft_change: ConfChangeV2 =
            ConfChangeV2::parse_from_bytes(data).map_err(|e| unknown_entry(index, e))?;
        // The context of Raft's change holds our own description of it, for the member list and the audit log.
        let context = raft_change.get_context();
        let change: Option<Change> = if context.is_empty() {
            None
        } else {
            Some(minicbor::decode(context).map_err(|e| unknown_entry(index, e))?)
        };

        let conf_state = self.node.apply_conf_change(&raft_change)?;
        let was_member = self.machine.has_node(self.config.id);
        if let Some(change) = &change {
            match attribution::decode_context(context) {
                Ok(Some((time, actor))) => self.machine.audit_change(change, time, actor),
                Ok(None) => {}
                // The change is committed, so it takes effect even without its audit event.
                Err(error) => tracing::warn!(%error, "a membership change is missing from the audit log"),
            }
        }
        self.machine.reconfigure((index, term), change, &conf_state);
        self.notify_apply_observer(index, term, None, &[]);
        if was_member && !self.machine.has_node(self.config.id) {
            self.handle_own_removal();
            return Ok(());
        }
        self.effects.push(Effect::Members(self.machine.members().clone()));
        Ok(())
    }

    /// Schedules this node's stop after its removal from the cluster, and steps down if it leads.
    fn handle_own_removal(&mut self) {
        // Keep running for a grace period, because this node may still have to forward the reply to the call that removed it.
        self.removed_at_tick = Some(self.ticks);
        if self.node.raft.state == StateRole::Leader {
            // This node was elected while its own removal was already in the log. It must step down, because Raft no longer
            // tracks this node and would panic when the node's next log entry becomes durable.
            self.node.raft.become_follower(self.node.raft.term, raft::INVALID_ID);
        }
    }
}

/// The resources that a log entry removed, and did not create again.
fn removed_resources(entry: &Entry, results: &[CommandResult]) -> BTreeSet<ResourceName> {
    let mut removed = BTreeSet::new();
    for (command, _) in entry.commands.iter().zip(results).filter(|(_, result)| result.is_ok()) {
        match command {
            Command::DeleteResource(removal) => _ = removed.insert(removal.name.clone()),
            Command::CreateResource(resource, _) => _ = removed.remove(&resource.name),
            _ => {}
        }
    }
    removed
}

fn unknown_entry(index: u64, reason: impl ToString) -> Fatal {
    Fatal::UnknownEntry { index, reason: reason.to_string() }
}
