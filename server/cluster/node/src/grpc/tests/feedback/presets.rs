//! Interpreting vendor responses with built-in and custom presets.

use tollgate_vendors::preset;

use super::*;

const CUSTOM_PRESET: &str = r#"
vendor = "acme"
title = "Acme"
source = "our contract"
confidence = "third"
default_plan = "basic"

[[plan]]
name = "basic"

[[plan.limit]]
name = "minute"
kind = "sliding_window"
amount = 70
period = "1m"

[[header]]
name = "X-Acme-Left"
gives = "remaining"
limit = "minute"

[[header]]
name = "X-Acme-Pause"
gives = "retry_after"
format = "milliseconds"

[[limited]]
status = 420
"#;

/// Starts a node with a custom preset. Also returns a definition that uses this preset.
async fn node_with_custom_preset() -> (TestNode, v1::Resource) {
    node_with_custom_preset_and_replica(real_limiter()).await
}

async fn node_with_custom_preset_and_replica(
    replica: impl FnMut(&Call) -> ScriptedReply + Send + 'static,
) -> (TestNode, v1::Resource) {
    let mut presets = Presets::embedded().clone();
    presets.add(preset::read(CUSTOM_PRESET).unwrap());
    let file = "[[resource]]\nname = \"acme/one\"\npreset = \"acme\"";
    let resource = presets.read_resources(file).unwrap().remove(0);
    let node = TestNode::with_presets(presets, replica).await;
    node.status.send_modify(|status| status.leader = Some(NODE_ID));
    (node, resource)
}

#[tokio::test]
async fn a_resource_from_a_preset_opens_its_circuit_after_five_failures() {
    let node = TestNode::with_resources(RESOURCES).await;
    for _ in 0..5 {
        let permit = acquire_granted(&node, "hubspot/acme", ANY_KEY).await;
        let failure = v1::VendorFeedback { status: 500, ..Default::default() };
        release_with_feedback(&node, permit, v1::Outcome::Unspecified, failure).await;
    }
    let Decision::Denied(denial) = acquire_decision(&node, "hubspot/acme", ANY_KEY).await else {
        panic!("expected a denial after five failures in a row")
    };
    assert_eq!(denial.reason(), v1::DenialReason::CircuitOpen);
}

#[tokio::test]
async fn a_custom_preset_interprets_vendor_responses() {
    let (node, resource) = node_with_custom_preset().await;
    let request = v1::CreateResourceRequest { resource: Some(resource) };
    node.resources().create_resource(request).await.unwrap();

    let permit = acquire_granted(&node, "acme/one", ANY_KEY).await;
    let headers = BTreeMap::from([("x-acme-left".to_owned(), "40".to_owned())]);
    let feedback = v1::VendorFeedback { status: 200, headers, ..Default::default() };
    release_with_feedback(&node, permit, v1::Outcome::Unspecified, feedback).await;
    let usage = node.get_usage("acme/one").await;
    assert_eq!(usage.limits[0].counters[0].available, 40);

    // The status and the header are both non-standard.
    let permit = acquire_granted(&node, "acme/one", ANY_KEY).await;
    let headers = BTreeMap::from([("X-Acme-Pause".to_owned(), "30000".to_owned())]);
    let feedback = v1::VendorFeedback { status: 420, headers, ..Default::default() };
    let interpretation =
        release_with_feedback(&node, permit, v1::Outcome::Unspecified, feedback.clone()).await;
    assert!(
        interpretation.limited && (30..=33).contains(&interpretation.wait.unwrap().seconds),
        "{interpretation:?}"
    );
    let Decision::Denied(denial) = acquire_decision(&node, "acme/one", ANY_KEY).await else {
        panic!("expected a denial during the vendor's pause")
    };
    assert_eq!(denial.pause.unwrap().reason, "acme answered 420");
}

#[tokio::test]
async fn a_definition_is_rejected_if_the_node_lacks_its_preset() {
    let (_, resource) = node_with_custom_preset().await;
    let node = TestNode::with_resources(RESOURCES).await;
    let request = v1::CreateResourceRequest { resource: Some(resource.clone()) };
    let refused = node.resources().create_resource(request).await;
    let message = refused.as_ref().unwrap_err().message();
    assert!(message.contains("no preset `acme`") && message.contains("`presets`"), "{message}");
    assert_invalid(refused, "feedback.vendor");

    // Without a vendor the resource is accepted, and only standard headers are read.
    let request = v1::CreateResourceRequest { resource: Some(v1::Resource { feedback: None, ..resource }) };
    let created = node.resources().create_resource(request).await.unwrap().into_inner();
    let feedback = Some(v1::FeedbackRules { vendor: "acme".into(), ..Default::default() });
    let request = v1::UpdateResourceRequest { resource: Some(v1::Resource { feedback, ..created }) };
    assert_invalid(node.resources().update_resource(request).await, "feedback.vendor");
    let response = node
        .permits()
        .report_feedback(feedback_report("acme/one", NO_KEY, http_429(NO_VENDOR, "100")))
        .await
        .unwrap();
    assert!(response.into_inner().wait.is_some());
}

