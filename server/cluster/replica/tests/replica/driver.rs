//! One real node: the driver, a real disk, no network.

use std::{path::PathBuf, sync::Arc, time::Duration};

use futures_util::StreamExt;
use raft::eraftpb::Message;
use tollgate_limiter::{Command, LimitFigures, Limiter, PermitId};
use tollgate_replica::{
    call::{Call, Query, ReplicaError, Reply},
    driver::{self, Beginning, NodeConfig, Running},
    fatal::Fatal,
    handle::{CALLS_QUEUED_MAX, NodeHealth, ReplicaHandle, replica_handle},
    members::{Members, NodeId},
    observer::{Observation, Observer, Progress},
    peers::Peers,
    replica::CallSubject,
    storage::data_dir::DataDir,
};

use crate::{builders::*, cluster::member};

const NO_DISK_RESERVE: u64 = 0;

/// No peers, and no monitoring.
struct Noop;

impl Peers for Noop {
    fn send(&self, _: Message) {}
    fn send_snapshot(&self, _: Message, _: PathBuf) {}
    fn beat(&self, _: u64, _: u64, _: NodeHealth) {}
    fn update(&self, _: NodeId, _: Arc<Members>) {}
    fn give_back(&self, _: PermitId) {}
}

impl Observer for Noop {
    fn on_reply(&mut self, _: &Result<Reply, ReplicaError>, _: &CallSubject, _: &Limiter) {}
    fn observe(&mut self, _: Observation, _: &Limiter) {}
    fn on_tick(&mut self, _: &Progress<'_>) {}
}

fn start_node(dir: &tempfile::TempDir, disk_reserve_bytes: u64) -> (ReplicaHandle, Running) {
    try_start_node(dir, disk_reserve_bytes).unwrap()
}

fn try_start_node(
    dir: &tempfile::TempDir,
    disk_reserve_bytes: u64,
) -> Result<(ReplicaHandle, Running), Fatal> {
    let data_dir = DataDir::open(dir.path(), "test", 1).unwrap();
    let members = Members { by_id: [(1, member(1))].into(), ..Members::default() };
    let beginning = Beginning::Found(members);
    let election_timeout = Duration::from_millis(500);
    let config = NodeConfig {
        beginning,
        election_timeout,
        snapshot_log_bytes: 4 << 10,
        disk_reserve_bytes,
        requires_tokens: false,
        default_labels: Default::default(),
    };
    let (handle, inbox) = replica_handle();
    let (_, never_lags) = tokio::sync::watch::channel(false);
    let running = driver::start(config, data_dir, inbox, Arc::new(Noop), Box::new(Noop), never_lags)?;
    Ok((handle, running))
}

/// Sends a call, and retries until the node has elected itself.
async fn call_when_leader(handle: &ReplicaHandle, call: Call) -> Reply {
    loop {
        match handle.call(call.clone()).await {
            Ok(reply) => return reply,
            Err(ReplicaError::NotLeader { .. }) => tokio::time::sleep(Duration::from_millis(10)).await,
            Err(other) => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn acknowledged_grants_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, running) = start_node(&dir, NO_DISK_RESERVE);
    call_when_leader(&handle, create_resource_with_slots(200)).await;
    let mut permits = Vec::new();
    for _ in 0..200 {
        permits.push(expect_grant(&call_when_leader(&handle, acquire(None)).await).permit);
    }
    running.shut_down().await.unwrap().unwrap();

    // The node restarts from its snapshot and its compacted log, and still knows all permits.
    let (handle, running) = start_node(&dir, NO_DISK_RESERVE);
    assert!(is_denied(&call_when_leader(&handle, acquire(None)).await));
    let mut held = slot_holders(&call_when_leader(&handle, usage_query()).await);
    held.sort_unstable();
    assert_eq!(held, permits);
    assert!(std::fs::read_dir(dir.path().join("snapshots")).unwrap().count() >= 1);
    running.shut_down().await.unwrap().unwrap();
}

#[tokio::test]
async fn a_node_whose_log_is_gone_refuses_to_start() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, running) = start_node(&dir, NO_DISK_RESERVE);
    call_when_leader(&handle, create_resource_with_slots(1)).await;
    running.shut_down().await.unwrap().unwrap();

