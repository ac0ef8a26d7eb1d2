//! Tests that the client transparently sends concurrent permit requests and releases on one gRPC stream,
//! instead of as unary RPCs.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use tollgate_client::{Client, Error};
use tonic::{Code, Status};

use crate::fake_node::{FakeNode, eventually, granted, node_error, permit_without_slot};

/// Acquires and releases 20 permits at once, and returns their ids.
async fn acquire_and_release_twenty(client: &Client) -> BTreeSet<String> {
    let acquire_and_release = |_| async {
        let permit = client.acquire("r").await.unwrap();
        let id = permit.id().to_owned();
        permit.release().await.unwrap();
        id
    };
    join_all((0..20).map(acquire_and_release)).await.into_iter().collect()
}

/// A node with which the client has an open stream.
async fn connect_with_open_stream() -> (FakeNode, Client) {
    let node = FakeNode::in_memory().await.with_streams();
    node.grant_slots_with_lease(Duration::from_secs(60));
    let client = node.client();
    acquire_and_release_twenty(&client).await;
    tokio::time::sleep(Duration::from_millis(1)).await;
    (node, client)
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_share_a_stream_and_each_gets_its_own_answer() {
    let (node, client) = connect_with_open_stream().await;
    let streamed_before = node.state().streamed_calls;
    let releases_before = node.state().releases.len();
    let ids = acquire_and_release_twenty(&client).await;
    let state = node.state();
    assert_eq!(ids.len(), 20);
    assert_eq!(state.streamed_calls - streamed_before, 40, "20 requests and 20 releases");
    assert_eq!(
        state.releases[releases_before..]
            .iter()
            .map(|release| release.permit_id.clone())
            .collect::<BTreeSet<_>>(),
        ids
    );
}

#[tokio::test(start_paused = true)]
async fn most_requests_of_a_burst_use_the_stream_even_after_an_idle_period() {
    let (node, client) = connect_with_open_stream().await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let streamed_before = node.state().streamed_calls;
    assert_eq!(acquire_and_release_twenty(&client).await.len(), 20);

    // Of the 40 RPCs, the first three requests and the first three releases may be unary.
    assert!(
        node.state().streamed_calls - streamed_before >= 34,
        "{} calls were streamed",
        node.state().streamed_calls - streamed_before
    );
}

#[tokio::test(start_paused = true)]
async fn concurrent_requests_fall_back_to_unary_rpcs_if_the_stream_cannot_be_reopened() {
    let (node, client) = connect_with_open_stream().await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    node.state().supports_streams = false;
    let streamed_before = node.state().streamed_calls;
    assert_eq!(acquire_and_release_twenty(&client).await.len(), 20);
    assert_eq!(node.state().streamed_calls, streamed_before);
}

#[tokio::test(start_paused = true)]
async fn sequential_requests_do_not_open_a_stream() {
    let node = FakeNode::in_memory().await.with_streams();
    let client = node.client();
    for _ in 0..20 {
        drop(client.acquire("r").await.unwrap());
    }
    assert_eq!(node.state().streams_opened, 0);
}

#[tokio::test(start_paused = true)]
async fn requests_fall_back_to_unary_rpcs_if_the_node_has_no_streams() {
    let node = FakeNode::in_memory().await;
    let client = node.client();
    for _ in 0..3 {
        assert_eq!(acquire_and_release_twenty(&client).await.len(), 20);
    }
    assert_eq!(node.state().acquire_requests.len(), 60);
}

#[tokio::test(start_paused = true)]
async fn an_error_on_the_stream_fails_only_its_own_call() {
    let (node, client) = connect_with_open_stream().await;
    node.on_acquire(|request, _| match request.resource.as_str() {
        "r" => granted(permit_without_slot("permit-1")),
        _ => Err(node_error(Code::NotFound, "RESOURCE_NOT_FOUND")),
    });
    let streamed_before = node.state().streamed_calls;
    let (unknown, known) = tokio::join!(client.acquire("unknown"), client.acquire("r"));
    assert!(matches!(unknown, Err(Error::NotFound { .. })), "{unknown:?}");
    assert_eq!(known.unwrap().id(), "permit-1");
    assert_eq!(node.state().streamed_calls - streamed_before, 2);
}

#[tokio::test(start_paused = true)]
async fn a_call_on_a_broken_stream_is_sent_again_with_its_request_id() {
    let (node, client) = connect_with_open_stream().await;
    node.state().acquire_requests.clear();
    node.on_acquire(|_, request_number| {
        if request_number == 1 {
            Err(Status::unavailable("reset"))
        } else {
            granted(permit_without_slot("permit-1"))
        }
    });
    assert_eq!(client.acquire("r").await.unwrap().id(), "permit-1");
    let state = node.state();
    assert_eq!(state.acquire_requests.len(), 2);
    assert_eq!(state.acquire_requests[0].request_id, state.acquire_requests[1].request_id);
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_streamed_request_removes_it_from_the_servers_queue() {
    let (node, client) = connect_with_open_stream().await;

    // Requests that may wait use a separate connection. Send a burst of them to open its stream.
    let wait = || client.acquire("r").wait_up_to(Duration::from_secs(60)).into_future();
    join_all((0..20).map(|_| wait())).await;
    tokio::time::sleep(Duration::from_millis(1)).await;

    // Queue one request on that stream, and then cancel it.
    node.state().queues_requests = true;
    let streamed_before = node.state().streamed_calls;
    let waiting = tokio::spawn(wait());
    eventually(|| node.state().queue_length == 1).await;
    assert_eq!(node.state().streamed_calls - streamed_before, 1);
    waiting.abort();
    eventually(|| node.state().queue_length == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_large_burst_is_split_into_stream_messages_of_128_requests() {
    let (node, client) = connect_with_open_stream().await;
    node.state().message_sizes.clear();
    let permits = join_all((0..200).map(|_| client.acquire("r").into_future())).await;
    assert!(permits.iter().all(Result::is_ok));

    // The client flushes a message as soon as it has 128 requests.
    assert_eq!(node.state().message_sizes, [128, 72]);
}
