//! Applies a `Report` command, which gives feedback about a call without releasing its permit.
//!
//! This file finds out which call the report is about and whether it is a duplicate, and passes it to
//! `outcome.rs`. If the call had a permit, that permit is in one of three states:
//!
//! * *Stored*: the `PermitTable` has it. It is also *live* until it ends, but may stay stored after its
//!   lease has expired.
//! * *Recently released*: the resource still has the labels of its call, as a `ReleasedCall`.
//! * *Forgotten*: only the report describes the call.

use super::{Permit, ReleasedCall, outcome};
use crate::{
    Limiter,
    call::{CallLabels, ReportedCall},
    health::Gate,
    limits::{
        operations::{self, known},
        request,
    },
    model::{
        CallChange, CallEnd, CallOutcome, CommandError, CommandOutcome, CommandResult, Label, LogVersion,
        Nanos, Pause, Report, Resource, Stamp, VendorAnswer, Violation,
    },
};

impl Limiter {
    /// Applies a `Report` command, which gives feedback about a call without releasing a permit. Returns how
    /// long similar calls must now wait, and whether the call may be retried.
    pub(crate) fn report(&mut self, report: &Report) -> CommandResult {
        let released = self.check_report(report)?;
        let key = self.reported_key(report, released.as_ref());
        self.settle_live_permit(report);
        // If the call holds slots and got no response, start their `unanswered_hold`.
        self.note_unanswered_report(report);
        self.note_reported_504(report);
        let was_reported = self.check_duplicate_and_record(report)?;

        // Describe the call.
        let stored_permit = report.permit.and_then(|id| self.permits.table.get(id));
        let log_version = self.log_version;
        let now = self.now;

        let state = self.resources.get_mut(&report.resource).ok_or(CommandError::ResourceNotFound)?;
        // Older log versions ignore the report's endpoint.
        let no_endpoint = Label::default();
        let endpoint = if log_version >= LogVersion::REFUSALS_PAUSE_ENDPOINT_FIRST {
            &report.endpoint
        } else {
            &no_endpoint
        };
        let caller = call_labels(report, stored_permit, released.as_ref(), &key, endpoint);
        // Use the cost of a single call, because one permit may cover many calls.
        let cost = operations::cost_of(state.definition(), caller.operation);
        let call = ReportedCall {
            arrived_within: None,
            key: &key,
            permit: report.permit,
            outcome: report.outcome,
            was_reported,
            log_version,
            stored_permit,
            caller,
            id: report.call_id,
            cost,
            answer: Some(&report.answer),
            newest_permit: self.permits.last_granted(),
            is_at_instance: state.origin.template().is_some(),
        };

        self.events.calls.push(statistics(report, &call, now));

        // Apply the feedback, and reply with the time for which calls like this one must now wait.
        let retries = outcome::apply(state, &self.permits.table, &call, &mut self.events, now);
        let caller = CallLabels { key: &key, ..call.caller };
        let is_retry = false;
        let wait = match state.health.gate(state.definition(), &caller, is_retry, now.cluster) {
            Gate::Shut { opens_in: Some(opens_in), .. } => opens_in,
            Gate::Shut { opens_in: None, .. } | Gate::Open => Nanos::ZERO,
        };

        Ok(CommandOutcome::Reported(wait, retries))
    }

    /// Validates a report. If its permit was released recently, returns the labels of that permit's call.
    fn check_report(&self, report: &Report) -> Result<Option<ReleasedCall>, CommandError> {
        check_answer(&report.answer).map_err(CommandError::Invalid)?;
        let state = self.resources.get(&report.resource).ok_or(CommandError::ResourceNotFound)?;
        request::check_key(state.definition(), &report.key).map_err(CommandError::Invalid)?;
        // A permit's operation was checked at its grant, so a later redefinition must not invalidate reports
        // about it.
        if report.permit.is_none() {
            known::check(state.definition(), &report.operation).map_err(CommandError::Invalid)?;
        }
        if report.permit.is_some_and(|permit| !self.permits.was_granted(permit)) {
            return Err(CommandError::PermitNotFound);
        }
        let permit = report.permit.and_then(|id| self.permits.table.get(id));
        let released = report.permit.and_then(|id| state.permits.released.get(id)).cloned();
        if permit.is_some_and(|permit| permit.resource != report.resource) {
            let problem = "is the id of a permit of another resource";
            return Err(CommandError::Invalid(Violation::new("permit_id", problem)));
        }
        let is_permit_forgotten = report.permit.is_some() && permit.is_none() && released.is_none();
        if is_permit_forgotten {
            self.check_without_permit(report)?;
        }
        Ok(released)
    }

    /// Checks that a report names its key, which a resource with keys requires if the permit is no longer
    /// stored.
    pub(crate) fn check_without_permit(&self, report: &Report) -> Result<(), CommandError> {
        let has_keys = self.definition(&report.resource).is_some_and(|resource| !resource.keys.is_empty());
        if has_keys && report.key.is_empty() {
            return Err(CommandError::Invalid(Violation::new(
                "key",
                "is required: the permit is not remembered",
            )));
        }
        Ok(())
    }

