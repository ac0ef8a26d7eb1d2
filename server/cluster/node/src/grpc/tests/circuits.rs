//! Circuit breakers and reduced rates, tested against the real limiter.
//!
//! A resource's `conditions` list the circuits and reduced rates (`pace`) that currently restrict its API
//! keys.

use tollgate_limiter::{
    CallScope, ClusterTime, Command, Epoch, Label, Observed, ReducedRate, ResourceName, Restrict, Restriction,
};
use tonic::Code;

use super::*;

/// A request with an empty key lets the limiter choose the API key.
const ANY_KEY: &str = "";

const NO_PERMIT: &str = "";

const RESOURCES: &str = r#"
[[resource]]
name = "vendor/acme"
keys = ["blue", "green"]
circuit_breaker = { scope = "key", consecutive_failures = 2, open_for = "1h" }

[[resource.limit]]
name = "rate"
kind = "token_bucket"
capacity = 100
refill_amount = 10
refill_period = "1s"
"#;

async fn acquire_decision(node: &TestNode, key: &str) -> Decision {
    let request =
        v1::AcquirePermitRequest { resource: "vendor/acme".into(), key: key.into(), ..Default::default() };
    node.permits().acquire_permit(request).await.unwrap().into_inner().decision.unwrap()
}

async fn acquire_granted(node: &TestNode, key: &str) -> v1::GrantedPermit {
    match acquire_decision(node, key).await {
        Decision::Granted(granted) => granted,
        other => panic!("expected a grant, got {other:?}"),
    }
}

async fn acquire_denied(node: &TestNode, key: &str) -> v1::DeniedPermit {
    match acquire_decision(node, key).await {
        Decision::Denied(denied) => denied,
        other => panic!("expected a denial, got {other:?}"),
    }
}

/// A report that a vendor call timed out.
fn timeout_report(permit_id: &str) -> v1::ReportFeedbackRequest {
    v1::ReportFeedbackRequest {
        resource: "vendor/acme".into(),
        permit_id: permit_id.into(),
        outcome: v1::Outcome::Timeout.into(),
        ..Default::default()
    }
}

#[tokio::test]
async fn an_open_circuit_is_reported_in_denials_and_on_the_resource() {
    let node = TestNode::with_resources(RESOURCES).await;

    // Two calls fail: a 503 that is reported with the release, and a timeout that is reported twice.
    let permit = acquire_granted(&node, "blue").await;
    let feedback = v1::VendorFeedback { status: 503, ..Default::default() };
    let release = v1::ReleasePermitRequest {
        permit_id: permit.permit_id,
        feedback: Some(feedback),
        ..Default::default()
    };
    node.permits().release_permit(release).await.unwrap();
    let permit = acquire_granted(&node, "blue").await;
    for _ in 0..2 {
        node.permits().report_feedback(timeout_report(&permit.permit_id)).await.unwrap();
    }

    let denial = acquire_denied(&node, "blue").await;
    assert_eq!((denial.reason(), denial.paused_key.as_str()), (v1::DenialReason::CircuitOpen, "blue"));
    let circuit = denial.circuit.unwrap();
    assert_eq!((circuit.state(), circuit.times_opened), (v1::CircuitState::Open, 1));
    assert_eq!(circuit.left, denial.retry_after);

    // The denial says why and when the circuit opened: at the second of two consecutive failures.
    assert_eq!((circuit.failures_in_row, circuit.calls, circuit.failures), (2, 2, 2));
    assert_eq!(circuit.opened_by(), v1::Outcome::Timeout);
    let nanos =
        |span: prost_types::Duration| i128::from(span.seconds) * 1_000_000_000 + i128::from(span.nanos);
    // The time since the circuit opened and the time left add up to the configured hour.
    let sum = nanos(circuit.open_for.unwrap()) + nanos(circuit.left.unwrap());
    assert_eq!(sum, 3_600_000_000_000, "{circuit:?}");
    assert_eq!(acquire_granted(&node, ANY_KEY).await.key, "green");

    // The resource shows the open circuit too.
    let resource = node.get_resource("vendor/acme").await;
    assert_eq!(resource.conditions.len(), 1);
    let circuit = resource.conditions[0].circuit.as_ref();
    assert_eq!(circuit.map(v1::Circuit::state), Some(v1::CircuitState::Open));
    assert_eq!(circuit.map(v1::Circuit::opened_by), Some(v1::Outcome::Timeout));
    assert_eq!(resource.circuit_breaker.unwrap().consecutive_failures, Some(2));

    // Resuming the key closes its circuit.
    let resume = v1::ResumeResourceRequest { name: "vendor/acme".into(), key: "blue".into() };
    let resumed = node.resources().resume_resource(resume).await.unwrap().into_inner().resource.unwrap();
    assert_eq!(resumed.conditions, []);
    acquire_granted(&node, "blue").await;
}

