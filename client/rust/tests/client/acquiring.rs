//! Tests permit requests, denials, and permits that have already expired when they arrive.

use std::time::Duration;

use tollgate_client::{
    BATCH_MAX, CircuitState, Denial, DenialReason, Error, Outcome, PaceCause,
    v1::{self, GrantedPermit},
};
use tonic::Status;

use crate::fake_node::{
    FakeNode, denied, eventually, granted, permit_with_slot, permit_without_slot, proto_duration,
};

#[tokio::test]
async fn a_request_carries_the_fields_set_on_its_builder() {
    let node = FakeNode::start().await;
    let client = node.client();
    let _ = client
        .acquire("openai/acme")
        .operation("chat")
        .cost(2)
        .amount("input_tokens", 1_200)
        .consumer("summariser")
        .subject("jane")
        .key("main")
        .lease(Duration::from_millis(1_500))
        .await
        .unwrap();

    let sent = node.state().acquire_requests[0].clone();
    assert_eq!(sent.resource.as_str(), "openai/acme");
    assert_eq!(sent.operation.as_str(), "chat");
    assert_eq!(sent.cost, Some(2));
    assert_eq!(sent.consumer.as_str(), "summariser");
    assert_eq!(sent.subject.as_str(), "jane");
    assert_eq!(sent.key.as_str(), "main");
    assert_eq!(sent.amounts["input_tokens"], 1_200);
    assert_eq!(sent.lease, Some(proto_duration(Duration::from_millis(1_500))));
}

#[tokio::test]
async fn a_denial_names_the_exhausted_limit_and_when_to_retry() {
    let node = FakeNode::start().await;
    node.on_acquire(|_, _| denied(Duration::from_millis(1_500)));
    let denial = expect_denial(&node).await;

    // `denied` describes a request for 1 unit of the limit "daily", whose amount is 10.
    assert_eq!(denial.limit.as_str(), "daily");
    assert_eq!(denial.retry_after, Some(Duration::from_millis(1_500)));
    assert_eq!(denial.exhausted[0].amount, 10);
    assert_eq!(denial.exhausted[0].requested, 1);
    assert_eq!(node.state().acquire_requests.len(), 1);
}

#[tokio::test]
async fn a_denial_caused_by_a_pause_includes_the_details_of_that_pause() {
    let node = FakeNode::start().await;
    let pause = v1::Pause { left: Some(proto_duration(Duration::from_secs(7))), reason: "deploy".to_owned() };
    node.deny_all(v1::DeniedPermit {
        reason: v1::DenialReason::Paused.into(),
        pause: Some(pause),
        paused_key: "blue".to_owned(),
        ..Default::default()
    });

    let denial = expect_denial(&node).await;
    let DenialReason::Paused(pause) = &denial.reason else { panic!("unexpected denial: {denial:?}") };
    assert_eq!(pause.key.as_str(), "blue");
    assert_eq!(pause.left, Some(Duration::from_secs(7)));
    assert_eq!(denial.retry_after, None);
    assert_eq!(
        denial.to_string(),
        "denied: key \"blue\" is paused (deploy) until an operator orders otherwise"
    );
}

#[test]
fn a_denial_message_includes_the_operation_and_api_key_that_are_paused_or_slowed() {
    let paused = v1::DenialReason::Paused;
    let paced = v1::DenialReason::Paced;
    for (reason, key, text) in [
        (paused, "", "some calls are paused (429, for operation get)"),
        (paused, "blue", "some calls of key \"blue\" are paused (429, for operation get)"),
        (paced, "", "calls with operation \"get\" are paced"),
        (paced, "blue", "calls with operation \"get\" and key \"blue\" are paced"),
    ] {
        let calls = v1::CallScope { key: key.to_owned(), operation: "get".to_owned(), ..Default::default() };
        let denial = Denial::from(v1::DeniedPermit {
            reason: reason.into(),
            pause: Some(v1::Pause { left: None, reason: "429, for operation get".to_owned() }),
            paused_key: key.to_owned(),
            calls: Some(Box::new(calls.clone())),
            retry_after: Some(proto_duration(Duration::from_secs(7))),
            ..Default::default()
        });
        assert_eq!(denial.calls(), Some(&calls));
        assert_eq!(denial.to_string(), format!("denied: {text}: ask again in 7s"));
    }
}

