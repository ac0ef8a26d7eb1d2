//! Checks S13 before log version 6: a vendor's refusal (HTTP 429) pauses the calls that it concerns for as
//! long as the vendor says, and no other calls.
//!
//! A call's *action* is its operation, or else its endpoint. The log version decides which calls a refusal
//! concerns:
//!
//! * Version 3: all calls with the same API key, unless the vendor states that it concerns only the
//!   operation.
//! * Versions 4 and 5: the calls with the same action. It widens to the whole key if the vendor refuses a
//!   second action within ten seconds, and neither refusal states its scope.
//!
//! `docs/reference/guarantees.md` defines S13.

use tollgate_limiter::{CallLabel, DenialReason, Label, LogVersion, Nanos, PaceCause};

use super::{
    Verdict,
    call_log::{CallLog, DeniedRequest, Response, action, denials_before_log_version_6},
};
use crate::history::History;

const WIDENS_WITHIN: Nanos = Nanos::from_secs(10);

/// A refusal, and the calls that it concerns.
struct Refusal<'a> {
    response: &'a Response<'a>,
    /// The operation or endpoint; `None` if the refusal concerns the whole key from the start.
    action: Option<&'a Label>,
    /// The vendor did not state that the refusal concerns only this operation.
    is_inferred: bool,
    /// The latest refusal of another operation or endpoint, if it widens this refusal to the key.
    widened_by: Option<&'a Response<'a>>,
}

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    // Only a run whose workers call a simulated vendor has an account.
    let Some((resource, _)) = &history.account else { return };
    let log = CallLog::from_history(history, resource);
    let refusals = scoped_refusals(&log);
    for refusal in &refusals {
        check_wait_is_obeyed(&log, refusal, verdict);
    }
    for denied in denials_before_log_version_6(history, &history.operations(), resource) {
        check_denial_has_a_reason(&denied, &refusals, verdict);
    }
}

fn scoped_refusals<'a>(log: &'a CallLog<'a>) -> Vec<Refusal<'a>> {
    let mut refusals = Vec::<Refusal>::new();
    for response in
        log.refusals().filter(|response| response.step.log_version < LogVersion::CONTROLLER_RESTRICTS)
    {
        let acquire = response.call.acquire;
        let log_version = response.step.log_version;
        let vendor_names_operation = response.answer.concerns.as_deref() == Some(&[CallLabel::Operation])
            && !acquire.operation.is_empty();
        let is_narrow = vendor_names_operation || log_version >= LogVersion::REFUSALS_PAUSE_ENDPOINT_FIRST;
        let action = if is_narrow && !response.action().is_empty() { Some(response.action()) } else { None };
        let is_inferred = action.is_some() && !vendor_names_operation;

        let widened_by =
            if is_inferred { recent_refusal_of_other_action(&refusals, response, action) } else { None };
        refusals.push(Refusal { response, action, is_inferred, widened_by });
    }
    refusals
}

/// Returns the latest recent refusal that has the same key, another action, and an inferred scope.
fn recent_refusal_of_other_action<'a>(
    earlier: &[Refusal<'a>],
    response: &Response,
    action: Option<&Label>,
) -> Option<&'a Response<'a>> {
    for other in earlier.iter().rev() {
        if response.at().since(other.response.at()) > WIDENS_WITHIN {
            break;
        }
        if other.is_inferred && other.action != action && other.response.call.key == response.call.key {
            return Some(other.response);
        }
    }
    None
}

fn check_wait_is_obeyed<'a>(log: &CallLog<'a>, refusal: &Refusal<'a>, verdict: &mut Verdict) {
    let response = refusal.response;
    let Some(wait) = response.wait() else { return };
    verdict.count(
        match refusal.action {
            None => "S13 refusals of a key",
            Some(_) if response.call.acquire.operation.is_empty() => "S13 refusals of an endpoint",
            Some(_) => "S13 refusals of an operation",
        },
        1,
    );
    // The whole key waits for the shorter of the two waits.
    let key_wait = refusal.widened_by.and_then(|other| other.wait()).map(|other_wait| other_wait.min(wait));
    verdict.count("S13 refusals that widen to the key", u64::from(key_wait.is_some()));
    let too_early = log.granted_within(response, wait).find(|call| {
        let is_concerned =
            refusal.action.is_none_or(|refused| refused == action(call.acquire, call.step.log_version));
        is_concerned || key_wait.is_some_and(|key_wait| call.at() < response.at() + key_wait)
    });
    if let Some(call) = too_early {
        let message = "a permit is granted during the wait that the vendor requested".to_owned();
        verdict.add_violation("S13", message, vec![response.step.to_string(), call.step.to_string()]);
    }
}

