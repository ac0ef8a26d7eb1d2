//! Checks S9: an operation that definitely failed, or was rejected or denied, never takes effect.
//!
//! The denial of a retry also covers the earlier attempts of that request.
//!
//! `docs/reference/guarantees.md` defines S9.

use std::collections::BTreeMap;

use tollgate_limiter::{Command, CommandOutcome, Nanos, PermitId, RequestId};

use super::{
    Verdict,
    log_steps::{Step, admin_command_text, steps},
    replies::attempts_by_request_id,
};
use crate::history::{History, Operation, Reply};

/// Groups the attempts of one operation, because the log does not show which attempt took effect. In the
/// history, each attempt is an `Operation` of its own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum OperationKey<'a> {
    /// A request that has an id.
    Permit(&'a RequestId),
    /// The release of a permit.
    End(PermitId),
    /// The renewal of a lease.
    Renewal(PermitId),
    /// An admin command, as text.
    Order(String),
}

impl OperationKey<'_> {
    /// Whether every attempt can have an effect of its own. Acquires and releases take effect at most once
    /// across all attempts.
    ///
    /// In runs that record the log, clients call nodes directly, so the history contains every attempt.
    fn is_repeatable(&self) -> bool {
        matches!(self, OperationKey::Renewal(_) | OperationKey::Order(_))
    }
}

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let operations = history.operations();
    check_failures_have_no_effect(history, &operations, verdict);
    check_no_grant_after_denied_retry(history, &operations, verdict);
}

/// Checks acquires and releases only if every attempt failed. Renewals and admin commands must not take
/// effect more often than they have attempts that did not fail.
fn check_failures_have_no_effect(history: &History, operations: &[Operation], verdict: &mut Verdict) {
    let mut attempts = BTreeMap::<OperationKey, Vec<&Operation>>::new();
    for operation in operations {
        if let Some(operation_key) = operation_key(&operation.call.command) {
            attempts.entry(operation_key).or_default().push(operation);
        }
    }

    // Keep only the operations whose failures limit their effects.
    attempts.retain(|operation_key, attempts| {
        if operation_key.is_repeatable() {
            attempts.iter().any(|operation| has_failed(operation))
        } else {
            attempts.iter().all(|operation| has_failed(operation))
        }
    });
    let repeatable = attempts.keys().filter(|operation_key| operation_key.is_repeatable()).count() as u64;
    verdict.count("S9 requests that failed", attempts.len() as u64 - repeatable);
    verdict.count("S9 renewals and admin commands that failed", repeatable);

    // Count the effects in the log, and report the first that no attempt explains.
    let mut effects = BTreeMap::<OperationKey, usize>::new();
    for step in steps(history).filter(has_effect) {
        let Some(operation_key) = operation_key(step.command) else { continue };
        let Some(attempts) = attempts.get(&operation_key) else { continue };
        let max_effects = attempts.iter().filter(|operation| !has_failed(operation)).count();
        let effect_count = effects.entry(operation_key.clone()).or_default();
        *effect_count += 1;
        if *effect_count == max_effects + 1 {
            let evidence = attempts.iter().map(|operation| format!("{operation:?}"));
            let message = match max_effects {
                0 => format!("{operation_key:?} was reported as a definite failure, but took effect"),
                _ => format!(
                    "{operation_key:?} took effect more often than the {max_effects} times that did not fail"
                ),
            };
            verdict.add_violation("S9", message, evidence.chain([step.to_string()]).collect());
        }
    }
}

/// Checks that, after a retry is denied, no attempt that was proposed before the retry arrived is granted.
///
/// Attempts that may be queued are skipped, because they enter the log only when they are granted.
fn check_no_grant_after_denied_retry(history: &History, operations: &[Operation], verdict: &mut Verdict) {
    let attempts = attempts_by_request_id(operations);
    let denied: BTreeMap<_, _> =
        attempts.iter().filter_map(|(id, attempts)| Some((*id, denied_retry(attempts)?))).collect();
    verdict.count("S9 retries that were denied", denied.len() as u64);
    for step in steps(history) {
        if step.new_grant().is_none() {
            continue;
        }
        let Some(id) = step.acquire().and_then(|acquire| acquire.request_id.as_ref()) else { continue };
        let Some((denied_at, retry)) = denied.get(id) else { continue };
        if was_pending_during_retry(history, &step, retry, *denied_at) {
            let message = format!("a retry of request {id} was denied, and then an earlier try was granted");
            verdict.add_violation("S9", message, vec![format!("{retry:?}"), step.to_string()]);
        }
    }
}

