//! Tests cluster time when wall clocks are wrong, or their readings are late or missing.
//!
//! `resume` starts the clock after an outage. It returns an upper bound on the wall time, or `None` if the
//! leader must wait. A peer's reading gives an upper bound only if it echoes a recent time of this node.

use proptest::prelude::*;
use tollgate_limiter::ClusterTime;

use super::*;

const THIS_NODE: NodeId = 1;
const VOTERS: &[NodeId] = &[1, 2, 3];
const DAY_MS: i64 = 86_400_000;

/// The time of the last log entry in most tests.
const LAST_STAMP: Stamp = stamp_at(cluster_ms(500), wall_ms(10_000));

/// The readings of this node's boot clock and wall clock.
fn local_clocks(boot: Nanos, wall: WallTime) -> ClockReading {
    // Cluster time must not depend on the monotonic clock, which stands still while a machine sleeps.
    ClockReading { monotonic: Nanos::ZERO, boot, wall }
}

/// Records a peer's clock that was read without delay.
fn record_peer_clock(clock: &mut ClusterClock, peer: NodeId, wall: WallTime, now: ClockReading) {
    clock.record_peer(peer, wall, Some(now.boot), now);
}

/// An entry of the current leader (`is_from_current_leader`), in term 2. It arrives without delay, at the
/// local time `before`.
fn fresh_entry(state: Stamp, now: ClockReading) -> AppliedStamp {
    AppliedStamp { time: state, term: Some(2), issued_no_later_than: now.boot, is_from_current_leader: true }
}

const fn stamp_at(cluster: ClusterTime, wall: WallTime) -> Stamp {
    Stamp { cluster, wall }
}

fn uptime_ms(ms: u64) -> Nanos {
    Nanos::from_millis(ms)
}

const fn cluster_ms(ms: u64) -> ClusterTime {
    ClusterTime(ms * 1_000_000)
}

const fn wall_ms(ms: i64) -> WallTime {
    WallTime(ms * 1_000_000)
}

#[test]
fn a_jump_of_the_local_wall_clock_does_not_move_cluster_time() {
    let mut clock = ClusterClock::new(THIS_NODE);
    let now = local_clocks(uptime_ms(100), wall_ms(10_000));
    clock.follow(fresh_entry(LAST_STAMP, now));
    record_peer_clock(&mut clock, 2, wall_ms(10_000), now);
    record_peer_clock(&mut clock, 3, wall_ms(10_000), now);
    for jump_ms in [0, DAY_MS, -DAY_MS] {
        let stamp = clock.stamp(LAST_STAMP, VOTERS, local_clocks(uptime_ms(350), wall_ms(10_250 + jump_ms)));
        assert_eq!(stamp, stamp_at(cluster_ms(750), wall_ms(10_250)), "jump of {jump_ms} ms");
    }
}

#[test]
fn cluster_time_is_frozen_after_a_restart_until_a_quorum_reports_its_wall_clocks() {
    let mut clock = ClusterClock::new(THIS_NODE);
    let last = LAST_STAMP;
    assert_eq!(clock.resume(last, last.wall, VOTERS, local_clocks(uptime_ms(50), wall_ms(70_000))), None);
    let now = local_clocks(uptime_ms(60), wall_ms(70_010));
    assert_eq!(clock.stamp(last, VOTERS, now), last);
    record_peer_clock(&mut clock, 2, wall_ms(70_005), now);
    assert!(clock.resume(last, last.wall, VOTERS, now).is_some());

    // The outage lasted from the wall time 10,000 to the lower of the two readings, 70,005.
    assert_eq!(clock.stamp(last, VOTERS, now), stamp_at(cluster_ms(60_505), wall_ms(70_005)));
}

