//! Waiting requests: wake-ups, timeouts, cancellation, and changes of the leader.

mod cancellation;
mod failover;
mod jobs;
mod reporting;
mod throughput;

use tollgate_limiter::*;
use tollgate_replica::{
    call::{Call, FullQueue, ReplicaError, Reply},
    members::NodeId,
};

use crate::{
    builders::*,
    cluster::{CallNumber, Cluster},
    for_each_seed, tokens,
};

const MINUTE_MS: u64 = 60_000;

/// The maximum time from an event to the grant that it allows: one commit, without waiting for a tick.
const ONE_COMMIT_MS: u64 = 40;

fn reply_if_any(cluster: &Cluster, call: CallNumber) -> Option<&Reply> {
    cluster.reply(call).map(|result| result.as_ref().unwrap())
}

/// Returns the denial in a reply, and how long the request has waited.
fn expect_denial(reply: Option<&Reply>) -> (&Denial, Nanos) {
    if let Some(Reply::Command { result: answer, waited }) = reply
        && let Ok(CommandOutcome::Denied(denial)) = &**answer
    {
        return (denial, *waited);
    }
    panic!("not denied: {reply:?}")
}

/// Waits for the grant, and returns how many milliseconds that took.
fn wait_for_grant_ms(cluster: &mut Cluster, call: CallNumber) -> u64 {
    let start_ms = cluster.now_ms;
    cluster.wait_for_reply(call);
    expect_grant(cluster.expect_reply(call));
    cluster.now_ms - start_ms
}

/// The version of the resource's definition, which an update or a deletion must name.
fn current_generation(cluster: &Cluster, leader: NodeId) -> u64 {
    cluster.replica(leader).machine().limiter().view().queueing(&resource_name()).unwrap().1.generation
}

/// A resource with a token bucket that gains one token in each `period`.
fn token_bucket_resource(capacity: u64, period: Nanos) -> Resource {
    let bucket = TokenBucket::new(capacity, 1, period);
    resource_with_limit("tokens", LimitKind::TokenBucket(bucket))
}

/// Creates the resource, and returns the leader.
fn create_resource_and_get_leader(cluster: &mut Cluster, resource: Resource) -> NodeId {
    cluster.call_leader(create_resource(resource));
    cluster.wait_for_leader()
}

#[test]
fn a_released_slot_goes_to_the_oldest_waiter_at_once() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let leader = create_resource_and_get_leader(&mut cluster, resource_with_slots(1));
        let mut holder = cluster.acquire_permit();
        let calls: Vec<_> = (0..5)
            .map(|number| {
                cluster.run_ms(10);
                cluster.send_call(leader, acquire_waiting(Some(&format!("r{number}")), MINUTE_MS))
            })
            .collect();
        cluster.run_ms(500);
        for call in calls {
            assert_eq!(cluster.reply(call), None, "seed {seed}: the request must wait for its turn");
            cluster.send_call(leader, release(holder));
            assert!(wait_for_grant_ms(&mut cluster, call) <= ONE_COMMIT_MS, "seed {seed}");
            holder = expect_grant(cluster.expect_reply(call)).permit;
        }
    });
}

#[test]
fn a_released_slot_skips_a_waiter_whose_operation_is_paused_by_a_429() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let leader = create_resource_and_get_leader(&mut cluster, resource_with_slots(1));
        let with_operation = |call, operation| {
            modify_request(call, |acquire| acquire.operation = Label::new(operation).unwrap())
        };
        let permit = expect_grant(&cluster.call_leader(with_operation(acquire(None), "audit"))).permit;
        let [refused, other] = ["audit", "pulls"].map(|operation| {
            let call = cluster
                .send_call(leader, with_operation(acquire_waiting(Some(operation), MINUTE_MS), operation));
            cluster.run_ms(100);
            call
        });

        // Release the slot with a 429 that pauses only the operation `audit`.
        let wait = Some(Nanos::from_secs(1_500));
        let concerns = Some(vec![CallLabel::Operation]);
        let answer = Some(Box::new(VendorAnswer { wait, concerns, ..VendorAnswer::default() }));
        let release = Release { answer, ..Release::with_outcome(permit, CallOutcome::Throttled) };
        cluster.send_call(leader, command(Command::Release(release)));
        assert!(wait_for_grant_ms(&mut cluster, other) <= 2 * ONE_COMMIT_MS, "seed {seed}");
        assert_eq!(cluster.reply(refused), None, "seed {seed}");
    });
}

#[test]
fn a_release_writes_one_log_entry_however_many_requests_wait() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    let leader = create_resource_and_get_leader(&mut cluster, resource_with_slots(1));
    let holder = cluster.acquire_permit();
    let calls: Vec<_> =
        (0..200).map(|_| cluster.send_call(leader, acquire_waiting(None, MINUTE_MS))).collect();
    cluster.run_ms(500);
    let before = cluster.commit_index(leader);
    cluster.send_call(leader, release(holder));
    cluster.run_ms(500);
    let answered = calls.iter().filter(|call| cluster.reply(**call).is_some()).count();
    assert_eq!(answered, 1);
    assert_eq!(cluster.commit_index(leader) - before, 1, "one entry has the release and the next grant");
}