/// Whether the step's log entry was proposed before the retry arrived, and first applied after the retry was
/// denied.
fn was_pending_during_retry(history: &History, step: &Step, retry: &Operation, denied_at: Nanos) -> bool {
    let index = step.log_position.index;
    let Some(applied) = history.applied.iter().find(|applied| applied.entry.index == index) else {
        return false;
    };
    let Some(proposed_at) = history.proposed.get(&(index, applied.entry.term)) else { return false };
    let Some((arrived_at, _)) = retry.arrivals.first() else { return false };
    proposed_at < arrived_at && denied_at < applied.at
}

/// Returns the last attempt and the time of its denial, if that denial covers all attempts: all earlier ones
/// had reached a node before it did, and none may wait in the queue.
fn denied_retry<'a>(attempts: &[&'a Operation<'a>]) -> Option<(Nanos, &'a Operation<'a>)> {
    let (last, earlier) = attempts.split_last()?;
    let is_retry = last.call.attempt > 1 && !earlier.is_empty();
    if !is_retry {
        return None;
    }
    let Some((denied_at, Ok(CommandOutcome::Denied(_)))) = last.answer() else { return None };
    let (arrived_at, _) = last.arrivals.first()?;
    let had_arrived =
        |operation: &&Operation| operation.arrivals.last().is_some_and(|(at, _)| at < arrived_at);
    let covers_all_attempts =
        earlier.iter().all(had_arrived) && attempts.iter().all(|operation| operation.call.max_wait.is_zero());
    covers_all_attempts.then_some((denied_at, *last))
}

fn operation_key(command: &Command) -> Option<OperationKey<'_>> {
    match command {
        Command::Acquire(acquire) | Command::AcquireFrom { acquire, .. } => {
            acquire.request_id.as_ref().map(OperationKey::Permit)
        }
        Command::Release(release) => Some(OperationKey::End(release.permit)),
        Command::Renew(renew) => Some(OperationKey::Renewal(renew.permit)),
        command => admin_command_text(command).map(OperationKey::Order),
    }
}

fn has_failed(operation: &Operation) -> bool {
    // Without a reply, the outcome is unknown.
    let Some((_, Some(reply))) = operation.end else { return false };
    match reply {
        Reply::NotDone | Reply::Command(Err(_) | Ok(CommandOutcome::Denied(_))) => true,
        Reply::Command(Ok(_)) | Reply::Unknown => false,
    }
}

