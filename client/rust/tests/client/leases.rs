//! Tests permits that hold a concurrency slot. Such a permit has a lease, which the client must renew until
//! it releases the permit.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tollgate_client::{Answer, Client, Error, Outcome, Permit, Unusable, v1::ReleasePermitResponse};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use crate::fake_node::{FakeNode, eventually, granted, node_error, permit_with_slot, rate_limited_verdict};

/// Long enough for a busy machine, and short enough for a test.
const LEASE: Duration = Duration::from_secs(4);

const MINUTE: Duration = Duration::from_secs(60);

/// Starts a fake node, and acquires a permit with a slot from it.
async fn node_and_permit() -> (FakeNode, Permit) {
    let node = FakeNode::start().await;
    node.on_acquire(|_, _| granted(permit_with_slot("held", LEASE)));
    let permit = node.client().acquire("r").lease(LEASE).await.unwrap();
    (node, permit)
}

#[tokio::test]
async fn a_lease_is_renewed_while_the_permit_lives() {
    let (node, permit) = node_and_permit().await;

    // The fake `permit_with_slot` always has index 3 and generation 7.
    assert_eq!(permit.slots()[0].index, 3);
    assert_eq!(permit.slots()[0].generation, 7);
    eventually(|| node.state().renewals.len() >= 4).await;
    permit.ensure_usable().unwrap();
    assert!(permit.held_for_another().unwrap() < LEASE);
    assert!(node.state().renewals.iter().all(|renewal| renewal.permit_id == "held"));
}

#[tokio::test]
async fn a_permit_becomes_unusable_as_soon_as_a_renewal_reports_that_it_has_ended() {
    let (node, permit) = node_and_permit().await;
    node.on_renew(|_, _| Err(node_error(Code::FailedPrecondition, "PERMIT_ENDED")));
    permit.lost().await;
    assert_eq!(permit.ensure_usable(), Err(Unusable::LeaseLost));
    assert!(!permit.is_usable());
    assert_eq!(node.state().renewals.len(), 1, "an ended permit is not renewed again");
}

#[tokio::test]
async fn a_permit_whose_renewals_fail_is_lost_only_when_its_lease_expires() {
    let (node, permit) = node_and_permit().await;
    node.on_renew(|_, _| Err(node_error(Code::Unavailable, "NO_LEADER")));
    eventually(|| !node.state().renewals.is_empty()).await;
    let lease_left = permit.held_for_another().unwrap();
    let start = Instant::now();
    permit.lost().await;
    assert!(start.elapsed() >= lease_left, "a failed renewal does not shorten the lease");
    assert_eq!(permit.ensure_usable(), Err(Unusable::LeaseLost));
}

#[tokio::test]
async fn a_permit_without_renewal_becomes_unusable_when_its_lease_ends() {
    let node = FakeNode::start().await;
    node.on_acquire(|_, _| granted(permit_with_slot("held", Duration::from_millis(50))));
    let permit = node.client().acquire("r").without_renewal().await.unwrap();
    permit.lost().await;
    assert!(!permit.is_usable());
    assert!(node.state().renewals.is_empty());
}

#[tokio::test]
async fn a_dropped_permit_is_released() {
    let (node, permit) = node_and_permit().await;
    drop(permit);
    eventually(|| !node.state().releases.is_empty()).await;
    let release = node.state().releases[0].clone();
    assert_eq!(release.permit_id.as_str(), "held");
    assert_eq!(release.outcome(), Outcome::Unknown);
}

#[tokio::test]
async fn a_release_that_is_never_awaited_still_frees_the_slot() {
    let (node, permit) = node_and_permit().await;
    drop(permit.release().outcome(Outcome::Throttled));
    eventually(|| !node.state().releases.is_empty()).await;
}

#[tokio::test]
async fn a_release_is_sent_once_with_its_outcome_and_cost() {
    let (node, permit) = node_and_permit().await;
    let release = permit.release().outcome(Outcome::Throttled).cost(3).amount("output_tokens", 842);

    // The fake node always says that the permit was held for a second.
    assert_eq!(release.await.unwrap(), Duration::from_secs(1));
    sleep(LEASE).await;
    let state = node.state();
    assert_eq!(state.releases.len(), 1);
    assert_eq!(state.releases[0].outcome(), Outcome::Throttled);
    assert_eq!(state.releases[0].cost, Some(3));
    assert_eq!(state.releases[0].amounts["output_tokens"], 842);
}

#[tokio::test]
async fn a_detached_permit_is_neither_renewed_nor_released() {
    let (node, permit) = node_and_permit().await;
    assert_eq!(permit.detach(), "held");
    sleep(LEASE).await;
    assert!(node.state().releases.is_empty());
    assert!(node.state().renewals.is_empty());
}

