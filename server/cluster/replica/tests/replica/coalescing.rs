//! Requests with the same coalesce key share one vendor call and its result, also across changes of the
//! leader.

use tollgate_limiter::*;
use tollgate_replica::{
    call::{Call, ReplicaError, Reply},
    members::NodeId,
};

use crate::{
    builders::*,
    cluster::{CallNumber, Cluster},
    for_each_seed,
};

const MINUTE_MS: u64 = 60_000;

/// The maximum time from an event to the replies that it allows: one commit, without waiting for a tick.
const ONE_COMMIT_MS: u64 = 40;

const RESULT: &[u8] = b"Jane";

fn key() -> CoalesceKey {
    CoalesceKey::new("contact/42").unwrap()
}

fn coalesced(call: Call) -> Call {
    modify_request(call, |acquire| acquire.coalesce_key = Some(key()))
}

fn release_with_result(permit: PermitId) -> Call {
    let result = CallResult { bytes: ResultBytes::new(RESULT).unwrap(), ttl: CallResult::TTL_MIN };
    command(Command::Release(Release {
        result: Some(result),
        ..Release::with_outcome(permit, CallOutcome::Ok)
    }))
}

fn invalidate() -> Call {
    let keys = CoalesceKeys::One(key());
    command(Command::InvalidateResults(InvalidateResults { resource: resource_name(), keys, team: None }))
}

fn has_result(reply: &Reply) -> bool {
    matches!(reply.answer(), Some(Ok(CommandOutcome::Shared(shared))) if shared.bytes.as_slice() == RESULT)
}

/// Creates a resource whose limit the tests never reach, and returns the leader.
fn create_high_limit_resource(cluster: &mut Cluster) -> NodeId {
    let bucket = TokenBucket::new(1_000, 1, Nanos::from_secs(3_600));
    let resource = resource_with_limit("tokens", LimitKind::TokenBucket(bucket));
    cluster.call_leader(create_resource(resource));
    cluster.wait_for_leader()
}

fn received_replies(cluster: &Cluster, calls: &[CallNumber]) -> Vec<Reply> {
    let replies = calls.iter().filter_map(|call| cluster.reply(*call));
    replies.map(|reply| reply.clone().unwrap()).collect()
}

#[test]
fn coalesced_requests_get_the_result_at_once_and_use_no_quota() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let leader = create_high_limit_resource(&mut cluster);

        // The limit has room for all these requests when they are proposed, but only one request gets a
        // permit.
        let calls: Vec<_> = (0..600)
            .map(|_| cluster.send_call(leader, coalesced(acquire_waiting(None, MINUTE_MS))))
            .collect();
        let without_wait = cluster.send_call(leader, coalesced(acquire(None)));
        cluster.run_ms(500);
        let [reply] = &received_replies(&cluster, &calls)[..] else {
            panic!("seed {seed}: expected exactly one reply")
        };
        let permit = expect_grant(reply).permit;
        assert!(matches!(
            cluster.expect_reply(without_wait).answer(),
            Some(Ok(CommandOutcome::Denied(denial)))
                if denial.reason == DenialReason::CallUnderWay
        ));

        // The release hands its result to the other 599 requests.
        cluster.send_call(leader, release_with_result(permit));
        cluster.run_ms(3 * ONE_COMMIT_MS);
        let replies = received_replies(&cluster, &calls);
        assert_eq!(replies.iter().filter(|reply| has_result(reply)).count(), 599, "seed {seed}");
        let Reply::Usage(Some(usage), _) = cluster.call_leader(usage_query()) else { panic!("no usage") };
        assert_eq!(usage.limits[0].counters[0].used, 1, "seed {seed}");
        cluster.assert_converges();
    });
}

