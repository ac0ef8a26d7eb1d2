//! What the leader adds to applying a log entry: it replies to the callers, wakes the waiting queue, and runs
//! the controller.
//!
//! Most of the limiter's results are sent as they are. The leader adds the facts that the limiter cannot
//! know: how long a request has waited, how many requests wait ahead of a denied request, and the original
//! result of a retried release.

use raft::eraftpb::Entry as RaftEntry;
use tollgate_control::Controller;
use tollgate_limiter::{Command, CommandOutcome, CommandResult, Nanos};
use tollgate_monitor::Decided;
use tollgate_queue::QueueTime;
use tollgate_runtime::clock::ClockReading;

use super::{
    Leader,
    monitoring::{report_circuits_and_uncounted_limits, report_vendor_calls},
    proposing::Proposal,
};
use crate::{
    call::{MemberChange, MemberRefusal, OpenCall, ReplicaError, Reply},
    fatal::Fatal,
    machine::Registered,
    observer::Observation,
    replica::{
        CallSubject, Effect,
        node::{
            ReplicaState,
            apply::{AppliedCommands, EntryKind},
        },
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
            EntryKind::Commands => self.apply_commands(node, committed, now)?,
            EntryKind::MembershipChange => node.apply_change(committed)?,
        }
        node.record_digest(committed.index)?;
        // An entry of any kind may complete an earlier membership change.
        self.finish_change(node, committed.index);
        Ok(())
    }

    /// Applies an entry with limiter commands. If this leader proposed the entry, also replies to the
    /// callers.
    fn apply_commands(
        &mut self,
        node: &mut ReplicaState<C>,
        committed: &RaftEntry,
        now: ClockReading,
    ) -> Result<(), Fatal> {
        // The leader still has the entries that it proposed, so it need not decode them.
        let proposal = self.take_proposal(committed.index, committed.term);
        let decoded;
        let entry = match &proposal {
            Some(proposal) => {
                debug_assert_eq!(
                    node.decode(committed).ok().as_ref(),
                    Some(&proposal.entry),
                    "the log entry must match the proposal with the same index and term"
                );
                &proposal.entry
            }
            None => {
                decoded = node.decode(committed)?;
                &decoded
            }
        };

        self.waiters.queue.observe(&entry.commands, node.machine.limiter(), entry.stamp.cluster);
        let freed_capacity = self.freed_by(node, entry);
        let log_version_before = node.machine.log_version();
        let mut applied = node.apply_commands(committed, entry, now);
        if node.machine.log_version() > log_version_before {
            self.recheck_all_waiting();
        }
        self.finish_wall_step(entry);
        self.report_to_queue(node, entry, &applied.results, &freed_capacity);
        self.drop_outdated_job_forecasts(node, &entry.commands, &applied.results);

        if proposal.is_some() {
            report_vendor_calls(node, &entry.commands, &applied.results);
            self.call_times.record(&entry.commands, &applied.results, &node.releases);
        }
        if !node.is_old_entry(committed.index) {
            report_circuits_and_uncounted_limits(node);
        }
        if let Some(proposal) = proposal {
            self.reply_to_callers(node, proposal, &mut applied, now);
            self.run_controller(node);
        }
        node.finish_commands(applied);
        Ok(())
    }

    /// Takes the proposal of the log entry with this index and term, if this leader made it.
    fn take_proposal(&mut self, index: u64, term: u64) -> Option<Proposal<C>> {
        if self.term != term || self.proposals.front()?.index != index {
            return None;
        }
        self.proposals.pop_front()
    }

    /// Shows the log entry that was just applied to the controller. Its restrictions go into the next entry,
    /// ahead of the requests that they may restrict.
    fn run_controller(&mut self, node: &ReplicaState<C>) {
        let restrictions = self.controller.observe(node.machine.limiter());
        if restrictions.is_empty() {
            return;
        }
        if node.disk_is_low {
            // These restrictions never reach the log, so the controller must start again from those that are
            // in force.
            self.controller = Controller::default();
            return;
        }
        self.command_queue.insert_restrictions(restrictions.into_iter().map(Command::from));
        self.waiters.wake_now();
    }

    /// Sends each result of an applied proposal to the caller that waits for it. Takes the results out of
    /// `applied`.
    fn reply_to_callers(
        &mut self,
        node: &mut ReplicaState<C>,
        proposal: Proposal<C>,
        applied: &mut AppliedCommands,
        now: ClockReading,
    ) {
        let AppliedCommands { results, registered, .. } = applied;
        let after = Nanos(now.monotonic.0.saturating_sub(proposal.proposed_at.0));
        node.observe(Observation::Committed { commands: results.len() as u64, after });
        self.waiters.wake_if_blocked_on_log();
        node.effects.reserve(results.len());
        let queue_time = node.queue_time(now);
        let commands = proposal.entry.commands.into_iter().zip(proposal.calls);
        // Box each result, because it is moved many times from here on.
        for (mut result, (command, call)) in results.drain(..).map(Box::new).zip(commands) {
            // The leader's own commands have no caller.
            let Some(call) = call else { continue };
            // A retried release may find that its first attempt has ended the permit. It then gets the result
            // of that attempt.
            if let Command::Release(release) = &command
                && call.is_retry
            {
                *result = node.releases.result_for_retry(release.permit, *result);
            }
            self.finish_command(node, command, call, result, queue_time);
        }
        for (registered, caller) in registered.drain(..).zip(proposal.registration_callers) {
            if let Some(caller) = caller {
                node.reply(caller, Ok(Reply::Changed(registration_result(registered))));
            }
        }
    }

    /// Sends the result of an applied command to its caller. A permit request may have been denied because an
    /// earlier log entry took its capacity. If that request has wait time left, it returns to its position in
    /// the queue and gets no reply yet.
    fn finish_command(
        &mut self,
        node: &mut ReplicaState<C>,
        command: Command,
        call: OpenCall<C>,
        mut result: Box<CommandResult>,
        now: QueueTime,
    ) {
        if let Ok(CommandOutcome::Granted(grant)) = &*result
            && let Command::Acquire(acquire) | Command::AcquireFrom { acquire, .. } = &command
            && let Some(id) = &acquire.request_id
            && self.late_attempts.record_grant(id, call.attempt, now.monotonic)
            && !grant.replayed
        {
            self.give_back(grant.permit);
            self.waiters.stop_tracking(&call);
            self.waiters.wake_now();
            return node.reply(call.caller, Err(ReplicaError::LateAttempt));
        }
        if let (Some(worker), Ok(CommandOutcome::Granted(grant))) = (&call.worker, &mut *result) {
            // Track the permit, so that its slots can be freed if the worker's heartbeats stop.
            self.bind_to_session(node, worker, grant, now.monotonic);
        }
        match (&*result, CallSubject::from_command(command)) {
            (Ok(CommandOutcome::Denied(_)), CallSubject::Acquire(acquire))
                if call.has_wait_left(now.monotonic) =>
            {
                self.requeue(node, acquire, call, now);
            }
            (_, about) => self.send_result(node, call, result, about, now),
        }
    }

    /// Sends the limiter's result to the caller of a command. A denial also says how many requests wait
    /// ahead, and when a job should come back.
    pub(super) fn send_result(
        &mut self,
        node: &mut ReplicaState<C>,
        call: OpenCall<C>,
        mut result: Box<CommandResult>,
        about: CallSubject,
        now: QueueTime,
    ) {
        self.waiters.stop_tracking(&call);
        if let (Ok(CommandOutcome::Denied(denial)), CallSubject::Acquire(acquire)) = (&mut *result, &about) {
            denial.waiting_ahead = self.waiters.queue.waiting_ahead(acquire, denial, node.machine.limiter());
        }
        if let CallSubject::Acquire(acquire) = &about {
            let decided = Decided {
                acquire,
                result: &result,
                waited: call.waited,
                may_wait: call.may_wait(),
                asks_again: call.asks_again(),
                is_job: call.job().is_some(),
            };
            node.monitor.record_decision(&decided, node.machine.limiter(), now.monotonic);
            self.update_job(node, acquire, &call, &mut result, now);
        }
        let result = Ok(Reply::Command { result, waited: call.waited });
        node.effects.push(Effect::Reply { caller: call.caller, result, about });
    }
}

fn registration_result(registered: Registered) -> Result<MemberChange, MemberRefusal> {
    match registered {
        Registered::Recorded => Ok(MemberChange::Registered),
        Registered::Differs(id) => Err(MemberRefusal::WipedData(id)),
        Registered::NoMember(id) => Err(MemberRefusal::NotFound(id)),
    }
}
