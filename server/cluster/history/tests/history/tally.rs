//! Tests how the tally counts calls, retries and repeated reports, and what it keeps.

use tollgate_history::Tally;
use tollgate_limiter::{
    CallChange, CallCounts, CallEnd, CallError, CallId, FailureCause, FailureRate, Label, PermitId,
    RecentCalls, ResourceName,
};

use super::{at_second, granted_call};

const OUTAGE: Option<CallError> = Some(CallError::Failure(FailureCause::Status(503)));
const REJECTED: Option<CallError> = Some(CallError::Failure(FailureCause::Credential(401)));
const NOT_FOUND: Option<CallError> = Some(CallError::Client(404));
const SERVED: Option<CallError> = None;

#[derive(Default)]
struct Calls {
    tally: Tally,
    second: u64,
    permits: u64,
}

impl Calls {
    fn record(&mut self, change: CallChange) {
        let now = at_second(self.second);
        let template = ResourceName::or_template("crm/*").unwrap();
        let series_name =
            if template.is_template_for(&change.resource) { &template } else { &change.resource };
        self.tally.sweep(now, |name| name.as_str() != "deleted");
        self.tally.record(now, &change, series_name);
    }

    /// Grants a permit, and returns the change that ends its call with a success.
    fn grant(
        &mut self,
        resource: &str,
        consumer: &str,
        endpoint: &str,
        retry_of: Option<CallId>,
    ) -> CallChange {
        let endpoint = Label::new(endpoint).unwrap();
        let grant = CallChange {
            endpoint,
            call_id: retry_of,
            ..granted_call(resource, consumer, at_second(self.second))
        };
        self.record(grant.clone());
        self.permits += 1;
        CallChange { permit: Some(PermitId(self.permits)), calls: 0, call_id: Some(CallId(7)), ..grant }
    }

    fn end(&mut self, call: &CallChange, error: Option<CallError>, has_response: bool) {
        self.record(CallChange { result: Some(CallEnd { error, has_response }), ..call.clone() });
    }

    fn call(&mut self, resource: &str, consumer: &str, endpoint: &str, error: Option<CallError>) {
        let call = self.grant(resource, consumer, endpoint, None);
        self.end(&CallChange { call_id: error.and(call.call_id), ..call }, error, true);
    }

    fn recent(&self, name: &str) -> RecentCalls {
        self.tally.recent_calls(&ResourceName::or_template(name).unwrap(), at_second(self.second))
    }

    fn total(&self) -> CallCounts {
        self.recent("crm").total
    }
}

fn failed_of(failed: u64, calls: u64) -> FailureRate {
    FailureRate { calls, failed }
}

#[test]
fn a_call_counts_once_with_the_result_of_its_last_try() {
    for (last_try, failed) in [(SERVED, 0), (OUTAGE, 1)] {
        let mut calls = Calls::default();
        calls.call("crm", "sync", "", OUTAGE);
        for result in [OUTAGE, last_try] {
            calls.second += 40;
            let retry = calls.grant("crm", "sync", "", Some(CallId(7)));
            calls.end(&retry, result, true);
        }
        let recent = calls.recent("crm");
        assert_eq!(recent.total.five_minutes, failed_of(failed, 1));
        assert_eq!(Vec::from_iter(recent.groups.into_values()), [recent.total]);
    }
}

#[test]
fn a_success_that_names_its_call_repairs_the_earlier_tries_also_for_the_template() {
    let mut calls = Calls::default();
    for result in [OUTAGE, OUTAGE, SERVED] {
        let call = calls.grant("crm/a", "", "", None);
        calls.end(&call, result, true);
    }
    assert_eq!(calls.recent("crm/a").total.five_minutes, failed_of(0, 1));
    assert_eq!(calls.recent("crm/*"), calls.recent("crm/a"));
}

#[test]
fn old_failures_make_room_for_a_new_consumer() {
    let mut calls = Calls::default();
    for number in 0..200 {
        calls.call("crm", &format!("job-{number}"), "", OUTAGE);
    }
    calls.second = 600;
    calls.call("crm", "billing", "POST /invoices", REJECTED);
    assert!(calls.recent("crm").groups.keys().any(|group| group.endpoint.as_str() == "POST /invoices"));
}

