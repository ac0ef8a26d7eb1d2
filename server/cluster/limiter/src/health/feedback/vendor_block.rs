//! Temporarily blocks the limits that a vendor reports as exhausted. Requests to which those limits do not
//! apply are still granted. After the block, the rate of grants rises gradually, for that limit alone, or for
//! the whole key if all calls of the key had to wait.

use crate::{
    call::ReportedCall,
    health::rates::ramp_of,
    limits::{Counters, Limits},
    model::{
        CallOutcome, ClusterTime, Label, LimitName, LogVersion, Nanos, PaceCause, PermitId, Scope, Stamp,
        VendorAnswer,
    },
    permits::Permit,
};

/// A limit of the resource that the vendor names as the reason for a refusal.
struct NamedLimit {
    index: usize,
    /// The key, consumer or subject that selects the call's counter. Empty for a resource-wide limit.
    scope_value: Label,
    /// The limit applies to only some calls of the key: it covers some operations, or counts per consumer or
    /// subject.
    is_narrow: bool,
}

/// Which calls were blocked after a vendor's refusal that states a retry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BlockResult {
    /// The refusal applies to all calls of the key, so no individual limit was blocked.
    NeedsKeyPause,
    /// The refusal applies to only some calls, and their limits were blocked.
    Blocked,
    /// The refusal applies to only some calls, but none of their limits can store another blocked key,
    /// consumer or subject.
    NoRoom,
}

/// Which calls were blocked after a vendor's refusal that states no retry time.
#[derive(Default)]
pub(crate) struct BlockedUntilRoom {
    /// True if the block needs no wider pause: every limit that the vendor named is now blocked, and none of
    /// them covers all calls with this key. If it is false, log versions before 6 lower the rate of grants.
    pub needs_no_wider_pause: bool,
    /// The keys for which all calls are blocked, each with the end of the block. An empty key stands for the
    /// whole resource.
    pub fully_blocked_keys: Vec<(Label, ClusterTime)>,
}

/// Handles a vendor's refusal that names exhausted limits and states the retry time `wait`.
///
/// If each named limit that applies to the call covers only some calls, such as one operation, blocks those
/// limits for `wait`. Otherwise returns `NeedsKeyPause`: every call with this key must wait. It also returns
/// that if it cannot tell which limits apply, because the permit is no longer stored and the report omits the
/// operation, consumer or subject.
pub(crate) fn block_exhausted(
    limits: &mut Limits,
    call: &ReportedCall,
    answer: &VendorAnswer,
    wait: Nanos,
    now: Stamp,
) -> BlockResult {
    // Keep only the limits that apply to this call: a vendor's response may name both the read and the write
    // limit.
    let applicable: Vec<_> =
        answer.exhausted.iter().filter_map(|name| named_limit(limits, call, name)).collect();
    let has_known_scope =
        |name| limits.enforced_position(name).is_some_and(|index| is_scope_known(limits, call, index));
    let affects_only_some_calls =
        applicable.iter().all(|limit| limit.is_narrow) && answer.exhausted.iter().all(has_known_scope);
    if applicable.is_empty() || !affects_only_some_calls {
        return BlockResult::NeedsKeyPause;
    }
    let until = now.cluster + wait;
    // Try to block every limit, even if one of them cannot be stored.
    let mut result = BlockResult::NoRoom;
    for limit in &applicable {
        let is_stored = try_block(limits, limit, until, PaceCause::Pause, call.log_version, now);
        if is_stored {
            result = BlockResult::Blocked;
        }
    }
    result
}

