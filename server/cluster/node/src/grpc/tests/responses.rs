//! Behaviour that all responses share: leader metadata, deadlines, order, and status codes.

use std::time::Duration;

use tollgate_limiter::Violation;
use tollgate_proto::v1::permit_service_server::PermitService;
use tollgate_replica::call::{MemberChange, MemberRefusal, MemberView};
use tonic::{Code, Request};
use tonic_types::StatusExt;

use super::*;
use crate::{grpc::permit::Permits, status::ApiError};

/// Long enough to get the largest response margin, so that a loaded machine also responds in time.
const DEADLINE: Duration = Duration::from_secs(1);

#[tokio::test]
async fn responses_and_errors_name_the_leader() {
    let node = TestNode::leader(reply_by_cost).await;
    let granted = node.permits().acquire_permit(request_with_cost(7)).await.unwrap();
    assert_eq!(granted.metadata().get("tollgate-leader").unwrap(), "127.0.0.1:7600");
    assert_eq!(granted.metadata().get("tollgate-leader-id").unwrap(), "1");
    assert_eq!(describe_decision(granted.into_inner()), "p0-7");

    let refused = node.permits().acquire_permit(request_with_cost(INVALID_COST)).await.unwrap_err();
    assert_eq!(refused.metadata().get("tollgate-leader").unwrap(), "127.0.0.1:7600");
}

#[tokio::test]
async fn a_denied_permit_request_returns_grpc_status_ok_with_the_reason_and_retry_delay() {
    let node = TestNode::leader(reply_by_cost).await;
    let denied = node.permits().acquire_permit(request_with_cost(DENIED_COST)).await.unwrap().into_inner();
    let Some(Decision::Denied(denied)) = denied.decision else { panic!("expected a denial") };
    assert_eq!(denied.reason(), v1::DenialReason::LimitExhausted);
    assert_eq!(denied.retry_after, Some(prost_types::Duration { seconds: 1, nanos: 500_000_000 }));
}

