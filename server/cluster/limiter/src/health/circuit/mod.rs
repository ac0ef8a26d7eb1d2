//! The state of one circuit breaker: closed, open or half-open. See [`CircuitBreaker`] for the rules.
//!
//! A closed circuit lets calls pass, and opens after too many failures. An open circuit grants nothing until
//! a deadline. It is then half-open, and allows a few *probes*: test calls whose outcomes close it or open it
//! again. If no probe fails for long enough, it *closes by timeout*.
//!
//! No timer fires for these deadlines: the state is derived from the time. So a circuit that has closed by
//! timeout is still stored as opened, until the next grant or report resets it.
//!
//! Outcomes are reported in any order, but permit ids follow the order of grants. A report about a permit
//! that was granted before the circuit last closed is outdated, and is ignored. While the circuit is not
//! closed, only the outcomes of probes count. Methods that may close the circuit therefore take
//! `last_granted`, the id of the newest permit so far.

mod evidence;
mod open;
mod outcome_window;

use minicbor::{Decode, Encode};

use self::{
    evidence::{CircuitEvidence, Weight},
    open::{OpenCause, OpenState},
    outcome_window::{OutcomeWindow, Outcomes},
};
use crate::{
    model::{
        CallOutcome, CircuitBreaker, CircuitState, CircuitStatus, ClusterTime, Label, LogVersion, Nanos,
        PermitId,
    },
    permits::OpenCalls,
};

/// The maximum number of timed-out probes that are kept because their outcome may still be reported.
const PROBES_REMEMBERED: usize = 1_000;

/// The value of `OpenState::times_opened` when a closed circuit opens.
const FIRST_OPENING: u32 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Circuit {
    #[n(0)]
    failures_in_row: u32,
    /// The recent calls and failures, from which the failure rate is computed.
    #[n(1)]
    calls: OutcomeWindow,
    /// Set while the circuit is open or half-open.
    #[n(2)]
    opened: Option<OpenState>,
    /// The last permit that was granted before the circuit closed.
    #[n(3)]
    closed_after: u64,
    /// Which permits and endpoints have recently failed or succeeded. This decides how much a new failure
    /// counts.
    #[cbor(n(4), default, skip_if = "CircuitEvidence::is_empty")]
    evidence: CircuitEvidence,
}

/// The outcome of a call, as one circuit counts it.
#[derive(Clone, Copy)]
pub(crate) struct CountedCall<'a> {
    pub permit: Option<PermitId>,
    pub outcome: CallOutcome,
    /// The time since the call's grant, if that is known.
    pub took: Option<Nanos>,
    pub endpoint: &'a Label,
    pub version: LogVersion,
    /// The circuit's key. Empty for the circuit of the whole resource.
    pub key: &'a Label,
    /// The resource's unreleased permits. `None` before log version 6: those versions count outcomes in the
    /// order of their reports, and do not use `CircuitEvidence`.
    pub open_calls: Option<OpenCalls<'a>>,
}

impl CountedCall<'_> {
    fn is_read(&self) -> bool {
        matches!(self.endpoint.as_str().split_once(' '), Some(("GET" | "HEAD", _)))
    }

    fn uses_evidence(&self) -> bool {
        self.open_calls.is_some()
    }
}

impl Circuit {
    /// A closed circuit without failures.
    pub(crate) fn closed_after(last_granted: PermitId) -> Circuit {
        Circuit { closed_after: last_granted.0, ..Circuit::default() }
    }

    /// How long until a permit can be granted. The result is exact unless the outcome of a probe is reported
    /// first.
    pub(crate) fn wait(&self, breaker: &CircuitBreaker, now: ClusterTime) -> Nanos {
        let Some(opened) = self.still_opened(breaker, now) else { return Nanos::ZERO };
        if now < opened.until {
            return opened.until.since(now);
        }

        // The circuit is half-open. Wait until fewer than `breaker.probes` probes are in flight, or until it
        // closes. The probes in flight exceed `breaker.probes` only if that setting was lowered.
        let mut deadlines: Vec<_> =
            opened.probes.values().copied().filter(|deadline| now < *deadline).collect();
        let Some(surplus) = deadlines.len().checked_sub(breaker.probes as usize) else { return Nanos::ZERO };
        deadlines.sort_unstable();
        // One probe more than the surplus must time out: with 3 in flight and 2 allowed, wait for the second
        // deadline.
        match deadlines.get(surplus) {
            Some(&deadline) => deadline.min(opened.closes_at(breaker)).since(now),
            None => Nanos::ZERO,
        }
    }

