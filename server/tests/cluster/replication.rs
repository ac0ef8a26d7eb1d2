//! Tests forwarding, failover and membership on three nodes with real sockets and files.

use std::{collections::BTreeSet, fs, sync::mpsc, time::Duration};

use tokio::time::{sleep, timeout};
use tollgate_harness::samples::{acquire_request, resource_with_slots, unlimited_resource};
use tollgate_harness::{Cluster, WAIT_TIMEOUT};
use tollgate_limiter::{Acquire, Command, CommandOutcome, ResourceName};
use tollgate_proto::v1::{
    AcquirePermitRequest, AcquirePermitsRequest, AddMemberRequest, CreateResourceRequest, GetClusterRequest,
    GetResourceUsageRequest, GrantedPermit, MemberRole, ReleasePermitRequest, RemoveMemberRequest,
    RenewPermitRequest, StreamPermitsRequest, TransferLeadershipRequest, acquire_permit_response::Decision,
};
use tollgate_replica::{
    call::{Call, ClusterView, Query, Reply},
    handshake::Expelled,
    members::NodeId,
};
use tollgate_server::{config::Settings, server::ServerError};
use tonic::{Code, Request, Status, metadata::MetadataMap};
use tonic_types::StatusExt;

const RESOURCE: &str = "salesforce/acme";

/// Starts three nodes, and creates a resource with `count` slots.
async fn start_with_slots(count: u32) -> Cluster {
    let cluster = Cluster::start(3);
    let node = cluster.follower().await;
    let request = CreateResourceRequest { resource: Some(resource_with_slots(RESOURCE, count)) };
    cluster.resources(node).create_resource(request).await.expect("the resource is created");
    cluster
}

async fn try_acquire(
    cluster: &Cluster,
    node: NodeId,
    request: AcquirePermitRequest,
) -> Result<Decision, Status> {
    let mut request = Request::new(request);
    request.set_timeout(Duration::from_secs(30));
    let response = cluster.permits(node).acquire_permit(request).await?;
    Ok(response.into_inner().decision.expect("a decision"))
}

async fn acquire(cluster: &Cluster, node: NodeId, request_id: &str) -> GrantedPermit {
    match try_acquire(cluster, node, acquire_request(RESOURCE, request_id)).await {
        Ok(Decision::Granted(permit)) => permit,
        other => panic!("{request_id} is not granted: {other:?}"),
    }
}

/// Acquires a permit, and retries `UNAVAILABLE` as clients do.
async fn acquire_with_retries(cluster: &Cluster, node: NodeId, request_id: &str) -> GrantedPermit {
    let retry_loop = async {
        for attempt in 1.. {
            let request = AcquirePermitRequest { attempt, ..acquire_request(RESOURCE, request_id) };
            match try_acquire(cluster, node, request).await {
                Ok(Decision::Granted(permit)) => return permit,
                Ok(other) => panic!("{request_id} is not granted: {other:?}"),
                Err(status) => assert_eq!(status.code(), Code::Unavailable, "{status:?}"),
            }
            sleep(Duration::from_millis(20)).await;
        }
        unreachable!("there is always another attempt")
    };
    timeout(WAIT_TIMEOUT, retry_loop).await.expect("the permit is granted in time")
}

async fn is_denied(cluster: &Cluster, node: NodeId, request_id: &str) -> bool {
    matches!(try_acquire(cluster, node, acquire_request(RESOURCE, request_id)).await, Ok(Decision::Denied(_)))
}

async fn held_permit_ids(cluster: &Cluster, node: NodeId) -> BTreeSet<String> {
    let request = GetResourceUsageRequest { name: RESOURCE.to_owned(), ..Default::default() };
    let usage = cluster.resources(node).get_resource_usage(request).await.expect("the usage is returned");
    usage.into_inner().held.into_iter().map(|slot| slot.permit_id).collect()
}

/// The leader's address from a response's metadata.
fn leader_hint(metadata: &MetadataMap) -> Option<&str> {
    metadata.get("tollgate-leader")?.to_str().ok()
}

fn other_nodes(cluster: &Cluster, except: NodeId) -> Vec<NodeId> {
    cluster.running().into_iter().filter(|id| *id != except).collect()
}

