//! The deadlines, test calls (probes) and cause of a circuit breaker that has opened. `mod.rs` decides
//! the transitions.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::model::{CallOutcome, CircuitBreaker, CircuitStatus, ClusterTime, Nanos, PermitId};

/// A probe has at least this long to fail before the next probe goes.
const PROBE_GAP_MIN: Nanos = Nanos::from_millis(250);

/// The state of a circuit that is open or half-open.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct OpenState {
    /// When the open period ends and the circuit becomes half-open.
    #[n(0)]
    pub until: ClusterTime,
    /// How often the circuit has opened since it was last closed. At least 1.
    #[n(1)]
    pub times_opened: u32,
    /// The deadline of each probe whose outcome has not been reported. After its deadline, another probe may
    /// start. The entry stays for a while, so that a late report still counts.
    #[n(2)]
    pub probes: BTreeMap<PermitId, ClusterTime>,
    /// The number of probes that have succeeded since the circuit last opened.
    #[n(3)]
    pub succeeded: u32,
    /// Why the circuit opened. `None` in state from a version that did not record this.
    #[n(4)]
    pub cause: Option<OpenCause>,
    /// How long the call took whose failure last opened the circuit, if that is known.
    #[n(5)]
    pub failure_took: Option<Nanos>,
}

/// When and why a circuit first opened since it was last closed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct OpenCause {
    #[n(0)]
    pub at: ClusterTime,
    /// The outcome of the last failed call, which may have been a test call while the circuit was half-open.
    #[n(1)]
    pub last_outcome: CallOutcome,
    #[n(2)]
    pub failures_in_row: u32,
    /// The number of calls in the window when the circuit opened.
    #[n(3)]
    pub calls: u64,
    #[n(4)]
    pub failures: u64,
}

impl OpenState {
    /// Exponential backoff: open for twice as long each time, `open_for · 2^(times_opened − 1)`, at most
    /// `max_open_for`.
    pub fn at(
        now: ClusterTime,
        times_opened: u32,
        breaker: &CircuitBreaker,
        cause: Option<OpenCause>,
    ) -> OpenState {
        let doublings = times_opened.saturating_sub(1).min(u64::BITS - 1);
        let length = breaker.open_for.0.saturating_mul(1 << doublings);
        let until = now + Nanos(length).min(breaker.max_open_for);
        OpenState { until, times_opened, probes: BTreeMap::new(), succeeded: 0, cause, failure_took: None }
    }

    /// Shortens the open period that has just begun, so that work resumes soon after an outage. After a read,
    /// it is a quarter of the failure's age. Any other probe may be lost for good, so the period then still
    /// doubles that age. A breaker that the user has tuned keeps its period.
    pub fn fit_to_age(&mut self, is_read: bool, breaker: &CircuitBreaker, now: ClusterTime) {
        if let Some(cause) = self.cause.as_ref().filter(|_| has_default_settings(breaker)) {
            let age = now.since(cause.at);
            let length =
                if is_read { Nanos(age.0 / 4).max(breaker.open_for) } else { age + breaker.open_for };
            self.until = self.until.min(now + length);
        }
    }

    /// How long a probe holds back the next one. If it lasts much longer than a failure, the vendor is
    /// probably working on it. A breaker that the user has tuned does exactly what its settings say.
    pub fn probe_timeout(&self, breaker: &CircuitBreaker) -> Nanos {
        match self.failure_took {
            Some(took) if has_default_settings(breaker) => {
                (took + took).clamp(PROBE_GAP_MIN, breaker.probe_timeout)
            }
            _ => breaker.probe_timeout,
        }
    }

    /// When the circuit closes automatically if no probe fails. Without this timeout, a circuit would never
    /// close if clients report only failures. The timeout is at least `probe_timeout`, so that a hanging
    /// probe has time to fail.
    pub fn closes_at(&self, breaker: &CircuitBreaker) -> ClusterTime {
        self.until + breaker.max_open_for.max(breaker.probe_timeout)
    }

    /// Builds a partial status that says only when and why the circuit opened. Returns the default status if
    /// that was not recorded.
    pub fn status_with_cause(&self, now: ClusterTime) -> CircuitStatus {
        let Some(cause) = &self.cause else { return CircuitStatus::default() };
        CircuitStatus {
            open_for: Some(now.since(cause.at)),
            opened_by: Some(cause.last_outcome),
            failures_in_row: cause.failures_in_row,
            calls: cause.calls,
            failures: cause.failures,
            ..CircuitStatus::default()
        }
    }
}

fn has_default_settings(breaker: &CircuitBreaker) -> bool {
    *breaker == CircuitBreaker { scope: breaker.scope, ..CircuitBreaker::default() }
}