#[tokio::test]
async fn resuming_a_resource_closes_the_circuits_of_all_its_keys() {
    let node = TestNode::with_resources(RESOURCES).await;
    for key in ["blue", "green"] {
        for _ in 0..2 {
            let permit = acquire_granted(&node, key).await;
            node.permits().report_feedback(timeout_report(&permit.permit_id)).await.unwrap();
        }
        assert_eq!(acquire_denied(&node, key).await.reason(), v1::DenialReason::CircuitOpen);
    }

    // Resuming the resource does not end an operator's pause of one key.
    let pause = v1::PauseResourceRequest {
        name: "vendor/acme".into(),
        key: "green".into(),
        reason: "rotation".into(),
        ..Default::default()
    };
    node.resources().pause_resource(pause).await.unwrap();
    let resume = v1::ResumeResourceRequest { name: "vendor/acme".into(), key: String::new() };
    let resumed = node.resources().resume_resource(resume).await.unwrap().into_inner().resource.unwrap();
    assert_eq!(resumed.conditions, []);
    assert_eq!(resumed.key_statuses.len(), 1);
    acquire_granted(&node, "blue").await;
    assert_eq!(acquire_denied(&node, "green").await.pause.unwrap().reason, "rotation");
}

#[tokio::test]
async fn a_denial_caused_by_a_reduced_rate_explains_why_the_rate_was_reduced() {
    // Reduce the key `blue` from 10 to 7 calls a second, as if the vendor had refused 4 of 6 calls. Rates are
    // in millionths.
    let observed = Observed { failed: 4, calls: 6, at: ClusterTime::default() };
    let restrict = Call::from(Command::from(Restrict {
        resource: ResourceName::new("vendor/acme").unwrap(),
        // A restriction applies only to the state that it was computed for: here, a new resource that was
        // never resumed.
        epoch: Epoch { generation: 1, resumes: 0 },
        calls: CallScope::of_key(Label::new("blue").unwrap()),
        restriction: Restriction::Rate(ReducedRate {
            rate: 7_000_000,
            estimate: 6_000_000,
            full: 10_000_000,
            observed,
        }),
        until: ClusterTime::default() + Nanos::from_secs(60),
    }));

    // This replica has no controller, so the test sets the restriction before each call.
    let mut replica = real_limiter();
    let node = TestNode::leader(move |call| {
        replica(&restrict);
        replica(call)
    })
    .await;
    let resource = Presets::embedded().read_resources(RESOURCES).unwrap().pop();
    node.resources().create_resource(v1::CreateResourceRequest { resource }).await.unwrap();
    acquire_granted(&node, "blue").await;

    let denial = acquire_denied(&node, "blue").await;

    assert_eq!((denial.reason(), denial.paused_key.as_str()), (v1::DenialReason::Paced, "blue"));
    let pace = denial.pace.unwrap();
    assert_eq!((pace.micros_per_second, pace.full_micros_per_second), (7_000_000, 10_000_000));
    assert_eq!((pace.cause(), pace.accepted_micros_per_second), (v1::PaceCause::Refusals, 6_000_000));
    assert_eq!(pace.refusals.map(|refusals| (refusals.refused, refusals.calls)), Some((4, 6)));
}

#[tokio::test]
async fn the_resource_status_shows_whether_an_outage_or_a_pause_reduced_the_rate() {
    let text = RESOURCES.replace(r#"open_for = "1h""#, r#"open_for = "100ms""#);
    let node = TestNode::with_resources(&text).await;

    // Pause the key `green` with a 429, and open the circuit of `blue` with two timeouts.
    let report_of_429 = v1::ReportFeedbackRequest {
        outcome: v1::Outcome::Throttled.into(),
        feedback: Some(v1::VendorFeedback {
            status: 429,
            headers: [("Retry-After".into(), "60".into())].into(),
            ..Default::default()
        }),
        key: "green".into(),
        ..timeout_report(NO_PERMIT)
    };
    node.permits().report_feedback(report_of_429).await.unwrap();

    for _ in 0..2 {
        let permit = acquire_granted(&node, "blue").await;
        node.permits().report_feedback(timeout_report(&permit.permit_id)).await.unwrap();
    }

    // Ask until the circuit lets a probe through. Each request advances the limiter's time by 1 ms. The
    // probe's success then closes the circuit.
    let probe = loop {
        match acquire_decision(&node, "blue").await {
            Decision::Granted(probe) => break probe,
            _denied => continue,
        }
    };
    let release = v1::ReleasePermitRequest {
        permit_id: probe.permit_id,
        outcome: v1::Outcome::Ok.into(),
        ..Default::default()
    };
    node.permits().release_permit(release).await.unwrap();

    let resource = node.get_resource("vendor/acme").await;
    let causes =
        resource.conditions.iter().map(|condition| (condition.key.as_str(), condition.pace.unwrap().cause()));
    let expected = [("blue", v1::PaceCause::AfterOutage), ("green", v1::PaceCause::AfterPause)];
    assert_eq!(causes.collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn an_invalid_outcome_report_names_its_field() {
    let node = TestNode::with_resources(RESOURCES).await;
    let valid = || timeout_report(NO_PERMIT);
    for (request, field) in [
        (v1::ReportFeedbackRequest { outcome: 99, ..valid() }, "outcome"),
        (v1::ReportFeedbackRequest { outcome: 0, ..valid() }, "feedback"),
        (v1::ReportFeedbackRequest { key: "red".into(), ..valid() }, "key"),
    ] {
        assert_invalid(node.permits().report_feedback(request).await, field);
    }
    for permit_id in ["p0-7", "nonsense"] {
        let request = timeout_report(permit_id);
        assert_eq!(node.permits().report_feedback(request).await.unwrap_err().code(), Code::NotFound);
    }
}