#[test]
fn identical_calls_that_are_no_retries_count_separately() {
    let mut calls = Calls::default();
    for _ in 0..3 {
        calls.call("crm", "", "", OUTAGE);
    }
    calls.grant("other", "", "", Some(CallId(7)));
    assert_eq!(calls.total().five_minutes, failed_of(3, 3));
}

#[test]
fn only_another_response_replaces_a_reported_failure() {
    for (result, has_response, failed) in [(SERVED, true, 0), (SERVED, false, 1), (REJECTED, true, 1)] {
        let mut calls = Calls::default();
        let call = calls.grant("crm", "", "", None);
        calls.end(&call, REJECTED, true);
        calls.end(&call, result, has_response);
        assert_eq!(calls.total().five_minutes, failed_of(failed, 1));
        assert_eq!(calls.total().awaits_success(), failed == 1);
    }
}

#[test]
fn a_client_error_is_counted_but_is_no_failure() {
    let mut calls = Calls::default();
    calls.call("crm", "", "", OUTAGE);
    calls.call("crm", "", "", NOT_FOUND);
    let total = calls.total();
    assert_eq!(total.failures(), [("503".to_owned(), 1)].into());
    assert_eq!(total.client_errors(), [("404".to_owned(), 1)].into());
    assert!(!total.awaits_success());
}

#[test]
fn failures_leave_the_counts_after_five_minutes_but_await_a_success_for_a_week() {
    let mut calls = Calls::default();
    calls.call("crm", "", "", OUTAGE);
    calls.call("deleted", "", "", OUTAGE);
    for (second, failed, awaits_success) in
        [(290, 1, true), (300, 0, true), (600_000, 0, true), (700_000, 0, false)]
    {
        calls.second = second;
        calls.call("other", "", "", SERVED);
        assert_eq!(calls.total().five_minutes.failed, failed, "at {second} s");
        assert_eq!(calls.total().awaits_success(), awaits_success, "at {second} s");
        assert_eq!(calls.recent("deleted"), RecentCalls::default());
    }
}

#[test]
fn a_later_call_without_any_report_ends_the_wait_for_a_success() {
    let mut calls = Calls::default();
    calls.call("crm", "", "", OUTAGE);
    calls.second = 60;
    calls.grant("crm", "", "", None);
    assert!(!calls.total().awaits_success());
}

#[test]
fn the_latest_calls_of_an_hourly_job_are_kept_while_they_fail() {
    let mut calls = Calls::default();
    for hour in 0..20 {
        calls.second = hour * 3_600;
        calls.call("crm", "hourly", "", REJECTED);
        calls.second += 1_000;
        calls.call("crm", "sync", "", SERVED);
    }
    let latest = Vec::from_iter(calls.recent("crm").groups.into_values().map(|counts| counts.latest));
    assert_eq!(latest, [failed_of(10, 10), failed_of(0, 1)]);
}

#[test]
fn a_flood_of_endpoints_and_consumers_takes_bounded_memory_and_hides_no_failure() {
    let mut calls = Calls::default();
    for number in 0..1_000 {
        calls.call("crm", "sync", &format!("GET /{number}"), SERVED);
    }
    calls.call("crm", "billing", "POST /invoices", REJECTED);
    for number in 0..10_000 {
        calls.call("crm", &format!("worker-{number}"), "", OUTAGE);
    }
    let recent = calls.recent("crm");
    assert_eq!(recent.total.five_minutes, failed_of(10_001, 11_001));
    assert_eq!(recent.groups.len(), 96);
    assert!(
        recent
            .groups
            .iter()
            .any(|(group, counts)| group.consumer.as_str() == "billing" && counts.rejected() == 1)
    );
    assert!(minicbor::to_vec(&calls.tally).unwrap().len() < 300_000);
}

#[test]
fn a_template_sums_its_instances_also_after_a_snapshot() {
    let mut calls = Calls::default();
    for (resource, error) in [("crm", OUTAGE), ("crm/a", OUTAGE), ("crm/a/b", SERVED), ("crm0/a", OUTAGE)] {
        calls.call(resource, "sync", "", error);
    }
    calls.tally = minicbor::decode(&minicbor::to_vec(&calls.tally).unwrap()).unwrap();
    assert_eq!(calls.recent("crm/*").total.five_minutes, failed_of(1, 2));
    assert_eq!(calls.recent("crm/a").total.five_minutes, failed_of(1, 1));
    assert_eq!(calls.recent("cr"), RecentCalls::default());
}
