//! Checks that Tollgate rarely gets less work done than a baseline. Each random scenario runs through
//! Tollgate and through *plain backoff*: a fixed rate limiter with exponential backoff (`baseline.rs`).

use std::ops::Range;

use crate::{
    baseline::Baseline,
    generate,
    simulation::{RunResults, Scenario},
    tollgate::Tollgate,
};

/// A job's deadline is this many seconds after plain backoff has finished the job.
const GRACE: f64 = 10.0;

/// A scenario counts as worse if Tollgate completes less than this fraction of the calls that plain backoff
/// completes.
const ACCEPTABLE_RATIO_MIN: f64 = 0.8;
/// A further shortfall of this many calls is tolerated as chance.
const NOISE_CALLS: f64 = 5.0;

/// How Tollgate compares with plain backoff in one scenario. A call is in time if it succeeds by its job's
/// deadline.
#[derive(Debug)]
struct Comparison {
    seed: u64,
    served_in_time: f64,
    baseline_served_in_time: f64,
    refused: f64,
    baseline_refused: f64,
}

impl Comparison {
    fn run(scenario: &Scenario, tollgate: &mut Tollgate) -> Comparison {
        let results = scenario.run(tollgate);
        let baseline = scenario.run(&mut Baseline::new(scenario));
        let deadlines = job_deadlines(scenario, &baseline);
        Comparison {
            seed: scenario.seed,
            served_in_time: served_in_time(&results, &deadlines),
            baseline_served_in_time: served_in_time(&baseline, &deadlines),
            refused: results.refusals_since(0.0),
            baseline_refused: baseline.refusals_since(0.0),
        }
    }

    /// Tollgate's successes divided by those of plain backoff. Both count as at least 1, to avoid dividing by
    /// zero.
    fn ratio(&self) -> f64 {
        self.served_in_time.max(1.0) / self.baseline_served_in_time.max(1.0)
    }

    fn is_worse_than_baseline(&self) -> bool {
        self.served_in_time + NOISE_CALLS < ACCEPTABLE_RATIO_MIN * self.baseline_served_in_time
    }
}

/// The deadline of each job. It is infinite if plain backoff did not finish all healthy requests (requests
/// that can succeed).
fn job_deadlines(scenario: &Scenario, baseline: &RunResults) -> Vec<f64> {
    let mut deadlines = Vec::new();
    for (job, finished_calls) in scenario.jobs.iter().zip(&baseline.finished_calls_by_job) {
        let healthy = job.requests.iter().filter(|request| scenario.vendor.can_succeed(**request)).count();
        let finished_calls: Vec<_> =
            finished_calls.iter().filter(|call| scenario.vendor.can_succeed(call.request)).collect();
        deadlines.push(match finished_calls.last() {
            Some(last) if finished_calls.len() == healthy => last.finished_at + GRACE,
            _ => f64::INFINITY,
        });
    }
    deadlines
}

fn served_in_time(results: &RunResults, deadlines: &[f64]) -> f64 {
    let mut in_time = 0;
    for (finished_calls, deadline) in results.finished_calls_by_job.iter().zip(deadlines) {
        in_time +=
            finished_calls.iter().filter(|call| call.succeeded && call.finished_at <= *deadline).count();
    }
    in_time as f64
}

/// Compares the scenarios of these seeds, and sorts them from the worst ratio to the best.
fn compare(seeds: Range<u64>, tollgate: impl Fn(&Scenario) -> Tollgate) -> Vec<Comparison> {
    let mut comparisons = Vec::new();
    for seed in seeds {
        let scenario = generate::scenario(seed);
        comparisons.push(Comparison::run(&scenario, &mut tollgate(&scenario)));
    }
    comparisons.sort_by(|one, other| one.ratio().total_cmp(&other.ratio()));
    comparisons
}

/// Fails if more than `percent` of the scenarios are harmed, and describes the worst of them.
fn assert_percent_worse_at_most(comparisons: &[Comparison], percent: f64) {
    let worse: Vec<_> = comparisons.iter().filter(|comparison| comparison.is_worse_than_baseline()).collect();
    let mut worst = String::new();
    for comparison in worse.iter().take(10) {
        let scenario = generate::scenario(comparison.seed);
        worst += &format!("{comparison:?}\n  {:?}\n  {:?}\n", scenario.configured_limits, scenario.vendor);
    }
    println!("{} of {} scenarios are harmed:\n{worst}", worse.len(), comparisons.len());
    assert!(worse.len() as f64 <= percent / 100.0 * comparisons.len() as f64);
}

#[test]
fn tollgate_completes_as_many_calls_as_plain_backoff_with_far_fewer_refusals() {
    let comparisons = compare(0..3_000, Tollgate::new);

    let median = comparisons[comparisons.len() / 2].ratio();
    let refused: f64 = comparisons.iter().map(|comparison| comparison.refused).sum();
    let baseline_refused: f64 = comparisons.iter().map(|comparison| comparison.baseline_refused).sum();
    println!("median work {median:.3}, refusals {:.3} of plain backoff's", refused / baseline_refused);
    assert_percent_worse_at_most(&comparisons, 0.5);
    assert!(median >= 0.99);
    assert!(refused <= 0.25 * baseline_refused);
}

#[test]
fn throughput_rarely_falls_below_plain_backoff_when_callers_report_only_failures() {
    let comparisons = compare(3_000..3_500, Tollgate::reporting_only_failures);

    assert_percent_worse_at_most(&comparisons, 2.0);
}

#[test]
fn a_leader_change_rarely_lowers_throughput() {
    let comparisons = compare(3_500..4_000, |scenario| {
        let mut tollgate = Tollgate::new(scenario);
        tollgate.leader_changes_at = Some(100.0);
        tollgate
    });

    assert_percent_worse_at_most(&comparisons, 1.0);
}
