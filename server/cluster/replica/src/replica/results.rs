//! Turns the limiter's results into replies to the leader's callers.
//!
//! Most results are sent as they are. The leader adds the facts that the limiter cannot know: how long a request has waited, how
//! many requests wait ahead of a denied request, and the original result of a retried release.

use tollgate_limiter::{Command, CommandOutcome, CommandResult, Nanos};
use tollgate_runtime::clock::ClockReading;

use super::{CallSubject, Effect, Replica, proposal::Proposal};
use crate::{
    call::{MemberChange, MemberRefusal, OpenCall, Reply},
    machine::Registered,
    observer::Observation,
};

impl<C> Replica<C> {
    /// Sends each result of an applied proposal to the caller that waits for it. Leaves `results` empty.
    ///
    /// `results` has one item for each command, and `registered` one for each member's data directory that the entry registers.
    pub(super) fn reply_to_callers(
        &mut self,
        proposal: Proposal<C>,
        results: &mut Vec<CommandResult>,
        registered: Vec<Registered>,
        now: ClockReading,
    ) {
        let after = Nanos(now.monotonic.0.saturating_sub(proposal.proposed_at.0));
        self.observe(Observation::Committed { commands: results.len() as u64, after });
        if let Some(leadership) = &mut self.leadership {
            leadership.waiters.wake_if_blocked_on_log();
        }
        self.effects.reserve(results.len());
        let commands = proposal.entry.commands.into_iter().zip(proposal.calls);
        // Box each result, because it is moved many times from here on.
        for (mut result, (command, call)) in results.drain(..).map(Box::new).zip(commands) {
            // The leader's own commands have no caller.
            let Some(call) = call else { continue };
            // A retried release may find that its first attempt has ended the permit. It then gets the result of that attempt.
            if let Command::Release(release) = &command
                && call.is_retry
            {
                *result = self.releases.result_for_retry(release.permit, *result);
            }
            self.finish_command(command, call, result, now);
        }
        for (registered, caller) in registered.into_iter().zip(proposal.registration_callers) {
            if let Some(caller) = caller {
                self.reply(caller, Ok(Reply::Changed(registration_result(registered))));
            }
        }
    }

    /// Sends the result of an applied command to its caller. A permit request may have been denied because an earlier log entry
    /// took its capacity. If that request has wait time left, it returns to its position in the queue and gets no reply yet.
    fn finish_command(
        &mut self,
        command: Command,
        call: OpenCall<C>,
        mut result: Box<CommandResult>,
        now: ClockReading,
    ) {
        if let (Some(worker), Ok(CommandOutcome::Granted(grant))) = (&call.worker, &mut *result) {
            // Track the permit, so that its slots can be freed if the worker's heartbeats stop.
            self.bind_to_session(worker, grant, now.monotonic);
        }
        match (&*result, CallSubject::from_command(command)) {
            (Ok(CommandOutcome::Denied(_)), CallSubject::Acquire(acquire))
                if call.has_wait_left(now.monotonic) =>
            {
                let queue_time = self.queue_time(now);
                self.requeue(acquire, call, queue_time);
            }
            (_, about) => self.send_result(call, result, about),
        }
    }

    /// Sends the limiter's result to the caller of a command. A denial also says how many requests wait ahead.
    pub(super) fn send_result(
        &mut self,
        call: OpenCall<C>,
        mut result: Box<CommandResult>,
        about: CallSubject,
    ) {
        if let Some(leadership) = &mut self.leadership {
            leadership.waiters.stop_tracking(&call);
            if let (Ok(CommandOutcome::Denied(denial)), CallSubject::Acquire(acquire)) =
                (&mut *result, &about)
            {
                denial.waiting_ahead =
                    leadership.waiters.queue.waiting_ahead(acquire, denial, self.machine.limiter());
            }
        }
        self.delays.record_result(&about, &result, &call);
        let result = Ok(Reply::Command { result, waited: call.waited });
        self.effects.push(Effect::Reply { caller: call.caller, result, about });
    }
}

fn registration_result(registered: Registered) -> Result<MemberChange, MemberRefusal> {
    match registered {
        Registered::Recorded => Ok(MemberChange::Registered),
        Registered::Differs(id) => Err(MemberRefusal::WipedData(id)),
        Registered::NoMember(id) => Err(MemberRefusal::NotFound(id)),
    }
}
