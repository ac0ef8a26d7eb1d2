//! Feedback: updates circuit breakers, pauses and limits from the outcomes of calls and the vendor's responses.
//!
//! A client sends feedback either with the release of its permit, or in a separate `Report` command. Both paths end in
//! `apply_feedback`. Comparisons with a `LogVersion` switch newer behaviour off for older log entries, so that all nodes
//! compute the same state from them.

use super::{call_events, circuits, spent_quota, stated_wait, use_by_others, vendor_figures};
use crate::{
    apply::{
        Limiter,
        acquiring::request::{self, CallLabels},
        legacy,
        monitoring::last_entry::is_failure,
        operations::{self, known},
        permits::{arrival, settle},
    },
    model::{
        CallChange, CallId, CallOutcome, CallTarget, CircuitChange, CommandError, CommandOutcome,
        CommandResult, FailureCause, FeedbackRules, Label, LogVersion, Nanos, Pause, PermitId, Report,
        Resource, ResourceName, Retries, Stamp, VendorAnswer, Violation,
    },
    state::{Gate, Permit, Permits, ReleasedCall, ResourceState},
};

/// A call whose outcome is being reported.
#[derive(Clone, Copy)]
pub(crate) struct ReportedCall<'a> {
    /// The key that the call used. Empty if the report is about the whole resource.
    pub key: &'a Label,
    /// The id of the call's permit, if the report names a permit.
    pub permit: Option<PermitId>,
    pub outcome: CallOutcome,
    /// The outcome was reported before, and must not be counted again.
    pub was_reported: bool,
    /// The log version. It selects how the report is applied where Tollgate versions differ.
    pub log_version: LogVersion,
    /// The permit's record, if it is still stored.
    pub stored_permit: Option<&'a Permit>,
    /// The client's upper bound on the time from the grant until the call reached the vendor.
    pub arrived_within: Option<Nanos>,
    /// The call's operation, key, consumer, subject and endpoint. If the permit is no longer stored they come from the report,
    /// and an empty value means unknown.
    pub caller: CallLabels<'a>,
    /// Identifies the call across its retries.
    pub id: Option<CallId>,
    /// The call's cost, which a retry would take from the retry budget.
    pub cost: u64,
}

impl ReportedCall<'_> {
    /// Whether the call was permitted after an operator last defined or resumed the resource. The vendor's responses to earlier
    /// calls must not override the operator. Permit ids rise with each grant, so they show which came first.
    pub fn is_current(&self, state: &ResourceState) -> bool {
        self.permit.is_none_or(|permit| permit.0 > state.ignore_reports_until)
    }

    /// Like [`is_current`](Self::is_current), but also considers when an operator last resumed the call's key.
    pub fn follows_resume(&self, state: &ResourceState) -> bool {
        self.is_current(state)
            && self.permit.is_none_or(|permit| permit > state.conditions.resumed_after(self.key))
    }
}

impl Limiter {
    /// The feedback settings of the resource that was called. `None` if the resource or the permit is not found.
    pub fn feedback_rules(&self, called: &CallTarget) -> Option<&FeedbackRules> {
        let resource = match called {
            CallTarget::Permit(permit) => &self.permits.get(*permit)?.resource,
            CallTarget::Resource { resource, .. } => resource,
        };
        self.state_or_template(resource).map(|state| &*state.effective.feedback)
    }

    /// Whether there is such a resource, or a template that would create it.
    pub fn has_resource(&self, name: &ResourceName) -> bool {
        self.state_or_template(name).is_some()
    }

    /// Checks that a report names its key, which a resource with keys requires if the permit is no longer stored.
    pub fn check_without_permit(&self, report: &Report) -> Result<(), CommandError> {
        let has_keys = self.definition(&report.resource).is_some_and(|resource| !resource.keys.is_empty());
        if has_keys && report.key.is_empty() {
            return Err(CommandError::Invalid(Violation::new(
                "key",
                "is required: the permit is not remembered",
            )));
        }
        Ok(())
    }

