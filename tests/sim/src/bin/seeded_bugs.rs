//! Checks that the simulator catches every seeded bug, and prints the checker that caught it. Run it with
//! `just seeded-bugs`.
//!
//! A seed is unrelated to a seeded bug: it is the number from which a simulated run draws its random choices.

use std::{process::ExitCode, sync::Mutex, thread};

use clap::Parser;
use tollgate_sim::{
    failure::Failure,
    run::run_seed,
    scenario::Scenario,
    seeded_bugs::{self, SeededBug},
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Switches on each deliberate bug, and checks that the simulator catches it. First tries the seed that
/// caught it last.
#[derive(Parser)]
struct Arguments {
    /// The names of the bugs to test. Defaults to all.
    names: Vec<String>,
    /// Searches from --first on, without trying each bug's recorded seed before.
    #[arg(long)]
    afresh: bool,
    /// The seed at which the search for a failing run starts.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// How many seeds to try before a bug counts as missed.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// Searches only the seeds whose fleet, as a replay prints it, contains this text, such as MixedCalls.
    #[arg(long, default_value = "")]
    fleet: String,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // Many seeded bugs cause a panic, which the run reports as a failure. Do not print these panics.
    std::panic::set_hook(Box::new(|_| {}));
    let is_selected =
        |bug: &&SeededBug| arguments.names.is_empty() || arguments.names.iter().any(|name| name == bug.name);
    let bugs: Vec<_> = seeded_bugs::all().filter(is_selected).collect();
    if bugs.is_empty() {
        eprintln!("no seeded bug has that name; there are {}", names());
        return ExitCode::from(2);
    }
    // Run each seed without its bug first. A seed that fails anyway would prove nothing about the bug.
    if let Some(failure) = bugs.iter().find_map(|bug| run_seed(bug.seed).failures.into_iter().next()) {
        eprintln!("without any bug, a seed fails {failure}");
        return ExitCode::FAILURE;
    }
    let found = find_catching_seeds(&bugs, &arguments);
    print_results(&bugs, &found, &arguments);
    if found.iter().all(Option::is_some) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints a Markdown table of the results, and warns about recorded seeds that are out of date.
fn print_results(bugs: &[&SeededBug], found: &[Option<(u64, Failure)>], arguments: &Arguments) {
    println!(
        "| seeded bug | what is wrong | must be caught by | caught by | at seed |\n|---|---|---|---|---|"
    );
    for (bug, found) in bugs.iter().zip(found) {
        let (caught_by, seed) = match found {
            Some((seed, failure)) => (failure.checker.unwrap_or("the run itself"), seed.to_string()),
            None => ("**nobody**", format!("none of {}", arguments.seeds)),
        };
        println!(
            "| `{}` | {} | {} | {caught_by} | {seed} |",
            bug.name,
            bug.description,
            bug.checks.join(", ")
        );
    }
    for (bug, found) in bugs.iter().zip(found) {
        if let Some((seed, _)) = found
            && *seed != bug.seed
        {
            eprintln!(
                "{} is no longer caught by seed {}: record the new seed in tests/sim/src/seeded_bugs/",
                bug.name, bug.seed
            );
        }
    }
}

/// Returns, for each bug, the seed and the failure that catch it. Uses all cores.
fn find_catching_seeds(bugs: &[&SeededBug], arguments: &Arguments) -> Vec<Option<(u64, Failure)>> {
    let queue = Mutex::new(bugs.iter().enumerate());
    let found = Mutex::new(vec![None; bugs.len()]);
    // The closure releases the lock before the bug is examined.
    let take_next_bug = || queue.lock().ok()?.next();
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some((index, bug)) = take_next_bug() {
                    let recorded_seed = (!arguments.afresh).then_some(bug.seed);
                    let other_seeds = (arguments.first..arguments.first + arguments.seeds)
                        .filter(|seed| Scenario::draw(*seed).has_fleet_like(&arguments.fleet));
                    let caught = bug.find_catching_seed(recorded_seed.into_iter().chain(other_seeds));
                    if let Ok(mut found) = found.lock() {
                        found[index] = caught;
                    }
                }
            });
        }
    });
    found.into_inner().expect("no thread panics while it holds the lock")
}

fn names() -> String {
    seeded_bugs::all().map(|bug| bug.name).collect::<Vec<_>>().join(", ")
}
