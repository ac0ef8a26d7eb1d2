//! Routing a batch. The first attempt sends all calls together, and each retry sends one call.

use futures_util::{FutureExt, StreamExt};

use super::*;

fn send_batch(router: &Router, calls: impl IntoIterator<Item = Call>) -> RoutedBatch {
    send_batch_with_timeouts(router, calls.into_iter().map(|call| (call, LONG_TIMEOUT)))
}

/// The id of each call is its index.
fn send_batch_with_timeouts(
    router: &Router,
    calls: impl IntoIterator<Item = (Call, Duration)>,
) -> RoutedBatch {
    let routed = |(id, (call, timeout))| RoutedCall::new(id, call, Deadline::now(), timeout);
    router.call_batch((0..).zip(calls).map(routed).collect())
}

async fn next_replies(batch: &mut RoutedBatch) -> Option<Vec<(u64, ReplyResult)>> {
    Some(batch.next().await?.into_iter().map(|(call, reply)| (call.id, reply)).collect())
}

async fn all_replies(batch: RoutedBatch) -> Vec<(u64, ReplyResult)> {
    let mut replies: Vec<_> =
        batch.concat().await.into_iter().map(|(call, reply)| (call.id, reply)).collect();
    replies.sort_by_key(|(id, _)| *id);
    replies
}

fn forwarded(peers: &FakePeers) -> Vec<(NodeId, Call)> {
    peers.forwarded.lock().clone()
}

#[tokio::test(start_paused = true)]
async fn a_batch_retries_only_calls_that_were_redirected_or_are_safe_to_repeat() {
    let redirect = Err(ReplicaError::NotLeader { leader: Some(3) });
    let unknown = || Err(ReplicaError::OutcomeUnknown);
    let (router, peers, _inbox) = router_with_replies(
        Some(LEADER),
        [final_reply(), redirect, unknown(), unknown(), final_reply(), final_reply()],
    );
    // Call 0 succeeds, and call 1 is redirected to node 3. Calls 2 and 3 have unknown outcomes, but only call
    // 2 has a request id, which makes it safe to retry.
    let calls = [query(), Call::RemoveMember(9), acquire(Some("a")), acquire(NO_REQUEST_ID)];
    let mut batch = send_batch(&router, calls);
    assert_eq!(
        next_replies(&mut batch).await,
        Some(vec![(0, final_reply()), (3, unknown())]),
        "must not wait for retries"
    );
    assert_eq!(all_replies(batch).await, [(1, final_reply()), (2, final_reply())]);

    let first_attempts = 4;
    let retries = forwarded(&peers).split_off(first_attempts);
    let mut second_attempt = acquire(Some("a"));
    second_attempt.count_attempt();
    assert!(retries.contains(&(3, Call::RemoveMember(9))), "{retries:?}");
    assert!(retries.contains(&(2, second_attempt)), "{retries:?}");
}

#[tokio::test(start_paused = true)]
async fn a_batch_waits_for_an_election_to_end() {
    let (router, peers, inbox) = router_with_replies(NO_LEADER, [final_reply(), final_reply()]);
    let batch = tokio::spawn(all_replies(send_batch(&router, [query(), query()])));
    tokio::time::sleep(Duration::from_millis(700)).await;
    assert_eq!(forwarded(&peers), []);
    inbox.status.send_modify(|status| status.leader = Some(LEADER));
    assert_eq!(batch.await.unwrap(), [(0, final_reply()), (1, final_reply())]);
}

#[tokio::test(start_paused = true)]
async fn each_call_in_a_batch_has_its_own_timeout() {
    let (router, _, _inbox) = router_with_replies(Some(LEADER), []);
    let seconds = |seconds| (query(), Duration::from_secs(seconds));
    let began = tokio::time::Instant::now();
    let mut batch = send_batch_with_timeouts(&router, [seconds(3), seconds(1), seconds(3)]);
    let timed_out = |index| (index, Err(ReplicaError::DeadlineExceeded));
    assert_eq!(next_replies(&mut batch).await, Some(vec![timed_out(1)]));
    assert_eq!(began.elapsed().as_secs(), 1);
    assert_eq!(next_replies(&mut batch).await, Some(vec![timed_out(0), timed_out(2)]));
    assert_eq!(began.elapsed().as_secs(), 3);
    assert_eq!(next_replies(&mut batch).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_call_can_be_cancelled_in_its_first_attempt_or_in_a_retry() {
    let (router, peers, _inbox) =
        router_with_replies(Some(LEADER), [Err(ReplicaError::NotLeader { leader: None })]);
    let mut batch = send_batch(&router, [query(), query()]);

    // A batch makes progress only when polled. The first poll starts the retry of call 0, and the second
    // sends it.
    assert!(batch.next().now_or_never().is_none());
    tokio::time::sleep(RETRY_PAUSE * 2).await;
    assert!(batch.next().now_or_never().is_none());
    assert_eq!(forwarded(&peers).len(), 3, "call 0 must be retried");
    for index in [0, 1] {
        batch.canceller(index).cancel();
    }
    assert_eq!(next_replies(&mut batch).await, None);
    assert!(peers.unanswered.lock().iter().all(ReplySender::is_closed));
}

#[tokio::test(start_paused = true)]
async fn a_retried_waiting_request_keeps_its_id_and_its_time_waited() {
    let (router, peers, _inbox) =
        router_with_replies(Some(LEADER), [Err(ReplicaError::OutcomeUnknown), final_reply()]);
    peers.delays.lock().push_back(Duration::from_secs(5));
    assert_eq!(
        all_replies(send_batch(&router, [waiting_request(NO_REQUEST_ID)])).await,
        [(0, final_reply())]
    );
    let forwarded = forwarded(&peers);
    let request_id = |call: &Call| match call {
        Call::Command { command: Command::Acquire(acquire), .. } => acquire.request_id.clone(),
        other => panic!("{other:?}"),
    };
    assert!(request_id(&forwarded[0].1).is_some());
    assert_eq!(request_id(&forwarded[0].1), request_id(&forwarded[1].1));
    assert_eq!(waited_for(&forwarded[0].1), Nanos::from_secs(1));

    // Expect the 1 s that the request had waited on arrival, plus the 5 s of the first attempt.
    let waited_at_retry = waited_for(&forwarded[1].1);
    assert!(
        Nanos::from_secs(6) <= waited_at_retry && waited_at_retry < Nanos::from_millis(6_100),
        "{waited_at_retry}"
    );
}

#[tokio::test(start_paused = true)]
async fn cancelling_all_waiting_requests_does_not_cancel_any_request_twice() {
    let no_leader = || Err(ReplicaError::NotLeader { leader: None });
    let (router, _, _inbox) = router_with_replies(Some(LEADER), [no_leader(), no_leader()]);
    let mut batch = send_batch(
        &router,
        [
            waiting_request(NO_REQUEST_ID),
            waiting_request(NO_REQUEST_ID),
            waiting_request(NO_REQUEST_ID),
            query(),
        ],
    );
    // Poll once, so that calls 0 and 1 are being retried, while calls 2 and 3 are still in their first
    // attempt.
    assert!(batch.next().now_or_never().is_none());
    batch.canceller(0).cancel();
    let cancelled: Vec<_> = batch.cancel_waiting().into_iter().map(|(call, _)| call.id).collect();
    assert_eq!(cancelled, [1, 2]);
}
