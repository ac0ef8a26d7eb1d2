//! An overloaded cluster keeps granting, refuses the excess quickly with a retry delay, and recovers
//! afterwards.
//!
//! Each round has four phases: normal load, too many callers, a fixed request rate far above capacity, and
//! normal load again. The grant rate of the first phase is the baseline for the other three.

mod callers;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use tollgate_harness::{Processes, samples::unlimited_resource};
use tollgate_stress::machine::retry_if_machine_stalls;

use crate::overload::callers::{Counts, RESOURCE, run_closed_loop, run_open_loop};

/// The number of concurrent calls that saturates the cluster without overloading it.
const SATURATING_CALLERS: usize = 24;

/// The number of concurrent calls for an overload. They carry three times the 24,576 requests that the leader
/// and its queue hold, because some are always in transit.
const OVERLOADING_CALLERS: usize = 10 * SATURATING_CALLERS;

/// If this many calls cause no overload, the test cannot create one.
const CALLERS_MAX: usize = 8 * OVERLOADING_CALLERS;

/// The open-loop request rate, as a multiple of the peak grant rate.
const OPEN_LOOP_FACTOR: f64 = 5.0;

/// The number of rounds to add before each evaluation. A shared machine's speed varies by a fifth, so a miss
/// gets more samples.
const ROUNDS_PER_EVALUATION: [usize; 3] = [1, 2, 6];

/// The minimum grant rate, as a share of the rate without overload.
const GOODPUT_MIN: f64 = 0.8;

/// The minimum share under open-loop load. It is lower, because the load generator takes CPU time from the
/// nodes.
const OPEN_LOOP_GOODPUT_MIN: f64 = 0.25;

/// Even on a stalling machine, the best rate of each phase must reach this share of the best rate before the
/// overload.
const STALLED_GOODPUT_MIN: f64 = 0.05;

/// A long election timeout, so that stalls of a busy machine cause no elections.
const LONG_ELECTION_TIMEOUT: &[&str] = &["--election-timeout", "2s"];

const MEMORY_MAX_KIB: u64 = 600 << 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_overloaded_cluster_keeps_granting_and_refuses_the_excess() {
    // A try that misses its targets while the machine stalls is repeated.
    assert!(
        retry_if_machine_stalls(measure_overload).await,
        "every attempt missed its target while the machine stalled or was busy"
    );
}

async fn measure_overload() -> Result<(), String> {
    let cluster = Processes::start_with(LONG_ELECTION_TIMEOUT).await;
    cluster.client().resources().create(unlimited_resource(RESOURCE)).await.expect("the resource is created");
    let mut measurements = Measurements::default();

    // Warm up.
    run_closed_loop(&cluster, &measurements.normal_load, SATURATING_CALLERS).await;
    let overloading_callers = find_overloading_callers(&cluster).await?;

    // Add rounds until the targets are met, or no rounds are left.
    let mut result = Ok(());
    for rounds in ROUNDS_PER_EVALUATION {
        for _ in 0..rounds {
            measurements.run_round(&cluster, overloading_callers).await;
        }
        measurements.assert_invariants();
        result = measurements.check_targets();
        let Err(missed_target) = &result else { break };
        println!("{missed_target}");
    }
    result
}

/// Finds a number of concurrent calls that overloads the cluster on this machine.
async fn find_overloading_callers(cluster: &Processes) -> Result<usize, String> {
    let mut callers = OVERLOADING_CALLERS;
    loop {
        let counts = Arc::default();
        run_closed_loop(cluster, &counts, callers).await;
        if !counts.refusal_latencies.lock().is_empty() {
            return Ok(callers);
        }
        callers *= 2;
        if callers > CALLERS_MAX {
            return Err("could not overload the cluster: no call was refused".to_owned());
        }
    }
}

/// The measurements before, during and after both kinds of overload. In the closed loop, too many callers
/// each wait for their reply. In the open loop, requests are sent at a fixed rate regardless of replies.
#[derive(Default)]
struct Measurements {
    normal_load: Arc<Counts>,
    closed_loop: Arc<Counts>,
    open_loop: Arc<Counts>,
    /// Grants a second in each phase, with one entry for each round.
    rates_before: Vec<f64>,
    closed_loop_rates: Vec<f64>,
    open_loop_rates: Vec<f64>,
    rates_after: Vec<f64>,
    /// The number of cores that the nodes used.
    cores_before: Vec<f64>,
    cores_in_open_loop: Vec<f64>,
    /// The highest resident memory of any node, in KiB.
    memory_max_kib: u64,
}

impl Measurements {
    async fn run_round(&mut self, cluster: &Processes, overloading_callers: usize) {
        let before =
            measure_phase(cluster, run_closed_loop(cluster, &self.normal_load, SATURATING_CALLERS)).await;
        self.rates_before.push(before.grant_rate);
        self.cores_before.push(before.cores);

        self.closed_loop_rates.push(run_closed_loop(cluster, &self.closed_loop, overloading_callers).await);

        let request_rate = OPEN_LOOP_FACTOR * before.grant_rate;
        let open_loop = measure_phase(cluster, run_open_loop(cluster, &self.open_loop, request_rate)).await;
        self.open_loop_rates.push(open_loop.grant_rate);
        self.cores_in_open_loop.push(open_loop.cores);

        self.rates_after.push(run_closed_loop(cluster, &self.normal_load, SATURATING_CALLERS).await);
        let memory = [1, 2, 3].map(|id| cluster.process(id).resident_kib()).into_iter().max();
        self.memory_max_kib = self.memory_max_kib.max(memory.unwrap_or_default());
    }