#[test]
fn the_next_waiter_gets_a_permit_if_a_shared_call_ends_without_a_result() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let leader = create_high_limit_resource(&mut cluster);
        let mut holder = expect_grant(&cluster.call_leader(coalesced(acquire(None)))).permit;
        let calls: Vec<_> = (0..4)
            .map(|_| {
                cluster.run_ms(10);
                cluster.send_call(leader, coalesced(acquire_waiting(None, MINUTE_MS)))
            })
            .collect();
        // Release each permit without a result. Only the next waiting request must then get a permit.
        for answered in 1..=calls.len() {
            cluster.send_call(leader, release(holder));
            cluster.run_ms(ONE_COMMIT_MS);
            let replies = received_replies(&cluster, &calls[..answered]);
            assert_eq!(replies.len(), answered, "seed {seed}: waiters must be granted in order");
            assert_eq!(
                received_replies(&cluster, &calls).len(),
                answered,
                "seed {seed}: only one grant per release"
            );
            holder = expect_grant(&replies[answered - 1]).permit;
        }
    });
}

#[test]
fn a_coalesced_request_is_granted_after_a_crashed_holders_lease_and_grace_period() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let leader = create_high_limit_resource(&mut cluster);
        let lease = Nanos::from_secs(10);
        expect_grant(
            &cluster
                .call_leader(modify_request(coalesced(acquire(None)), |acquire| acquire.lease = Some(lease))),
        );
        let start_ms = cluster.now_ms;
        let call = cluster.send_call(leader, coalesced(acquire_waiting(None, MINUTE_MS)));
        cluster.wait_for_reply(call);
        expect_grant(&received_replies(&cluster, &[call])[0]);
        let after_ms = cluster.now_ms - start_ms;

        // Expect the lease of 10 s plus a grace period of 5 s. The lease began shortly before `start_ms`.
        assert!((14_900..=15_000 + ONE_COMMIT_MS).contains(&after_ms), "seed {seed}: {after_ms}");
    });
}

#[test]
fn a_coalesced_request_gets_its_result_across_a_failover() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let old_leader = create_high_limit_resource(&mut cluster);
        let holder = expect_grant(&cluster.call_leader(coalesced(acquire(None)))).permit;
        let waiter = cluster.send_call(old_leader, coalesced(acquire_waiting(Some("a"), MINUTE_MS)));
        cluster.run_ms(100);

        // On even seeds, the result is stored before the crash, but the waiting client does not receive it.
        if seed % 2 == 0 {
            cluster.cancel(old_leader, waiter);
            cluster.call_leader(release_with_result(holder));
        }
        cluster.crash(old_leader);
        let new_leader = cluster.wait_for_leader();

        // Resend the request to the new leader as attempt 2, which has already waited for one second.
        let retry = cluster.send_call(
            new_leader,
            coalesced(already_waited_ms(1_000, as_retry(acquire_waiting(Some("a"), MINUTE_MS)))),
        );
        cluster.run_ms(500);
        if seed % 2 == 1 {
            assert_eq!(cluster.reply(retry), None, "seed {seed}: the call is still under way");
            cluster.call_leader(release_with_result(holder));
            cluster.run_ms(ONE_COMMIT_MS);
        }
        assert!(has_result(&received_replies(&cluster, &[retry])[0]), "seed {seed}");
        cluster.restart(old_leader);
        cluster.run_ms(1_000);
        cluster.assert_converges();
    });
}

#[test]
fn a_deposed_leader_does_not_serve_an_invalidated_result() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let old_leader = create_high_limit_resource(&mut cluster);
        let holder = expect_grant(&cluster.call_leader(coalesced(acquire(None)))).permit;
        cluster.call_leader(release_with_result(holder));
        assert!(has_result(&cluster.call_leader(coalesced(acquire(None)))), "seed {seed}");
        cluster.isolate(old_leader);

        // The old leader believes that it leads until its election timeout has passed.
        let stale_lookup = cluster.send_call(old_leader, coalesced(acquire(None)));
        cluster.run_until("another leader", |cluster| {
            cluster.leader().is_some_and(|leader| leader != old_leader)
        });

        // Invalidate the result at the new leader.
        let reply = cluster.call_leader(invalidate());
        assert_eq!(reply.answer(), Some(&Ok(CommandOutcome::Invalidated(1))), "seed {seed}");
        expect_grant(&cluster.call_leader(coalesced(acquire(None))));
        cluster.run_ms(2_000);
        assert_eq!(cluster.reply(stale_lookup), Some(&Err(ReplicaError::OutcomeUnknown)), "seed {seed}");
        cluster.heal();
        cluster.run_ms(1_000);
        cluster.assert_converges();
    });
}
