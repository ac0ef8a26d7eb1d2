//! Request coalescing: one caller makes the call, and other callers share its result.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use tollgate_client::{
    Answer, CallError, Coalesced, DenialReason, Error, Limiter, Observation, Retries,
    v1::{self, acquire_permit_response::Decision},
};

use super::fake_node::*;

const WEEK: Duration = Duration::from_secs(7 * 24 * 3_600);
const MONTH: Duration = Duration::from_secs(30 * 24 * 3_600);

/// A response that carries another caller's result instead of a permit.
fn shared_result_response(result: &[u8]) -> v1::AcquirePermitResponse {
    let age = Some(proto_duration(Duration::from_secs(3)));
    let waited = Some(proto_duration(Duration::from_secs(2)));
    let shared = v1::SharedResult { result: result.to_vec(), age, waited };
    v1::AcquirePermitResponse { decision: Some(Decision::Result(shared)) }
}

/// A permit with a lease on a coalesce key, and without slots.
fn coalescing_permit(id: &str) -> v1::GrantedPermit {
    v1::GrantedPermit { lease: Some(proto_duration(Duration::from_secs(60))), ..permit_without_slot(id) }
}

#[tokio::test]
async fn a_coalesced_request_can_return_a_shared_result_instead_of_a_permit() {
    let node = FakeNode::start().await;
    node.on_acquire(|request, _| {
        assert_eq!(request.coalesce_key, "contact/42");
        Ok(shared_result_response(b"Jane"))
    });
    let coalesced = node.client().acquire("hubspot/acme").coalesce("contact/42").await.unwrap();
    let Coalesced::Result(shared) = coalesced else { panic!("unexpected result: {coalesced:?}") };
    assert_eq!(shared.bytes, b"Jane");
    assert_eq!(shared.age, Duration::from_secs(3));
    assert_eq!(shared.waited, Duration::from_secs(2));
}

#[tokio::test]
async fn a_release_publishes_the_result_and_its_ttl() {
    let node = FakeNode::start().await;
    node.on_acquire(|_, _| granted(coalescing_permit("permit-1")));
    node.on_release(|request, _| {
        assert_eq!(request.result.as_deref(), Some(&b"Jane"[..]));
        assert_eq!(request.result_ttl, Some(proto_duration(Duration::from_secs(60))));
        Ok(Default::default())
    });

    let coalesced = node.client().acquire("hubspot/acme").coalesce("contact/42").await.unwrap();
    let Coalesced::Permit(permit) = coalesced else { panic!("unexpected result: {coalesced:?}") };
    permit.release().result("Jane").keep_result_for(Duration::from_secs(60)).await.unwrap();
    assert_eq!(node.state().releases.len(), 1);
}

#[tokio::test]
async fn a_dropped_permit_publishes_no_result() {
    let node = FakeNode::start().await;
    node.on_acquire(|_, _| granted(coalescing_permit("permit-1")));
    drop(node.client().acquire("hubspot/acme").coalesce("contact/42").await.unwrap());
    eventually(|| !node.state().releases.is_empty()).await;
    assert_eq!(node.state().releases[0].result, None);
}

#[tokio::test]
async fn a_coalesced_request_can_be_denied_because_an_identical_call_is_in_flight() {
    let node = FakeNode::start().await;
    node.on_acquire(|_, _| {
        let reason = v1::DenialReason::CallUnderWay.into();
        let denied = v1::DeniedPermit { reason, ..Default::default() };
        Ok(v1::AcquirePermitResponse { decision: Some(Decision::Denied(denied)) })
    });
    let error = node.client().acquire("hubspot/acme").coalesce("contact/42").await.unwrap_err();
    let Error::Denied(denial) = error else { panic!("expected a denial: {error}") };
    assert_eq!(denial.reason, DenialReason::CallUnderWay);
}

#[tokio::test(start_paused = true)]
async fn a_second_worker_with_the_same_coalesce_key_reuses_the_first_workers_result() {
    let node = FakeNode::in_memory().await;
    let vendor_calls = Arc::new(AtomicU32::new(0));
    node.on_acquire(|request, request_number| {
        assert_eq!(request.coalesce_key, "event/9f3c");
        assert!(request.max_wait.is_some(), "the request must wait for the other worker's result");
        // The first worker gets a permit for each of its two tries. The second worker gets the result.
        if request_number <= 2 {
            granted(coalescing_permit(&format!("permit-{request_number}")))
        } else {
            Ok(shared_result_response(b"done"))
        }
    });

    let limiter = Limiter::new(node.client());
    for _ in 0..2 {
        let request = node.client().acquire("hubspot/acme").coalesce("event/9f3c");
        let result = limiter.share(request, WEEK, |_| {
            let tries = vendor_calls.fetch_add(1, Ordering::Relaxed);
            async move {
                if tries == 0 { Err(Answer::new(429)) } else { Ok((Answer::new(200), b"done".to_vec())) }
            }
        });
        assert_eq!(result.await.unwrap(), b"done");
    }
    assert_eq!(vendor_calls.load(Ordering::Relaxed), 2, "the first worker tries twice, and the second never");

    // Only the successful try publishes a result.
    let reported: Vec<_> =
        node.state().releases.iter().map(|release| (release.result.clone(), release.result_ttl)).collect();
    assert_eq!(reported, [(None, None), (Some(b"done".to_vec()), Some(proto_duration(WEEK)))]);
}

