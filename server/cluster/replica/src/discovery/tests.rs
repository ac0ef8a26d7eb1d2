//! Tests how nodes with empty disks found (create) or join a cluster. A node has a host name, and an
//! incarnation. For example, `newcomer("a", 11)` is `newcomer("a", 10)` after its disk was wiped.

use std::collections::BTreeMap;

use super::*;

type Answers = BTreeMap<String, Result<DiscoveryResponse, String>>;

fn node(host: &str, incarnation: u64) -> Member {
    Member {
        id: 0,
        peer_address: format!("{host}:1"),
        client_address: format!("{host}:2"),
        http_address: String::new(),
        incarnation: Some(incarnation),
        log_version: None,
    }
}

fn newcomer_with_peers(host: &str, incarnation: u64, peers: &[&str]) -> Newcomer {
    let peers: Vec<_> = peers.iter().map(|peer| format!("{peer}:1")).collect();
    let only_joins = false;
    let rounds_to_listen = 0;
    Newcomer::new(node(host, incarnation), &peers, only_joins, rounds_to_listen)
}

/// A node with an empty disk, whose peers are "a", "b" and "c".
fn newcomer(host: &str, incarnation: u64) -> Newcomer {
    newcomer_with_peers(host, incarnation, &["c", "a", "b"])
}

/// The answer of a member that has applied no log entry since the founding, and knows no leader.
fn just_founded_cluster(members: &Members) -> DiscoveryResponse {
    cluster_answer(members, true)
}

/// The answer of a member that has applied later entries, and knows no leader.
fn running_cluster(members: &Members) -> DiscoveryResponse {
    cluster_answer(members, false)
}

fn cluster_answer(members: &Members, are_founders: bool) -> DiscoveryResponse {
    DiscoveryResponse::Cluster {
        members: members.clone(),
        are_founders,
        leader: None,
        refusal: None,
        is_empty: false,
    }
}

/// Begins a round and collects its answers. Only `empty_peers` are reachable, and optionally one `member`,
/// which is given as its address and its answer.
fn collect_answers(
    discoverer: &mut Newcomer,
    empty_peers: &mut [&mut Newcomer],
    member: Option<(&str, &DiscoveryResponse)>,
) -> Answers {
    let mut answers = Answers::new();
    for (address, question) in discoverer.begin_round() {
        let answer = if let Some(peer) = empty_peers.iter_mut().find(|peer| has_address(peer, &address)) {
            Ok(peer.answer(&question))
        } else if let Some((member_address, answer)) = member
            && member_address == address
        {
            Ok(answer.clone())
        } else {
            Err("down".to_owned())
        };
        answers.insert(address, answer);
    }
    answers
}

fn has_address(newcomer: &Newcomer, address: &str) -> bool {
    let answer = newcomer.clone().answer(&DiscoveryRequest::Probe);
    matches!(answer, DiscoveryResponse::Empty { node, .. } if node.peer_address == address)
}

/// Runs up to five rounds. Returns the node's id, or the reason why it still waits.
fn run_rounds(
    discoverer: &mut Newcomer,
    empty_peers: &mut [&mut Newcomer],
    member: Option<(&str, &DiscoveryResponse)>,
) -> Result<Admission, String> {
    let mut result = Err(Waiting::Looking);
    for _ in 0..5 {
        let answers = collect_answers(discoverer, empty_peers, member);
        result = discoverer.end_round(answers);
        if result.is_ok() {
            break;
        }
    }
    result.map_err(|reason| reason.to_string())
}

/// Lets host "a", with the given incarnation, found a cluster with `b` and `c`. Returns the members.
fn bootstrap_cluster(incarnation: u64, b: &mut Newcomer, c: &mut Newcomer) -> Members {
    run_rounds(&mut newcomer("a", incarnation), &mut [b, c], None).unwrap().founders.unwrap()
}

#[test]
fn nodes_get_their_ids_after_the_first_listed_peer_creates_the_cluster() {
    let mut b = newcomer("b", 20);
    let mut c = newcomer("c", 30);
    let reason = run_rounds(&mut b, &mut [&mut newcomer("a", 10), &mut c], None).unwrap_err();
    assert!(reason.contains("waits for a:1 to found"), "{reason}");

    // Once "a" has created the cluster, the other nodes learn their ids from any member.
    let founders = bootstrap_cluster(10, &mut b, &mut c);
    let admission = run_rounds(&mut b, &mut [], Some(("a:1", &just_founded_cluster(&founders))));
    assert_eq!(admission, Ok(Admission { id: 2, founders: Some(founders.clone()) }));
    let late = run_rounds(&mut c, &mut [], Some(("b:1", &running_cluster(&founders))));
    assert_eq!(late, Ok(Admission { id: 3, founders: None }));
}

#[test]
fn cluster_bootstrap_waits_while_a_listed_peer_is_down() {
    let reason = run_rounds(&mut newcomer("a", 10), &mut [&mut newcomer("b", 20)], None).unwrap_err();
    assert!(reason.ends_with("it waits for c:1: down"), "{reason}");
}

