//! `StreamPermits`: responses by id, back-pressure, cancellation, and the end of a stream.

use std::{collections::BTreeMap, time::Duration};

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};
use tonic_types::StatusExt;
use v1::{stream_answer::Answer, stream_call};

use super::*;

pub(super) async fn open_stream(
    node: &TestNode,
) -> (mpsc::Sender<v1::StreamPermitsRequest>, Streaming<v1::StreamPermitsResponse>) {
    let (sender, receiver) = mpsc::channel(4);
    let answers = node.permits().stream_permits(ReceiverStream::new(receiver)).await.unwrap().into_inner();
    (sender, answers)
}

pub(super) fn acquire_call(id: u64, request: v1::AcquirePermitRequest) -> v1::StreamCall {
    v1::StreamCall { id, call: Some(stream_call::Call::Acquire(request)), timeout: None }
}

pub(super) fn message(calls: Vec<v1::StreamCall>) -> v1::StreamPermitsRequest {
    v1::StreamPermitsRequest { calls, cancelled: vec![] }
}

/// Whether the node has cancelled the first call that the replica left unanswered.
fn is_first_call_cancelled(node: &TestNode) -> bool {
    let unanswered = node.unanswered_calls.lock();
    let (_call, pending) = &unanswered[0];
    pending.caller.is_closed()
}

/// Reads at least `count` responses, and returns a summary of each by call id.
pub(super) async fn read_answers(
    answers: &mut Streaming<v1::StreamPermitsResponse>,
    count: usize,
) -> BTreeMap<u64, String> {
    let mut by_id = BTreeMap::new();
    while by_id.len() < count {
        for answer in answers.message().await.unwrap().expect("more answers").answers {
            let text = match answer.answer.unwrap() {
                Answer::Acquired(response) => describe_decision(response),
                Answer::Error(error) => format!("{} {}", error.reason, error.field),
                other => format!("{other:?}"),
            };
            assert_eq!(by_id.insert(answer.id, text), None, "a call was answered twice");
        }
    }
    by_id
}

#[tokio::test]
async fn valid_and_invalid_calls_on_a_stream_are_each_answered_by_id() {
    let node = TestNode::leader(reply_by_cost).await;
    let (sender, mut answers) = open_stream(&node).await;
    let renew = v1::RenewPermitRequest { permit_id: "p0-1".into(), lease: None };
    let invalid = vec![
        acquire_call(1000, request_with_cost(INVALID_COST)),
        v1::StreamCall { id: 1001, call: Some(stream_call::Call::Renew(renew)), timeout: None },
        v1::StreamCall { id: 1002, call: None, timeout: None },
        v1::StreamCall {
            timeout: Some(prost_types::Duration { seconds: -1, nanos: 0 }),
            ..acquire_call(1003, request_with_cost(1))
        },
        v1::StreamCall {
            timeout: Some(prost_types::Duration { seconds: 3601, nanos: 0 }),
            ..acquire_call(1004, request_with_cost(1))
        },
    ];
    sender
        .send(message((1..1000).map(|id| acquire_call(id, request_with_cost(id % 101 + 1))).collect()))
        .await
        .unwrap();
    sender.send(message(invalid)).await.unwrap();
    drop(sender);

    let by_id = read_answers(&mut answers, 1004).await;

    // These three calls cost their id plus 1: 9 is granted, 100 is denied, and 101 fails.
    assert_eq!(by_id[&8], "p0-9");
    assert_eq!(by_id[&99], "denied by daily");
    assert_eq!(by_id[&100], "RESOURCE_NOT_FOUND ");
    assert_eq!(by_id[&1000], "INVALID_FIELD cost");
    assert_eq!(by_id[&1001], "PERMIT_NOT_FOUND ");
    assert_eq!(by_id[&1002], "INVALID_FIELD call");
    assert_eq!(by_id[&1003], "INVALID_FIELD timeout");
    assert_eq!(by_id[&1004], "INVALID_FIELD timeout");
    assert!(answers.message().await.unwrap().is_none());
}

#[tokio::test]
async fn a_timeout_fails_only_its_own_call() {
    let node = TestNode::leader(never_reply).await;
    let (sender, mut answers) = open_stream(&node).await;
    let timeout = Some(prost_types::Duration { seconds: 0, nanos: 50_000_000 });
    sender
        .send(message(vec![
            acquire_call(1, request_with_cost(1)),
            v1::StreamCall { timeout, ..acquire_call(2, request_with_cost(2)) },
        ]))
        .await
        .unwrap();
    assert_eq!(read_answers(&mut answers, 1).await, [(2, "OUTCOME_UNKNOWN ".to_owned())].into());
    assert!(!is_first_call_cancelled(&node));
}