    /// Whether the circuit's open period is over, but the circuit has not been reset yet. Permits must then
    /// be granted in queue order.
    ///
    /// The next permit is either for a probe, or the first after the circuit closed by timeout. In the second
    /// case it starts the gradual return to the full rate, so it must not overtake the requests that already
    /// wait.
    pub(crate) fn is_rationed(&self, now: ClusterTime) -> bool {
        self.opened.as_ref().is_some_and(|opened| opened.until <= now)
    }

    /// Whether the outcome of any probe is still unreported. If the circuit has since closed by timeout, the
    /// report will have no effect.
    pub(crate) fn awaits_probes(&self) -> bool {
        self.opened.as_ref().is_some_and(|opened| !opened.probes.is_empty())
    }

    /// Whether the permit is for a probe whose outcome is still to be reported.
    pub(crate) fn is_probe(&self, permit: Option<PermitId>) -> bool {
        self.opened.as_ref().zip(permit).is_some_and(|(opened, permit)| opened.probes.contains_key(&permit))
    }

    /// Opens a closed circuit at once, because the vendor has rejected the key. If the call was a probe, it
    /// counts as failed. Returns the new status if the circuit's state changed.
    pub(crate) fn trip(
        &mut self,
        permit: PermitId,
        breaker: &CircuitBreaker,
        last_granted: PermitId,
        now: ClusterTime,
    ) -> Option<CircuitStatus> {
        let last_outcome = CallOutcome::ClientError;
        if self.is_probe(Some(permit)) {
            self.reopen(last_outcome, breaker, now);
            return self.status(breaker, now);
        }
        let closed_status = self.close_if_timed_out(last_granted, breaker, now);
        if self.opened.is_some() || self.is_outdated(permit) {
            return closed_status;
        }
        let cause = OpenCause { at: now, last_outcome, failures_in_row: 1, calls: 1, failures: 1 };
        self.open(cause, breaker, now);
        self.status(breaker, now)
    }

    /// Extends the deadline of a probe after its lease was renewed, unless the probe has already timed out.
    pub(crate) fn extend_probe(
        &mut self,
        permit: PermitId,
        granted_at: ClusterTime,
        lease_end: ClusterTime,
        breaker: &CircuitBreaker,
        now: ClusterTime,
    ) {
        let Some(opened) = &mut self.opened else { return };
        let end = lease_end.min(granted_at + opened.probe_timeout(breaker));
        if let Some(deadline) = opened.probes.get_mut(&permit)
            && now < *deadline
        {
            *deadline = end.max(*deadline);
        }
    }

    /// Records that a permit was granted. If the permit is for a probe, the probe times out no later than
    /// `lease_end`.
    ///
    /// If the circuit has been half-open for long enough without a failed probe, this closes it and returns
    /// the new status.
    pub(crate) fn record_grant(
        &mut self,
        permit: PermitId,
        lease_end: Option<ClusterTime>,
        breaker: &CircuitBreaker,
        now: ClusterTime,
    ) -> Option<CircuitStatus> {
        // A circuit that closes ignores the outcomes of all permits up to a given id. Pass the id before this
        // permit, so that this permit's outcome still counts.
        let previous_permit = PermitId(permit.0.saturating_sub(1));
        let closed_status = self.close_if_timed_out(previous_permit, breaker, now);
        self.record_probe(permit, lease_end, breaker, now);
        closed_status
    }