    /// Validates a report. If its permit was released recently, returns the labels of that permit's call.
    fn check_report(&self, report: &Report) -> Result<Option<ReleasedCall>, CommandError> {
        check(&report.answer).map_err(CommandError::Invalid)?;
        let state = self.resources.get(&report.resource).ok_or(CommandError::ResourceNotFound)?;
        request::check_key(&state.effective, &report.key).map_err(CommandError::Invalid)?;
        // A permit's operation was checked at its grant, so a later redefinition must not invalidate reports about it.
        if report.permit.is_none() {
            known::check(&state.effective, &report.operation).map_err(CommandError::Invalid)?;
        }
        if report.permit.is_some_and(|permit| !self.was_granted(permit)) {
            return Err(CommandError::PermitNotFound);
        }
        let permit = report.permit.and_then(|id| self.permits.get(id));
        let released = report.permit.and_then(|id| state.released.get(id)).cloned();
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

    /// Applies a `Report` command, which gives feedback about a call without releasing a permit. Returns how long similar calls
    /// must now wait, and whether the call may be retried.
    pub(crate) fn report(&mut self, report: &Report) -> CommandResult {
        let released = self.check_report(report)?;
        let permit = report.permit.and_then(|id| self.permits.get(id));
        let key = match (permit, &released) {
            (Some(permit), _) => permit.key.clone(),
            (None, Some(released)) => released.key.clone(),
            (None, None) => report.key.clone(),
        };
        self.settle_running_call(report);
        self.note_unanswered_report(report);
        let was_reported = self.check_duplicate_and_record(report)?;

        // Describe the call.
        let stored_permit = report.permit.and_then(|id| self.permits.get(id));
        let log_version = self.log_version;
        let now = self.now;
        let newest_permit = PermitId(self.permits_granted);
        let state = self.resources.get_mut(&report.resource).ok_or(CommandError::ResourceNotFound)?;
        let no_endpoint = Label::default();
        let endpoint =
            if log_version >= LogVersion::REFUSALS_START_NARROW { &report.endpoint } else { &no_endpoint };
        let caller = call_labels(report, stored_permit, released.as_ref(), &key, endpoint);
        // Use the cost of a single call, because one permit may cover many calls.
        let cost = operations::cost_of(&state.effective, caller.operation);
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
        };

        if is_uncounted_failure(&call) {
            self.last_entry.calls.push(failure_statistics(report, &call, now));
        }

        // Apply the feedback, and reply with the time for which calls like this one must now wait.
        let retries = allow_retry(state, &call, now);
        let circuit_changes =
            apply_feedback(state, &self.permits, &call, Some(&report.answer), newest_permit, now);
        self.last_entry.call_events.extend(call_events::ended(state, &call, Some(&report.answer), now));
        let caller = CallLabels { key: &key, ..call.caller };
        let wait = match request::gate(state, &caller, now.cluster) {
            Gate::Shut { opens_in: Some(opens_in), .. } => opens_in,
            Gate::Shut { opens_in: None, .. } | Gate::Open => Nanos::ZERO,
        };
        self.note_circuit_changes(circuit_changes);
        Ok(CommandOutcome::Reported(wait, retries))
    }

    /// Records the report's outcome, and returns whether it was reported before. A stored permit remembers that itself. For any
    /// other permit, the resource's list of recent failures decides.
    fn check_duplicate_and_record(&mut self, report: &Report) -> Result<bool, CommandError> {
        let Some(id) = report.permit else { return Ok(false) };
        let is_refused_or_failed = is_trouble(report.outcome);
        let was_reported_on_permit = self.permits.note_report(id, is_refused_or_failed);
        let state = self.resources.get_mut(&report.resource).ok_or(CommandError::ResourceNotFound)?;
        let is_among_recent_failures =
            is_refused_or_failed && state.conditions.check_duplicate_and_record_failure(id);
        Ok(was_reported_on_permit || (is_among_recent_failures && self.permits.get(id).is_none()))
    }

    /// Corrects the debits of the report's permit, if it is still held, to the amounts that the vendor has stated.
    fn settle_running_call(&mut self, report: &Report) {
        if report.answer.amounts.is_empty() || self.log_version < LogVersion::STATED_COSTS_SETTLE {
            return;
        }
        let Some(id) = report.permit else { return };
        if self.live_permit(id).is_err() {
            return;
        }
        let Some(debits) = self.permits.debits_mut(id) else { return };
        let Some(state) = self.resources.get_mut(&report.resource) else { return };
        let memory_before = state.counter_memory();
        settle::on_report(state, debits, &report.answer, self.log_version, self.now);
        self.counter_bytes.change(memory_before, state.counter_memory());
    }
}

/// Takes a call's labels from the best source: its stored permit, the record of its recent release, or else the report.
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

