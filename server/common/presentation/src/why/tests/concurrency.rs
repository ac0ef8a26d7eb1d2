//! The sentences about the slots of concurrency limits.

use tollgate_proto::v1::{BlockedRequests, Blocker, CallTimes};

use super::*;

fn concurrency_with_slots(slots: u32) -> Kind {
    Kind::Concurrency(Concurrency { slots, ..Concurrency::default() })
}

#[test]
fn a_full_concurrency_limit_names_the_holders_of_its_slots() {
    let slot = |consumer: &str, permit: &str, held_for| HeldSlot {
        limit: "calls".into(),
        consumer: consumer.into(),
        permit_id: permit.into(),
        held_for,
        lease_left: secs(40),
        ..HeldSlot::default()
    };
    let full = modified_usage(|usage| {
        let counter = CounterFigures { amount: 3, used: 3, ..CounterFigures::default() };
        add_limit(usage, "calls", concurrency_with_slots(3), counter);
        usage.held = vec![
            slot("crm", "1-1", secs(90)),
            slot("import", "1-2", secs(720)),
            slot("import", "1-3", secs(80)),
        ];
        usage.waiting = 2;
        usage.consumers = vec![ConsumerFigures { oldest_wait: secs(70), ..ConsumerFigures::default() }];
    });
    assert_explains(
        &full,
        State::Stopped,
        &[
            "Nothing is granted, because all 3 slots of `calls` are held: 2 by `import` and 1 by `crm`. The oldest is held for \
             12m by `import` (its lease ends in 40s unless it is renewed); if that worker is gone, `tollgate release 1-2 \
             --outcome unknown` frees it.",
            "2 requests wait for a permit, the first of them for 1m 10s.",
        ],
    );

    // A slot that was taken a second ago shows that slots are still being released.
    let mut with_young_slot = full;
    with_young_slot.held[0].held_for = secs(1);
    assert_eq!(explain(&with_young_slot).state, State::Limited);
    assert!(explain(&with_young_slot).sentences[0].starts_with("New calls must wait, because all 3 slots"));
}

#[test]
fn full_slots_are_not_called_full_speed_if_all_their_calls_are_overdue() {
    let opening = |held_for| {
        let usage = modified_usage(|usage| {
            let counter = CounterFigures { amount: 1, used: 1, ..CounterFigures::default() };
            add_limit(usage, "calls", concurrency_with_slots(1), counter);
            usage.held = vec![HeldSlot { limit: "calls".into(), held_for, ..HeldSlot::default() }];
            usage.times =
                Some(CallTimes { mean_wait: secs(0), longest_call: secs(2), ..CallTimes::default() });
        });
        explain(&usage).sentences.remove(0)
    };
    assert!(opening(secs(3)).starts_with("Calls run at full speed"));
    assert!(opening(secs(8)).starts_with("New calls must wait"));
}

#[test]
fn full_slots_are_not_called_full_speed_while_callers_are_denied() {
    let mut usage = modified_usage(|usage| {
        let counter = CounterFigures { amount: 1, used: 1, ..CounterFigures::default() };
        add_limit(usage, "lock", concurrency_with_slots(1), counter);
        usage.resource.as_mut().unwrap().limits[1].operations = vec!["export".into()];
        usage.held = vec![HeldSlot { limit: "lock".into(), held_for: secs(1), ..HeldSlot::default() }];
    });
    let says = |usage: &GetResourceUsageResponse, words| explain(usage).sentences[0].starts_with(words);
    assert!(says(&usage, "Calls run at full speed"));

    // Calls of other operations do not ask for the lock.
    let blocker = Blocker::Limit.into();
    usage.blocked = vec![BlockedRequests { blocker, limit: "daily".into(), denied: 3, ..Default::default() }];
    assert!(says(&usage, "Calls run at full speed"));

    usage.blocked[0].limit = "lock".into();
    assert!(says(&usage, "New calls must wait"));

    // The denials may all be those of a backlog.
    usage.deferred_calls = 500;
    assert!(says(&usage, "Calls run at full speed"));

    usage.blocked[0].turned_away = true;
    assert!(says(&usage, "New calls must wait"));
}