#[tokio::test]
async fn a_malformed_message_ends_the_stream() {
    let node = TestNode::leader(reply_by_cost).await;
    let cancelling = |count, calls| v1::StreamPermitsRequest { calls, cancelled: (0..count).collect() };
    for (malformed, field) in [
        (message(vec![]), "calls"),
        (message(vec![acquire_call(1, request_with_cost(1)); 1001]), "calls"),
        (cancelling(1, vec![acquire_call(1, request_with_cost(1)); 1001]), "calls"),
        (cancelling(1001, vec![]), "cancelled"),
    ] {
        let (sender, mut answers) = open_stream(&node).await;
        sender.send(malformed).await.unwrap();
        let status = answers.message().await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
        assert_eq!(status.get_error_details().bad_request().unwrap().field_violations[0].field, field);
    }

    // An oversized message also ends the stream.
    let (sender, mut answers) = open_stream(&node).await;
    let request = v1::AcquirePermitRequest { request_id: "i".repeat(2 << 20), ..request_with_cost(1) };
    let oversize = acquire_call(1, request);
    sender.send(message(vec![oversize])).await.unwrap();
    assert_eq!(answers.message().await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(*node.replica_calls.lock(), []);
}

#[tokio::test]
async fn closing_a_stream_cancels_its_unanswered_calls() {
    let node = TestNode::leader(never_reply).await;
    let (sender, answers) = open_stream(&node).await;
    sender
        .send(message(vec![acquire_call(1, request_with_cost(1)), acquire_call(2, request_with_cost(2))]))
        .await
        .unwrap();
    node.wait_for_unanswered_calls(2).await;
    drop((sender, answers));
    while !node.unanswered_calls.lock().iter().all(|(_, pending)| pending.caller.is_closed()) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn cancelling_one_call_does_not_affect_the_others() {
    let node = TestNode::leader(never_reply).await;
    let (sender, mut answers) = open_stream(&node).await;
    sender
        .send(message(vec![
            acquire_call(1, request_with_cost(1)),
            acquire_call(2, request_with_cost(2)),
            acquire_call(3, request_with_cost(3)),
        ]))
        .await
        .unwrap();
    node.wait_for_unanswered_calls(3).await;

    // A message may contain only cancellations. An unknown id is ignored.
    let cancelled = vec![2, 99];
    sender.send(v1::StreamPermitsRequest { calls: vec![], cancelled }).await.unwrap();
    let is_second = |call: &Call| matches!(call, Call::Command { command: Command::Acquire(acquire), .. } if acquire.cost == 2);
    while !node
        .unanswered_calls
        .lock()
        .iter()
        .any(|(call, pending)| is_second(call) && pending.caller.is_closed())
    {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    // Reply to the other two calls.
    for (call, pending) in
        node.unanswered_calls.lock().drain(..).filter(|(_, pending)| !pending.caller.is_closed())
    {
        let undelivered = pending.caller.send(reply_by_cost(&call).unwrap());
        assert_eq!(undelivered, None);
    }
    drop(sender);
    let expected = [(1, "p0-1".to_owned()), (3, "p0-3".to_owned())];
    assert_eq!(read_answers(&mut answers, 2).await, expected.into());
    assert!(answers.message().await.unwrap().is_none(), "the cancelled call must get no answer");
}

#[tokio::test]
async fn cancelling_waiting_requests_lets_a_full_stream_accept_new_requests() {
    let node = TestNode::leader(never_reply).await;
    let (sender, mut answers) = open_stream(&node).await;
    let waiting_call = |id| {
        let max_wait = Some(prost_types::Duration { seconds: 600, nanos: 0 });
        let request = v1::AcquirePermitRequest { max_wait, ..request_with_cost(1) };
        v1::StreamCall { id, call: Some(stream_call::Call::Acquire(request)), timeout: None }
    };

    // Fill the stream to its limit of 10,000 waiting requests, so that the next request is rejected.
    for thousand in 0..10 {
        let ids = thousand * 1_000..(thousand + 1) * 1_000;
        sender.send(message(ids.map(waiting_call).collect())).await.unwrap();
    }
    sender.send(message(vec![waiting_call(10_000)])).await.unwrap();
    assert_eq!(read_answers(&mut answers, 1).await, [(10_000, "OVERLOADED ".to_owned())].into());

    // Cancel 1,000 requests, and send 1,000 new requests in their place.
    let cancelled = (0..1_000).collect();
    sender.send(v1::StreamPermitsRequest { calls: vec![], cancelled }).await.unwrap();
    sender.send(message((20_000..21_000).map(waiting_call).collect())).await.unwrap();
    node.wait_for_unanswered_calls(11_000).await;
    let open = node.unanswered_calls.lock().iter().filter(|(_, pending)| !pending.caller.is_closed()).count();
    assert_eq!(open, 10_000);
}

#[tokio::test]
async fn a_stream_starts_no_more_calls_while_ten_thousand_are_in_flight() {
    let node = TestNode::leader(never_reply).await;
    let (sender, _answers) = open_stream(&node).await;
    for _ in 0..10 {
        sender
            .send(message((0..1000).map(|id| acquire_call(id, request_with_cost(1))).collect()))
            .await
            .unwrap();
    }
    node.wait_for_unanswered_calls(10_000).await;
    sender.send(message(vec![acquire_call(1, request_with_cost(1))])).await.unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(node.unanswered_calls.lock().len(), 10_000);
}

#[tokio::test]
async fn a_stopping_node_answers_open_calls_before_it_ends_the_stream() {
    let node = TestNode::leader(never_reply).await;
    let (sender, mut answers) = open_stream(&node).await;
    sender.send(message(vec![acquire_call(1, request_with_cost(1))])).await.unwrap();
    node.wait_for_unanswered_calls(1).await;
    node.state.stopping.cancel();
    let (call, pending) = node.unanswered_calls.lock().remove(0);
    let undelivered = pending.caller.send(reply_by_cost(&call).unwrap());
    assert_eq!(undelivered, None);
    assert_eq!(read_answers(&mut answers, 1).await, [(1, "p0-1".to_owned())].into());
    let status = answers.message().await.unwrap_err();
    assert_eq!(status.get_error_details().error_info().unwrap().reason, "SHUTTING_DOWN");
}

#[tokio::test]
async fn a_follower_sends_the_address_of_each_new_leader_on_the_stream() {
    let node = TestNode::leader(reply_by_cost).await;
    let set_leader = |id| {
        node.status.send_modify(|status| {
            let mut members = Members::clone(&status.members);
            let this = members.by_id[&NODE_ID].clone();
            members.by_id.insert(id, Member { id, client_address: format!("127.0.0.1:76{id}0"), ..this });
            status.members = members.into();
            status.leader = Some(id);
        });
    };
    set_leader(2);
    let (sender, mut answers) = open_stream(&node).await;
    let leader = async |answers: &mut Streaming<v1::StreamPermitsResponse>| {
        let message = answers.message().await.unwrap().unwrap();
        assert_eq!(message.answers, []);
        message.leader
    };

    // The leader is named before the client sends a call.
    assert_eq!(leader(&mut answers).await, "127.0.0.1:7620");
    set_leader(3);

    // This node rejects the empty call without asking the leader.
    let refused = v1::StreamCall { id: 1, call: None, timeout: None };
    sender.send(message(vec![refused.clone()])).await.unwrap();
    assert_eq!(read_answers(&mut answers, 1).await, [(1, "INVALID_FIELD call".to_owned())].into());
    assert_eq!(leader(&mut answers).await, "127.0.0.1:7630");

    // This node itself is not named, and no leader is named twice.
    set_leader(NODE_ID);
    sender.send(message(vec![refused])).await.unwrap();
    drop(sender);
    assert_eq!(read_answers(&mut answers, 1).await.len(), 1);
    assert_eq!(answers.message().await.unwrap(), None);
}

#[tokio::test]
async fn cancelling_a_streamed_call_during_a_retry_cancels_it_at_the_leader() {
    // Fail the first attempt, so that the node retries the call. The retry gets no reply.
    let mut first = Some(Err(ReplicaError::NoLeader));
    let node = TestNode::leader(move |_| first.take()).await;
    let (sender, _answers) = open_stream(&node).await;
    sender.send(message(vec![acquire_call(1, request_with_cost(1))])).await.unwrap();
    node.wait_for_unanswered_calls(1).await;
    sender.send(v1::StreamPermitsRequest { calls: vec![], cancelled: vec![1] }).await.unwrap();
    let closed = async {
        while !is_first_call_cancelled(&node) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), closed)
        .await
        .expect("the cancellation should reach the leader");
}
