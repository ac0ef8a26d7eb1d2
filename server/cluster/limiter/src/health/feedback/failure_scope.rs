//! Decides which other calls must wait when the vendor refuses or fails one call. For example, a 429 for a
//! search may affect only searches, only one user's calls, or all calls with the same API key.
//!
//! A group of calls is identified by its API key and its *labels*: the operation, the consumer and the
//! subject. The vendor's response or preset may say which labels matter. Otherwise they are guessed from the
//! limits that apply to the call.

use crate::{
    call::{CallLabels, ReportedCall},
    health::rates::Rates,
    limits::Limits,
    model::{CallLabel, CallOutcome, CallScope, Limit, LogVersion, Nanos, Resource, Scope, VendorAnswer},
};

/// The subject that presets give to all calls whose user is unknown.
const ANY_USER: &str = "me";

/// The calls that a failure can concern.
pub(crate) struct FailureScope {
    /// The largest group of calls that may be affected.
    pub group: CallScope,
    /// Whether the failure is taken to concern the whole group. Otherwise it may concern only the call's
    /// endpoint.
    pub is_stated: bool,
}

impl FailureScope {
    /// Determines which calls the failure of `call` may affect.
    pub fn of(limits: &Limits, call: &ReportedCall, answer: &VendorAnswer) -> FailureScope {
        let mut group = CallScope::of_key(call.key.clone());
        // Use all calls of the key, unless the call was throttled. A server error may come from a single
        // broken endpoint, so it is not known to affect that whole group.
        if call.outcome != CallOutcome::Throttled {
            return FailureScope { group, is_stated: call.outcome != CallOutcome::ServerError };
        }

        // Narrow the group to the calls that the vendor counts together with the refused call.
        let stated = stated_labels(limits, call, answer);
        let is_endpoint_only = (answer.is_endpoint_only
            && call.log_version >= LogVersion::WAITS_DELAY_FEWER_CALLS)
            || guessed_wait(limits, call, answer).is_some();
        for label in stated.clone().unwrap_or_else(|| labels_of_limits(limits, call)) {
            match label {
                CallLabel::Operation if is_endpoint_only => {
                    group.operation = call.caller.endpoint_or_operation().clone()
                }
                CallLabel::Operation => group.operation = call.caller.operation_or_endpoint().clone(),
                CallLabel::Consumer => group.consumer = call.caller.consumer.clone(),
                CallLabel::Subject => group.subject = call.caller.subject.clone(),
            }
        }
        // If the group is still the whole key but the vendor counts per LLM model, narrow it to the call's
        // operation or endpoint, which names the model.
        if answer.is_per_model && !group.is_narrow() && stated.is_none() {
            group.operation = call.caller.operation_or_endpoint().clone();
        }
        // A guess is trusted if it affects only one consumer or subject.
        let is_stated = stated.is_some() || !group.consumer.is_empty() || !group.subject.is_empty();
        FailureScope { group, is_stated }
    }

    /// The calls to pause if the response asks for a wait, as with `Retry-After`. That is the whole group if
    /// it is known to be affected, and otherwise only the group's calls to the caller's endpoint or
    /// operation. A refusal then also holds no other subject.
    pub fn calls_to_pause(&self, call: &ReportedCall) -> CallScope {
        if self.is_stated {
            return self.group.clone();
        }
        let mut calls =
            CallScope { operation: call.caller.endpoint_or_operation().clone(), ..self.group.clone() };
        if call.outcome == CallOutcome::Throttled && call.log_version >= LogVersion::WAITS_DELAY_FEWER_CALLS {
            calls.subject = call.caller.subject.clone();
        }
        calls
    }
}

/// The response's [guessed wait](VendorAnswer::guessed_wait). It applies only if the call has the labels that
/// select the concerned calls, and the resource is not in shadow.
fn guessed_wait(limits: &Limits, call: &ReportedCall, answer: &VendorAnswer) -> Option<Nanos> {
    if call.log_version < LogVersion::DEFAULT_WAITS_STAY_NARROW {
        return None;
    }
    let wait = answer.guessed_wait?;
    let lacks_label = answer.concerns.iter().flatten().any(|label| match label {
        CallLabel::Operation => call.caller.operation_or_endpoint().is_empty(),
        CallLabel::Consumer => call.caller.consumer.is_empty(),
        CallLabel::Subject => matches!(call.caller.subject.as_str(), "" | ANY_USER),
    });
    let resource = limits.definition();
    let is_in_shadow =
        resource.feedback.pace_floor_percent >= 100 && resource.limits.iter().all(|limit| limit.shadow);
    if lacks_label || is_in_shadow { None } else { Some(wait) }
}

/// How long the response asks other calls to wait.
pub(super) fn wait_of_other_calls(
    limits: &Limits,
    call: &ReportedCall,
    answer: &VendorAnswer,
) -> Option<Nanos> {
    let wait = answer.wait.or_else(|| guessed_wait(limits, call, answer))?;
    Some(wait.min(limits.definition().feedback.longest_wait))
}

