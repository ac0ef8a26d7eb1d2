//! Applies committed log entries to the state machine. Every node does this alike. The leader also replies to
//! the callers, in `leader/apply.rs`.

use std::{collections::BTreeSet, sync::Arc};

use minicbor::Decoder;
use protobuf::Message as _;
use raft::{
    StateRole,
    eraftpb::{ConfChangeV2, Entry as RaftEntry, EntryType},
};
use tollgate_history::{ReleaseCache, audit::Actor};
use tollgate_limiter::{Command, CommandResult, Events, Nanos, ResourceName, WallTime};
use tollgate_runtime::clock::ClockReading;

use super::ReplicaState;
use crate::{
    cluster_time::AppliedStamp,
    entry::{Change, Entry},
    fatal::Fatal,
    machine::Registered,
    members::Members,
    observer::Observation,
    replica::{Applied, Effect},
};

/// What a committed log entry holds.
pub enum EntryKind {
    /// A new leader's no-op, or a configuration change that Raft replaced with an empty entry.
    Empty,
    Commands,
    MembershipChange,
}

impl EntryKind {
    pub fn of(committed: &RaftEntry) -> Result<EntryKind, Fatal> {
        match committed.get_entry_type() {
            EntryType::EntryNormal if committed.data.is_empty() => Ok(EntryKind::Empty),
            EntryType::EntryNormal => Ok(EntryKind::Commands),
            EntryType::EntryConfChangeV2 => Ok(EntryKind::MembershipChange),
            EntryType::EntryConfChange => {
                Err(unknown_entry(committed.index, "unsupported entry type EntryConfChange"))
            }
        }
    }
}

/// The outcome of an entry with limiter commands.
#[must_use = "pass it to `Node::finish_commands`"]
pub struct AppliedCommands {
    /// The entry's events, with the result of each command.
    pub events: Events,
    /// The result of each registration of a member's data directory.
    pub registered: Vec<Registered>,
    removed_resources: BTreeSet<ResourceName>,
    members_before: Arc<Members>,
}

impl<C> ReplicaState<C> {
    /// Applies a committed entry on a node that does not lead.
    pub fn apply(&mut self, committed: &RaftEntry, now: ClockReading) -> Result<(), Fatal> {
        match EntryKind::of(committed)? {
            EntryKind::Empty => self.apply_empty(committed),
            EntryKind::Commands => {
                let entry = self.decode(committed)?;
                let applied = self.apply_commands(committed, &entry, now);
                self.finish_commands(applied);
            }
            EntryKind::MembershipChange => self.apply_change(committed)?,
        }
        self.record_digest(committed.index)
    }

    pub fn apply_empty(&mut self, committed: &RaftEntry) {
        self.machine.skip((committed.index, committed.term));
        self.notify_apply_observer(committed, None, &[]);
    }

    /// Decodes an entry with limiter commands.
    pub fn decode(&self, committed: &RaftEntry) -> Result<Entry, Fatal> {
        Entry::decode(&committed.data, self.config.log_version)
            .map_err(|reason| unknown_entry(committed.index, reason))
    }

    /// Applies `entry`, the decoded content of `committed`, to the state machine. Also updates this node's
    /// statistics, its cache of releases and its clock.
    pub fn apply_commands(
        &mut self,
        committed: &RaftEntry,
        entry: &Entry,
        now: ClockReading,
    ) -> AppliedCommands {
        let RaftEntry { index, term, .. } = *committed;

        // Read the state that the entry is about to change.
        let members_before = self.machine.members().clone();
        let released_permit_holders = ReleaseCache::holders(&entry.commands, self.machine.limiter());

        let mut registered = Vec::new();
        let events = self.machine.apply((index, term), entry, &mut registered);

        self.monitor.record_quota_use(&events, self.machine.limiter().now().cluster);
        self.releases.record(&entry.commands, &events.results, released_permit_holders);
        self.notify_apply_observer(committed, Some(entry), &events.results);
        let arrived_at = self.arrivals.take(index).unwrap_or(now.boot);
        self.update_clock(entry, index, term, arrived_at);
        let removed_resources = removed_resources(entry, &events.results);
        AppliedCommands { events, registered, removed_resources, members_before }
    }

    /// Announces the removed resources and the changed members. Call this after the leader's replies, because
    /// counting a reply would recreate a removed resource's metrics.
    pub fn finish_commands(&mut self, applied: AppliedCommands) {
        self.machine.recycle(applied.events);
        for resource in applied.removed_resources {
            self.monitor.forget(&resource);
            self.observe(Observation::ResourceGone(resource));
        }
        if *self.machine.members() != applied.members_before {
            self.effects.push(Effect::Members(self.machine.members().clone()));
        }
    }

