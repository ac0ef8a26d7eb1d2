//! A request's way through the stages.

use super::*;

#[test]
fn a_request_with_room_is_granted_only_when_its_batch_is_applied() {
    let mut leader = Leader::new();
    let number = leader.submit(request("a"));
    assert_eq!(leader.propose().len(), 1);
    assert!(leader.ending(number).is_none());

    leader.commit();
    assert!(!leader.grant(number).replayed);
}

#[test]
fn a_request_that_may_not_wait_is_denied_without_a_batch() {
    let (mut leader, _) = Leader::with_taken_slot();
    let number = leader.submit(request("a"));
    assert_eq!(leader.propose(), []);
    assert_eq!(leader.denial(number).reason, DenialReason::LimitExhausted);
}

#[test]
fn a_waiting_request_gets_a_slot_in_the_batch_that_frees_it_and_is_not_overtaken() {
    let (mut leader, permit) = Leader::with_taken_slot();
    let first = leader.submit(waiting("first"));
    leader.round();
    leader.pass(Nanos::from_secs(3));

    leader.submit(submission(release(permit)));
    let newcomer = leader.submit(waiting("newcomer"));
    assert_eq!(leader.propose().len(), 2);
    leader.commit();
    leader.grant(first);
    assert_eq!(leader.exits[&first].waited, Nanos::from_secs(3));
    assert!(leader.ending(newcomer).is_none());
}

#[test]
fn a_request_that_loses_its_room_to_an_earlier_batch_goes_to_wait() {
    let mut leader = Leader::new();
    let winner = leader.submit(waiting("winner"));
    leader.propose();
    let loser = leader.submit(waiting("loser"));
    assert_eq!(leader.propose().len(), 1, "the applied state still has room");
    leader.commit();
    assert_eq!(leader.scheduler.queue().count(&resource_name()), 1);

    leader.run(release(leader.grant(winner).permit));
    leader.grant(loser);
}

#[test]
fn a_retry_is_held_until_its_earlier_attempt_is_applied() {
    let mut leader = Leader::new();
    let first_attempt = leader.submit(waiting("a"));
    leader.propose();
    let second_attempt = leader.submit(retry(waiting("a")));
    assert_eq!(leader.propose(), []);

    leader.commit();
    leader.round();
    assert!(leader.grant(second_attempt).replayed);
    assert_eq!(leader.grant(second_attempt).permit, leader.grant(first_attempt).permit);
}

#[test]
fn a_silent_workers_request_gets_no_slot_until_its_next_heartbeat() {
    let (mut leader, permit) = Leader::with_taken_slot();
    let number = leader.submit(of_worker("a"));
    leader.round();
    leader.pass(session::PAUSE_AFTER);
    leader.run(release(permit));
    assert_eq!(leader.propose(), []);

    leader.heartbeat();
    leader.round();
    leader.grant(number);
    assert!(leader.scheduler.requests.is_clear());
}

#[test]
fn a_silent_workers_permit_is_marked_in_the_log() {
    let mut leader = Leader::new();
    leader.pass(MINUTE);
    let number = leader.submit(of_worker("a"));
    leader.round();
    leader.pass(session::PAUSE_AFTER);
    assert_eq!(leader.propose(), []);

    leader.pass(session::FREE_AFTER);
    assert_eq!(
        leader.propose(),
        [Command::MarkSilent { permit: leader.grant(number).permit, is_unused: false }]
    );
}

#[test]
fn a_dropped_batch_keeps_its_waiting_requests_and_the_order_of_the_leaders_commands() {
    let mut leader = Leader::new();
    let mark_silent = Command::MarkSilent { permit: PermitId(1), is_unused: false };
    let mark_alive = Command::MarkAlive(PermitId(1));
    leader.scheduler.submit_own(mark_silent.clone());
    let impatient = leader.submit(request("impatient"));
    let patient = leader.submit(waiting("patient"));
    let batch = leader.next_batch();
    leader.scheduler.submit_own(mark_alive.clone());
    leader.scheduler.dropped(batch, leader.node.context());

    assert_eq!(leader.propose()[..2], [mark_silent, mark_alive]);
    leader.commit();
    assert_eq!(*leader.refusal(impatient), Refusal::Overloaded);
    leader.grant(patient);
}

#[test]
fn a_job_in_line_returns_later_if_calls_take_longer() {
    let time_to_return = |call_seconds| {
        let (mut leader, permit) = Leader::with_taken_slot();
        leader.pass(Nanos::from_secs(call_seconds));
        leader.run(release(permit));
        leader.submit(request("next holder"));
        leader.round();

        let [_, second_job] = [1, 2].map(|id| {
            let wait = Wait { job: Some(JobId(id)), ..Wait::new(Nanos::ZERO, Nanos::ZERO) };
            leader.submit(Submission { wait: Some(wait), ..request(&id.to_string()) })
        });
        leader.round();
        leader.denial(second_job).retry_after.unwrap()
    };
    assert!(time_to_return(10) < time_to_return(20));
}

#[test]
fn a_request_for_a_missing_instance_is_proposed_and_goes_to_wait_if_the_log_denies_it() {
    let name = ResourceName::or_template("crm/*").unwrap();
    let template = Resource { name, instances: Some(Default::default()), ..resource() };
    let mut leader = Leader::with_resource(template);
    let instance = ResourceName::new("crm/acme").unwrap();
    let [first, second] = [(); 2].map(|()| {
        leader.submit(Submission { command: Acquire::new(instance.clone()).into(), ..waiting("a") })
    });
    assert_eq!(leader.propose().len(), 2);

    leader.commit();
    leader.grant(first);
    assert!(leader.ending(second).is_none());
    assert_eq!(leader.scheduler.queue().count(&instance), 1);
}

#[test]
fn a_new_leader_waits_for_resent_requests_and_serves_the_oldest_first() {
    let (mut leader, permit) = Leader::with_taken_slot();
    leader.scheduler.begin_grace_period(leader.node.now.monotonic);
    let resent =
        |id, seconds| Submission { wait: Some(Wait::new(MINUTE, Nanos::from_secs(seconds))), ..waiting(id) };
    leader.submit(resent("newer", 1));
    leader.round();
    leader.run(release(permit));
    let older = leader.submit(resent("older", 2));
    assert_eq!(leader.propose(), []);

    leader.pass(Nanos::from_secs(1));
    leader.round();
    leader.grant(older);
}

#[test]
fn grants_that_a_small_bucket_allowed_between_two_rounds_are_backdated() {
    let interval = Nanos::from_millis(10);
    let bucket =
        LimitKind::TokenBucket(TokenBucket { capacity: 1, refill_amount: 1, refill_period: interval });
    let limit = Limit::new(LimitName::new("bucket").unwrap(), bucket);
    let mut leader = Leader::with_resource(Resource::new(resource_name(), vec![limit]));
    for id in 0..10 {
        leader.submit(waiting(&id.to_string()));
    }
    leader.round();
    leader.round();

    let began = leader.node.now;
    leader.node.now = began.after(Nanos::from_millis(35));
    leader.scheduler.set_time(leader.node.now);
    let batches = leader.scheduler.backdated_batches(leader.node.context());
    let times = batches.iter().map(|batch| batch.time().stamp.cluster.since(began.stamp.cluster));
    assert_eq!(Vec::from_iter(times), [10, 20, 30].map(Nanos::from_millis));
}
