//! The usage history is identical on all nodes, and survives a change of leader.

use tollgate_history::{HistoryView, Period, QUEUES_RECORDED_EVERY, ResourceView};
use tollgate_limiter::*;
use tollgate_replica::{
    call::{Call, Query, Reply},
    machine::Machine,
};

use crate::{builders::*, cluster::Cluster, for_each_seed};

fn release_with(permit: PermitId, outcome: CallOutcome, cost: Option<u64>) -> Call {
    command(Command::Release(Release { cost, ..Release::with_outcome(permit, outcome) }))
}

fn acquire_as(consumer: &str, cost: u64) -> Call {
    modify_request(acquire(None), |acquire| {
        acquire.consumer = Label::new(consumer).unwrap();
        acquire.cost = cost;
    })
}

fn last_hour(machine: &Machine) -> HistoryView {
    machine.history().view(None, &[], Period::Hour, machine.limiter().now())
}

fn sum(counts: &[u64]) -> u64 {
    counts.iter().sum()
}

/// A resource's history, summed over its period.
#[derive(Debug, PartialEq)]
struct Totals {
    calls: u64,
    throttled: u64,
    server_errors: u64,
    longest_queue: u64,
    cost_by_consumer: Vec<(String, u64)>,
}

fn totals(view: &ResourceView) -> Totals {
    let costs = view.consumers.iter().map(|used| (used.consumer.to_string(), sum(&used.cost)));
    Totals {
        calls: sum(&view.calls),
        throttled: sum(&view.throttled),
        server_errors: sum(&view.server_errors),
        longest_queue: view.waiting.iter().copied().fold(0, u64::max),
        cost_by_consumer: costs.collect(),
    }
}

#[test]
fn every_node_records_the_same_usage_history() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.wait_for_log_version(LogVersion::LATEST);
        let bucket = TokenBucket::new(10, 1, Nanos::from_secs(100_000));
        cluster.call_leader(command(Command::from(resource_with_limit(
            "daily",
            LimitKind::TokenBucket(bucket),
        ))));

        // Make four calls with different costs and outcomes.
        expect_grant(&cluster.call_leader(acquire_as("sync", 4)));
        let corrected = expect_grant(&cluster.call_leader(acquire_as("import", 3))).permit;
        cluster.call_leader(release_with(corrected, CallOutcome::ServerError, Some(2)));
        let unsent = expect_grant(&cluster.call_leader(acquire_as("import", 1))).permit;
        cluster.call_leader(release_with(unsent, CallOutcome::NotSent, None));
        let refused = expect_grant(&cluster.call_leader(acquire_as("sync", 2))).permit;

        // Report the same refusal twice, by a report and by the release. It must count once.
        let reported =
            Report { permit: Some(refused), ..Report::new(resource_name(), CallOutcome::Throttled) };
        cluster.call_leader(command(Command::from(reported)));
        cluster.call_leader(release_with(refused, CallOutcome::Throttled, None));

        let leader = cluster.wait_for_leader();

        // Queue two requests that cost more than the bucket has left.
        for id in ["a", "b"] {
            cluster.send_call(
                leader,
                modify_request(acquire_waiting(Some(id), 60_000), |acquire| acquire.cost = 5),
            );
        }
        cluster.run_ms(21_000);
        cluster.assert_converges();
        let leader_history = last_hour(cluster.replica(leader).machine());

        // Expect 3 calls, because the unsent permit does not count. `import` has its corrected cost of 2, and
        // `sync` has 4 + 2.
        let expected = Totals {
            calls: 3,
            throttled: 1,
            server_errors: 1,
            longest_queue: 2,
            cost_by_consumer: vec![("import".to_owned(), 2), ("sync".to_owned(), 6)],
        };
        assert_eq!(totals(&leader_history.resources[0]), expected, "seed {seed}");
        let Reply::Usage(Some(usage), _) = cluster.call_leader(usage_query()) else { panic!("no usage") };
        assert_eq!(usage.limits[0].counters[0].used, 8, "seed {seed}: usage must match the history");

        // Every node has the same history, in memory and in its snapshot.
        for id in 1..=3 {
            let machine = cluster.replica(id).machine();
            assert_eq!(last_hour(machine), leader_history, "seed {seed}: node {id}");
            assert_eq!(
                last_hour(&Machine::decode(&machine.encode()).unwrap()),
                leader_history,
                "seed {seed}: a snapshot"
            );
        }

        // The next leader reports the same totals.
        cluster.crash(leader);
        let history = Query::History { period: Period::Day, resource: Some(resource_name()), within: vec![] };
        let Reply::History(after) = cluster.call_leader(Call::Query(history)) else { panic!("no history") };
        assert_eq!(
            totals(&after.resources[0]),
            totals(&leader_history.resources[0]),
            "seed {seed}: after a failover"
        );
    });
}

#[test]
fn the_history_counts_unanswered_calls_and_the_leases_of_silent_workers() {
    let mut cluster = Cluster::three_nodes(1);
    cluster.wait_for_log_version(LogVersion::LATEST);
    cluster.call_leader(create_resource_with_slots(4));
    let [answered, unanswered, silent, _forgotten] = [(); 4].map(|()| cluster.acquire_permit());
    cluster.call_leader(release_with(answered, CallOutcome::Ok, None));
    let release = Release { unanswered: true, ..Release::with_outcome(unanswered, CallOutcome::Unknown) };
    cluster.call_leader(command(Command::Release(release)));
    cluster.call_leader(command(Command::MarkSilent { permit: silent, is_unused: false }));

    cluster.run_ms(120_000);

    for id in 1..=3 {
        let view = &last_hour(cluster.replica(id).machine()).resources[0];
        assert_eq!(
            (sum(&view.calls), sum(&view.unanswered), sum(&view.expired_leases)),
            (4, 1, 2),
            "node {id}"
        );
    }
}

#[test]
fn queue_lengths_are_recorded_at_most_once_per_interval() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.wait_for_log_version(LogVersion::LATEST);
        cluster.call_leader(create_resource_with_slots(1));
        let held = cluster.acquire_permit();
        let leader = cluster.wait_for_leader();
        cluster.send_call(leader, acquire_waiting(Some("next"), 60_000));

        // Write many entries around the times at which a sample is due. Only one of them may carry it.
        for _ in 0..2 {
            cluster.run_ms(9_800);
            for _ in 0..300 {
                cluster.send_call(leader, command(Command::Renew(Renew { permit: held, lease: None })));
                cluster.run_ms(1);
            }
        }
        cluster.assert_converges();
        let entries = cluster.entries_after(0);
        let recorded: Vec<_> = entries.iter().filter(|entry| entry.queues > 0).collect();
        let gaps = recorded.windows(2).map(|pair| pair[1].stamp.cluster.since(pair[0].stamp.cluster));
        assert!(
            recorded.len() >= 2 && gaps.min() >= Some(QUEUES_RECORDED_EVERY),
            "seed {seed}: {recorded:?}"
        );
    });
}
