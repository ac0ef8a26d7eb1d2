//! Checks S5: requests are idempotent. During the retention period, a request with the same id and body gets
//! the same permit, and debits nothing more. A request with the same id but a different body is rejected.
//!
//! The property is checked twice: in the log, and in the replies that the clients received.
//!
//! `docs/reference/guarantees.md` defines S5.

use std::collections::BTreeMap;

use tollgate_limiter::{
    Acquire, ClusterTime, Command, CommandError, CommandOutcome, Grant, Nanos, PermitId, RequestId,
};

use super::{
    Verdict,
    drift::shortest_real_time,
    log_steps::{Step, steps},
};
use crate::history::{History, Operation};

/// How long the public API says that granted request ids are remembered. It also limits them to a million,
/// which no run reaches.
const RETENTION: Nanos = Nanos::from_secs(600);

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    check_log(history, verdict);
    check_replies(history, verdict);
}

struct RememberedGrant<'a> {
    acquire: &'a Acquire,
    grant: &'a Grant,
    at: ClusterTime,
    step: Step<'a>,
}

/// Follows the log with a model of the remembered ids, and compares each request's result with that model.
fn check_log(history: &History, verdict: &mut Verdict) {
    let mut granted = BTreeMap::<&RequestId, RememberedGrant>::new();
    let mut ids_by_permit = BTreeMap::<PermitId, &RequestId>::new();
    for step in steps(history) {
        if step.was_not_sent()
            && let Some(permit) = step.ended_permit()
        {
            // The retry of a call that was never sent is decided anew.
            if let Some(id) = ids_by_permit.remove(&permit) {
                granted.remove(id);
            }
        }
        let Some(acquire) = step.acquire() else { continue };
        let Some(id) = &acquire.request_id else { continue };

        let now = step.now.cluster;
        let remembered = granted.get(id).filter(|remembered| now < remembered.at + RETENTION);
        check_result(&step, id, acquire, remembered, verdict);
        if let Some((_, grant)) = step.new_grant() {
            ids_by_permit.insert(grant.permit, id);
            granted.insert(id, RememberedGrant { acquire, grant, at: now, step });
        }
    }
}

/// Checks that a remembered id is replayed or rejected, and that any other id is decided anew.
fn check_result(
    step: &Step,
    id: &RequestId,
    acquire: &Acquire,
    remembered: Option<&RememberedGrant>,
    verdict: &mut Verdict,
) {
    let is_valid = match (remembered, step.result) {
        (Some(remembered), answer) if remembered.acquire == acquire => {
            verdict.count("S5 replays in the log", 1);
            matches!(answer, Ok(CommandOutcome::Granted(grant)) if is_replay_of(grant, remembered.grant))
        }
        (Some(_), answer) => {
            verdict.count("S5 ids with another body in the log", 1);
            *answer == Err(CommandError::RequestIdReused)
        }
        (None, Ok(CommandOutcome::Granted(grant))) => !grant.replayed,
        (None, answer) => *answer != Err(CommandError::RequestIdReused),
    };
    if !is_valid {
        let before = remembered.map(|remembered| remembered.step.to_string());
        let message = format!("request id {id} is not answered as it was before");
        verdict.add_violation("S5", message, before.into_iter().chain([step.to_string()]).collect());
    }
}

fn is_replay_of(grant: &Grant, original: &Grant) -> bool {
    grant.replayed && grant.permit == original.permit && grant.slots == original.slots
}