#[tokio::test(start_paused = true)]
async fn only_small_successful_or_not_found_results_are_shared() {
    let node = FakeNode::in_memory().await;
    node.on_acquire(|_, request_number| granted(coalescing_permit(&format!("permit-{request_number}"))));
    let limiter = Limiter::new(node.client()).retries(Retries::none());

    // The largest result that can be shared is 16 KiB.
    let max_bytes = 16 << 10;
    for (status, length, is_shared) in [
        (200, 0, true),
        (404, 3, true),
        (410, 3, true),
        (400, 3, false),
        (500, 3, false),
        (200, max_bytes, true),
        (200, max_bytes + 1, false),
    ] {
        let request = node.client().acquire("hubspot/acme").coalesce("contact/42");
        let work = |_| async move { Ok::<_, Answer>((Answer::new(status), vec![7; length])) };
        assert_eq!(limiter.share(request, WEEK, work).await.unwrap().len(), length);
        let was_published = node.state().releases.last().unwrap().result.is_some();
        assert_eq!(was_published, is_shared, "{status}, {length} bytes");
    }

    let request = node.client().acquire("hubspot/acme").coalesce("contact/42");
    let work = |_| async { Ok::<_, Answer>((Answer::new(429), vec![7; 3])) };
    let error = limiter.share(request, WEEK, work).await.unwrap_err();
    assert!(matches!(error, CallError::Limited { tries: 1, .. }), "{error:?}");
    assert!(node.state().releases.last().unwrap().result.is_none(), "a refusal is not shared");
}

#[tokio::test(start_paused = true)]
async fn other_callers_do_not_repeat_a_non_idempotent_call_with_an_unknown_outcome() {
    let node = FakeNode::in_memory().await;
    node.on_acquire(|_, request_number| granted(coalescing_permit(&format!("permit-{request_number}"))));
    let limiter = Limiter::new(node.client()).idempotent(false);
    let request = || node.client().acquire("hubspot/acme").coalesce("event/9f3c");
    let last_published_result = |node: &FakeNode| node.state().releases.last().unwrap().result.clone();

    // If the vendor may have executed the call, the client publishes a marker as its result, so that no other
    // caller repeats it.
    for (observation, is_published) in [
        (Observation::Unanswered, true),
        (Observation::Failed, true),
        (Observation::Answered(Answer::new(500)), true),
        (Observation::Answered(Answer::new(400)), false),
        (Observation::Unneeded, false),
    ] {
        let work = |_| async { Err::<(Answer, Vec<u8>), _>(observation.clone()) };
        limiter.share(request(), WEEK, work).await.unwrap_err();
        assert_eq!(last_published_result(&node).is_some(), is_published, "{observation:?}");
    }

    // A cancelled call also publishes the marker for an unknown outcome.
    let hangs = |_| std::future::pending::<Result<(Answer, Vec<u8>), Answer>>();
    tokio::time::timeout(Duration::from_secs(1), limiter.share(request(), WEEK, hangs)).await.unwrap_err();
    eventually(|| last_published_result(&node).is_some()).await;

    // Give that marker to the next caller, which must fail without calling the vendor.
    let marker = last_published_result(&node).unwrap();
    node.on_acquire(move |_, _| Ok(shared_result_response(&marker)));
    let work = async |_| -> Result<(Answer, Vec<u8>), Answer> { panic!("the call must not be repeated") };
    let error = limiter.share(request(), WEEK, work).await.unwrap_err();
    assert!(matches!(error, CallError::MadeBefore), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_cache_time_out_of_range_is_rejected() {
    let node = FakeNode::in_memory().await;

    // The allowed range is 5 s to 30 days.
    for keep_for in [MONTH + Duration::from_nanos(1), Duration::from_millis(4_999)] {
        let request = node.client().acquire("hubspot/acme").coalesce("contact/42");
        let work = |_| async { Ok::<_, Answer>((Answer::new(200), Vec::new())) };
        let error = Limiter::new(node.client()).share(request, keep_for, work).await.unwrap_err();
        let CallError::NoPermit { error: Error::Invalid { violations, .. }, .. } = error else {
            panic!("unexpected error: {error}")
        };
        assert_eq!(violations[0].field, "keep_for");
    }
    assert_eq!(node.state().acquire_requests.len(), 0);
}

#[tokio::test]
async fn results_are_invalidated_by_key_and_by_prefix() {
    let node = FakeNode::start().await;
    assert!(node.client().invalidate_result("hubspot/acme", "contact/42").await.unwrap());

    // The fake node returns the length of the prefix as the count.
    assert_eq!(node.client().invalidate_results("hubspot/acme", "contact/").await.unwrap(), 8);
}
