//! Tests that the usage history counts every call in bounded memory. At most 144 resources, and 12 consumers
//! of each, are counted separately. The rest are summed as "others".

#![allow(clippy::unwrap_used, reason = "a failed setup should fail the test")]

mod audit;
mod newcomers;
mod tally;

use std::convert::identity;

use proptest::{collection::vec, prelude::*};
use tollgate_history::{History, HistoryView, Period, QueueLength, ResourceView};
use tollgate_limiter::*;

const PERIODS: [Period; 3] = [Period::Hour, Period::Day, Period::Week];

fn sum(counts: &[u64]) -> u64 {
    counts.iter().sum()
}

fn at_second(seconds: u64) -> ClusterTime {
    ClusterTime::default() + Nanos::from_secs(seconds)
}

const CALL_COST: u64 = 3;

fn granted_call(resource: &str, consumer: &str, at: ClusterTime) -> CallChange {
    CallChange {
        resource: ResourceName::new(resource).unwrap(),
        consumer: Label::new(consumer).unwrap(),
        endpoint: Label::default(),
        permit: None,
        call_id: None,
        granted_at: at,
        calls: 1,
        cost: CALL_COST as i64,
        failure: None,
        result: None,
        given_up: None,
    }
}

/// Records each call under the name of its own resource, and not under a template.
fn record_calls(history: &mut History, now: ClusterTime, calls: &[CallChange]) {
    history.record_calls(now, LogVersion::LATEST, calls, identity);
}

fn unfiltered_view(history: &History, period: Period, now: ClusterTime) -> HistoryView {
    history.view(None, &[], period, Stamp { cluster: now, wall: WallTime(0) })
}

/// The number of calls of a resource, which must have its own counts.
fn call_count(view: &HistoryView, name: &str) -> u64 {
    let name = Some(ResourceName::new(name).unwrap());
    sum(&view.resources.iter().find(|counts| counts.resource == name).unwrap().calls)
}

fn total_cost(resource: &ResourceView) -> u64 {
    let named: u64 = resource.consumers.iter().map(|consumer| sum(&consumer.cost)).sum();
    named + sum(&resource.other_consumers)
}

proptest! {
    /// Each count equals the number of calls in its time bucket, however much later the history is read.
    #[test]
    fn the_count_of_each_time_bucket_equals_the_calls_granted_in_it(
        gaps in vec((0u64..20_000, 0u64..3_000), 1..120),
        read_delay in 0u64..700_000,
    ) {
        let mut history = History::default();
        let mut granted_at = Vec::new();
        let mut now = 0;
        for (gap, ago) in gaps {
            now += gap;
            // A correction concerns a call that was granted some time ago.
            granted_at.push(now.saturating_sub(ago));
            record_calls(&mut history, at_second(now), &[granted_call("vendor", "", at_second(now.saturating_sub(ago)))]);
        }

        now += read_delay;
        for period in PERIODS {
            let last = period.step_at(at_second(now));
            let expected = (0..period.points()).rev().map(|ago| {
                let is_in_bucket = |granted_at: &&u64| last.checked_sub(ago) == Some(period.step_at(at_second(**granted_at)));
                granted_at.iter().filter(is_in_bucket).count() as u64
            });
            let expected: Vec<_> = expected.collect();
            let view = unfiltered_view(&history, period, at_second(now));
            let counts = view.resources.first().map_or(vec![0; expected.len()], |counts| counts.calls.clone());
            prop_assert_eq!(counts, expected, "{:?}", period);
        }
    }
}

#[test]
fn evicting_rarely_used_resources_from_the_history_does_not_change_its_totals() {
    let mut history = History::default();
    let mut now = at_second(1_000);
    for round in 0..1_000 {
        now = now + Nanos::from_secs(30);
        let names = [format!("once/{round}"), "busy/a".to_owned(), "busy/b".to_owned()];
        for name in &names {
            record_calls(&mut history, now, &[granted_call(name, &format!("consumer {}", round % 50), now)]);
        }
    }

    let view = unfiltered_view(&history, Period::Day, now);
    assert!(view.resources.len() <= 144);
    assert_eq!(call_count(&view, "busy/a"), 1_000);
    assert_eq!(call_count(&view, "busy/b"), 1_000);
    assert_eq!(call_count(&view, "once/999"), 1);

    let all_counts: Vec<_> = view.resources.iter().chain(&view.others).collect();
    assert_eq!(all_counts.iter().map(|counts| sum(&counts.calls)).sum::<u64>(), 3_000);
    assert_eq!(all_counts.iter().copied().map(total_cost).sum::<u64>(), 3_000 * CALL_COST);
    assert!(all_counts.iter().all(|counts| counts.consumers.len() <= 12));
}

