//! Tests that an incident at a simulated vendor, such as an outage, does not slow unaffected or later calls.
//! Times are seconds.

use crate::{
    baseline::Baseline,
    simulation::{Job, Load, RunResults, Scenario},
    tollgate::Tollgate,
    vendor::{Incident, Limit, Vendor},
};

const SEED: u64 = 1;

const LIMIT_10_PER_SECOND: Limit = Limit::SlidingWindow { amount: 10, period: 1.0 };
const LIMIT_600_PER_MINUTE: Limit = Limit::SlidingWindow { amount: 600, period: 60.0 };

/// Runs the jobs for `duration` seconds, at a vendor that enforces exactly `configured_limit` and has these
/// incidents.
fn run(configured_limit: Limit, incidents: Vec<Incident>, jobs: Vec<Job>, duration: f64) -> RunResults {
    let vendor = Vendor { incidents, ..Vendor::enforcing(configured_limit) };
    let scenario = Scenario::new(configured_limit, vendor, jobs, duration, SEED);
    scenario.run(&mut Tollgate::new(&scenario))
}

fn job(load: Load) -> Job {
    Job::new(load, SEED)
}

/// One call every two seconds, for `duration` seconds.
fn light_traffic(duration: u32) -> Vec<Job> {
    (0..duration)
        .step_by(2)
        .map(|second| job(Load { endpoint: 0, calls: 1, workers: 1, start: f64::from(second) }))
        .collect()
}

/// The number of successful calls of the last job.
fn successes_in_last_job(results: &RunResults) -> usize {
    results.finished_calls_by_job[results.finished_calls_by_job.len() - 1]
        .iter()
        .filter(|call| call.succeeded)
        .count()
}

#[test]
fn a_period_of_429s_during_light_traffic_does_not_slow_a_later_bulk_job() {
    let mut jobs = light_traffic(60);
    jobs.push(job(Load { endpoint: 0, calls: 500, workers: 10, start: 70.0 }));
    let duration = 80.0;

    let results =
        run(LIMIT_600_PER_MINUTE, vec![Incident::Outage { status: 429, during: 10.0..30.0 }], jobs, duration);

    assert_eq!(successes_in_last_job(&results), 500);
}

#[test]
fn brief_429s_at_low_concurrency_do_not_slow_a_later_bulk_job() {
    let jobs = vec![
        job(Load { endpoint: 0, calls: 100, workers: 4, start: 0.0 }),
        job(Load { endpoint: 0, calls: 1_000, workers: 25, start: 20.0 }),
    ];
    let duration = 26.0;

    let results =
        run(Limit::Slots(25), vec![Incident::Outage { status: 429, during: 1.0..1.2 }], jobs, duration);

    assert_eq!(successes_in_last_job(&results), 1_000);
}

#[test]
fn throughput_recovers_after_another_program_exhausts_the_quota_of_one_window() {
    let spent = Incident::QuotaUsedBeforeStart { calls: 600, within: 1.0 };
    let jobs = vec![job(Load { endpoint: 0, calls: 400, workers: 10, start: 5.0 })];
    let duration = 72.0;

    let results = run(LIMIT_600_PER_MINUTE, vec![spent], jobs, duration);

    assert!(
        successes_in_last_job(&results) >= 390,
        "only {} calls were served",
        successes_in_last_job(&results)
    );
}

#[test]
fn calls_are_held_back_during_a_vendor_outage_until_shortly_after_it_ends() {
    // The circuit breaker's longest pause is 20 s, and the controller's is 5 s.
    for (status, resumes_within) in [(429, 6.0), (500, 21.0)] {
        let outage = Incident::Outage { status, during: 10.0..55.0 };
        let jobs = vec![job(Load { endpoint: 0, calls: 5_000, workers: 20, start: 0.0 })];
        let duration = 120.0;

        let results = run(LIMIT_10_PER_SECOND, vec![outage], jobs, duration);

        let failed = results.responses.iter().filter(|(_, response)| response.status == status).count();
        assert!(failed <= 30, "{failed} calls got {status}");
        let served_soon_after =
            results.successes_since(55.0) - results.successes_since(55.0 + resumes_within);
        assert!(served_soon_after > 0.0);
        // Expect 90% of the 300 calls that the limit allows in the last 30 s.
        assert!(results.successes_since(90.0) > 270.0);
    }
}

#[test]
fn calls_to_a_broken_endpoint_fail_soon_and_do_not_slow_other_endpoints() {
    for status in [429, 500, 503] {
        let broken = Incident::BrokenEndpoint { endpoint: 1, status, during: 0.0..f64::INFINITY };
        let jobs = vec![
            job(Load { endpoint: 1, calls: 500, workers: 10, start: 0.0 }),
            job(Load { endpoint: 0, calls: 5_000, workers: 10, start: 0.0 }),
        ];
        let duration = 60.0;

        let results = run(LIMIT_10_PER_SECOND, vec![broken], jobs, duration);

        assert!(
            successes_in_last_job(&results) > 500,
            "only {} calls were served",
            successes_in_last_job(&results)
        );
        let broken_calls = &results.finished_calls_by_job[0];
        assert!(broken_calls.len() >= 30);
        // Six tries with their backoffs take up to 19 s.
        assert!(broken_calls.iter().all(|call| call.finished_at - call.started_at < 25.0));
    }
}

