//! Tests nodes whose disk is *low*, which means that its free space is below the configured reserve. Such a
//! leader rejects writes, and hands its leadership over to a voter that has space. Elections are counted by
//! the Raft term.

use tollgate_replica::{
    call::{Call, MemberChange, Query, ReplicaError, Reply},
    members::NodeId,
    replica::Event,
};

use crate::{builders::*, cluster::Cluster, for_each_seed};

/// Returns an idle cluster of three nodes with a resource, and its leader. The nodes have exchanged their
/// disk states.
fn idle_cluster(seed: u64) -> (Cluster, NodeId) {
    let mut cluster = Cluster::three_nodes(seed);
    cluster.call_leader(create_resource_with_slots(100));
    cluster.run_ms(1_000);
    let leader = cluster.wait_for_leader();
    (cluster, leader)
}

fn fill_disks(cluster: &mut Cluster, ids: impl IntoIterator<Item = NodeId>) {
    for id in ids {
        cluster.inject(id, Event::DiskSpace { low: true });
    }
}

fn free_disks(cluster: &mut Cluster, ids: impl IntoIterator<Item = NodeId>) {
    for id in ids {
        cluster.inject(id, Event::DiskSpace { low: false });
    }
}

fn followers(leader: NodeId) -> impl Iterator<Item = NodeId> {
    (1..=3).filter(move |id| *id != leader)
}

fn term(cluster: &Cluster, id: NodeId) -> u64 {
    cluster.replica(id).status().term
}

/// Checks that the leader rejects writes for 30 seconds without an election, and still answers queries.
fn assert_rejects_writes_without_elections(cluster: &mut Cluster, leader: NodeId) {
    let term_before = term(cluster, leader);
    for _ in 0..30 {
        let call = cluster.send_call(leader, acquire(None));
        assert_eq!(cluster.reply(call), Some(&Err(ReplicaError::StorageFull)));
        cluster.run_ms(1_000);
        assert_eq!((cluster.wait_for_leader(), term(cluster, leader)), (leader, term_before));
    }

    // This panics unless the query is answered.
    cluster.held_permits();
}

fn wait_for_leader_among(cluster: &mut Cluster, among: &[NodeId]) {
    cluster.run_until("a leader with disk space", |cluster| {
        cluster.leader().is_some_and(|id| among.contains(&id))
    });
}

#[test]
fn a_leader_that_is_low_on_disk_space_transfers_leadership_at_once() {
    for_each_seed(|seed| {
        let (mut cluster, old_leader) = idle_cluster(seed);
        let in_flight = cluster.send_call(old_leader, acquire(None));
        fill_disks(&mut cluster, [old_leader]);
        let refused = cluster.send_call(old_leader, acquire(None));
        assert_eq!(cluster.reply(refused), Some(&Err(ReplicaError::StorageFull)), "seed {seed}");
        let start_ms = cluster.now_ms;
        let term_before = term(&cluster, old_leader);
        wait_for_leader_among(&mut cluster, &followers(old_leader).collect::<Vec<_>>());
        let gap_ms = cluster.now_ms - start_ms;
        assert!(gap_ms <= 200, "seed {seed}: {gap_ms} ms of simulated time");
        expect_grant(cluster.expect_reply(in_flight));
        cluster.acquire_permit();

        // One election was enough, and leadership does not return when the old leader has space again.
        let new_leader = cluster.wait_for_leader();
        cluster.run_ms(30_000);
        free_disks(&mut cluster, [old_leader]);
        cluster.run_ms(30_000);
        assert_eq!(
            (cluster.wait_for_leader(), term(&cluster, new_leader)),
            (new_leader, term_before + 1),
            "seed {seed}"
        );
    });
}

#[test]
fn leadership_goes_to_the_voter_with_free_disk_space() {
    for_each_seed(|seed| {
        let (mut cluster, leader) = idle_cluster(seed);
        let node_with_space = followers(leader).nth(seed as usize % 2).unwrap();
        fill_disks(&mut cluster, followers(leader).filter(|id| *id != node_with_space));
        cluster.run_ms(500);
        let term_before = term(&cluster, leader);
        fill_disks(&mut cluster, [leader]);
        wait_for_leader_among(&mut cluster, &[node_with_space]);
        assert_eq!(term(&cluster, node_with_space), term_before + 1, "seed {seed}");
        cluster.acquire_permit();
    });
}

#[test]
fn the_leader_rejects_writes_without_stepping_down_while_all_nodes_are_low_on_disk_space() {
    for_each_seed(|seed| {
        let (mut cluster, leader) = idle_cluster(seed);
        fill_disks(&mut cluster, followers(leader));
        cluster.run_ms(500);
        fill_disks(&mut cluster, [leader]);
        assert_rejects_writes_without_elections(&mut cluster, leader);

        // The cluster serves again when a follower has space.
        let other = followers(leader).nth(seed as usize % 2).unwrap();
        free_disks(&mut cluster, [other]);
        wait_for_leader_among(&mut cluster, &[other]);
        cluster.acquire_permit();

        // The cluster also serves again when the leader itself has space.
        fill_disks(&mut cluster, [other]);
        assert_rejects_writes_without_elections(&mut cluster, other);
        free_disks(&mut cluster, [other]);
        cluster.acquire_permit();
    });
}

