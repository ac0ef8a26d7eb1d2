//! Tests what happens to the concurrency slot of a call that gets no response. Time is paused.
//!
//! The vendor may still be working on such a call, so its slot must stay taken. The client sets the
//! `unanswered` flag in the release, and the cluster keeps the slot. Nodes before log version 5 lack that
//! flag, so the client only sends them a feedback report and lets the lease expire.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};
use tollgate_client::{
    Answer, CallError, Limiter, Observation, Outcome, Retries, Unanswered,
    v1::{GrantedPermit, RenewPermitResponse},
};

use crate::{
    fake_node::{FakeNode, eventually, granted, permit_with_slot, proto_duration},
    fake_vendor::{limiter, released_outcomes},
};

const LEASE: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);

/// The values of a release's `unanswered` flag.
const KEEPS_SLOT: bool = true;
const FREES_SLOT: bool = false;

/// A node whose permits hold slots, and that does not support the `unanswered` flag.
async fn legacy_node() -> FakeNode {
    let node = FakeNode::in_memory().await;
    node.grant_slots_with_lease(LEASE);
    node.on_renew(|_, _| Ok(RenewPermitResponse { lease: Some(proto_duration(LEASE)) }));
    node
}

/// Like `legacy_node`, but its grants announce log version 5 (in `rules`), which supports the `unanswered`
/// flag.
async fn current_node() -> FakeNode {
    let node = legacy_node().await;
    node.on_acquire(|_, request_number| {
        granted(GrantedPermit { rules: 5, ..permit_with_slot(&format!("permit-{request_number}"), LEASE) })
    });
    node
}

/// The outcome of each release, and whether it is unanswered.
fn released_outcomes_and_flags(node: &FakeNode) -> Vec<(Outcome, bool)> {
    node.state().releases.iter().map(|release| (release.outcome(), release.unanswered)).collect()
}

/// A limiter that frees the slot even if the call gets no response.
fn slot_freeing_limiter(node: &FakeNode) -> Limiter {
    limiter(node).unanswered(Unanswered::FreesSlot)
}

/// Makes a call that never gets a response, and returns its error.
async fn run_hanging_call(limiter: Limiter) -> CallError<Observation> {
    limiter.call("r", |_| pending::<Result<Answer, Observation>>()).await.unwrap_err()
}

/// How many requests of each kind a node has received.
#[derive(Debug, PartialEq)]
struct RequestCounts {
    releases: usize,
    feedback_reports: usize,
}

const ONLY_A_RELEASE: RequestCounts = RequestCounts { releases: 1, feedback_reports: 0 };
const ONLY_A_FEEDBACK_REPORT: RequestCounts = RequestCounts { releases: 0, feedback_reports: 1 };

fn request_counts(node: &FakeNode) -> RequestCounts {
    let state = node.state();
    RequestCounts { releases: state.releases.len(), feedback_reports: state.feedback_reports.len() }
}

fn reported_outcomes(node: &FakeNode) -> Vec<(String, Outcome)> {
    let reported = node.state().feedback_reports.clone();
    reported.iter().map(|report| (report.permit_id.clone(), report.outcome())).collect()
}

#[tokio::test(start_paused = true)]
async fn a_timed_out_call_lets_its_lease_expire_instead_of_releasing_it_on_a_legacy_server() {
    let node = legacy_node().await;
    let error = run_hanging_call(limiter(&node).timeout(90 * SECOND)).await;
    assert!(
        matches!(error, CallError::TimedOut { after, tries: 1, .. } if after == 90 * SECOND),
        "{error:?}"
    );
    let renewals_during_call = node.state().renewals.len();
    assert!(renewals_during_call > 0, "the lease was renewed during the call");
    assert_eq!(
        reported_outcomes(&node),
        [("permit-1".to_owned(), Outcome::Timeout)],
        "the timeout is reported at once"
    );

    sleep(LEASE * 3).await;
    let state = node.state();
    assert_eq!(
        (state.renewals.len(), state.releases.len()),
        (renewals_during_call, 0),
        "the lease ends by itself"
    );
    assert_eq!(state.feedback_reports.len(), 1, "no further report is sent");
}

#[tokio::test(start_paused = true)]
async fn a_retry_after_a_timeout_gets_a_new_permit_without_waiting_for_the_old_lease() {
    let node = legacy_node().await;
    let limiter = limiter(&node).timeout(10 * SECOND).idempotent(true);
    let tries = AtomicU32::new(0);
    let hang_on_first_try = |_| {
        let n = tries.fetch_add(1, Ordering::Relaxed);
        async move {
            match n {
                0 => pending().await,
                _ => Ok::<_, Observation>(Answer::new(200)),
            }
        }
    };

    let start = Instant::now();
    limiter.call("r", hang_on_first_try).await.unwrap();
    assert!(start.elapsed() < LEASE / 2, "the retry waited for the lease: {:?}", start.elapsed());
    assert_eq!(reported_outcomes(&node), [("permit-1".to_owned(), Outcome::Timeout)]);
    assert_eq!(node.state().releases[0].permit_id, "permit-2");
    assert_eq!(released_outcomes(&node), [Outcome::Ok]);
    assert_eq!(node.state().acquire_requests[1].call_id, "", "an older node gets no call id");
}

