//! Tests request coalescing through the API. Among requests with the same coalesce key, one client makes the
//! vendor call and attaches the result to its release. The other clients receive that result instead of a
//! permit.

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tollgate_limiter::{
    CallOutcome, CallResult, CoalesceKey, CoalesceKeys, InvalidateResults, ResourceName, ResultBytes,
    SharedResult,
};
use tonic::{Code, Status};
use v1::{invalidate_results_request::Keys, stream_call};

use super::*;

const RESULT_BYTES_MAX: usize = ResultBytes::MAX;

fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}

pub(super) fn coalesced(key: &str) -> v1::AcquirePermitRequest {
    v1::AcquirePermitRequest { coalesce_key: key.into(), ..request_with_cost(1) }
}

fn release_with_result(result: &[u8]) -> v1::ReleasePermitRequest {
    let result = Some(result.to_vec());
    v1::ReleasePermitRequest { permit_id: "p0-1".into(), result, ..Default::default() }
}

/// A replica that answers every request with a shared result of the maximum size.
pub(super) fn reply_with_largest_result(_: &Call) -> ScriptedReply {
    let bytes = ResultBytes::new(&[7; RESULT_BYTES_MAX]).unwrap();
    let answer = Box::new(Ok(CommandOutcome::Shared(SharedResult { bytes, age: Nanos::from_secs(3) })));
    Some(Ok(Reply::Command { result: answer, waited: Nanos::from_secs(2) }))
}

#[tokio::test]
async fn invalid_coalesce_keys_and_results_name_their_field() {
    let node = TestNode::leader(reply_by_cost).await;
    let alternatives = vec![v1::Alternative { resource: "b".into(), ..Default::default() }];
    let acquires = [
        coalesced(&"k".repeat(257)),
        coalesced("\u{7}"),
        v1::AcquirePermitRequest { alternatives, ..coalesced("k") },
    ];
    for request in acquires {
        assert_invalid(node.permits().acquire_permit(request).await, "coalesce_key");
    }

    let with_outcome = |outcome: v1::Outcome| v1::ReleasePermitRequest {
        outcome: outcome.into(),
        ..release_with_result(b"x")
    };
    let with_ttl = |ttl| v1::ReleasePermitRequest { result_ttl: ttl, ..release_with_result(b"x") };

    // A failed call cannot have a result, and a result's TTL must be from 5 seconds to 30 days.
    let releases = [
        (release_with_result(&[7; RESULT_BYTES_MAX + 1]), "result"),
        (with_outcome(v1::Outcome::Throttled), "result"),
        (with_outcome(v1::Outcome::ServerError), "result"),
        (with_outcome(v1::Outcome::NotSent), "result"),
        (with_ttl(seconds(4)), "result_ttl"),
        (with_ttl(seconds(30 * 86_400 + 1)), "result_ttl"),
        (v1::ReleasePermitRequest { result: None, ..with_ttl(seconds(60)) }, "result_ttl"),
    ];
    for (request, field) in releases {
        assert_invalid(node.permits().release_permit(request).await, field);
    }

    let invalidate = |resource: &str, keys| v1::InvalidateResultsRequest { resource: resource.into(), keys };
    let invalidations = [
        (invalidate("", Some(Keys::Prefix(String::new()))), "resource"),
        (invalidate("a", None), "keys"),
        (invalidate("a", Some(Keys::Key(String::new()))), "key"),
        (invalidate("a", Some(Keys::Prefix("p".repeat(257)))), "prefix"),
    ];
    for (request, field) in invalidations {
        assert_invalid(node.permits().invalidate_results(request).await, field);
    }
    assert_eq!(*node.replica_calls.lock(), []);
}

