//! Which calls a refusal concerns. The vendor's answer says it, by naming limits or by what its preset knows. Where the answer is
//! silent, the limits that apply to the call do: if all of them count only some calls, so does the one that the vendor enforced.

use super::{operations::applies, report::Call, request::CallLabels, vendor_figures::position};
use crate::{
    log_version::LogVersion,
    model::{CallLabel, CallOutcome, CallScope, Limit, PermitId, Scope, Stamp, VendorAnswer},
    state::{Rates, RefusalWait, ResourceState, rate},
};

/// The calls that a refusal concerns, if those are not all calls of the key.
pub(super) fn concerned(state: &ResourceState, call: &Call, answer: &VendorAnswer) -> Option<CallScope> {
    if call.rules < LogVersion::REFUSALS_HAVE_A_SCOPE || call.outcome != CallOutcome::Throttled {
        return None;
    }
    let definition = &state.definition;
    // What a report without a remembered permit does not tell may have been anything.
    let may_count = |limit: &&Limit| counts(limit, &call.caller, call.granted.is_some());
    let enforced = || definition.limits.iter().filter(|limit| !limit.shadow);
    let applying = || enforced().filter(may_count);
    let named = || {
        let limits = answer.exhausted.iter().filter_map(|name| position(state, name));
        limits.map(|at| &definition.limits[at]).filter(may_count)
    };
    let labels = if named().next().is_some() {
        shared_labels(named())
    } else if let Some(concerns) = &answer.concerns {
        concerns.clone()
    } else if applying().next().is_some() {
        shared_labels(applying())
    } else {
        shared_labels(enforced())
    };
    let mut calls = CallScope::of_key(call.key.clone());
    for label in labels {
        match label {
            CallLabel::Operation => calls.operation = call.caller.operation.clone(),
            CallLabel::Consumer => calls.consumer = call.caller.consumer.clone(),
            CallLabel::Subject => calls.subject = call.caller.subject.clone(),
        }
    }
    (calls.is_narrow() && !crate::seeded_bug!("refusal-holds-all")).then_some(calls)
}

/// Lets the calls wait that the refusal concerns. Returns whether that is remembered.
pub(super) fn hold(
    state: &mut ResourceState,
    (call, calls): (&Call, &CallScope),
    answer: &VendorAnswer,
    wait: RefusalWait,
    (newest, now): (PermitId, Stamp),
) -> bool {
    let definition = state.definition.clone();
    let rates = Rates { rules: &definition.feedback, by_limits: full_rate(&definition.limits, calls) };
    crate::seeded_bug!("refusal-holds-nobody")
        || state.refused.refused(calls, rates, (call.permit, wait, &answer.reason), (newest, now.cluster))
}

/// The labels by which all of the limits select calls; none without a limit.
fn shared_labels<'a>(mut limits: impl Iterator<Item = &'a Limit>) -> Vec<CallLabel> {
    let first = limits.next().map(|limit| limit.call_labels().collect()).unwrap_or_default();
    limits.fold(first, |mut shared: Vec<_>, limit| {
        shared.retain(|label| limit.call_labels().any(|other| other == *label));
        shared
    })
}

/// Whether the limit counts calls with these labels, or may do so if not all labels are known. The key does not matter.
fn counts(limit: &Limit, caller: &CallLabels, are_known: bool) -> bool {
    let has_value = match limit.scope {
        Scope::Resource | Scope::Key => true,
        Scope::Consumer => !caller.consumer.is_empty(),
        Scope::Subject => !caller.subject.is_empty(),
    };
    let is_any_operation = !are_known && caller.operation.is_empty();
    (has_value || !are_known) && (is_any_operation || applies(&limit.operations, caller.operation))
}

/// The highest rate that limits allow in the long run for these calls: by those that count only some calls, if there are any.
fn full_rate(limits: &[Limit], calls: &CallScope) -> Option<u64> {
    let caller = CallLabels::in_scope(calls);
    let fastest = |is_narrow: bool| {
        let limits = limits.iter().filter(|limit| !limit.shadow && limit.dimension.is_none());
        let limits = limits.filter(|limit| limit.call_labels().next().is_some() == is_narrow);
        limits.filter(|limit| counts(limit, &caller, true)).filter_map(|limit| rate(&limit.kind)).max()
    };
    fastest(true).or_else(|| fastest(false))
}