#[test]
fn three_disks_that_fill_up_together_cause_at_most_three_elections() {
    for_each_seed(|seed| {
        let (mut cluster, leader) = idle_cluster(seed);
        let term_before = term(&cluster, leader);
        fill_disks(&mut cluster, 1..=3);
        cluster.run_ms(5_000);
        let final_leader = cluster.wait_for_leader();

        // Each node may hand over once before it learns that the other disks are low too.
        assert!(term(&cluster, final_leader) <= term_before + 3, "seed {seed}");
        assert_rejects_writes_without_elections(&mut cluster, final_leader);
    });
}

#[test]
fn leadership_transfers_are_rate_limited_when_free_disk_space_fluctuates() {
    for_each_seed(|seed| {
        let (mut cluster, leader) = idle_cluster(seed);
        let term_before = term(&cluster, leader);
        for _ in 0..60 {
            // Only the current leader's disk is low.
            let leader = cluster.wait_for_leader();
            fill_disks(&mut cluster, [leader]);
            free_disks(&mut cluster, followers(leader));
            cluster.run_ms(500);
        }
        let leader = cluster.wait_for_leader();

        // The test took 30 seconds, and each of the three nodes may hand over once in five seconds.
        assert!(term(&cluster, leader) <= term_before + 3 * 7, "seed {seed}");
        free_disks(&mut cluster, 1..=3);
        cluster.acquire_permit();
    });
}

#[test]
fn leadership_is_not_handed_to_an_unreachable_voter() {
    for_each_seed(|seed| {
        let (mut cluster, leader) = idle_cluster(seed);
        let crashed = followers(leader).next().unwrap();
        fill_disks(&mut cluster, followers(leader).filter(|id| *id != crashed));
        cluster.crash(crashed);
        cluster.run_ms(1_000);
        fill_disks(&mut cluster, [leader]);
        assert_rejects_writes_without_elections(&mut cluster, leader);
        cluster.restart(crashed);
        wait_for_leader_among(&mut cluster, &[crashed]);
        cluster.acquire_permit();
    });
}

#[test]
fn a_single_node_serves_again_when_disk_space_is_freed() {
    let mut cluster = Cluster::single_node(FIXED_SEED);
    cluster.call_leader(create_resource_with_slots(1));
    fill_disks(&mut cluster, [1]);
    assert_rejects_writes_without_elections(&mut cluster, 1);
    free_disks(&mut cluster, [1]);
    cluster.acquire_permit();
}

#[test]
fn an_operator_can_transfer_leadership_while_all_disks_are_low() {
    for_each_seed(|seed| {
        let (mut cluster, leader) = idle_cluster(seed);
        fill_disks(&mut cluster, 1..=3);
        cluster.run_ms(5_000);
        let final_leader = cluster.wait_for_leader();
        let to = followers(final_leader).next().unwrap();
        let transferred = cluster.call_leader(Call::TransferLeadership(to));
        assert_eq!(transferred, Reply::Changed(Ok(MemberChange::Transferred(to))), "seed {seed}: {leader}");
    });
}

#[test]
fn a_shutdown_hands_leadership_to_the_voter_with_free_disk_space() {
    for_each_seed(|seed| {
        let (mut cluster, leader) = idle_cluster(seed);
        let node_with_space = followers(leader).nth(seed as usize % 2).unwrap();
        fill_disks(&mut cluster, followers(leader).filter(|id| *id != node_with_space));
        cluster.run_ms(500);
        fill_disks(&mut cluster, [leader]);
        cluster.run_ms(50);
        cluster.inject(leader, Event::ShutDown);
        cluster.run_until("the process to exit", |cluster| cluster.exit_result(leader).is_some());
        assert!(matches!(cluster.exit_result(leader), Some(Ok(()))), "seed {seed}");
        wait_for_leader_among(&mut cluster, &[node_with_space]);
        cluster.acquire_permit();
    });
}

#[test]
fn cluster_status_reports_low_disk_space_and_clock_offsets_of_followers() {
    let (mut cluster, leader) = idle_cluster(1);
    let [ahead, behind] = followers(leader).collect::<Vec<_>>()[..] else { panic!("three nodes") };
    fill_disks(&mut cluster, [ahead]);
    cluster.set_wall_clock_offset_ms(ahead, 5_400);
    cluster.set_wall_clock_offset_ms(behind, -60_900);
    cluster.run_ms(1_000);
    let Reply::Cluster(view) = cluster.call_leader(Call::Query(Query::Cluster)) else { panic!("no view") };

    // Whether the member's disk is low, and its clock's offset in whole seconds.
    let disk_low_and_offset_secs = |id: NodeId| {
        let member = &view.members[id as usize - 1];
        (member.disk_is_low, member.clock_offset_ns.unwrap() / 1_000_000_000)
    };
    assert_eq!([leader, ahead, behind].map(disk_low_and_offset_secs), [(false, 0), (true, 5), (false, -60)]);
}
