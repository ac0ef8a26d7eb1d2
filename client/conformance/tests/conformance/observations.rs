//! Collects observations during a scenario, and checks them against its expectations.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use tollgate_conformance::Scenario;
use tollgate_mock_vendor::Ledger;

use crate::adapter::Report;

/// The `outcome` of a command that the client cannot support.
const NOT_IN_THIS_LANGUAGE: &str = "not in this language";

/// Everything that was observed during one scenario.
#[derive(Default)]
pub struct Observations {
    pub steps: Vec<StepCommands>,
    /// The adapters' reports, in order of arrival.
    pub reports: Vec<Report>,
    /// The standard error of all processes.
    pub log: String,
    /// The tokens, which must not appear in any error or log.
    pub secrets: BTreeSet<String>,
    pub sockets_max: usize,
    /// The mock vendor's record of the calls that it received.
    pub ledger: Ledger,
    pub bad_page_calls: usize,
}

/// The commands of one step.
pub struct StepCommands {
    pub ids: Range<u64>,
    /// A text that the error message of each command must contain.
    pub error_contains: Option<String>,
    /// By how many positions a command may finish ahead of the sequence in which the commands were sent.
    pub max_reordering: Option<u64>,
}

impl Observations {
    /// A line of statistics that helps to debug a failure.
    pub fn summary(&self) -> String {
        let refused = self.ledger.refused().count();
        format!(
            "{:?}; the vendor saw {} calls, {} at a time, refused {refused}, and made {} twice; {} sockets at most",
            self.outcome_counts(),
            self.ledger.calls.len(),
            self.ledger.highest_concurrency,
            self.ledger.made_twice().len(),
            self.sockets_max,
        )
    }

    /// The distinct errors of commands, followed by the lines of the log.
    pub fn messages(&self) -> impl Iterator<Item = &str> {
        let errors: BTreeSet<_> = self.reports.iter().filter_map(|report| report.error.as_deref()).collect();
        errors.into_iter().chain(self.log.lines())
    }

    /// Describes each expectation that was not met.
    pub fn failures(&self, scenario: &Scenario) -> Vec<String> {
        let outcomes = self.outcome_counts();
        let mut failures = Vec::new();
        if outcomes.contains_key(NOT_IN_THIS_LANGUAGE) {
            // The scenario does not apply to this client.
            return failures;
        }

        let refused = self.ledger.refused().count();
        let vendor_has_unknown_limit = scenario.vendor_per_second.is_some();
        if refused > 0 && !vendor_has_unknown_limit {
            failures.push(format!("the vendor refused {:?}", self.ledger.refused_by_limit()));
        }
        let duplicates = self.ledger.made_twice();
        if !duplicates.is_empty() {
            failures.push(format!("calls that must not be repeated were made twice: {duplicates:?}"));
        }

        if let Some(expected) = &scenario.expect.ended
            && outcomes != *expected
        {
            failures.push(format!("commands must end as {expected:?}"));
        }
        if let Some(expected) = scenario.expect.calls
            && self.ledger.calls.len() - refused != expected
        {
            failures.push(format!("{expected} calls must reach the vendor"));
        }
        if let Some(expected) = scenario.expect.bad_page_calls
            && self.bad_page_calls != expected
        {
            failures.push(format!("{expected} calls must reach the bad page, not {}", self.bad_page_calls));
        }
        if let Some(max_sockets) = scenario.expect.sockets
            && self.sockets_max > max_sockets
        {
            failures.push(format!("no process may open more than {max_sockets} sockets"));
        }

        for secret in &self.secrets {
            if self.messages().any(|text| text.contains(secret)) {
                failures.push("a token appears in an error or in the log".to_owned());
            }
        }
        for step in &self.steps {
            failures.extend(self.check_step(step));
        }
        failures
    }

    /// Checks a step's `error_contains` and `max_reordering`. Returns the first violation, or `None` if the
    /// step has passed.
    fn check_step(&self, step: &StepCommands) -> Option<String> {
        let reports: Vec<_> = self.reports.iter().filter(|report| step.ids.contains(&report.id)).collect();
        if let Some(expected) = &step.error_contains {
            for Report { id, error, .. } in &reports {
                if !error.as_ref().is_some_and(|error| error.contains(expected)) {
                    return Some(format!("the error of command {id} must contain {expected}: {error:?}"));
                }
            }
        }

        // A command that was sent fifth and ended third has a lead of 2. A step without `max_reordering`
        // allows any lead.
        let allowed_lead = step.max_reordering?;
        let mut largest_lead = 0;
        for (end_position, report) in reports.iter().enumerate() {
            let start_position = report.id - step.ids.start;
            let lead = start_position.saturating_sub(end_position as u64);
            largest_lead = largest_lead.max(lead);
        }
        if largest_lead > allowed_lead {
            Some(format!("a command finished ahead of {largest_lead} earlier commands"))
        } else {
            None
        }
    }

    /// Counts the commands by outcome, such as `done` or `denied`.
    fn outcome_counts(&self) -> BTreeMap<String, u64> {
        let mut outcomes = BTreeMap::new();
        for report in &self.reports {
            *outcomes.entry(report.outcome.clone()).or_default() += 1;
        }
        outcomes
    }
}
