//! The life cycles of resources and permits, tested against the real limiter.

use std::time::Duration;

use tonic::Code;
use tonic_types::StatusExt;

use super::*;
use crate::metrics::FeedbackLabels;

const RESOURCE: &str = r#"
[[resource]]
name = "vendor/account"

[[resource.limit]]
name = "daily"
kind = "sliding_window"
amount = 100
period = "24h"

[[resource.limit]]
name = "slots"
kind = "concurrency"
slots = 2
lease_default = "30s"
lease_max = "60s"
"#;

async fn node_with_resource() -> (TestNode, v1::Resource) {
    let node = TestNode::leader(real_limiter()).await;
    let resource = Presets::embedded().read_resources(RESOURCE).unwrap().remove(0);
    let request = v1::CreateResourceRequest { resource: Some(resource) };
    let created = node.resources().create_resource(request).await.unwrap().into_inner();
    (node, created)
}

async fn acquire_granted(node: &TestNode) -> v1::GrantedPermit {
    let response = node.permits().acquire_permit(request_with_cost(1)).await.unwrap().into_inner();
    match response.decision {
        Some(Decision::Granted(granted)) => granted,
        other => panic!("expected a grant, got {other:?}"),
    }
}

#[tokio::test]
async fn a_permit_can_be_renewed_until_it_is_released() {
    let (node, _) = node_with_resource().await;
    let permit = acquire_granted(&node).await;
    assert_eq!(permit.lease, Some(prost_types::Duration { seconds: 30, nanos: 0 }));
    assert_eq!(permit.slots.len(), 1);
    assert_eq!(permit.usage.len(), 2);

    // A second permit takes the last slot.
    acquire_granted(&node).await;
    let denied = node.permits().acquire_permit(request_with_cost(1)).await.unwrap().into_inner();
    assert_eq!(describe_decision(denied), "denied by slots");

    let usage = node.get_usage("vendor/account").await;
    assert_eq!(usage.held.len(), 2);
    assert_eq!(usage.held[0].permit_id, permit.permit_id);

    // Renew the first permit, and release it.
    let renew = v1::RenewPermitRequest { permit_id: permit.permit_id.clone(), lease: None };
    node.permits().renew_permit(renew.clone()).await.unwrap();
    let release = v1::ReleasePermitRequest {
        permit_id: permit.permit_id,
        outcome: v1::Outcome::Throttled.into(),
        feedback: Some(v1::VendorFeedback { status: 429, ..Default::default() }),
        ..Default::default()
    };
    node.permits().release_permit(release.clone()).await.unwrap();
    let feedback = FeedbackLabels { status: 429 };
    assert_eq!(node.state.metrics.feedback.get_or_create(&feedback).get(), 1);

    // The permit has ended, and its slot is free.
    let ended = (Code::FailedPrecondition, "PERMIT_ENDED".to_owned());
    assert_eq!(code_and_reason(&node.permits().release_permit(release).await.unwrap_err()), ended);
    assert_eq!(code_and_reason(&node.permits().renew_permit(renew).await.unwrap_err()), ended);
    acquire_granted(&node).await;
}

#[tokio::test]
async fn the_grpc_previous_rpc_attempts_header_is_added_to_the_attempt_number() {
    let (node, _) = node_with_resource().await;
    let attempt_at_replica = async |stated: u32, sent_before: &str| {
        let mut request =
            tonic::Request::new(v1::AcquirePermitRequest { attempt: stated, ..request_with_cost(1) });
        request.metadata_mut().insert("grpc-previous-rpc-attempts", sent_before.parse().unwrap());
        node.permits().acquire_permit(request).await.unwrap();
        match node.replica_calls.lock().last() {
            Some(Call::Command { attempt, .. }) => *attempt,
            other => panic!("expected a command, got {other:?}"),
        }
    };

    // The library's retries are added to the stated attempt. If there are any, an unset attempt (0) counts as
    // attempt 1.
    for (stated, library_retries, expected) in
        [(0, "0", 0), (0, "1", 2), (2, "3", 5), (1, "nonsense", 1), (0, "4294967295", u32::MAX)]
    {
        assert_eq!(
            attempt_at_replica(stated, library_retries).await,
            expected,
            "{stated} and {library_retries}"
        );
    }

    let release = v1::ReleasePermitRequest { permit_id: "p0-1".into(), ..Default::default() };
    let mut release = tonic::Request::new(release);
    release.metadata_mut().insert("grpc-previous-rpc-attempts", "1".parse().unwrap());
    node.permits().release_permit(release).await.unwrap();
    let last = node.replica_calls.lock().last().cloned();
    assert!(matches!(last, Some(Call::Command { attempt: 2, .. })), "{last:?}");
}

