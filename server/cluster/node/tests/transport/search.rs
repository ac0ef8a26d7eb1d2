//! The search for a member that does not respond at its recorded address.

use std::{iter, sync::Arc, time::Duration};

use tokio::{net::TcpListener, time::sleep};
use tollgate_replica::{
    call::{Call, ReplicaError},
    members::{Member, Members},
    peers::Peers,
};
use tollgate_server::transport::search::ConfiguredAddresses;

use crate::{Node, forward, log_capture::capture_log, original_disk_id, wait_until_connected, with_timeout};

/// An address at which nothing listens.
const OLD_ADDRESS: &str = "127.0.0.1:1";

/// Long enough for a round of the search. On a slow machine, a test that expects no search only proves less.
const ROUND: Duration = Duration::from_millis(1_500);

fn recorded_at(node: &Node, address: &str) -> Member {
    Member { peer_address: address.to_owned(), ..node.registered_member() }
}

fn set_peers(node: &Node, peers: &[&str]) {
    let peers = peers.iter().map(|peer| (*peer).to_owned()).collect();
    node.transport.search_at(ConfiguredAddresses { peers, ..ConfiguredAddresses::default() });
}

/// Where `node` says that `member` was found.
fn found_at(node: &Node, member: &Member) -> Option<String> {
    node.transport.connectivity().found_at(member)
}

/// A port that accepts connections, and never responds.
async fn silent_port() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("a bound port").to_string();
    (listener, address)
}

#[tokio::test]
async fn both_ends_report_a_found_member_until_its_address_is_updated() {
    let mut log = capture_log();
    let (node1, mut node2) = (Node::start(1).await, Node::start(2).await);
    let outdated = recorded_at(&node2, OLD_ADDRESS);
    set_peers(&node1, &[&node2.address]);
    node1.set_members([node1.registered_member(), outdated.clone()]);
    wait_until_connected(&node1, &node2).await;

    let lines: Vec<String> = iter::from_fn(|| log.try_recv().ok()).collect();
    let advice: Vec<_> = lines.iter().filter(|line| line.contains("tollgate cluster update")).collect();
    assert!(
        advice.len() == 1 && advice[0].contains(&format!("peer=2 address={:?}", node2.address)),
        "{lines:?}"
    );
    for node in [&node1, &node2] {
        assert_eq!(found_at(node, &outdated), Some(node2.address.clone()));
        assert_eq!(found_at(node, &node2.registered_member()), None);
    }

    // The update leaves the connection open, so a call in flight still gets its reply.
    let call = forward(&node1, 2, Call::RemoveMember(3));
    node1.set_members([node1.registered_member(), node2.registered_member()]);
    loop {
        let (received, pending) = with_timeout(node2.inbox.calls.recv()).await.unwrap();
        if received == Call::RemoveMember(3) {
            assert_eq!(pending.caller.send(Err(ReplicaError::StorageFull)), None);
            break;
        }
    }
    assert_eq!(with_timeout(call).await, Err(ReplicaError::StorageFull));
}

#[tokio::test]
async fn members_that_have_swapped_addresses_are_found() {
    let (node1, node2, node3) = (Node::start(1).await, Node::start(2).await, Node::start(3).await);
    set_peers(&node1, &[&node2.address, &node3.address]);
    let swapped = [recorded_at(&node2, &node3.address), recorded_at(&node3, &node2.address)];
    node1.set_members(swapped.into_iter().chain([node1.registered_member()]));
    wait_until_connected(&node1, &node2).await;
    wait_until_connected(&node1, &node3).await;
}

#[tokio::test]
async fn a_follower_searches_only_for_its_leader() {
    let (node1, leader, node3) = (Node::start(1).await, Node::start(2).await, Node::start(3).await);
    node1.inbox.status.send_modify(|status| status.leader = Some(leader.id));
    set_peers(&node1, &[&leader.address, &node3.address]);
    let outdated = recorded_at(&node3, OLD_ADDRESS);
    node1.set_members([node1.registered_member(), recorded_at(&leader, OLD_ADDRESS), outdated.clone()]);
    wait_until_connected(&node1, &leader).await;
    sleep(ROUND).await;
    assert_eq!(found_at(&node1, &outdated), None);

    node1.inbox.status.send_modify(|status| status.leader = None);
    wait_until_connected(&node1, &node3).await;
}

