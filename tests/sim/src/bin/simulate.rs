//! Runs simulated clusters: many seeds on all cores, or one with its trace. `just simulate`,
//! `just simulate SEED`.
//!
//! A *seed* is the number from which a run draws all its random choices, including its *scenario*: the
//! cluster, the clients and the faults. The *trace* lists the run's events.

use std::{
    path::PathBuf,
    process::ExitCode,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use clap::Parser;
use tollgate_runtime::clock;
use tollgate_sim::{
    check::{CHECKS, PROPERTIES},
    coverage::Coverage,
    failure::{Failure, SIMULATOR_CHECKS},
    minimise::minimise,
    regressions,
    run::{run, run_seed},
    scenario::Scenario,
};

/// A simulation makes many small, short-lived allocations. The system allocator took a sixth of the run time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A run of at least this many seeds must cover every kind of event. The rarest kinds occur in about three of
/// a thousand seeds, so a shorter run could miss one by chance.
const FULL_COVERAGE_SEEDS: u64 = 5_000;

/// Simulates whole clusters under faults, and checks that they keep their guarantees.
#[derive(Parser)]
struct Arguments {
    /// Runs only this seed, and prints its events.
    seed: Option<u64>,
    /// Replays a scenario file, such as those in tests/sim/regressions.
    #[arg(long, conflicts_with = "seed")]
    scenario: Option<PathBuf>,
    /// How many seeds to run when none is given.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// The first seed to run. By default, it is derived from the current time.
    #[arg(long)]
    first: Option<u64>,
    /// How many simulations run in parallel. Defaults to the number of cores.
    #[arg(long)]
    threads: Option<usize>,
    /// Continues with the remaining seeds after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Reports only failures of these guarantees or checkers, such as S4,holders, and ignores all others.
    #[arg(long, value_delimiter = ',', value_parser = parse_check_name, conflicts_with_all = ["seed", "scenario"])]
    check: Vec<String>,
    /// Runs only the seeds whose fleet, as a replay prints it, contains this text, such as MixedCalls.
    #[arg(long, default_value = "")]
    fleet: String,
    /// Does not shrink failing scenarios or save them as regression tests.
    #[arg(long)]
    no_minimise: bool,
    /// Prints a digest of each seed's log entries and replies. A change that keeps all digests keeps the
    /// behaviour.
    #[arg(long)]
    digests: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let has_passed = match (&arguments.seed, &arguments.scenario) {
        (Some(seed), _) => replay(&Scenario::draw(*seed)),
        (None, Some(path)) => match regressions::load(path) {
            Ok(scenario) => replay(&scenario),
            Err(error) => {
                eprintln!("{}: {error}", path.display());
                false
            }
        },
        (None, None) => run_many_seeds(&arguments),
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Validates a value of `--check`. The error lists the valid names.
fn parse_check_name(name: &str) -> Result<String, String> {
    let known =
        || PROPERTIES.iter().chain(SIMULATOR_CHECKS).copied().chain(CHECKS.iter().map(|(name, _)| *name));
    if known().any(|known| known == name) {
        Ok(name.to_owned())
    } else {
        Err(format!("there are {}", known().collect::<Vec<_>>().join(", ")))
    }
}

/// Prints a run of the scenario, and returns whether it passed. Runs it twice, because a difference is also a
/// failure.
fn replay(scenario: &Scenario) -> bool {
    println!("{scenario:#?}");
    let with_trace = true;
    let silently = false;
    let outcome = run(scenario, with_trace);
    let runs_differ = run(scenario, silently).trace_digest != outcome.trace_digest;
    println!("\nSeen, and what happened:");
    print!("{}", outcome.coverage);
    println!("{} operations, trace {:016x}", outcome.operations, outcome.trace_digest);
    for failure in &outcome.failures {
        println!("\nFAILS {failure}");
    }
    if runs_differ {
        println!("\nFAILS determinism: a second run of the scenario gave a different result");
    }
    match outcome.failures.len() + usize::from(runs_differ) {
        0 => println!("nothing is wrong"),
        count => println!(
            "\n{count} failures; what they name (`op 17`, `entry 3`) is in the trace above, after the last FAULT that matters"
        ),
    }
    outcome.failures.is_empty() && !runs_differ
}

/// The combined results of all threads.
#[derive(Default)]
struct Totals {
    coverage: Coverage,
    operations: u64,
    runs: u64,
    failed: Vec<(u64, Failure)>,
}

/// Runs many seeds in parallel and prints the results. Returns true if all passed with enough coverage.
fn run_many_seeds(arguments: &Arguments) -> bool {
    // Print only the location of a panic. Its message is reported as the failure of its seed.
    std::panic::set_hook(Box::new(|panic| {
        if let Some(location) = panic.location() {
            println!("a run panics at {location}");
        }
    }));
    // By default, each second of the wall clock has its own block of 100,000 seeds, so that every run tries
    // new ones.
    let first = arguments.first.unwrap_or_else(|| clock::wall().0.unsigned_abs() / 1_000_000_000 * 100_000);
    let end = first + arguments.seeds;
    let threads = arguments.threads.unwrap_or_else(|| thread::available_parallelism().map_or(1, usize::from));
    println!("seeds {first} to {} on {threads} threads", end - 1);
    let next_seed = AtomicU64::new(first);
    let totals = Mutex::new(Totals::default());
    let started = clock::monotonic();
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| run_worker(&next_seed, end, &totals, arguments));
        }
        scope.spawn(|| print_progress(&next_seed, end, &totals, started.0));
    });
    let totals = totals.into_inner().unwrap_or_else(PoisonError::into_inner);
    println!("{}", progress_line(&totals, started.0));
    print!("{}", totals.coverage);
    for (seed, failure) in &totals.failed {
        print_failure(*seed, failure, arguments.no_minimise);
    }
    totals.failed.is_empty() && (!arguments.fleet.is_empty() || has_enough_coverage(&totals, arguments.seeds))
}