    /// Asserts the properties that must hold even on a stalling machine.
    fn assert_invariants(&self) {
        for counts in [&self.normal_load, &self.closed_loop, &self.open_loop] {
            let other_errors = counts.other_errors.lock();
            assert!(
                other_errors.is_empty(),
                "{} unexpected errors, the first: {}",
                other_errors.len(),
                other_errors[0]
            );
            assert_eq!(counts.without_retry_delay.load(Ordering::Relaxed), 0, "RetryInfo is missing");
        }
        // The grant rate must never collapse.
        let best = |rates: &[f64]| rates.iter().copied().fold(0.0, f64::max);
        for rates in [&self.closed_loop_rates, &self.open_loop_rates, &self.rates_after] {
            assert!(
                best(rates) >= STALLED_GOODPUT_MIN * best(&self.rates_before),
                "the grant rate collapsed: {rates:?}"
            );
        }
        assert!(self.memory_max_kib < MEMORY_MAX_KIB, "{} KiB", self.memory_max_kib);
    }

    /// The median ratio of `rates` to the baseline of the same round.
    fn ratio_to_baseline(&self, rates: &[f64]) -> f64 {
        let shares: Vec<f64> =
            rates.iter().zip(&self.rates_before).map(|(rate, before)| rate / before).collect();
        median(&shares).expect("there are rounds")
    }

    /// Checks that every call got a reply, and that the open-loop load caused refusals.
    fn check_replies(&self) -> Result<(), String> {
        let unanswered = [&self.normal_load, &self.closed_loop, &self.open_loop]
            .map(|counts| counts.unanswered.lock().clone())
            .concat();
        if !unanswered.is_empty() {
            return Err(format!(
                "{} calls had no answer in time, the first one: {}",
                unanswered.len(),
                unanswered[0]
            ));
        }
        let refused = self.open_loop.refused.load(Ordering::Relaxed);
        if refused == 0 {
            return Err("the open-loop load caused no refusals".to_owned());
        }
        Ok(())
    }

    /// Checks the performance bounds, which need a quiet machine.
    fn check_targets(&self) -> Result<(), String> {
        let closed_loop = self.ratio_to_baseline(&self.closed_loop_rates);
        let open_loop = self.ratio_to_baseline(&self.open_loop_rates);
        let after = self.ratio_to_baseline(&self.rates_after);

        self.check_replies()?;

        let median_latency = |times: &Mutex<Vec<Duration>>| median(&times.lock());
        let refused_after =
            median_latency(&self.closed_loop.refusal_latencies).ok_or("no call was refused as a whole")?;
        let granted_after =
            median_latency(&self.closed_loop.grant_latencies).ok_or("no call was granted as a whole")?;
        println!(
            "{:.0} grants/s. Of that with too many callers: {closed_loop:.2} ({:.2} of all requests granted), refused after {refused_after:.0?}, \
             granted after {granted_after:.0?}. With five times as many requests: {open_loop:.2} ({:.2} of all granted), while the nodes had \
             {:.2} processors instead of {:.2}. Right after it: {after:.2}. At most {} MiB. {} rounds",
            median(&self.rates_before).unwrap_or_default(),
            self.closed_loop.share_granted(),
            self.open_loop.share_granted(),
            median(&self.cores_in_open_loop).unwrap_or_default(),
            median(&self.cores_before).unwrap_or_default(),
            self.memory_max_kib >> 10,
            self.rates_before.len(),
        );

        // Throughput must stay high, and refusals must be faster than grants.
        for (share, minimum, phase) in [
            (closed_loop, GOODPUT_MIN, "with too many callers"),
            (open_loop, OPEN_LOOP_GOODPUT_MIN, "under open-loop load"),
            (after, GOODPUT_MIN, "after the overload"),
        ] {
            if share <= minimum {
                return Err(format!("the grant rate was {share:.2} of the baseline {phase}"));
            }
        }
        if refused_after >= granted_after {
            return Err(format!("refused after {refused_after:?}, granted after {granted_after:?}"));
        }
        Ok(())
    }
}

/// The upper median, or `None` for an empty slice.
fn median<T: Copy + PartialOrd>(values: &[T]) -> Option<T> {
    let mut sorted = values.to_vec();
    sorted.sort_by(|a, b| a.partial_cmp(b).expect("no measurement is NaN"));
    sorted.get(sorted.len() / 2).copied()
}

struct Phase {
    grant_rate: f64,
    /// The number of cores that the nodes used.
    cores: f64,
}

/// Runs `load`, which returns its grants per second.
async fn measure_phase(cluster: &Processes, load: impl Future<Output = f64>) -> Phase {
    let cpu_time = || [1, 2, 3].map(|id| cluster.process(id).processor_time()).iter().sum::<Duration>();
    let before = cpu_time();
    let began = Instant::now();
    let grant_rate = load.await;
    let cores = (cpu_time() - before).div_duration_f64(began.elapsed());
    Phase { grant_rate, cores }
}