#[test]
fn an_expired_lease_passes_its_slot_to_the_next_waiter() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let leader = create_resource_and_get_leader(&mut cluster, resource_with_slots(1));
        cluster.acquire_permit();
        let call = cluster.send_call(leader, acquire_waiting(Some("a"), 2 * MINUTE_MS));
        cluster.run_ms(MINUTE_MS / 2);
        let after_ms = wait_for_grant_ms(&mut cluster, call) + MINUTE_MS / 2;
        assert!((MINUTE_MS - 100..=MINUTE_MS + ONE_COMMIT_MS).contains(&after_ms), "seed {seed}: {after_ms}");
    });
}

#[test]
fn a_waiter_is_granted_when_the_next_window_opens() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    let window = FixedWindow::new(1, Nanos::from_secs(5), Anchor::FirstRequest);
    let leader = create_resource_and_get_leader(
        &mut cluster,
        resource_with_limit("window", LimitKind::FixedWindow(window)),
    );
    cluster.acquire_permit();
    let call = cluster.send_call(leader, acquire_waiting(None, MINUTE_MS));
    let after_ms = wait_for_grant_ms(&mut cluster, call);
    assert!((4_900..=5_000 + ONE_COMMIT_MS).contains(&after_ms), "{after_ms}");
}

#[test]
fn a_waiter_is_granted_when_a_pause_ends_or_a_limit_is_raised() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    let leader = create_resource_and_get_leader(&mut cluster, resource_with_slots(1));
    let pause = Pause { left: Some(Nanos::from_secs(3)), reason: Label::default() };
    let pause_command = PauseResource::new(resource_name(), Label::default(), pause);
    cluster.call_leader(command(Command::PauseResource(pause_command)));
    let call = cluster.send_call(leader, acquire_waiting(None, MINUTE_MS));
    let after_ms = wait_for_grant_ms(&mut cluster, call);
    assert!((2_900..=3_000 + ONE_COMMIT_MS).contains(&after_ms), "{after_ms}");

    // A second request waits for the slot, until the limit is raised to two slots.
    let call = cluster.send_call(leader, acquire_waiting(None, MINUTE_MS));
    cluster.run_ms(1_000);
    assert_eq!(cluster.reply(call), None);
    let generation = current_generation(&cluster, leader);
    let update = UpdateResource { resource: resource_with_slots(2), generation, changes: String::new() };
    cluster.send_call(leader, command(Command::from(update)));
    assert!(wait_for_grant_ms(&mut cluster, call) <= ONE_COMMIT_MS);
}

#[test]
fn simultaneous_requests_that_lose_the_race_for_a_slot_are_queued_and_granted_later() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let leader = create_resource_and_get_leader(&mut cluster, resource_with_slots(2));

        // When they are proposed, the state has room for each of them.
        let calls: Vec<_> =
            (0..5).map(|_| cluster.send_call(leader, acquire_waiting(None, MINUTE_MS))).collect();
        for call in calls {
            wait_for_grant_ms(&mut cluster, call);
            let permit = expect_grant(cluster.expect_reply(call)).permit;
            cluster.send_call(leader, release(permit));
        }
    });
}

#[test]
fn a_small_new_request_does_not_overtake_a_large_waiting_request() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    let leader =
        create_resource_and_get_leader(&mut cluster, token_bucket_resource(10, Nanos::from_millis(100)));
    expect_grant(&cluster.call_leader(modify_request(acquire(None), |acquire| acquire.cost = 10)));
    let large = cluster
        .send_call(leader, modify_request(acquire_waiting(None, MINUTE_MS), |acquire| acquire.cost = 5));
    cluster.run_ms(250);
    let small = cluster.send_call(leader, acquire(None));
    cluster.run_ms(100);
    let (denial, waited) = expect_denial(reply_if_any(&cluster, small));
    assert_eq!((&denial.reason, waited), (&DenialReason::OthersWait, Nanos::ZERO));
    assert!(wait_for_grant_ms(&mut cluster, large) <= 500);

    // The queue is empty now, so the next small request is granted at once.
    cluster.run_ms(200);
    let small = cluster.send_call(leader, acquire(None));
    assert!(wait_for_grant_ms(&mut cluster, small) <= ONE_COMMIT_MS);
}

