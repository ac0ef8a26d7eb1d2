//! Logs when circuit breakers open or close. A template can have thousands of instances, and a vendor's
//! outage opens all their circuits. So only the first few changes are logged, and the rest are counted.

use std::collections::BTreeMap;

use tollgate_limiter::{CircuitChange, CircuitState, CircuitStatus, Nanos, ResourceName};
use tracing::{
    field::{debug, display},
    info, warn,
};

use crate::LOG_TARGET;

/// The maximum number of changes that are logged for the instances of one template in one [`PERIOD`].
const LOGGED_MAX: u64 = 10;

const PERIOD: Nanos = Nanos::from_secs(60);

/// Counts the recent changes of each template's circuits.
#[derive(Default)]
pub struct CircuitLog {
    by_template: BTreeMap<ResourceName, Period>,
}

/// The changes of one template's circuits in the period that began with the first of them.
struct Period {
    began: Nanos,
    changes: u64,
}

impl CircuitLog {
    /// Logs a change, unless its template has already had `LOGGED_MAX` changes in this period.
    pub fn record(&mut self, change: &CircuitChange, template: Option<&ResourceName>, now: Nanos) {
        if template.is_none_or(|template| self.count_change(template, now) <= LOGGED_MAX) {
            log(change);
        }
    }

    /// Ends the periods that are over, and logs how many of their changes were left out.
    pub fn summarise(&mut self, now: Nanos) {
        self.by_template.retain(|resource, Period { began, changes }| {
            let is_over = now.saturating_sub(*began) >= PERIOD;
            if is_over && *changes > LOGGED_MAX {
                let omitted = *changes - LOGGED_MAX;
                warn!(target: LOG_TARGET, %resource, omitted, "more circuits of instances have opened or closed; see `tollgate resource why`");
            }
            !is_over
        });
    }

    /// Counts a change, and returns the template's number of changes in this period.
    fn count_change(&mut self, template: &ResourceName, now: Nanos) -> u64 {
        let period = self.by_template.entry(template.clone()).or_insert(Period { began: now, changes: 0 });
        period.changes += 1;
        period.changes
    }
}

/// Logs that a circuit opened or closed.
fn log(CircuitChange { resource, key, circuit }: &CircuitChange) {
    let CircuitStatus { times_opened: times, failures_in_row, calls, failures, .. } = circuit;
    let open_for = circuit.open_for.map(display);
    // The outcome of the call that last opened the circuit.
    let last = circuit.opened_by.map(debug);
    match circuit.state {
        CircuitState::Closed => {
            info!(target: LOG_TARGET, %resource, %key, times, open_for, "a circuit has closed")
        }
        CircuitState::Open | CircuitState::HalfOpen => {
            let left = display(circuit.left);
            warn!(
                target: LOG_TARGET,
                %resource, %key, times, open_for, last, failures_in_row, failures, calls, left,
                "a circuit has opened"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn circuit_state_changes_are_counted_per_template_and_logging_period() {
        let one = ResourceName::or_template("one/*").unwrap();
        let other = ResourceName::or_template("other/*").unwrap();
        let mut log = CircuitLog::default();
        assert_eq!([&one, &one, &other].map(|name| log.count_change(name, Nanos::ZERO)), [1, 2, 1]);
        log.summarise(Nanos::from_secs(59));
        assert_eq!(log.count_change(&one, Nanos::from_secs(59)), 3);
        log.summarise(PERIOD);
        assert_eq!(log.count_change(&one, PERIOD), 1);
    }
}
