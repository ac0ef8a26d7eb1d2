//! Tests sessions, by which the leader notices dead workers. A worker is *silent* once its heartbeats stop.
//! The leader then skips its queued requests, and frees the concurrency slots of its vendor calls without
//! waiting for their leases to expire.
//!
//! Requests are skipped after 2 s of silence. Slots are freed after 6 s: 5 s of silence, plus the hold of 1 s
//! in these tests.

use tollgate_limiter::*;
use tollgate_replica::{
    call::{Call, Heartbeat, ReplicaError},
    members::NodeId,
    replica::Event,
};

use crate::{
    builders::*,
    cluster::{CallNumber, Cluster},
    for_each_seed, tokens,
};

const SESSION: &str = "0123456789abcdef";
const MINUTE_MS: u64 = 60_000;

/// A cluster whose resource has `slots` concurrency slots. A call without a response keeps its slot for a
/// second.
fn cluster_with_slots(seed: u64, slots: u32) -> (Cluster, NodeId) {
    let mut cluster = Cluster::three_nodes(seed);
    cluster.wait_for_log_version(LogVersion::LATEST);
    let slots = Concurrency { unanswered_hold: Some(Nanos::from_secs(1)), ..Concurrency::new(slots, LEASE) };
    cluster.call_leader(command(resource_with_limit("slots", LimitKind::Concurrency(slots)).into()));
    let leader = cluster.wait_for_leader();
    (cluster, leader)
}

fn in_session(mut request: Call) -> Call {
    if let Call::Command { session, .. } = &mut request {
        *session = Some(SessionId::new(SESSION).unwrap());
    }
    request
}

/// A permit request for a vendor call, which may wait for a minute. Its request id starts with the session's
/// id.
fn session_request(number: u32) -> Call {
    in_session(acquire_waiting(Some(&format!("{SESSION}-{number}")), MINUTE_MS))
}

fn heartbeat(permits: &[PermitId]) -> Call {
    Call::Heartbeat(Heartbeat { session: SessionId::new(SESSION).unwrap(), permits: permits.to_vec() })
}

fn acquire_with(cluster: &mut Cluster, request: Call) -> PermitId {
    expect_grant(&cluster.call_leader(request)).permit
}

fn wait_for_grant(cluster: &mut Cluster, request: CallNumber) -> PermitId {
    cluster.wait_for_reply(request);
    expect_grant(cluster.expect_reply(request)).permit
}

fn send_heartbeats_for_secs(cluster: &mut Cluster, seconds: u32, heartbeat: &Call) {
    for _ in 0..seconds {
        cluster.call_leader(heartbeat.clone());
        cluster.run_ms(1_000);
    }
}

#[test]
fn a_session_timeout_frees_only_the_slots_that_depend_on_its_heartbeats() {
    for_each_seed(|seed| {
        let (mut cluster, _) = cluster_with_slots(seed, 4);

        // Only the first permit depends on heartbeats. The others have a request id without the session's
        // prefix, a coalesce key, or no session.
        let call_permit = acquire_with(&mut cluster, session_request(1));
        let plain = acquire_with(&mut cluster, in_session(acquire(Some("plain"))));
        let shared = acquire_with(
            &mut cluster,
            modify_request(session_request(2), |acquire| acquire.coalesce_key = CoalesceKey::new("key").ok()),
        );
        let without_session = acquire_with(&mut cluster, acquire(Some(&format!("{SESSION}-3"))));

        // The slot is still held 5.5 s after the last heartbeat, and is free after 6.5 s.
        send_heartbeats_for_secs(&mut cluster, 15, &heartbeat(&[call_permit, plain, shared]));
        cluster.run_ms(4_500);
        assert_eq!(cluster.held_permits(), [call_permit, plain, shared, without_session], "seed {seed}");
        cluster.run_ms(1_000);
        assert_eq!(cluster.held_permits(), [plain, shared, without_session], "seed {seed}");
        assert!(
            cluster.call_leader(release(call_permit)).answer().unwrap().is_ok(),
            "seed {seed}: the worker may only be busy"
        );
    });
}

#[test]
fn a_concurrency_permit_has_a_send_deadline_only_if_it_depends_on_heartbeats() {
    let (mut cluster, _) = cluster_with_slots(1, 2);
    assert_eq!(expect_grant(&cluster.call_leader(session_request(1))).use_within, Some(Nanos::from_secs(3)));
    assert_eq!(expect_grant(&cluster.call_leader(in_session(acquire(Some("plain"))))).use_within, None);
}

#[test]
fn a_retry_gets_an_expired_permit_if_its_original_slot_was_reassigned() {
    let (mut cluster, _) = cluster_with_slots(1, 1);
    acquire_with(&mut cluster, session_request(1));
    cluster.run_ms(7_000);
    acquire_with(&mut cluster, acquire(None));
    let replay = cluster.call_leader(in_session(retry_acquire(Some(&format!("{SESSION}-1")))));
    assert!(expect_grant(&replay).replayed);
    assert_eq!(expect_grant(&replay).use_within, Some(Nanos::ZERO));
}

