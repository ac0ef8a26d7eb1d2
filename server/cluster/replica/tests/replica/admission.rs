//! Tests how the leader admits a node with an empty disk. The node gets a new id and joins as a learner. Once
//! it has caught up, it replaces the unreachable voter at the same address.

use tollgate_history::audit::{Action, AuditQuery, Identity};
use tollgate_limiter::LogVersion;
use tollgate_replica::{
    call::{Call, MemberChange, MemberRefusal, Reply},
    members::{Member, NodeId},
};

use crate::{
    builders::*,
    cluster::{Cluster, member},
    for_each_seed,
};

/// Builds the call that admits a new node at the addresses of another. Its data directory has the identity
/// `1_000 + id`, which matches the node that `start_empty_node(id)` starts.
fn admit_at_address_of(addresses_of: NodeId, id: NodeId) -> Call {
    Call::Admit(Member {
        id: 0,
        incarnation: Some(1_000 + id),
        log_version: Some(LogVersion::LATEST),
        ..member(addresses_of)
    })
}

fn admitted_id(reply: Reply) -> NodeId {
    let Reply::Changed(Ok(MemberChange::Added(added))) = reply else { panic!("{reply:?}") };
    added.member.id
}

/// Returns a cluster of three nodes at the latest log version, and a follower that has been dead for a
/// second.
fn cluster_with_dead_follower(seed: u64) -> (Cluster, NodeId) {
    let mut cluster = Cluster::three_nodes(seed);
    cluster.call_leader(create_resource_with_slots(10));
    cluster.run_ms(1_000);
    let dead = cluster.follower();
    cluster.crash(dead);
    cluster.run_ms(1_000);
    (cluster, dead)
}

fn member_ids(cluster: &mut Cluster) -> Vec<NodeId> {
    let leader = cluster.wait_for_leader();
    cluster.replica(leader).machine().members().by_id.keys().copied().collect()
}

fn assert_voter_gets_replaced(cluster: &mut Cluster, dead: NodeId, new: NodeId) {
    cluster.run_until("the replacement", |cluster| {
        cluster.replica(new).machine().members().removed.contains(&dead)
    });
    let expected: Vec<_> = (1..=3).filter(|id| *id != dead).chain([new]).collect();
    assert_eq!(cluster.replica(new).machine().voters(), expected);
    assert_eq!(member_ids(cluster), expected);
    cluster.acquire_permit();
}

#[test]
fn a_dead_member_is_removed_only_after_its_replacement_has_caught_up() {
    for_each_seed(|seed| {
        let (mut cluster, dead) = cluster_with_dead_follower(seed);
        assert_eq!(admitted_id(cluster.call_leader(admit_at_address_of(dead, 4))), 4);
        assert_eq!(
            admitted_id(cluster.call_leader(admit_at_address_of(dead, 4))),
            4,
            "the same disk keeps its id"
        );
        cluster.run_ms(10_000);
        assert_eq!(member_ids(&mut cluster), [1, 2, 3, 4], "seed {seed}");

        // Once the new node runs, it catches up and replaces the dead voter.
        cluster.start_empty_node(4);
        assert_voter_gets_replaced(&mut cluster, dead, 4);

        // The audit log records both steps, newest first.
        let page = cluster.replica(4).machine().audit().page(&AuditQuery { max: 2, ..AuditQuery::default() });
        let recorded: Vec<_> =
            page.events.into_iter().map(|event| (event.actor.identity, event.action)).collect();
        let expected = [Action::ReplaceMember(dead, 4), Action::AddMember(4, member(dead).peer_address)];
        assert_eq!(recorded, expected.map(|action| (Identity::Cluster, action)), "seed {seed}");
    });
}