#[test]
fn one_wall_clock_set_ahead_does_not_skew_cluster_time_after_a_restart() {
    for wrong_node in VOTERS {
        let wall = |id: NodeId| 10_000 + if id == *wrong_node { DAY_MS } else { 0 };
        let mut clock = ClusterClock::new(THIS_NODE);
        let now = local_clocks(uptime_ms(50), wall_ms(wall(1)));
        record_peer_clock(&mut clock, 2, wall_ms(wall(2)), now);
        assert!(clock.resume(LAST_STAMP, LAST_STAMP.wall, VOTERS, now).is_some());
        assert_eq!(clock.stamp(LAST_STAMP, VOTERS, now), LAST_STAMP);
    }
}

#[test]
fn one_wall_clock_set_behind_does_not_skew_cluster_time_after_a_restart() {
    // Node 2 is a day behind. Before the outage this node reads the clock of node 2, and afterwards the clock
    // of node 3.
    let mut before = ClusterClock::new(THIS_NODE);
    before.follow(fresh_entry(
        stamp_at(cluster_ms(400), wall_ms(9_900)),
        local_clocks(uptime_ms(0), wall_ms(9_900)),
    ));
    let now = local_clocks(uptime_ms(100), wall_ms(10_000));
    record_peer_clock(&mut before, 2, wall_ms(10_000 - DAY_MS), now);
    let last = before.stamp(stamp_at(cluster_ms(400), wall_ms(9_900)), VOTERS, now);
    let upper_bound = before.upper_median(VOTERS, now).unwrap();
    assert_eq!(last.cluster, cluster_ms(500));
    assert_eq!(upper_bound, wall_ms(10_000));

    let mut after = ClusterClock::new(THIS_NODE);
    let now = local_clocks(uptime_ms(5), wall_ms(12_000));
    record_peer_clock(&mut after, 3, wall_ms(12_000), now);
    assert!(after.resume(last, upper_bound, VOTERS, now).is_some());
    assert_eq!(after.stamp(last, VOTERS, now).cluster, cluster_ms(2_500));
}

#[test]
fn a_delayed_reading_and_a_wrong_clock_do_not_advance_cluster_time() {
    // This node's clock is a day behind, and node 3's correct reading arrives late. With an echo that is 2 s
    // old, node 3's clock is at most 2 s past that reading. An echo that is 10 s old has expired.
    for (echoed_ms, expected_ms) in [(Some(98_000), Some(12_000)), (Some(90_000), None), (None, None)] {
        let mut clock = ClusterClock::new(THIS_NODE);
        clock.follow(fresh_entry(
            stamp_at(cluster_ms(400), wall_ms(9_900)),
            local_clocks(uptime_ms(97_000), wall_ms(9_900)),
        ));
        let now = local_clocks(uptime_ms(100_000), wall_ms(10_000 - DAY_MS));
        clock.record_peer(3, wall_ms(10_000), echoed_ms.map(Nanos::from_millis), now);

        // A reading without an echoed moment has no upper bound, and does not count.
        let upper_bound = clock.resume(stamp_at(cluster_ms(400), wall_ms(9_900)), WallTime(0), VOTERS, now);
        assert_eq!(upper_bound, expected_ms.map(wall_ms), "{echoed_ms:?}");
    }
}