#[tokio::test]
async fn every_node_serves_requests_and_reports_the_leaders_address() {
    let cluster = start_with_slots(4).await;
    let leader = cluster.leader().await;

    // Each node grants one of the four slots.
    let mut permits = BTreeSet::new();
    for node in 1..=3 {
        let response = cluster
            .permits(node)
            .acquire_permit(acquire_request(RESOURCE, &format!("by-{node}")))
            .await
            .unwrap();
        assert_eq!(leader_hint(response.metadata()), Some(cluster.client_address(leader)));
        let Some(Decision::Granted(permit)) = response.into_inner().decision else { panic!("denied") };
        permits.insert(permit.permit_id);
    }
    assert_eq!(permits.len(), 3);

    // A retry through another node gets the same permit.
    let retried = acquire(&cluster, 3, "by-1").await;
    assert!(retried.replayed && permits.contains(&retried.permit_id));

    // Once the last slot is taken, every node denies further requests.
    acquire(&cluster, 2, "last").await;
    for node in 1..=3 {
        assert!(is_denied(&cluster, node, "too-many").await);
        assert_eq!(held_permit_ids(&cluster, node).await.len(), 4);
    }

    // A slot that is released through one node is available through another.
    let release = ReleasePermitRequest { permit_id: retried.permit_id, ..Default::default() };
    cluster.permits(2).release_permit(release.clone()).await.unwrap();
    acquire(&cluster, 1, "next").await;

    // A second release fails, and the error also carries the leader's address.
    for node in 1..=3 {
        let error = cluster.permits(node).release_permit(release.clone()).await.unwrap_err();
        assert_eq!(error.code(), Code::FailedPrecondition);
        assert_eq!(leader_hint(error.metadata()), Some(cluster.client_address(leader)));
    }
}

#[tokio::test]
async fn permits_survive_killing_the_leader() {
    let mut cluster = start_with_slots(10).await;
    let mut permits = BTreeSet::new();
    for round in 0..3 {
        let node = cluster.follower().await;
        permits.insert(acquire_with_retries(&cluster, node, &format!("before-{round}")).await.permit_id);
        let leader = cluster.leader().await;
        cluster.kill(leader);
        let survivor = cluster.running()[0];
        permits.insert(acquire_with_retries(&cluster, survivor, &format!("after-{round}")).await.permit_id);
        cluster.restart(leader);
    }

    // After three failovers, all permits are still held and can be renewed.
    assert_eq!(permits.len(), 6);
    let node = cluster.follower().await;
    assert_eq!(held_permit_ids(&cluster, node).await, permits);
    for permit_id in permits {
        let renew = RenewPermitRequest { permit_id, lease: None };
        cluster.permits(node).renew_permit(renew).await.unwrap();
    }
}

#[tokio::test]
async fn calls_in_flight_get_one_permit_each_when_the_leader_is_killed() {
    let mut cluster = start_with_slots(1_000).await;
    let leader = cluster.leader().await;
    let survivor = other_nodes(&cluster, leader)[0];

    // Start 200 calls that retry, and kill the leader halfway through.
    let mut calls = Vec::new();
    let client = cluster.permits(survivor);
    for call in 0..200 {
        let mut client = client.clone();
        calls.push(tokio::spawn(async move {
            for attempt in 1.. {
                let request =
                    AcquirePermitRequest { attempt, ..acquire_request(RESOURCE, &format!("call-{call}")) };
                match client.acquire_permit(request).await {
                    Ok(response) => return response.into_inner().decision,
                    Err(status) => assert_eq!(status.code(), Code::Unavailable, "{status:?}"),
                }
                sleep(Duration::from_millis(20)).await;
            }
            None
        }));
        if call == 100 {
            cluster.kill(leader);
        }
    }

    let mut permits = BTreeSet::new();
    for call in calls {
        match timeout(WAIT_TIMEOUT, call).await.expect("the call finishes in time").unwrap() {
            Some(Decision::Granted(permit)) => permits.insert(permit.permit_id),
            other => panic!("not granted: {other:?}"),
        };
    }
    assert_eq!(permits.len(), 200, "each call has a permit of its own");
    assert_eq!(held_permit_ids(&cluster, survivor).await, permits, "no retry may take a second slot");
}

#[tokio::test]
async fn a_request_fails_as_unavailable_without_a_quorum() {
    let mut cluster = start_with_slots(4).await;
    for node in other_nodes(&cluster, cluster.leader().await) {
        cluster.kill(node);
    }

    let survivor = cluster.running()[0];
    let status = try_acquire(&cluster, survivor, acquire_request(RESOURCE, "hopeless")).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    let reason = status.get_details_error_info().expect("a reason").reason;
    assert!(["NO_LEADER", "OUTCOME_UNKNOWN"].contains(&reason.as_str()), "{reason}");
}

#[tokio::test]
async fn acknowledged_permits_survive_killing_all_nodes() {
    let mut cluster = start_with_slots(5).await;
    let node = cluster.follower().await;
    let mut permits = BTreeSet::new();
    for request in 0..5 {
        permits.insert(acquire(&cluster, node, &format!("r{request}")).await.permit_id);
    }

    for node in 1..=3 {
        cluster.kill(node);
    }
    for node in 1..=3 {
        cluster.restart(node);
    }

    // The slots are still held, and the request ids are still known.
    let node = cluster.follower().await;
    assert_eq!(held_permit_ids(&cluster, node).await, permits);
    assert!(is_denied(&cluster, node, "sixth").await);
    assert!(acquire_with_retries(&cluster, node, "r0").await.replayed);
}

