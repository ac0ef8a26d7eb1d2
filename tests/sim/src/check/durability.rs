//! Checks that acknowledged operations are durable.
//!
//! S4: every acknowledged operation is in the final log, and every acknowledged permit that has not ended is
//! in the final state.
//!
//! S3: no permit is granted twice, even across crashes.
//!
//! `docs/reference/guarantees.md` defines S3 and S4.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::{Command, CommandOutcome, Nanos, PermitId, ResourceName};

use super::{
    Verdict,
    definitions::unchanged_definitions,
    log_steps::{Step, admin_command_text, steps},
    replies::{earliest_lease_end, grant_reply, promised_lease},
};
use crate::history::{EventKind, FinalState, History, Operation};

/// The operations that succeeded according to the log.
#[derive(Default)]
struct LoggedOperations<'a> {
    granted: BTreeMap<PermitId, Step<'a>>,
    ended: BTreeSet<PermitId>,
    renewals: BTreeMap<PermitId, u64>,
    admin_effects: BTreeMap<AdminEffect, u64>,
}

/// An admin command as text, and the resource's generation after it (`None` after a deletion).
///
/// Pauses and key changes keep the generation, so equal values can repeat and must be counted.
type AdminEffect = (String, Option<u64>);

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let operations = history.operations();
    if !history.applied.is_empty() {
        let logged = logged_operations(history, verdict);
        check_log(&operations, &logged, verdict);
    }
    if let Some(final_state) = &history.final_state {
        check_final_state(history, &operations, final_state, verdict);
    }
}

/// Collects the successful operations from the log, and reports any permit that was granted twice.
fn logged_operations<'a>(history: &'a History, verdict: &mut Verdict) -> LoggedOperations<'a> {
    let mut logged = LoggedOperations::default();
    for step in steps(history) {
        if let Some((_, grant)) = step.new_grant()
            && let Some(before) = logged.granted.insert(grant.permit, step)
        {
            let message = format!("{:?} was granted twice", grant.permit);
            verdict.add_violation("S3", message, vec![before.to_string(), step.to_string()]);
        }
        logged.ended.extend(step.ended_permit());
        match (step.command, step.result) {
            (Command::Renew(renew), Ok(CommandOutcome::Renewed(_))) => {
                *logged.renewals.entry(renew.permit).or_default() += 1;
            }
            (command, Ok(outcome)) => {
                if let Some(effect) = admin_effect(command, outcome) {
                    *logged.admin_effects.entry(effect).or_default() += 1;
                }
            }
            (_, Err(_)) => {}
        }
    }
    logged
}

fn admin_effect(command: &Command, outcome: &CommandOutcome) -> Option<AdminEffect> {
    let generation = match outcome {
        CommandOutcome::Stored(stored) => Some(stored.generation),
        CommandOutcome::Deleted => None,
        _ => return None,
    };
    Some((admin_command_text(command)?, generation))
}

/// Renewals and admin commands can repeat, so the log must have each at least as often as it was
/// acknowledged.
fn check_log(operations: &[Operation], logged: &LoggedOperations, verdict: &mut Verdict) {
    let mut renewals = BTreeMap::<PermitId, u64>::new();
    let mut admin_effects = BTreeMap::<AdminEffect, u64>::new();
    for operation in operations {
        let Some((_, Ok(outcome))) = operation.answer() else { continue };
        let is_logged = match (&operation.call.command, outcome) {
            (_, CommandOutcome::Granted(grant)) => logged.granted.contains_key(&grant.permit),
            (Command::Release(release), CommandOutcome::Released(..)) => {
                logged.ended.contains(&release.permit)
            }
            (Command::Renew(renew), CommandOutcome::Renewed(_)) => {
                let acknowledged = renewals.entry(renew.permit).or_default();
                *acknowledged += 1;
                logged.renewals.get(&renew.permit).is_some_and(|renewals| renewals >= acknowledged)
            }
            (command, outcome) => {
                let Some(effect) = admin_effect(command, outcome) else { continue };
                let times_logged = logged.admin_effects.get(&effect).copied().unwrap_or_default();
                let acknowledged = admin_effects.entry(effect).or_default();
                *acknowledged += 1;
                times_logged >= *acknowledged
            }
        };
        verdict.count("S4 acknowledgements", 1);
        if !is_logged {
            let message = "acknowledged, and not in the log".to_owned();
            verdict.add_violation("S4", message, vec![format!("{operation:?}")]);
        }
    }
}