    /// Remembers the permit as a probe, if the circuit is half-open.
    fn record_probe(
        &mut self,
        permit: PermitId,
        lease_end: Option<ClusterTime>,
        breaker: &CircuitBreaker,
        now: ClusterTime,
    ) {
        let Some(opened) = self.opened.as_mut().filter(|opened| opened.until <= now) else { return };
        let timeout = now + opened.probe_timeout(breaker);
        opened.probes.insert(permit, lease_end.map_or(timeout, |end| end.min(timeout)));
        // Probes that timed out stay in the map, because their outcome may still be reported late. If there
        // are too many, evict the oldest.
        if opened.probes.len() > breaker.probes as usize + PROBES_REMEMBERED {
            let oldest = opened.probes.iter().find(|(_, end)| **end <= now).map(|(permit, _)| *permit);
            if let Some(oldest) = oldest {
                opened.probes.remove(&oldest);
            }
        }
    }

    /// Records the outcome of a call. A call without a permit id counts only while the circuit is closed,
    /// because it may not be a probe.
    ///
    /// Returns the new status if the circuit opened, opened again after a failed probe, or closed. If the
    /// circuit had closed by timeout and this call opens it again, the status is open.
    pub(crate) fn record_outcome(
        &mut self,
        call: CountedCall,
        breaker: &CircuitBreaker,
        last_granted: PermitId,
        now: ClusterTime,
    ) -> Option<CircuitStatus> {
        let closed_status = self.close_if_timed_out(last_granted, breaker, now);
        let new_status = if self.opened.is_some() {
            self.count_probe(call.permit, call.outcome, breaker, last_granted, now)
        } else {
            self.count_while_closed(call, breaker, now)
        };
        if new_status.is_some()
            && let Some(opened) = &mut self.opened
        {
            opened.failure_took = call.took;
            if call.version >= LogVersion::READS_PROBE_SOON {
                opened.fit_to_age(call.is_read(), breaker, now);
                return self.status(breaker, now);
            }
        }
        new_status.or(closed_status)
    }

    /// Records the outcome of a call while the circuit is closed. Returns the new status if the circuit
    /// opens.
    fn count_while_closed(
        &mut self,
        call: CountedCall,
        breaker: &CircuitBreaker,
        now: ClusterTime,
    ) -> Option<CircuitStatus> {
        // Ignore an outcome that is neither a success nor a failure.
        let succeeded = call.outcome.succeeded()?;
        if call.permit.is_some_and(|permit| self.is_outdated(permit)) {
            return None;
        }
        // If no call has ended for a whole window, a new failure is not part of the earlier outage. The count
        // of consecutive failures then restarts.
        if self.calls.total(breaker.window, now).calls == 0 {
            self.failures_in_row = 0;
            self.evidence = CircuitEvidence::default();
        }

        if succeeded {
            self.count_success(call, breaker.window, now);
            return None;
        }
        let weight = self.count_failure(call, breaker.window, now);
        if weight == Weight::Ignored {
            return None;
        }

        let must_open =
            self.has_failed_in_a_row(call, breaker) || self.has_reached_failure_rate(call, breaker, now);
        if !must_open {
            return None;
        }
        let Outcomes { calls, failures } = self.calls.total(breaker.window, now);
        let failures_in_row = self.failures_in_row;
        let cause = OpenCause { at: now, last_outcome: call.outcome, failures_in_row, calls, failures };
        self.open(cause, breaker, now);
        self.status(breaker, now)
    }

    /// Whether the permit was granted before the circuit last closed.
    fn is_outdated(&self, permit: PermitId) -> bool {
        permit.0 <= self.closed_after
    }

    fn count_success(&mut self, call: CountedCall, window: Nanos, now: ClusterTime) {
        self.calls.count_success(window, now);
        // With evidence, the failures of calls that were granted after this one stay in the count.
        self.failures_in_row = if call.uses_evidence() {
            self.evidence.record_success(call.permit, call.endpoint, now)
        } else {
            0
        };
    }