    /// Records the digest after the entry at `index`. Fails if it differs from the digest that the leader has
    /// sent.
    pub fn record_digest(&mut self, index: u64) -> Result<(), Fatal> {
        self.digests.record(index, self.machine.digest())
    }

    fn notify_apply_observer(
        &mut self,
        committed: &RaftEntry,
        entry: Option<&Entry>,
        answers: &[CommandResult],
    ) {
        if let Some(observer) = &mut self.apply_observer {
            let RaftEntry { index, term, .. } = *committed;
            observer(Applied { index, term, entry, answers, digest: self.machine.digest() });
        }
    }

    /// Sets this node's cluster clock from the entry that was just applied.
    fn update_clock(&mut self, entry: &Entry, index: u64, term: u64, arrived_at: Nanos) {
        let state_time = self.machine.limiter().now();
        if state_time.wall < entry.stamp.wall {
            self.clock.step_wall_back(state_time);
        }
        let is_of_this_term = term == self.raw.raft.term;
        let was_stamped_here = is_of_this_term && self.raw.raft.state == StateRole::Leader;
        if !was_stamped_here {
            // Treat the timestamp as recent only if the current leader issued it, and this node is not
            // replaying old entries.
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

    /// Whether the entry may be arbitrarily old, because it was on disk at startup or was already committed
    /// when it arrived.
    pub fn is_old_entry(&self, index: u64) -> bool {
        index <= self.last_old_index
    }

    /// Applies a membership change to Raft, the member list and the audit log.
    pub fn apply_change(&mut self, committed: &RaftEntry) -> Result<(), Fatal> {
        let RaftEntry { index, term, .. } = *committed;
        // An empty configuration change is how Raft leaves a joint configuration.
        let raft_change: ConfChangeV2 =
            ConfChangeV2::parse_from_bytes(&committed.data).map_err(|e| unknown_entry(index, e))?;
        // The context of Raft's change holds our own description of it, for the member list and the audit
        // log.
        let context = raft_change.get_context();
        let change: Option<Change> = if context.is_empty() {
            None
        } else {
            Some(minicbor::decode(context).map_err(|e| unknown_entry(index, e))?)
        };

        let conf_state = self.raw.apply_conf_change(&raft_change)?;
        let was_member = self.machine.has_node(self.config.id);
        if let Some(change) = &change {
            match decode_context(context) {
                Ok(Some((time, actor))) => self.machine.audit_change(change, time, actor),
                Ok(None) => {}
                // The change is committed, so it takes effect even without its audit event.
                Err(error) => tracing::warn!(%error, "a membership change is missing from the audit log"),
            }
        }
        self.machine.reconfigure((index, term), change, &conf_state);
        self.notify_apply_observer(committed, None, &[]);
        if was_member && !self.machine.has_node(self.config.id) {
            self.handle_own_removal();
            return Ok(());
        }
        self.effects.push(Effect::Members(self.machine.members().clone()));
        Ok(())
    }

    /// Schedules this node's stop after its removal from the cluster, and steps down if it leads.
    fn handle_own_removal(&mut self) {
        // Keep running for a grace period, because this node may still have to forward the reply to the call
        // that removed it.
        self.removed_at_tick = Some(self.ticks);
        if self.raw.raft.state == StateRole::Leader {
            // This node was elected while its own removal was already in the log. It must step down, because
            // Raft no longer tracks this node and would panic when the node's next log entry becomes durable.
            self.raw.raft.become_follower(self.raw.raft.term, raft::INVALID_ID);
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

/// Decodes the time and the caller of a membership change from its context, if they were recorded.
fn decode_context(context: &[u8]) -> Result<Option<(WallTime, Actor)>, minicbor::decode::Error> {
    let mut decoder = Decoder::new(context);
    // Skip the change itself, which comes first.
    decoder.skip()?;
    // Before log version 3, the context ends after the change.
    if decoder.position() == context.len() {
        return Ok(None);
    }
    decoder.decode().map(Some)
}

fn unknown_entry(index: u64, reason: impl ToString) -> Fatal {
    Fatal::UnknownEntry { index, reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use tollgate_history::audit::Identity;

    use super::*;
    use crate::entry::encode;

    #[test]
    fn decoding_truncated_audit_data_of_a_membership_change_fails() {
        let mut context = encode(&Change::Remove(2));
        assert_eq!(decode_context(&context).unwrap(), None);

        let recorded = (WallTime(7), Actor::from(Identity::Cluster));
        context.extend(encode(&recorded));
        assert_eq!(decode_context(&context).unwrap(), Some(recorded));

        context.pop();
        assert!(decode_context(&context).is_err());
    }
}
