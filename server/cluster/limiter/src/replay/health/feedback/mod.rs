//! How the limiter reacted to failed calls before [`LogVersion::CONTROLLER_RESTRICTS`]. Nodes need this code
//! only to apply older log entries, so its behaviour must not change.

mod broken_action;
mod refusal;

use crate::{
    apply::Events,
    call::{CallLabels, ReportedCall},
    health::{
        Health,
        conditions::EndedCall,
        feedback::{circuits::may_suspend_key, spent_quota},
    },
    limits::{Limits, replay::adapt_slots},
    model::{CallOutcome, ClusterTime, LogVersion, Stamp},
    permits::OpenCalls,
};

/// Applies a call's outcome and the vendor's response. Returns whether they are a new refusal.
pub(crate) fn apply_feedback(
    health: &mut Health,
    limits: &mut Limits,
    open_calls: OpenCalls,
    call: &ReportedCall,
    events: &mut Events,
    now: Stamp,
) -> bool {
    let call = &ReportedCall { outcome: record_and_classify_outcome(health, call, now.cluster), ..*call };
    // Record the attempt, to find out whether an earlier attempt of the same call has failed too.
    let id = call.id.filter(|_| call.log_version >= LogVersion::RETRIES_COUNT_ONCE && !call.was_reported);
    let is_retry = id.is_some_and(|id| {
        health.conditions.note_try(id, call.permit, call.outcome, call.newest_permit, now.cluster)
    });

    // Pass the outcome to the circuit breakers, unless an earlier report has done so.
    if !call.was_reported {
        let suspends_key = call.answer.is_some_and(|answer| answer.rejects_key)
            && may_suspend_key(health, limits, call, now);
        let ended = EndedCall {
            action: call.caller.operation_or_endpoint(),
            permit: call.permit,
            outcome: call.outcome,
            took: None,
            is_retry,
            suspends_key,
            open_calls: None,
        };
        events.circuit_changes.extend(health.conditions.record_outcome(
            limits.definition(),
            call.key,
            ended,
            call.log_version,
            call.newest_permit,
            now.cluster,
        ));
        // Delay an operation or endpoint that keeps failing, if other calls need its limit.
        broken_action::pause(health, limits, call, now);
    }

    // `answer` is `None` for releases that an older Tollgate version logged, because that version did not
    // record vendors' responses.
    let Some(answer) = call.answer else { return false };
    let is_load_shedding =
        call.outcome == CallOutcome::ServerError && answer.status == 503 && answer.wait.is_some();
    let is_new_refusal = (call.outcome == CallOutcome::Throttled || is_load_shedding)
        && !call.was_reported
        && limits.is_after_operator_change(call)
        && call.log_version >= LogVersion::REFUSALS_REDUCE_SLOTS;
    let has_lowered_slots = is_new_refusal
        && call.stored_permit.is_some_and(|permit| {
            let is_paced = health.conditions.is_backing_off(&permit.key, now.cluster)
                || health
                    .legacy_refused
                    .is_backing_off(&CallLabels::from_permit(permit).scope(), now.cluster);
            adapt_slots::record_refusal(limits, open_calls, call, answer, is_retry, is_paced, now)
        });
    refusal::apply(health, limits, call, answer, is_retry, has_lowered_slots, now);
    limits.adopt_figures(call, answer, now);
    if call.log_version >= LogVersion::SPENT_QUOTAS_PAUSE {
        spent_quota::apply(health, limits, call, answer, now);
    }
    is_new_refusal
}

/// Records successes and 503s, and returns the outcome that circuit breakers and reduced rates count. That is
/// the reported outcome, except that a 503 between successes becomes `Throttled`: the vendor is shedding
/// load, and is not down.
fn record_and_classify_outcome(health: &mut Health, call: &ReportedCall, now: ClusterTime) -> CallOutcome {
    if call.log_version < LogVersion::INTERMITTENT_503_IS_THROTTLING {
        return call.outcome;
    }
    let is_bare_503 = call.answer.is_some_and(|answer| answer.status == 503 && answer.wait.is_none());
    match call.outcome {
        CallOutcome::Ok => health.conditions.note_served(call.permit, now),
        // `note_unavailable` records the 503, and returns whether it counts as a refusal.
        CallOutcome::ServerError
            if is_bare_503
                && !call.was_reported
                && health.conditions.note_unavailable(call.newest_permit, now) =>
        {
            return CallOutcome::Throttled;
        }
        _ => {}
    }
    call.outcome
}
