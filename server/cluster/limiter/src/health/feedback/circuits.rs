//! Passes the outcome of a call to the circuit breakers of its key and its resource.

use crate::{
    call::ReportedCall,
    health::{Gate, Health, conditions::EndedCall},
    limits::Limits,
    model::{CallOutcome, CircuitChange, LogVersion, Stamp},
    permits::OpenCalls,
};

/// Records the call's outcome in the circuit breakers, and returns the circuits that changed state.
/// `is_retry` means that an earlier attempt of this call has already failed.
pub(crate) fn record_outcome(
    health: &mut Health,
    limits: &Limits,
    open_calls: OpenCalls,
    call: &ReportedCall,
    is_retry: bool,
    now: Stamp,
) -> Vec<CircuitChange> {
    // A key that the vendor has rejected may *rest*: Tollgate stops choosing it for a while.
    let suspends_key =
        call.answer.is_some_and(|answer| answer.rejects_key) && may_suspend_key(health, limits, call, now);
    // Treat a 503 as throttling if the vendor is already known to limit these calls. Some servers, such as
    // nginx, enforce their rate limits with 503, which is then no sign of an outage.
    let is_503 =
        call.outcome == CallOutcome::ServerError && call.answer.is_some_and(|answer| answer.status == 503);
    let is_refusal = is_503 && has_lower_limit(health, limits, call, now);

    let took = match call.stored_permit {
        Some(permit) if call.log_version >= LogVersion::SLOW_PROBES_OVERLAP => {
            Some(now.cluster.since(permit.granted_at))
        }
        _ => None,
    };
    let ended = EndedCall {
        action: call.caller.endpoint_or_operation(),
        permit: call.permit,
        outcome: if is_refusal { CallOutcome::Throttled } else { call.outcome },
        took,
        is_retry,
        suspends_key,
        open_calls: Some(open_calls),
    };
    health.conditions.record_outcome(
        limits.definition(),
        call.key,
        ended,
        call.log_version,
        call.newest_permit,
        now.cluster,
    )
}

/// Whether the call's concurrency or rate is currently reduced. The controller, which analyses failed calls
/// on the Raft leader, reduces them when the vendor accepts less than the resource's definition allows.
fn has_lower_limit(health: &Health, limits: &Limits, call: &ReportedCall, now: Stamp) -> bool {
    call.stored_permit.is_some_and(|permit| limits.has_reduced_slots(permit, now.cluster))
        || health.restrictions.has_reduced_rate(&call.caller.scope_with_endpoint(), now.cluster)
}

/// Whether Tollgate may temporarily stop choosing a key that the vendor rejected. It may not if the request
/// named the key, because that caller may have sent its own credential. Nor may it for the last usable key:
/// callers should then see the vendor's error instead of waiting.
pub(crate) fn may_suspend_key(health: &Health, limits: &Limits, call: &ReportedCall, now: Stamp) -> bool {
    let has_another_usable_key = limits.definition().keys.iter().any(|key| {
        key != call.key
            && !health.conditions.is_key_circuit_tripped(limits.definition(), key, now.cluster)
            && health.availability.gate(key, now.cluster) == Gate::Open
    });
    let is_chosen_by_tollgate = call.stored_permit.is_some_and(|permit| permit.chose_key);
    is_chosen_by_tollgate && has_another_usable_key
}