#[tokio::test]
async fn a_request_that_can_never_be_granted_is_rejected_and_debits_nothing() {
    let (node, _) = node_with_resource().await;
    let edited = |edit: fn(&mut v1::AcquirePermitRequest)| {
        let mut request = request_with_cost(1);
        edit(&mut request);
        request
    };
    let before = acquire_granted(&node).await;
    for (request, field) in [
        (edited(|r| r.cost = Some(101)), "cost"),
        (edited(|r| r.lease = Some(prost_types::Duration { seconds: 61, nanos: 0 })), "lease"),
        (edited(|r| r.amounts = [("tokens".into(), 1)].into()), "amounts[\"tokens\"]"),
        (edited(|r| r.key = "stranger".into()), "key"),
    ] {
        let status = node.permits().acquire_permit(request).await.unwrap_err();
        assert_eq!(code_and_reason(&status), (Code::InvalidArgument, "INVALID_FIELD".into()));
        let details = status.get_error_details();
        assert_eq!(details.bad_request().unwrap().field_violations[0].field, field);
    }
    let unknown = v1::AcquirePermitRequest { resource: "nobody/knows".into(), ..request_with_cost(1) };
    let status = node.permits().acquire_permit(unknown).await.unwrap_err();
    assert_eq!(code_and_reason(&status), (Code::NotFound, "RESOURCE_NOT_FOUND".into()));

    let after = acquire_granted(&node).await;
    assert_eq!(after.usage[0].available, before.usage[0].available - 1);
}

#[tokio::test]
async fn a_work_report_is_accepted_only_for_an_existing_resource() {
    let (node, _) = node_with_resource().await;
    let work =
        v1::ReportWorkRequest { resource: "vendor/account".into(), dead_letters: 1, ..Default::default() };
    node.permits().report_work(work.clone()).await.unwrap();
    let unknown = v1::ReportWorkRequest { resource: "nobody/knows".into(), ..work.clone() };
    let status = node.permits().report_work(unknown).await.unwrap_err();
    assert_eq!(code_and_reason(&status), (Code::NotFound, "RESOURCE_NOT_FOUND".into()));
    let too_many = v1::ReportWorkRequest { batch_records_failed: 1_000_000_001, ..work };
    assert_invalid(node.permits().report_work(too_many).await, "batch_records_failed");
}

#[tokio::test]
async fn a_request_id_cannot_be_reused_for_a_different_request() {
    let (node, _) = node_with_resource().await;
    let request = v1::AcquirePermitRequest { request_id: "r-1".into(), ..request_with_cost(1) };
    let first = describe_decision(node.permits().acquire_permit(request.clone()).await.unwrap().into_inner());
    let again = v1::AcquirePermitRequest { attempt: 2, ..request.clone() };
    assert_eq!(describe_decision(node.permits().acquire_permit(again).await.unwrap().into_inner()), first);
    let other = v1::AcquirePermitRequest { cost: Some(2), ..request };
    let status = node.permits().acquire_permit(other).await.unwrap_err();
    assert_eq!(code_and_reason(&status), (Code::AlreadyExists, "REQUEST_ID_REUSED".into()));
}

