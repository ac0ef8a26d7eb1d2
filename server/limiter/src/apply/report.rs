//! Feedback: how the outcomes of calls and the answers of vendors change circuits, paces, pauses and limits.

use super::{
    Limiter, arrival, known_operations,
    last_entry::is_failure,
    refusal,
    request::{self, CallLabels},
    vendor_block::{self, BlockResult},
    vendor_figures,
};
use crate::{
    log_version::LogVersion,
    model::{
        CallChange, CallOutcome, CallTarget, CircuitChange, CommandError, CommandOutcome, CommandResult,
        FeedbackRules, Label, Nanos, Pause, PermitId, Report, Resource, ResourceName, Stamp, VendorAnswer,
        Violation,
    },
    state::{Gate, Permit, RefusalWait, ReleasedCall, ResourceState},
};

/// A call about which something is reported.
pub(super) struct Call<'a> {
    /// The key that the call used; empty: the report is about the resource as a whole.
    pub key: &'a Label,
    pub permit: Option<PermitId>,
    pub outcome: CallOutcome,
    /// The outcome was reported before, and counts only once.
    pub was_reported: bool,
    /// The rules by which the report is applied.
    pub rules: LogVersion,
    /// The permit, while it is remembered.
    pub granted: Option<&'a Permit>,
    /// See [`Release::arrived_within`](crate::Release::arrived_within).
    pub arrived_within: Option<Nanos>,
    /// The caller and the operation. For a permit that is not remembered, this is only what the report says; what the report
    /// omits is unknown.
    pub caller: CallLabels<'a>,
}

impl Limiter {
    /// The rules for feedback on calls of a resource, or on the call of a permit that is remembered.
    pub fn feedback_rules(&self, called: &CallTarget) -> Option<&FeedbackRules> {
        let resource = match called {
            CallTarget::With(permit) => &self.permits.get(*permit)?.resource,
            CallTarget::Of { resource, .. } => resource,
        };
        self.resources.get(resource).map(|state| &*state.definition.feedback)
    }

    /// Whether there is such a resource.
    pub fn has_resource(&self, name: &ResourceName) -> bool {
        self.resources.get(name).is_some()
    }

    /// Whether a report says enough although its permit is not remembered.
    pub fn check_without_permit(&self, report: &Report) -> Result<(), CommandError> {
        let has_keys = self.definition(&report.resource).is_some_and(|resource| !resource.keys.is_empty());
        match has_keys && report.key.is_empty() {
            true => {
                Err(CommandError::Invalid(Violation::new("key", "is required: the permit is not remembered")))
            }
            false => Ok(()),
        }
    }