/// Compares the grants that clients received for one request id. Skips ids that may have been freed, because
/// an attempt got no reply or a permit was released as not sent.
fn check_replies(history: &History, verdict: &mut Verdict) {
    let operations = history.operations();
    let mut attempts = BTreeMap::<&RequestId, Vec<(&Acquire, &Operation)>>::new();
    for operation in &operations {
        if let Command::Acquire(acquire) = &operation.call.command
            && let Some(id) = &acquire.request_id
        {
            attempts.entry(id).or_default().push((acquire, operation));
        }
    }
    let unsent: Vec<_> = operations.iter().filter_map(|operation| released_as_unsent(operation)).collect();
    // In real time, the retention ends early if the clocks run fast.
    let retention = shortest_real_time(RETENTION, history.drift_ppm);
    for (id, attempts) in attempts {
        // An undelivered grant is given back, which frees its id.
        if attempts.iter().any(|(_, operation)| operation.answer().is_none()) {
            continue;
        }

        // Compare every pair of grants for this id.
        let grants = received_grants(&attempts);
        for (position, first) in grants.iter().enumerate() {
            for second in &grants[position + 1..] {
                verdict.count("S5 tries of one id", 1);
                let is_recent = second.replied_at.0 < first.operation.invoked_at.0 + retention.0;
                let differs = first.permit != second.permit || first.body != second.body;
                let may_be_freed = unsent.contains(&first.permit) || unsent.contains(&second.permit);
                if is_recent && differs && !may_be_freed {
                    let message = format!("request id {id} was granted twice");
                    let evidence = vec![format!("{:?}", first.operation), format!("{:?}", second.operation)];
                    verdict.add_violation("S5", message, evidence);
                }
            }
        }
    }
}

/// An attempt whose client received a permit.
struct ReceivedGrant<'a> {
    body: &'a Acquire,
    operation: &'a Operation<'a>,
    replied_at: Nanos,
    permit: PermitId,
}

fn received_grants<'a>(attempts: &[(&'a Acquire, &'a Operation<'a>)]) -> Vec<ReceivedGrant<'a>> {
    let mut grants = Vec::new();
    for &(body, operation) in attempts {
        if let Some((replied_at, Ok(CommandOutcome::Granted(grant)))) = operation.answer() {
            grants.push(ReceivedGrant { body, operation, replied_at, permit: grant.permit });
        }
    }
    grants
}

fn released_as_unsent(operation: &Operation) -> Option<PermitId> {
    match &operation.call.command {
        Command::Release(release) if release.outcome == tollgate_limiter::CallOutcome::NotSent => {
            Some(release.permit)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{CallOutcome, CommandResult};

    use super::{super::history_builder::*, *};

    #[test]
    fn a_request_id_replays_its_grant_until_it_is_freed_or_expires() {
        let mut run = HistoryBuilder::new(resource_with_slots(9));
        run.logged_call_ms(0..1, acquire("a"), permit_with_slot(1, 0));
        run.logged_call_ms(2..3, acquire("a"), replayed(permit_with_slot(1, 0)));
        run.logged_call_ms(4..5, acquire_with_cost("a", 2), Err(CommandError::RequestIdReused));

        // Releasing the permit as not sent frees the id.
        run.log_at_ms(6, release_with_outcome(1, CallOutcome::NotSent, None), released());
        run.log_at_ms(7, acquire("a"), permit_with_slot(2, 0));

        // The id is forgotten after 600 s.
        run.log_at_ms(700_000, acquire("a"), permit_with_slot(3, 0));
        run.passes(check);
    }

    #[test]
    fn request_ids_and_permits_must_map_one_to_one() {
        for (later, answer) in [
            (acquire("a"), permit_with_slot(2, 1)),
            (acquire("a"), replayed(permit_with_slot(2, 1))),
            (acquire_with_cost("a", 2), permit_with_slot(2, 1)),
            (acquire("b"), replayed(permit_with_slot(1, 0))),
            (acquire("b"), Err(CommandError::RequestIdReused)),
        ] {
            let mut run = HistoryBuilder::new(resource_with_slots(9));
            run.log_at_ms(0, acquire("a"), permit_with_slot(1, 0));
            run.log_at_ms(2, later, answer);
            run.violates("S5", check);
        }
    }

    #[test]
    fn two_permits_for_one_request_id_are_detected_from_client_responses_alone() {
        let retry_answered_with = |second: CommandResult| {
            let mut run = HistoryBuilder::new(resource_with_slots(9));
            run.unlogged_call_ms(0..1, acquire("a"), permit_with_slot(1, 0));
            run.unlogged_call_ms(2..3, acquire("a"), second);
            run
        };
        retry_answered_with(replayed(permit_with_slot(1, 0))).passes(check);
        retry_answered_with(permit_with_slot(2, 1)).violates("S5", check);
    }
}