/// Checks that the final state has every permit that cannot have ended, and no permit that was released.
fn check_final_state(
    history: &History,
    operations: &[Operation],
    final_state: &FinalState,
    verdict: &mut Verdict,
) {
    // The held permits are unknown if the run ended without a leader.
    let Some(held) = &final_state.held else { return };
    let held: BTreeSet<_> = held.iter().map(|held| held.permit).collect();
    check_live_permits_are_held(history, operations, &held, final_state.at, verdict);

    let released = permits_in_releases(operations, is_released);
    for permit in released.intersection(&held) {
        let message = format!("the release of {permit:?} was acknowledged, and it is in the final state");
        verdict.add_violation("S4", message, vec![]);
    }
}

/// Checks that `held` has every acknowledged permit that cannot have ended before the run did.
fn check_live_permits_are_held(
    history: &History,
    operations: &[Operation],
    held: &BTreeSet<PermitId>,
    run_ended_at: Nanos,
    verdict: &mut Verdict,
) {
    // Skip instances whose definition may have changed, because a template or an override can take their
    // slots away. The `revival` checker covers their permits, from the log.
    let never_changed = unchanged_definitions(operations);
    let administered =
        operations.iter().filter_map(|operation| operation.call.command.administered_resource());
    let templates: BTreeSet<_> = administered.filter(|name| name.is_template()).collect();
    let is_changing_instance = |name| {
        !never_changed.contains_key(name) && templates.iter().any(|template| template.is_template_for(name))
    };

    let release_attempted = permits_in_releases(operations, |_| true);
    // A permit of a silent worker may have lost its slot.
    let marked_silent = super::sessions::marked_silent_at(history);
    for (permit, (expires_at, operation)) in earliest_expiries(history, operations) {
        if release_attempted.contains(&permit)
            || marked_silent.contains_key(&permit)
            || expires_at <= run_ended_at
            || may_have_lost_slots(history, operation)
            || granting_resource(operation).is_some_and(is_changing_instance)
        {
            continue;
        }
        verdict.count("S4 permits in the final state", 1);
        if !held.contains(&permit) {
            let message =
                format!("{permit:?} was acknowledged and has not ended, and is not in the final state");
            verdict.add_violation("S4", message, vec![format!("{operation:?}")]);
        }
    }
}

/// The permits that the selected operations tried to release.
fn permits_in_releases(operations: &[Operation], is_selected: fn(&Operation) -> bool) -> BTreeSet<PermitId> {
    let mut permits = BTreeSet::new();
    for operation in operations {
        if let Command::Release(release) = &operation.call.command
            && is_selected(operation)
        {
            permits.insert(release.permit);
        }
    }
    permits
}

fn is_released(operation: &Operation) -> bool {
    matches!(operation.answer(), Some((_, Ok(CommandOutcome::Released(..)))))
}

/// Returns the earliest time at which each leased permit can expire, based on the replies that its holder
/// received. Each time comes with the first operation that returned the permit.
fn earliest_expiries<'a>(
    history: &History,
    operations: &'a [Operation<'a>],
) -> BTreeMap<PermitId, (Nanos, &'a Operation<'a>)> {
    let mut expiries = BTreeMap::new();
    for operation in operations {
        let Some((permit, lease)) = promised_lease(operation) else { continue };
        let until = earliest_lease_end(operation, lease, history.drift_ppm);
        let (expires_at, _) = expiries.entry(permit).or_insert((until, operation));
        *expires_at = until.max(*expires_at);
    }
    expiries
}

/// Whether any client tried to delete the resource, or to change it so that its slots may be gone.
fn may_have_lost_slots(history: &History, operation: &Operation) -> bool {
    // A permit that is known only from a renewal has an unknown resource, so nothing can be ruled out.
    let Some(name) = granting_resource(operation) else { return true };
    history.events.iter().any(|event| match &event.kind {
        EventKind::Invoke { call, .. } => removes_slots(&call.command, name),
        _ => false,
    })
}

fn removes_slots(command: &Command, name: &ResourceName) -> bool {
    match command {
        Command::DeleteResource(delete) => delete.name == *name,
        Command::UpdateResource(update) if update.resource.name == *name => {
            !update.resource.limits.iter().any(|limit| !limit.shadow && limit.kind.concurrency().is_some())
        }
        _ => false,
    }
}