    /// The API key that the reported call used. The permit's own key takes precedence over the key that the
    /// report names.
    fn reported_key(&self, report: &Report, released: Option<&ReleasedCall>) -> Label {
        let permit = report.permit.and_then(|id| self.permits.table.get(id));
        match (permit, released) {
            (Some(permit), _) => permit.key.clone(),
            (None, Some(released)) => released.key.clone(),
            (None, None) => report.key.clone(),
        }
    }

    /// Corrects the debits of the report's permit, if it is live, to the amounts that the vendor has stated.
    fn settle_live_permit(&mut self, report: &Report) {
        if report.answer.amounts.is_empty() || self.log_version < LogVersion::VENDOR_COSTS_CORRECT_DEBITS {
            return;
        }
        let Some(id) = report.permit else { return };
        if self.live_permit(id).is_err() {
            return;
        }
        let Some(debits) = self.permits.table.debits_mut(id) else { return };
        let Some(state) = self.resources.get_mut(&report.resource) else { return };
        let memory_before = state.limits.counter_memory();
        state.limits.settle_early(debits, &report.answer, self.log_version, self.now);
        self.counter_bytes.change(memory_before, state.limits.counter_memory());
    }

    /// Records the report's outcome, and returns whether it was reported before. A stored permit remembers
    /// that itself. For any other permit, the resource's list of recent failures decides.
    fn check_duplicate_and_record(&mut self, report: &Report) -> Result<bool, CommandError> {
        let Some(id) = report.permit else { return Ok(false) };
        let was_reported_on_permit = self.permits.table.note_report(id, is_refused_or_failed(report.outcome));
        let state = self.resources.get_mut(&report.resource).ok_or(CommandError::ResourceNotFound)?;
        let is_among_recent_failures = is_refused_or_failed(report.outcome) && state.health.on_failure(id);
        Ok(was_reported_on_permit || (is_among_recent_failures && self.permits.table.get(id).is_none()))
    }
}

/// Takes a call's labels from the best source: its stored permit, the record of its recent release, or else
/// the report.
fn call_labels<'a>(
    report: &'a Report,
    stored_permit: Option<&'a Permit>,
    released: Option<&'a ReleasedCall>,
    key: &'a Label,
    endpoint: &'a Label,
) -> CallLabels<'a> {
    if let Some(permit) = stored_permit {
        return CallLabels::from_permit(permit).or_endpoint(endpoint);
    }
    if let Some(ReleasedCall { operation, consumer, subject, .. }) = released {
        return CallLabels { operation, key, consumer, subject, endpoint };
    }
    let Report { operation, consumer, subject, .. } = report;
    CallLabels { operation, key, consumer, subject, endpoint }
}

/// Whether a report must add its call to the failure statistics.
fn is_uncounted_failure(call: &ReportedCall) -> bool {
    match call.outcome {
        // These outcomes count at their first report.
        CallOutcome::Throttled | CallOutcome::ServerError | CallOutcome::Timeout => !call.was_reported,
        // A call that the vendor rejected as invalid counts at the release of its permit, if it has one.
        CallOutcome::ClientError => call.permit.is_none(),
        CallOutcome::Ok | CallOutcome::NotSent | CallOutcome::Unknown => false,
    }
}

/// The change to the statistics for a report. It adds no call and no cost, because grants count those.
fn statistics(report: &Report, call: &ReportedCall, now: Stamp) -> CallChange {
    let is_duplicate = is_refused_or_failed(report.outcome) && call.was_reported;
    CallChange {
        resource: report.resource.clone(),
        consumer: call.caller.consumer.clone(),
        endpoint: call.caller.endpoint_or_operation().clone(),
        permit: report.permit,
        call_id: report.call_id,
        granted_at: call.stored_permit.map_or(now.cluster, |permit| permit.granted_at),
        calls: 0,
        cost: 0,
        failure: is_uncounted_failure(call).then_some(report.outcome),
        result: if is_duplicate { None } else { CallEnd::of(report.outcome, Some(&report.answer)) },
        given_up: None,
    }
}

/// Whether the call was throttled, failed on the server, or timed out. Duplicate reports of these outcomes
/// are ignored, whereas duplicate reports of a success are not detected.
pub(super) fn is_refused_or_failed(outcome: CallOutcome) -> bool {
    matches!(outcome, CallOutcome::Throttled | CallOutcome::ServerError | CallOutcome::Timeout)
}

/// Validates a vendor's response. The API layer has already done so, but the limiter does not trust commands
/// in the log.
pub(super) fn check_answer(answer: &VendorAnswer) -> Result<(), Violation> {
    let shortest_wait = Pause::SHORTEST;
    let longest_wait = VendorAnswer::LONGEST_WAIT;
    if let Some(wait) = answer.wait.filter(|wait| !(shortest_wait..=longest_wait).contains(wait)) {
        return Err(Violation::new("wait", format!("must be {shortest_wait} to {longest_wait}, not {wait}")));
    }
    let longest_list = answer.limits.len().max(answer.exhausted.len()).max(answer.amounts.len());
    if longest_list > Resource::MAX_LIMITS {
        let problem = format!("must be {} at most, not {longest_list}", Resource::MAX_LIMITS);
        return Err(Violation::new("limits", problem));
    }
    Ok(())
}
