//! A Raft leader transfers leadership (hands over) if its own disk delays the cluster, and only then.

use tollgate_replica::{members::NodeId, replica::Event};

use crate::{builders::*, cluster::Cluster, for_each_seed};

/// An idle cluster with a resource, its leader, and its followers.
fn idle_cluster(seed: u64, size: u64) -> (Cluster, NodeId, Vec<NodeId>) {
    let mut cluster = Cluster::with_voters(seed, size);
    cluster.call_leader(create_resource_with_slots(1_000));
    cluster.run_ms(1_000);
    let leader = cluster.wait_for_leader();
    (cluster, leader, (1..=size).filter(|id| *id != leader).collect())
}

/// Requests a permit every 100 ms. Returns the number of elections during that time.
fn elections_under_load(cluster: &mut Cluster, ms: u64) -> u64 {
    let term = |cluster: &mut Cluster| {
        let leader = cluster.wait_for_leader();
        cluster.replica(leader).status().term
    };
    let before = term(cluster);
    for _ in 0..ms / 100 {
        let leader = cluster.wait_for_leader();
        cluster.send_call(leader, acquire(None));
        cluster.run_ms(100);
    }
    term(cluster) - before
}

/// How long a permit takes, in simulated milliseconds.
fn latency_ms(cluster: &mut Cluster) -> u64 {
    let start_ms = cluster.now_ms;
    cluster.acquire_permit();
    cluster.now_ms - start_ms
}

#[test]
fn a_slow_disk_on_the_leader_causes_exactly_one_leadership_transfer() {
    for_each_seed(|seed| {
        let (mut cluster, slow, _) = idle_cluster(seed, 3);
        cluster.set_write_delay_ms(slow, [300, 600, 3_000, 60_000][seed as usize % 4]);
        assert_eq!(elections_under_load(&mut cluster, 3_000), 1, "seed {seed}");
        assert!(latency_ms(&mut cluster) < 50, "seed {seed}");
        assert_eq!(elections_under_load(&mut cluster, 7_000), 0, "seed {seed}");
    });
}

#[test]
fn a_slow_leader_transfers_leadership_to_a_node_with_a_fast_disk() {
    for_each_seed(|seed| {
        let (mut cluster, leader, followers) = idle_cluster(seed, 5);
        for slow in [leader, followers[seed as usize % 4]] {
            cluster.set_write_delay_ms(slow, 600);
        }
        assert_eq!(elections_under_load(&mut cluster, 5_000), 1, "seed {seed}");
        assert!(latency_ms(&mut cluster) < 50, "seed {seed}");
    });
}

#[test]
fn a_request_in_flight_during_a_leadership_transfer_is_granted_only_once() {
    for_each_seed(|seed| {
        let (mut cluster, slow, _) = idle_cluster(seed, 3);
        cluster.set_write_delay_ms(slow, 60_000);
        cluster.send_call(slow, acquire(Some("open")));
        cluster.run_until("another leader", |cluster| cluster.leader().is_some_and(|id| id != slow));
        let retried = cluster.call_leader(retry_acquire(Some("open")));
        assert!(expect_grant(&retried).replayed, "seed {seed}");
        assert_eq!(cluster.held_permits(), [expect_grant(&retried).permit], "seed {seed}");
    });
}

#[test]
fn leadership_is_not_transferred_unless_a_quorum_of_followers_has_much_faster_disks() {
    // The delays of the leader's disk and of the followers' disks.
    let cases: [(u64, &[u64]); 8] = [
        (400, &[400, 400]),
        (400, &[150, 150]),
        (600, &[0, 400]),
        (0, &[0, 3_000]),
        (0, &[400, 400]),
        (60, &[0, 0]),
        (400, &[0]),
        (600, &[]),
    ];
    for (seed, (leader_delay_ms, follower_delays_ms)) in (1..).zip(cases) {
        let (mut cluster, leader, followers) = idle_cluster(seed, 1 + follower_delays_ms.len() as u64);
        cluster.set_write_delay_ms(leader, leader_delay_ms);
        followers
            .iter()
            .zip(follower_delays_ms)
            .for_each(|(id, delay)| cluster.set_write_delay_ms(*id, *delay));
        assert_eq!(
            elections_under_load(&mut cluster, 10_000),
            0,
            "{leader_delay_ms} ms and {follower_delays_ms:?}"
        );
    }
}

#[test]
fn intermittent_disk_stalls_do_not_cause_a_leadership_transfer() {
    let (mut cluster, leader, _) = idle_cluster(1, 3);
    for delay_ms in [800, 0].repeat(10) {
        cluster.set_write_delay_ms(leader, delay_ms);
        assert!(latency_ms(&mut cluster) >= delay_ms);
        assert_eq!(cluster.wait_for_leader(), leader);
    }
}

#[test]
fn a_slow_leader_keeps_leadership_if_all_followers_are_low_on_disk_space() {
    let (mut cluster, leader, followers) = idle_cluster(1, 3);
    followers.iter().for_each(|id| cluster.inject(*id, Event::DiskSpace { low: true }));
    cluster.set_write_delay_ms(leader, 600);
    assert_eq!(elections_under_load(&mut cluster, 10_000), 0);
}
