//! A wait that ends early, because the request is cancelled or its resource is deleted.

use super::*;

#[test]
fn a_cancelled_request_leaves_the_queue_and_is_never_granted() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let leader = create_resource_and_get_leader(&mut cluster, resource_with_slots(1));
        let holder = cluster.acquire_permit();
        let first = cluster.send_call(leader, acquire_waiting(Some("first"), MINUTE_MS));
        let second = cluster.send_call(leader, acquire_waiting(Some("second"), MINUTE_MS));
        cluster.run_ms(100);
        cluster.cancel(leader, first);
        let before = cluster.commit_index(leader);
        cluster.send_call(leader, release(holder));
        assert!(wait_for_grant_ms(&mut cluster, second) <= ONE_COMMIT_MS, "seed {seed}");
        assert_eq!(
            cluster.commit_index(leader) - before,
            1,
            "seed {seed}: nothing was proposed for the cancelled request"
        );
        let second = expect_grant(cluster.expect_reply(second)).permit;
        assert_eq!(cluster.held_permits(), [second], "seed {seed}");
    });
}

#[test]
fn the_slot_of_a_request_cancelled_during_its_commit_goes_to_the_next_queued_request() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let leader = create_resource_and_get_leader(&mut cluster, resource_with_slots(1));
        let holder = cluster.acquire_permit();
        let first = cluster.send_call(leader, acquire_waiting(Some("first"), MINUTE_MS));
        let second = cluster.send_call(leader, acquire_waiting(Some("second"), MINUTE_MS));
        cluster.send_call(leader, release(holder));

        // Cancel at some time between the release and the grant.
        cluster.run_ms(seed * 2);
        if cluster.reply(first).is_none() {
            cluster.cancel(leader, first);
        } else {
            let permit = expect_grant(cluster.expect_reply(first)).permit;
            cluster.send_call(leader, release(permit));
        }
        wait_for_grant_ms(&mut cluster, second);
        cluster.run_ms(1_000);
        assert_eq!(cluster.held_permits().len(), 1, "seed {seed}: no slot is lost");
    });
}

#[test]
fn deleting_a_resource_fails_its_queued_requests_with_not_found() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    let leader = create_resource_and_get_leader(&mut cluster, resource_with_slots(1));
    cluster.acquire_permit();
    let call = cluster.send_call(leader, acquire_waiting(None, MINUTE_MS));
    cluster.run_ms(100);
    let generation = current_generation(&cluster, leader);
    let delete = DeleteResource { name: resource_name(), generation, force: false };
    cluster.send_call(leader, command(Command::DeleteResource(delete)));
    cluster.run_ms(ONE_COMMIT_MS);
    let answer = reply_if_any(&cluster, call).and_then(Reply::answer);
    assert_eq!(answer, Some(&Err(CommandError::ResourceNotFound)));
}
