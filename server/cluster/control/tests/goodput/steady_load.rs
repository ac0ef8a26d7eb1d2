//! Tests that Tollgate finds a simulated vendor's real limit when it differs from the configured limit. The
//! load comes from a *fleet* of workers that always have calls to make. Times are seconds.

use crate::{
    simulation::{Job, Load, Scenario},
    tollgate::Tollgate,
    vendor::{Incident, Limit, Vendor},
};

const SEEDS: u64 = 15;

/// The fleet has this long to find the limit, and is then measured until the end.
const SETTLING_TIME: f64 = 30.0;
const RUN_DURATION: f64 = 150.0;

const LIMIT_10_PER_SECOND: Limit = Limit::SlidingWindow { amount: 10, period: 1.0 };

/// The worst results of all seeds.
#[derive(Debug)]
struct WorstResults {
    /// The served calls as a share of what the vendor could serve.
    capacity_used: f64,
    /// The refusals for each served call.
    refusals_per_success: f64,
    /// The restrictions that were written to the log in each second.
    restrictions_per_second: f64,
}

/// A job that keeps this many workers busy for a whole run.
fn busy_fleet(workers: usize, seed: u64) -> Job {
    Job::new(Load { endpoint: 0, calls: 5_000, workers, start: 0.0 }, seed)
}

/// Runs 16 workers once per seed. `capacity` is the calls per second that the vendor could serve them, and
/// `prepare` adjusts Tollgate before each run.
fn run_fleet_with_capacity(
    configured_limit: Limit,
    vendor: &Vendor,
    capacity: f64,
    prepare: impl Fn(&mut Tollgate),
) -> WorstResults {
    let mut worst = WorstResults {
        capacity_used: f64::INFINITY,
        refusals_per_success: 0.0,
        restrictions_per_second: 0.0,
    };
    for seed in 0..SEEDS {
        let jobs = vec![busy_fleet(16, seed)];
        let scenario = Scenario::new(configured_limit, vendor.clone(), jobs, RUN_DURATION, seed);
        let mut tollgate = Tollgate::new(&scenario);
        prepare(&mut tollgate);
        let results = scenario.run(&mut tollgate);
        let served = results.successes_since(SETTLING_TIME);
        worst.capacity_used = worst.capacity_used.min(served / capacity / (RUN_DURATION - SETTLING_TIME));
        worst.refusals_per_success =
            worst.refusals_per_success.max(results.refusals_since(SETTLING_TIME) / served);
        worst.restrictions_per_second =
            worst.restrictions_per_second.max(f64::from(tollgate.restrictions_written) / RUN_DURATION);
    }
    println!("{worst:?}");
    worst
}

/// Like `run_fleet_with_capacity`, with the capacity computed from the vendor's limits.
fn run_fleet(configured_limit: Limit, vendor: &Vendor) -> WorstResults {
    run_fleet_with_capacity(configured_limit, vendor, vendor.capacity(), |_| {})
}

#[test]
fn a_correctly_configured_limit_causes_no_refusals_or_restrictions() {
    let worst = run_fleet(LIMIT_10_PER_SECOND, &Vendor::enforcing(LIMIT_10_PER_SECOND));

    assert!(worst.capacity_used > 0.9);
    assert!(worst.refusals_per_success == 0.0);
    assert!(worst.restrictions_per_second == 0.0);
}

#[test]
fn the_rate_adapts_to_a_vendor_limit_somewhat_below_the_configured_limit() {
    let vendor = Vendor::enforcing(Limit::SlidingWindow { amount: 70, period: 5.0 });

    let worst = run_fleet(Limit::SlidingWindow { amount: 100, period: 5.0 }, &vendor);

    assert!(worst.capacity_used > 0.9);
    assert!(worst.refusals_per_success < 0.08);
    assert!(worst.restrictions_per_second < 3.0);
}

#[test]
fn the_rate_adapts_to_a_vendor_limit_far_below_the_configured_limit() {
    let vendor = Vendor::enforcing(Limit::SlidingWindow { amount: 4, period: 1.0 });

    let worst = run_fleet(Limit::SlidingWindow { amount: 100, period: 1.0 }, &vendor);

    assert!(worst.capacity_used > 0.85);
    assert!(worst.refusals_per_success < 0.15);
}

