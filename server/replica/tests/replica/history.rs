//! The history of calls is the same on each node, whoever leads.

use proptest::{collection::vec, prelude::*};
use tollgate_limiter::*;
use tollgate_replica::{
    call::{Call, Query, Reply},
    entry::QueueLength,
    history::{History, HistoryView, Period, QUEUES_RECORDED_EVERY, ResourceView},
    machine::Machine,
};

use crate::{cluster::Cluster, with_seeds, words::*};

fn ended(permit: PermitId, outcome: CallOutcome, cost: Option<u64>) -> Call {
    let amounts = Default::default();
    command(Command::Release(Release { permit, outcome, cost, amounts, answer: None, result: None }))
}

fn made_by(consumer: &str, cost: u64) -> Call {
    with(acquire(""), |acquire| (acquire.consumer, acquire.cost) = (Label::new(consumer).unwrap(), cost))
}

fn view(machine: &Machine) -> HistoryView {
    machine.history().view(None, &[], Period::Hour, machine.limiter().now())
}

fn sum(counts: &[u64]) -> u64 {
    counts.iter().sum()
}

/// Calls, throttled, server errors, the longest queue, and what each consumer used.
fn figures(of: &ResourceView) -> (u64, u64, u64, u64, Vec<(String, u64)>) {
    let consumers = of.consumers.iter().map(|of| (of.consumer.to_string(), sum(&of.cost)));
    let waiting = of.waiting.iter().copied().max().unwrap_or_default();
    (sum(&of.calls), sum(&of.throttled), sum(&of.server_errors), waiting, consumers.collect())
}

#[test]
fn the_history_agrees_with_the_usage_on_each_node_and_outlives_leaders() {
    with_seeds(|seed| {
        let mut cluster = Cluster::found(seed, 3);
        cluster.run_until("the latest rules", |cluster| {
            (1..=3).all(|id| cluster.replica(id).machine().rules() == LogVersion::LATEST)
        });
        let bucket = TokenBucket { capacity: 10, refill_amount: 1, refill_period: Nanos::from_secs(100_000) };
        cluster.ask(command(Command::from(with_limit("daily", LimitKind::TokenBucket(bucket)))));

        granted(&cluster.ask(made_by("sync", 4)));
        let corrected = granted(&cluster.ask(made_by("import", 3))).permit;
        cluster.ask(ended(corrected, CallOutcome::ServerError, Some(2)));
        let unsent = granted(&cluster.ask(made_by("import", 1))).permit;
        cluster.ask(ended(unsent, CallOutcome::NotSent, None));
        let refused = granted(&cluster.ask(made_by("sync", 2))).permit;
        let reported = Report {
            resource: resource(),
            permit: Some(refused),
            outcome: CallOutcome::Throttled,
            key: Label::default(),
            answer: VendorAnswer::default(),
            operation: Label::default(),
            consumer: Label::default(),
            subject: Label::default(),
        };
        cluster.ask(command(Command::from(reported)));
        cluster.ask(ended(refused, CallOutcome::Throttled, None));

        let leader = cluster.elect();
        for id in ["a", "b"] {
            cluster.call(leader, with(waiting(id, 60_000), |acquire| acquire.cost = 5));
        }
        cluster.run(21_000);
        cluster.converge();
        let of_leader = view(cluster.replica(leader).machine());
        let used = vec![("import".to_owned(), 2), ("sync".to_owned(), 6)];
        assert_eq!(figures(&of_leader.resources[0]), (3, 1, 1, 2, used), "seed {seed}");
        let Reply::Usage(Some(usage)) = cluster.ask(usage()) else { panic!("no usage") };
        assert_eq!(usage.limits[0].counters[0].used, 8, "seed {seed}: as the history says");
        for id in 1..=3 {
            let machine = cluster.replica(id).machine();
            assert_eq!(view(machine), of_leader, "seed {seed}: node {id}");
            assert_eq!(
                view(&Machine::decode(&machine.encode()).unwrap()),
                of_leader,
                "seed {seed}: a snapshot"
            );
        }

        cluster.crash(leader, 0);
        let history = Query::History { period: Period::Day, resource: Some(resource()), within: vec![] };
        let Reply::History(after) = cluster.ask(Call::Query(history)) else { panic!("no history") };
        assert_eq!(
            figures(&after.resources[0]),
            figures(&of_leader.resources[0]),
            "seed {seed}: after a failover"
        );
    });
}