fn check_denial_has_a_reason(denied: &DeniedRequest, refusals: &[Refusal], verdict: &mut Verdict) {
    let (key, held_calls) = match denied.reason {
        // This pace follows an open circuit, which the `keys` checker verifies.
        DenialReason::Paced { pace, .. } if pace.cause == Some(PaceCause::Outage) => return,
        DenialReason::Paused { key, calls, .. } | DenialReason::Paced { key, calls, .. } => (key, calls),
        _ => return,
    };
    verdict.count("S13 requests held after refusals", 1);
    let own_action = action(denied.acquire, LogVersion::LATEST);
    let explains = |refusal: &Refusal| match held_calls {
        Some(calls) => calls.operation == *own_action && refusal.action == Some(own_action),
        // The denial applies to the whole key.
        None => refusal.action.is_none() || refusal.widened_by.is_some(),
    };
    let earlier = refusals.iter().filter(|refusal| refusal.response.applied_at <= denied.at);
    if !earlier.filter(|refusal| refusal.response.call.key == key).any(explains) {
        let message = "a request is held, but no refusal concerns it".to_owned();
        verdict.add_violation("S13", message, vec![format!("{:?}", denied.operation)]);
    }
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{Pause, VendorAnswer};

    use super::{super::history_builder::*, *};

    /// The vendor refuses one call to each of the endpoints at 100 ms, and requests a wait of a second.
    fn with_refusals_at(endpoints: &[&str]) -> HistoryBuilder {
        let mut run = HistoryBuilder::with_vendor_account_and_version(LogVersion(5));
        for (permit, endpoint) in (1..).zip(endpoints) {
            run.log_at_ms(10, acquire_endpoint(endpoint), granted(permit));
        }
        for permit in 1..=endpoints.len() as u64 {
            let answer = VendorAnswer { wait: Some(Nanos::from_secs(1)), ..VendorAnswer::default() };
            run.log_at_ms(100, release_as_refused(permit, permit, answer), released());
        }
        run
    }

    #[test]
    fn refusals_at_two_endpoints_must_pause_the_whole_api_key() {
        // The vendor's wait ends at 1,100 ms. Each case then grants a call to `next_endpoint` at `at_ms`.
        let cases: [(&[&str], _, _, _); 4] = [
            (&["/a"], "/a", 1_099, false),
            (&["/a"], "/a", 1_100, true),
            (&["/a", "/a"], "/c", 200, true),
            (&["/a", "/b"], "/c", 200, false),
        ];
        for (endpoints, next_endpoint, at_ms, is_valid) in cases {
            let mut run = with_refusals_at(endpoints);
            run.log_at_ms(at_ms, acquire_endpoint(next_endpoint), granted(9));
            if is_valid { run.passes(check) } else { run.violates("S13", check) }
        }
    }

    #[test]
    fn retry_after_may_be_ignored_if_the_resource_was_edited_after_the_grant() {
        let mut run = with_refusals_at(&["/a"]);
        run.log_at_ms(1_100, acquire_endpoint("/a"), granted(2));
        run.log_at_ms(1_200, update_from_generation(resource_with_slots(2), 1), stored_generation(2));
        let answer = VendorAnswer { wait: Some(Nanos::from_secs(1)), ..VendorAnswer::default() };
        run.log_at_ms(1_300, release_as_refused(2, 2, answer), released());
        run.log_at_ms(1_400, acquire_endpoint("/a"), granted(3));
        run.passes(check);
    }

    #[test]
    fn refusals_at_a_single_endpoint_must_not_pause_the_whole_api_key() {
        for (endpoints, is_valid) in [(["/a", "/a"], false), (["/a", "/b"], true)] {
            let mut run = with_refusals_at(&endpoints);
            let pause = Box::new(Pause { left: Some(Nanos(1)), reason: Label::default() });
            let reason = DenialReason::Paused { key: Label::default(), pause, calls: None };
            run.unlogged_call_ms(200..210, acquire_endpoint("/c"), denied_because(reason));
            if is_valid { run.passes(check) } else { run.violates("S13", check) }
        }
    }
}