/// Runs seeds from the shared counter `next_seed` until it reaches `end`. Setting `next_seed` to `end` stops
/// all threads.
fn run_worker(next_seed: &AtomicU64, end: u64, totals: &Mutex<Totals>, arguments: &Arguments) {
    let checks = &arguments.check;
    loop {
        let seed = next_seed.fetch_add(1, Ordering::Relaxed);
        if seed >= end {
            return;
        }
        if !Scenario::draw(seed).has_fleet_like(&arguments.fleet) {
            continue;
        }
        let outcome = run_seed(seed);
        if arguments.digests {
            println!("seed {seed} has digest {:016x}", outcome.trace_digest);
        }
        let mut totals = totals.lock().unwrap_or_else(PoisonError::into_inner);
        totals.runs += 1;
        totals.operations += outcome.operations;
        totals.coverage.merge(&outcome.coverage);
        let is_selected =
            |failure: &Failure| checks.is_empty() || checks.iter().any(|check| failure.has_name(check));
        if let Some(failure) = outcome.failures.iter().find(|failure| is_selected(failure)).cloned() {
            println!("seed {seed} fails {failure}");
            totals.failed.push((seed, failure));
            if !arguments.keep_going {
                next_seed.store(end, Ordering::Relaxed);
            }
        }
    }
}

/// Prints the progress every five seconds, until all seeds have been started.
fn print_progress(next_seed: &AtomicU64, end: u64, totals: &Mutex<Totals>, started_ns: u64) {
    while next_seed.load(Ordering::Relaxed) < end {
        // Sleep in short steps, to notice the end promptly.
        for _ in 0..50 {
            thread::sleep(Duration::from_millis(100));
            if next_seed.load(Ordering::Relaxed) >= end {
                return;
            }
        }
        println!("{}", progress_line(&totals.lock().unwrap_or_else(PoisonError::into_inner), started_ns));
    }
}

fn progress_line(totals: &Totals, started_ns: u64) -> String {
    let seconds = (clock::monotonic().0 - started_ns) as f64 / 1e9;
    let missing = totals.coverage.missing();
    format!(
        "{:>7} seeds, {:.1}/s, {} operations, {} failed; {} kinds of events still to be seen{}{}",
        totals.runs,
        totals.runs as f64 / seconds,
        totals.operations,
        totals.failed.len(),
        missing.len(),
        if missing.is_empty() { "" } else { ": " },
        missing.iter().take(4).copied().collect::<Vec<_>>().join(", "),
    )
}

/// Prints how to replay a failure. Unless `no_minimise` is set, also shrinks its scenario and saves it as a
/// regression test.
fn print_failure(seed: u64, failure: &Failure, no_minimise: bool) {
    println!("\nseed {seed} fails {failure}");
    println!("replay it with: just simulate {seed}");
    // Minimising does not help to explain a determinism failure.
    if no_minimise || failure.check == "determinism" {
        return;
    }
    let (scenario, runs) = minimise(&Scenario::draw(seed), &failure.check);
    let faults = scenario.faults.len();
    let clients = scenario.clients.len();
    println!(
        "after {runs} runs it is down to {faults} faults, {clients} clients, {} ms",
        scenario.duration_ms
    );
    match regressions::save(&scenario, &failure.check) {
        Ok(path) => println!("kept; replay it with: just simulate --scenario {}", path.display()),
        Err(error) => println!("it cannot be kept: {error}"),
    }
}

fn has_enough_coverage(totals: &Totals, seeds: u64) -> bool {
    let missing = totals.coverage.missing();
    if seeds >= FULL_COVERAGE_SEEDS && !missing.is_empty() {
        println!("never happened in {seeds} seeds: {}", missing.join(", "));
        return false;
    }
    true
}