#[test]
fn the_explanation_does_not_suggest_releasing_slots_of_unanswered_calls() {
    let slot = |permit: &str, held_for, free_in| HeldSlot {
        limit: "calls".into(),
        consumer: "crm".into(),
        permit_id: permit.into(),
        held_for,
        lease_left: secs(40),
        free_in,
        ..HeldSlot::default()
    };
    let mut usage = modified_usage(|usage| {
        let counter = CounterFigures { amount: 3, used: 3, ..CounterFigures::default() };
        add_limit(usage, "calls", concurrency_with_slots(3), counter);

        // The first two calls got no response, so their slots have a time at which they become free.
        usage.held = vec![
            slot("1-1", secs(900), secs(7)),
            slot("1-2", secs(720), secs(3)),
            slot("1-3", secs(80), None),
        ];
    });
    assert_explains(
        &usage,
        State::Limited,
        &[
            "New calls must wait, because all 3 slots of `calls` are held: 3 by `crm`. 2 calls got no response, and the vendor \
           may still be working on them: their slots are free in 3s to 7s. The oldest other slot is held for 1m 20s by `crm` \
           (its lease ends in 40s unless it is renewed); if that worker is gone, `tollgate release 1-3 \
           --outcome unknown` frees it.",
            "Calls that were given up hold 2 slots of `calls`. If you know that the vendor has finished them, run \
           `tollgate resource reset hubspot/acme --limit calls`.",
        ],
    );

    // Now the only running call has also ended without a response.
    usage.held[2].free_in = secs(9);
    assert!(!explain(&usage).sentences[0].contains("release"));
}

#[test]
fn new_calls_learn_how_long_they_wait_for_slots_of_calls_that_were_given_up() {
    let slot = |free_in, lease_expired| HeldSlot {
        limit: "calls".into(),
        permit_id: "1-1".into(),
        lease_left: secs(0),
        free_in: secs(free_in),
        lease_expired,
        ..HeldSlot::default()
    };
    for (held, opening, cause) in [
        (
            vec![slot(7, false)],
            "New calls must wait 7s, because",
            "still be working on it: its slot is free in 7s.",
        ),
        (
            vec![slot(120, true)],
            "New calls must wait 2m, because",
            "without a release: its slot is free in 2m.",
        ),
        // The limit has been lowered to one slot.
        (
            vec![slot(9, true), slot(4, true)],
            "New calls must wait 9s, because",
            "slots are free in 4s to 9s.",
        ),
    ] {
        let usage = modified_usage(|usage| {
            let used = held.len() as u64;
            let counter =
                CounterFigures { amount: 1, used, available: 1 - used as i64, ..Default::default() };
            add_limit(usage, "calls", concurrency_with_slots(1), counter);
            usage.held = held.clone();
        });

        let Explanation { sentences, leading, .. } = explain(&usage);

        assert!(sentences[0].starts_with(opening) && sentences[0].ends_with(cause), "{sentences:?}");
        assert!(
            sentences[leading - 1].contains("resource reset hubspot/acme --limit calls"),
            "{sentences:?}"
        );
        assert!(!sentences.concat().contains("tollgate release"), "{sentences:?}");
    }
}

#[test]
fn the_status_describes_a_concurrency_limit_lowered_after_vendor_refusals_as_an_estimate() {
    let mut usage = modified_usage(|usage| {
        let refusals = Some(Refusals { refused: 4, calls: 7, ago: secs(3) });
        let counter =
            CounterFigures { amount: 5, used: 2, available: 3, refusals, ..CounterFigures::default() };
        add_limit(usage, "calls", concurrency_with_slots(10), counter);
    });
    assert_explains(
        &usage,
        State::Limited,
        &[
            "The vendor refused 4 of 7 calls 3s ago, so only 5 of the 10 defined slots of `calls` are used. That is an estimate of \
             the vendor's limit, and more slots are tried while calls succeed.",
        ],
    );

    // If the vendor itself states a limit of 5, the slots do not count as lowered by refusals.
    let stated =
        TightenedLimit { limit: "calls".into(), amount: 5, defined: 10, ..TightenedLimit::default() };
    usage.resource.as_mut().unwrap().tightened.push(stated);
    assert_eq!(lowered_slots(&usage).count(), 0);
}