#[tokio::test]
async fn a_resource_can_be_created_updated_and_deleted() {
    let (node, created) = node_with_resource().await;
    assert!(created.generation > 0);
    assert_eq!(created.settle_within, Some(prost_types::Duration { seconds: 60, nanos: 0 }));
    let create =
        v1::CreateResourceRequest { resource: Some(v1::Resource { generation: 0, ..created.clone() }) };
    let status = node.resources().create_resource(create).await.unwrap_err();
    assert_eq!(code_and_reason(&status), (Code::AlreadyExists, "RESOURCE_EXISTS".into()));

    // An update raises the generation, so repeating it fails.
    let edited = v1::Resource { description: "edited".into(), ..created.clone() };
    let update = v1::UpdateResourceRequest { resource: Some(edited) };
    let updated = node.resources().update_resource(update.clone()).await.unwrap().into_inner();
    assert!(updated.generation > created.generation);
    let stale = node.resources().update_resource(update).await.unwrap_err();
    assert_eq!(code_and_reason(&stale), (Code::Aborted, "STALE_GENERATION".into()));

    let get = v1::GetResourceRequest { name: "vendor/account".into() };
    assert_eq!(node.resources().get_resource(get.clone()).await.unwrap().into_inner(), updated);
    let delete = v1::DeleteResourceRequest {
        name: "vendor/account".into(),
        generation: updated.generation,
        force: false,
    };
    node.resources().delete_resource(delete).await.unwrap();
    let gone = node.resources().get_resource(get).await.unwrap_err();
    assert_eq!(code_and_reason(&gone), (Code::NotFound, "RESOURCE_NOT_FOUND".into()));
}

#[tokio::test]
async fn an_update_fails_if_the_old_definition_cannot_be_read() {
    let mut replica = real_limiter();
    let node = TestNode::leader(move |call| match call {
        Call::Query(Query::Resource(_)) => {
            Some(Err(ReplicaError::Overloaded { retry_after: Nanos::from_millis(50) }))
        }
        call => replica(call),
    })
    .await;
    let resource = Presets::embedded().read_resources(RESOURCE).unwrap().pop();
    let created = node.resources().create_resource(v1::CreateResourceRequest { resource }).await.unwrap();

    let resource = Some(v1::Resource { description: "edited".into(), ..created.into_inner() });
    let status = node.resources().update_resource(v1::UpdateResourceRequest { resource }).await.unwrap_err();

    assert_eq!(code_and_reason(&status), (Code::ResourceExhausted, "OVERLOADED".into()));
    assert!(
        matches!(node.replica_calls.lock().last(), Some(Call::Query(_))),
        "the update must not be proposed"
    );
}

#[tokio::test]
async fn resources_are_listed_page_by_page() {
    let (node, created) = node_with_resource().await;
    for n in 0..4 {
        let resource = v1::Resource { name: format!("vendor/{n}"), generation: 0, ..created.clone() };
        let create = v1::CreateResourceRequest { resource: Some(resource) };
        node.resources().create_resource(create).await.unwrap();
    }
    let mut names = Vec::new();
    let mut list = v1::ListResourcesRequest { page_size: 2, prefix: "vendor/".into(), ..Default::default() };
    loop {
        let page = node.resources().list_resources(list.clone()).await.unwrap().into_inner();
        assert!(page.resources.len() <= 2);
        names.extend(page.resources.into_iter().map(|resource| resource.name));
        if page.next_page_token.is_empty() {
            break;
        }
        list.page_token = page.next_page_token;
    }
    assert_eq!(names, ["vendor/0", "vendor/1", "vendor/2", "vendor/3", "vendor/account"]);
}

#[tokio::test]
async fn a_node_without_a_leader_returns_its_own_view_of_the_cluster() {
    let node = TestNode::leaderless(real_limiter()).await;
    let mut request = tonic::Request::new(v1::GetClusterRequest {});
    request.set_timeout(Duration::from_secs(5));
    let cluster = node.cluster().get_cluster(request).await.unwrap().into_inner();
    assert_eq!((cluster.cluster.as_str(), cluster.leader_id, cluster.answered_by), ("test", 0, NODE_ID));
}

#[tokio::test]
async fn the_retry_delay_is_short_if_only_the_concurrency_limit_is_exhausted() {
    let (node, _) = node_with_resource().await;
    acquire_granted(&node).await;
    acquire_granted(&node).await;

    // Both slots are taken, which gives a wait of 1 s. A cost of 100 also exceeds the 98 left of the daily
    // limit, so it waits a day.
    for (cost, seconds) in [(1, 1..2), (100, 80_000..100_000)] {
        let response = node.permits().acquire_permit(request_with_cost(cost)).await.unwrap().into_inner();
        let Some(Decision::Denied(denied)) = response.decision else {
            panic!("expected a denial, got {response:?}")
        };
        assert!(seconds.contains(&denied.retry_after.unwrap().seconds), "{denied:?}");
    }
}
