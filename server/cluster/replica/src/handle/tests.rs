//! Tests overload and cancellation at the replica's handle. No replica runs, so calls stay in the inbox until
//! a test takes them. One access token may have at most `CALLS_OPEN_MAX / 2` unanswered calls.

use futures_util::StreamExt;
use tollgate_limiter::{Acquire, Command, ResourceName};

use super::*;
use crate::call::{Query, Wait};

const FLOODING_TOKEN: TokenId = TokenId(1);
const OTHER_TOKEN: TokenId = TokenId(2);

const BATCH_SIZE: usize = 1_024;

fn acquire() -> Call {
    Command::from(Acquire::new(ResourceName::new("crm").unwrap())).into()
}

#[tokio::test(start_paused = true)]
async fn a_full_peer_queue_drops_ordinary_events_but_not_snapshot_results() {
    let (handle, mut inbox) = replica_handle();

    // Fill the queue until it drops an event.
    while handle.deliver(PeerEvent::Unreachable(2)) {}
    let report = tokio::spawn(async move {
        handle.report(PeerEvent::SnapshotSent { to: 2, delivered: false }).await;
    });
    let mut last = None;
    while let Some(event) = inbox.peer_events.recv().await {
        last = Some(event);
    }
    assert!(matches!(last, Some(PeerEvent::SnapshotSent { to: 2, delivered: false })), "{last:?}");
    report.await.unwrap();
}

#[tokio::test]
async fn a_permit_can_be_refunded_while_the_replica_inbox_is_full() {
    let (handle, mut inbox) = replica_handle();
    let replies = handle.call_batch(vec![Call::Query(Query::Cluster); CALLS_QUEUED_MAX]);
    handle.give_back(PermitId(7));
    drop(replies);
    assert_eq!(inbox.abandoned.try_recv(), Ok(Abandoned::Permit(PermitId(7))));
}

#[tokio::test]
async fn other_calls_pass_while_permit_requests_fill_the_inbox() {
    let (handle, inbox) = replica_handle();
    let _flood: Vec<_> = (0..CALLS_QUEUED_MAX).map(|_| handle.call_batch(vec![acquire()])).collect();
    let queued = inbox.calls.len();

    let mut mixed = handle.call_batch(vec![acquire(), Call::Query(Query::Cluster)]);
    assert_eq!(inbox.calls.len(), queued + 1);
    let overloaded = Err(ReplicaError::Overloaded { retry_after: OVERLOADED_RETRY_AFTER });
    assert_eq!(mixed.next().await.unwrap(), [(0, overloaded)]);
}

#[tokio::test]
async fn a_token_whose_permit_requests_fill_its_share_can_make_other_calls_and_leaves_room_for_other_tokens()
{
    let (handle, inbox) = replica_handle();
    let send = |token, call| handle.call_batch(vec![Call::OfToken { token, call: Box::new(call) }]);
    let flood =
        |call: Call| (0..CALLS_OPEN_MAX).map(|_| send(FLOODING_TOKEN, call.clone())).collect::<Vec<_>>();
    let _requests = flood(acquire());
    let _queries = flood(Call::Query(Query::Cluster));
    let queued = inbox.calls.len();
    assert_eq!(queued, (CALLS_OPEN_MAX + SPARE_CALLS_OPEN_MAX) / 2);
    let _other = send(OTHER_TOKEN, acquire());
    assert_eq!(inbox.calls.len(), queued + 1);
}

#[tokio::test]
async fn a_flood_from_one_token_does_not_block_other_tokens() {
    let (handle, mut inbox) = replica_handle();
    let with_token = |token| {
        let call = Call::OfToken { token, call: Box::new(acquire()) };
        handle.call_batch(vec![call; BATCH_SIZE])
    };
    let flood: Vec<_> = (0..CALLS_OPEN_MAX / BATCH_SIZE).map(|_| with_token(FLOODING_TOKEN)).collect();
    assert_eq!(inbox.calls.len(), CALLS_OPEN_MAX / 2);
    let _other = with_token(OTHER_TOKEN);
    assert_eq!(inbox.calls.len(), CALLS_OPEN_MAX / 2 + BATCH_SIZE);

    // Reply to all calls, so that they stop counting towards their token's limit.
    while let Ok((_, pending)) = inbox.calls.try_recv() {
        let _ = pending.caller.send(Err(ReplicaError::NoLeader));
    }
    drop(flood);
    let _again = with_token(FLOODING_TOKEN);
    assert_eq!(inbox.calls.len(), BATCH_SIZE);
}