#[test]
fn cluster_time_continues_from_the_last_entry_of_a_lagging_leader() {
    let mut clock = ClusterClock::new(THIS_NODE);

    // This node has led, or followed a leader, in term 2. In term 3, a leader that lags by 300 ms has stamped
    // an entry; the entry took 40 ms to arrive, and is applied when this node leads in term 4.
    clock.follow(fresh_entry(LAST_STAMP, local_clocks(uptime_ms(100), wall_ms(10_000))));
    let entry = |term| AppliedStamp {
        time: stamp_at(cluster_ms(1_200), wall_ms(11_000)),
        term: Some(term),
        issued_no_later_than: Nanos::from_millis(1_140),
        is_from_current_leader: false,
    };
    clock.follow(entry(3));
    let now = local_clocks(uptime_ms(1_200), wall_ms(11_100));
    assert_eq!(
        clock.stamp(stamp_at(cluster_ms(1_200), wall_ms(11_000)), VOTERS, now).cluster,
        cluster_ms(1_260)
    );

    // The same entry arrives again, late: the time that has passed since then counts.
    clock.follow(AppliedStamp { issued_no_later_than: Nanos::from_millis(1_200), ..entry(3) });
    let stamp = clock.stamp(stamp_at(cluster_ms(1_200), wall_ms(11_000)), VOTERS, now);
    assert_eq!(stamp.cluster, cluster_ms(1_200) + Nanos(59_940_000), "expected 60 ms minus 0.1% for drift");

    // A snapshot does not contain the term of the leader that stamped it.
    clock.follow(AppliedStamp { issued_no_later_than: Nanos::from_millis(1_150), term: None, ..entry(3) });
    assert_eq!(
        clock.stamp(stamp_at(cluster_ms(1_200), wall_ms(11_000)), VOTERS, now).cluster,
        cluster_ms(1_250)
    );
}

#[test]
fn clock_drift_between_nodes_does_not_advance_cluster_time() {
    // The leader's clock has run slow for an hour, by 0.05%, and this node's clock has run 0.05% fast.
    let mut clock = ClusterClock::new(THIS_NODE);
    clock.follow(fresh_entry(stamp_at(cluster_ms(0), wall_ms(0)), local_clocks(uptime_ms(0), wall_ms(0))));
    let leaders_ms = 3_598_200;
    let own_ms = 3_601_800;
    let entry = AppliedStamp {
        is_from_current_leader: false,
        ..fresh_entry(
            stamp_at(cluster_ms(leaders_ms), wall_ms(0)),
            local_clocks(uptime_ms(own_ms), wall_ms(0)),
        )
    };
    clock.follow(entry);
    let later = clock.stamp(entry.time, VOTERS, local_clocks(uptime_ms(own_ms + 1_500), wall_ms(0)));
    assert_eq!(later.cluster.since(entry.time.cluster), Nanos::from_millis(1_500));
}

#[test]
fn a_node_that_catches_up_derives_cluster_time_from_the_newest_log_entry() {
    let mut clock = ClusterClock::new(THIS_NODE);
    clock.follow(fresh_entry(stamp_at(cluster_ms(0), wall_ms(0)), local_clocks(uptime_ms(0), wall_ms(0))));

    // A new leader's entries of two hours arrive at once.
    for minute in 1..=120 {
        let stamped_ms = minute * 60_000;
        let arrived = Nanos::from_millis(7_200_500 + minute);
        let entry = AppliedStamp {
            time: stamp_at(cluster_ms(stamped_ms), wall_ms(0)),
            term: Some(3),
            issued_no_later_than: arrived,
            is_from_current_leader: false,
        };
        clock.follow(entry);
    }
    let stamp = clock.stamp(
        stamp_at(cluster_ms(7_200_000), wall_ms(0)),
        VOTERS,
        local_clocks(uptime_ms(7_201_000), wall_ms(0)),
    );

    // The last entry arrived at 7,200,620, which is 380 ms ago.
    assert_eq!(stamp.cluster, cluster_ms(7_200_380));
}

