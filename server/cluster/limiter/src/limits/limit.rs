//! The state of the limits of a resource.
//!
//! The counters follow the effective definition.

use minicbor::{Decode, Encode};

use super::{
    Limits, Scoped, Share,
    budgets::share::{ByConsumer, DividedLimit, ShareId},
    reduced_slots::SlotReductions,
    replay::usable_slots::UsableSlots,
    vendor::{reported::VendorReported, use_by_others::UseByOthers},
};
use crate::{
    collections::LazyDefault,
    counter::{CounterParams, RateCounter, Slots},
    model::{
        ClusterTime, Concurrency, Label, Limit, LimitKind, LimitName, Resource, Scope, ShadowCalls, Stamp,
    },
};

/// Identifies a limit's state within its resource, and is never reused. A limit that is removed and added
/// again under the same name gets a new id, so that old permits cannot be refunded to or debited from the new
/// limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct LimitId(#[n(0)] u64);

/// The counters of one limit, including those of its budgets and consumers.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct LimitState {
    #[n(0)]
    pub id: LimitId,
    #[n(1)]
    pub counters: Counters,
    /// Each budget's share of the limit, in the order of the resource's budgets.
    #[cbor(n(2), default)]
    pub shares: Vec<Share>,
    /// Each consumer's use of the limit. Tracked only if the resource has budgets, and only for rate limits
    /// with resource or key scope.
    #[cbor(n(3), default)]
    pub by_consumer: LazyDefault<ByConsumer>,
    /// The vendor's reports about this limit.
    #[cbor(n(4), default)]
    pub reported: LazyDefault<VendorReported>,
    /// For a limit on a dimension, such as LLM tokens: how many calls in a row have passed without stating an
    /// amount.
    #[cbor(n(5), default, skip_if = "crate::model::is_zero")]
    pub uncounted_calls: u64,
    /// A request with an unknown amount was granted, and no call has stated an amount since.
    #[cbor(n(10), default, skip_if = "std::ops::Not::not")]
    pub has_uncounted_grant: bool,
    #[n(9)]
    pub shadow_calls: Option<Box<ShadowCalls>>,
    /// The reduced slots under log version 5, kept for replaying its entries. Later versions use
    /// `reduced_slots`.
    #[cbor(n(6), default, skip_if = "UsableSlots::is_empty")]
    pub legacy_reduced_slots: LazyDefault<UsableSlots>,
    /// For a rate limit: the part of each counter's use that is by callers outside Tollgate.
    #[cbor(n(7), default, skip_if = "UseByOthers::is_empty")]
    pub by_others: LazyDefault<UseByOthers>,
    /// For a concurrency limit: the counters at which fewer slots are usable than the definition allows.
    #[cbor(n(8), default, skip_if = "SlotReductions::is_empty")]
    pub reduced_slots: LazyDefault<SlotReductions>,
}