/// Whether a report must add its call to the failure statistics. Refusals, server errors and timeouts count at their first
/// report. A call that the vendor rejected as invalid counts at its release, so a report counts it only if it had no permit.
fn is_uncounted_failure(call: &ReportedCall) -> bool {
    let counts_now = if is_trouble(call.outcome) { !call.was_reported } else { call.permit.is_none() };
    counts_now && is_failure(call.outcome)
}

/// The change to the statistics for a reported failure. It adds no call and no cost, because grants count those.
fn failure_statistics(report: &Report, call: &ReportedCall, now: Stamp) -> CallChange {
    CallChange {
        resource: report.resource.clone(),
        consumer: call.caller.consumer.clone(),
        granted_at: now.cluster,
        calls: 0,
        cost: 0,
        failure: Some(report.outcome),
        cause: FailureCause::of(report.outcome, Some(&report.answer)),
    }
}

/// Applies a call's outcome and the vendor's response to the resource, which affects all its callers. Returns the circuits that
/// changed state. `newest_permit` is the last permit granted so far.
pub(crate) fn apply_feedback(
    state: &mut ResourceState,
    permits: &Permits,
    call: &ReportedCall,
    answer: Option<&VendorAnswer>,
    newest_permit: PermitId,
    now: Stamp,
) -> Vec<CircuitChange> {
    if let Some(permit) = call.stored_permit {
        arrival::note_reported(state, permit);
        if call.outcome == CallOutcome::Ok {
            arrival::note_served(state, permit, call.arrived_within, call.log_version, now);
        }
    }
    if !call.key.is_empty() && !state.effective.keys.contains(call.key) {
        // The key was removed, and reports about it no longer matter.
        return Vec::new();
    }
    if call.log_version < LogVersion::CONTROLLER_RESTRICTS {
        // In these log versions, the limiter itself inferred pauses and reduced rates from failures.
        return legacy::apply_feedback((state, permits), call, answer, newest_permit, now);
    }
    let mut circuit_changes = Vec::new();
    let is_retry = record_attempt(state, call, newest_permit, now);
    if !call.was_reported {
        circuit_changes = circuits::count(state, permits, call, answer, is_retry, newest_permit, now);
        // The slot of an unanswered call is freed after an estimated time. A refusal may mean that this estimate is too short.
        let held_slots = call.stored_permit.is_some_and(|permit| !permit.holds.is_empty());
        if call.outcome == CallOutcome::Throttled && held_slots {
            state.durations.record_refusal(now.cluster);
        }
    }
    if let Some(answer) = answer {
        stated_wait::apply(state, call, answer, is_retry, now);
        vendor_figures::apply(state, call, answer, now);
        spent_quota::apply(state, call, answer, now);
    }
    use_by_others::end_probe(state, call, now);
    circuit_changes
}

/// Records the outcome of this attempt of a call. Returns whether to treat it as a retry that has failed too.
fn record_attempt(
    state: &mut ResourceState,
    call: &ReportedCall,
    newest_permit: PermitId,
    now: Stamp,
) -> bool {
    // Without an id, the attempts of a call cannot be linked.
    let Some(id) = call.id else { return false };
    // Treat a duplicate report like a retry. The first report has already paused other calls if necessary, and the duplicate
    // must not pause them again.
    if call.was_reported {
        return true;
    }
    state.conditions.note_try(id, call.permit, call.outcome, newest_permit, now.cluster)
}

/// Decides whether a call may be retried after a server error or timeout, and spends the resource's retry budget on it. The
/// budget applies only to calls with an id, because a client sends an id only if it may repeat the call.
pub(crate) fn allow_retry(state: &mut ResourceState, call: &ReportedCall, now: Stamp) -> Retries {
    let has_failed = matches!(call.outcome, CallOutcome::ServerError | CallOutcome::Timeout);
    if has_failed && call.id.is_some() && call.log_version >= LogVersion::RETRIES_HAVE_A_BUDGET {
        state.conditions.allow_retry(call.cost, call.was_reported, now.cluster)
    } else {
        Retries::Allowed
    }
}

/// Whether the call was throttled, failed on the server, or timed out. Duplicate reports of these outcomes are ignored, whereas
/// duplicate reports of a success are not detected.
pub(crate) fn is_trouble(outcome: CallOutcome) -> bool {
    matches!(outcome, CallOutcome::Throttled | CallOutcome::ServerError | CallOutcome::Timeout)
}

/// Validates a vendor's response. The API layer has already done so, but the limiter does not trust commands in the log.
pub(crate) fn check(answer: &VendorAnswer) -> Result<(), Violation> {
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
