//! Checks S7 (linearizability) without the log, against a simple model of one resource with slots.
//!
//! Only resources with one plain concurrency limit and an unchanged definition are checked. A lease may
//! expire at any time after its holder expects it to. An operation with an unknown outcome may take effect at
//! any time after its invocation, or never. An undelivered grant may be given back.
//!
//! Each operation becomes zero or more `Interval`s: an effect on the slots, and the time span in which it can
//! have happened. `Search` then looks for an order of these effects that the model allows.
//!
//! A replay is the answer to a retried request: it repeats the grant of an earlier attempt.
//!
//! Denials are not checked. They bypass the log, so a deposed leader can return a stale denial.
//!
//! `docs/reference/guarantees.md` defines S7.

mod search;

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::{
    Command, CommandError, CommandOutcome, CommandResult, Grant, Nanos, PermitId, RequestId, ResourceName,
};

use self::search::{Effect, Interval, Search};
use super::{
    Verdict,
    debits::Target,
    definitions::unchanged_definitions,
    occupancy::only_concurrency_limit,
    replies::{earliest_lease_end, promised_lease},
};
use crate::{
    fleet::Account,
    history::{History, Operation, Reply},
};

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let operations = history.operations();
    for (name, resource) in unchanged_definitions(&operations) {
        let Some((_, concurrency)) = only_concurrency_limit(resource) else { continue };
        // Clients cannot see when the slots of a silent worker come back.
        if [Account::SessionWorkers, Account::MixedCalls]
            .into_iter()
            .any(|account| history.account == Some((name.clone(), account)))
        {
            continue;
        }
        let on_resource = operations_on(name, &operations);
        let replayed = permits_seen_only_as_replays(&on_resource);
        let mut intervals: Vec<_> =
            on_resource.iter().flat_map(|operation| effects_of(operation, &replayed)).collect();
        intervals.extend(expirations(&on_resource, history.drift_ppm));
        if intervals.is_empty() {
            continue;
        }
        match Search::new(concurrency.slots, intervals).run() {
            search::SearchResult::Linearizable => verdict.count("S7 linearizable histories", 1),
            search::SearchResult::GaveUp => verdict.count("S7 histories too large to search", 1),
            search::SearchResult::NotLinearizable { blocked_operations } => {
                let message = format!("the operations on {name} are not linearizable");
                let evidence = blocked_operations
                    .iter()
                    .filter_map(|op| on_resource.iter().find(|operation| operation.op == *op));
                let evidence = evidence.map(|operation| format!("cannot be next: {operation:?}")).collect();
                verdict.add_violation("S7", message, evidence);
            }
        }
    }
}

/// The operations on a resource and on its permits.
fn operations_on<'a>(name: &ResourceName, operations: &'a [Operation<'a>]) -> Vec<&'a Operation<'a>> {
    let granted = operations.iter().filter(|operation| acquires_resource(operation, name)).filter_map(grant);
    let permits: BTreeSet<_> = granted.map(|grant| grant.permit).collect();
    let uses_resource = |operation: &&Operation| match &operation.call.command {
        Command::Renew(renew) => permits.contains(&renew.permit),
        Command::Release(release) => permits.contains(&release.permit),
        _ => acquires_resource(operation, name),
    };
    operations.iter().filter(uses_resource).collect()
}

/// Whether the operation was granted a permit of the resource or, if no grant is known, would have accepted
/// one.
fn acquires_resource(operation: &Operation, name: &ResourceName) -> bool {
    match &operation.call.command {
        Command::Acquire(acquire) => match grant(operation) {
            Some(grant) => Target::from_grant(acquire, grant).resource == name,
            None => {
                acquire.resource == *name || acquire.alternatives.iter().any(|other| other.resource == *name)
            }
        },
        _ => false,
    }
}

fn grant<'a>(operation: &Operation<'a>) -> Option<&'a Grant> {
    match operation.answer() {
        Some((_, Ok(CommandOutcome::Granted(grant)))) => Some(grant),
        _ => None,
    }
}

