//! A follower with a very slow disk is named, and leadership goes only to a voter that can take over.

use tollgate_replica::{
    call::{Call, MemberChange, MemberRefusal, Query, Reply, TransferObstacle},
    members::NodeId,
    replica::Event,
};

use crate::{builders::*, cluster::Cluster, for_each_seed};

const ANY_VOTER: NodeId = 0;

/// A cluster with a resource, its leader, and its two followers.
fn idle_cluster(seed: u64) -> (Cluster, NodeId, [NodeId; 2]) {
    let mut cluster = Cluster::three_nodes(seed);
    cluster.call_leader(create_resource_with_slots(1_000));
    cluster.run_ms(1_000);
    let leader = cluster.wait_for_leader();
    let mut followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
    followers.rotate_left(seed as usize % 2);
    (cluster, leader, followers)
}

/// Gets permits, with this pause after each.
fn acquire_permits(cluster: &mut Cluster, count: usize, pause_ms: u64) {
    for _ in 0..count {
        cluster.acquire_permit();
        cluster.run_ms(pause_ms);
    }
}

/// The members with a slow disk, on which all nodes must agree.
fn slow_disks(cluster: &mut Cluster) -> Vec<NodeId> {
    let Reply::Cluster(view) = cluster.call_leader(Call::Query(Query::Cluster)) else { panic!("no view") };
    let slow: Vec<_> =
        view.members.iter().filter(|view| view.disk_is_slow).map(|view| view.member.id).collect();
    assert!((1..=3).all(|id| cluster.replica(id).status().lagging_disks == slow));
    slow
}

#[track_caller]
fn assert_refused_at_once(cluster: &mut Cluster, to: NodeId, obstacle: TransferObstacle) {
    let leader = cluster.wait_for_leader();
    let call = cluster.send_call(leader, Call::TransferLeadership(to));
    cluster.run_ms(1);
    assert_eq!(
        *cluster.expect_reply(call),
        Reply::Changed(Err(MemberRefusal::TransferFailed(to, Some(obstacle))))
    );
    let began_ms = cluster.now_ms;
    cluster.acquire_permit();
    assert!(cluster.now_ms - began_ms < 50, "permits must go on");
}

#[test]
fn a_very_slow_disk_is_named_after_some_time_and_until_it_is_repaired() {
    for_each_seed(|seed| {
        let (mut cluster, _, [slow, _]) = idle_cluster(seed);
        cluster.set_write_delay_ms(slow, 3_000);
        acquire_permits(&mut cluster, 2, 3_100);
        assert_eq!(slow_disks(&mut cluster), [0; 0], "seed {seed}");
        acquire_permits(&mut cluster, 3, 3_100);
        assert_eq!(slow_disks(&mut cluster), [slow], "seed {seed}");
        assert!(!cluster.replica(slow).status().is_stalled(), "seed {seed}: the node must stay ready");
        assert_refused_at_once(&mut cluster, slow, TransferObstacle::SlowDisk);

        cluster.set_write_delay_ms(slow, 0);
        acquire_permits(&mut cluster, 2, 3_100);
        assert_eq!(slow_disks(&mut cluster), [0; 0], "seed {seed}");
    });
}

#[test]
fn a_disk_is_not_named_unless_it_is_slower_than_the_election_timeout_and_far_slower_than_the_others() {
    for (slow_ms, others_ms) in [(400, 0), (700, 300)] {
        let (mut cluster, leader, [slow, other]) = idle_cluster(1);
        for (id, delay_ms) in [(slow, slow_ms), (leader, others_ms), (other, others_ms)] {
            cluster.set_write_delay_ms(id, delay_ms);
        }
        acquire_permits(&mut cluster, 40, 800);
        assert_eq!(slow_disks(&mut cluster), [0; 0], "{slow_ms} ms beside {others_ms} ms");
    }
}

#[test]
fn a_transfer_to_an_unreachable_or_stalled_node_is_refused_at_once() {
    for_each_seed(|seed| {
        let (mut cluster, _, [unfit, healthy]) = idle_cluster(seed);
        cluster.crash(unfit);
        cluster.run_ms(1_000);
        assert_refused_at_once(&mut cluster, unfit, TransferObstacle::Unreachable);

        cluster.restart(unfit);
        cluster.set_write_delay_ms(unfit, 60_000);
        acquire_permits(&mut cluster, 1, 13_000);
        assert_refused_at_once(&mut cluster, unfit, TransferObstacle::Stalled);
        let transferred = cluster.call_leader(Call::TransferLeadership(ANY_VOTER));
        assert_eq!(transferred, Reply::Changed(Ok(MemberChange::Transferred(healthy))), "seed {seed}");
    });
}

#[test]
fn a_transfer_to_a_node_that_stays_far_behind_is_refused_until_it_has_caught_up() {
    for_each_seed(|seed| {
        let (mut cluster, _, [behind, _]) = idle_cluster(seed);
        // The harness overlaps writes, so they end often, but late.
        cluster.set_write_delay_ms(behind, 2_000);
        acquire_permits(&mut cluster, 50, 100);
        assert_refused_at_once(&mut cluster, behind, TransferObstacle::FarBehind);

        cluster.run_ms(3_000);
        cluster.set_write_delay_ms(behind, 0);
        acquire_permits(&mut cluster, 3, 100);
        let transferred = cluster.call_leader(Call::TransferLeadership(behind));
        assert_eq!(transferred, Reply::Changed(Ok(MemberChange::Transferred(behind))), "seed {seed}");
    });
}

#[test]
fn one_slow_fsync_does_not_keep_a_node_of_an_idle_cluster_from_taking_over() {
    let (mut cluster, _, [follower, _]) = idle_cluster(1);
    cluster.set_write_delay_ms(follower, 2_000);
    cluster.call_leader(acquire(None));
    cluster.run_ms(100);
    cluster.set_write_delay_ms(follower, 0);
    cluster.run_ms(12_000);
    let transferred = cluster.call_leader(Call::TransferLeadership(follower));
    assert_eq!(transferred, Reply::Changed(Ok(MemberChange::Transferred(follower))));
}

#[test]
fn a_node_that_has_just_restarted_may_take_over() {
    for_each_seed(|seed| {
        let (mut cluster, _, [restarted, _]) = idle_cluster(seed);
        cluster.crash(restarted);
        acquire_permits(&mut cluster, 20, 100);
        cluster.restart(restarted);
        cluster.run_until("contact", |cluster| cluster.replica(restarted).status().leader.is_some());
        cluster.run_ms(10);
        let transferred = cluster.call_leader(Call::TransferLeadership(restarted));
        assert_eq!(transferred, Reply::Changed(Ok(MemberChange::Transferred(restarted))), "seed {seed}");
    });
}

#[test]
fn a_leader_that_shuts_down_prefers_a_healthy_successor_with_an_equally_long_log() {
    for_each_seed(|seed| {
        // The healthy voters must be a quorum without the leader.
        let mut cluster = Cluster::with_voters(seed, 5);
        cluster.call_leader(create_resource_with_slots(10));
        cluster.run_ms(1_000);
        let leader = cluster.wait_for_leader();
        // Of equal voters, the last would be chosen.
        let slow = if leader == 5 { 4 } else { 5 };
        cluster.set_write_delay_ms(slow, 3_000);
        acquire_permits(&mut cluster, 1, 7_000);

        let began_ms = cluster.now_ms;
        cluster.inject(leader, Event::ShutDown);
        cluster.run_until("another leader", |cluster| cluster.leader().is_some_and(|id| id != leader));
        assert!(cluster.now_ms - began_ms < 200, "seed {seed}");
    });
}
