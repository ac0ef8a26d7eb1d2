//! Tests the reservation and the refusal of each kind of call.

use std::time::Duration;

use tollgate_limiter::ResultBytes;
use tonic::Code;
use tonic_types::StatusExt;
use v1::{acquire_permit_result::Result as RequestResult, stream_call};

use super::{
    coalesce::{coalesced, reply_with_largest_result},
    stream::{acquire_call, message, open_stream, read_answers},
    *,
};
use crate::memory_budget::{CALL_BYTES, Purpose};

fn waiting_request() -> v1::AcquirePermitRequest {
    let max_wait = Some(prost_types::Duration { seconds: 600, nanos: 0 });
    v1::AcquirePermitRequest { max_wait, ..request_with_cost(2) }
}

fn release_request() -> v1::ReleasePermitRequest {
    v1::ReleasePermitRequest { permit_id: "p0-1".into(), ..Default::default() }
}

async fn until_reserved(node: &TestNode, bytes: usize) {
    let reached = async {
        while node.state.memory.reserved() != bytes {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let outcome = tokio::time::timeout(Duration::from_secs(60), reached).await;
    assert!(outcome.is_ok(), "{} bytes are reserved, and not {bytes}", node.state.memory.reserved());
}

#[tokio::test]
async fn a_full_node_refuses_a_request_with_a_retry_delay_and_passes_a_release() {
    let node = TestNode::leader(reply_by_cost).await;
    let full = node.state.memory.fill(Purpose::Permits);
    let refusal = node.permits().acquire_permit(request_with_cost(1)).await.unwrap_err();
    assert_eq!(code_and_reason(&refusal), (Code::ResourceExhausted, "OVERLOADED".into()));
    assert!(refusal.get_error_details().retry_info().is_some());
    assert!(node.replica_calls.lock().is_empty());

    let unknown_permit = node.permits().release_permit(release_request()).await.unwrap_err();
    assert_eq!(unknown_permit.code(), Code::NotFound, "only the replica knows that");

    drop(full);
    node.permits().acquire_permit(request_with_cost(1)).await.unwrap();
    until_reserved(&node, 0).await;
}

#[tokio::test]
async fn a_full_node_refuses_the_requests_of_a_batch_one_by_one_unless_they_wait() {
    let node = TestNode::leader(reply_by_cost).await;
    let _full = node.state.memory.fill(Purpose::Permits);
    let batch = v1::AcquirePermitsRequest { requests: vec![request_with_cost(1), waiting_request()] };
    let results = node.permits().acquire_permits(batch).await.unwrap().into_inner().results;
    let results: Vec<_> = results.into_iter().map(|result| result.result.unwrap()).collect();
    let [RequestResult::Error(refusal), RequestResult::Response(_)] = &results[..] else {
        panic!("{results:?}")
    };
    assert_eq!(refusal.reason, "OVERLOADED");
    assert!(refusal.retry_after.is_some());
}

#[tokio::test]
async fn a_stream_stays_open_at_a_full_node_and_passes_releases() {
    let node = TestNode::leader(reply_by_cost).await;
    let (sender, mut answers) = open_stream(&node).await;
    let full = node.state.memory.fill(Purpose::Permits);
    let release = Some(stream_call::Call::Release(release_request()));
    let calls = vec![
        acquire_call(1, request_with_cost(1)),
        acquire_call(2, waiting_request()),
        v1::StreamCall { id: 3, call: release, timeout: None },
    ];
    sender.send(message(calls)).await.unwrap();
    let by_id = read_answers(&mut answers, 3).await;
    assert_eq!(by_id.into_values().collect::<Vec<_>>(), ["OVERLOADED ", "p0-2", "PERMIT_NOT_FOUND "]);

    drop(full);
    sender.send(message(vec![acquire_call(4, request_with_cost(1))])).await.unwrap();
    assert_eq!(read_answers(&mut answers, 1).await[&4], "p0-1");
    // The idle stream reserves nothing.
    until_reserved(&node, 0).await;
}

#[tokio::test]
async fn a_short_message_of_a_stream_waits_while_streams_have_no_room() {
    let node = TestNode::leader(reply_by_cost).await;
    let (sender, mut answers) = open_stream(&node).await;
    let full = node.state.memory.fill(Purpose::Stream);
    sender.send(message(vec![acquire_call(1, request_with_cost(1))])).await.unwrap();
    let unknown_permit = node.permits().release_permit(release_request()).await.unwrap_err();
    assert_eq!(unknown_permit.code(), Code::NotFound, "single calls have room");
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(node.replica_calls.lock().len(), 1);

    drop(full);
    assert_eq!(read_answers(&mut answers, 1).await[&1], "p0-1");
}

#[tokio::test]
async fn the_unread_results_of_a_stream_count_among_the_permit_requests() {
    let node = TestNode::leader(reply_with_largest_result).await;
    let (sender, mut answers) = open_stream(&node).await;
    sender.send(message((0..1_000).map(|id| acquire_call(id, coalesced("k"))).collect())).await.unwrap();
    let first = answers.message().await.unwrap().unwrap().answers.len();
    // The results have 16 MB, of which flow control lets a few pass.
    assert!(node.state.memory.reserved_for(Purpose::Permits) > 8_000_000);
    assert_eq!(node.state.memory.reserved_for(Purpose::Other), 0);

    read_answers(&mut answers, 1_000 - first).await;
    until_reserved(&node, 0).await;
}

#[tokio::test]
async fn a_request_reserves_room_for_the_result_that_it_may_share() {
    let node = TestNode::leader(never_reply).await;
    let mut permits = node.permits();
    let request = with_long_deadline(coalesced("k"));
    let _open = tokio::spawn(async move { permits.acquire_permit(request).await.is_ok() });
    until_reserved(&node, CALL_BYTES + ResultBytes::MAX).await;
}

#[tokio::test]
async fn open_requests_count_once_each_unless_they_wait() {
    let node = TestNode::leader(never_reply).await;
    let requests = vec![request_with_cost(1), waiting_request()];
    let mut open = tokio::task::JoinSet::new();
    for request in requests.clone() {
        let mut permits = node.permits();
        open.spawn(async move { permits.acquire_permit(with_long_deadline(request)).await.is_ok() });
    }
    let mut permits = node.permits();
    let batch = v1::AcquirePermitsRequest { requests: [&requests[..], &requests[..]].concat() };
    open.spawn(async move { permits.acquire_permits(with_long_deadline(batch)).await.is_ok() });
    let (sender, _answers) = open_stream(&node).await;
    let timeout = Some(prost_types::Duration { seconds: 600, nanos: 0 });
    let calls =
        (1..).zip(requests).map(|(id, request)| v1::StreamCall { timeout, ..acquire_call(id, request) });
    sender.send(message(calls.collect())).await.unwrap();

    node.wait_for_unanswered_calls(8).await;
    until_reserved(&node, 4 * CALL_BYTES).await;

    open.abort_all();
    sender.send(v1::StreamPermitsRequest { calls: vec![], cancelled: vec![1] }).await.unwrap();
    until_reserved(&node, 0).await;
}

fn with_long_deadline<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(Duration::from_secs(600));
    request
}