fn has_effect(step: &Step) -> bool {
    matches!(
        step.result,
        Ok(CommandOutcome::Granted(_)
            | CommandOutcome::Released(..)
            | CommandOutcome::Renewed(_)
            | CommandOutcome::Stored(_)
            | CommandOutcome::Deleted)
    )
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{CommandError, CommandResult, KeyState};

    use super::{super::history_builder::*, *};
    use crate::history::Call;

    /// A run in which the client gets `reply` to its command, and the log later has that command with the
    /// result `answer`.
    fn replied_then_logged(command: Command, reply: Reply, answer: CommandResult) -> HistoryBuilder {
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        run.log_at_ms(1, acquire("first"), permit_with_slot(1, 0));
        let op = run.request_at_ms(2, Call::new(command.clone()));
        run.reply_at_ms(3, op, reply);
        run.log_at_ms(9, command, answer);
        run
    }

    #[test]
    fn an_earlier_attempt_must_not_be_granted_after_its_retry_is_denied() {
        // The retry arrives at 4 ms and is denied at 6 ms. Only a grant proposed before 4 ms and applied
        // after 6 ms is wrong.
        for (proposed_ms, granted_ms, is_valid) in [(2, 4, true), (2, 9, false), (5, 9, true)] {
            let mut run = HistoryBuilder::new(resource_with_slots(2));
            // Entry 2 created the resource.
            let grant_index = 3;
            run.history.propose(Nanos::from_millis(proposed_ms), grant_index, ONLY_TERM);
            for (at_ms, attempt) in [(1, 1), (3, 2)] {
                let op = run.request_at_ms(at_ms, Call { attempt, ..Call::new(acquire("a")) });
                run.history.arrive(Nanos::from_millis(at_ms + 1), op, ONLY_NODE);
                if attempt == 2 {
                    run.reply_at_ms(6, op, Reply::Command(denied()));
                }
            }
            run.log_at_ms(granted_ms, acquire("a"), permit_with_slot(1, 0));
            if is_valid { run.passes(check) } else { run.violates("S9", check) }
        }
    }

    #[test]
    fn an_acquire_or_release_that_was_reported_as_failed_must_not_take_effect() {
        replied_then_logged(acquire("a"), Reply::NotDone, permit_with_slot(2, 1)).violates("S9", check);
        replied_then_logged(acquire("a"), Reply::Command(denied()), permit_with_slot(2, 1))
            .violates("S9", check);
        replied_then_logged(release_permit(1), Reply::NotDone, released()).violates("S9", check);
        replied_then_logged(acquire("a"), Reply::Command(denied()), denied()).passes(check);
        assert!(
            replied_then_logged(acquire("a"), Reply::Unknown, permit_with_slot(2, 1))
                .run_checker(check)
                .is_good()
        );
    }

    #[test]
    fn a_failed_request_must_not_be_granted_from_a_resource_that_the_leader_chose() {
        let Command::Acquire(request) = acquire("a") else { unreachable!("expected a request") };
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        let op = run.request_at_ms(2, Call::new(acquire("a")));
        run.reply_at_ms(3, op, Reply::NotDone);
        run.log_at_ms(9, Command::AcquireFrom { acquire: request, alternative: 0 }, permit_with_slot(1, 0));
        run.violates("S9", check);
    }

    /// A renewal and every admin command, each with its successful result.
    fn renewal_and_admin_commands() -> [(Command, CommandResult); 7] {
        [
            (renew_permit(1), renewed()),
            (Command::from(resource_with_slots(3)), stored_generation(2)),
            (update_from_generation(resource_with_slots(3), 1), stored_generation(2)),
            (delete_resource(), Ok(CommandOutcome::Deleted)),
            (pause_for_ms(5_000), stored_generation(1)),
            (resume_resource(), stored_generation(1)),
            (set_key_state(KeyState::Disabled), stored_generation(1)),
        ]
    }

    #[test]
    fn a_failed_renewal_or_admin_command_has_no_effect() {
        for (command, effect) in renewal_and_admin_commands() {
            let rejected = Reply::Command(Err(CommandError::PermitEnded));
            for failure in [Reply::NotDone, rejected.clone()] {
                replied_then_logged(command.clone(), failure, effect.clone()).violates("S9", check);
            }
            replied_then_logged(command.clone(), rejected, Err(CommandError::PermitEnded)).passes(check);
            assert!(replied_then_logged(command, Reply::Unknown, effect).run_checker(check).is_good());
        }
    }

    #[test]
    fn a_successful_attempt_does_not_hide_the_effect_of_a_failed_attempt() {
        for (command, effect) in renewal_and_admin_commands() {
            let mut run = replied_then_logged(command.clone(), Reply::NotDone, effect.clone());
            // The log now has two effects, but only one attempt succeeded.
            run.logged_call_ms(20..21, command, effect);
            run.violates("S9", check);
        }
    }

    #[test]
    fn each_attempt_that_did_not_fail_may_take_effect() {
        for (command, effect) in renewal_and_admin_commands() {
            // One attempt times out but is applied late, one fails, and one succeeds.
            let mut run = replied_then_logged(command.clone(), Reply::NotDone, effect.clone());
            let timed_out = run.request_at_ms(0, Call::new(command.clone()));
            run.history.abandon(Nanos::from_millis(1), timed_out);
            run.logged_call_ms(20..21, command.clone(), effect.clone());
            // A further attempt is still in flight.
            run.request_at_ms(22, Call { attempt: 2, ..Call::new(command.clone()) });
            run.log_at_ms(30, command, effect);
            run.passes(check);
        }
    }

    #[test]
    fn a_failed_pause_is_not_blamed_for_the_effects_of_other_commands() {
        let mut run =
            replied_then_logged(pause_for_ms(5_000), Reply::NotDone, Err(CommandError::ResourceNotFound));
        // A pause of another length is a different command.
        run.log_at_ms(30, pause_for_ms(6_000), stored_generation(1));
        run.log_at_ms(31, set_key_state(KeyState::Active), stored_generation(1));
        run.log_at_ms(32, renew_permit(1), renewed());
        run.passes(check);
    }
}
