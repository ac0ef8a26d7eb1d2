//! Builds the errors for calls that get no permit in time, and tells their callers when to retry.

use std::time::Duration;

use tollgate_client::{Denial, DenialReason, Error};

use super::{paused_endpoint, wait_estimate};
use crate::{call::Call, parts::proxy_error::ProxyError};

/// Builds the error for a call that was denied after it had waited in the cluster's queue.
pub fn after_waiting(call: &Call, denial: Denial) -> ProxyError {
    let none_ahead = 0;
    let earliest = wait_estimate::earliest_grant(&call.params.definition, &denial, none_ahead);
    with_scheduled_retry(call, denial, earliest, "this call has waited as long as it may")
}

/// Builds the error for a call whose `earliest` permit would come too late.
pub fn without_waiting(call: &Call, denial: Denial, earliest: Option<Duration>) -> ProxyError {
    // Record the denial for the health check, unless only one consumer's budget is exhausted.
    if call.wait.has_caller() && !matches!(denial.reason, DenialReason::BudgetExhausted { .. }) {
        call.instance.upstream.waiters.record_denial(earliest.unwrap_or(Duration::MAX));
    }
    let concerns_some_calls = wait_estimate::concerns_some_calls(&call.params.definition, &denial);
    let is_endpoint_held = is_endpoint_held(call, &denial);
    let error = with_scheduled_retry(call, denial, earliest, "that is longer than this call may wait");
    ProxyError { concerns_some_calls, is_endpoint_held, ..error }
}

fn is_endpoint_held(call: &Call, denial: &Denial) -> bool {
    paused_endpoint(call, denial).is_some()
        && call.params.preset.as_ref().is_some_and(|preset| preset.profile.holds_single_endpoints())
}

/// Builds the error for a denied call. Its `Retry-After` allows for the calls that are waiting, and for the
/// retries of calls that were rejected earlier.
fn with_scheduled_retry(
    call: &Call,
    mut denial: Denial,
    earliest: Option<Duration>,
    why: &str,
) -> ProxyError {
    let earliest = match earliest.max(denial.retry_after) {
        Some(earliest) if call.wait.has_caller() => earliest,
        // There is no time to name, or no caller whose retry could be scheduled.
        _ => return Error::Denied(Box::new(denial)).into(),
    };
    let spacing = wait_estimate::spacing(&call.params.definition, Some(&denial.limit));
    let retry_after =
        call.instance.retry_schedule.assign(Some(&wait_estimate::cause(&denial)), earliest, spacing);
    denial.retry_after = Some(retry_after);
    ProxyError::denied(&denial, format!("{denial}; {why}"), retry_after)
}

/// The 429 error for a call that is not sent because its caller would time out first.
pub fn too_late(call: &Call) -> ProxyError {
    // No particular limit has denied the call, so all such calls share one schedule for their retries.
    let earliest_retry = Duration::from_secs(1);
    let spacing = wait_estimate::spacing(&call.params.definition, None);
    let message = "the call was not sent, because it would probably time out before the vendor responds; \
                   raise your timeout, or retry later";
    ProxyError::limited(
        message.to_owned(),
        call.instance.retry_schedule.assign(None, earliest_retry, spacing),
    )
}
