//! Pauses calls for the time that a vendor's response states, as in `Retry-After`, and blocks the limits that
//! the response names as exhausted.
//!
//! Such instructions take effect at once. Guesses are left to the controller, which analyses failures on the
//! Raft leader: it decides whether more calls are affected, and how to react to a refusal without
//! instructions.

use super::{
    failure_scope::{self, FailureScope},
    vendor_block::{self, BlockResult},
};
use crate::{
    call::ReportedCall,
    health::{Health, restrictions::scope::StatedWait},
    limits::Limits,
    model::{CallScope, ClusterTime, Label, Stamp, VendorAnswer},
};

/// Applies the wait and the exhausted limits in `answer`. `is_retry` means that an earlier attempt of the
/// call has failed too.
pub(crate) fn apply(
    health: &mut Health,
    limits: &mut Limits,
    call: &ReportedCall,
    answer: &VendorAnswer,
    is_retry: bool,
    now: Stamp,
) {
    // Ignore calls that were granted before an operator last redefined or resumed the resource, or resumed
    // the key.
    if !health.is_after_operator_change(limits, call) {
        return;
    }
    // Do not block a limit that is exhausted for only one LLM model, because calls to other models can still
    // succeed.
    let names_limits = !answer.exhausted.is_empty() && !failure_scope::is_of_one_model(call, answer);
    let Some(wait) = failure_scope::wait_of_other_calls(limits, call, answer) else {
        if names_limits {
            block_until_room(health, limits, call, answer, now);
        }
        return;
    };

    // Stop as few calls as possible: the named limits, or else a group of calls, or else the whole key.
    if names_limits {
        let result = vendor_block::block_exhausted(limits, call, answer, wait, now);
        if result == BlockResult::Blocked {
            return;
        }
    }
    let scope = FailureScope::of(limits, call, answer);
    let calls_to_pause = scope.calls_to_pause(call);

    // The wait may concern just this call, such as a write to one locked record. Assume so if the controller
    // has found that for such calls. Also assume it for a retry, whose first attempt has already paused the
    // other calls.
    let may_concern_only_this_call =
        is_retry || health.restrictions.has_own_waits(&calls_to_pause, now.cluster);
    // A scope is stated if the vendor or the limits say that the failure concerns its whole group of calls.
    let is_known_to_concern_others = names_limits || scope.is_stated;
    if may_concern_only_this_call && !is_known_to_concern_others && answer.caller_waits {
        // The caller delays its retry by itself, so nothing needs to be paused.
        return;
    }
    // Pause the calls, and plan a ramp: a gradual return to the full rate after the pause.
    let until = now.cluster + wait;
    let rates = failure_scope::normal_rates(limits.definition(), call, &calls_to_pause);
    let ramp = rates.ramp_after_pause(until, now.cluster);
    let wait = StatedWait { until, reason: answer.reason.clone(), ramp };
    let is_group_paused = try_pause_group(health, &calls_to_pause, wait, now.cluster);
    // A guessed wait never pauses the whole key.
    if !is_group_paused && answer.wait.is_some() {
        pause_key(health, limits, call, until, &answer.reason, now.cluster);
    }
}

/// Blocks the limits that the response names until they have room. If that stops all calls of a key, also
/// schedules the key's gradual return to the full rate.
fn block_until_room(
    health: &mut Health,
    limits: &mut Limits,
    call: &ReportedCall,
    answer: &VendorAnswer,
    now: Stamp,
) {
    let blocked = vendor_block::block_until_room(limits, call, answer, now);
    for (key, until) in blocked.fully_blocked_keys {
        health.conditions.ramp_up_after_pause(
            limits.definition(),
            &key,
            until,
            call.log_version,
            now.cluster,
        );
    }
}

/// Pauses a subset of a key's calls, such as one operation. Returns `false` if the whole key must be paused
/// instead, because `calls` covers the whole key or because no more groups can be stored.
fn try_pause_group(health: &mut Health, calls: &CallScope, wait: StatedWait, now: ClusterTime) -> bool {
    calls.is_narrow() && health.restrictions.impose_wait(calls, wait, now)
}

/// Pauses all calls with the call's API key, and schedules the gradual return to the full rate.
fn pause_key(
    health: &mut Health,
    limits: &Limits,
    call: &ReportedCall,
    until: ClusterTime,
    reason: &Label,
    now: ClusterTime,
) {
    health.availability.pause_for_vendor(call.key, until, reason);
    health.conditions.ramp_up_after_pause(limits.definition(), call.key, until, call.log_version, now);
}
