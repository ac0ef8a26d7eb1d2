//! Leaders that crash, are cut off, or hand over.

use tollgate_limiter::{CommandError, Nanos};
use tollgate_replica::{
    call::{Call, MemberChange, MemberRefusal, ReplicaError, Reply},
    replica::Event,
};

use crate::{builders::*, cluster::Cluster, for_each_seed};

#[test]
fn a_leader_crash_neither_loses_nor_duplicates_a_grant() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(5));
        let mut permits = Vec::new();
        for round in 0..5 {
            permits
                .push(expect_grant(&cluster.call_leader(acquire(Some(&format!("request-{round}"))))).permit);
            let leader = cluster.wait_for_leader();
            cluster.crash(leader);
            let mut held = cluster.held_permits();
            held.sort_unstable();
            assert_eq!(held, permits, "seed {seed}");
            cluster.restart(leader);
        }

        // All five slots are taken, and a retry still gets its original permit.
        assert!(is_denied(&cluster.call_leader(acquire(Some("one-more")))));
        let replay = cluster.call_leader(retry_acquire(Some("request-0")));
        assert_eq!(expect_grant(&replay).permit, permits[0]);
        cluster.assert_converges();
    });
}

#[test]
fn an_isolated_leader_reports_an_unknown_outcome_for_proposed_calls() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(5));
        let old_leader = cluster.wait_for_leader();
        cluster.isolate(old_leader);
        let proposed = cluster.send_call(old_leader, acquire(Some("proposed")));
        let query = cluster.send_call(old_leader, usage_query());
        cluster.run_ms(2_000);
        assert_eq!(cluster.reply(proposed), Some(&Err(ReplicaError::OutcomeUnknown)), "seed {seed}");
        assert_eq!(cluster.reply(query), Some(&Err(ReplicaError::NotLeader { leader: None })), "seed {seed}");
        let late = cluster.send_call(old_leader, acquire(Some("late")));
        assert_eq!(cluster.reply(late), Some(&Err(ReplicaError::NotLeader { leader: None })), "seed {seed}");

        // The other nodes have a new leader, which discards the uncommitted entry.
        expect_grant(&cluster.call_leader(acquire(Some("elsewhere"))));
        cluster.heal();
        cluster.run_ms(1_000);
        cluster.assert_converges();
        assert_eq!(cluster.held_permits().len(), 1, "seed {seed}");
    });
}

#[test]
fn a_retry_gets_the_permit_that_the_crashed_leader_granted() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(1));
        let leader = cluster.wait_for_leader();
        let first = cluster.send_call(leader, acquire(Some("a")));

        // Crash at some time between the proposal and the answer.
        cluster.run_ms(seed % 10);
        cluster.crash_keeping_writes(leader, usize::from(seed.is_multiple_of(2)));
        let retried = cluster.call_leader(retry_acquire(Some("a")));
        let permit = expect_grant(&retried).permit;
        if let Some(Ok(reply)) = cluster.reply(first) {
            assert_eq!(expect_grant(reply).permit, permit, "seed {seed}");
        }
        assert_eq!(cluster.held_permits(), [permit], "seed {seed}");
    });
}

#[test]
fn a_release_retried_at_the_next_leader_gets_the_original_reply() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(2));
        let released = expect_grant(&cluster.call_leader(acquire(Some("a")))).permit;
        let short_lease =
            modify_request(acquire(Some("b")), |acquire| acquire.lease = Some(Nanos::from_millis(100)));
        let expired = expect_grant(&cluster.call_leader(short_lease)).permit;
        let first = cluster.call_leader(release(released));
        let leader = cluster.wait_for_leader();
        cluster.crash(leader);
        let mut repeated = release(released);
        repeated.count_automatic_retries(1);
        assert_eq!(cluster.call_leader(repeated), first, "seed {seed}");

        // A second release fails unless it is marked as a retry. A retry fails too if the permit has expired
        // instead.
        let permit_ended = Reply::from(Err(CommandError::PermitEnded));
        assert_eq!(cluster.call_leader(release(released)), permit_ended, "seed {seed}");
        cluster.run_ms(2_000);
        let mut late = release(expired);
        late.count_automatic_retries(1);
        assert_eq!(cluster.call_leader(late), permit_ended, "seed {seed}");
    });
}

