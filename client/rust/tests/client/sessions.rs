//! The client's session and its heartbeats. Time is paused.
//!
//! A permit is tied to the session if its request id begins with the session's id. The leader frees the
//! concurrency slots of such permits early if the heartbeats stop.

use std::time::Duration;

use tokio::time::sleep;
use tollgate_client::{Answer, Observation, v1::GrantedPermit};

use crate::{
    fake_node::{FakeNode, granted, permit_with_slot, proto_duration},
    fake_vendor::limiter,
};

const LEASE: Duration = Duration::from_secs(60);

async fn node_granting_slots() -> FakeNode {
    let node = FakeNode::in_memory().await;
    node.grant_slots_with_lease(LEASE);
    node
}

/// A vendor call that lasts for three heartbeats, which are a second apart.
async fn slow_call() -> Result<Answer, Observation> {
    sleep(Duration::from_millis(3_500)).await;
    Ok(Answer::new(200))
}

#[tokio::test(start_paused = true)]
async fn heartbeats_are_sent_only_for_permits_that_the_client_still_holds() {
    let node = node_granting_slots().await;
    let limiter = limiter(&node);
    for _ in 0..2 {
        limiter.call("r", |_| slow_call()).await.unwrap();
        sleep(LEASE).await;
    }
    let permits_per_heartbeat: Vec<_> =
        node.state().heartbeats.iter().map(|heartbeat| heartbeat.permit_ids.join(",")).collect();
    assert_eq!(
        permits_per_heartbeat,
        ["permit-1", "permit-1", "permit-1", "permit-2", "permit-2", "permit-2"]
    );
}

#[tokio::test(start_paused = true)]
async fn only_limiter_calls_with_the_default_lease_depend_on_session_heartbeats() {
    let node = node_granting_slots().await;
    let limiter = limiter(&node);
    limiter.call("r", |_| slow_call()).await.unwrap();
    limiter.call(limiter.client().acquire("r").lease(LEASE), |_| slow_call()).await.unwrap();
    limiter.client().acquire("r").await.unwrap().release().await.unwrap();

    let state = node.state();
    let session = &state.heartbeats[0].session_id;
    let is_tied_to_session: Vec<_> =
        state.acquire_requests.iter().map(|request| request.request_id.starts_with(session)).collect();
    assert_eq!(is_tied_to_session, [true, false, false]);
}

#[tokio::test(start_paused = true)]
async fn a_resent_grant_that_has_expired_fails_the_request_and_is_not_released() {
    let node = FakeNode::in_memory().await;
    node.on_acquire(|_, request_number| {
        let permit = permit_with_slot(&format!("permit-{request_number}"), LEASE);
        granted(GrantedPermit { replayed: true, use_within: Some(proto_duration(Duration::ZERO)), ..permit })
    });
    let client = node.client();
    client.acquire("r").request_id("job-42").await.unwrap_err();
    client.close().await;
    assert_eq!(node.state().releases, []);
}