/// Handles a vendor's refusal that names exhausted limits but states no retry time, as when a daily quota was
/// used up outside Tollgate.
///
/// Blocks each named limit until its window has room again according to Tollgate's counter, since the vendor
/// would refuse any earlier call. Ignores reports about a past window, and about calls that were permitted
/// before an operator last defined or resumed the resource.
pub(crate) fn block_until_room(
    limits: &mut Limits,
    call: &ReportedCall,
    answer: &VendorAnswer,
    now: Stamp,
) -> BlockedUntilRoom {
    let is_new_refusal = call.outcome == CallOutcome::Throttled && !call.was_reported;
    let Some((id, permit)) = call.permit.zip(call.stored_permit) else { return BlockedUntilRoom::default() };
    if !is_new_refusal || !limits.is_after_operator_change(call) {
        return BlockedUntilRoom::default();
    }

    let mut blocked = BlockedUntilRoom {
        needs_no_wider_pause: !answer.exhausted.is_empty(),
        fully_blocked_keys: Vec::new(),
    };
    for name in &answer.exhausted {
        let limit = named_limit(limits, call, name);
        let room_in = limit.as_ref().and_then(|limit| exhausted_for(limits, id, permit, limit, now));
        let Some((limit, room_in)) = limit.zip(room_in) else {
            blocked.needs_no_wider_pause = false;
            continue;
        };
        // If the counter tracks use outside Tollgate, that use already stops grants, so the block may end
        // sooner.
        let longest = limits.longest_block(call, answer, limit.index, &limit.scope_value);
        let until = now.cluster + room_in.min(longest);
        let is_stored = try_block(limits, &limit, until, PaceCause::Refusals, call.log_version, now);
        blocked.needs_no_wider_pause &= is_stored && limit.is_narrow;
        if limit.blocks_all_calls(limits) {
            blocked.fully_blocked_keys.push((limit.scope_value, until));
        }
    }
    blocked
}

/// Blocks the limit until the time `until`. Returns `false` if the limit cannot store another blocked key,
/// consumer or subject.
fn try_block(
    limits: &mut Limits,
    limit: &NamedLimit,
    until: ClusterTime,
    cause: PaceCause,
    log_version: LogVersion,
    now: Stamp,
) -> bool {
    let definition = limits.definition();
    // Plan the ramp after the block. If the block stops all calls, the caller
    // sets a ramp for the whole key instead.
    let ramp =
        ramp_of(&definition.limits[limit.index].kind, &definition.feedback, log_version, until, now.cluster);
    let ramp = if limit.blocks_all_calls(limits) { None } else { ramp.map(|ramp| ramp.because(cause)) };
    limits.block(limit.index, &limit.scope_value, until, ramp, now.cluster)
}

impl NamedLimit {
    /// Whether this limit applies to every call of the key or resource, so that blocking it stops all of
    /// them. If so, the gradual recovery of the rate after the block applies to the whole key or resource,
    /// and not only to this limit.
    fn blocks_all_calls(&self, limits: &Limits) -> bool {
        // A limit with a dimension, such as LLM tokens, does not stop the calls that use none of it.
        !self.is_narrow && limits.definition().limits[self.index].dimension.is_none()
    }
}

/// Whether the report has enough information to tell if the limit at `index` applies to the call, and which
/// counter it uses. That is always so if the permit is still stored. Otherwise the report itself must name
/// the operation, consumer or subject that the limit depends on.
fn is_scope_known(limits: &Limits, call: &ReportedCall, index: usize) -> bool {
    if call.stored_permit.is_some() {
        return true;
    }
    let limit = &limits.definition().limits[index];
    let operation = call.caller.operation;
    if operation.is_empty() && !limit.operations.is_empty() && !limits.definition().has_exclusions() {
        return false;
    }
    if !limit.counts(operation) {
        // The limit is known not to apply, so its counter does not matter.
        return true;
    }
    call.caller.scope_value(limit.scope).is_some()
}

/// The limit of that name, if it is enforced and applies to the call.
fn named_limit(limits: &Limits, call: &ReportedCall, name: &LimitName) -> Option<NamedLimit> {
    let index = limits.enforced_position(name)?;
    let limit = &limits.definition().limits[index];
    let scope_value = call.caller.scope_value(limit.scope)?;
    let is_narrow = !limit.operations.is_empty() || matches!(limit.scope, Scope::Consumer | Scope::Subject);
    limit.counts(call.caller.operation).then_some(NamedLimit { index, scope_value, is_narrow })
}

/// How long a limit that the vendor has just reported as exhausted will stay so. `None` for a concurrency
/// limit, whose slots free unpredictably, and for an outdated report.
fn exhausted_for(
    limits: &Limits,
    id: PermitId,
    permit: &Permit,
    limit: &NamedLimit,
    now: Stamp,
) -> Option<Nanos> {
    let Counters::Rate(counters) = &limits.states()[limit.index].counters else { return None };
    let counter = counters.get(&limit.scope_value)?;
    let params = limits.counter_params(limit.index);
    let granted_at = now.before(now.cluster.since(permit.granted_at));
    let is_outdated = limits.states()[limit.index].reported.is_outdated(&limit.scope_value, id);
    if is_outdated || !counter.is_of_this_window(params, granted_at, now) {
        return None;
    }
    Some(counter.exhausted_for(params, now))
}
