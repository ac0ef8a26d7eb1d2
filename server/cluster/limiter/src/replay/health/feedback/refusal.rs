//! Decides which calls must wait after the vendor has refused a call, and for how long. Only the replay of
//! log entries from before [`LogVersion::CONTROLLER_RESTRICTS`] uses this.
//!
//! The vendor's response determines the scope (the group of calls that must wait) if it names limits, or if
//! the vendor's preset knows the scope. Otherwise the limits that apply to the call determine it: if all of
//! them count only some calls, the vendor's limit is assumed to do so too. Failing that, the refusal starts
//! with the narrowest scope, the call's operation or endpoint. It widens to the whole key when the vendor
//! refuses a second operation or endpoint.

use std::borrow::Cow;

use crate::{
    call::ReportedCall,
    health::{
        Health,
        feedback::{
            failure_scope::{applies_to_call, normal_rates, shared_labels},
            vendor_block::{self, BlockResult},
        },
        replay::pacer::{Refusal, RefusalWait},
    },
    limits::Limits,
    model::{CallLabel, CallOutcome, CallScope, Label, Limit, LogVersion, Nanos, Stamp, VendorAnswer},
};

/// The group of calls that must wait after the vendor refused a call, such as all calls of one operation. It
/// is used only if the refusal does not affect all calls with the same key.
struct RefusalScope {
    calls: CallScope,
    /// True if the group is only a guess. Neither the vendor's response nor the limits confirm it, so the
    /// vendor may in fact be refusing all calls with this key.
    is_inferred: bool,
    /// Whether all calls of the key are paused if the vendor also refuses a second operation or endpoint.
    /// False if the vendor limits each LLM model separately, because refusals for two models say nothing
    /// about a third.
    may_widen: bool,
}

/// Applies the wait that the vendor's response asks for, and backs off if the response is a refusal.
/// `has_lowered_slots` means that the refusal has already lowered the usable slots, so the rate stays as it
/// is.
pub(crate) fn apply(
    health: &mut Health,
    limits: &mut Limits,
    call: &ReportedCall,
    answer: &VendorAnswer,
    is_retry: bool,
    has_lowered_slots: bool,
    now: Stamp,
) {
    let answer = &*without_limits_of_model(call, answer);
    // False if an operator has defined or resumed the resource since the call got its permit.
    let is_after_resource_change = limits.is_after_operator_change(call);
    let wait = answer.wait.map(|wait| wait.min(limits.definition().feedback.longest_wait));
    if has_lowered_slots && wait.is_none() {
        return;
    }
    let scope = refusal_scope(limits, call, answer);

    // First, block the limits that the response names. With a stated wait, that may be enough.
    let block_result = wait
        .filter(|_| is_after_resource_change)
        .map(|wait| vendor_block::block_exhausted(limits, call, answer, wait, now));
    if block_result == Some(BlockResult::Blocked) {
        return;
    }
    let blocked = match wait {
        Some(_) => Default::default(),
        None => vendor_block::block_until_room(limits, call, answer, now),
    };
    let mut refusal = Refusal {
        permit: call.permit,
        granted_at: call.stored_permit.map(|permit| permit.granted_at),
        cost: call.cost,
        wait: match wait {
            Some(wait) => RefusalWait::Stated(wait),
            // The vendor gave no retry time, but named exhausted limits that cover only some calls. Those
            // limits are now blocked until they have room again, so no further pause is needed.
            None if blocked.needs_no_wider_pause => RefusalWait::ByLimit,
            None => RefusalWait::Unstated,
        },
        is_retry,
        call: call.id,
        was_reported: call.was_reported || has_lowered_slots,
    };

    // Second, pause the group of calls. `wait_for_key` is `None` if the rest of the key is not affected.
    let has_new_information = is_after_resource_change && (!call.was_reported || wait.is_some());
    let wait_for_key = match scope {
        Some(_) if !has_new_information => None,
        Some(scope) => pause_group(health, limits, call, &scope, refusal, &answer.reason, now),
        None => Some(refusal.wait),
    };

    // Third, slow down or pause the whole key. `ramp_up_after_pause` schedules the return to the full rate
    // after a pause.
    let definition = limits.definition();
    let Health { availability, conditions, .. } = health;
    let mut key_paused_until = None;
    if let Some(wait) = wait_for_key {
        // `NoRoom` means that the limit could not store another block.
        refusal.wait = if block_result == Some(BlockResult::NoRoom) { RefusalWait::Unstated } else { wait };
        if call.outcome == CallOutcome::Throttled && !refusal.was_reported {
            let paused = conditions.record_refusal(
                definition,
                call.key,
                refusal,
                call.log_version,
                (call.newest_permit, now.cluster),
            );
            key_paused_until = paused.filter(|_| refusal.wait == RefusalWait::Unstated);
        }
        if let (RefusalWait::Stated(wait), Some(BlockResult::NeedsKeyPause)) = (wait, block_result) {
            key_paused_until = Some(now.cluster + wait);
        }
    }
    for (key, until) in &blocked.fully_blocked_keys {
        conditions.ramp_up_after_pause(definition, key, *until, call.log_version, now.cluster);
    }
    if let Some(until) = key_paused_until {
        availability.pause_for_vendor(call.key, until, &answer.reason);
        conditions.ramp_up_after_pause(definition, call.key, until, call.log_version, now.cluster);
    }
}

