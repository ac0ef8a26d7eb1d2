//! Thousands of calls on one connection must not trigger the flood protection of the HTTP/2 library.
//!
//! These tests have their own process. They keep the threads busy that all clients of a process share, so the
//! requests of other tests would time out.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

#[allow(dead_code, unused_imports, reason = "the client's other tests use the rest")]
#[path = "client/fake_node/mod.rs"]
mod fake_node;

use std::{collections::HashSet, time::Duration};

use tokio::{sync::Mutex, task::JoinSet};
use tollgate_client::{Answer, Client, Error, Limiter, Priority};
use tonic::transport::Endpoint;

use crate::fake_node::{FakeNode, eventually};

/// Thousands of requests can take minutes on a busy machine.
const LONG_WAIT: Duration = Duration::from_secs(900);

/// Nearly the maximum number of requests that may wait on one connection to a node.
const REQUEST_COUNT: usize = 15_000;

/// Serialises these tests. All clients share two threads, so concurrent tests would make keep-alive pings
/// time out.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// Starts `size` permit requests, and waits until the node has seen them all. Some may be between two long
/// polls.
async fn spawn_queued_requests(
    node: &FakeNode,
    client: &Client,
    resource: &'static str,
    size: usize,
) -> JoinSet<Result<(), Error>> {
    let mut read = {
        let mut state = node.state();
        state.queues_requests = true;
        state.acquire_requests.len()
    };

    // Get one response first, because a client gives up early on a cluster that has never responded.
    let _ = client.acquire("first").await.unwrap();
    let mut calls = JoinSet::new();
    for _ in 0..size {
        let client = client.clone();
        calls.spawn(async move { client.acquire(resource).wait_up_to(LONG_WAIT).await.map(drop) });
    }
    let mut seen = HashSet::new();
    eventually(|| {
        let requests = &node.state().acquire_requests;
        let new = requests[read..]
            .iter()
            .filter(|request| request.resource == resource && request.max_wait.is_some());
        seen.extend(new.map(|request| request.request_id.clone()));
        read = requests.len();
        seen.len() >= size
    })
    .await;
    calls
}

/// Queues one more request, which must come on the same connection as all earlier ones.
async fn assert_connection_is_still_open(node: &FakeNode, client: &Client) {
    let _last = spawn_queued_requests(node, client, "last", 1).await;
    assert_eq!(node.state().queued_from_ports.len(), 1);
}

#[tokio::test]
async fn thousands_of_simultaneous_grants_do_not_close_the_connection() {
    let _serial_guard = ONE_AT_A_TIME.lock().await;
    let node = FakeNode::start().await;
    let client = node.client();
    let calls = spawn_queued_requests(&node, &client, "r", REQUEST_COUNT).await;
    node.state().resume_all();
    for result in calls.join_all().await {
        result.unwrap();
    }
    assert_connection_is_still_open(&node, &client).await;
}

#[tokio::test]
async fn requests_are_retried_after_http2_flood_protection_closes_their_connection() {
    let _serial_guard = ONE_AT_A_TIME.lock().await;
    let node = FakeNode::start().await;

    // With this small window, h2 treats a few hundred responses as a flood, and closes the connection.
    let channel = Endpoint::from_shared(format!("http://{}", node.address)).unwrap();
    let channel = channel.initial_connection_window_size(65_535).connect_lazy();
    let calls = spawn_queued_requests(&node, &Client::over(channel), "r", REQUEST_COUNT).await;
    node.state().resume_all();
    for result in calls.join_all().await {
        result.unwrap();
    }
    assert!(node.connections() > 1, "expected that the connection was closed");
}

#[tokio::test]
async fn responses_to_cancelled_requests_do_not_close_the_connection() {
    let _serial_guard = ONE_AT_A_TIME.lock().await;
    let node = FakeNode::start().await;
    let client = node.client();
    let long_running = spawn_queued_requests(&node, &client, "long-running", 1).await;

    // Together, the rounds exceed h2's allowance for small unread frames. Each round is short, because on a
    // busy machine a keep-alive ping times out behind thousands of requests.
    for _ in 0..128 {
        let cancelled = spawn_queued_requests(&node, &client, "cancelled", 250).await;
        node.state().resume_resource("cancelled");
        drop(cancelled);
        eventually(|| node.state().queue_length == 1).await;
        node.state().resumed_resources.clear();
    }

    // This response arrives after all responses to the cancelled requests, on the same connection.
    node.state().resume_resource("cancelled");
    let _ = client.acquire("cancelled").wait_up_to(LONG_WAIT).await.unwrap();
    node.state().resume_all();
    long_running.join_all().await.pop().unwrap().unwrap();
    assert_connection_is_still_open(&node, &client).await;
}

#[tokio::test]
async fn calls_beyond_1000_queue_in_the_client_without_blocking_other_resources_or_priorities() {
    let _serial_guard = ONE_AT_A_TIME.lock().await;
    let node = FakeNode::with_max_concurrent_rpcs(1_100).await;
    node.state().queues_requests = true;
    let client = node.client();
    let limiter = Limiter::new(client.clone()).wait_up_to(LONG_WAIT);
    let mut calls = JoinSet::new();

    // Use the cost to number the calls. The client sends 1,000 requests of one kind, and queues the rest
    // locally.
    for n in 1..=3_000 {
        let limiter = limiter.clone();
        let request = client.acquire("r").cost(n);
        calls.spawn(async move { limiter.call(request, |_| async { Ok::<_, Answer>(()) }).await });
    }

    eventually(|| node.state().queue_length >= 1_000).await;

    // Check that requests for another resource or priority bypass the local queue.
    for other in [client.acquire("other"), client.acquire("r").priority(Priority::High)] {
        let limiter = limiter.clone();
        calls.spawn(async move { limiter.call(other, |_| async { Ok::<_, Answer>(()) }).await });
    }

    eventually(|| node.state().queue_length >= 1_002).await;
    assert!(
        node.state().acquire_requests.iter().all(|request| request.cost <= Some(1_000)),
        "only the first 1,000 calls have reached the node"
    );

    // Once the node responds, the locally queued calls complete too.
    node.state().resume_all();
    calls.join_all().await.into_iter().for_each(Result::unwrap);
    assert!(
        node.state()
            .acquire_requests
            .iter()
            .all(|request| request.attempt > 1 || request.waited_for.is_none()),
        "no first attempt claims an earlier queue position"
    );
}