#[test]
fn a_freed_slot_skips_a_queued_request_whose_access_token_is_over_its_quota() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    let share_percent = 1;
    let token = tokens::create(&mut cluster, "greedy", "**", share_percent);
    let with_token = |call| Call::OfToken { token, call: Box::new(call) };
    let leader = create_resource_and_get_leader(&mut cluster, resource_with_slots(1));
    let large_resource = ResourceName::new("salesforce/wide").unwrap();
    cluster.call_leader(command(Command::from(Resource {
        name: large_resource.clone(),
        ..resource_with_slots(20_000)
    })));

    let holder = cluster.acquire_permit();
    let refused = cluster.send_call(leader, with_token(acquire_waiting(Some("first"), MINUTE_MS)));
    cluster.run_ms(10);
    let next = cluster.send_call(leader, acquire_waiting(Some("second"), MINUTE_MS));

    // While its request waits, the token uses up its share of leases at another resource.
    for _ in 0..10_000 {
        cluster.send_call(
            leader,
            with_token(modify_request(acquire(None), |acquire| acquire.resource = large_resource.clone())),
        );
    }
    cluster.run_ms(500);
    cluster.send_call(leader, release(holder));
    assert!(wait_for_grant_ms(&mut cluster, next) <= 2 * ONE_COMMIT_MS);
    let refused = cluster.expect_reply(refused).answer();
    assert!(matches!(refused, Some(Err(CommandError::TokenQuotaExceeded { .. }))), "{refused:?}");
}

/// When a pause ends, the queue chooses the first request. At that moment, a report that blocks the request's
/// key is being committed.
#[test]
fn a_slot_goes_to_the_next_queued_request_if_the_first_is_throttled_during_its_commit() {
    for lead_ms in 0..30 {
        let mut cluster = Cluster::three_nodes(FIXED_SEED);
        let keys = ["refused", "other"].map(|key| Label::new(key).unwrap());
        let leader = create_resource_and_get_leader(
            &mut cluster,
            Resource { keys: keys.to_vec(), ..resource_with_slots(1) },
        );
        let pause = Pause { left: Some(Nanos::from_secs(1)), reason: Label::default() };
        let pause_command = PauseResource::new(resource_name(), Label::default(), pause);
        cluster.call_leader(command(Command::PauseResource(pause_command)));
        let calls = keys.clone().map(|key| {
            cluster.run_ms(10);
            cluster.send_call(
                leader,
                modify_request(acquire_waiting(None, MINUTE_MS), |acquire| acquire.key = key),
            )
        });

        // 20 ms of the pause have passed, so the report comes about `lead_ms` before its end.
        cluster.run_ms(980 - lead_ms);
        let refusal = Report {
            key: keys[0].clone(),
            answer: VendorAnswer { wait: Some(Nanos::from_secs(50)), ..VendorAnswer::default() },
            ..Report::new(resource_name(), CallOutcome::Throttled)
        };
        cluster.send_call(leader, command(Command::from(refusal)));
        cluster.run_ms(500);

        // Either request may have the slot, because the first request may have been granted before the
        // report.
        assert!(
            calls.iter().any(|call| cluster.reply(*call).is_some()),
            "no request got the slot: {lead_ms}"
        );
    }
}

#[test]
fn every_queued_request_is_granted_even_if_slots_are_freed_during_other_commits() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let leader = create_resource_and_get_leader(&mut cluster, resource_with_slots(3));
        let mut pending: Vec<_> =
            (0..30).map(|_| cluster.send_call(leader, acquire_waiting(None, MINUTE_MS))).collect();

        // Release each permit at once. Every freed slot must go to a waiting request, even while other
        // entries are in flight.
        let start_ms = cluster.now_ms;
        while !pending.is_empty() {
            cluster.run_ms(1);
            assert!(cluster.now_ms - start_ms < 2_000, "seed {seed}: {} requests are stuck", pending.len());
            let done: Vec<_> =
                pending.iter().copied().filter(|call| cluster.reply(*call).is_some()).collect();
            pending.retain(|call| !done.contains(call));
            for call in done {
                let permit = expect_grant(cluster.expect_reply(call)).permit;
                cluster.send_call(leader, release(permit));
            }
        }
    });
}

#[test]
fn a_token_refilled_during_a_commit_is_granted_to_the_next_queued_request() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);

        // The bucket refills faster than an entry is applied.
        let leader =
            create_resource_and_get_leader(&mut cluster, token_bucket_resource(1, Nanos::from_millis(3)));
        let calls: Vec<_> =
            (0..100).map(|_| cluster.send_call(leader, acquire_waiting(None, MINUTE_MS))).collect();
        let start_ms = cluster.now_ms;
        for call in calls {
            wait_for_grant_ms(&mut cluster, call);
        }
        let took_ms = cluster.now_ms - start_ms;
        assert!(took_ms <= 100 * ONE_COMMIT_MS, "seed {seed}: {took_ms} ms");
    });
}

#[test]
fn releasing_two_slots_proposes_only_two_grants_although_ten_requests_are_waiting() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let leader = create_resource_and_get_leader(&mut cluster, resource_with_slots(2));
        let held = [0, 1].map(|_| cluster.acquire_permit());
        for _ in 0..10 {
            cluster.send_call(leader, acquire_waiting(None, MINUTE_MS));
        }
        cluster.run_ms(500);
        let before = cluster.committed_commands;
        for permit in held {
            // The second release arrives while the grant of the first slot is being committed.
            cluster.send_call(leader, release(permit));
            cluster.run_ms(seed);
        }
        cluster.run_ms(500);
        assert_eq!(cluster.committed_commands - before, 4, "seed {seed}: two releases and two grants");
    });
}
