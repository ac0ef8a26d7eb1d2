//! Requests that wait for minutes. Time is paused.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tollgate_client::v1::GrantedPermit;
use tonic::{Code, Status};

use crate::fake_node::{FakeNode, denied, granted, node_error, permit_without_slot, proto_duration};

const MINUTE: Duration = Duration::from_secs(60);
/// How long a permit stays usable after its grant.
const USE_WITHIN: Duration = Duration::from_millis(250);

/// A node that fails requests for the duration `outage`, and then grants permits that expire quickly.
async fn node_with_outage(outage: Duration) -> FakeNode {
    let node = FakeNode::in_memory().await.with_streams();
    let outage_ends_at = Instant::now() + outage;
    node.on_acquire(move |request, request_number| {
        let use_within = Some(proto_duration(USE_WITHIN));
        let waited = request.waited_for;
        if Instant::now() < outage_ends_at {
            Err(node_error(Code::Unavailable, "OUTCOME_UNKNOWN"))
        } else {
            granted(GrantedPermit {
                use_within,
                waited,
                ..permit_without_slot(&format!("permit-{request_number}"))
            })
        }
    });
    node
}

#[tokio::test(start_paused = true)]
async fn a_permit_is_usable_however_long_its_request_has_waited() {
    for uses_stream in [false, true] {
        let node = node_with_outage(5 * MINUTE).await;
        let client = node.client();
        let request = client.acquire("r").wait_up_to(6 * MINUTE);
        let permit = if uses_stream { client.stream().acquire(request).await } else { request.await };
        permit.unwrap().ensure_usable().unwrap();
        assert!(node.state().releases.is_empty(), "no permit was refunded as expired");
    }
}

#[tokio::test(start_paused = true)]
async fn a_future_polled_long_after_its_maximum_wait_still_yields_a_usable_permit() {
    for uses_stream in [false, true] {
        let node = node_with_outage(Duration::ZERO).await;
        let client = node.client();
        let request = client.acquire("r").wait_up_to(MINUTE);
        let mut acquiring = Box::pin(async {
            if uses_stream { client.stream().acquire(request).await } else { request.await }
        });
        // Poll once to send the request, and then leave the future alone.
        assert!(futures_util::FutureExt::now_or_never(&mut acquiring).is_none());
        sleep(5 * MINUTE).await;
        acquiring.await.unwrap().ensure_usable().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_requeued_request_waits_only_for_its_remaining_time() {
    let node = FakeNode::in_memory().await.with_streams();
    node.on_acquire(|_, _| denied(MINUTE));
    node.client().acquire("r").wait_up_to(90 * MINUTE).await.unwrap_err();
    let last_max_wait = node.state().acquire_requests.last().unwrap().max_wait.unwrap();
    assert!(Duration::try_from(last_max_wait).unwrap() < 5 * MINUTE, "{last_max_wait}");
}

#[tokio::test(start_paused = true)]
async fn the_first_request_of_a_client_survives_a_broken_connection() {
    let node = FakeNode::in_memory().await.with_streams();
    node.state().queues_requests = true;
    node.on_acquire(|_, request_number| {
        if request_number == 1 {
            Err(Status::unavailable("the connection broke"))
        } else {
            granted(permit_without_slot("permit-1"))
        }
    });
    let waiting = tokio::spawn(node.client().acquire("r").wait_up_to(MINUTE).into_future());

    // Wait as long as a client retries if no node has ever responded.
    sleep(Duration::from_secs(6)).await;
    node.state().resume_all();
    assert_eq!(waiting.await.unwrap().unwrap().id(), "permit-1");
}

#[tokio::test(start_paused = true)]
async fn a_new_client_retries_its_first_request_until_a_slow_leader_election_finishes() {
    let node = FakeNode::in_memory().await.with_streams();

    // The election takes longer than the 6 s for which a client retries if no node has ever responded.
    let elected_at = Instant::now() + Duration::from_millis(7_500);
    node.on_acquire(move |_, _| {
        if Instant::now() < elected_at {
            Err(node_error(Code::Unavailable, "NO_LEADER"))
        } else {
            granted(permit_without_slot("permit-1"))
        }
    });
    assert_eq!(node.client().acquire("r").await.unwrap().id(), "permit-1");
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_streamed_request_releases_a_permit_whose_response_was_lost() {
    let node = FakeNode::in_memory().await.with_streams();

    // Fail every waiting try with an unknown outcome. Reveal the permit only to the lookup after the
    // cancellation, which does not wait.
    node.on_acquire(|request, _| match request.max_wait {
        Some(_) => Err(node_error(Code::Unavailable, "OUTCOME_UNKNOWN")),
        None => granted(GrantedPermit { replayed: true, ..permit_without_slot("undelivered") }),
    });

    let client = node.client();
    let stream = client.stream();
    let acquiring = stream.acquire(client.acquire("r").wait_up_to(MINUTE));
    assert!(tokio::time::timeout(MINUTE / 2, acquiring).await.is_err());
    sleep(MINUTE).await;
    assert!(node.state().releases.iter().any(|release| release.permit_id == "undelivered"));
}