#[tokio::test]
async fn a_denial_caused_by_the_circuit_breaker_includes_the_state_of_the_circuit() {
    let node = FakeNode::start().await;
    let circuit = v1::Circuit {
        state: CircuitState::HalfOpen.into(),
        left: Some(proto_duration(Duration::from_secs(7))),
        times_opened: 3,
        open_for: Some(proto_duration(Duration::from_secs(720))),
        opened_by: Outcome::Timeout.into(),
        ..Default::default()
    };
    node.deny_all(v1::DeniedPermit {
        reason: v1::DenialReason::CircuitOpen.into(),
        paused_key: "blue".to_owned(),
        circuit: Some(Box::new(circuit)),
        retry_after: Some(proto_duration(Duration::from_secs(7))),
        ..Default::default()
    });

    let denial = expect_denial(&node).await;
    let DenialReason::CircuitOpen { key, circuit, .. } = &denial.reason else {
        panic!("unexpected denial: {denial:?}")
    };
    assert_eq!(key.as_str(), "blue");
    assert_eq!(circuit.state, CircuitState::HalfOpen);
    assert_eq!(circuit.times_opened, 3);
    assert_eq!(circuit.left, denial.retry_after);
    assert_eq!(circuit.open_for, Some(Duration::from_secs(720)));
    assert_eq!(circuit.opened_by, Some(Outcome::Timeout));
    assert_eq!(denial.to_string(), "denied: the circuit of key \"blue\" is half-open: ask again in 7s");
}

#[tokio::test]
async fn a_denial_caused_by_pacing_includes_the_reduced_rate() {
    let node = FakeNode::start().await;
    let pace = v1::Pace {
        micros_per_second: 5,
        full_micros_per_second: 10,
        accepted_micros_per_second: 7,
        refusals: Some(v1::Refusals { refused: 4, calls: 6, ago: None }),
        full_in: Some(proto_duration(Duration::from_secs(9))),
        cause: PaceCause::Refusals.into(),
    };
    node.deny_all(v1::DeniedPermit {
        reason: v1::DenialReason::Paced.into(),
        paused_key: "blue".to_owned(),
        pace: Some(Box::new(pace)),
        retry_after: Some(proto_duration(Duration::from_secs(7))),
        ..Default::default()
    });

    let denial = expect_denial(&node).await;
    let DenialReason::Paced { key, pace, .. } = &denial.reason else {
        panic!("unexpected denial: {denial:?}")
    };
    assert_eq!(key.as_str(), "blue");
    assert_eq!(pace.cause, PaceCause::Refusals);
    assert_eq!(pace.full_in, Duration::from_secs(9));
    assert_eq!(pace.micros_per_second, 5);
    assert_eq!(pace.full_micros_per_second, 10);
}

/// A permit whose deadline for sending the call (`use_within`) has passed when the client receives it.
fn expired_on_arrival(id: &str) -> GrantedPermit {
    GrantedPermit { use_within: Some(proto_duration(Duration::from_nanos(1))), ..permit_without_slot(id) }
}

#[tokio::test]
async fn a_permit_that_has_expired_on_arrival_is_refunded_and_replaced() {
    let node = FakeNode::start().await;
    node.on_acquire(|_, request_number| {
        granted(if request_number == 1 { expired_on_arrival("late") } else { permit_without_slot("timely") })
    });
    let permit = node.client().acquire("r").await.unwrap();
    assert_eq!(permit.id(), "timely");
    let state = node.state();
    assert_eq!(state.releases[0].permit_id.as_str(), "late");
    assert_eq!(state.releases[0].outcome(), Outcome::NotSent);
    assert_ne!(state.acquire_requests[0].request_id, state.acquire_requests[1].request_id);
}

#[tokio::test]
async fn acquiring_without_a_background_task_replaces_a_permit_that_arrives_expired() {
    let node = FakeNode::start().await;
    let minute = Duration::from_secs(60);
    let timely =
        GrantedPermit { use_within: Some(proto_duration(minute)), ..permit_with_slot("timely", minute) };
    node.on_acquire(move |_, request_number| {
        granted(if request_number == 1 { expired_on_arrival("late") } else { timely.clone() })
    });
    let client = node.client();

    // An inline request runs in the caller's task instead of a background task.
    drop(client.acquire("r").inline().await.unwrap());
    client.flush().await;
    let state = node.state();
    let releases: Vec<_> =
        state.releases.iter().map(|release| (release.permit_id.as_str(), release.outcome())).collect();
    assert_eq!(releases, [("late", Outcome::NotSent), ("timely", Outcome::Unknown)]);
}

