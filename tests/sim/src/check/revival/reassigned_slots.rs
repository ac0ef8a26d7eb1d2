//! Checks from the clients' replies that a permit has ended once its slot has a new holder.
//!
//! A slot's *generation* increases with each new holder. Violations are reported under the property code
//! `S6`.

use std::collections::BTreeMap;

use tollgate_limiter::{Command, Grant, Label, LimitName, Nanos, PermitId, Resource, ResourceName};

use crate::{
    check::{
        Verdict,
        debits::Target,
        definitions::unchanged_definitions,
        replies::{GrantReply, grant_reply},
        sessions,
    },
    history::{History, Operation},
};

/// Identifies a slot by its resource, limit, scope value and index.
type SlotId<'a> = (&'a ResourceName, &'a LimitName, Label, u32);

/// Checks that a permit cannot be renewed or released once another client has received its slot with a later
/// generation.
///
/// This checks lease expiry without a clock. Workers whose heartbeats stopped are exempt, because their
/// permits outlive their slots.
pub(super) fn check_use_after_slot_is_reassigned(
    history: &History,
    operations: &[Operation],
    verdict: &mut Verdict,
) {
    let mut holders = SlotHolders::from_operations(operations);
    for permit in sessions::marked_silent_at(history).keys() {
        holders.slots_by_permit.remove(permit);
    }

    // Check each renewal and release against the later holders of its slots.
    for operation in operations {
        let permit = match &operation.call.command {
            Command::Renew(renew) => renew.permit,
            Command::Release(release) => release.permit,
            _ => continue,
        };
        let Some((_, answer)) = operation.answer() else { continue };
        let Some(successor) = holders.successor_before(permit, operation.invoked_at) else { continue };
        verdict.count("S6 operations after the slot was reassigned", 1);
        if answer.is_ok() && !operation.repeats_a_release() {
            let message = format!("{permit:?} is still valid, although its slot was reassigned");
            verdict.add_violation("S6", message, vec![format!("{successor:?}"), format!("{operation:?}")]);
        }
    }
}

/// The successive holders of the slots of unchanged resources, as the clients saw them.
#[derive(Default)]
struct SlotHolders<'a> {
    /// The holders of each slot by generation, with the time at which each first received its grant.
    by_slot: BTreeMap<SlotId<'a>, BTreeMap<u64, (Nanos, &'a Operation<'a>)>>,
    /// The slots of each permit, with their generations.
    slots_by_permit: BTreeMap<PermitId, Vec<(SlotId<'a>, u64)>>,
}

impl<'a> SlotHolders<'a> {
    fn from_operations(operations: &'a [Operation<'a>]) -> SlotHolders<'a> {
        let definitions = unchanged_definitions(operations);
        let mut holders = SlotHolders::default();
        for operation in operations {
            let Some(GrantReply { target, grant, received_at }) = grant_reply(operation) else { continue };
            let Some(resource) = definitions.get(target.resource) else { continue };
            for (slot_id, generation) in slots_of(resource, &target, grant) {
                let known = holders.by_slot.entry(slot_id.clone()).or_default().entry(generation);
                let (first_received_at, _) = known.or_insert((received_at, operation));
                *first_received_at = received_at.min(*first_received_at);
                holders.slots_by_permit.entry(grant.permit).or_default().push((slot_id, generation));
            }
        }
        holders
    }

    /// Returns a request that received one of the permit's slots, with a later generation, before `at`.
    fn successor_before(&self, permit: PermitId, at: Nanos) -> Option<&'a Operation<'a>> {
        for (slot_id, generation) in self.slots_by_permit.get(&permit)? {
            for (_, &(received_at, operation)) in self.by_slot[slot_id].range(generation + 1..) {
                if received_at < at {
                    return Some(operation);
                }
            }
        }
        None
    }
}

/// The slots of a grant, with their generations. Skips shadow limits, which are not enforced, and limits that
/// count a slot only after a delay.
fn slots_of<'a>(
    resource: &'a Resource,
    target: &Target<'a>,
    grant: &Grant,
) -> impl Iterator<Item = (SlotId<'a>, u64)> {
    grant.slots.iter().filter_map(move |slot| {
        let limit = resource.limits.iter().find(|limit| limit.name == slot.limit && !limit.shadow)?;
        if !limit.kind.concurrency()?.counts_after.is_zero() {
            return None;
        }
        Some(((target.resource, &limit.name, target.scope_value(limit)?, slot.index), slot.generation))
    })
}