#[tokio::test]
async fn a_call_is_charged_the_configured_cost_of_its_operation() {
    let node = TestNode::with_resources(RESOURCES).await;
    let request = |operation: &str, cost| v1::AcquirePermitRequest {
        resource: "salesloft/acme".into(),
        operation: operation.into(),
        cost,
        ..Default::default()
    };
    let available_after = async |request| {
        let decision = node.permits().acquire_permit(request).await.unwrap().into_inner().decision;
        match decision.unwrap() {
            Decision::Granted(granted) => granted.usage[0].available,
            other => panic!("expected a grant, got {other:?}"),
        }
    };

    // The preset allows 600 a minute. `list/501` costs 30, and an operation without a configured cost
    // costs 1.
    assert_eq!(available_after(request("list/501", None)).await, 570);
    assert_eq!(available_after(request("people", None)).await, 569);

    // An explicit cost overrides the operation's cost.
    assert_eq!(available_after(request("list/501", Some(2))).await, 567);

    // Operation costs also apply to batches and alternatives.
    let batch = v1::AcquirePermitsRequest { requests: vec![request("list/101-150", None)] };
    node.permits().acquire_permits(batch).await.unwrap();
    let other = v1::Alternative {
        resource: "salesloft/acme".into(),
        operation: "list/151-250".into(),
        ..Default::default()
    };
    let with_fallback = v1::AcquirePermitRequest {
        resource: "vendor/keys".into(),
        key: "blue".into(),
        alternatives: vec![other],
        request_id: "r-1".into(),
        ..Default::default()
    };

    // Take all 9 slots of the main resource, so that the alternative grants the request.
    for _ in 0..9 {
        acquire_granted(&node, "vendor/keys", "blue").await;
    }

    // 567, less 3 for the batch and 8 for the alternative.
    assert_eq!(available_after(with_fallback.clone()).await, 556);

    // A retry is not charged again, and its request id cannot be reused with another cost.
    let again = node.permits().acquire_permit(with_fallback.clone()).await.unwrap().into_inner();
    assert!(matches!(again.decision, Some(Decision::Granted(permit)) if permit.replayed));
    let same_id_with_other_cost = v1::AcquirePermitRequest { cost: Some(1), ..with_fallback };
    assert_eq!(
        node.permits().acquire_permit(same_id_with_other_cost).await.unwrap_err().code(),
        Code::AlreadyExists
    );
    assert_eq!(available_after(request("people", None)).await, 555);

    // Plans use operation costs too: 40 pages cost 1,200, and the limit is 600 a minute.
    let step = v1::WorkStep {
        resource: "salesloft/acme".into(),
        operation: "list/501".into(),
        ..Default::default()
    };
    let work = v1::EstimateWorkRequest { records: 40, steps: vec![step], ..Default::default() };
    let plan = node.plans().estimate_work(work).await.unwrap().into_inner();
    assert_eq!(plan.steps[0].limit, "minute");
    assert!(plan.duration.unwrap().seconds >= 60, "1,200 of cost need more than one minute of 600");

    // A definition cannot give an operation a cost of 0.
    let zero_cost = v1::OperationCost { operation: "list".into(), cost: 0 };
    let resource = node.get_resource("salesloft/acme").await;
    assert_eq!(resource.operation_costs.len(), 4);
    let resource = v1::Resource { operation_costs: vec![zero_cost], ..resource };
    let update = v1::UpdateResourceRequest { resource: Some(resource) };
    assert_invalid(node.resources().update_resource(update).await, "operation_costs[0].cost");
}

#[tokio::test]
async fn feedback_without_an_error_code_uses_the_body_field_that_the_vendor_preset_names() {
    let node = TestNode::with_resources(RESOURCES).await;

    // Marketo reports throttling with status 200 and the error code 606 in the list `errors`.
    let refused = r#"{"success": false, "errors": [{"code": "606"}]}"#;
    for (error_code, body, limited) in [
        ("", refused, true),
        // The client's own code takes precedence.
        ("1003", refused, false),
        ("", r#"{"success": false, "errors": [{"code": "1003"}]}"#, false),
        ("", r#"{"code": "606"}"#, false),
        ("", "606", false),
        ("", "", false),
    ] {
        let feedback = v1::VendorFeedback {
            status: 200,
            error_code: error_code.into(),
            body: body.into(),
            vendor: "marketo".into(),
            ..Default::default()
        };
        let response =
            node.permits().report_feedback(feedback_report("hubspot/acme", NO_KEY, feedback)).await.unwrap();
        assert_eq!(response.into_inner().limited, limited, "{error_code} {body}");
    }
}

#[tokio::test]
async fn a_release_fails_if_the_resources_feedback_rules_cannot_be_fetched() {
    // Fail the first query for the resource's feedback rules. After `NotLeader`, the node asks the leader and
    // the release succeeds. After `Overloaded`, the release fails and the client must repeat it.
    let overloaded = ReplicaError::Overloaded { retry_after: Nanos::from_millis(50) };
    for (refusal, expected_error) in [
        (ReplicaError::NotLeader { leader: Some(NODE_ID) }, None),
        (overloaded, Some(Code::ResourceExhausted)),
    ] {
        let mut limiter = real_limiter();
        let mut refusal = Some(refusal);
        let (node, resource) = node_with_custom_preset_and_replica(move |call| match call {
            Call::Query(Query::FeedbackRulesHere(_)) if refusal.is_some() => refusal.take().map(Err),
            call => limiter(call),
        })
        .await;
        let request = v1::CreateResourceRequest { resource: Some(resource) };
        node.resources().create_resource(request).await.unwrap();

        let permit = acquire_granted(&node, "acme/one", ANY_KEY).await;
        let feedback = Some(v1::VendorFeedback { status: 420, ..Default::default() });
        let release =
            v1::ReleasePermitRequest { permit_id: permit.permit_id, feedback, ..Default::default() };
        let first = node.permits().release_permit(release.clone()).await;
        assert_eq!(first.err().map(|status| status.code()), expected_error);
        if expected_error.is_some() {
            node.permits().release_permit(release).await.unwrap();
        }

        // Without the preset, status 420 would count as a client error.
        assert_eq!(last_released_outcome(&node), CallOutcome::Throttled);
    }
}