#[tokio::test]
async fn closing_the_client_fails_a_request_queued_without_a_background_task_and_refunds_its_permit() {
    let node = FakeNode::start().await;
    node.state().queues_requests = true;
    let client = node.client();
    let waiting =
        tokio::spawn(client.acquire("r").inline().wait_up_to(Duration::from_secs(60)).into_future());
    eventually(|| node.state().queue_length == 1).await;
    client.close().await;
    assert!(waiting.await.unwrap().is_err());
    assert_eq!(node.state().releases[0].outcome(), Outcome::NotSent);
}

#[tokio::test]
async fn a_request_whose_id_maps_to_an_expired_permit_is_retried_with_a_derived_id() {
    let node = FakeNode::start().await;
    node.on_acquire(|request, request_number| match request.request_id.as_str() {
        // An earlier request with this id was already granted a permit, which has expired.
        "shared" => granted(GrantedPermit { replayed: true, ..expired_on_arrival("used") }),
        // The client derives a new id. Its first permit under that id has expired too.
        "shared+1" if request_number == 2 => granted(expired_on_arrival("late")),
        id => granted(permit_without_slot(id)),
    });

    let permit = node.client().acquire("r").request_id("shared").await.unwrap();
    assert_eq!(
        permit.id(),
        "shared+1",
        "the derived id is reused after a refund, so that a duplicate request finds this permit"
    );
    let released: Vec<_> = node.state().releases.iter().map(|release| release.permit_id.clone()).collect();
    assert_eq!(released, ["late"], "the replayed permit is not refunded: another process may have used it");
}

#[tokio::test]
async fn without_replacement_two_requests_with_one_id_get_the_same_expired_permit() {
    let node = FakeNode::start().await;
    node.on_acquire(|request, request_number| {
        let expired = permit_with_slot(&request.request_id, Duration::from_nanos(1));
        granted(GrantedPermit { replayed: request_number > 1, ..expired })
    });
    let client = node.client();

    for _ in 0..2 {
        let request = client.acquire("r").request_id("shared").without_renewal().without_replacement();
        assert_eq!(request.await.unwrap().detach(), "shared");
    }
    client.flush().await;
    let state = node.state();
    assert_eq!(state.acquire_requests.len(), 2);
    assert!(state.releases.is_empty());
}

#[tokio::test]
async fn a_permit_has_no_known_age_if_the_server_resent_an_earlier_grant() {
    let node = FakeNode::start().await;
    node.on_acquire(|_, request_number| {
        granted(GrantedPermit { replayed: request_number > 1, ..permit_without_slot("p") })
    });
    assert!(node.client().acquire("r").await.unwrap().age().is_some());
    assert_eq!(node.client().acquire("r").await.unwrap().age(), None);
}

#[tokio::test]
async fn acquire_each_returns_an_independent_result_per_request_in_order() {
    let node = FakeNode::start().await;
    node.on_acquire(|_, request_number| match request_number {
        1 => granted(permit_without_slot("first")),
        2 => denied(Duration::from_secs(1)),
        _ => Err(Status::invalid_argument("must be 1 or more")),
    });

    let client = node.client();
    let requests = ["a", "b", "c"].map(|resource| client.acquire(resource));
    let results = client.acquire_each(requests).await.unwrap();
    assert_eq!(results[0].as_ref().unwrap().id(), "first");
    assert!(matches!(results[1], Err(Error::Denied(_))));
    assert!(matches!(&results[2], Err(Error::Invalid { violations, .. }) if violations[0].field == "cost"));
}

#[tokio::test]
async fn acquire_each_rejects_an_empty_or_oversized_batch() {
    let node = FakeNode::start().await;
    let client = node.client();
    for size in [0, BATCH_MAX + 1] {
        let requests: Vec<_> = (0..size).map(|_| client.acquire("r")).collect();
        let error = client.acquire_each(requests).await.unwrap_err();
        assert!(matches!(&error, Error::Invalid { violations, .. } if violations[0].field == "requests"));
    }
    assert!(node.state().acquire_requests.is_empty());
}

/// Requests a permit, and returns the denial. Panics on any other result.
async fn expect_denial(node: &FakeNode) -> Denial {
    match node.client().acquire("r").await {
        Err(Error::Denied(denial)) => *denial,
        other => panic!("expected a denial: {other:?}"),
    }
}
