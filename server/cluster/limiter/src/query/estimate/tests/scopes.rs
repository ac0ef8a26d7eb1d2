//! Tests estimates for work that is spread over several API keys, resources, operations or subjects.

use super::*;

#[test]
fn an_estimate_spreads_calls_over_all_api_keys_unless_a_key_is_specified() {
    let resource =
        resource_with_keys(vec![limit(LIMIT_NAME, fixed_window(100, seconds(10)))], &["a", "b", "c", "d"]);
    let stamp = Stamp::default();
    let limiter = limiter_with(stamp, [resource]);

    // Four keys allow 400 calls per window, so the work needs 10 windows. With one key it needs 40.
    assert_eq!(estimate(&limiter, stamp, vec![calls(4000)]).duration, Some(seconds(90)));
    let pinned = WorkStep { key: Label::new("b").unwrap(), ..calls(4000) };
    assert_eq!(estimate(&limiter, stamp, vec![pinned]).duration, Some(seconds(390)));
}

#[test]
fn an_estimate_uses_the_slots_of_all_api_keys_that_are_not_disabled() {
    let stamp = Stamp::default();
    let mut limiter = limiter_with(
        stamp,
        [resource_with_keys(vec![limit(LIMIT_NAME, concurrency_limit(2))], &["a", "b", "c"])],
    );

    // The 60 calls of a second each share 6 slots, and only 4 once a key is disabled.
    assert_eq!(estimate(&limiter, stamp, vec![calls(60)]).duration, Some(seconds(10)));
    let resource = ResourceName::new(RESOURCE_NAME).unwrap();
    let key = Label::new("a").unwrap();
    let disable_key = SetKeyState { resource, key: key.clone(), state: KeyState::Disabled };
    apply(&mut limiter, stamp, Command::SetKeyState(disable_key));
    assert_eq!(estimate(&limiter, stamp, vec![calls(60)]).duration, Some(seconds(15)));

    // Calls that require the disabled key can never run.
    let step = estimate(&limiter, stamp, vec![WorkStep { key, ..calls(60) }]).steps.remove(0);
    assert_eq!(step.duration, None);
    assert_eq!(step.first_call_after, None);
    assert!(step.impossible.is_some());
}

#[test]
fn steps_on_different_resources_run_in_parallel() {
    let stamp = Stamp::default();
    let other = "clearbit/acme";
    let limiter = limiter_with(
        stamp,
        [
            resource(RESOURCE_NAME, vec![limit("fast", token_bucket(100, 100, seconds(1)))]),
            resource(other, vec![limit("slow", token_bucket(10, 10, seconds(1)))]),
        ],
    );
    let slow = WorkStep { resource: ResourceName::new(other).unwrap(), ..calls(1010) };
    let estimated = estimate(&limiter, stamp, vec![calls(1100), slow]);
    assert_eq!(estimated.duration, Some(seconds(100)));
    assert_eq!(estimated.binding_step, 1);
    assert_eq!(estimated.steps[0].duration, Some(seconds(10)));
}

#[test]
fn a_limit_on_one_operation_does_not_delay_other_steps() {
    let stamp = Stamp::default();
    let search = Label::new("search").unwrap();
    let search_limit =
        Limit { operations: vec![search.clone()], ..limit("search", token_bucket(1, 1, seconds(1))) };
    let limiter = limiter_with(
        stamp,
        [resource(RESOURCE_NAME, vec![limit("all", token_bucket(10, 10, seconds(1))), search_limit])],
    );
    let searches = WorkStep { operation: search, ..calls(101) };
    let estimated = estimate(&limiter, stamp, vec![searches, calls(900)]);
    assert_eq!(estimated.steps[0].duration, Some(seconds(100)));
    assert_eq!(bottleneck(&estimated.steps[0]), "search");

    // The shared limit allows 10 calls a second, and one of them is a search.
    let others = estimated.steps[1].duration.unwrap();
    assert!((seconds(98)..=seconds(100)).contains(&others), "{others}");
    assert_eq!(estimated.binding_step, 0);
}

#[test]
fn a_per_subject_limit_is_multiplied_by_the_number_of_subjects() {
    let stamp = Stamp::default();
    let limiter_with_mailbox_limit = |kind| {
        let per_mailbox = Limit { scope: Scope::Subject, ..limit("mailbox", kind) };
        let resource =
            resource(RESOURCE_NAME, vec![per_mailbox, limit("all", fixed_window(1_000_000, seconds(1)))]);
        limiter_with(stamp, [resource])
    };
    let estimate_for = |kind: LimitKind, subjects: u64, step: WorkStep| {
        let work = Work { subjects, ..work(vec![step]) };
        limiter_with_mailbox_limit(kind).at(stamp).estimate(&work, &[]).unwrap().steps.remove(0)
    };
    let minute = || fixed_window(6_000, seconds(60));

    // At this cost, each mailbox allows 100 calls a minute.
    let mailbox_reads = || WorkStep { cost: 60, ..calls(300) };
    assert_eq!(bottleneck(&estimate_for(minute(), 1, mailbox_reads())), "mailbox");

    // A number of 0 mailboxes counts as 1.
    for (mailboxes, expected_secs) in [(1, 120), (0, 120), (2, 60), (3, 0), (1_000_000_000, 0)] {
        let duration = estimate_for(minute(), mailboxes, mailbox_reads()).duration;
        assert_eq!(duration, Some(seconds(expected_secs)), "with {mailboxes} mailboxes");
    }

    // Each mailbox has 4 slots, and each of the 40 calls takes a second.
    let one_mailbox = estimate_for(concurrency_limit(4), 1, calls(40));
    assert_eq!(one_mailbox.duration, Some(seconds(10)));
    assert_eq!(bottleneck(&one_mailbox), "mailbox");
    let five_mailboxes = estimate_for(concurrency_limit(4), 5, calls(40));
    assert_eq!(five_mailboxes.duration, Some(seconds(2)));

    // The estimate assumes unused mailboxes, even if another mailbox is exhausted.
    let mut limiter = limiter_with_mailbox_limit(minute());
    let used = estimate::single_request(&mailbox_reads(), &Label::default(), Label::new("any").unwrap());
    apply(&mut limiter, stamp, Command::from(Acquire { cost: 6_000, ..used }));
    let estimated = estimate(&limiter, stamp, vec![mailbox_reads()]);
    assert_eq!(estimated.steps[0].first_call_after, Some(Nanos::ZERO));
    assert_eq!(estimated.duration, Some(seconds(120)));
}