#[test]
fn a_queued_request_is_skipped_until_the_heartbeats_of_its_worker_resume() {
    for_each_seed(|seed| {
        let (mut cluster, leader) = cluster_with_slots(seed, 1);
        let holder = acquire_with(&mut cluster, acquire(None));
        let silent_request = cluster.send_call(leader, session_request(1));
        cluster.run_ms(100);
        let second = cluster.send_call(leader, acquire_waiting(Some("second"), MINUTE_MS));
        let third = cluster.send_call(leader, acquire_waiting(Some("third"), MINUTE_MS));

        // The first worker sends no heartbeats, so the slot goes to the second request.
        cluster.run_ms(20_000);
        cluster.call_leader(release(holder));
        let holder = wait_for_grant(&mut cluster, second);
        assert_eq!(cluster.reply(silent_request), None, "seed {seed}");

        // After a heartbeat, the skipped request is first in the queue again.
        cluster.call_leader(heartbeat(&[]));
        cluster.call_leader(release(holder));
        wait_for_grant(&mut cluster, silent_request);
        assert_eq!(cluster.reply(third), None, "seed {seed}");
    });
}

#[test]
fn a_request_skipped_for_missing_heartbeats_does_not_stay_queued_forever() {
    let (mut cluster, leader) = cluster_with_slots(1, 1);
    let holder = acquire_with(&mut cluster, acquire(None));
    let timed_out = cluster.send_call(leader, in_session(acquire_waiting(Some("short"), 4_000)));
    let cancelled = cluster.send_call(leader, session_request(1));
    cluster.run_ms(3_000);
    cluster.call_leader(release(holder));
    cluster.run_ms(1_500);
    assert!(is_denied(cluster.expect_reply(timed_out)), "the slot is free, but the worker is silent");

    // The worker returns after cancelling its request, so nothing is proposed.
    cluster.cancel(leader, cancelled);
    let commit_index_before = cluster.commit_index(leader);
    cluster.call_leader(heartbeat(&[]));
    cluster.run_ms(500);
    assert_eq!(cluster.commit_index(leader), commit_index_before);

    // A skipped request also fails when its leader steps down.
    acquire_with(&mut cluster, acquire(None));
    let orphaned = cluster.send_call(leader, session_request(2));
    cluster.run_ms(3_000);
    cluster.isolate(leader);
    cluster.run_ms(3_000);
    assert!(matches!(cluster.reply(orphaned), Some(Err(ReplicaError::NotLeader { .. }))));
}

#[test]
fn a_worker_keeps_its_slot_if_its_heartbeats_resume_before_the_slot_is_freed() {
    let (mut cluster, _) = cluster_with_slots(1, 1);
    let permit = acquire_with(&mut cluster, session_request(1));
    cluster.run_ms(5_500);
    send_heartbeats_for_secs(&mut cluster, 10, &heartbeat(&[permit]));
    assert_eq!(cluster.held_permits(), [permit]);
    cluster.run_ms(6_000);
    assert_eq!(cluster.held_permits(), [], "the heartbeats have stopped again");
}

#[test]
fn a_new_leader_learns_the_permits_of_a_session_from_its_heartbeat() {
    for_each_seed(|seed| {
        let (mut cluster, leader) = cluster_with_slots(seed, 1);
        let permit = acquire_with(&mut cluster, session_request(1));
        cluster.crash(leader);
        cluster.run_ms(15_000);
        assert_eq!(cluster.held_permits(), [permit], "seed {seed}: the lease applies");
        cluster.call_leader(heartbeat(&[permit]));
        cluster.run_ms(6_500);
        assert_eq!(cluster.held_permits(), [], "seed {seed}");
    });
}

#[test]
fn a_session_does_not_time_out_while_the_leader_is_frozen() {
    let (mut cluster, _) = cluster_with_slots(1, 1);
    let permit = acquire_with(&mut cluster, session_request(1));
    cluster.freeze_ms(20_000);
    cluster.run_ms(4_000);
    assert_eq!(cluster.held_permits(), [permit]);
    cluster.run_ms(3_000);
    assert_eq!(cluster.held_permits(), []);
}

#[test]
fn the_heartbeat_timeout_of_a_worker_restarts_when_a_follower_dies() {
    let (mut cluster, _) = cluster_with_slots(1, 1);
    let permit = acquire_with(&mut cluster, session_request(1));
    cluster.run_ms(2_000);
    let follower = cluster.follower();

    // The heartbeats may have gone through this follower, so the silence is counted anew.
    cluster.crash(follower);
    cluster.run_ms(6_000);
    assert_eq!(cluster.held_permits(), [permit]);
    cluster.run_ms(1_500);
    assert_eq!(cluster.held_permits(), []);
}

#[test]
fn silence_frees_no_slot_while_a_connection_thread_of_any_node_lags() {
    for at_leader in [true, false] {
        let (mut cluster, leader) = cluster_with_slots(1, 1);
        let lagging = if at_leader { leader } else { cluster.follower() };
        let permit = acquire_with(&mut cluster, session_request(1));
        cluster.run_ms(4_000);
        cluster.inject(lagging, Event::Connections { lag: true });
        cluster.run_ms(20_000);
        cluster.inject(lagging, Event::Connections { lag: false });
        cluster.run_ms(5_500);
        assert_eq!(cluster.held_permits(), [permit], "at the leader: {at_leader}");
        cluster.run_ms(1_000);
        assert_eq!(cluster.held_permits(), [], "at the leader: {at_leader}");
    }
}