/// The resource whose permit the operation was granted.
fn granting_resource<'a>(operation: &Operation<'a>) -> Option<&'a ResourceName> {
    Some(grant_reply(operation)?.target.resource)
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{CommandOutcome, KeyState};

    use super::{super::history_builder::*, check};

    #[test]
    fn an_acknowledged_admin_command_must_be_in_the_log() {
        for (command, result) in [
            (update_from_generation(resource_with_slots(3), 1), stored_generation(2)),
            (pause_for_ms(5_000), stored_generation(1)),
            (resume_resource(), stored_generation(1)),
            (set_key_state(KeyState::Draining), stored_generation(1)),
            (delete_resource(), Ok(CommandOutcome::Deleted)),
        ] {
            let mut run = HistoryBuilder::new(resource_with_slots(2));
            // The log has other commands of the same generation.
            run.logged_call_ms(2..3, pause_for_ms(6_000), stored_generation(1));
            run.logged_call_ms(4..5, set_key_state(KeyState::Active), stored_generation(1));
            run.unlogged_call_ms(6..7, command.clone(), result.clone());
            run.violates("S4", check);

            // The command is acknowledged twice, but logged only once.
            let mut run = HistoryBuilder::new(resource_with_slots(2));
            run.logged_call_ms(2..3, command.clone(), result.clone());
            run.unlogged_call_ms(6..7, command, result);
            run.violates("S4", check);
        }
    }

    #[test]
    fn repeating_an_admin_command_is_no_violation_if_each_acknowledged_command_is_in_the_log() {
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        run.logged_call_ms(2..3, pause_for_ms(5_000), stored_generation(1));
        run.logged_call_ms(4..5, pause_for_ms(5_000), stored_generation(1));
        // This command is never acknowledged.
        run.log_at_ms(6, pause_for_ms(5_000), stored_generation(1));
        run.logged_call_ms(7..8, set_key_state(KeyState::Disabled), stored_generation(1));
        run.logged_call_ms(9..10, delete_resource(), Ok(CommandOutcome::Deleted));
        run.passes(check);
    }

    #[test]
    fn the_durability_check_passes_if_the_log_and_final_state_reflect_all_acknowledged_operations() {
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        run.logged_call_ms(0..5, acquire("a"), permit_with_slot(1, 0));
        run.logged_call_ms(6..7, acquire("b"), permit_with_slot(2, 1));
        run.logged_call_ms(8..9, release_permit(2), released());
        run.finish(RunEnd { at_ms: 1_000, healed_ms: 100, held_permits: &[1] });
        run.passes(check);
    }

    #[test]
    fn an_acknowledged_grant_or_release_must_be_in_the_log() {
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        run.unlogged_call_ms(0..5, acquire("a"), permit_with_slot(1, 0));
        run.violates("S4", check);

        let mut run = HistoryBuilder::new(resource_with_slots(2));
        run.logged_call_ms(0..5, acquire("a"), permit_with_slot(1, 0));
        run.unlogged_call_ms(6..7, release_permit(1), released());
        run.violates("S4", check);
    }

    #[test]
    fn the_final_state_must_hold_exactly_the_live_permits() {
        let with_permit_1_held = || {
            let mut run = HistoryBuilder::new(resource_with_slots(2));
            run.logged_call_ms(0..5, acquire("a"), permit_with_slot(1, 0));
            run
        };

        // A permit whose lease still runs must be in the state.
        let mut lost = with_permit_1_held();
        lost.finish(RunEnd { at_ms: 1_000, healed_ms: 100, held_permits: &[] });
        lost.violates("S4", check);

        // Without a leader, the final state is unknown.
        let mut leaderless = with_permit_1_held();
        leaderless.finish(RunEnd { at_ms: 1_000, healed_ms: 100, held_permits: &[] });
        leaderless.history.final_state.as_mut().unwrap().held = None;
        leaderless.passes(check);

        // The permit may be gone once its lease of 10 s has ended.
        let mut expired = with_permit_1_held();
        expired.finish(RunEnd { at_ms: 10_000, healed_ms: 100, held_permits: &[] });
        expired.passes(check);

        // A released permit must not be in the state.
        let mut released_but_held = with_permit_1_held();
        released_but_held.logged_call_ms(10..11, release_permit(1), released());
        released_but_held.finish(RunEnd { at_ms: 1_000, healed_ms: 100, held_permits: &[1] });
        released_but_held.violates("S4", check);
    }

    #[test]
    fn granting_the_same_permit_id_twice_is_a_violation() {
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        run.log_at_ms(0, acquire("a"), permit_with_slot(1, 0));
        run.log_at_ms(1, acquire("b"), permit_with_slot(1, 1));
        run.violates("S3", check);
    }
}