#[tokio::test]
async fn a_release_succeeds_if_its_retry_finds_the_permit_already_ended() {
    let (node, permit) = node_and_permit().await;
    node.on_release(|_, request_number| match request_number {
        1 => Err(Status::unavailable("the connection broke")),
        _ => Err(node_error(Code::FailedPrecondition, "PERMIT_ENDED")),
    });
    permit.release().await.unwrap();
}

#[tokio::test]
async fn releasing_an_ended_permit_fails_by_id_but_succeeds_through_the_permit_object() {
    let (node, permit) = node_and_permit().await;
    node.on_release(|_, request_number| match request_number {
        // The first try has no effect, so `PERMIT_ENDED` cannot be the result of this release.
        1 => Err(node_error(Code::Unavailable, "NO_LEADER")),
        _ => Err(node_error(Code::FailedPrecondition, "PERMIT_ENDED")),
    });

    let client = node.client();
    let error = client.release(permit.id()).await.unwrap_err();
    assert!(matches!(error, Error::PermitEnded { .. }), "{error:?}");

    // Releasing a `Permit` never fails, so that `?` cannot discard the vendor's response.
    permit.release().await.unwrap();
}

#[tokio::test]
async fn a_release_rejected_for_an_invalid_field_is_retried_without_that_field() {
    for (field, has_feedback) in [("amounts[\"tokens\"]", true), ("feedback.vendor", false), ("other", false)]
    {
        let (node, permit) = node_and_permit().await;
        node.on_release(move |request, request_number| match request_number {
            1 => {
                let details = ErrorDetails::with_bad_request_violation(field, "no limit counts it");
                Err(Status::with_error_details(Code::InvalidArgument, "wrong", details))
            }
            _ => Ok(ReleasePermitResponse {
                understood: request.feedback.as_ref().map(|_| rate_limited_verdict(MINUTE)),
                ..Default::default()
            }),
        });
        let release = permit.release().amount("tokens", 3).answer("hubspot", Answer::new(429));
        let released = release.send().await.unwrap();
        assert_eq!(released.understood.is_some(), has_feedback, "{field}");
        assert_eq!(node.state().releases.len(), 2);
    }
}

/// Acquires a slot from a node that then fails all releases for the duration `outage`.
async fn permit_during_outage(outage: Duration) -> (FakeNode, Client, Permit) {
    let node = FakeNode::in_memory().await;
    node.on_acquire(|_, _| granted(permit_with_slot("held", MINUTE)));
    let outage_ends_at = Instant::now() + outage;
    node.on_release(move |_, _| {
        if Instant::now() < outage_ends_at {
            Err(node_error(Code::Unavailable, "NO_LEADER"))
        } else {
            Ok(ReleasePermitResponse::default())
        }
    });
    let client = node.client();
    let permit = client.acquire("r").without_renewal().await.unwrap();
    (node, client, permit)
}

#[tokio::test(start_paused = true)]
async fn a_release_is_retried_in_the_background_until_a_cluster_outage_ends() {
    let (node, client, permit) = permit_during_outage(MINUTE / 2).await;
    let start = Instant::now();
    drop(permit);
    client.close().await;

    // Closing waits about 10 s for the release, which is then retried in the background with growing delays.
    let close_duration = start.elapsed();
    assert!((10..15).contains(&close_duration.as_secs()), "closing took {close_duration:?}");

    // After the outage, the release has succeeded, so a second close returns at once.
    sleep(MINUTE).await;
    let tries = node.state().releases.len();
    assert!((10..60).contains(&tries), "{tries} tries in half a minute");
    let second_close_start = Instant::now();
    client.close().await;
    assert_eq!(second_close_start.elapsed(), Duration::ZERO, "no release is pending");
}

#[tokio::test(start_paused = true)]
async fn the_client_stops_retrying_a_release_after_the_lease_expires() {
    let (node, _client, permit) = permit_during_outage(MINUTE * 60).await;
    drop(permit);
    sleep(MINUTE * 2).await;
    let tries = node.state().releases.len();
    sleep(MINUTE * 10).await;
    assert_eq!(node.state().releases.len(), tries);
}

#[tokio::test(start_paused = true)]
async fn a_release_retried_after_an_outage_keeps_its_outcome_and_cost() {
    let (node, _client, permit) = permit_during_outage(MINUTE / 2).await;
    let release = permit.release().outcome(Outcome::ClientError).cost(7).deadline(Duration::from_secs(1));
    release.await.unwrap();
    sleep(MINUTE).await;
    let reported = node.state().releases.last().unwrap().clone();
    assert_eq!(reported.outcome(), Outcome::ClientError);
    assert_eq!(reported.cost, Some(7));
}

#[tokio::test]
async fn an_oversized_result_does_not_prevent_the_release() {
    let node = FakeNode::start().await;
    node.on_acquire(|_, _| granted(permit_with_slot("held", MINUTE)));
    let permit = node.client().acquire("r").await.unwrap();
    permit.release().result(vec![0; 5 << 20]).deadline(10 * MINUTE).await.unwrap();
    assert_eq!(node.state().releases.len(), 1);
}