#[tokio::test]
async fn a_leader_hands_over_before_a_graceful_shutdown() {
    let mut cluster = start_with_slots(4).await;
    let leader = cluster.leader().await;
    acquire(&cluster, leader, "before").await;

    cluster.stop(leader).unwrap();
    let survivor = cluster.running()[0];
    acquire_with_retries(&cluster, survivor, "after").await;

    // The old leader rejoins as a follower.
    cluster.restart(leader);
    assert_ne!(cluster.leader().await, leader);
    assert_eq!(held_permit_ids(&cluster, leader).await.len(), 2);
}

#[tokio::test]
async fn a_transfer_moves_leadership_unless_its_target_is_down() {
    let mut cluster = Cluster::start(3);
    let to = cluster.follower().await;
    let request = TransferLeadershipRequest { to };
    let moved = cluster.administration(1).transfer_leadership(request).await.unwrap().into_inner();
    assert_eq!(moved.leader_id, to);
    assert_eq!(cluster.leader().await, to);

    // If the target is down, the leader stays, and the error from any node says why.
    let follower = cluster.follower().await;
    let dead_node = other_nodes(&cluster, to).into_iter().find(|id| *id != follower).expect("a third node");
    cluster.kill(dead_node);
    for node in [to, follower] {
        // The transfer times out until the leader has noticed.
        let status = loop {
            let request = TransferLeadershipRequest { to: dead_node };
            let status = cluster.administration(node).transfer_leadership(request).await.unwrap_err();
            if status.get_details_error_info().expect("a reason").reason != "TRANSFER_TIMED_OUT" {
                break status;
            }
            assert_eq!(status.code(), Code::Unavailable, "{status:?}");
            assert_eq!(leader_hint(status.metadata()), Some(cluster.client_address(to)), "{status:?}");
        };
        assert_eq!(status.code(), Code::FailedPrecondition, "{status:?}");
        assert!(status.message().contains("cannot take over, because it is unreachable"), "{status:?}");
    }
}