    /// Counts a failure, and returns its weight: whether it counts towards both the failure rate and the
    /// failures in a row, only towards the failures in a row, or not at all.
    fn count_failure(&mut self, call: CountedCall, window: Nanos, now: ClusterTime) -> Weight {
        let weight = if call.uses_evidence() {
            self.evidence.record_endpoint_failure(call.endpoint, window, now)
        } else {
            Weight::Full
        };
        match weight {
            Weight::Full => self.calls.count_failure(window, now),
            Weight::InRowOnly => {}
            Weight::Ignored => return weight,
        }
        let extends_run = !call.uses_evidence() || self.evidence.extend_failure_run(call.permit);
        if extends_run {
            self.failures_in_row = self.failures_in_row.saturating_add(1);
        }
        weight
    }

    /// Opens a closed circuit, and resets its counts.
    fn open(&mut self, cause: OpenCause, breaker: &CircuitBreaker, now: ClusterTime) {
        let opened = OpenState::at(now, FIRST_OPENING, breaker, Some(cause));
        *self = Circuit { opened: Some(opened), ..Circuit::default() };
    }

    /// Closes and resets the circuit, and returns the status to report.
    fn close(&mut self, last_granted: PermitId, now: ClusterTime) -> Option<CircuitStatus> {
        let closed_status = self.status_if_closed(now);
        *self = Circuit::closed_after(last_granted);
        closed_status
    }

    /// Whether enough consecutive calls have failed. A call in flight between them breaks the run, because it
    /// may yet succeed.
    fn has_failed_in_a_row(&self, call: CountedCall, breaker: &CircuitBreaker) -> bool {
        let needed = breaker.consecutive_failures;
        let is_threshold_off = needed == 0;
        if is_threshold_off || self.failures_in_row < needed {
            return false;
        }
        let Some(open_calls) = call.open_calls else { return true };
        !self.evidence.is_interrupted(needed, call.key, open_calls)
    }

    /// Whether the failure rate in the window has reached the breaker's threshold.
    fn has_reached_failure_rate(
        &self,
        call: CountedCall,
        breaker: &CircuitBreaker,
        now: ClusterTime,
    ) -> bool {
        let Outcomes { calls, failures } = self.calls.total(breaker.window, now);
        let percent = u64::from(breaker.failure_percent);
        let is_threshold_off = percent == 0;
        if is_threshold_off || calls < u64::from(breaker.minimum_calls) || failures * 100 < calls * percent {
            return false;
        }
        // Check again with the earlier calls in flight counted as successes, because errors often return
        // sooner than successes.
        let Some((open_calls, permit)) = call.open_calls.zip(call.permit) else { return true };
        let in_flight = open_calls.count(None, permit, call.key, now - breaker.window);
        failures * 100 >= (calls + in_flight) * percent
    }

    /// Records an outcome while the circuit is not closed. Returns the new status if the circuit closes or
    /// opens again.
    fn count_probe(
        &mut self,
        permit: Option<PermitId>,
        outcome: CallOutcome,
        breaker: &CircuitBreaker,
        last_granted: PermitId,
        now: ClusterTime,
    ) -> Option<CircuitStatus> {
        // Only a probe counts, and only if its outcome is a clear success or failure.
        let opened = self.opened.as_mut()?;
        let was_probe = opened.probes.remove(&permit?).is_some();
        if !was_probe {
            return None;
        }
        let succeeded = outcome.succeeded()?;
        if !succeeded {
            self.reopen(outcome, breaker, now);
            return self.status(breaker, now);
        }
        opened.succeeded += 1;
        if opened.succeeded < breaker.probes {
            return None;
        }
        self.close(last_granted, now)
    }

    fn reopen(&mut self, outcome: CallOutcome, breaker: &CircuitBreaker, now: ClusterTime) {
        let Some(opened) = &mut self.opened else { return };
        let cause = opened.cause.take().map(|cause| OpenCause { last_outcome: outcome, ..cause });
        *opened = OpenState::at(now, opened.times_opened.saturating_add(1), breaker, cause);
    }

    /// Closes and resets the circuit if it has been half-open for long enough without a failed probe. Returns
    /// the new status in that case. Later reports about its probes, and about all permits up to the id
    /// `last_granted`, are ignored.
    fn close_if_timed_out(
        &mut self,
        last_granted: PermitId,
        breaker: &CircuitBreaker,
        now: ClusterTime,
    ) -> Option<CircuitStatus> {
        if now < self.opened.as_ref()?.closes_at(breaker) {
            return None;
        }
        self.close(last_granted, now)
    }

