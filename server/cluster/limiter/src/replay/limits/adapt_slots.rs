//! Lowers the usable slots of a concurrency limit if the vendor seems to refuse calls because too many run at
//! once. Only log entries before `LogVersion::CONTROLLER_RESTRICTS` use this code, so its behaviour must not
//! change.
//!
//! `record_refusal` picks the limit that probably caused a refusal, and passes the evidence to that limit's
//! `legacy_reduced_slots`, which decides on the number of slots. `record_served` passes successes to it.

use super::usable_slots::SlotRefusal;
use crate::{
    call::{CallLabels, ReportedCall},
    counter::Slots,
    limits::{Counters, Limits},
    model::{PermitId, Stamp, VendorAnswer},
    permits::{Debited, OpenCalls, Permit, PermitSlot},
};

/// How many of the calls in flight are compared with a refused call.
const COMPARED_CALLS_MAX: usize = 16;

/// The counter in which a permit holds a slot of an enforced limit.
struct Pool<'a> {
    limit_index: usize,
    /// The permit's own slot.
    slot: &'a PermitSlot,
    slots: &'a Slots,
    /// The other calls that count against the limit.
    other_calls: u32,
    /// The number of slots, after any earlier reduction.
    usable: u32,
}

/// Learns from a call with slots that the vendor has served.
pub(crate) fn record_served(limits: &mut Limits, permit: &Permit, now: Stamp) {
    for slot in &permit.slots {
        let Some(limit_index) = limits.position(slot.limit) else { continue };
        let defined = limits.counter_params(limit_index).kind.concurrency().map_or(0, |params| params.slots);
        if let Some(usable) = limits.states[limit_index].legacy_reduced_slots.get_mut() {
            usable.record_success(&slot.scope_value, defined, now.cluster);
        }
    }
}

/// Records a refusal. Returns `true` if it is handled by using fewer slots, so that the rate of grants need
/// not be reduced. `is_paced` means that earlier refusals have reduced the rate of the call.
pub(crate) fn record_refusal(
    limits: &mut Limits,
    open_calls: OpenCalls,
    call: &ReportedCall,
    answer: &VendorAnswer,
    is_retry: bool,
    is_paced: bool,
    now: Stamp,
) -> bool {
    let Some((id, permit)) = call.permit.zip(call.stored_permit) else { return false };
    let Some(pool) = suspected_pool(limits, id, permit, answer, is_paced, now) else { return false };
    // If at least 3 in 4 calls in flight have the refused operation or endpoint, the refusal is taken to
    // concern all calls.
    let action = call.caller.operation_or_endpoint();
    let others = pool.slots.held().filter(|(_, held)| held.permit != id).take(COMPARED_CALLS_MAX);
    let others: Vec<_> = others.filter_map(|(_, held)| open_calls.permit(held.permit)).collect();
    let alike = others
        .iter()
        .filter(|other| CallLabels::from_permit(other).operation_or_endpoint() == action)
        .count();
    // `exhausted` lists the limits that the vendor says were exceeded.
    let names_a_limit = !answer.exhausted.is_empty();
    let refusal = SlotRefusal {
        beside: pool.other_calls,
        action,
        is_typical: names_a_limit || 4 * alike >= 3 * others.len(),
        is_retry,
        recovery: limits.effective.feedback.pace_recovery,
    };
    let (limit_index, value) = (pool.limit_index, pool.slot.scope_value.clone());
    limits.states[limit_index].legacy_reduced_slots.record_refusal(&value, &refusal, now.cluster)
}

/// The fullest of the permit's concurrency limits, unless the response or the call's rate limits point to
/// another cause.
fn suspected_pool<'a>(
    limits: &'a Limits,
    id: PermitId,
    permit: &'a Permit,
    answer: &VendorAnswer,
    is_paced: bool,
    now: Stamp,
) -> Option<Pool<'a>> {
    let is_named =
        |limit_index| answer.exhausted.iter().any(|name| limits.enforced_position(name) == Some(limit_index));
    // A limit fits if the response names it. If the response names none, the limit must count by each label,
    // such as the subject, to which the vendor has confined its refusal.
    let fits_response = |pool: &Pool| {
        let limit = &limits.effective.limits[pool.limit_index];
        let is_as_narrow = |label| limit.call_labels().any(|own| own == label);
        match answer.exhausted.is_empty() {
            true => !answer.is_per_model && answer.concerns.iter().flatten().copied().all(is_as_narrow),
            false => is_named(pool.limit_index),
        }
    };
    let pools = permit.slots.iter().filter_map(|slot| Pool::of(limits, id, slot, now)).filter(fits_response);
    // Compare the used slots, including the refused call, in thousandths of the usable slots.
    let pool = pools.max_by_key(|pool| u64::from(pool.other_calls + 1) * 1_000 / u64::from(pool.usable))?;
    let is_suspect = match pool.other_calls + 1 {
        // The resource is configured never to slow down.
        _ if limits.effective.feedback.pace_floor_percent >= 100 => false,
        _ if is_named(pool.limit_index) => true,
        // Earlier refusals have already been blamed on the rate.
        _ if is_paced => false,
        held if held >= pool.usable => true,
        // Slots were still free, so suspect them only if no rate limit explains the refusal.
        _ => !is_rate_spent(limits, permit, now),
    };
    is_suspect.then_some(pool)
}

impl<'a> Pool<'a> {
    fn of(limits: &'a Limits, id: PermitId, slot: &'a PermitSlot, now: Stamp) -> Option<Pool<'a>> {
        let limit_index = limits
            .position(slot.limit)
            .filter(|limit_index| !limits.effective.limits[*limit_index].shadow)?;
        let Counters::Slots(counters) = &limits.states[limit_index].counters else { return None };
        let (params, slots) =
            (limits.counter_params(limit_index).kind.concurrency()?, counters.get(&slot.scope_value)?);
        let own =
            slots.get(slot.index).filter(|held| held.permit == id && held.counts_at(params, now.cluster));
        let other_calls = slots.counting(params, now.cluster) - u64::from(own.is_some());
        let usable =
            limits.states[limit_index].legacy_reduced_slots.of(&slot.scope_value, params.slots, now.cluster);
        Some(Pool { limit_index, slot, slots, other_calls: u32::try_from(other_calls).ok()?, usable })
    }
}

/// Whether one of the call's rate limits has no room for two more such calls.
pub(crate) fn is_rate_spent(limits: &Limits, permit: &Permit, now: Stamp) -> bool {
    permit.debits.iter().any(|Debited { limit, scope_value, debit, .. }| {
        let Some(limit_index) =
            limits.position(*limit).filter(|limit_index| !limits.effective.limits[*limit_index].shadow)
        else {
            return false;
        };
        let Counters::Rate(counters) = &limits.states[limit_index].counters else { return false };
        let available = counters
            .get(scope_value)
            .map(|counter| counter.available(limits.counter_params(limit_index), now));
        available.is_some_and(|available| i128::from(available) < 2 * i128::from(debit.amount()))
    })
}
