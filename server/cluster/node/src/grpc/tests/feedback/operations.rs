//! Tests reports of a vendor's 429 that name no permit. The report's own operation then decides which calls
//! must wait.

use super::*;

const RESOURCE_WITH_SLOW_RAMP: &str = r#"
[[resource]]
name = "hubspot/slow"
preset = "hubspot:professional"
[resource.feedback]
ramp = "24h"
ramp_from_percent = 1
"#;

/// A report that HubSpot's search limit is exhausted.
fn search_limit_report(resource: &str, operation: &str, retry_after: &str) -> v1::ReportFeedbackRequest {
    let feedback = v1::VendorFeedback { error_code: "SECONDLY".into(), ..http_429("hubspot", retry_after) };
    v1::ReportFeedbackRequest { operation: operation.into(), ..feedback_report(resource, NO_KEY, feedback) }
}

async fn acquire_decision(node: &TestNode, resource: &str, operation: &str) -> Decision {
    let request = v1::AcquirePermitRequest {
        resource: resource.into(),
        operation: operation.into(),
        ..Default::default()
    };
    node.permits().acquire_permit(request).await.unwrap().into_inner().decision.unwrap()
}

#[tokio::test]
async fn a_rate_limit_error_for_one_operation_does_not_block_other_operations() {
    let node = TestNode::with_resources(RESOURCES).await;
    node.permits().report_feedback(search_limit_report("hubspot/acme", "search", "3600")).await.unwrap();
    let Decision::Denied(denial) = acquire_decision(&node, "hubspot/acme", "search").await else {
        panic!("a search should be denied")
    };
    assert_eq!((denial.reason(), denial.limit.as_str()), (v1::DenialReason::LimitExhausted, "search"));
    assert!(matches!(acquire_decision(&node, "hubspot/acme", "contacts").await, Decision::Granted(_)));

    // Without an operation, the report pauses the whole resource.
    node.permits().report_feedback(search_limit_report("hubspot/acme", "", "100")).await.unwrap();
    assert!(pause_seconds_left(&node, "hubspot/acme", ANY_KEY).await >= 100);
}

#[tokio::test]
async fn a_throttled_operation_resumes_at_a_reduced_rate_when_retry_after_has_elapsed() {
    let node = TestNode::with_resources(RESOURCES).await;
    let resource = Presets::embedded().read_resources(RESOURCE_WITH_SLOW_RAMP).unwrap().pop();
    node.resources().create_resource(v1::CreateResourceRequest { resource }).await.unwrap();
    node.permits().report_feedback(search_limit_report("hubspot/slow", "search", "1")).await.unwrap();

    // Ask until the wait is over. Each request advances the limiter's time by a millisecond.
    while !matches!(acquire_decision(&node, "hubspot/slow", "search").await, Decision::Granted(_)) {}
    let Decision::Denied(denial) = acquire_decision(&node, "hubspot/slow", "search").await else {
        panic!("the second search after the wait should be denied")
    };
    assert_eq!((denial.reason(), denial.limit.as_str()), (v1::DenialReason::Paced, "search"));
    assert_eq!((denial.exhausted[0].limit.as_str(), denial.paused_key.as_str()), ("search", ""));
    assert_eq!(
        (denial.retry_after, denial.pace.unwrap().cause()),
        (denial.exhausted[0].retry_after, v1::PaceCause::AfterPause)
    );
    assert!(matches!(acquire_decision(&node, "hubspot/slow", "contacts").await, Decision::Granted(_)));

    let usage = node.get_usage("hubspot/slow").await;
    let counters =
        |name: &str| usage.limits.iter().find(|limit| limit.limit == name).unwrap().counters.clone();
    let search = counters("search")[0].clone();
    let daily = counters("daily")[0].clone();

    // The search limit is no longer blocked (`held_for`), and the daily limit has no reduced rate (`pace`).
    assert_eq!((search.held_for, daily.pace), (None, None));

    // The ramp-up lasts half of the wait (1 s plus up to 10% jitter), and grants the limit's five calls in
    // that time. That is 9 to 10 calls a second on average, so the rate ends at about twice that. The field
    // is in millionths.
    assert!((18_000_000..=20_000_000).contains(&search.pace.unwrap().full_micros_per_second));
}