#[tokio::test]
async fn a_new_member_becomes_a_voter_and_stops_when_it_is_removed() {
    let mut cluster = start_with_slots(4).await;
    acquire(&cluster, 1, "before").await;

    // Add node 4, which starts as a learner.
    let member = cluster.join(4);
    let request = AddMemberRequest {
        id: 4,
        peer_address: member.peer_address,
        client_address: member.client_address,
        http_address: member.http_address,
        existing: false,
    };
    cluster.administration(1).add_member(request).await.unwrap();
    let promoted = async {
        loop {
            let view =
                cluster.administration(1).get_cluster(GetClusterRequest {}).await.unwrap().into_inner();
            if view.members.iter().any(|member| member.id == 4 && member.role() == MemberRole::Voter) {
                return;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(WAIT_TIMEOUT, promoted).await.expect("the learner becomes a voter");

    // Wait until the new node knows the leader too.
    cluster.leader().await;
    acquire_with_retries(&cluster, 4, "by-the-new-one").await;
    assert_eq!(held_permit_ids(&cluster, 4).await.len(), 2);

    // Remove node 4 through another node, because node 4 may stop before it replies.
    cluster.administration(1).remove_member(RemoveMemberRequest { id: 4 }).await.unwrap();
    let error = cluster.wait_for_exit(4).unwrap_err();
    assert!(error.to_string().contains("removed from the cluster"), "{error}");
    acquire_with_retries(&cluster, 2, "afterwards").await;
}

#[tokio::test]
async fn a_node_that_missed_compacted_entries_catches_up_from_a_snapshot() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader().await;
    let resource = Some(unlimited_resource(RESOURCE));
    cluster.resources(leader).create_resource(CreateResourceRequest { resource }).await.unwrap();
    let lagging_node = cluster.follower().await;
    cluster.kill(lagging_node);

    // Write until the log was compacted twice, so that it lacks the entries that the node needs.
    let fill_log = async {
        let mut client = cluster.permits(leader);
        let snapshot_index = &cluster.node(leader).metrics.replica.snapshot_index;
        let mut compactions = 0;
        let mut previous_index = snapshot_index.get();
        let mut batch = 0;
        while compactions < 2 {
            // Pad the request ids, so that the log grows faster.
            let requests = (0..1_000)
                .map(|id| acquire_request(RESOURCE, &format!("{batch}-{id}-{:100}", "x")))
                .collect();
            client.acquire_permits(AcquirePermitsRequest { requests }).await.unwrap();
            compactions += u32::from(snapshot_index.get() > previous_index);
            previous_index = snapshot_index.get();
            batch += 1;
        }
    };
    timeout(WAIT_TIMEOUT, fill_log).await.expect("the log is compacted twice");
    cluster.restart(lagging_node);

    // Wait until the restarted node has the leader's state.
    let caught_up = async {
        loop {
            let leader_view = local_view(&cluster, leader).await;
            let lagging_view = local_view(&cluster, lagging_node).await;
            if (leader_view.applied_index, leader_view.digest)
                == (lagging_view.applied_index, lagging_view.digest)
            {
                return;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(WAIT_TIMEOUT, caught_up).await.expect("the node catches up");
    assert!(
        cluster.node(lagging_node).metrics.replica.snapshot_index.get() > 0,
        "the node must have received a snapshot"
    );
}

/// The cluster as one node sees it.
async fn local_view(cluster: &Cluster, node: NodeId) -> ClusterView {
    let call = Call::Query(Query::ClusterHere);
    match cluster.node(node).router.call_here(call, WAIT_TIMEOUT).await {
        Ok(Reply::Cluster(view)) => *view,
        other => panic!("no view of the cluster: {other:?}"),
    }
}

#[tokio::test]
async fn a_node_that_restarts_with_an_empty_disk_exits_while_the_others_keep_granting() {
    let mut cluster = start_with_slots(4).await;
    let node = cluster.follower().await;

    // An *incarnation* identifies a node's data directory. The cluster can notice a lost disk only after
    // recording it.
    let recorded = async {
        loop {
            let members = cluster.node(node).status.borrow().members.clone();
            if members.by_id.values().all(|member| member.incarnation.is_some()) {
                return;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(WAIT_TIMEOUT, recorded).await.expect("all incarnations are recorded");

    cluster.kill(node);
    fs::remove_dir_all(cluster.data_dir(node)).unwrap();
    cluster.restart(node);
    let error = cluster.wait_for_exit(node).unwrap_err();
    assert!(matches!(error, ServerError::Expelled(Expelled::Wiped(id)) if id == node), "{error}");
    let survivor = cluster.running()[0];
    acquire_with_retries(&cluster, survivor, "afterwards").await;
}

#[tokio::test]
async fn nodes_replicate_while_all_their_connection_threads_are_blocked() {
    let cluster = start_with_slots(2).await;
    // Block every thread that serves client connections, until `blockers` is dropped.
    let mut blockers = Vec::new();
    for runtime in cluster.running().into_iter().flat_map(|id| cluster.threads(id).runtimes()) {
        let (blocker, unblocked) = mpsc::channel::<()>();
        let (began, has_begun) = mpsc::channel();
        runtime.spawn(async move {
            let _ = began.send(());
            // This blocks the thread itself, not only the task.
            let _ = unblocked.recv();
        });
        has_begun.recv().unwrap();
        blockers.push(blocker);
    }

    // Call the leader's router directly. A grant shows that replication still works.
    let call = Call::from(Command::from(Acquire::new(ResourceName::new(RESOURCE).unwrap())));
    let leader = cluster.leader().await;
    let reply = {
        let router = &cluster.node(leader).router;
        assert!(
            router.call(call.clone(), WAIT_TIMEOUT).await.is_err(),
            "a call outside a request has no rights"
        );
        tollgate_server::bearer::as_node(router.call(call, WAIT_TIMEOUT)).await.unwrap()
    };
    assert!(matches!(reply.answer(), Some(Ok(CommandOutcome::Granted(_)))), "{reply:?}");

    // A client request shows that the threads really were blocked: it completes only after they are released.
    let mut client = Box::pin(acquire_with_retries(&cluster, leader, "client"));
    assert!(
        timeout(Duration::from_millis(200), &mut client).await.is_err(),
        "a client was served although the connection threads are blocked"
    );
    drop(blockers);
    client.await;
}

#[tokio::test]
async fn a_follower_omits_the_leaders_address_if_redirects_are_disabled() {
    let mut cluster = start_with_slots(2).await;
    let follower = cluster.follower().await;
    cluster.kill(follower);
    cluster.restart_with(follower, Settings { redirect_clients: Some(false), ..Settings::default() });
    acquire_with_retries(&cluster, follower, "first").await;

    // A unary response has the leader's id, but not its address.
    let response =
        cluster.permits(follower).acquire_permit(acquire_request(RESOURCE, "second")).await.unwrap();
    assert_eq!(leader_hint(response.metadata()), None);
    assert!(response.metadata().contains_key("tollgate-leader-id"));

    // A stream gets no redirect either.
    let no_calls = tokio_stream::empty::<StreamPermitsRequest>();
    let mut stream = cluster.permits(follower).stream_permits(no_calls).await.unwrap().into_inner();
    assert_eq!(stream.message().await.unwrap(), None, "no message names the leader");
}
