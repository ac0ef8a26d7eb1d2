//! Acknowledged state survives crashes, log compaction and the installation of snapshots.

use tollgate_replica::fatal::Fatal;

use crate::{builders::*, cluster::Cluster, for_each_seed};

#[test]
fn acknowledged_grants_survive_a_crash_of_all_nodes_at_any_stage_of_a_commit() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(50));
        let mut acknowledged = Vec::new();
        for round in 0..4 {
            let leader = cluster.wait_for_leader();
            let calls: Vec<_> = (0..8)
                .map(|_| {
                    cluster.run_ms(seed % 3);
                    cluster.send_call(leader, acquire(None))
                })
                .collect();
            // Vary the moment of the crash, so that it hits the requests at different stages of their commit.
            cluster.run_ms((seed + round) % 13);
            (1..=3).for_each(|id| cluster.crash_keeping_writes(id, (seed as usize + id as usize) % 2));
            for call in calls {
                if let Some(Ok(reply)) = cluster.reply(call) {
                    acknowledged.push(expect_grant(reply).permit);
                }
            }

            // Every acknowledged permit must still be held after the restart.
            (1..=3).for_each(|id| cluster.restart(id));
            let held = cluster.held_permits();
            assert!(acknowledged.iter().all(|permit| held.contains(permit)), "seed {seed}");
        }
        cluster.assert_converges();
    });
}

#[test]
fn a_follower_that_was_down_catches_up_from_the_log() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(100));
        let follower = cluster.follower();
        cluster.crash(follower);
        for _ in 0..20 {
            cluster.acquire_permit();
        }
        cluster.restart(follower);
        cluster.assert_converges();
    });
}

#[test]
fn a_follower_behind_the_compacted_log_gets_a_snapshot() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(1_000));
        let follower = cluster.follower();
        cluster.crash(follower);
        let entries_before = cluster.disk(follower).load().entries.len() as u64;
        for _ in 0..400 {
            cluster.acquire_permit();
        }
        let leader = cluster.wait_for_leader();
        let log = cluster.disk(leader).load();
        assert!(log.log_start.compacted_index > entries_before, "seed {seed}: the log was not compacted");
        assert!(log.entries.len() < 400, "seed {seed}: {} entries are left", log.entries.len());

        cluster.restart(follower);
        cluster.assert_converges();
        assert!(cluster.replica(follower).snapshot_index() > entries_before, "seed {seed}");

        // The follower can restart from the installed snapshot.
        cluster.crash(follower);
        cluster.restart(follower);
        cluster.assert_converges();
        assert_eq!(cluster.held_permits().len(), 400);
    });
}

#[test]
fn a_follower_catches_up_despite_crashes_while_it_installs_a_snapshot() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(1_000));
        let follower = cluster.follower();
        cluster.crash(follower);
        for _ in 0..400 {
            cluster.acquire_permit();
        }

        // Crash the follower 100 to 189 ms after each start, around the time at which it receives the
        // snapshot.
        for round in 0..10 {
            cluster.restart(follower);
            cluster.run_ms(100 + (seed * 7 + round * 11) % 90);
            cluster.crash_keeping_writes(follower, (round % 2) as usize);
        }
        cluster.restart(follower);
        cluster.assert_converges();
    });
}

#[test]
fn a_follower_catches_up_despite_losing_its_leader_while_it_writes_a_snapshot() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(1_000));
        let follower = cluster.follower();
        cluster.crash(follower);
        let entries_before = cluster.disk(follower).load().entries.len() as u64;
        for _ in 0..400 {
            cluster.acquire_permit();
        }

        // The snapshot's write takes longer than any election timeout, and the follower loses its leader
        // during that time.
        cluster.set_write_delay_ms(follower, 5_000);
        cluster.restart(follower);
        cluster
            .run_until("the snapshot", |cluster| cluster.replica(follower).snapshot_index() > entries_before);
        cluster.isolate(follower);
        cluster.run_ms(4_000);
        cluster.set_write_delay_ms(follower, 0);
        cluster.heal();
        cluster.run_ms(5_000);
        cluster.assert_converges();
    });
}

#[test]
fn a_node_that_lost_acknowledged_entries_stops() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(10));

        // Only a heartbeat reveals the loss, so first let the leader write all entries that are due.
        cluster.run_ms(1_000);
        let follower = cluster.follower();
        let outdated_disk = cluster.disk(follower).load();
        for _ in 0..5 {
            cluster.acquire_permit();
        }
        cluster.assert_converges();

        // Roll the disk back, as restoring an old backup would.
        cluster.replace_disk(follower, outdated_disk);
        cluster.run_ms(2_000);
        assert!(
            matches!(cluster.exit_result(follower), Some(Err(Fatal::LostEntries { .. }))),
            "seed {seed}: {:?}",
            cluster.exit_result(follower)
        );
    });
}

#[test]
fn a_node_stops_if_the_initial_member_lists_of_the_nodes_differ() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    cluster.restart_with_different_member_list(3);
    cluster.run_ms(5_000);
    let stopped = (1..=3).find_map(|id| cluster.exit_result(id));
    assert!(matches!(stopped, Some(Err(Fatal::Diverged { .. }))), "{stopped:?}");
}