#[test]
fn a_few_records_that_always_fail_do_not_cause_tollgate_to_throttle_calls() {
    for status in [429, 500, 503] {
        let bad_records = Incident::BadRecords { share: 0.01, status, retry_after: None };
        let vendor = Vendor { incidents: vec![bad_records], ..Vendor::enforcing(LIMIT_10_PER_SECOND) };
        let jobs = vec![job(Load { endpoint: 0, calls: 5_000, workers: 10, start: 0.0 })];
        let duration = 120.0;
        let scenario = Scenario::new(LIMIT_10_PER_SECOND, vendor, jobs, duration, SEED);
        let mut tollgate = Tollgate::new(&scenario);

        let results = scenario.run(&mut tollgate);

        assert!(results.finished_calls_by_job[0].iter().any(|call| !call.succeeded));
        assert_eq!(tollgate.restrictions_written, 0, "after {status}");
    }
}

#[test]
fn a_limit_on_one_endpoint_does_not_slow_other_endpoints() {
    let vendor = Vendor {
        limited_endpoint: Some(1),
        ..Vendor::enforcing(Limit::SlidingWindow { amount: 2, period: 1.0 })
    };
    let jobs = vec![
        job(Load { endpoint: 1, calls: 5_000, workers: 5, start: 0.0 }),
        job(Load { endpoint: 0, calls: 5_000, workers: 5, start: 0.0 }),
    ];
    let duration = 60.0;
    let scenario =
        Scenario::new(Limit::SlidingWindow { amount: 20, period: 1.0 }, vendor, jobs, duration, SEED);

    let results = scenario.run(&mut Tollgate::new(&scenario));

    // In 60 s, the configured limit allows 1,200 calls, of which the limited endpoint can serve 120.
    assert!(
        successes_in_last_job(&results) > 900,
        "only {} calls were served",
        successes_in_last_job(&results)
    );
    assert!(results.finished_calls_by_job[0].iter().filter(|call| call.succeeded).count() > 90);
}

#[test]
fn throughput_returns_to_the_configured_rate_after_the_vendor_lifts_a_lower_limit() {
    let vendor = Vendor {
        enforces_during: 0.0..60.0,
        ..Vendor::enforcing(Limit::SlidingWindow { amount: 4, period: 1.0 })
    };
    let jobs = vec![job(Load { endpoint: 0, calls: 5_000, workers: 10, start: 0.0 })];
    let duration = 120.0;
    let scenario = Scenario::new(LIMIT_10_PER_SECOND, vendor, jobs, duration, SEED);

    let results = scenario.run(&mut Tollgate::new(&scenario));

    // The configured limit allows 300 calls in the last 30 s.
    assert!(
        results.successes_since(90.0) > 280.0,
        "only {} calls were served",
        results.successes_since(90.0)
    );
}

#[test]
fn the_rate_recovers_soon_after_another_program_stops_using_a_per_minute_bucket() {
    let other_program = Incident::OtherProgram { rate: 6.0, during: 0.0..60.0 };
    let bucket = Limit::TokenBucket { amount: 600, period: 60.0, burst: 2 };
    let vendor =
        Vendor { sends_retry_after: true, incidents: vec![other_program], ..Vendor::enforcing(bucket) };
    let jobs = vec![job(Load { endpoint: 0, calls: 5_000, workers: 3, start: 0.0 })];
    let duration = 150.0;
    let scenario = Scenario::new(LIMIT_600_PER_MINUTE, vendor, jobs, duration, SEED);

    let results = scenario.run(&mut Tollgate::new(&scenario));

    // Expect 75% of the 600 calls that the limit allows in the last minute.
    assert!(
        results.successes_since(90.0) > 450.0,
        "only {} calls were served",
        results.successes_since(90.0)
    );
}

#[test]
fn throughput_stays_above_80_percent_of_plain_backoff_despite_random_429s() {
    let incidents = vec![
        Incident::RandomFailures { share: 0.08, status: 429 },
        Incident::BadRecords { share: 0.04, status: 429, retry_after: None },
    ];
    let vendor = Vendor { median_latency: 0.5, incidents, ..Vendor::enforcing(LIMIT_600_PER_MINUTE) };
    for seed in 0..5 {
        let jobs = vec![Job::new(Load { endpoint: 0, calls: 5_000, workers: 12, start: 0.0 }, seed)];
        let duration = 240.0;
        let scenario = Scenario::new(LIMIT_600_PER_MINUTE, vendor.clone(), jobs, duration, seed);

        let served = scenario.run(&mut Tollgate::new(&scenario)).successes_since(0.0);

        // Compare with a fixed rate limiter that only backs off.
        let baseline = scenario.run(&mut Baseline::new(&scenario)).successes_since(0.0);
        assert!(served > 0.8 * baseline, "seed {seed}: {served} of {baseline}");
    }
}