#[test]
fn a_wiped_learner_is_replaced_even_after_a_change_of_leader() {
    for_each_seed(|seed| {
        let (mut cluster, dead) = cluster_with_dead_follower(seed);
        assert_eq!(admitted_id(cluster.call_leader(admit_at_address_of(dead, 4))), 4);
        cluster.call_leader(Call::TransferLeadership(ANY_VOTER));

        // The machine loses its disk again before it has caught up, so learner 5 replaces learner 4.
        assert_eq!(admitted_id(cluster.call_leader(admit_at_address_of(dead, 5))), 5, "seed {seed}");
        assert_eq!(member_ids(&mut cluster), [1, 2, 3, 5], "seed {seed}");
        cluster.start_empty_node(5);
        assert_voter_gets_replaced(&mut cluster, dead, 5);
    });
}

#[test]
fn replacing_a_dead_voter_completes_even_if_the_leader_crashes_halfway() {
    for_each_seed(|seed| {
        let (mut cluster, dead) = cluster_with_dead_follower(seed);
        cluster.call_leader(admit_at_address_of(dead, 4));
        cluster.start_empty_node(4);
        let leader = cluster.wait_for_leader();
        cluster.run_until("the joint configuration", |cluster| cluster.replica(leader).machine().is_joint());
        let machine = cluster.replica(leader).machine();
        assert!(machine.is_joining(4) && !machine.is_joining(leader));
        cluster.crash(leader);
        cluster.run_ms(2_000);
        cluster.restart(leader);
        assert_voter_gets_replaced(&mut cluster, dead, 4);
    });
}

#[test]
fn a_replacement_that_a_new_leader_has_completed_holds_after_a_crash_of_all_nodes() {
    for_each_seed(|seed| {
        let (mut cluster, dead) = cluster_with_dead_follower(seed);
        cluster.call_leader(admit_at_address_of(dead, 4));
        cluster.start_empty_node(4);
        let first = cluster.wait_for_leader();
        cluster.run_until("the joint configuration", |cluster| cluster.replica(first).machine().is_joint());
        cluster.crash(first);
        cluster.run_ms(2_000);
        cluster.restart(first);
        cluster.run_until("the replacement", |cluster| {
            cluster.replica(4).machine().members().removed.contains(&dead)
        });
        cluster.run_ms(50);

        // Two of the new voters are a quorum, unless they fall back to the joint configuration.
        let voters = member_ids(&mut cluster);
        for &id in &voters {
            cluster.crash(id);
        }
        for id in voters.into_iter().filter(|id| *id != first) {
            cluster.restart(id);
        }
        cluster.acquire_permit();
    });
}

#[test]
fn a_member_that_is_alive_is_not_replaced() {
    for_each_seed(|seed| {
        let (mut cluster, dead) = cluster_with_dead_follower(seed);
        for alive in (1..=3).filter(|id| *id != dead) {
            assert_eq!(
                cluster.call_leader(admit_at_address_of(alive, 4)),
                Reply::Changed(Err(MemberRefusal::Exists(alive)))
            );
        }
        cluster.call_leader(admit_at_address_of(dead, 4));

        // Bring the old member back before its replacement starts. The replacement must then remain a
        // learner.
        cluster.restart(dead);
        cluster.run_ms(1_000);
        cluster.start_empty_node(4);
        cluster.run_ms(5_000);
        let leader = cluster.wait_for_leader();
        assert_eq!(cluster.replica(leader).machine().voters(), [1, 2, 3], "seed {seed}");
        assert!(cluster.replica(4).status().is_joining && !cluster.replica(dead).status().is_joining);
    });
}

#[test]
fn a_node_that_joins_with_a_copied_disk_from_another_address_gets_a_new_node_id() {
    let (mut cluster, dead) = cluster_with_dead_follower(1);
    assert_eq!(admitted_id(cluster.call_leader(admit_at_address_of(dead, 4))), 4);

    // The same data directory asks again, from the addresses of node 9.
    assert_eq!(admitted_id(cluster.call_leader(admit_at_address_of(9, 4))), 5);
}