#[test]
fn under_rules_10_a_flood_of_new_names_evicts_a_quarter_of_the_resources() {
    let mut history = History::default();
    let now = at_second(1_000);
    for number in 0..1_000 {
        let name = format!("vendor/{number:03}");
        let consumer = format!("{}", number % 2);
        history.record_calls(now, LogVersion(10), &[granted_call(&name, &consumer, now)], identity);
    }

    let view = unfiltered_view(&history, Period::Hour, now);
    let is_among_first_128 =
        |counts: &&ResourceView| counts.resource.as_ref().is_some_and(|name| name.as_str() < "vendor/128");

    // The table holds 128 resources. One eviction has replaced 32 of the first 128, which leaves 96.
    assert_eq!(view.resources.len(), 128);
    assert_eq!(view.resources.iter().filter(is_among_first_128).count(), 96);
    let others = view.others.unwrap();
    assert_eq!(sum(&others.calls), 1_000 - 128);
    let consumers = others.consumers.iter().map(|used| (used.consumer.as_str(), sum(&used.cost)));

    // The other 872 calls are split evenly between the two consumers.
    assert_eq!(consumers.collect::<Vec<_>>(), [("0", 436 * CALL_COST), ("1", 436 * CALL_COST)]);
}

#[test]
fn queue_lengths_of_resources_without_a_place_are_summed_into_one_history_series() {
    let now = at_second(1_000);
    let queue = |number| QueueLength {
        resource: ResourceName::new(&format!("vendor/{number}")).unwrap(),
        waiting: 2,
    };
    let queues: Vec<_> = (0..200).map(queue).collect();

    // The second sample has fewer queues, and must not lower the maximum.
    for (version, places) in [(LogVersion(10), 128), (LogVersion::LATEST, 144)] {
        let mut history = History::default();
        for recorded in [&queues[..], &queues[..150]] {
            history.record_queues(now, version, recorded);
            let view = unfiltered_view(&history, Period::Hour, now);
            assert_eq!(view.resources.len(), places);
            assert!(view.resources.iter().all(|counts| counts.waiting.last() == Some(&2)));
            assert_eq!(view.others.unwrap().waiting.last(), Some(&(2 * (200 - places as u64))));
        }
    }
}

#[test]
fn a_usage_correction_for_an_untracked_consumer_does_not_evict_a_tracked_consumer() {
    let mut history = History::default();
    let now = at_second(1_000);
    let mut record = |change| record_calls(&mut history, now, &[change]);
    record(granted_call("vendor", "rare", now));

    // Twelve busy consumers make 48 calls, which evicts `rare`.
    for number in 0..24 {
        (0..2).for_each(|_| record(granted_call("vendor", &format!("busy {}", number % 12), now)));
    }

    // Correct the call of an evicted consumer, and report a failure of an unknown consumer.
    record(CallChange { calls: -1, cost: -(CALL_COST as i64), ..granted_call("vendor", "rare", now) });
    let failure = Some(CallOutcome::Throttled);
    record(CallChange { calls: 0, cost: 0, failure, ..granted_call("vendor", "unheard of", now) });

    let counts = &unfiltered_view(&history, Period::Hour, now).resources[0];
    assert_eq!(sum(&counts.calls), 48);
    assert_eq!(sum(&counts.throttled), 1);
    assert_eq!(total_cost(counts), 48 * CALL_COST);
    assert_eq!(counts.consumers.len(), 12, "a consumer was evicted");
}

#[test]
fn the_history_omits_resources_that_the_reader_may_not_access() {
    let mut history = History::default();
    let mut now = at_second(1_000);
    for number in 0..200 {
        record_calls(&mut history, now, &[granted_call(&format!("acme/{number}"), "", now)]);
    }
    now = at_second(2_000);
    record_calls(&mut history, now, &[granted_call("globex/crm", "", now)]);
    let stamp = Stamp { cluster: now, wall: WallTime(0) };
    let view = history.view(None, &[ResourcePattern::new("globex/**").unwrap()], Period::Hour, stamp);
    assert_eq!(view.resources.len(), 1);
    assert_eq!(view.others, None);
    assert!(unfiltered_view(&history, Period::Hour, now).others.is_some());
}