#[tokio::test]
async fn a_flood_of_waiting_calls_does_not_block_other_tokens() {
    let (handle, inbox) = replica_handle();
    let with_token = |token| {
        let wait = Some(Wait::new(Nanos::from_secs(30), Nanos::ZERO));
        let command = Acquire::new(ResourceName::new("crm").unwrap()).into();
        let call = Call::Command { command, attempt: 1, wait, session: None };
        handle.call_batch(vec![Call::OfToken { token, call: Box::new(call) }; BATCH_SIZE])
    };
    let _flood: Vec<_> = (0..CALLS_QUEUED_MAX / BATCH_SIZE).map(|_| with_token(FLOODING_TOKEN)).collect();
    assert_eq!(inbox.calls.len(), CALLS_OPEN_MAX / 2);
    let _other = with_token(OTHER_TOKEN);
    assert_eq!(inbox.calls.len(), CALLS_OPEN_MAX / 2 + BATCH_SIZE);
}

#[tokio::test]
async fn a_forwarded_batch_rejects_only_the_calls_whose_access_token_is_over_its_limit() {
    let (handle, mut inbox) = replica_handle();
    let with_token = |token| Call::OfToken { token, call: Box::new(acquire()) };
    let mut drain_inbox = || std::iter::from_fn(|| inbox.calls.try_recv().ok()).collect::<Vec<_>>();
    let replies: Vec<_> =
        (0..CALLS_OPEN_MAX / 2).map(|_| handle.call_batch(vec![with_token(FLOODING_TOKEN)])).collect();
    let flood = drain_inbox();
    assert_eq!(flood.len(), replies.len());

    // The flooding token is at its limit, so only the other two calls of this batch reach the inbox.
    let forwarded = handle.call_batch(vec![
        with_token(FLOODING_TOKEN),
        with_token(OTHER_TOKEN),
        with_token(FLOODING_TOKEN),
        Call::Query(Query::Cluster),
    ]);
    let arrived = drain_inbox();
    let tokens: Vec<_> = arrived.iter().map(|(call, _)| call.token()).collect();
    assert_eq!(tokens, [Some(OTHER_TOKEN), None]);

    // Dropping the accepted calls ends them, so that the stream of replies ends too.
    drop(arrived);
    let replies: Vec<_> = forwarded.collect().await;
    let overloaded = Err(ReplicaError::Overloaded { retry_after: OVERLOADED_RETRY_AFTER });
    let refused = replies.iter().flatten().filter(|(_, reply)| *reply == overloaded);
    assert_eq!(refused.map(|(position, _)| *position).collect::<Vec<_>>(), [0, 2]);
}

#[tokio::test]
async fn a_waiting_call_is_cancelled_once_when_its_caller_disconnects() {
    let (handle, mut inbox) = replica_handle();

    // A call that may not wait is not cancelled: its reply finds no receiver.
    let immediate = tokio::spawn({
        let handle = handle.clone();
        async move { handle.call(Call::Query(Query::Cluster)).await }
    });
    let (_, pending) = inbox.calls.recv().await.unwrap();
    immediate.abort();
    assert!(immediate.await.unwrap_err().is_cancelled());
    assert!(pending.caller.is_closed());

    let wait = Some(Wait::new(Nanos::from_secs(1), Nanos::ZERO));
    let send_waiting_call = |handle: ReplicaHandle| async move {
        let command = Command::GiveBack(PermitId(1));
        handle.call(Call::Command { command, attempt: 0, wait, session: None }).await
    };

    // A waiting call that gets its reply is not cancelled either.
    let replied = tokio::spawn(send_waiting_call(handle.clone()));
    let (_, pending) = inbox.calls.recv().await.unwrap();
    assert!(pending.caller.send(Err(ReplicaError::NoLeader)).is_none());
    assert_eq!(replied.await.unwrap(), Err(ReplicaError::NoLeader));

    // Only a waiting call that is dropped before its reply is cancelled.
    let dropped = tokio::spawn(send_waiting_call(handle));
    let (_, pending) = inbox.calls.recv().await.unwrap();
    dropped.abort();
    assert!(dropped.await.unwrap_err().is_cancelled());
    assert_eq!(inbox.abandoned.recv().await, Some(Abandoned::Call(pending.number)));
    assert!(inbox.abandoned.try_recv().is_err());
}