    std::fs::remove_dir_all(dir.path().join("log")).unwrap();
    std::fs::remove_dir_all(dir.path().join("snapshots")).unwrap();
    assert!(matches!(try_start_node(&dir, NO_DISK_RESERVE), Err(Fatal::LostLog { .. })));
}

#[tokio::test]
async fn a_permit_is_refunded_if_its_caller_disconnects_before_reading_the_reply() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, running) = start_node(&dir, NO_DISK_RESERVE);
    call_when_leader(&handle, create_resource_with_slots(1)).await;

    // Depending on the timeout, the caller leaves before the reply is sent, or without reading it.
    for timeout_ms in [0, 1, 5] {
        let abandoned = tokio::time::timeout(Duration::from_millis(timeout_ms), handle.call(acquire(None)));

        // If a permit arrives in time after all, the test gives it back itself.
        if let Ok(Ok(reply)) = abandoned.await
            && let Some(permit) = reply.permit_to_give_back()
        {
            call_when_leader(&handle, command(Command::GiveBack(permit))).await;
        }
    }
    while !slot_holders(&call_when_leader(&handle, usage_query()).await).is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    running.shut_down().await.unwrap().unwrap();
}

#[tokio::test]
async fn writes_are_rejected_while_free_space_is_below_the_reserve() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, running) = start_node(&dir, u64::MAX);
    let refused = loop {
        match handle.call(create_resource_with_slots(1)).await {
            Err(ReplicaError::NotLeader { .. }) => tokio::time::sleep(Duration::from_millis(10)).await,
            other => break other,
        }
    };
    assert_eq!(refused, Err(ReplicaError::StorageFull));
    running.shut_down().await.unwrap().unwrap();
}

#[tokio::test]
async fn monitoring_shows_the_same_limit_usage_as_the_usage_query() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, running) = start_node(&dir, NO_DISK_RESERVE);
    call_when_leader(&handle, create_resource_with_slots(7)).await;
    for _ in 0..3 {
        expect_grant(&call_when_leader(&handle, acquire(None)).await);
    }
    let reader = handle.clone();
    let figures = tokio::task::spawn_blocking(move || reader.figures()).await.unwrap().unwrap();
    let shown: Vec<_> = figures.resources.figures().collect();
    let Reply::Usage(Some(usage), _) = call_when_leader(&handle, usage_query()).await else {
        panic!("no usage")
    };
    let name_used_and_amount = |limits: &mut dyn Iterator<Item = &LimitFigures>| -> Vec<_> {
        limits.map(|limit| (limit.limit.clone(), limit.counters[0].used, limit.counters[0].amount)).collect()
    };
    assert_eq!(shown.len(), 1);
    let monitored = name_used_and_amount(&mut shown[0].limits.iter().map(|(limit, _)| limit));
    let queried = name_used_and_amount(&mut usage.limits.iter());
    assert_eq!(monitored, queried);
    assert!(queried.iter().any(|(_, used, amount)| (*used, *amount) == (3, 7)));
    assert!(shown[0].stopped.is_empty() && figures.waiting.is_empty());

    running.shut_down().await.unwrap().unwrap();
    assert!(handle.figures().is_none(), "the replica has stopped");
}

/// Other tasks on the replica's thread send the Raft heartbeats, so they must not starve.
#[tokio::test]
async fn other_tasks_run_during_a_flood_of_calls_that_write_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, _running) = start_node(&dir, NO_DISK_RESERVE);
    call_when_leader(&handle, create_resource_with_slots(1)).await;
    let mut replies = handle.call_batch(vec![Call::Query(Query::ClusterHere); CALLS_QUEUED_MAX]);

    // Check that this task gets to run before the replica has answered the whole batch.
    assert!(replies.next().await.unwrap().len() < CALLS_QUEUED_MAX);
}
