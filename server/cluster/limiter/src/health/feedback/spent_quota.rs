//! Pauses calls when a successful response says that no quota is left, as with `RateLimit-Remaining: 0`. This
//! avoids a 429 for the next call. It applies to vendors without a preset (a built-in description of the
//! vendor's limits and headers).
//!
//! The pause covers only the call's operation or endpoint, because standard headers do not say which calls
//! their quota counts. After the pause, calls resume at the full rate at once, because the vendor has refused
//! nothing.

use crate::{
    call::ReportedCall,
    health::restrictions::scope::StatedWait,
    limits::Counters,
    model::{CallScope, LogVersion, Nanos, SpentQuota, Stamp, VendorAnswer},
    permits::Permit,
    resource::ResourceState,
};

/// Vendors round the time until a reset up to whole seconds.
const ROUNDING: Nanos = Nanos::from_secs(1);

/// Pauses calls like `call` until the quota resets, if the response says that the quota is used up.
pub(crate) fn apply(state: &mut ResourceState, call: &ReportedCall, answer: &VendorAnswer, now: Stamp) {
    let Some((spent, permit)) = answer.spent.zip(call.stored_permit) else { return };
    let settings = &state.effective.feedback;
    // Skip the pause if the resource does not trust the vendor's numbers, if an operator has redefined or
    // resumed it since the grant, or if one of its limits already tracks this quota.
    if settings.trusted_percent == 0
        || !call.is_after_resource_change(state)
        || is_tracked(state, permit, spent, now)
    {
        return;
    }
    let until = now.cluster + spent.resets_in.min(settings.longest_wait);
    let calls = CallScope {
        operation: call.caller.operation_or_endpoint().clone(),
        ..CallScope::of_key(call.key.clone())
    };
    let has_operation_or_endpoint = calls.is_narrow();
    if has_operation_or_endpoint && call.log_version >= LogVersion::CONTROLLER_RESTRICTS {
        let wait = StatedWait { until, reason: answer.reason.clone(), ramp: None };
        state.restrictions.impose_wait(&calls, wait, now.cluster);
    } else if has_operation_or_endpoint {
        // Log versions before 6 store the same pause in a different table.
        state.legacy_refused.pause(&calls, until, &answer.reason, now.cluster);
    } else {
        // Nothing narrower is known about the call, so pause its whole API key.
        state.availability.pause_for_vendor(call.key, until, &answer.reason);
    }
}

/// Whether one of the call's limits seems to track the vendor's quota. Such a limit is no larger than the
/// quota, takes at least as long to refill, and is at least 90% used. Its counter shows more exactly than the
/// vendor's header when the next call fits, so a pause would only lose time.
fn is_tracked(state: &ResourceState, permit: &Permit, spent: SpentQuota, now: Stamp) -> bool {
    for debited in &permit.debits {
        let Some(limit_index) = state.position(debited.limit) else { continue };
        let limit = &state.effective.limits[limit_index];
        let Counters::Rate(counters) = &state.limits[limit_index].counters else { continue };
        let Some(counter) = counters.get(&debited.scope_value) else { continue };

        let amount = limit.kind.amount();
        let is_no_larger = spent.amount.is_none_or(|stated| amount <= stated);
        let lasts_as_long = limit
            .kind
            .full_refill_time()
            .is_some_and(|refill_time| spent.resets_in <= refill_time + ROUNDING);
        let nearly_all = amount - amount / 10;
        // A shadow limit would not stop the next call.
        if !limit.shadow
            && is_no_larger
            && lasts_as_long
            && counter.used(state.counter_params(limit_index), now) >= nearly_all
        {
            return true;
        }
    }
    false
}