#[test]
fn a_founding_node_with_a_wiped_disk_does_not_create_a_second_cluster() {
    let founders = bootstrap_cluster(10, &mut newcomer("b", 20), &mut newcomer("c", 30));
    let mut wiped = newcomer("a", 11);
    let reason =
        run_rounds(&mut wiped, &mut [], Some(("c:1", &just_founded_cluster(&founders)))).unwrap_err();
    assert!(reason.starts_with("c:1 knows the cluster, but no leader"), "{reason}");

    // The node has seen a cluster, so it creates no other, even if all its peers are now empty.
    let reason =
        run_rounds(&mut wiped, &mut [&mut newcomer("b", 21), &mut newcomer("c", 31)], None).unwrap_err();
    assert!(reason.contains("only joins"), "{reason}");
}

#[test]
fn nodes_with_different_peer_lists_do_not_bootstrap_a_cluster() {
    let others = &mut [&mut newcomer("b", 20), &mut newcomer_with_peers("c", 30, &["c", "d"])];
    let reason = run_rounds(&mut newcomer("a", 10), others, None).unwrap_err();
    assert!(reason.contains("c:1: it has other peers (c:1,d:1)"), "{reason}");
}

#[test]
fn cluster_bootstrap_waits_if_a_peer_advertises_an_address_other_than_its_listed_address() {
    let mut a = newcomer("a", 10);
    let answer_of_b = newcomer("b", 20).answer(&DiscoveryRequest::Probe);
    let answers = a.begin_round().into_keys().map(|address| (address, Ok(answer_of_b.clone()))).collect();
    let reason = a.end_round(answers).unwrap_err().to_string();
    assert!(reason.contains("c:1: the node there advertises b:1"), "{reason}");
}

#[test]
fn a_node_outside_the_peer_list_does_not_bootstrap_a_cluster() {
    let mut first = newcomer_with_peers("b", 20, &["b"]);
    assert!(run_rounds(&mut newcomer_with_peers("a", 10, &["b"]), &mut [&mut first], None).is_err());
    assert_eq!(run_rounds(&mut first, &mut [], None).unwrap().founders.unwrap().by_id.len(), 1);
}

#[test]
fn no_cluster_is_created_while_a_peers_data_directory_id_keeps_changing() {
    let mut a = newcomer("a", 10);
    let mut b = newcomer("b", 20);
    for incarnation in 30..35 {
        let answers = collect_answers(&mut a, &mut [&mut b, &mut newcomer("c", incarnation)], None);
        assert_eq!(a.end_round(answers), Err(Waiting::Looking));
    }
}

#[test]
fn a_delayed_member_list_is_ignored_after_the_cluster_was_created_again() {
    let mut b = newcomer("b", 20);
    let mut c = newcomer("c", 30);
    let first_members = bootstrap_cluster(10, &mut b, &mut c);
    let late = collect_answers(&mut b, &mut [], Some(("a:1", &just_founded_cluster(&first_members))));
    // Wipe "a" and found the cluster again, before "b" has processed the answer from the first cluster.
    bootstrap_cluster(11, &mut b, &mut c);
    assert_eq!(b.end_round(late), Err(Waiting::Looking));
}

#[test]
fn a_node_does_not_bootstrap_a_new_cluster_after_its_existing_cluster_contacts_it() {
    let contacted_by_cluster_of = |hosts: [&str; 2]| {
        let by_id = (1..).zip(hosts).map(|(id, host)| (id, Member { id, ..node(host, id) })).collect();
        let answer = running_cluster(&Members { by_id, ..Members::default() });
        let mut alone = newcomer_with_peers("a", 10, &["a"]);
        alone.record_caller("b:1");
        run_rounds(&mut alone, &mut [], Some(("b:1", &answer)))
    };
    assert!(contacted_by_cluster_of(["a", "b"]).unwrap_err().starts_with("b:1 knows the cluster"));
    assert!(
        contacted_by_cluster_of(["x", "b"]).is_ok(),
        "a cluster without a member at this address must be ignored"
    );
}

#[test]
fn cluster_bootstrap_waits_if_two_peers_have_copies_of_the_same_data_directory() {
    let reason =
        run_rounds(&mut newcomer("a", 10), &mut [&mut newcomer("b", 20), &mut newcomer("c", 20)], None);
    let reason = reason.unwrap_err();
    assert!(reason.contains("c:1: its data_dir is a copy of the one at b:1"), "{reason}");
}

#[test]
fn a_node_with_a_copied_data_directory_does_not_take_the_id_of_the_original_node() {
    let founders = bootstrap_cluster(10, &mut newcomer("b", 20), &mut newcomer("c", 30));
    // "c" starts with a copy of the directory of "b".
    assert!(
        run_rounds(&mut newcomer("c", 20), &mut [], Some(("a:1", &just_founded_cluster(&founders)))).is_err()
    );
}