/// The counters of a limit. Their kind matches its definition.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Counters {
    #[n(0)]
    Rate(#[n(0)] Scoped<RateCounter>),
    #[n(1)]
    Slots(#[n(0)] Scoped<Slots>),
}

/// A temporary cap on the slots of one counter of a concurrency limit.
pub(crate) struct SlotReduction {
    pub usable: u32,
    /// The latest time at which the cap ends.
    pub until: ClusterTime,
}

impl LimitState {
    /// The parameters of a concurrency limit, with only the slots that are usable for this key, consumer or
    /// subject.
    pub(crate) fn usable_concurrency(
        &self,
        defined: &Concurrency,
        scope_value: &Label,
        now: ClusterTime,
    ) -> Concurrency {
        let slots = match self.slot_reduction(scope_value, now) {
            Some(reduction) => reduction.usable.min(defined.slots),
            None => defined.slots,
        };
        Concurrency { slots, ..*defined }
    }

    /// The reduction of this counter's slots, if throttling has caused one.
    pub(super) fn slot_reduction(&self, scope_value: &Label, now: ClusterTime) -> Option<SlotReduction> {
        if let Some(counter) = self.reduced_slots.get(scope_value, now) {
            return Some(SlotReduction { usable: counter.reduced.slots.max(1), until: counter.until });
        }
        // Log version 5 stores its reductions in another table.
        let (usable, until) = self.legacy_reduced_slots.lowered(scope_value, now)?;
        Some(SlotReduction { usable, until })
    }

    /// Whether the counters and the budgets' shares match the definition of the limit.
    fn is_consistent(&self, resource: &Resource, limit: &Limit) -> bool {
        let has_slots = matches!(self.counters, Counters::Slots(_));
        let stored_budgets = self.shares.iter().map(|share| &share.budget);
        let defined_budgets = resource.shares_of(limit).map(|(budget, _)| &budget.name);
        has_slots == limit.kind.concurrency().is_some()
            && self.shares.iter().all(|share| share.is_consistent(limit))
            && stored_budgets.eq(defined_budgets)
    }
}

impl Limits {
    /// The effective capacity, amount or number of slots of one counter.
    pub(crate) fn amount(&self, limit_index: usize, scope_value: &Label, now: ClusterTime) -> u64 {
        match &self.effective.limits[limit_index].kind {
            LimitKind::Concurrency(defined) => {
                self.states[limit_index].usable_concurrency(defined, scope_value, now).slots.into()
            }
            rate => rate.amount(),
        }
    }

    /// The parameters that the limit's counters need for each operation.
    pub(crate) fn counter_params(&self, limit_index: usize) -> CounterParams<'_> {
        counter_params_of(&self.effective, &self.effective.limits[limit_index])
    }

    /// Whether each limit's counters match its definition. A corrupt snapshot could violate this.
    pub(crate) fn is_consistent(&self) -> bool {
        let limits = &self.effective.limits;
        if limits.len() != self.states.len() {
            return false;
        }
        if let Some(written) = &self.written_if_tightened
            && !has_same_limits(written, &self.effective)
        {
            return false;
        }
        limits.iter().zip(&self.states).all(|(limit, state)| state.is_consistent(&self.effective, limit))
    }

    /// The position of the limit with that id; `None` if a change has removed it.
    pub(crate) fn position(&self, id: LimitId) -> Option<usize> {
        self.states.iter().position(|limit| limit.id == id)
    }

    /// Creates the state of a new limit. A resource-wide limit gets its counter at once, so that a later
    /// redefinition has a remaining amount to carry over. Otherwise, raising the capacity of an unused bucket
    /// would also fill it.
    pub(super) fn fresh_limit(&mut self, resource: &Resource, limit: &Limit, now: Stamp) -> LimitState {
        let id = LimitId(self.next_id());
        let is_resource_wide = limit.scope == Scope::Resource;
        let counters = match limit.kind {
            LimitKind::Concurrency(_) => {
                Counters::Slots(Scoped::from_counter(is_resource_wide.then(Slots::default)))
            }
            _ => Counters::Rate(Scoped::from_counter(
                is_resource_wide.then(|| RateCounter::fresh(counter_params_of(resource, limit), now)),
            )),
        };
        let divided = divided_limit(resource, limit, &counters);
        let mut shares = Vec::new();
        for (budget, share) in resource.shares_of(limit) {
            shares.push(Share::fresh(ShareId(self.next_id()), budget, share, &divided, now));
        }
        LimitState {
            id,
            counters,
            shares,
            by_consumer: LazyDefault::default(),
            reported: LazyDefault::default(),
            uncounted_calls: 0,
            has_uncounted_grant: false,
            shadow_calls: None,
            legacy_reduced_slots: LazyDefault::default(),
            by_others: LazyDefault::default(),
            reduced_slots: LazyDefault::default(),
        }
    }

    pub(super) fn next_id(&mut self) -> u64 {
        self.last_assigned_id += 1;
        self.last_assigned_id
    }

    /// The position of the limit, if it is enforced.
    pub(crate) fn enforced_position(&self, name: &LimitName) -> Option<usize> {
        self.effective.limits.iter().position(|limit| limit.name == *name && !limit.shadow)
    }
}

/// Whether both definitions describe the same resource, with limits of the same names, kinds and scopes.
fn has_same_limits(written: &Resource, effective: &Resource) -> bool {
    if written.name != effective.name || written.limits.len() != effective.limits.len() {
        return false;
    }
    let mut pairs = written.limits.iter().zip(&effective.limits);
    // `field` is the name of a kind, so the amounts may differ.
    pairs.all(|(a, b)| a.name == b.name && a.kind.field() == b.kind.field() && a.scope == b.scope)
}

/// Bundles a limit with its counters, as input for creating or converting its budgets' shares.
pub(super) fn divided_limit<'a>(
    resource: &Resource,
    limit: &'a Limit,
    counters: &'a Counters,
) -> DividedLimit<'a> {
    DividedLimit { limit, dispatch_tolerance: resource.dispatch_tolerance, counters }
}

pub(super) fn counter_params_of<'a>(resource: &Resource, limit: &'a Limit) -> CounterParams<'a> {
    CounterParams { kind: &limit.kind, dispatch_tolerance: resource.dispatch_tolerance }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{model::Nanos, permits::PermitSlot};

    #[test]
    fn old_encodings_of_limits_and_slots_without_budgets_are_decoded() {
        let id = LimitId(1);
        let value = Label::default();
        let counters = Counters::Slots(Scoped::from_counter(Some(Slots::default())));
        let limit: LimitState = minicbor::decode(&minicbor::to_vec((id, &counters)).unwrap()).unwrap();
        let by_consumer = LazyDefault::<ByConsumer>::default();
        let reported = LazyDefault::<VendorReported>::default();
        let encoded_without_amount = minicbor::to_vec([BTreeMap::<Label, ()>::new()]).unwrap();
        assert_eq!(
            minicbor::decode::<LazyDefault<VendorReported>>(&encoded_without_amount).unwrap(),
            reported
        );
        let expected = LimitState {
            id,
            counters,
            shares: vec![],
            by_consumer,
            reported,
            uncounted_calls: 0,
            has_uncounted_grant: false,
            shadow_calls: None,
            legacy_reduced_slots: LazyDefault::default(),
            by_others: LazyDefault::default(),
            reduced_slots: LazyDefault::default(),
        };
        assert_eq!(limit, expected);

        let kept_for = Nanos::from_secs(1);
        let slot = minicbor::to_vec((id, &value, 7u32, kept_for)).unwrap();
        let expected =
            PermitSlot { limit: id, scope_value: value, index: 7, kept_for, share: None, hold_ends_at: None };
        assert_eq!(minicbor::decode::<PermitSlot>(&slot).unwrap(), expected);
    }
}