/// Returns the possible expiry of each lease that has no acknowledged release.
fn expirations(operations: &[&Operation], drift_ppm: u64) -> Vec<Interval> {
    let mut expiries = BTreeMap::<PermitId, Interval>::new();
    for operation in operations {
        let Some((permit, lease)) = promised_lease(operation) else { continue };
        let replays_ended_permit = lease.is_zero() && grant(operation).is_some();
        if replays_ended_permit {
            continue;
        }
        let from = earliest_lease_end(operation, lease, drift_ppm).0;
        let effect = Effect::Free(permit.0);
        let end = expiries.entry(permit).or_insert(Interval { op: operation.op, from, to: None, effect });
        end.from = end.from.max(from);
    }
    for operation in operations {
        if let (Command::Release(release), Some((_, Ok(_)))) = (&operation.call.command, operation.answer()) {
            expiries.remove(&release.permit);
        }
    }
    expiries.into_values().collect()
}

/// Returns, by request id, the permits that clients saw only as replays because the original reply was lost.
///
/// An id can have several permits, because it is granted again if its call was not sent.
fn permits_seen_only_as_replays<'a>(
    operations: &[&Operation<'a>],
) -> BTreeMap<&'a RequestId, BTreeSet<PermitId>> {
    let received = operations.iter().filter_map(|operation| grant(operation)).filter(|grant| !grant.replayed);
    let received: BTreeSet<_> = received.map(|grant| grant.permit).collect();
    let mut replays = BTreeMap::<_, BTreeSet<_>>::new();
    for operation in operations {
        if let Command::Acquire(acquire) = &operation.call.command
            && let Some(id) = &acquire.request_id
            && let Some(grant) = grant(operation).filter(|grant| !received.contains(&grant.permit))
        {
            replays.entry(id).or_default().insert(grant.permit);
        }
    }
    replays
}

/// Returns the possible effects of an operation, with their times. Omits lost grants that were never
/// replayed.
fn effects_of(operation: &Operation, replayed: &BTreeMap<&RequestId, BTreeSet<PermitId>>) -> Vec<Interval> {
    match operation.end {
        Some((_, Some(Reply::NotDone))) => vec![],
        Some((at, Some(Reply::Command(answer)))) => effects_of_answer(operation, at, answer),
        _ => effects_of_unknown_outcome(operation, replayed),
    }
}

/// The effects that an answer proves. They happen between the invocation and the reply.
fn effects_of_answer(operation: &Operation, replied_at: Nanos, answer: &CommandResult) -> Vec<Interval> {
    let certain = |effect| Interval { to: Some(replied_at.0), ..possible(operation, effect) };
    let effect = match (&operation.call.command, answer) {
        (Command::Acquire(_), Ok(CommandOutcome::Granted(grant))) if grant.replayed => {
            Effect::WasGranted(grant.permit.0)
        }
        (Command::Acquire(_), Ok(CommandOutcome::Granted(grant))) => Effect::Take(grant.permit.0),
        // Either this retry or an earlier attempt freed the slot.
        (Command::Release(release), Ok(_)) if operation.repeats_a_release() => {
            let permit = release.permit.0;
            return vec![certain(Effect::IsFree(permit)), possible(operation, Effect::Free(permit))];
        }
        (Command::Release(release), Ok(_)) => Effect::Free(release.permit.0),
        (Command::Release(release), Err(CommandError::PermitEnded)) => Effect::IsFree(release.permit.0),
        (Command::Renew(renew), Ok(_)) => Effect::IsHeld(renew.permit.0),
        (Command::Renew(renew), Err(CommandError::PermitEnded)) => Effect::IsFree(renew.permit.0),
        _ => return vec![],
    };
    vec![certain(effect)]
}

fn effects_of_unknown_outcome(
    operation: &Operation,
    replayed: &BTreeMap<&RequestId, BTreeSet<PermitId>>,
) -> Vec<Interval> {
    match &operation.call.command {
        // This attempt may have taken a permit that was replayed, and the permit may have been given back.
        Command::Acquire(acquire) => {
            let permits = acquire.request_id.as_ref().and_then(|id| replayed.get(id));
            let mut effects = Vec::new();
            for permit in permits.into_iter().flatten() {
                effects.push(possible(operation, Effect::Take(permit.0)));
                effects.push(possible(operation, Effect::Free(permit.0)));
            }
            effects
        }
        Command::Release(release) => vec![possible(operation, Effect::Free(release.permit.0))],
        _ => vec![],
    }
}

