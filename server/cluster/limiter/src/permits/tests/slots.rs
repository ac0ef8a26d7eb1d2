//! Checks that no slot has two holders, against a model that is built only from the limiter's results.
//!
//! A slot is one unit of a concurrency limit. Its generation is a fencing token, which must increase with
//! each new holder.

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::{
    Limiter,
    model::*,
    tests::{
        Transition, for_each_transition,
        generate::{permit_command, random_log},
        new_grant,
    },
};

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_slot_is_never_held_by_two_permits_at_once(log in random_log(permit_command(), 60)) {
        let mut slots = SlotModel::default();
        for_each_transition(&log, |Transition { before, stamp, command, result, .. }| {
            if let Some((acquire, grant)) = new_grant(command, result) {
                slots.record_grant(before, &acquire, grant, stamp.cluster)?;
            }
            match (command, result) {
                (Command::Renew(renew), Ok(CommandOutcome::Renewed(lease))) => {
                    slots.record_renewal(renew.permit, stamp.cluster, *lease)?;
                }
                (Command::Release(release), Ok(CommandOutcome::Released(..))) => slots.record_release(release.permit),
                (Command::GiveBack(permit), Ok(CommandOutcome::Released(..))) => slots.record_release(*permit),
                _ => {}
            }
            Ok(())
        })?;
    }
}

/// Identifies a slot by its resource, its limit, the key, consumer or subject of its counter, and its index.
type SlotId = (ResourceName, LimitName, Label, u32);

/// The leases that clients have received, and the last holder and generation of each slot.
#[derive(Default)]
struct SlotModel {
    lease_ends: BTreeMap<PermitId, ClusterTime>,
    holder_by_slot: BTreeMap<SlotId, PermitId>,
    generations: BTreeMap<SlotId, u64>,
}

impl SlotModel {
    /// Records a grant, and checks that its slots were free and that their limits are not exceeded.
    fn record_grant(
        &mut self,
        limiter: &Limiter,
        acquire: &Acquire,
        grant: &Grant,
        now: ClusterTime,
    ) -> Result<(), TestCaseError> {
        prop_assert_eq!(grant.lease.is_none(), grant.slots.is_empty());
        let Some(lease) = grant.lease else { return Ok(()) };
        prop_assert_eq!(self.lease_ends.insert(grant.permit, now + lease), None, "granted twice");
        let definition = limiter.view().resource(&acquire.resource).unwrap().resource;
        for slot in &grant.slots {
            let limit = definition.limits.iter().find(|limit| limit.name == slot.limit).unwrap();
            let scope_value = match limit.scope {
                Scope::Resource => Label::default(),
                Scope::Key => grant.key.clone(),
                Scope::Consumer => acquire.consumer.clone(),
                Scope::Subject => acquire.subject.clone(),
            };
            let slot_id = (acquire.resource.clone(), slot.limit.clone(), scope_value.clone(), slot.index);
            let last = self.generations.insert(slot_id.clone(), slot.generation);
            prop_assert!(last.is_none_or(|last| last < slot.generation), "the generation did not increase");
            if let Some(previous) = self.holder_by_slot.insert(slot_id, grant.permit) {
                prop_assert!(!self.has_lease(previous, now), "a slot has two holders at a time");
            }

            let concurrency = limit.kind.concurrency().unwrap();
            let holders = self.holder_by_slot.iter().filter(|((resource, limit, value, _), holder)| {
                (resource, limit, value) == (&acquire.resource, &slot.limit, &scope_value)
                    && self.has_lease(**holder, now)
            });
            // A limit with `counts_after` counts only calls that have run for that long, so it may have more
            // holders than slots.
            let holders_max =
                if concurrency.counts_after.is_zero() { concurrency.slots as usize } else { usize::MAX };
            prop_assert!(holders.count() <= holders_max, "more than {holders_max} holders of {}", slot.limit);
        }
        Ok(())
    }

    /// Records a renewal, and checks that it neither revives an expired lease nor shortens a lease.
    fn record_renewal(
        &mut self,
        permit: PermitId,
        now: ClusterTime,
        lease: Nanos,
    ) -> Result<(), TestCaseError> {
        prop_assert!(self.has_lease(permit, now), "an expired lease was renewed");
        let old_end = self.lease_ends.insert(permit, now + lease);
        prop_assert!(old_end.is_some_and(|old_end| old_end <= now + lease), "a renewal shortened a lease");
        Ok(())
    }

    fn record_release(&mut self, permit: PermitId) {
        self.lease_ends.remove(&permit);
    }

    fn has_lease(&self, permit: PermitId, now: ClusterTime) -> bool {
        self.lease_ends.get(&permit).is_some_and(|end| now < *end)
    }
}
