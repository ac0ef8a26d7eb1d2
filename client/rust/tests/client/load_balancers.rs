//! Nothing stays silent for long, and a frozen node is noticed although HTTP/2 pings are answered. Time is
//! paused.

use std::time::Duration;

use tokio::time::sleep;

use crate::fake_node::{FakeNode, proto_duration};

const MINUTE: Duration = Duration::from_secs(60);

async fn node_that_queues() -> FakeNode {
    let node = FakeNode::in_memory().await.with_streams();
    node.state().queues_requests = true;
    node
}

#[tokio::test(start_paused = true)]
async fn a_single_request_waits_in_short_tries_with_one_id_and_its_whole_wait() {
    let node = node_that_queues().await;
    let waiting = tokio::spawn(node.client().acquire("r").wait_up_to(2 * MINUTE).into_future());
    sleep(MINUTE).await;
    node.state().resume_all();
    drop(waiting.await.unwrap().unwrap());

    let tries = node.state().acquire_requests.clone();
    let waited: Vec<_> = tries.iter().map(|request| request.waited_for.unwrap_or_default().seconds).collect();
    assert_eq!(waited, [0, 3, 6, 12, 22, 32, 42, 52]);
    assert!(tries.iter().all(|request| request.request_id == tries[0].request_id));
    assert!(tries.iter().all(|request| request.max_wait == Some(proto_duration(2 * MINUTE))));
}

#[tokio::test(start_paused = true)]
async fn a_stream_is_replaced_only_if_its_pings_get_no_answer() {
    for is_explicit_stream in [true, false] {
        let node = node_that_queues().await;
        let client = node.client();
        for _ in 0..10 {
            let request = client.acquire("r").wait_up_to(5 * MINUTE);
            let stream = client.stream();
            tokio::spawn(async move {
                if is_explicit_stream { stream.acquire(request).await } else { request.await }
            });
        }
        sleep(MINUTE).await;
        let streams_before = node.state().streams_opened;
        sleep(MINUTE).await;
        assert_eq!(node.state().streams_opened, streams_before);

        node.state().is_frozen = true;
        sleep(Duration::from_secs(20)).await;
        assert!(node.state().streams_opened > streams_before, "explicit: {is_explicit_stream}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_heartbeat_delays_no_other() {
    let node = FakeNode::in_memory().await;
    node.grant_slots_with_lease(MINUTE);
    node.state().is_frozen = true;
    let _permit = node.client().acquire("r").await.unwrap();
    sleep(Duration::from_millis(6_500)).await;
    assert_eq!(node.state().heartbeats.len(), 6);
}