#[tokio::test]
async fn the_node_passes_the_coalescing_fields_of_requests_to_the_replica() {
    // Only what the replica receives matters here.
    let node = TestNode::leader(reply_not_found).await;
    let ttl = seconds(60);
    let empty_release =
        v1::ReleasePermitRequest { outcome: v1::Outcome::ClientError.into(), ..release_with_result(b"") };
    for request in [
        v1::ReleasePermitRequest { result_ttl: ttl, ..release_with_result(&[7; RESULT_BYTES_MAX]) },
        empty_release,
    ] {
        let status = node.permits().release_permit(request).await.unwrap_err();
        assert_eq!(status.code(), Code::NotFound);
    }
    let _: Result<_, Status> = node.permits().acquire_permit(coalesced("contact/42")).await;
    let resource = "acme".to_owned();
    let keys = Some(Keys::Key("contact/42".into()));
    let request = v1::InvalidateResultsRequest { resource, keys };
    let status = node.permits().invalidate_results(request).await.unwrap_err();
    assert_eq!((status.code(), status.message().starts_with("acme")), (Code::NotFound, true));

    // Check the commands that reached the replica.
    let calls = std::mem::take(&mut *node.replica_calls.lock());
    let commands = calls.into_iter().filter_map(|call| match call {
        Call::Command { command, .. } => Some(command),
        // The node searches for a similar name, because the resource does not exist.
        Call::Query(_) => None,
        other => panic!("expected a command or a query, got {other:?}"),
    });
    let commands: Vec<_> = commands.collect();
    let [Command::Release(large_release), Command::Release(empty_release), Command::Acquire(acquire), last] =
        &commands[..]
    else {
        panic!("expected two releases, an acquire and an invalidation, got {commands:?}")
    };
    let result = |bytes: &[u8], ttl| Some(CallResult { bytes: ResultBytes::new(bytes).unwrap(), ttl });
    assert_eq!(large_release.result, result(&[7; RESULT_BYTES_MAX], Nanos::from_secs(60)));
    assert_eq!(
        (&empty_release.result, empty_release.outcome),
        (&result(b"", CallResult::TTL_MIN), CallOutcome::ClientError)
    );
    let key = CoalesceKey::new("contact/42").unwrap();
    assert_eq!(acquire.coalesce_key.as_ref(), Some(&key));
    let resource = ResourceName::new("acme").unwrap();
    let invalidation = InvalidateResults { resource, keys: CoalesceKeys::One(key), team: None };
    assert_eq!(*last, Command::InvalidateResults(invalidation));
}

#[tokio::test]
async fn a_coalesce_key_is_accepted_in_a_single_request_but_not_in_a_batch() {
    let node = TestNode::leader(reply_with_largest_result).await;
    let answer = node.permits().acquire_permit(coalesced("k")).await.unwrap().into_inner();
    let Some(Decision::Result(shared_result)) = answer.decision else {
        panic!("expected a shared result, got {answer:?}")
    };
    assert_eq!(
        (shared_result.result, shared_result.age, shared_result.waited),
        (vec![7; RESULT_BYTES_MAX], seconds(3), seconds(2))
    );

    let batch = v1::AcquirePermitsRequest { requests: vec![coalesced("k")] };
    let mut results = node.permits().acquire_permits(batch).await.unwrap().into_inner().results;
    let Some(v1::acquire_permit_result::Result::Error(error)) = results.remove(0).result else {
        panic!("expected an error")
    };
    assert_eq!((error.code, error.field.as_str()), (Code::InvalidArgument.into(), "coalesce_key"));
}

#[tokio::test]
async fn large_shared_results_are_split_across_stream_messages() {
    const CALLS: usize = 600;

    let node = TestNode::leader(never_reply).await;
    let (sender, receiver) = mpsc::channel(1);
    let mut answers =
        node.permits().stream_permits(ReceiverStream::new(receiver)).await.unwrap().into_inner();
    let call =
        |id| v1::StreamCall { id, call: Some(stream_call::Call::Acquire(coalesced("k"))), timeout: None };
    let message =
        v1::StreamPermitsRequest { calls: (0..CALLS as u64).map(call).collect(), cancelled: vec![] };
    sender.send(message).await.unwrap();
    while node.unanswered_calls.lock().len() < CALLS {
        tokio::task::yield_now().await;
    }

    // Reply to all calls at once. The results total 9.4 MiB, and a client accepts 4 MiB per message.
    for (call, pending) in node.unanswered_calls.lock().drain(..) {
        let undelivered = pending.caller.send(reply_with_largest_result(&call).unwrap());
        assert_eq!(undelivered, None);
    }
    let mut answered = 0;
    while answered < CALLS {
        answered += answers.message().await.unwrap().expect("more answers").answers.len();
    }
    assert_eq!(answered, CALLS);
}