#[test]
fn calls_that_were_given_up_change_the_history_only_from_log_version_12() {
    let now = at_second(1_000);
    let given_up =
        |how| CallChange { calls: 0, cost: 0, given_up: Some(how), ..granted_call("crm", "", now) };
    let changes = [GivenUp::Unanswered, GivenUp::LeaseExpired, GivenUp::Unanswered].map(given_up);
    let mut history = History::default();

    history.record_calls(now, LogVersion(11), &changes, identity);
    assert_eq!(minicbor::to_vec(&history).unwrap(), minicbor::to_vec(History::default()).unwrap());

    record_calls(&mut history, now, &changes);
    let decoded: History = minicbor::decode(&minicbor::to_vec(&history).unwrap()).unwrap();
    for period in PERIODS {
        let crm = &unfiltered_view(&decoded, period, now).resources[0];
        assert_eq!((sum(&crm.calls), sum(&crm.unanswered), sum(&crm.expired_leases)), (0, 2, 1));
    }
}

#[test]
fn a_narrowed_view_has_the_steps_that_overlap_its_span() {
    let mut history = History::default();
    for (resource, consumer, second) in [
        ("crm", "early", 7_229),
        ("crm", "nightly", 7_230),
        ("crm", "nightly", 7_289),
        ("mail", "late", 7_290),
    ] {
        record_calls(&mut history, at_second(second), &[granted_call(resource, consumer, at_second(second))]);
    }
    let wall = |second: i64| WallTime(second * 1_000_000_000);
    let hour = history.view(None, &[], Period::Hour, Stamp { cluster: at_second(7_400), wall: wall(7_400) });

    for span in [wall(7_230)..wall(7_290), wall(7_259)..wall(7_261)] {
        let view = hour.clone().narrowed_to(span);
        assert_eq!((view.begins_at, view.ends_at(), view.steps), (wall(7_230), wall(7_290), 2));
        let [crm] = &view.resources[..] else { panic!("{view:?}") };
        assert_eq!(crm.calls, [1, 1]);
        assert_eq!(Vec::from_iter(crm.consumers.iter().map(|used| used.consumer.as_str())), ["nightly"]);
    }

    // A span is cut to the time that the view has.
    assert_eq!(hour.ends_at(), wall(7_400));
    assert_eq!(hour.clone().narrowed_to(WallTime(i64::MIN)..WallTime(i64::MAX)), hour);
}

#[test]
fn the_history_survives_encoding_and_decoding() {
    let mut history = History::default();
    let now = at_second(1_000_000);
    for number in 0..500 {
        record_calls(&mut history, now, &[granted_call(&format!("vendor/{}", number % 150), "sync", now)]);
    }
    let decoded: History = minicbor::decode(&minicbor::to_vec(&history).unwrap()).unwrap();
    for period in PERIODS {
        assert_eq!(unfiltered_view(&decoded, period, now), unfiltered_view(&history, period, now));
    }

    // A node that has installed a snapshot must give places to the same names as the others.
    let mut copies = [history, decoded];
    for history in &mut copies {
        for number in 0..500 {
            record_calls(
                history,
                now,
                &[granted_call(&format!("vendor/{}", 140 + number % 20), "sync", now)],
            );
        }
    }
    assert_eq!(minicbor::to_vec(&copies[0]).unwrap(), minicbor::to_vec(&copies[1]).unwrap());
}

#[test]
fn a_templates_history_is_visible_only_with_access_to_all_its_instances() {
    let mut history = History::default();
    let now = at_second(1_000);
    let template = ResourceName::or_template("hubspot/*").unwrap();
    let failed = |number| CallChange {
        failure: Some(CallOutcome::Timeout),
        ..granted_call(&format!("hubspot/{number}"), "", now)
    };
    let changes: Vec<_> = (0..500).map(failed).collect();
    history.record_calls(now, LogVersion::LATEST, &changes, |_| &template);
    let calls = |pattern| {
        let within = [ResourcePattern::new(pattern).unwrap()];
        let view = history.view(None, &within, Period::Hour, Stamp { cluster: now, wall: WallTime(0) });
        view.resources.iter().map(|counts| sum(&counts.calls)).collect::<Vec<_>>()
    };
    assert_eq!(calls("hubspot/**"), [500]);

    // As a pattern, `*` matches one segment, but the names of instances may have more.
    assert!(calls("hubspot/*").is_empty());
    assert!(calls("hubspot/7").is_empty());
}
