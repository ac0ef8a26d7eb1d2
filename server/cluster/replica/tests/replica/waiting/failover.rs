//! Waiting requests across a change of the leader.

use super::*;

#[test]
fn resent_requests_keep_their_order_after_a_change_of_leader() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let old_leader = create_resource_and_get_leader(&mut cluster, resource_with_slots(1));
        let mut holder = cluster.acquire_permit();
        let sent: Vec<(u64, CallNumber)> = (0..4)
            .map(|number| {
                cluster.run_ms(20);
                (
                    cluster.now_ms,
                    cluster.send_call(old_leader, acquire_waiting(Some(&format!("r{number}")), MINUTE_MS)),
                )
            })
            .collect();
        cluster.run_ms(100);

        // A leadership transfer fails all waiting requests.
        cluster.send_call(old_leader, Call::TransferLeadership(ANY_VOTER));
        cluster.run_until("another leader", |cluster| {
            cluster.leader().is_some_and(|leader| leader != old_leader)
        });
        cluster.run_ms(20);
        for (_, call) in &sent {
            assert!(matches!(cluster.reply(*call), Some(Err(ReplicaError::NotLeader { .. }))), "seed {seed}");
        }

        // The clients resend their requests in another order.
        let new_leader = cluster.wait_for_leader();
        let mut resend_order: Vec<_> = (0..sent.len()).rev().collect();
        resend_order.rotate_left(seed as usize % sent.len());
        let mut calls = vec![0; sent.len()];
        for number in resend_order {
            cluster.run_ms(10);
            let (sent_at_ms, _) = sent[number];
            let waited_ms = cluster.now_ms - sent_at_ms;
            calls[number] = cluster.send_call(
                new_leader,
                already_waited_ms(waited_ms, acquire_waiting(Some(&format!("r{number}")), MINUTE_MS)),
            );
        }

        // The slot still goes to the requests in their original order.
        for call in calls {
            cluster.send_call(new_leader, release(holder));
            wait_for_grant_ms(&mut cluster, call);
            holder = expect_grant(cluster.expect_reply(call)).permit;
        }
    });
}

#[test]
fn a_retry_gets_its_earlier_grant_without_queueing_again() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let old_leader = create_resource_and_get_leader(&mut cluster, resource_with_slots(1));
        let first = cluster.send_call(old_leader, acquire_waiting(Some("a"), MINUTE_MS));
        cluster.run_ms(1);
        cluster.send_call(old_leader, acquire_waiting(Some("b"), MINUTE_MS));
        cluster.run_ms(seed);
        cluster.crash_keeping_writes(old_leader, usize::from(seed.is_multiple_of(2)));
        let new_leader = cluster.wait_for_leader();

        // The retry gets the slot, whether or not its first attempt was committed. It has waited 500 ms, and
        // `b` 499 ms.
        let retry = cluster
            .send_call(new_leader, already_waited_ms(500, as_retry(acquire_waiting(Some("a"), MINUTE_MS))));
        let other = cluster
            .send_call(new_leader, already_waited_ms(499, as_retry(acquire_waiting(Some("b"), MINUTE_MS))));
        assert!(wait_for_grant_ms(&mut cluster, retry) <= 400, "seed {seed}");
        if let Some(Ok(reply)) = cluster.reply(first) {
            assert_eq!(expect_grant(reply).permit, expect_grant(cluster.expect_reply(retry)).permit);
        }
        assert_eq!(cluster.reply(other), None, "seed {seed}");
        let permit = expect_grant(cluster.expect_reply(retry)).permit;
        cluster.send_call(new_leader, release(permit));
        wait_for_grant_ms(&mut cluster, other);
    });
}

#[test]
fn an_isolated_leader_fails_its_waiting_requests() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let old_leader =
            create_resource_and_get_leader(&mut cluster, token_bucket_resource(1, Nanos::from_secs(1)));
        cluster.acquire_permit();
        let calls: Vec<_> =
            (0..3).map(|_| cluster.send_call(old_leader, acquire_waiting(None, MINUTE_MS))).collect();
        cluster.run_ms(10);
        cluster.isolate(old_leader);
        cluster.run_ms(3_000);
        for call in calls {
            let result = cluster.reply(call);
            assert!(
                matches!(result, Some(Err(ReplicaError::NotLeader { .. } | ReplicaError::OutcomeUnknown))),
                "seed {seed}: {result:?}"
            );
        }
    });
}
