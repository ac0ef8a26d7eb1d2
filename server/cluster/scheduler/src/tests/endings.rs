//! Each request ends exactly once, and leaves nothing behind.

use super::*;

/// Returns a leader with one request in each stage: queued, held, waiting, parked and proposed.
fn leader_with_every_stage() -> (Leader, [CallNumber; 5]) {
    let (mut leader, permit) = Leader::with_taken_slot();
    let parked = leader.submit(of_worker("parked"));
    let proposed = leader.submit(waiting("proposed"));
    let in_queue = leader.submit(waiting("waiting"));
    leader.round();
    leader.pass(session::PAUSE_AFTER);
    leader.submit(submission(release(permit)));
    let held = leader.submit(retry(waiting("held")));
    leader.propose();
    let queued = leader.submit(waiting("queued"));
    (leader, [queued, held, in_queue, parked, proposed])
}

#[test]
fn after_a_step_down_only_a_proposed_request_has_an_unknown_outcome() {
    let (mut leader, [not_proposed @ .., proposed]) = leader_with_every_stage();
    leader.step_down();
    for number in not_proposed {
        assert_eq!(*leader.refusal(number), Refusal::NotLeader);
    }
    assert_eq!(*leader.refusal(proposed), Refusal::OutcomeUnknown);
}

#[test]
fn a_cancelled_request_gets_no_reply_unless_its_permit_must_be_given_back() {
    let (mut leader, numbers) = leader_with_every_stage();
    let [queued, held, in_queue, parked, proposed] = numbers;
    numbers.into_iter().for_each(|number| leader.cancel(number));
    assert!(matches!(leader.ending(in_queue), Some(Ending::Cancelled { was_waiting: true })));

    leader.commit();
    assert_eq!(leader.propose(), []);
    leader.pass(Nanos::from_secs(1));
    for number in [queued, held, parked] {
        assert!(matches!(leader.ending(number), Some(Ending::Cancelled { was_waiting: false })));
    }
    leader.grant(proposed);
    assert!(leader.scheduler.requests.is_clear());
}

#[test]
fn a_request_is_denied_when_its_time_is_up_whether_it_waits_or_is_parked() {
    let (mut leader, _) = Leader::with_taken_slot();
    let numbers = [leader.submit(waiting("waiting")), leader.submit(of_worker("parked"))];
    leader.round();
    leader.pass(MINUTE);
    leader.scheduler.time_out_waiters(leader.node.context());
    leader.collect_exits();

    for number in numbers {
        leader.denial(number);
        assert_eq!(leader.exits[&number].waited, MINUTE);
    }
    assert!(leader.scheduler.requests.is_clear());
}

#[test]
fn the_next_long_poll_ends_the_previous_one_and_keeps_its_place() {
    let (mut leader, permit) = Leader::with_taken_slot();
    let wait = Wait { long_poll: Some(Nanos::from_secs(10)), ..Wait::new(MINUTE, Nanos::ZERO) };
    let poll = || Submission { wait: Some(wait), ..request("polling") };
    let first_poll = leader.submit(poll());
    leader.submit(waiting("behind"));
    leader.round();
    leader.pass(Nanos::from_secs(10));
    let second_poll = leader.submit(retry(poll()));
    leader.round();
    assert!(matches!(leader.ending(first_poll), Some(Ending::NextPollArrived)));

    leader.run(release(permit));
    leader.grant(second_poll);
}

#[test]
fn a_request_is_refused_if_the_waiting_queue_is_full() {
    let mut resource = resource();
    resource.queueing.max_waiters = 1;
    resource.queueing.max_waiters_per_consumer = 1;
    let mut leader = Leader::with_resource(resource);
    leader.submit(request("holder"));
    leader.round();
    leader.submit(waiting("first"));
    let second = leader.submit(waiting("second"));
    leader.round();

    let Refusal::QueueFull(_, full) = leader.refusal(second) else { panic!("another refusal") };
    assert_eq!(*full, QueueFull { queue: FullQueue::Resource(resource_name()), max: 1 });
}

#[test]
fn a_late_copy_of_a_request_gives_its_permit_back() {
    let mut leader = Leader::new();
    let second_attempt = leader.submit(retry(request("a")));
    leader.round();
    leader.run(release(leader.grant(second_attempt).permit));

    let first_attempt = leader.submit(request("a"));
    leader.round();
    assert_eq!(*leader.refusal(first_attempt), Refusal::LateAttempt);
    assert_eq!(leader.scheduler.undelivered_permits().count(), 1);
}

#[test]
fn a_request_whose_token_has_ended_leaves_the_slot_to_the_next_request() {
    let (mut leader, permit) = Leader::with_taken_slot();
    let without_token = leader.submit(Submission { token: Some(TokenId(7)), ..waiting("first") });
    let next = leader.submit(waiting("next"));
    leader.round();
    leader.run(release(permit));
    leader.round();

    assert_eq!(*leader.refusal(without_token), Refusal::TokenEnded);
    leader.grant(next);
    assert!(leader.scheduler.requests.is_clear());
}

#[test]
fn every_request_ends_once_whatever_the_order_of_events() {
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut leader = Leader::new();
        for _ in 0..100 {
            take_random_step(&mut leader, &mut random);
        }
        leader.commit();
        leader.round();
        leader.pass(MINUTE);
        while leader.scheduler.has_work(leader.node.now.monotonic) {
            leader.round();
        }
        assert_eq!(leader.exits.len() as u64, leader.last_number, "seed {seed}");
        assert!(leader.scheduler.requests.is_clear(), "seed {seed}");
    }
}

fn take_random_step(leader: &mut Leader, random: &mut fastrand::Rng) {
    match random.u8(..12) {
        0..4 => {
            let kind = [request, waiting, of_worker][random.usize(..3)];
            let mut submission = kind(&random.u8(..6).to_string());
            submission.attempt = random.u32(1..=2);
            submission.token = (random.u8(..4) == 0).then_some(TokenId(7));
            if let Some(wait) = &mut submission.wait {
                wait.long_poll = random.bool().then_some(Nanos::from_secs(1));
            }
            leader.submit(submission);
        }
        4 => _ = leader.submit(submission(release(PermitId(random.u64(..6))))),
        5 => leader.cancel(random.u64(..=leader.last_number)),
        6 => leader.heartbeat(),
        7 => leader.pass(Nanos::from_secs(random.u64(..4))),
        8 => leader.drop_batch(),
        9 => leader.commit(),
        _ => _ = leader.propose(),
    }
}