    /// The state of the open or half-open circuit. `None` if the circuit is closed, or has closed by timeout.
    fn still_opened(&self, breaker: &CircuitBreaker, now: ClusterTime) -> Option<&OpenState> {
        self.opened.as_ref().filter(|opened| now < opened.closes_at(breaker))
    }

    /// The status to report if the circuit closes now, including why it had opened. `None` if it is already
    /// closed.
    pub(crate) fn status_if_closed(&self, now: ClusterTime) -> Option<CircuitStatus> {
        let opened = self.opened.as_ref()?;
        Some(CircuitStatus {
            times_opened: opened.times_opened,
            probes_succeeded: opened.succeeded,
            ..opened.status_with_cause(now)
        })
    }

    /// The circuit's status, or `None` if it is closed and has no recent failures.
    pub(crate) fn status(&self, breaker: &CircuitBreaker, now: ClusterTime) -> Option<CircuitStatus> {
        let left = self.wait(breaker, now);
        let Some(opened) = self.still_opened(breaker, now) else {
            let Outcomes { calls, failures } = self.calls.total(breaker.window, now);
            let status = CircuitStatus {
                failures_in_row: self.failures_in_row,
                calls,
                failures,
                ..Default::default()
            };
            return (failures > 0).then_some(status);
        };
        let state = if now < opened.until { CircuitState::Open } else { CircuitState::HalfOpen };
        Some(CircuitStatus {
            state,
            left,
            times_opened: opened.times_opened,
            probes_out: opened.probes.values().filter(|end| now < **end).count() as u32,
            probes_succeeded: opened.succeeded,
            ..opened.status_with_cause(now)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn an_old_encoding_of_a_circuit_without_a_cause_is_decoded() {
        let until = ClusterTime(7);
        let probes = BTreeMap::from([(PermitId(3), ClusterTime(9))]);
        let old_encoding = minicbor::to_vec((until, 2u32, &probes, 1u32)).unwrap();
        let opened: OpenState = minicbor::decode(&old_encoding).unwrap();
        assert_eq!(
            opened,
            OpenState { until, times_opened: 2, probes, succeeded: 1, cause: None, failure_took: None }
        );
        let circuit = Circuit { opened: Some(opened), ..Circuit::default() };
        let status = circuit.status(&CircuitBreaker::default(), ClusterTime(8)).unwrap();
        assert_eq!(status.times_opened, 2);
        assert_eq!(status.open_for, None);
        assert_eq!(status.opened_by, None);
    }

    #[test]
    fn a_half_open_circuit_does_not_close_before_the_probe_timeout() {
        let breaker =
            CircuitBreaker { max_open_for: Nanos(3), probe_timeout: Nanos(10), ..CircuitBreaker::default() };
        let opened = OpenState::at(ClusterTime(5), FIRST_OPENING, &breaker, None);
        assert_eq!(opened.until, ClusterTime(5 + 3));
        assert_eq!(opened.closes_at(&breaker), ClusterTime(5 + 3 + 10));

        // A probe that starts just before that time holds back other calls only until the circuit closes.
        let mut circuit = Circuit { opened: Some(opened), ..Circuit::default() };
        circuit.record_grant(PermitId(7), None, &breaker, ClusterTime(17));
        assert_eq!(circuit.wait(&breaker, ClusterTime(17)), Nanos(1));
        assert_eq!(circuit.wait(&breaker, ClusterTime(18)), Nanos::ZERO);
        assert_eq!(circuit.status(&breaker, ClusterTime(18)), None);
        let closed_status = circuit.record_grant(PermitId(8), None, &breaker, ClusterTime(18));
        assert_eq!(closed_status.map(|closed_status| closed_status.state), Some(CircuitState::Closed));
        assert_eq!(circuit, Circuit::closed_after(PermitId(7)));
    }
}