#[test]
fn queues_are_told_once_in_a_while_however_many_entries_are_on_their_way() {
    with_seeds(|seed| {
        let mut cluster = Cluster::found(seed, 3);
        cluster.run_until("the latest rules", |cluster| {
            (1..=3).all(|id| cluster.replica(id).machine().rules() == LogVersion::LATEST)
        });
        cluster.ask(create(1));
        let held = granted(&cluster.ask(acquire(""))).permit;
        let leader = cluster.elect();
        cluster.call(leader, waiting("next", 60_000));
        for _ in 0..2 {
            cluster.run(9_800);
            for _ in 0..300 {
                cluster.call(leader, command(Command::Renew(Renew { permit: held, lease: None })));
                cluster.run(1);
            }
        }
        cluster.converge();
        let carried = cluster.carried_after(0);
        let recorded: Vec<_> = carried.iter().filter(|carried| carried.queues > 0).collect();
        let apart = recorded.windows(2).map(|pair| pair[1].stamp.cluster.since(pair[0].stamp.cluster));
        assert!(
            recorded.len() >= 2 && apart.min() >= Some(QUEUES_RECORDED_EVERY),
            "seed {seed}: {recorded:?}"
        );
    });
}

const PERIODS: [Period; 3] = [Period::Hour, Period::Day, Period::Week];

fn after(seconds: u64) -> ClusterTime {
    ClusterTime::default() + Nanos::from_secs(seconds)
}

fn call(resource: &str, consumer: &str, at: ClusterTime) -> CallChange {
    CallChange {
        resource: ResourceName::new(resource).unwrap(),
        consumer: Label::new(consumer).unwrap(),
        granted_at: at,
        calls: 1,
        cost: 3,
        failure: None,
    }
}

fn all(history: &History, period: Period, now: ClusterTime) -> HistoryView {
    history.view(None, &[], period, Stamp { cluster: now, wall: WallTime(0) })
}

proptest! {
    /// Whenever it is read, each count is that of the calls that were made in its step.
    #[test]
    fn a_series_counts_what_a_list_would(gaps in vec((0u64..20_000, 0u64..3_000), 1..120), rest in 0u64..700_000) {
        let (mut history, mut made, mut now) = (History::default(), Vec::new(), 0);
        for (gap, ago) in gaps {
            now += gap;
            // What is corrected was made a while ago.
            made.push(now.saturating_sub(ago));
            history.record_calls(after(now), &[call("vendor", "", after(now.saturating_sub(ago)))]);
        }
        now += rest;
        for period in PERIODS {
            let last = period.step_at(after(now));
            let expected = (0..period.points()).rev().map(|ago| {
                let of_step = |made: &&u64| last.checked_sub(ago) == Some(period.step_at(after(**made)));
                made.iter().filter(of_step).count() as u64
            });
            let expected: Vec<_> = expected.collect();
            let view = all(&history, period, after(now));
            let counts = view.resources.first().map_or(vec![0; expected.len()], |of| of.calls.clone());
            prop_assert_eq!(counts, expected, "{:?}", period);
        }
    }
}

#[test]
fn names_are_bounded_the_busiest_stay_and_nothing_goes_uncounted() {
    let (mut history, mut now) = (History::default(), after(1_000));
    for round in 0..1_000 {
        now = now + Nanos::from_secs(30);
        let names = [format!("once/{round}"), "busy/a".to_owned(), "busy/b".to_owned()];
        for name in &names {
            history.record_calls(now, &[call(name, &format!("consumer {}", round % 50), now)]);
        }
    }
    let view = all(&history, Period::Day, now);
    let named = |name: &str| {
        let found =
            view.resources.iter().find(|of| of.resource.as_ref().is_some_and(|of| of.as_str() == name));
        found.map(|of| sum(&of.calls))
    };
    assert!(view.resources.len() <= 128);
    assert_eq!((named("busy/a"), named("busy/b"), named("once/999")), (Some(1_000), Some(1_000), Some(1)));
    let every: Vec<_> = view.resources.iter().chain(&view.others).collect();
    assert_eq!(every.iter().map(|of| sum(&of.calls)).sum::<u64>(), 3_000);
    let cost = |of: &&ResourceView| {
        of.consumers.iter().map(|of| sum(&of.cost)).sum::<u64>() + sum(&of.other_consumers)
    };
    assert_eq!(every.iter().map(cost).sum::<u64>(), 9_000);
    assert!(every.iter().all(|of| of.consumers.len() <= 8));
}

