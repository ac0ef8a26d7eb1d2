//! Passes the outcome of a call to the circuit breakers of its key and its resource.
//!
//! `outcome.rs` calls this module when a client reports how its call to the vendor
//! ended.

use crate::{
    call::ReportedCall,
    health::{circuit::evidence::OpenCalls, conditions::EndedCall, gate::Gate},
    model::{CallOutcome, CircuitChange, LogVersion, PermitId, Stamp, VendorAnswer},
    permits::Permits,
    resource::ResourceState,
};

/// Records the call's outcome in the circuit breakers, and returns the circuits that changed state.
/// `is_retry` means that an earlier attempt of this call has already failed. `newest_permit` is the most
/// recently granted permit.
pub(crate) fn record_outcome(
    state: &mut ResourceState,
    permits: &Permits,
    call: &ReportedCall,
    answer: Option<&VendorAnswer>,
    is_retry: bool,
    newest_permit: PermitId,
    now: Stamp,
) -> Vec<CircuitChange> {
    // A key that the vendor has rejected may *rest*: Tollgate stops choosing it for a while.
    let suspends_key = answer.is_some_and(|answer| answer.rejects_key) && may_suspend_key(state, call, now);
    // Treat a 503 as throttling if the vendor is already known to limit these calls. Some servers, such as
    // nginx, enforce their rate limits with 503, which is then no sign of an outage.
    let is_503 =
        call.outcome == CallOutcome::ServerError && answer.is_some_and(|answer| answer.status == 503);
    let is_refusal = is_503 && has_lower_limit(state, call, now);
    let ResourceState { effective: definition, conditions, leased, settleable, .. } = state;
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
        open_calls: Some(OpenCalls { leased, settleable, permits }),
    };
    conditions.record_outcome(definition, call.key, ended, call.log_version, newest_permit, now.cluster)
}

/// Whether the call's concurrency or rate is currently reduced. The controller, which analyses failed calls
/// on the Raft leader, reduces them when the vendor accepts less than the resource's definition allows.
fn has_lower_limit(state: &ResourceState, call: &ReportedCall, now: Stamp) -> bool {
    if let Some(permit) = call.stored_permit {
        // Check each concurrency limit in which the permit holds a slot.
        for slot in &permit.slots {
            let Some(limit_index) = state.position(slot.limit) else { continue };
            let has_fewer_slots =
                state.limits[limit_index].restricted_slots.get(&slot.scope_value, now.cluster).is_some();
            if has_fewer_slots {
                return true;
            }
        }
    }
    state.restrictions.has_reduced_rate(&call.caller.scope_with_endpoint(), now.cluster)
}

/// Whether Tollgate may temporarily stop choosing a key that the vendor rejected. It may not if the request
/// named the key, because that caller may have sent its own credential. Nor may it for the last usable key:
/// callers should then see the vendor's error instead of waiting.
pub(crate) fn may_suspend_key(state: &ResourceState, call: &ReportedCall, now: Stamp) -> bool {
    let has_another_usable_key = state.effective.keys.iter().any(|key| {
        key != call.key
            && !state.conditions.is_key_circuit_tripped(&state.effective, key, now.cluster)
            && state.availability.gate(key, now.cluster) == Gate::Open
    });
    let is_chosen_by_tollgate = call.stored_permit.is_some_and(|permit| permit.chose_key);
    is_chosen_by_tollgate && has_another_usable_key
}