#[test]
fn workers_use_most_of_the_capacity_with_few_refusals_when_the_vendor_allows_no_bursts() {
    let vendor = Vendor::enforcing(Limit::TokenBucket { amount: 10, period: 1.0, burst: 1 });

    let worst = run_fleet(LIMIT_10_PER_SECOND, &vendor);

    assert!(worst.capacity_used > 0.8);
    assert!(worst.refusals_per_success < 0.1);
}

#[test]
fn the_rate_adapts_to_a_vendors_token_bucket_that_sends_retry_after() {
    let bucket = Limit::TokenBucket { amount: 6, period: 1.0, burst: 12 };
    let vendor = Vendor { sends_retry_after: true, ..Vendor::enforcing(bucket) };

    let worst = run_fleet(Limit::SlidingWindow { amount: 20, period: 1.0 }, &vendor);

    assert!(worst.capacity_used > 0.9);
    assert!(worst.refusals_per_success < 0.1);
}

#[test]
fn concurrency_adapts_to_a_lower_vendor_limit_whether_it_refuses_with_429_or_503() {
    for refusal_status in [429, 503] {
        let vendor = Vendor { median_latency: 0.88, refusal_status, ..Vendor::enforcing(Limit::Slots(5)) };

        // The mean of the log-normal latencies is 1 s, so 5 slots serve 5 calls per second.
        let capacity = 5.0;
        let worst = run_fleet_with_capacity(Limit::Slots(10), &vendor, capacity, |_| {});

        assert!(worst.capacity_used > 0.8);
        assert!(worst.refusals_per_success < 0.2);
    }
}

#[test]
fn workers_use_most_of_the_remaining_capacity_when_another_program_shares_the_limit() {
    let other_program = Incident::OtherProgram { rate: 3.0, during: 0.0..RUN_DURATION };
    let vendor = Vendor { incidents: vec![other_program], ..Vendor::enforcing(LIMIT_10_PER_SECOND) };

    // The other program leaves 10 - 3 = 7 calls per second.
    let capacity = 7.0;
    let worst = run_fleet_with_capacity(LIMIT_10_PER_SECOND, &vendor, capacity, |_| {});

    assert!(worst.capacity_used > 0.65);
    assert!(worst.refusals_per_success < 0.2);
}

#[test]
fn throughput_stays_above_80_percent_when_a_tenth_of_calls_randomly_get_429() {
    let random = Incident::RandomFailures { share: 0.1, status: 429 };
    let vendor = Vendor { incidents: vec![random], ..Vendor::enforcing(LIMIT_10_PER_SECOND) };

    assert!(run_fleet(LIMIT_10_PER_SECOND, &vendor).capacity_used > 0.8);
}

#[test]
fn a_new_leader_keeps_the_reduced_rate() {
    let configured_limit = Limit::SlidingWindow { amount: 100, period: 1.0 };
    let vendor = Vendor::enforcing(Limit::SlidingWindow { amount: 4, period: 1.0 });

    let capacity = 4.0;
    let worst = run_fleet_with_capacity(configured_limit, &vendor, capacity, |tollgate| {
        tollgate.leader_changes_at = Some(60.0)
    });

    assert!(worst.capacity_used > 0.85);
    assert!(worst.refusals_per_success < 0.15);
}

#[test]
fn refusals_are_rare_if_the_vendor_enforces_a_per_minute_limit_with_a_small_burst() {
    let vendor = Vendor::enforcing(Limit::TokenBucket { amount: 60, period: 60.0, burst: 6 });
    let mut refused = 0.0;
    for seed in 0..SEEDS {
        let jobs = vec![busy_fleet(5, seed)];
        let scenario = Scenario::new(
            Limit::SlidingWindow { amount: 60, period: 60.0 },
            vendor.clone(),
            jobs,
            180.0,
            seed,
        );

        let results = scenario.run(&mut Tollgate::new(&scenario));

        // Expect 75% of the 120 calls that the limit allows in the last two minutes.
        assert!(results.successes_since(60.0) >= 90.0);
        refused += results.refusals_since(60.0);
    }
    assert!(refused <= 11.0 * SEEDS as f64, "{refused} refusals in {SEEDS} runs");
}