#[test]
fn the_lag_of_a_follower_stops_counting_when_the_follower_is_lost() {
    for lose in [Cluster::crash, Cluster::isolate] {
        let (mut cluster, _) = cluster_with_slots(1, 1);
        acquire_with(&mut cluster, session_request(1));
        let follower = cluster.follower();
        cluster.inject(follower, Event::Connections { lag: true });
        cluster.run_ms(1_000);
        lose(&mut cluster, follower);
        cluster.run_ms(7_500);
        assert_eq!(cluster.held_permits(), []);
    }
}

#[test]
fn a_lease_expires_while_a_connection_thread_lags() {
    let (mut cluster, leader) = cluster_with_slots(1, 1);
    acquire_with(&mut cluster, session_request(1));
    cluster.inject(leader, Event::Connections { lag: true });
    cluster.run_ms(MINUTE_MS + 10_000);
    assert_eq!(cluster.held_permits(), []);
}

#[test]
fn a_heartbeat_affects_only_the_permits_of_its_own_team() {
    let (mut cluster, _) = cluster_with_slots(1, 2);
    let own = tokens::create(&mut cluster, "own", "**", tokens::HALF_SHARE_PERCENT);
    let other = tokens::create(&mut cluster, "other", "**", tokens::HALF_SHARE_PERCENT);
    let call_permit = acquire_with(&mut cluster, tokens::with_token(own, session_request(1)));
    let plain = acquire_with(&mut cluster, tokens::with_token(own, acquire(Some(&format!("{SESSION}-2")))));
    send_heartbeats_for_secs(&mut cluster, 7, &tokens::with_token(other, heartbeat(&[call_permit, plain])));
    assert_eq!(cluster.held_permits(), [plain], "another team's heartbeat must not keep a slot");
    cluster.run_ms(10_000);
    assert_eq!(cluster.held_permits(), [plain], "another team's timeout must not free a slot");
}

/// A cluster with two slots and no `unanswered_hold`, which has served many quick calls.
fn cluster_with_quick_calls() -> (Cluster, NodeId) {
    let mut cluster = Cluster::three_nodes(1);
    let slots = LimitKind::Concurrency(Concurrency::new(2, LEASE));
    cluster.call_leader(command(resource_with_limit("slots", slots).into()));
    for _ in 0..100 {
        let permit = acquire_with(&mut cluster, acquire(None));
        cluster.run_ms(100);
        cluster.call_leader(release(permit));
    }
    let leader = cluster.wait_for_leader();
    (cluster, leader)
}

#[test]
fn a_silent_worker_loses_only_a_permit_that_it_got_over_a_heartbeat_after_its_last_sign_of_life() {
    for (granted_after_ms, sends_heartbeat, is_kept) in
        [(800, false, true), (1_100, false, false), (1_100, true, true)]
    {
        let (mut cluster, leader) = cluster_with_quick_calls();
        let running = acquire_with(&mut cluster, session_request(1));
        let holder = acquire_with(&mut cluster, acquire(None));
        let waiting = cluster.send_call(leader, session_request(2));
        cluster.run_ms(granted_after_ms);
        cluster.call_leader(release(holder));
        let last = wait_for_grant(&mut cluster, waiting);
        if sends_heartbeat {
            cluster.call_leader(heartbeat(&[running, last]));
        }

        cluster.run_ms(15_000);

        let expected = if is_kept { vec![running, last] } else { vec![running] };
        assert_eq!(cluster.held_permits(), expected, "granted after {granted_after_ms} ms");
    }
}

/// Attempt `number` of a request, as a long poll of a second that states no earlier wait.
fn long_poll(number: u32) -> Call {
    let mut request = acquire_waiting(Some("polled"), MINUTE_MS);
    if let Call::Command { attempt, wait: Some(wait), .. } = &mut request {
        *attempt = number;
        wait.long_poll = Some(Nanos::from_secs(1));
    }
    request
}

#[test]
fn a_long_poll_passes_its_place_to_its_next_attempt() {
    let (mut cluster, leader) = cluster_with_slots(1, 1);
    let holder = acquire_with(&mut cluster, acquire(None));
    let first_poll = cluster.send_call(leader, long_poll(1));
    cluster.run_ms(100);
    let later_request = cluster.send_call(leader, acquire_waiting(Some("later"), MINUTE_MS));
    cluster.run_ms(900);
    let second_poll = cluster.send_call(leader, long_poll(2));
    cluster.run_ms(100);
    assert!(is_denied(cluster.expect_reply(first_poll)));

    cluster.cancel(leader, first_poll);
    cluster.call_leader(release(holder));
    wait_for_grant(&mut cluster, second_poll);
    assert!(!expect_grant(cluster.expect_reply(second_poll)).replayed);
    assert_eq!(cluster.reply(later_request), None);
}