    pub(super) fn report(&mut self, report: &Report) -> CommandResult {
        check(&report.answer).map_err(CommandError::Invalid)?;
        let state = self.resources.get(&report.resource).ok_or(CommandError::ResourceNotFound)?;
        request::check_key(&state.definition, &report.key).map_err(CommandError::Invalid)?;
        // A permit was granted for what it says: a change of the resource does not stop reports on it.
        if report.permit.is_none() {
            known_operations::check(&state.definition, &report.operation).map_err(CommandError::Invalid)?;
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
        if report.permit.is_some() && permit.is_none() && released.is_none() {
            self.check_without_permit(report)?;
        }
        let Report { operation, consumer, subject, .. } = report;
        let key = match (permit, &released) {
            (Some(permit), _) => permit.key.clone(),
            (None, Some(released)) => released.key.clone(),
            (None, None) => report.key.clone(),
        };
        let is_trouble = is_trouble(report.outcome);
        let was_reported_on_permit = report.permit.is_some_and(|id| self.permits.note_report(id, is_trouble));
        let granted = report.permit.and_then(|id| self.permits.get(id));
        let (rules, now, newest) = (self.rules, self.now, PermitId(self.permits_granted));
        let state = self.resources.get_mut(&report.resource).ok_or(CommandError::ResourceNotFound)?;
        let troubled = report.permit.filter(|_| is_trouble);
        let is_repeated = troubled.is_some_and(|id| state.conditions.note_trouble(id));
        let was_reported = was_reported_on_permit || is_repeated && granted.is_none();
        let reported = match &released {
            Some(ReleasedCall { operation, consumer, subject, .. }) => {
                CallLabels { operation, key: &key, consumer, subject }
            }
            None => CallLabels { operation, key: &key, consumer, subject },
        };
        let caller = granted.map_or(reported, CallLabels::with);
        let call = Call {
            arrived_within: None,
            key: &key,
            permit: report.permit,
            outcome: report.outcome,
            was_reported,
            rules,
            granted,
            caller,
        };
        // A wrong request that had a permit is counted when that is released.
        let is_new = if is_trouble { !was_reported } else { report.permit.is_none() };
        if is_new && is_failure(report.outcome) {
            self.last_entry.calls.push(CallChange {
                resource: report.resource.clone(),
                consumer: call.caller.consumer.clone(),
                granted_at: now.cluster,
                calls: 0,
                cost: 0,
                failure: Some(report.outcome),
            });
        }
        let circuit_change = apply_feedback(state, &call, Some(&report.answer), newest, now);
        let caller = CallLabels { key: &key, ..call.caller };
        let shut_for = match request::gate(state, &caller, now.cluster) {
            Gate::Shut { opens_in: Some(opens_in), .. } => opens_in,
            Gate::Shut { opens_in: None, .. } | Gate::Open => Nanos::ZERO,
        };
        self.note_circuit_changes(circuit_change);
        Ok(CommandOutcome::Reported(shut_for))
    }
}

/// Applies an outcome and a vendor's answer to everybody who calls the resource. Returns the change of a
/// circuit, if there was one.
pub(super) fn apply_feedback(
    state: &mut ResourceState,
    call: &Call,
    answer: Option<&VendorAnswer>,
    newest: PermitId,
    now: Stamp,
) -> Option<CircuitChange> {
    if let Some(permit) = call.granted.filter(|_| call.outcome == CallOutcome::Ok) {
        arrival::note_served(state, permit, call.arrived_within, (call.rules, now));
    }
    if !call.key.is_empty() && !state.definition.keys.contains(call.key) {
        // The key was removed, and reports about it no longer matter.
        return None;
    }
    let at = (newest, now.cluster);
    let longest = state.definition.feedback.longest_wait;
    // An operator's order overrides what vendors reported on calls that were permitted before it.
    let is_current = call.permit.is_none_or(|permit| permit.0 > state.spoken_after);
    let wait = answer.and_then(|answer| answer.wait).map(|wait| wait.min(longest));
    let waits = answer.zip(wait).filter(|_| is_current);
    let concerned = answer.and_then(|answer| refusal::concerned(state, call, answer));
    let block_result =
        waits.map(|(answer, wait)| vendor_block::block_exhausted(state, call, answer, wait, now));
    let without_wait = answer.filter(|_| wait.is_none());
    let blocked = without_wait
        .map(|answer| vendor_block::block_until_room(state, call, answer, now))
        .unwrap_or_default();
    // Where no more such calls can be remembered, the refusal concerns all calls of the key.
    let is_narrow = answer.zip(concerned).is_some_and(|(answer, calls)| {
        let is_news = is_current && (!call.was_reported || wait.is_some());
        let wait = match wait {
            Some(wait) => RefusalWait::Said(wait),
            None if blocked.is_narrow => RefusalWait::ByLimit,
            None => RefusalWait::Unsaid,
        };
        let is_held = block_result == Some(BlockResult::Blocked) || !is_news;
        is_held || refusal::hold(state, (call, &calls), answer, wait, (newest, now))
    });
    let ResourceState { definition, availability, conditions, .. } = &mut *state;
    let mut circuit_change = None;
    if !call.was_reported {
        circuit_change = conditions.ended(definition, call.key, call.permit, call.outcome, at);
        // Releases without an answer are in logs from before refusals were taken into account.
        if call.outcome == CallOutcome::Throttled
            && answer.is_some()
            && block_result != Some(BlockResult::Blocked)
            && !is_narrow
        {
            // For narrow limits we know when they have room again, as well as if the vendor had said it.
            let says_when = wait.is_some() && block_result != Some(BlockResult::NoRoom) || blocked.is_narrow;
            conditions.refused(definition, call.key, call.permit, says_when, at);
        }
    }
    for (key, until) in &blocked.shut {
        conditions.held_back(definition, key, *until, now.cluster);
    }
    if let Some((answer, wait)) = waits.filter(|_| block_result == Some(BlockResult::All) && !is_narrow) {
        let until = now.cluster + wait;
        availability.hold_back(call.key, until, &answer.reason);
        conditions.held_back(definition, call.key, until, now.cluster);
    }
    let Some(permit) = call.permit.filter(|_| is_current) else {
        return circuit_change;
    };
    for reported in answer.into_iter().flat_map(|answer| &answer.limits) {
        vendor_figures::tighten(state, permit, reported, now);
        if let Some(granted) = call.granted.filter(|_| !call.was_reported) {
            vendor_figures::debit_others(state, (permit, granted), reported, (call.rules, now));
        }
    }
    circuit_change
}

/// Whether the outcome is a sign of trouble. Trouble counts once per call; a success may be reported twice.
pub(super) fn is_trouble(outcome: CallOutcome) -> bool {
    matches!(outcome, CallOutcome::Throttled | CallOutcome::ServerError | CallOutcome::Timeout)
}

/// Repeats the checks of the wire: what is in the log is checked all the same.
pub(super) fn check(answer: &VendorAnswer) -> Result<(), Violation> {
    let (least, most) = (Pause::SHORTEST, VendorAnswer::LONGEST_WAIT);
    if let Some(wait) = answer.wait.filter(|wait| !(least..=most).contains(wait)) {
        return Err(Violation::new("wait", format!("must be {least} to {most}, not {wait}")));
    }
    let reported = answer.limits.len().max(answer.exhausted.len());
    if reported > Resource::MAX_LIMITS {
        let problem = format!("must be {} at most, not {reported}", Resource::MAX_LIMITS);
        return Err(Violation::new("limits", problem));
    }
    Ok(())
}
