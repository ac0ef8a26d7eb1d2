//! Updates circuit breakers, pauses and limits from the outcome of a call and the vendor's response.
//!
//! Releases and reports both end here. For example, a 429 with `Retry-After: 30` is passed to the circuit
//! breakers, pauses similar calls for 30 seconds, and becomes an event for the leader's controller.

pub(crate) mod call_events;
pub(super) mod circuits;
pub(super) mod failure_scope;
pub(super) mod spent_quota;
mod stated_wait;
pub(super) mod vendor_block;

use super::replay;
use crate::{
    call::ReportedCall,
    limits::{
        arrival,
        vendor::{figures, probes},
    },
    model::{CallOutcome, CircuitChange, LogVersion, PermitId, Retries, Stamp, VendorAnswer},
    permits::{LastEntry, Permits},
    resource::ResourceState,
};

/// The consequences of an outcome that the command must pass on.
pub(crate) struct Effects {
    /// Whether the client may retry the call.
    pub retries: Retries,
    pub circuit_changes: Vec<CircuitChange>,
}

/// Decides on a retry, updates the resource, and records the controller's event in `last_entry`.
pub(crate) fn apply(
    state: &mut ResourceState,
    permits: &Permits,
    call: &ReportedCall,
    answer: Option<&VendorAnswer>,
    newest_permit: PermitId,
    last_entry: &mut LastEntry,
    now: Stamp,
) -> Effects {
    let retries = allow_retry(state, call, now);
    let circuit_changes = update_resource(state, permits, call, answer, newest_permit, now);
    last_entry.call_events.extend(call_events::ended(state, call, answer, now));
    Effects { retries, circuit_changes }
}

/// Applies a call's outcome and the vendor's response to the resource, which affects all its callers. Returns
/// the circuits that changed state. `newest_permit` is the last permit granted so far.
fn update_resource(
    state: &mut ResourceState,
    permits: &Permits,
    call: &ReportedCall,
    answer: Option<&VendorAnswer>,
    newest_permit: PermitId,
    now: Stamp,
) -> Vec<CircuitChange> {
    // The permit's counters need to know whether the call has reached the vendor.
    if let Some(permit) = call.stored_permit {
        arrival::note_reported(state, permit);
        if call.outcome == CallOutcome::Ok {
            arrival::note_served(state, permit, call.arrived_within, call.log_version, now);
        }
    }
    let is_about_one_key = !call.key.is_empty();
    let key_was_removed = is_about_one_key && !state.effective.keys.contains(call.key);
    if key_was_removed {
        return Vec::new();
    }
    if call.log_version < LogVersion::CONTROLLER_RESTRICTS {
        // In these log versions, the limiter itself inferred pauses and reduced rates from failures.
        return replay::feedback::apply_feedback(state, permits, call, answer, newest_permit, now);
    }
    let mut circuit_changes = Vec::new();
    let is_retry = record_attempt(state, call, newest_permit, now);
    // An outcome can be reported more than once, but counts only the first time.
    if !call.was_reported {
        circuit_changes =
            circuits::record_outcome(state, permits, call, answer, is_retry, newest_permit, now);
        // The slot of an unanswered call is freed after an estimated time. A refusal may mean that this
        // estimate is too short.
        let held_slots = call.stored_permit.is_some_and(|permit| !permit.slots.is_empty());
        if call.outcome == CallOutcome::Throttled && held_slots {
            state.durations.record_refusal(now.cluster);
        }
    }
    if let Some(answer) = answer {
        stated_wait::apply(state, call, answer, is_retry, now);
        figures::apply(state, call, answer, now);
        spent_quota::apply(state, call, answer, now);
    }
    // A probe is a call that tests whether programs outside Tollgate still exhaust a limit. This must follow
    // the vendor's figures.
    probes::end_probe(state, call, now);
    circuit_changes
}

/// Records the outcome of this attempt of a call. Returns whether to treat it as a retry that has failed too.
fn record_attempt(
    state: &mut ResourceState,
    call: &ReportedCall,
    newest_permit: PermitId,
    now: Stamp,
) -> bool {
    // Without an id, the attempts of a call cannot be linked.
    let Some(id) = call.id else { return false };
    // Treat a duplicate report like a retry. The first report has already paused other calls if necessary,
    // and the duplicate must not pause them again.
    if call.was_reported {
        return true;
    }
    let is_retry = state.conditions.note_try(id, call.permit, call.outcome, newest_permit, now.cluster);
    if call.outcome == CallOutcome::Throttled
        && !call.key.is_empty()
        && call.log_version >= LogVersion::RETRIES_CHANGE_KEYS
    {
        state.conditions.failed_calls.note_refused_key(id, call.key);
    }
    is_retry
}

/// Decides whether a call may be retried after a server error or timeout, and spends the resource's retry
/// budget on it. The budget applies only to calls with an id, because a client sends an id only if it may
/// repeat the call.
fn allow_retry(state: &mut ResourceState, call: &ReportedCall, now: Stamp) -> Retries {
    let has_failed = matches!(call.outcome, CallOutcome::ServerError | CallOutcome::Timeout);
    if has_failed && call.id.is_some() && call.log_version >= LogVersion::RETRIES_HAVE_A_BUDGET {
        state.conditions.allow_retry(call.cost, call.was_reported, now.cluster)
    } else {
        Retries::Allowed
    }
}
