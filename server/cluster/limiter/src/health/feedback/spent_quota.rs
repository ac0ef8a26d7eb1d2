//! Pauses calls when a successful response says that no quota is left, as with `RateLimit-Remaining: 0`. This
//! avoids a 429 for the next call. It applies to vendors without a preset (a built-in description of the
//! vendor's limits and headers).
//!
//! The pause covers only the call's operation or endpoint, because standard headers do not say which calls
//! their quota counts. After the pause, calls resume at the full rate at once, because the vendor has refused
//! nothing.

use crate::{
    call::ReportedCall,
    health::{Health, restrictions::scope::StatedWait},
    limits::Limits,
    model::{CallScope, LogVersion, Stamp, VendorAnswer},
};

/// Pauses calls like `call` until the quota resets, if the response says that the quota is used up.
pub(crate) fn apply(
    health: &mut Health,
    limits: &Limits,
    call: &ReportedCall,
    answer: &VendorAnswer,
    now: Stamp,
) {
    let Some((spent, permit)) = answer.spent.zip(call.stored_permit) else { return };
    let settings = &limits.definition().feedback;
    // Skip the pause if the resource does not trust the vendor's numbers, if an operator has redefined or
    // resumed it since the grant, or if one of its limits already tracks this quota.
    if settings.trusted_percent == 0
        || !limits.is_after_operator_change(call)
        || limits.tracks_quota(permit, spent, now)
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
        health.restrictions.impose_wait(&calls, wait, now.cluster);
    } else if has_operation_or_endpoint {
        // Log versions before 6 store the same pause in a different table.
        health.legacy_refused.pause(&calls, until, &answer.reason, now.cluster);
    } else {
        // Nothing narrower is known about the call, so pause its whole API key.
        health.availability.pause_for_vendor(call.key, until, &answer.reason);
    }
}