#[test]
fn two_wrong_clocks_out_of_five_do_not_skew_cluster_time_after_a_restart() {
    let voters = [1, 2, 3, 4, 5];

    // Before the outage, this node reads nodes 1 and 2, which are a day behind. Afterwards it reads node 4,
    // which is correct, and node 5, which is a day ahead.
    let mut before = ClusterClock::new(3);
    before.follow(fresh_entry(
        stamp_at(cluster_ms(400), wall_ms(9_900)),
        local_clocks(uptime_ms(0), wall_ms(9_900)),
    ));
    let now = local_clocks(uptime_ms(100), wall_ms(10_000));
    record_peer_clock(&mut before, 1, wall_ms(10_000 - DAY_MS), now);
    record_peer_clock(&mut before, 2, wall_ms(10_000 - DAY_MS), now);
    let upper_bound = before.upper_median(&voters, now).unwrap();
    assert_eq!(upper_bound, wall_ms(10_000));

    let mut after = ClusterClock::new(3);
    let now = local_clocks(uptime_ms(5), wall_ms(12_000));
    record_peer_clock(&mut after, 4, wall_ms(12_000), now);
    record_peer_clock(&mut after, 5, wall_ms(12_000 + DAY_MS), now);
    assert!(after.resume(LAST_STAMP, upper_bound, &voters, now).is_some());
    assert_eq!(after.stamp(LAST_STAMP, &voters, now).cluster, cluster_ms(2_500));
}

#[test]
fn a_peer_clock_reading_of_unknown_age_is_ignored_when_resuming_cluster_time() {
    let mut clock = ClusterClock::new(THIS_NODE);
    let now = local_clocks(uptime_ms(5), wall_ms(70_000));
    clock.record_peer(2, wall_ms(70_000), None, now);
    assert_eq!(clock.resume(LAST_STAMP, LAST_STAMP.wall, VOTERS, now), None);
    record_peer_clock(&mut clock, 2, wall_ms(70_000), now);
    assert!(clock.resume(LAST_STAMP, LAST_STAMP.wall, VOTERS, now).is_some());
}

#[test]
fn an_out_of_order_reading_does_not_replace_a_newer_reading() {
    // Node 2 echoes the present moment. Then two of its earlier messages arrive: one without an echo, one
    // with an earlier moment.
    let mut clock = ClusterClock::new(THIS_NODE);
    let wrong_ms = 10_000 - DAY_MS;
    record_peer_clock(&mut clock, 2, wall_ms(70_000), local_clocks(uptime_ms(50), wall_ms(wrong_ms)));
    for since in [None, Some(Nanos::from_millis(20))] {
        clock.record_peer(2, wall_ms(69_000), since, local_clocks(uptime_ms(60), wall_ms(wrong_ms)));
    }
    let upper_bound =
        clock.resume(LAST_STAMP, LAST_STAMP.wall, VOTERS, local_clocks(uptime_ms(70), wall_ms(wrong_ms)));
    assert_eq!(upper_bound, Some(wall_ms(70_020)));
}

#[test]
fn a_leader_waits_when_its_upper_bound_on_wall_time_has_expired() {
    // This node's clock is a day behind, which hides the outage. Node 2 gives an upper bound only while its
    // reading is fresh.
    let mut clock = ClusterClock::new(THIS_NODE);
    let last = LAST_STAMP;
    let wrong_ms = 10_000 - DAY_MS;
    let now = local_clocks(uptime_ms(50), wall_ms(wrong_ms));
    record_peer_clock(&mut clock, 2, wall_ms(70_000), now);
    assert_eq!(clock.resume(last, last.wall, VOTERS, now), Some(wall_ms(70_000)));
    let now = local_clocks(uptime_ms(3_060), wall_ms(wrong_ms + 3_010));
    clock.record_peer(2, wall_ms(73_010), None, now);
    assert_eq!(clock.resume(last, last.wall, VOTERS, now), None);
    let now = local_clocks(uptime_ms(3_070), wall_ms(wrong_ms + 3_020));
    record_peer_clock(&mut clock, 2, wall_ms(73_020), now);
    let upper_bound = clock.resume(last, last.wall, VOTERS, now);
    assert_eq!(upper_bound, Some(wall_ms(73_020)));
}

#[test]
fn cluster_time_advances_by_the_downtime_even_if_an_old_log_entry_is_replayed_first() {
    let mut clock = ClusterClock::new(THIS_NODE);
    let now = local_clocks(uptime_ms(5), wall_ms(70_000));
    clock.follow(AppliedStamp { is_from_current_leader: false, ..fresh_entry(LAST_STAMP, now) });
    record_peer_clock(&mut clock, 2, wall_ms(70_000), now);
    assert!(clock.resume(LAST_STAMP, LAST_STAMP.wall, VOTERS, now).is_some());
    assert_eq!(clock.stamp(LAST_STAMP, VOTERS, now).cluster, cluster_ms(60_500));
}