#[tokio::test]
async fn a_batch_is_forwarded_and_answered_in_order() {
    let node = TestNode::leader(reply_by_cost).await;

    // Cycle through grants, denials and unknown resources, and make one request invalid.
    let costs: Vec<u64> = (0..1000).map(|n| if n == 17 { INVALID_COST } else { n % 102 + 1 }).collect();
    let requests = costs.iter().map(|cost| request_with_cost(*cost)).collect();
    let answers =
        node.permits().acquire_permits(v1::AcquirePermitsRequest { requests }).await.unwrap().into_inner();

    let summaries: Vec<String> = answers
        .results
        .into_iter()
        .map(|result| match result.result.unwrap() {
            v1::acquire_permit_result::Result::Response(response) => describe_decision(response),
            v1::acquire_permit_result::Result::Error(error) => format!("{} {}", error.reason, error.field),
        })
        .collect();
    let expected: Vec<String> = costs
        .iter()
        .map(|cost| match *cost {
            INVALID_COST => "INVALID_FIELD cost".into(),
            1..DENIED_COST => format!("p0-{cost:x}"),
            DENIED_COST => "denied by daily".into(),
            _ => "RESOURCE_NOT_FOUND ".into(),
        })
        .collect();
    assert_eq!(summaries, expected);

    // The replica received all valid requests, in order.
    let sent: Vec<u64> = node
        .replica_calls
        .lock()
        .iter()
        .map(|call| match call {
            Call::Command { command: Command::Acquire(acquire), .. } => acquire.cost,
            other => panic!("expected an acquire, got {other:?}"),
        })
        .collect();
    assert_eq!(sent, costs.iter().copied().filter(|cost| *cost != INVALID_COST).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_not_found_error_names_the_missing_resource_or_permit() {
    let node = TestNode::leader(reply_not_found).await;
    let assert_not_found = |answer: Result<(), tonic::Status>, name: &str| {
        let status = answer.unwrap_err();
        assert_eq!(status.code(), Code::NotFound);
        assert!(status.message().starts_with(&format!("{name}: ")), "{status:?}");
    };
    let resource = "vendor/account";
    let id = "p0-2a";
    assert_not_found(node.permits().acquire_permit(request_with_cost(1)).await.map(drop), resource);
    let renewal = v1::RenewPermitRequest { permit_id: id.into(), ..Default::default() };
    assert_not_found(node.permits().renew_permit(renewal).await.map(drop), id);
    let release = v1::ReleasePermitRequest { permit_id: id.into(), ..Default::default() };
    assert_not_found(node.permits().release_permit(release).await.map(drop), id);
    let deletion = v1::DeleteResourceRequest { name: resource.into(), ..Default::default() };
    assert_not_found(node.resources().delete_resource(deletion).await.map(drop), resource);
    let pause = v1::PauseResourceRequest { name: resource.into(), ..Default::default() };
    assert_not_found(node.resources().pause_resource(pause).await.map(drop), resource);
    let resume_command = v1::ResumeResourceRequest { name: resource.into(), ..Default::default() };
    assert_not_found(node.resources().resume_resource(resume_command).await.map(drop), resource);
    let name = resource.into();
    let state = v1::KeyState::Draining.into();
    let key_state_command = v1::SetKeyStateRequest { name, key: "blue".into(), state };
    assert_not_found(node.resources().set_key_state(key_state_command).await.map(drop), resource);
}

#[tokio::test]
async fn without_a_leader_a_batch_fails_as_a_whole() {
    let node = TestNode::leaderless(reply_by_cost).await;
    let mut request = Request::new(v1::AcquirePermitsRequest {
        requests: vec![request_with_cost(1), request_with_cost(2)],
    });
    request.set_timeout(DEADLINE);

    // Call the service directly. A gRPC client enforces the deadline too, and on a loaded machine it could
    // time out first.
    let status = Permits::new(node.state.clone()).acquire_permits(request).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    assert_eq!(status.get_error_details().error_info().unwrap().reason, "NO_LEADER");
}

#[tokio::test]
async fn an_expired_deadline_reports_an_unknown_outcome() {
    let node = TestNode::leader(never_reply).await;
    let mut request = Request::new(request_with_cost(1));
    request.set_timeout(Duration::from_millis(20));

    // Call the service directly. A gRPC client enforces the deadline too, and on a loaded machine it could
    // time out first.
    let status = Permits::new(node.state.clone()).acquire_permit(request).await.unwrap_err();
    assert_eq!(status.code(), Code::DeadlineExceeded);
    assert_eq!(status.get_error_details().error_info().unwrap().reason, "OUTCOME_UNKNOWN");

    // Wait until the call has reached the replica, and check that the replica sees it as cancelled.
    while node.unanswered_calls.lock().is_empty() {
        tokio::task::yield_now().await;
    }
    let unanswered = node.unanswered_calls.lock();
    let (_call, pending) = &unanswered[0];
    assert!(pending.caller.is_closed());
}

#[tokio::test]
async fn metrics_count_grpc_calls_by_method_and_status_code() {
    let node = TestNode::leader(reply_by_cost).await;
    node.permits().acquire_permit(request_with_cost(1)).await.unwrap();
    node.permits().acquire_permit(request_with_cost(INVALID_COST)).await.unwrap_err();
    let count = |code| {
        let labels = crate::metrics::CallLabels { method: "AcquirePermit", code };
        node.state.metrics.calls.get_or_create(&labels).get()
    };
    assert_eq!((count("OK"), count("INVALID_ARGUMENT")), (1, 1));
}

/// Each error, with its expected gRPC code and reason.
fn error_mappings() -> Vec<(ApiError, Code, &'static str)> {
    let limit = LimitName::new("daily").unwrap();
    let wait = Nanos::from_millis(50);
    let violation = Violation::new("cost", "is too much");
    vec![
        (ReplicaError::NotLeader { leader: None }.into(), Code::Unavailable, "NO_LEADER"),
        (ReplicaError::NoLeader.into(), Code::Unavailable, "NO_LEADER"),
        (ReplicaError::Overloaded { retry_after: wait }.into(), Code::ResourceExhausted, "OVERLOADED"),
        (ReplicaError::OutcomeUnknown.into(), Code::Unavailable, "OUTCOME_UNKNOWN"),
        (ReplicaError::ShuttingDown.into(), Code::Unavailable, "SHUTTING_DOWN"),
        (ReplicaError::StorageFull.into(), Code::Unavailable, "STORAGE_FULL"),
        (ReplicaError::DeadlineExceeded.into(), Code::DeadlineExceeded, "OUTCOME_UNKNOWN"),
        (ReplicaError::Stalled.into(), Code::Unavailable, "NO_LEADER"),
        (ReplicaError::LateAttempt.into(), Code::Unavailable, "OUTCOME_UNKNOWN"),
        (ReplicaError::NoAnswer.into(), Code::DeadlineExceeded, "OUTCOME_UNKNOWN"),
        (CommandError::ResourceNotFound.into(), Code::NotFound, "RESOURCE_NOT_FOUND"),
        (CommandError::ResourceExists.into(), Code::AlreadyExists, "RESOURCE_EXISTS"),
        (CommandError::StaleGeneration { current: 3 }.into(), Code::Aborted, "STALE_GENERATION"),
        (
            CommandError::TooManyInstances {
                template: tollgate_limiter::ResourceName::or_template("a/*").unwrap(),
                max: 1,
            }
            .into(),
            Code::ResourceExhausted,
            "TOO_MANY_INSTANCES",
        ),
        (CommandError::TooManyResources { max: 1 }.into(), Code::ResourceExhausted, "TOO_MANY_RESOURCES"),
        (
            CommandError::TooManyScopeValues { limit, max: 1 }.into(),
            Code::ResourceExhausted,
            "TOO_MANY_SCOPE_VALUES",
        ),
        (CommandError::TooManyLeases { max: 1 }.into(), Code::ResourceExhausted, "TOO_MANY_LEASES"),
        (CommandError::TooManyCounters { max_bytes: 1 }.into(), Code::ResourceExhausted, "TOO_MANY_COUNTERS"),
        (CommandError::Invalid(violation).into(), Code::InvalidArgument, "INVALID_FIELD"),
        (CommandError::RequestIdReused.into(), Code::AlreadyExists, "REQUEST_ID_REUSED"),
        (CommandError::PermitNotFound.into(), Code::NotFound, "PERMIT_NOT_FOUND"),
        (CommandError::PermitEnded.into(), Code::FailedPrecondition, "PERMIT_ENDED"),
        (CommandError::PermitWithoutLease.into(), Code::FailedPrecondition, "PERMIT_WITHOUT_LEASE"),
        (MemberRefusal::Exists(1).into(), Code::AlreadyExists, "MEMBER_EXISTS"),
        (MemberRefusal::IdWasRemoved(1).into(), Code::FailedPrecondition, "MEMBER_REMOVED"),
        (MemberRefusal::NotFound(1).into(), Code::NotFound, "MEMBER_NOT_FOUND"),
        (MemberRefusal::ChangeInProgress.into(), Code::FailedPrecondition, "CHANGE_IN_PROGRESS"),
        (MemberRefusal::LastVoter(1).into(), Code::FailedPrecondition, "LAST_VOTER"),
        (MemberRefusal::NotAVoter(1).into(), Code::FailedPrecondition, "NOT_A_VOTER"),
        (
            MemberRefusal::TransferFailed(1, Some(tollgate_replica::call::TransferObstacle::Stalled)).into(),
            Code::FailedPrecondition,
            "CANNOT_TAKE_OVER",
        ),
        (MemberRefusal::TransferFailed(1, None).into(), Code::Unavailable, "TRANSFER_TIMED_OUT"),
        (MemberRefusal::WipedData(1).into(), Code::FailedPrecondition, "WIPED_DATA"),
        (
            MemberRefusal::QuorumLost { without: 1, missing: vec![2] }.into(),
            Code::FailedPrecondition,
            "QUORUM_LOST",
        ),
    ]
}

#[test]
fn each_error_maps_to_its_grpc_code_and_reason() {
    for (failure, code, reason) in error_mappings() {
        let status = failure.clone().into_status();
        let details = status.get_error_details();
        let info = details.error_info().unwrap();
        assert_eq!((status.code(), info.reason.as_str(), info.domain.as_str()), (code, reason, "tollgate"));
        assert!(!status.message().is_empty());
        let delay = details.retry_info().and_then(|info| info.retry_delay);
        assert_eq!(delay.is_some_and(|delay| delay >= Duration::from_millis(50)), reason == "OVERLOADED");
        assert_eq!(details.quota_failure().is_some(), reason.starts_with("TOO_MANY"));

        // A call within a batch or a stream reports the same error as a message instead of a status.
        let error = failure.into_call_error();
        assert_eq!((error.code, error.reason.as_str()), (i32::from(code), reason));
        assert_eq!(error.field, if reason == "INVALID_FIELD" { "cost" } else { "" });
        assert_eq!(error.retry_after.is_some(), reason == "OVERLOADED");
    }
}

#[tokio::test]
async fn a_moved_leader_is_reported_as_the_leader() {
    let node = TestNode::leader(|_| {
        let view = MemberView {
            member: members().by_id[&NODE_ID].clone(),
            voter: true,
            reachable: true,
            matched_index: 0,
            log_version: None,
            disk_is_low: false,
            disk_is_slow: false,
            is_stalled: false,
            requires_tokens: None,
            clock_offset_ns: None,
        };
        Some(Ok(Reply::Changed(Ok(MemberChange::Added(Box::new(view))))))
    })
    .await;
    let request = v1::AddMemberRequest {
        id: NODE_ID,
        peer_address: "127.0.0.1:7601".into(),
        client_address: "127.0.0.1:7600".into(),
        existing: true,
        ..Default::default()
    };
    let response = node.cluster().add_member(request).await.unwrap().into_inner();
    assert!(response.member.unwrap().leader);
}
