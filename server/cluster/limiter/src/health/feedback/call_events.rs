//! Builds the events that describe grants and the outcomes of vendor calls. The leader's controller
//! (`server/cluster/control`) reads them to decide when to pause or slow calls. Before
//! `LogVersion::CONTROLLER_RESTRICTS` there are no events, because the limiter decides that itself.

use super::failure_scope::{FailureScope, wait_of_other_calls};
use crate::{
    call::{CallLabels, ReportedCall},
    health::Health,
    limits::{Counters, Limits},
    model::{
        CallEvent, CallEventKind, CallFailure, CallOutcome, CallScope, FailureKind, Limit, LimitUse,
        PermitId, Resource, Scope, Stamp, VendorAnswer,
    },
};

/// The event for a granted permit.
pub(crate) fn granted(
    health: &Health,
    limits: &Limits,
    caller: &CallLabels,
    permit: PermitId,
    cost: u64,
    now: Stamp,
) -> CallEvent {
    CallEvent { permit: Some(permit), ..event(health, limits, caller, cost, CallEventKind::Granted, now) }
}

/// The event for a release or a report. `None` if the outcome was reported before, or if an operator has
/// edited or resumed the resource since the grant.
pub(crate) fn ended(health: &Health, limits: &Limits, call: &ReportedCall, now: Stamp) -> Option<CallEvent> {
    let predates_operator_change = !health.is_after_operator_change(limits, call);
    if predates_operator_change {
        return None;
    }
    if call.was_reported {
        return None;
    }
    let kind = outcome_kind(limits, call, now);
    let granted_at = call.stored_permit.map_or(now.cluster, |permit| permit.granted_at);
    Some(CallEvent {
        permit: call.permit,
        granted_at,
        ..event(health, limits, &call.caller, call.cost, kind, now)
    })
}

/// Classifies the outcome of a call for the controller.
fn outcome_kind(limits: &Limits, call: &ReportedCall, now: Stamp) -> CallEventKind {
    let failed = |kind| CallEventKind::Failed(Box::new(failure(limits, call, kind, now)));
    if let Some(permit) = call.stored_permit
        && call.outcome == CallOutcome::NotSent
        && !permit.debits.is_empty()
        && !permit.was_silent
        && limits.is_too_old_to_use(permit, now)
    {
        return CallEventKind::ReturnedLate(now.cluster.since(permit.granted_at));
    }
    // Count a client error, such as a 404, as served, because the vendor has processed the call. Without a
    // stored permit, the time of the call is unknown, which `ServedEarlier` expresses.
    match call.outcome {
        CallOutcome::Ok | CallOutcome::ClientError if call.stored_permit.is_none() => {
            CallEventKind::ServedEarlier
        }
        CallOutcome::Ok | CallOutcome::ClientError => CallEventKind::Served,
        CallOutcome::NotSent | CallOutcome::Unknown => CallEventKind::Inconclusive,
        CallOutcome::Throttled => failed(FailureKind::Refused),
        CallOutcome::ServerError if call.answer.is_some_and(|answer| answer.status == 503) => {
            failed(FailureKind::Unavailable)
        }
        CallOutcome::ServerError | CallOutcome::Timeout => failed(FailureKind::Error),
    }
}

/// An event without a permit, as if the call had been granted now.
fn event(
    health: &Health,
    limits: &Limits,
    caller: &CallLabels,
    cost: u64,
    kind: CallEventKind,
    now: Stamp,
) -> CallEvent {
    let call = caller.scope_with_endpoint();
    CallEvent {
        resource: limits.definition().name.clone(),
        // The epoch changes when an operator edits or resumes the resource, which makes the controller start
        // afresh.
        epoch: health.epoch(limits),
        permit: None,
        granted_at: now.cluster,
        labels: call.labels,
        endpoint: call.endpoint,
        cost,
        kind,
    }
}

/// Describes a failed call. Its `group` is the widest set of calls that the failure can concern, usually all
/// calls of its API key.
fn failure(limits: &Limits, call: &ReportedCall, kind: FailureKind, now: Stamp) -> CallFailure {
    let no_answer = VendorAnswer::default();
    let answer = call.answer.unwrap_or(&no_answer);
    let feedback = &*limits.definition().feedback;
    let group = FailureScope::of(limits, call, answer).group;
    CallFailure {
        kind,
        call_id: call.id,
        wait: wait_of_other_calls(limits, call, answer),
        limits: limit_uses(limits, &call.caller, &group, answer, now),
        group,
        feedback: feedback.clone(),
        has_breaker: limits.definition().circuit_breaker.is_some(),
    }
}

/// The current use of each limit that may explain the failure of a call.
fn limit_uses(
    limits: &Limits,
    caller: &CallLabels,
    group: &CallScope,
    answer: &VendorAnswer,
    now: Stamp,
) -> Vec<LimitUse> {
    let mut uses = Vec::new();
    for (limit_index, limit) in limits.definition().limits.iter().enumerate() {
        // Skip limits that are not enforced, that are not the vendor's, that count another unit than the cost
        // (such as tokens), or that do not apply.
        if limit.shadow || limit.catch_all || limit.dimension.is_some() || !limit.counts(caller.operation) {
            continue;
        }
        // Skip a concurrency limit that calls outside the group also use, because lowering it would slow
        // those calls too.
        if limit.kind.concurrency().is_some() && counts_calls_outside(limits.definition(), limit, group) {
            continue;
        }
        let Some(scope_value) = caller.scope_value(limit.scope) else { continue };
        let used = match &limits.states()[limit_index].counters {
            Counters::Rate(counters) => counters
                .get(&scope_value)
                .map(|counter| counter.used(limits.counter_params(limit_index), now)),
            Counters::Slots(counters) => {
                let slots = counters.get(&scope_value).zip(limit.kind.concurrency());
                slots.map(|(slots, params)| slots.counting(params, now.cluster))
            }
        };
        uses.push(LimitUse {
            limit: limit.name.clone(),
            scope_value,
            amount: limit.kind.amount_per_period(),
            period: limit.kind.period(),
            used: used.unwrap_or(0),
            is_named: answer.exhausted.contains(&limit.name),
            labels: limit.call_labels().collect(),
        });
    }
    uses
}

/// Whether the limit's counter also counts calls of other keys, operations, consumers or subjects than the
/// group's.
fn counts_calls_outside(resource: &Resource, limit: &Limit, group: &CallScope) -> bool {
    // An empty label means that the group includes all values, so that no call is outside it in that respect.
    let has_other_keys = resource.keys.len() > 1 && !group.key.is_empty() && limit.scope != Scope::Key;
    let has_other_operations = !group.operation.is_empty() && limit.operations.is_empty();
    let has_other_consumers = !group.consumer.is_empty() && limit.scope != Scope::Consumer;
    let has_other_subjects = !group.subject.is_empty() && limit.scope != Scope::Subject;
    has_other_keys || has_other_operations || has_other_consumers || has_other_subjects
}