/// The labels by which the vendor counts the refused call, if its response or its preset says so.
fn stated_labels(limits: &Limits, call: &ReportedCall, answer: &VendorAnswer) -> Option<Vec<CallLabel>> {
    let exhausted_limits = answer.exhausted.iter().filter_map(|name| limits.enforced_position(name));
    let exhausted_limits: Vec<_> = exhausted_limits
        .map(|index| &limits.definition().limits[index])
        .filter(|limit| may_apply(limit, call))
        .collect();
    // Ignore the named limits if they are exhausted for only one LLM model, because other models can still be
    // called.
    if exhausted_limits.is_empty() || is_of_one_model(call, answer) {
        // Fall back to the labels that the response or the preset states directly, if any.
        return answer.concerns.clone();
    }
    Some(shared_labels(exhausted_limits.into_iter()))
}

/// Whether the limits that the response names are exhausted only for the call's LLM model.
pub(crate) fn is_of_one_model(call: &ReportedCall, answer: &VendorAnswer) -> bool {
    answer.is_per_model && !call.caller.operation_or_endpoint().is_empty()
}

/// Guesses the labels by which the vendor counts calls: returns the labels that all enforced limits of the
/// call depend on. If no limit applies to the call, uses all enforced limits of the resource.
fn labels_of_limits(limits: &Limits, call: &ReportedCall) -> Vec<CallLabel> {
    // A catch-all limit is a precaution, and says nothing about how the vendor counts.
    let enforced = || limits.definition().limits.iter().filter(|limit| !limit.shadow && !limit.catch_all);
    if enforced().any(|limit| may_apply(limit, call)) {
        shared_labels(enforced().filter(|limit| may_apply(limit, call)))
    } else {
        shared_labels(enforced())
    }
}

/// Whether the limit may apply to the call. If the permit is no longer stored, the report may omit the call's
/// operation, consumer or subject. A limit that depends on the missing label is then assumed to apply.
fn may_apply(limit: &Limit, call: &ReportedCall) -> bool {
    let are_labels_known = call.stored_permit.is_some();
    applies_to_call(limit, &call.caller, are_labels_known)
}

/// The call properties (operation, consumer or subject) that all of the given limits depend on. For example,
/// if every limit counts per subject, the result includes the subject. Empty if there are no limits.
pub(crate) fn shared_labels<'a>(mut limits: impl Iterator<Item = &'a Limit>) -> Vec<CallLabel> {
    let Some(first) = limits.next() else { return Vec::new() };
    let mut shared: Vec<_> = first.call_labels().collect();
    for limit in limits {
        shared.retain(|label| limit.call_labels().any(|other| other == *label));
    }
    shared
}

/// Whether the limit applies to the call, judging by its operation, consumer and subject, but not its key.
/// Unless `are_labels_known`, an empty operation, consumer or subject means "unknown", and is assumed to
/// match.
pub(crate) fn applies_to_call(limit: &Limit, caller: &CallLabels, are_labels_known: bool) -> bool {
    if !are_labels_known {
        return caller.operation.is_empty() || limit.counts(caller.operation);
    }
    let has_scope_value = match limit.scope {
        Scope::Resource | Scope::Key => true,
        Scope::Consumer => !caller.consumer.is_empty(),
        Scope::Subject => !caller.subject.is_empty(),
    };
    has_scope_value && limit.counts(caller.operation)
}

/// The normal rates of a group of calls that the vendor refused, from which its reduced rate is computed.
/// They come from the limits that are specific to an operation, consumer or subject. If no such limit
/// applies, they come from the general limits. Among several limits, the one that allows the most calls per
/// second counts.
pub(crate) fn normal_rates<'a>(resource: &'a Resource, call: &ReportedCall, calls: &CallScope) -> Rates<'a> {
    let CallScope { key, operation, consumer, subject } = calls;
    // If the call has no operation, `calls.operation` holds its endpoint, which must not be matched against
    // the limits' patterns.
    let operation = if call.caller.operation.is_empty() { call.caller.operation } else { operation };
    let caller = CallLabels { operation, key, consumer, subject, endpoint: call.caller.endpoint };

    let are_labels_known = true;
    let applying = resource.limits.iter().filter(|limit| applies_to_call(limit, &caller, are_labels_known));
    let specific = applying.clone().filter(|limit| limit.call_labels().next().is_some());
    let counters_per_limit = 1;
    let rates = Rates::by_fastest(
        specific.map(|limit| (limit, counters_per_limit)),
        &resource.feedback,
        call.log_version,
    );
    let has_specific_rate_limit = rates.by_limits.is_some();
    if has_specific_rate_limit {
        return rates;
    }
    let general = applying.filter(|limit| limit.call_labels().next().is_none());
    Rates::by_fastest(general.map(|limit| (limit, counters_per_limit)), &resource.feedback, call.log_version)
}