#[tokio::test(start_paused = true)]
async fn a_failed_call_keeps_its_slot_only_if_the_vendor_may_still_be_working() {
    let node = legacy_node().await;
    for (observation, keeps_slot) in [
        (Observation::Unanswered, true),
        (Observation::Unreached, false),
        (Observation::Unneeded, false),
        (Observation::Failed, false),
        (Observation::Answered(Answer::new(503)), false),
    ] {
        // On a legacy node, the client keeps a slot by sending a feedback report instead of a release.
        let mut expected = request_counts(&node);
        if keeps_slot {
            expected.feedback_reports += 1;
        } else {
            expected.releases += 1;
        }

        let failing = |_| async { Err::<Answer, _>(observation.clone()) };
        limiter(&node).retries(Retries::none()).call("r", failing).await.unwrap_err();
        assert_eq!(request_counts(&node), expected, "{observation:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_limiter_can_be_configured_to_free_the_slot_of_a_timed_out_call() {
    let node = legacy_node().await;
    let limiter = slot_freeing_limiter(&node).timeout(90 * SECOND);
    run_hanging_call(limiter.clone()).await;
    assert_eq!(node.state().releases[0].permit_id, "permit-1");
    assert!(!node.state().renewals.is_empty(), "the lease was renewed during the call");

    let error = run_hanging_call(limiter.idempotent(true)).await;
    assert!(matches!(error, CallError::TimedOut { tries: 6, .. }), "{error:?}");
    assert_eq!(node.state().releases.len(), 1 + 6, "one release per try");
    let failed = |outcome| matches!(outcome, Outcome::Timeout | Outcome::Unknown);
    assert!(released_outcomes(&node).into_iter().all(failed), "no release reports a response");
}

/// Spawns a call that hangs, and waits until it is in flight.
async fn spawn_hanging_call(limiter: Limiter) -> JoinHandle<()> {
    let called = Arc::new(AtomicU32::new(0));
    let calling = {
        let called = called.clone();
        tokio::spawn(async move {
            let work = |_| {
                called.fetch_add(1, Ordering::Relaxed);
                pending::<Result<Answer, Observation>>()
            };
            limiter.call("r", work).await.map(drop).unwrap();
        })
    };
    eventually(|| called.load(Ordering::Relaxed) == 1).await;
    calling
}

async fn run_panicking_call(limiter: Limiter) {
    let panics = tokio::spawn(async move {
        let work = |_| async { panic!("a deliberate panic") };
        let _: Result<Answer, CallError<Observation>> = limiter.call("r", work).await;
    });
    assert!(panics.await.unwrap_err().is_panic());
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_call_in_flight_does_not_release_its_concurrency_slot() {
    let node = legacy_node().await;
    spawn_hanging_call(limiter(&node)).await.abort();
    eventually(|| node.state().feedback_reports.len() == 1).await;
    let unknown = |id: &str| (id.to_owned(), Outcome::Unknown);
    assert_eq!(reported_outcomes(&node), [unknown("permit-1")], "the outcome is unknown");
    sleep(LEASE * 3).await;
    let state = node.state();
    assert_eq!(state.renewals.len(), 0);
    assert_eq!(state.releases.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_panics_is_released_as_unanswered_with_an_unknown_outcome() {
    let node = current_node().await;
    run_panicking_call(limiter(&node)).await;
    eventually(|| node.state().releases.len() == 1).await;
    assert_eq!(released_outcomes_and_flags(&node), [(Outcome::Unknown, KEEPS_SLOT)]);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_fails_with_an_unrecognized_error_keeps_its_slot() {
    let node = current_node().await;
    let parse = |_| async { Ok::<u32, Box<dyn std::error::Error + Send + Sync>>("not a number".parse()?) };
    let failed = limiter(&node).idempotent(true).call("r", parse).await.unwrap_err();
    assert!(matches!(failed, CallError::Failed { tries: 1, .. }), "{failed:?}");
    assert_eq!(released_outcomes_and_flags(&node), [(Outcome::Unknown, KEEPS_SLOT)]);
}

#[tokio::test(start_paused = true)]
async fn a_limiter_can_be_configured_to_free_the_slot_of_a_cancelled_or_panicking_call() {
    let node = legacy_node().await;
    spawn_hanging_call(slot_freeing_limiter(&node)).await.abort();
    eventually(|| node.state().releases.len() == 1).await;
    run_panicking_call(slot_freeing_limiter(&node)).await;
    eventually(|| node.state().releases.len() == 2).await;
    let ids: Vec<_> = node.state().releases.iter().map(|release| release.permit_id.clone()).collect();
    assert_eq!(ids, ["permit-1", "permit-2"]);
    assert_eq!(released_outcomes(&node), [Outcome::Unknown; 2], "the outcomes are unknown");
}

#[tokio::test(start_paused = true)]
async fn a_timed_out_call_releases_its_permit_if_it_holds_no_concurrency_slot() {
    let node = FakeNode::in_memory().await;
    run_hanging_call(limiter(&node)).await;
    assert_eq!(released_outcomes(&node), vec![Outcome::Timeout]);
    assert_eq!(request_counts(&node), ONLY_A_RELEASE);
}

#[tokio::test(start_paused = true)]
async fn a_timed_out_coalesced_call_releases_its_permit_even_on_a_legacy_server() {
    let node = legacy_node().await;
    let request = node.client().acquire("r").coalesce("contact/42");
    let never_responds = |_| pending::<Result<(Answer, Vec<u8>), Observation>>();
    limiter(&node).share(request, LEASE, never_responds).await.unwrap_err();
    assert_eq!(released_outcomes(&node), vec![Outcome::Timeout]);
    assert_eq!(request_counts(&node), ONLY_A_RELEASE);
}

#[tokio::test(start_paused = true)]
async fn permit_requests_carry_a_call_id_only_for_retries() {
    let node = current_node().await;
    let failure = || Observation::Answered(Answer::new(503));
    let mut failures = [failure(), Observation::Unanswered, failure()].into_iter();
    let work = |_| std::future::ready(failures.next().map_or(Ok(Answer::new(200)), Err));
    limiter(&node).idempotent(true).call("r", work).await.unwrap();
    assert_eq!(
        released_outcomes_and_flags(&node)[..2],
        [(Outcome::ServerError, FREES_SLOT), (Outcome::Timeout, KEEPS_SLOT)]
    );
    let state = node.state();
    let id = state.releases[1].call_id.as_str();
    assert_ne!(id, "");
    assert_eq!(
        state.acquire_requests.iter().map(|request| &request.call_id).collect::<Vec<_>>(),
        ["", id, id, id]
    );
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_call_is_released_with_a_flag_that_keeps_its_slot_occupied() {
    let node = current_node().await;

    // A call is dropped.
    spawn_hanging_call(limiter(&node)).await.abort();
    eventually(|| released_outcomes_and_flags(&node) == [(Outcome::Unknown, KEEPS_SLOT)]).await;

    // A coalesced call times out.
    let request = node.client().acquire("r").coalesce("contact/42");
    let never_responds = |_| pending::<Result<(Answer, Vec<u8>), Observation>>();
    limiter(&node).share(request, LEASE, never_responds).await.unwrap_err();
    assert_eq!(released_outcomes_and_flags(&node)[1], (Outcome::Timeout, KEEPS_SLOT));

    // The client is closed during a call.
    let limiter = limiter(&node);
    let _calling = spawn_hanging_call(limiter.clone()).await;
    limiter.client().close().await;
    assert!(
        released_outcomes_and_flags(&node)[2..]
            .iter()
            .all(|release| *release == (Outcome::Unknown, KEEPS_SLOT))
    );
    assert!(released_outcomes_and_flags(&node).len() > 2);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_keeps_running_after_its_timeout_releases_its_permit_when_it_finishes() {
    for (late_result, released) in [
        (Ok(Answer::new(200)), (Outcome::Ok, FREES_SLOT)),
        (Err(Observation::Unanswered), (Outcome::Unknown, KEEPS_SLOT)),
    ] {
        let node = current_node().await;
        let slow = move |_| {
            let late_result = late_result.clone();
            async move {
                sleep(40 * SECOND).await;
                late_result
            }
        };
        limiter(&node).timeout(10 * SECOND).call_to_end("r", slow).await.unwrap_err();
        assert_eq!(reported_outcomes(&node), [("permit-1".to_owned(), Outcome::Timeout)]);
        assert!(released_outcomes_and_flags(&node).is_empty());

        // The call finishes 30 s after its timeout.
        eventually(|| released_outcomes_and_flags(&node) == [released]).await;
        assert_eq!(node.state().renewals.len(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_without_a_response_is_reported_but_not_released_on_a_legacy_server() {
    for (node, expected) in
        [(current_node().await, ONLY_A_RELEASE), (legacy_node().await, ONLY_A_FEEDBACK_REPORT)]
    {
        node.client().acquire("r").await.unwrap().release().unanswered().await.unwrap();
        assert_eq!(request_counts(&node), expected);
    }
}
