//! The transport between nodes, tested over loopback with scripted replicas.

mod log_capture;
mod reconnect_log;
mod search;

use std::{fs, future::Future, sync::Arc, time::Duration};

use raft::eraftpb::{Message, MessageType};
use tokio::{
    net::TcpListener,
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tollgate_limiter::{LogVersion, Nanos};
use tollgate_net::threads::Threads;
use tollgate_replica::{
    call::{Call, ClusterView, MemberChange, Query, ReplicaError, Reply},
    handle::{
        Abandoned, NodeHealth, PeerEvent, ReplicaHandle, ReplicaInbox, Status, SyncTime, replica_handle,
    },
    handshake::Expelled,
    members::{Incarnation, Member, Members, NodeId},
    peers::Peers,
    replies::ReplyResult,
    storage::data_dir::Identity,
};
use tollgate_runtime::clock;
use tollgate_server::{
    access::AccessRules,
    router::Forward,
    transport::{Transport, dial::Dialer},
    version::Versions,
};
use tonic::transport::{Server, server::TcpIncoming};

/// Generous, so that a slow machine does not fail a test.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

// Arbitrary contents of a status report: a log index, and the hash of the sender's state at that index.
const DIGEST_INDEX: u64 = 7;
const DIGEST: u64 = 0xfeed;

const CLUSTER: &str = "test";

fn dialer(cluster: &str) -> Dialer {
    Dialer {
        cluster: cluster.to_owned(),
        tls: None,
        election_timeout: ELECTION_TIMEOUT,
        access: AccessRules::default(),
    }
}

/// The id (incarnation) of a node's data directory, unless the test wipes its disk.
fn original_disk_id(node: NodeId) -> Incarnation {
    11 * node
}

struct Node {
    id: NodeId,
    address: String,
    handle: ReplicaHandle,
    inbox: ReplicaInbox,
    transport: Arc<Transport>,
    versions: Versions,
    expelled: mpsc::Receiver<Expelled>,
    stop: CancellationToken,
    _server: AbortOnDropHandle<()>,
}

impl Node {
    async fn start(id: NodeId) -> Node {
        Node::start_in_cluster(CLUSTER, id).await
    }

    async fn start_in_cluster(cluster: &str, id: NodeId) -> Node {
        Node::start_advertising(cluster, id, original_disk_id(id), |address| address).await
    }

    /// Starts a node whose disk was wiped, so that its data directory has a new id.
    async fn start_wiped(id: NodeId, disk_id: Incarnation) -> Node {
        Node::start_advertising(CLUSTER, id, disk_id, |address| address).await
    }

    /// Starts a node. `advertise` maps its real address to the address that it states in handshakes.
    async fn start_advertising(
        cluster: &str,
        id: NodeId,
        incarnation: Incarnation,
        advertise: impl FnOnce(String) -> String,
    ) -> Node {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a bound port").to_string();
        let advertised = advertise(address.clone());
        let (handle, inbox) = replica_handle();
        let (expel, expelled) = mpsc::channel(1);
        let identity = Identity { cluster: cluster.to_owned(), node: id, incarnation };
        let versions = Versions::default();
        let transport =
            Transport::start(identity, &advertised, handle.clone(), versions.clone(), dialer(cluster), expel);
        let stop = CancellationToken::new();
        let serving = Server::builder()
            .add_service(transport.service(Threads::current()))
            .serve_with_incoming_shutdown(
                TcpIncoming::from(listener).with_nodelay(Some(true)),
                stop.clone().cancelled_owned(),
            );
        let server = AbortOnDropHandle::new(tokio::spawn(async { serving.await.expect("a port to serve") }));
        Node { id, address, handle, inbox, transport, versions, expelled, stop, _server: server }
    }

    /// This node's entry in a member list, after the cluster has recorded its original disk.
    fn registered_member(&self) -> Member {
        Member { incarnation: Some(original_disk_id(self.id)), ..self.member() }
    }

    /// This node's entry in a member list, before the cluster has recorded its disk.
    fn member(&self) -> Member {
        Member {
            id: self.id,
            peer_address: self.address.clone(),
            client_address: String::new(),
            http_address: String::new(),
            incarnation: None,
            log_version: None,
        }
    }

    fn set_members(&self, members: impl IntoIterator<Item = Member>) {
        let by_id = members.into_iter().map(|member| (member.id, member)).collect();
        self.transport.update(self.id, Arc::new(Members { by_id, ..Members::default() }));
    }

    async fn next_event(&mut self) -> PeerEvent {
        with_timeout(self.inbox.peer_events.recv()).await.expect("the handle is open")
    }

    /// Waits for the next status report, and returns the earliest time at which it can have been sent. Skips
    /// other events.
    async fn next_echoed_clock(&mut self) -> Option<Nanos> {
        loop {
            if let PeerEvent::Beat { since, .. } = self.next_event().await {
                return since;
            }
        }
    }

    /// Waits for the next Raft message. Skips other events.
    async fn next_message(&mut self) -> Message {
        loop {
            if let PeerEvent::Message(message) = self.next_event().await {
                return *message;
            }
        }
    }

    fn heartbeat(&self, to: NodeId) -> Message {
        Message { msg_type: MessageType::MsgHeartbeat, from: self.id, to, term: 3, ..Message::default() }
    }

    fn send_status_report(&self) {
        self.transport.beat(DIGEST_INDEX, DIGEST, NodeHealth::default());
    }

    fn become_leader(&self) {
        self.inbox.status.send_modify(|status| status.leader = Some(self.id));
    }
}

async fn with_timeout<F: Future>(future: F) -> F::Output {
    timeout(TEST_TIMEOUT, future).await.expect("the awaited event must happen within TEST_TIMEOUT")
}

/// Two nodes of a cluster that know each other.
async fn connected_pair() -> (Node, Node) {
    let node1 = Node::start(1).await;
    let node2 = Node::start(2).await;
    for node in [&node1, &node2] {
        node.set_members([node1.registered_member(), node2.registered_member()]);
    }
    wait_until_connected(&node1, &node2).await;
    wait_until_connected(&node2, &node1).await;
    (node1, node2)
}

/// Waits until `from` can forward calls to `to`.
async fn wait_until_connected(from: &Node, to: &Node) {
    with_timeout(async {
        // Without a connection the call fails at once. With a connection it times out, because the test sends
        // no reply.
        while timeout(Duration::from_millis(10), forward(from, to.id, query())).await.is_ok() {
            sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

fn query() -> Call {
    Call::Query(Query::Cluster)
}

/// Forwards one call.
fn forward(from: &Node, to: NodeId, call: Call) -> impl Future<Output = ReplyResult> + use<> {
    from.transport.forward(to, vec![call]).single_reply()
}

#[tokio::test]
async fn raft_messages_and_status_reports_reach_the_other_node() {
    let (node1, mut node2) = connected_pair().await;
    node1.transport.send(node1.heartbeat(2));
    let message = node2.next_message().await;
    assert_eq!((message.from, message.to, message.term), (1, 2, 3));

    let sync_time = Some(SyncTime { ticks: 12, stays_slow: true });
    let sent_health = NodeHealth {
        disk_is_low: true,
        disk_is_slow: false,
        is_stalled: true,
        connections_lag: true,
        sync_time,
    };
    node1.transport.beat(DIGEST_INDEX, DIGEST, sent_health);
    let event = node2.next_event().await;
    let PeerEvent::Beat { from, wall, digest_index, digest, health, log_version, .. } = event else {
        panic!("no status report: {event:?}")
    };
    assert_eq!((from, digest_index, digest, health), (1, DIGEST_INDEX, DIGEST, sent_health));
    assert_eq!(log_version, LogVersion::LATEST);
    assert!(wall.0 > 0);
    assert_eq!(node2.versions.get(1), node1.versions.get(1));
}

#[tokio::test]
async fn a_status_report_echoes_the_last_timestamp_received_from_the_peer() {
    let (mut node1, mut node2) = connected_pair().await;
    node1.send_status_report();

    // Node 1 has not heard from node 2 yet, so it has nothing to echo.
    assert_eq!(node2.next_echoed_clock().await, None);
    let before = clock::boot();
    node2.send_status_report();
    node1.next_echoed_clock().await;
    let received_at = clock::boot();
    node1.send_status_report();
    let since = node2.next_echoed_clock().await.expect("the status report must echo a clock reading");
    assert!(before <= since && since <= received_at);
}

#[tokio::test]
async fn a_message_with_a_forged_sender_is_dropped() {
    let (node1, mut node2) = connected_pair().await;
    node1.transport.send(Message { from: 3, ..node1.heartbeat(2) });
    node1.transport.send(Message { msg_type: MessageType::MsgPropose, ..node1.heartbeat(2) });

    // Only this last message is valid, so it must be the first to arrive.
    node1.transport.send(Message { term: 4, ..node1.heartbeat(2) });
    assert_eq!(node2.next_message().await.term, 4);
}

#[tokio::test]
async fn a_forwarded_call_gets_the_reply_or_error_of_the_other_node() {
    let (node1, mut node2) = connected_pair().await;
    let fake_replica = tokio::spawn(async move {
        while let Some((call, pending)) = node2.inbox.calls.recv().await {
            let view = ClusterView { term: 9, ..ClusterView::default() };
            let answer = match call {
                Call::Query(Query::Cluster) => Ok(Reply::Cluster(Box::new(view))),
                _ => Err(ReplicaError::StorageFull),
            };
            // The calls that `wait_until_connected` made have been cancelled, so their replies cannot be
            // delivered.
            let _ = pending.caller.send(answer);
        }
    });
    let calls = (0..100).map(|_| forward(&node1, 2, query()));
    for call in calls.collect::<Vec<_>>() {
        let Ok(Reply::Cluster(view)) = with_timeout(call).await else {
            panic!("expected a view of the cluster")
        };
        assert_eq!(view.term, 9);
    }
    let refused = with_timeout(forward(&node1, 2, Call::RemoveMember(3))).await;
    assert_eq!(refused, Err(ReplicaError::StorageFull));

    // Only the leader itself may register an incarnation, so this call cannot be forwarded.
    let forged = Call::RegisterIncarnation { id: 1, incarnation: 0 };
    let refused = with_timeout(forward(&node1, 2, forged)).await;
    assert_eq!(refused, Err(ReplicaError::NotLeader { leader: None }));
    fake_replica.abort();
}

#[tokio::test]
async fn a_dropped_call_is_cancelled_at_the_other_node() {
    let (node1, mut node2) = connected_pair().await;
    let call = forward(&node1, 2, Call::RemoveMember(3));
    let pending = with_timeout(async {
        loop {
            let (call, pending) = node2.inbox.calls.recv().await.unwrap();
            if call == Call::RemoveMember(3) {
                return pending;
            }
        }
    })
    .await;
    assert!(!pending.caller.is_closed());
    drop(call);
    with_timeout(async {
        while !pending.caller.is_closed() {
            sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn open_calls_fail_when_the_connection_or_the_leader_is_lost() {
    let (node1, node2) = connected_pair().await;
    node1.inbox.status.send_modify(|status| status.leader = Some(2));

    // Lose the leader while a call is in flight.
    let deposed = forward(&node1, 2, query());
    sleep(Duration::from_millis(50)).await;
    node1.inbox.status.send_modify(|status| status.leader = None);
    assert_eq!(with_timeout(deposed).await, Err(ReplicaError::OutcomeUnknown));

    // Lose the connection while a call is in flight. Later calls fail with `NotLeader`, because they are
    // never sent.
    let lost = forward(&node1, 2, query());
    node2.stop.cancel();
    node2.transport.close();
    assert_eq!(with_timeout(lost).await, Err(ReplicaError::OutcomeUnknown));
    with_timeout(async {
        while forward(&node1, 2, query()).await != Err(ReplicaError::NotLeader { leader: None }) {
            sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn an_unreachable_peer_is_reported() {
    let mut node1 = Node::start(1).await;

    // The node is dropped at once, which leaves an address at which nothing listens.
    let stopped = Node::start(2).await.member();
    node1.set_members([node1.member(), stopped]);
    assert!(matches!(node1.next_event().await, PeerEvent::Unreachable(2)));
}

#[tokio::test]
async fn a_joining_node_learns_the_address_of_a_peer_from_its_inbound_connection() {
    let mut node1 = Node::start(1).await;
    let mut joining = Node::start(4).await;
    node1.set_members([node1.registered_member(), joining.member()]);
    wait_until_connected(&node1, &joining).await;
    node1.transport.send(node1.heartbeat(4));
    joining.next_message().await;
    wait_until_connected(&joining, &node1).await;
    joining.transport.send(joining.heartbeat(1));
    assert_eq!(node1.next_message().await.from, 4);
}

#[tokio::test]
async fn a_handshake_advertises_the_address_from_the_member_list_instead_of_the_listen_address() {
    // A node that has joined knows only its listen address, which other nodes may be unable to reach
    // (0.0.0.0).
    let mut joined = Node::start_advertising(CLUSTER, 1, original_disk_id(1), |_| "127.0.0.1:1".into()).await;
    let newcomer = Node::start(4).await;
    joined.set_members([joined.member(), newcomer.member()]);
    wait_until_connected(&joined, &newcomer).await;
    wait_until_connected(&newcomer, &joined).await;
    newcomer.transport.send(newcomer.heartbeat(1));
    assert_eq!(joined.next_message().await.from, 4);
}

#[tokio::test]
async fn the_leader_records_the_data_directory_ids_of_connected_members() {
    let mut node1 = Node::start(1).await;
    let node2 = Node::start(2).await;
    node1.become_leader();
    node1.set_members([node1.member(), node2.member()]);
    let mut recorded = Vec::new();
    while !(recorded.contains(&(1, original_disk_id(1))) && recorded.contains(&(2, original_disk_id(2)))) {
        let (call, pending) = with_timeout(node1.inbox.calls.recv()).await.unwrap();
        if let Call::RegisterIncarnation { id, incarnation } = call {
            recorded.push((id, incarnation));
        }
        let undelivered = pending.caller.send(Ok(Reply::Changed(Ok(MemberChange::Registered))));
        assert_eq!(undelivered, None);
    }
}

#[tokio::test]
async fn a_node_with_a_wiped_disk_is_expelled_by_both_inbound_and_outbound_handshakes() {
    let others = [Node::start(1).await, Node::start(3).await];
    let mut wiped = Node::start_wiped(2, original_disk_id(2) + 1).await;
    for node in &others {
        node.set_members([
            others[0].registered_member(),
            wiped.registered_member(),
            others[1].registered_member(),
        ]);
    }

    // The node learns of the wipe from inbound handshakes.
    assert_eq!(with_timeout(wiped.expelled.recv()).await, Some(Expelled::Wiped(2)));

    let mut wiped = Node::start_wiped(2, original_disk_id(2) + 2).await;
    wiped.set_members([others[0].member(), wiped.member(), others[1].member()]);

    // The node learns of the wipe when its outbound handshakes are refused.
    assert_eq!(with_timeout(wiped.expelled.recv()).await, Some(Expelled::Wiped(2)));
}

#[tokio::test]
async fn a_removed_node_learns_of_its_removal() {
    let (node1, mut node2) = connected_pair().await;
    let node3 = Node::start(3).await;
    let by_id = [(1, node1.registered_member()), (3, node3.registered_member())].into();
    let members = Arc::new(Members { by_id, removed: [2].into(), founding: None });
    node1.transport.update(1, members.clone());
    node3.transport.update(3, members);
    node2.set_members([node1.registered_member(), node2.registered_member(), node3.registered_member()]);

    // Node 2's stream to node 1 is still open. Its next message makes node 1 close the stream.
    with_timeout(async {
        while node2.expelled.is_empty() {
            node2.transport.send(node2.heartbeat(1));
            sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    assert_eq!(node2.expelled.recv().await, Some(Expelled::Removed(2)));
}

#[tokio::test]
async fn only_the_node_with_the_wrong_cluster_name_is_expelled() {
    let mut ours = [Node::start_in_cluster("ours", 1).await, Node::start_in_cluster("ours", 2).await];
    let mut misnamed = Node::start_in_cluster("theirs", 3).await;
    let all = [ours[0].member(), ours[1].member(), misnamed.member()];
    for node in ours.iter().chain([&misnamed]) {
        node.set_members(all.clone());
    }
    let expelled = with_timeout(misnamed.expelled.recv()).await;
    assert_eq!(expelled, Some(Expelled::Foreign { cluster: "theirs".to_owned() }));
    wait_until_connected(&ours[0], &ours[1]).await;
    assert!(ours.iter_mut().all(|node| node.expelled.try_recv().is_err()));
}

#[tokio::test]
async fn the_sender_of_a_snapshot_learns_whether_it_was_delivered() {
    let (mut node1, mut node2) = connected_pair().await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("snapshot");
    let data: Vec<u8> = (0..3_000_000u32).map(|i| (i % 251) as u8).collect();
    fs::write(&path, &data).unwrap();
    let message = Message { msg_type: MessageType::MsgSnapshot, ..node1.heartbeat(2) };

    node1.transport.send_snapshot(message.clone(), path);
    assert!(matches!(node2.next_event().await, PeerEvent::SnapshotArriving));
    let received = node2.next_message().await;
    assert_eq!(received.msg_type, MessageType::MsgSnapshot);
    assert_eq!(received.get_snapshot().data, data);
    assert!(matches!(node1.next_event().await, PeerEvent::SnapshotSent { to: 2, delivered: true }));

    node1.transport.send_snapshot(message, directory.path().join("absent"));
    assert!(matches!(node1.next_event().await, PeerEvent::SnapshotSent { to: 2, delivered: false }));
}

#[tokio::test]
async fn calls_fail_with_shutting_down_after_the_replica_has_stopped() {
    let Node { handle, inbox, .. } = Node::start(1).await;
    assert_eq!(*handle.status().borrow(), Status::default());
    drop(inbox);
    assert_eq!(handle.call(query()).await, Err(ReplicaError::ShuttingDown));
}

#[tokio::test]
async fn an_undelivered_permit_is_returned_once_a_leader_is_known() {
    let (node1, mut node2) = connected_pair().await;
    let permit = tollgate_limiter::PermitId(7);
    node1.transport.give_back(permit);
    node1.inbox.status.send_modify(|status| status.leader = Some(2));
    assert_eq!(with_timeout(node2.inbox.abandoned.recv()).await, Some(Abandoned::Permit(permit)));
}