/// An effect that happens at any time after the operation's invocation, or never.
fn possible(operation: &Operation, effect: Effect) -> Interval {
    Interval { op: operation.op, from: operation.invoked_at.0, to: None, effect }
}

#[cfg(test)]
mod tests {
    use super::{super::history_builder::*, *};
    use crate::history::Call;

    #[test]
    fn a_linearizable_history_passes() {
        // All three operations overlap. The valid order is: grant "b", release it, grant "a".
        let mut run = HistoryBuilder::new(resource_with_slots(1));
        run.unlogged_call_ms(0..9, acquire("a"), permit_with_slot(2, 0));
        run.unlogged_call_ms(0..9, acquire("b"), permit_with_slot(1, 0));
        run.unlogged_call_ms(5..8, release_permit(1), released());
        run.passes(check);
    }

    #[test]
    fn two_holders_of_one_slot_are_not_linearizable() {
        let mut run = HistoryBuilder::new(resource_with_slots(1));
        run.unlogged_call_ms(0..1, acquire("a"), permit_with_slot(1, 0));
        run.unlogged_call_ms(2..3, acquire("b"), permit_with_slot(2, 0));
        run.violates("S7", check);
    }

    #[test]
    fn reassigning_a_slot_before_its_lease_can_have_expired_is_not_linearizable() {
        // The lease lasts 10 s, or 9,999 ms if the clock runs fast.
        for (again_ms, is_valid) in [(9_000, false), (9_999, true)] {
            let mut run = HistoryBuilder::new(resource_with_slots(1));
            run.unlogged_call_ms(0..1, acquire("a"), permit_with_slot(1, 0));
            run.unlogged_call_ms(again_ms - 1..again_ms, acquire("b"), permit_with_slot(2, 0));
            if is_valid { run.passes(check) } else { run.violates("S7", check) }
        }
    }

    #[test]
    fn granting_a_request_id_again_after_its_release_is_linearizable() {
        // The first reply is lost, so the client sees permit 1 only as a replay.
        let mut run = HistoryBuilder::new(resource_with_slots(1));
        let op = run.request_at_ms(0, Call::new(acquire("a")));
        run.reply_at_ms(2, op, Reply::Unknown);
        run.unlogged_call_ms(3..4, acquire("a"), replayed(permit_with_slot(1, 0)));
        run.unlogged_call_ms(5..6, release_permit(1), released());

        // The same id gets a new permit, which is then replayed as well.
        run.unlogged_call_ms(7..8, acquire("a"), permit_with_slot(2, 0));
        run.unlogged_call_ms(9..10, acquire("a"), replayed(permit_with_slot(2, 0)));
        run.passes(check);
    }

    #[test]
    fn replaying_the_grant_of_an_expired_permit_is_linearizable() {
        let mut run = HistoryBuilder::new(resource_with_slots(1));
        run.unlogged_call_ms(0..1, acquire("a"), permit_with_slot(1, 0));
        run.unlogged_call_ms(11_000..11_001, release_permit(1), Err(CommandError::PermitEnded));
        let Ok(CommandOutcome::Granted(grant)) = replayed(permit_with_slot(1, 0)) else {
            unreachable!("`held` returns a grant")
        };
        let ended = Grant { lease: Some(Nanos::ZERO), ..grant };
        run.unlogged_call_ms(12_000..12_001, acquire("a"), Ok(CommandOutcome::Granted(ended)));
        run.passes(check);
    }

    #[test]
    fn a_replayed_grant_without_an_earlier_attempt_is_a_violation() {
        let mut after_lost_reply = HistoryBuilder::new(resource_with_slots(1));
        let op = after_lost_reply.request_at_ms(0, Call::new(acquire("a")));
        after_lost_reply.reply_at_ms(2, op, Reply::Unknown);
        after_lost_reply.unlogged_call_ms(3..4, acquire("a"), replayed(permit_with_slot(1, 0)));
        after_lost_reply.passes(check);

        let mut without_attempt = HistoryBuilder::new(resource_with_slots(1));
        without_attempt.unlogged_call_ms(3..4, acquire("a"), replayed(permit_with_slot(1, 0)));
        without_attempt.violates("S7", check);
    }
}
