//! Keeps the calls of a broken operation or endpoint from using up a rate limit that other calls are waiting
//! for.

use crate::{
    call::ReportedCall,
    health::Health,
    limits::{Limits, replay::adapt_slots},
    model::{CallScope, Label, Nanos, Stamp},
};

/// Each failure pauses its operation or endpoint for as long as the resource grants this many calls.
const CALLS_PER_FAILURE: u64 = 10;

/// The longest that a call waits after the operation or endpoint has been repaired.
const PAUSE_MAX: Nanos = Nanos::from_secs(10);

const REASON: &str = "the vendor keeps failing these calls, and others need the limit";

pub(crate) fn pause(health: &mut Health, limits: &Limits, call: &ReportedCall, now: Stamp) {
    let action = call.caller.operation_or_endpoint();
    let is_wasteful = call.outcome.succeeded() == Some(false)
        && health.conditions.is_broken(action)
        && call.stored_permit.is_some_and(|permit| adapt_slots::is_rate_spent(limits, permit, now));
    if !is_wasteful {
        return;
    }
    let calls = CallScope { operation: action.clone(), ..CallScope::of_key(call.key.clone()) };
    let more = health.conditions.time_to_grant(call.cost.saturating_mul(CALLS_PER_FAILURE), now.cluster);
    let duration = (health.legacy_refused.paused_for(&calls, now.cluster) + more).min(PAUSE_MAX);
    let reason = Label::new(REASON).expect("it is a label");
    health.legacy_refused.pause(&calls, now.cluster + duration, &reason, now.cluster);
}