#[test]
fn cluster_time_starts_at_zero_in_a_new_cluster() {
    let mut clock = ClusterClock::new(THIS_NODE);
    let now = local_clocks(uptime_ms(5), wall_ms(10_000));
    assert!(clock.resume(Stamp::default(), WallTime(0), &[THIS_NODE], now).is_some());
    assert_eq!(clock.stamp(Stamp::default(), &[THIS_NODE], now), stamp_at(cluster_ms(0), wall_ms(10_000)));
}

#[test]
fn a_peer_clock_reading_older_than_3_seconds_is_ignored_when_resuming_cluster_time() {
    let mut clock = ClusterClock::new(THIS_NODE);
    record_peer_clock(&mut clock, 2, wall_ms(10_000), local_clocks(uptime_ms(0), wall_ms(10_000)));
    assert_eq!(
        clock.resume(
            stamp_at(cluster_ms(1), wall_ms(1)),
            WallTime(1),
            VOTERS,
            local_clocks(uptime_ms(3_001), wall_ms(13_001))
        ),
        None
    );
}

proptest! {
    /// Whatever the wall clocks do: a leader's time never goes backwards, and while its clock has an anchor
    /// it advances exactly as its boot clock does.
    #[test]
    fn cluster_time_advances_exactly_with_the_leaders_boot_clock(
        steps in prop::collection::vec((0_u64..5_000, -DAY_MS..DAY_MS, -DAY_MS..DAY_MS), 1..40),
    ) {
        let mut clock = ClusterClock::new(THIS_NODE);
        clock.follow(fresh_entry(stamp_at(cluster_ms(1_000), wall_ms(1_000)), local_clocks(uptime_ms(0), wall_ms(1_000))));
        let mut boot_ms = 0;
        let mut last = stamp_at(cluster_ms(1_000), wall_ms(1_000));
        for (step_ms, own_ms, peer_ms) in steps {
            boot_ms += step_ms;
            let now = local_clocks(uptime_ms(boot_ms), wall_ms(own_ms));
            record_peer_clock(&mut clock, 2, wall_ms(peer_ms), now);
            let stamp = clock.stamp(last, VOTERS, now);
            prop_assert_eq!(stamp.cluster, cluster_ms(1_000 + boot_ms));
            prop_assert!(stamp.wall >= last.wall);
            last = stamp;
        }
    }

    /// After a restart, time advances by no more than the second largest of three clocks shows, whichever
    /// were read.
    #[test]
    fn after_a_restart_cluster_time_advances_no_further_than_the_median_wall_clock(
        walls in prop::array::uniform3(0_i64..DAY_MS), is_read in prop::array::uniform2(any::<bool>()),
    ) {
        let mut clock = ClusterClock::new(THIS_NODE);
        let now = local_clocks(uptime_ms(10), wall_ms(walls[0]));
        for (id, peer_ms, is_read) in [(2, walls[1], is_read[0]), (3, walls[2], is_read[1])] {
            if is_read {
                record_peer_clock(&mut clock, id, wall_ms(peer_ms), now);
            }
        }
        let last = stamp_at(cluster_ms(500), wall_ms(1_000));
        let resumed = clock.resume(last, last.wall, VOTERS, now);
        prop_assert_eq!(resumed.is_some(), is_read[0] || is_read[1]);
        let mut sorted = walls;
        sorted.sort_unstable();
        let median_ms = sorted[1];
        let credited = clock.stamp(last, VOTERS, now).cluster.since(last.cluster);
        prop_assert!(credited <= wall_between(last.wall, wall_ms(median_ms)));
    }
}