#[test]
fn a_leader_answers_only_after_applying_an_entry_of_its_term() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(1));
        let old_leader = cluster.wait_for_leader();
        cluster.crash(old_leader);

        // Call both nodes every millisecond. A node that answers must have applied an entry of its term.
        for _ in 0..3_000 {
            cluster.run_ms(1);
            for id in (1..=3).filter(|id| *id != old_leader) {
                let call = cluster.send_call(id, acquire(Some("a")));
                if cluster.reply(call).is_some_and(|result| result.is_ok()) {
                    let status = cluster.replica(id).status();
                    assert_eq!(cluster.replica(id).machine().term(), status.term, "seed {seed}");
                }
            }
        }
        assert_eq!(cluster.held_permits().len(), 1);
    });
}

#[test]
fn leadership_is_transferred_to_the_requested_node() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(100));

        // Transfer to each node in turn.
        for to in [1, 2, 3, ANY_VOTER] {
            let leader = cluster.wait_for_leader();
            let in_flight: Vec<_> = (0..5).map(|_| cluster.send_call(leader, acquire(None))).collect();
            let transfer = cluster.send_call(leader, Call::TransferLeadership(to));
            let during_transfer = cluster.send_call(leader, acquire(None));
            cluster.wait_for_reply(transfer);
            let Some(Ok(Reply::Changed(Ok(MemberChange::Transferred(new))))) = cluster.reply(transfer) else {
                panic!("seed {seed}: {:?}", cluster.reply(transfer))
            };
            assert!(*new == to || to == ANY_VOTER, "seed {seed}");
            // Proposed calls are granted, and other calls are rejected. No call has an unknown outcome.
            for call in in_flight.into_iter().chain([during_transfer]) {
                match cluster.reply(call) {
                    Some(Ok(reply)) => drop(expect_grant(reply)),
                    Some(Err(ReplicaError::NotLeader { .. })) => {}
                    // A transfer to the leader itself is answered at once, before the other calls.
                    None if *new == leader => {}
                    other => panic!("seed {seed}: {other:?}"),
                }
            }
        }
    });
}

#[test]
fn a_transfer_to_a_node_that_has_just_died_times_out_and_the_leader_stays() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(1));
        let dead = cluster.follower();
        cluster.crash(dead);
        let leader = cluster.wait_for_leader();
        let transfer = cluster.call_leader(Call::TransferLeadership(dead));
        assert_eq!(transfer, Reply::Changed(Err(MemberRefusal::TransferFailed(dead, None))), "seed {seed}");
        assert_eq!(cluster.wait_for_leader(), leader);
        cluster.acquire_permit();
    });
}

#[test]
fn a_leader_transfers_leadership_within_200_ms_when_it_shuts_down() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(10));
        let old_leader = cluster.wait_for_leader();
        let in_flight = cluster.send_call(old_leader, acquire(None));
        cluster.inject(old_leader, Event::ShutDown);
        let late = cluster.send_call(old_leader, acquire(None));
        assert_eq!(cluster.reply(late), Some(&Err(ReplicaError::ShuttingDown)));

        // The leader answers the call in flight, hands over, and exits.
        let start_ms = cluster.now_ms;
        cluster.run_until("the process to exit", |cluster| cluster.exit_result(old_leader).is_some());
        expect_grant(cluster.expect_reply(in_flight));
        cluster.wait_for_leader();
        let gap_ms = cluster.now_ms - start_ms;
        assert!(gap_ms <= 200, "seed {seed}: {gap_ms} ms of simulated time");
        cluster.acquire_permit();
    });
}

#[test]
fn a_single_node_finishes_its_request_in_flight_and_shuts_down_cleanly() {
    let mut cluster = Cluster::single_node(FIXED_SEED);
    cluster.call_leader(create_resource_with_slots(1));
    let in_flight = cluster.send_call(1, acquire(None));
    cluster.inject(1, Event::ShutDown);
    cluster.run_ms(1_000);
    assert!(matches!(cluster.exit_result(1), Some(Ok(()))));
    expect_grant(cluster.expect_reply(in_flight));
}
