//! Applies a log entry on the leader, which also shows the entry to the scheduler and the monitor, and
//! replies to the callers.

use raft::eraftpb::Entry as RaftEntry;
use tollgate_runtime::clock::ClockReading;

use super::{
    Leader,
    monitoring::{report_circuits_and_uncounted_limits, report_vendor_calls},
    proposing::Proposal,
};
use crate::{
    call::{MemberChange, MemberRefusal, Reply},
    entry::Entry,
    fatal::Fatal,
    machine::Registered,
    observer::Observation,
    replica::node::{
        ReplicaState,
        apply::{AppliedCommands, EntryKind},
    },
};

impl<C> Leader<C> {
    /// Applies a committed entry, which this leader or an earlier leader has proposed.
    pub fn apply(
        &mut self,
        node: &mut ReplicaState<C>,
        committed: &RaftEntry,
        now: ClockReading,
    ) -> Result<(), Fatal> {
        match EntryKind::of(committed)? {
            EntryKind::Empty => {
                node.apply_empty(committed);
                self.refuse_dropped_change(node, committed.index);
            }
            EntryKind::Commands => match self.take_proposal(committed) {
                Some(proposal) => self.apply_proposal(node, committed, proposal, now),
                None => {
                    let entry = node.decode(committed)?;
                    let applied = self.apply_commands(node, committed, &entry, now);
                    node.finish_commands(applied);
                }
            },
            EntryKind::MembershipChange => {
                node.apply_change(committed)?;
                self.membership.last_index_at_change = Some(node.last_index());
            }
        }
        node.record_digest(committed.index)?;
        // An entry of any kind may complete an earlier membership change.
        self.finish_change(node, committed.index);
        Ok(())
    }

    /// Takes the proposal of a committed entry, if this leader made it.
    fn take_proposal(&mut self, committed: &RaftEntry) -> Option<Proposal<C>> {
        self.proposals
            .pop_front_if(|proposal| (self.term, proposal.index) == (committed.term, committed.index))
    }

    /// Applies an entry that this leader has proposed, and replies to its callers. The leader still has the
    /// entry's parts, so it need not decode them.
    fn apply_proposal(
        &mut self,
        node: &mut ReplicaState<C>,
        committed: &RaftEntry,
        proposal: Proposal<C>,
        now: ClockReading,
    ) {
        let (commands, tickets) = self.scheduler.take_committed();
        let entry = Entry { commands, ..proposal.entry };
        debug_assert_eq!(
            node.decode(committed).ok().as_ref(),
            Some(&entry),
            "the log entry must match the proposal with the same index and term"
        );
        let mut applied = self.apply_commands(node, committed, &entry, now);

        report_vendor_calls(node, &entry.commands, &applied.events);
        let after = now.monotonic.saturating_sub(proposal.proposed_at);
        node.observe(Observation::Committed { commands: entry.commands.len() as u64, after });

        self.scheduler.finish(
            tickets,
            entry.commands,
            &mut applied.events,
            node.context(node.queue_time(now)),
        );
        self.send_exits(node, now.monotonic);
        for (registered, caller) in applied.registered.drain(..).zip(proposal.registration_callers) {
            if let Some(caller) = caller {
                node.reply(caller, Ok(Reply::Changed(registration_result(registered))));
            }
        }
        node.finish_commands(applied);
    }

    /// Applies an entry with limiter commands, and lets the scheduler see what it changes.
    fn apply_commands(
        &mut self,
        node: &mut ReplicaState<C>,
        committed: &RaftEntry,
        entry: &Entry,
        now: ClockReading,
    ) -> AppliedCommands {
        let freed = self.scheduler.before_apply(&entry.commands, entry.stamp, node.machine.limiter());
        let log_version_before = node.machine.log_version();
        let applied = node.apply_commands(committed, entry, now);
        // An upgrade can lift a reduced rate.
        if node.machine.log_version() > log_version_before {
            self.scheduler.recheck_all_waiting();
        }
        self.finish_wall_step(entry);
        self.scheduler.after_apply(&entry.commands, &applied.events, &freed, node.machine.limiter());
        if !node.is_old_entry(committed.index) {
            report_circuits_and_uncounted_limits(node, &applied.events);
        }
        applied
    }
}

fn registration_result(registered: Registered) -> Result<MemberChange, MemberRefusal> {
    match registered {
        Registered::Recorded => Ok(MemberChange::Registered),
        Registered::Differs(id) => Err(MemberRefusal::WipedData(id)),
        Registered::NoMember(id) => Err(MemberRefusal::NotFound(id)),
    }
}