#[test]
fn a_flood_of_names_pushes_out_a_quarter_at_most() {
    let (mut history, now) = (History::default(), after(1_000));
    for number in 0..1_000 {
        let (name, consumer) = (format!("vendor/{number:03}"), format!("{}", number % 2));
        history.record_calls(now, &[call(&name, &consumer, now)]);
    }
    let view = all(&history, Period::Hour, now);
    let first = |of: &&ResourceView| of.resource.as_ref().is_some_and(|name| name.as_str() < "vendor/128");
    assert_eq!((view.resources.len(), view.resources.iter().filter(first).count()), (128, 96));
    let others = view.others.unwrap();
    assert_eq!(sum(&others.calls), 1_000 - 128);
    let consumers = others.consumers.iter().map(|of| (of.consumer.as_str(), sum(&of.cost)));
    assert_eq!(consumers.collect::<Vec<_>>(), [("0", 3 * 436), ("1", 3 * 436)]);
}

#[test]
fn the_queues_of_the_others_are_added_up() {
    let (mut history, now) = (History::default(), after(1_000));
    let queue = |number| QueueLength {
        resource: ResourceName::new(&format!("vendor/{number}")).unwrap(),
        waiting: 2,
    };
    let queues: Vec<_> = (0..200).map(queue).collect();
    // It may be that fewer wait by the next time.
    for recorded in [&queues[..], &queues[..150]] {
        history.record_queues(now, recorded);
        let view = all(&history, Period::Hour, now);
        assert!(view.resources.iter().all(|of| of.waiting.last() == Some(&2)) && view.resources.len() == 128);
        assert_eq!(view.others.unwrap().waiting.last(), Some(&(2 * (200 - 128))));
    }
}

#[test]
fn corrections_are_counted_where_their_calls_were() {
    let (mut history, now) = (History::default(), after(1_000));
    let mut record = |change| history.record_calls(now, &[change]);
    record(call("vendor", "rare", now));
    for number in 0..16 {
        (0..2).for_each(|_| record(call("vendor", &format!("busy {}", number % 8), now)));
    }
    // The call of one that has joined the others was never sent, another's has failed.
    record(CallChange { calls: -1, cost: -3, ..call("vendor", "rare", now) });
    let failure = Some(CallOutcome::Throttled);
    record(CallChange { calls: 0, cost: 0, failure, ..call("vendor", "unheard of", now) });
    let of = &all(&history, Period::Hour, now).resources[0];
    let cost = of.consumers.iter().map(|of| sum(&of.cost)).sum::<u64>() + sum(&of.other_consumers);
    assert_eq!((sum(&of.calls), sum(&of.throttled), cost), (32, 1, 96));
    assert_eq!(of.consumers.len(), 8, "nobody was pushed out");
}

#[test]
fn what_a_reader_may_not_see_is_not_there() {
    let (mut history, mut now) = (History::default(), after(1_000));
    (0..200).for_each(|number| history.record_calls(now, &[call(&format!("acme/{number}"), "", now)]));
    now = after(2_000);
    history.record_calls(now, &[call("globex/crm", "", now)]);
    let stamp = Stamp { cluster: now, wall: WallTime(0) };
    let view = history.view(None, &[ResourcePattern::new("globex/**").unwrap()], Period::Hour, stamp);
    assert_eq!((view.resources.len(), view.others), (1, None));
    assert!(all(&history, Period::Hour, now).others.is_some());
}

#[test]
fn a_snapshot_has_the_history() {
    let (mut history, now) = (History::default(), after(1_000_000));
    for number in 0..500 {
        history.record_calls(now, &[call(&format!("vendor/{}", number % 150), "sync", now)]);
    }
    let read: History = minicbor::decode(&minicbor::to_vec(&history).unwrap()).unwrap();
    for period in PERIODS {
        assert_eq!(all(&read, period, now), all(&history, period, now));
    }
}
