//! How the limiter reacted to failed calls before [`LogVersion::CONTROLLER_RESTRICTS`]. Nodes need this code
//! only to apply older log entries, so its behaviour must not change.

mod broken_action;
mod refusal;

use crate::{
    call::ReportedCall,
    health::{
        conditions::EndedCall,
        feedback::{circuits::may_suspend_key, spent_quota},
    },
    limits::{replay::adapt_slots, vendor::figures},
    model::{CallOutcome, CircuitChange, ClusterTime, LogVersion, PermitId, Stamp, VendorAnswer},
    permits::Permits,
    resource::ResourceState,
};

/// Applies a call's outcome and the vendor's response to the resource. Returns the circuits that changed
/// state. `newest_permit` is the last permit granted so far.
pub(crate) fn apply_feedback(
    state: &mut ResourceState,
    permits: &Permits,
    call: &ReportedCall,
    answer: Option<&VendorAnswer>,
    newest_permit: PermitId,
    now: Stamp,
) -> Vec<CircuitChange> {
    let call = &ReportedCall {
        outcome: record_and_classify_outcome(state, call, answer, newest_permit, now.cluster),
        ..*call
    };
    // Record the attempt, to find out whether an earlier attempt of the same call has failed too.
    let id = call.id.filter(|_| call.log_version >= LogVersion::RETRIES_COUNT_ONCE && !call.was_reported);
    let is_retry = id.is_some_and(|id| {
        state.conditions.note_try(id, call.permit, call.outcome, newest_permit, now.cluster)
    });
    // Pass the outcome to the circuit breakers, unless an earlier report has done so.
    let mut circuit_changes = Vec::new();
    if !call.was_reported {
        let suspends_key =
            answer.is_some_and(|answer| answer.rejects_key) && may_suspend_key(state, call, now);
        let ended = EndedCall {
            action: call.caller.operation_or_endpoint(),
            permit: call.permit,
            outcome: call.outcome,
            took: None,
            is_retry,
            suspends_key,
            open_calls: None,
        };
        circuit_changes = state.conditions.record_outcome(
            &state.effective,
            call.key,
            ended,
            call.log_version,
            newest_permit,
            now.cluster,
        );
        // Delay an operation or endpoint that keeps failing, if other calls need its limit.
        broken_action::pause(state, call, now);
    }
    // `answer` is `None` for releases that an older Tollgate version logged, because that version did not
    // record vendors' responses.
    if let Some(answer) = answer {
        let has_lowered_slots = adapt_slots::record_refusal(state, permits, call, answer, is_retry, now);
        refusal::apply(state, call, answer, is_retry, has_lowered_slots, newest_permit, now);
        figures::apply(state, call, answer, now);
        if call.log_version >= LogVersion::SPENT_QUOTAS_PAUSE {
            spent_quota::apply(state, call, answer, now);
        }
    }
    circuit_changes
}

/// Records successes and 503s, and returns the outcome that circuit breakers and reduced rates count. That is
/// the reported outcome, except that a 503 between successes becomes `Throttled`: the vendor is shedding
/// load, and is not down.
fn record_and_classify_outcome(
    state: &mut ResourceState,
    call: &ReportedCall,
    answer: Option<&VendorAnswer>,
    newest_permit: PermitId,
    now: ClusterTime,
) -> CallOutcome {
    if call.log_version < LogVersion::INTERMITTENT_503_IS_THROTTLING {
        return call.outcome;
    }
    let is_bare_503 = answer.is_some_and(|answer| answer.status == 503 && answer.wait.is_none());
    match call.outcome {
        CallOutcome::Ok => state.conditions.note_served(call.permit, now),
        // `note_unavailable` records the 503, and returns whether it counts as a refusal.
        CallOutcome::ServerError
            if is_bare_503 && !call.was_reported && state.conditions.note_unavailable(newest_permit, now) =>
        {
            return CallOutcome::Throttled;
        }
        _ => {}
    }
    call.outcome
}
