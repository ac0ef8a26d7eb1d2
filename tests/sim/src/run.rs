//! Runs one scenario and checks its history.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tollgate_limiter::small_steps;

use crate::check::{self, Violation};

use super::{coverage::Coverage, failure::Failure, scenario::Scenario, simulation::Simulation};

/// Seeds that are a multiple of this number run twice, to check determinism.
pub const DETERMINISM_CHECK_INTERVAL: u64 = 20;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The digest of the run's trace.
    pub trace_digest: u64,
    /// The events that the run reached.
    pub coverage: Coverage,
    /// The number of client operations.
    pub operations: u64,
    /// The failures. Empty if the run passed.
    pub failures: Vec<Failure>,
}

impl Outcome {
    /// The first failure, if any.
    pub fn first_failure(&self) -> Option<&Failure> {
        self.failures.first()
    }
}

/// Runs the scenario of a seed. One seed in [`DETERMINISM_CHECK_INTERVAL`] runs twice, and must produce the
/// same trace.
pub fn run_seed(seed: u64) -> Outcome {
    let scenario = Scenario::draw(seed);
    let prints_trace = false;
    let mut outcome = run(&scenario, prints_trace);
    if seed.is_multiple_of(DETERMINISM_CHECK_INTERVAL) && outcome.failures.is_empty() {
        let again = run(&scenario, prints_trace);
        if again.trace_digest != outcome.trace_digest {
            let message =
                format!("two runs differ: {:016x} and {:016x}", outcome.trace_digest, again.trace_digest);
            outcome.failures.push(Failure { check: "determinism".to_owned(), checker: None, message });
        }
    }
    outcome
}

/// Runs a scenario and checks its history. Prints the trace if `prints_trace` is set.
pub fn run(scenario: &Scenario, prints_trace: bool) -> Outcome {
    catch_unwind(AssertUnwindSafe(|| run_and_check(scenario, prints_trace))).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        let failure = Failure {
            check: "panic".to_owned(),
            checker: None,
            message: text.unwrap_or_else(|| "without a message".to_owned()),
        };
        Outcome { failures: vec![failure], ..Outcome::default() }
    })
}

fn run_and_check(scenario: &Scenario, prints_trace: bool) -> Outcome {
    let mut simulation = Simulation::new(scenario, prints_trace);
    // Some scenarios let each log entry update only a few instances, so that faults can interrupt a template
    // change.
    let visited_per_entry = scenario.templates.and_then(|templates| templates.visited_per_entry);
    small_steps::with_instances_per_entry(visited_per_entry, || simulation.run());
    if simulation.failures.is_empty() {
        simulation.check_liveness();
    }
    let verdict = check::run_all(&simulation.history);
    for (event, count) in &verdict.case_counts {
        simulation.coverage.add(event, *count);
    }
    let mut failures = simulation.failures;
    failures.extend(verdict.violations.into_iter().map(failure_from_violation));
    Outcome {
        trace_digest: simulation.trace.digest(),
        operations: simulation.history.operations().len() as u64,
        coverage: simulation.coverage,
        failures,
    }
}

fn failure_from_violation(violation: Violation) -> Failure {
    let evidence: String = violation.evidence.iter().map(|line| format!("\n    {line}")).collect();
    Failure {
        check: violation.property.to_owned(),
        checker: Some(violation.checker),
        message: format!("{}{evidence}", violation.message),
    }
}