#[tokio::test]
async fn the_search_silently_passes_over_other_nodes_disks_and_clusters() {
    let mut log = capture_log();
    let mut node1 = Node::start(1).await;
    let strangers = [
        Node::start_wiped(2, original_disk_id(2) + 1).await,
        Node::start_in_cluster("other", 2).await,
        Node::start(4).await,
        Node::start(5).await,
    ];
    let removed = Members { removed: [1].into(), ..Members::default() };
    strangers[3].transport.update(5, Arc::new(removed));
    let node2 = Node::start(2).await;
    let outdated = recorded_at(&node2, OLD_ADDRESS);
    let mut peers: Vec<&str> = strangers.iter().map(|node| node.address.as_str()).collect();
    set_peers(&node1, &peers);
    node1.set_members([node1.registered_member(), outdated.clone()]);
    sleep(ROUND).await;
    assert_eq!(found_at(&node1, &outdated), None);

    peers.push(&node2.address);
    set_peers(&node1, &peers);
    wait_until_connected(&node1, &node2).await;
    assert_eq!(found_at(&node1, &outdated), Some(node2.address.clone()));
    assert!(node1.expelled.try_recv().is_err());
    while let Ok(line) = log.try_recv() {
        assert!(!line.contains("a caller is refused"), "{line}");
        assert!(strangers.iter().all(|node| !line.contains(&format!("{:?}", node.address))), "{line}");
    }
}

#[tokio::test]
async fn a_member_is_not_searched_for_until_its_disk_is_recorded() {
    let (node1, node2) = (Node::start(1).await, Node::start(2).await);
    let outdated = recorded_at(&node2, OLD_ADDRESS);
    set_peers(&node1, &[&node2.address]);
    node1.set_members([node1.registered_member(), Member { incarnation: None, ..outdated.clone() }]);
    sleep(ROUND).await;
    assert_eq!(found_at(&node1, &outdated), None);

    node1.set_members([node1.registered_member(), outdated]);
    wait_until_connected(&node1, &node2).await;
}

#[tokio::test]
async fn a_node_does_not_search_while_it_replays_its_log() {
    let (node1, node2) = (Node::start(1).await, Node::start(2).await);
    let outdated = recorded_at(&node2, OLD_ADDRESS);
    node1.inbox.status.send_modify(|status| status.commit_index = 9);
    set_peers(&node1, &[&node2.address]);
    node1.set_members([node1.registered_member(), outdated.clone()]);
    sleep(ROUND).await;
    assert_eq!(found_at(&node1, &outdated), None);

    node1.inbox.status.send_modify(|status| status.applied_index = 9);
    wait_until_connected(&node1, &node2).await;
}

#[tokio::test]
async fn the_recorded_address_is_tried_while_an_attempt_of_the_search_hangs() {
    let (node1, node2) = (Node::start(1).await, Node::start(2).await);
    let (recorded_port, recorded_address) = silent_port().await;
    let (searched_port, searched_address) = silent_port().await;
    set_peers(&node1, &[&searched_address]);
    node1.set_members([node1.registered_member(), recorded_at(&node2, &recorded_address)]);

    // Close each connection at the recorded address, and keep those of the search open. An attempt of the
    // search outlasts the longest backoff. If the two took turns, there would be one attempt between two
    // searches.
    let mut hanging = Vec::new();
    let mut attempts_since_search = 0;
    with_timeout(async {
        while hanging.is_empty() || attempts_since_search < 2 {
            tokio::select! {
                _ = recorded_port.accept() => attempts_since_search += 1,
                connection = searched_port.accept() => {
                    hanging.push(connection);
                    attempts_since_search = 0;
                }
            }
        }
    })
    .await;
}