/// Drops the names of exhausted limits from a vendor's response that is about one LLM model. Those limits
/// still have room for other models, so they must not decide which calls wait.
fn without_limits_of_model<'a>(call: &ReportedCall, answer: &'a VendorAnswer) -> Cow<'a, VendorAnswer> {
    let concerns_one_model = call.log_version >= LogVersion::REFUSALS_PAUSE_ENDPOINT_FIRST
        && answer.is_per_model
        && !answer.exhausted.is_empty()
        && !call.caller.operation_or_endpoint().is_empty();
    match concerns_one_model {
        true => Cow::Owned(VendorAnswer { exhausted: Vec::new(), ..answer.clone() }),
        false => Cow::Borrowed(answer),
    }
}

/// The group of calls that must wait. `None` if the response concerns the whole key, or is no refusal.
fn refusal_scope(limits: &Limits, call: &ReportedCall, answer: &VendorAnswer) -> Option<RefusalScope> {
    // If a server error comes with a retry time, assume at first that only the failed operation or endpoint
    // must wait.
    if call.log_version >= LogVersion::REFUSALS_PAUSE_ENDPOINT_FIRST
        && call.outcome == CallOutcome::ServerError
        && answer.wait.is_some()
    {
        let calls = CallScope {
            operation: call.caller.operation_or_endpoint().clone(),
            ..CallScope::of_key(call.key.clone())
        };
        return calls.is_narrow().then_some(RefusalScope { calls, is_inferred: true, may_widen: true });
    }
    if call.log_version < LogVersion::REFUSALS_DELAY_ONLY_SIMILAR_CALLS
        || call.outcome != CallOutcome::Throttled
    {
        return None;
    }
    let definition = limits.definition();
    // Without a stored permit, the report may omit the call's operation, consumer or subject. Assume then
    // that a limit that depends on the missing value may apply to the call.
    let may_count = |limit: &&Limit| applies_to_call(limit, &call.caller, call.stored_permit.is_some());
    let enforced = || definition.limits.iter().filter(|limit| !limit.shadow);
    let applying = || enforced().filter(may_count);
    let named = || {
        let limits = answer.exhausted.iter().filter_map(|name| limits.enforced_position(name));
        limits.map(|at| &definition.limits[at]).filter(may_count)
    };
    // Find the labels that define the group: from the response if possible, and otherwise from the limits.
    let stated_labels =
        if named().next().is_some() { Some(shared_labels(named())) } else { answer.concerns.clone() };
    let labels_from_limits = || match applying().next() {
        Some(_) => shared_labels(applying()),
        None => shared_labels(enforced()),
    };
    let labels = stated_labels.clone().unwrap_or_else(labels_from_limits);
    let mut calls = CallScope::of_key(call.key.clone());
    for label in &labels {
        match label {
            CallLabel::Operation => calls.operation = call.caller.operation.clone(),
            CallLabel::Consumer => calls.consumer = call.caller.consumer.clone(),
            CallLabel::Subject => calls.subject = call.caller.subject.clone(),
        }
    }
    // If nothing identifies a group, guess that only this operation or endpoint is refused.
    let may_concern_one_operation =
        labels.contains(&CallLabel::Operation) || stated_labels.is_none() && !calls.is_narrow();
    let is_inferred = call.log_version >= LogVersion::REFUSALS_PAUSE_ENDPOINT_FIRST
        && may_concern_one_operation
        && !calls.is_narrow();
    if may_concern_one_operation && call.log_version >= LogVersion::REFUSALS_PAUSE_ENDPOINT_FIRST {
        calls.operation = call.caller.operation_or_endpoint().clone();
    }
    calls.is_narrow().then_some(RefusalScope {
        calls,
        is_inferred,
        may_widen: is_inferred && !answer.is_per_model,
    })
}

/// Pauses the group of calls that the vendor's refusal applies to, such as the calls of one operation.
/// Returns a wait if all calls with this key must pause: either the vendor has also refused another operation
/// or endpoint, or the table of paused groups is full.
fn pause_group(
    health: &mut Health,
    limits: &Limits,
    call: &ReportedCall,
    RefusalScope { calls, is_inferred, may_widen }: &RefusalScope,
    refusal: Refusal,
    reason: &Label,
    now: Stamp,
) -> Option<RefusalWait> {
    let definition = limits.definition();
    let Health { legacy_refused: refused, conditions, .. } = health;
    let wait_of_other_groups = refused.refused_beside(calls, now.cluster).filter(|_| *may_widen);
    // A pace of the whole key shows that the vendor's limit covers all of its calls, so this refusal is
    // evidence for that pace.
    let is_key_backing_off = *may_widen
        && refusal.wait == RefusalWait::Unstated
        && call.log_version >= LogVersion::SLOWDOWNS_TRY_HIGHER_RATES
        && conditions.is_backing_off(call.key, now.cluster);
    // A zero wait widens the refusal to the key, without stating a duration.
    let wait_of_other_groups = wait_of_other_groups.or(is_key_backing_off.then_some(Nanos::ZERO));
    let rates = normal_rates(definition, call, calls);
    // Record the refusal for the group. This fails if the table is full.
    if !refused.record_refusal(
        calls,
        *is_inferred,
        (rates, conditions),
        (refusal, reason),
        (call.newest_permit, now.cluster),
    ) {
        return Some(refusal.wait);
    }
    // If the vendor has now refused two different operations or endpoints, pause all calls with this key. Use
    // the shorter of the two waits.
    wait_of_other_groups.map(|other| match refusal.wait {
        RefusalWait::Stated(_) if other == Nanos::ZERO => RefusalWait::Unstated,
        RefusalWait::Stated(wait) => RefusalWait::Stated(wait.min(other)),
        wait => wait,
    })
}
