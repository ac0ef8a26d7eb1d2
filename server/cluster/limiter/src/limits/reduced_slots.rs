//! Temporary reductions of a concurrency limit's slots: the number of calls that may be in flight at once.
//!
//! If the vendor throttles calls although the limit allows them, the controller on the Raft leader may lower
//! the usable slots for a while. A limit can have a counter for each key, consumer or subject
//! (`scope_value`), and each is reduced separately.

use minicbor::{Decode, Encode};

use super::Limits;
use crate::{
    collections::{CowMap, StaticDefault},
    model::{CallScope, ClusterTime, Label, ReducedSlots, Refusals},
    permits::Permit,
};

/// The maximum number of keys, consumers or subjects with fewer slots. Further reductions are dropped.
const COUNTERS_MAX: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct SlotReductions(#[n(0)] CowMap<Label, ReducedCounter>);

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ReducedCounter {
    /// The calls whose refusals caused the reduction.
    #[n(0)]
    pub calls: CallScope,
    #[n(1)]
    pub reduced: ReducedSlots,
    #[n(2)]
    pub until: ClusterTime,
}

impl StaticDefault for SlotReductions {
    fn static_default() -> &'static SlotReductions {
        static DEFAULT: std::sync::LazyLock<SlotReductions> =
            std::sync::LazyLock::new(SlotReductions::default);
        &DEFAULT
    }
}

impl SlotReductions {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    pub(crate) fn get(&self, scope_value: &Label, now: ClusterTime) -> Option<&ReducedCounter> {
        self.0.get(scope_value).filter(|counter| now < counter.until)
    }

    pub(crate) fn in_force(&self, now: ClusterTime) -> impl Iterator<Item = &ReducedCounter> {
        self.0.iter().map(|(_, counter)| counter).filter(move |counter| now < counter.until)
    }

    /// The throttled calls that caused this counter's reduction, for display. `None` if all its slots are
    /// usable.
    pub(crate) fn refusals(&self, scope_value: &Label, now: ClusterTime) -> Option<Refusals> {
        let reduced = &self.get(scope_value, now)?.reduced;
        (reduced.slots < reduced.full).then(|| reduced.observed.as_refusals(now))
    }

    /// Replaces a counter's reduction. An `until` that has already passed only removes the old reduction.
    pub(crate) fn set(&mut self, counter: ReducedCounter, now: ClusterTime) {
        let scope_value = counter.reduced.scope_value.clone();
        self.0.remove(&scope_value);
        if self.0.len() >= COUNTERS_MAX {
            self.retain(|other| now < other.until);
        }
        if now < counter.until && self.0.len() < COUNTERS_MAX {
            self.0.insert(scope_value, counter);
        }
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&ReducedCounter) -> bool) {
        let kept = self.0.iter().filter(|(_, counter)| keep(counter));
        self.0 = kept.map(|(scope_value, counter)| (scope_value.clone(), counter.clone())).collect();
    }
}

impl Limits {
    /// Lets only some slots of a counter be used until `until`, because the vendor has refused `calls`.
    pub(crate) fn reduce_slots(
        &mut self,
        calls: &CallScope,
        reduced: &ReducedSlots,
        until: ClusterTime,
        now: ClusterTime,
    ) {
        if let Some(position) = self.enforced_position(&reduced.limit) {
            let counter = ReducedCounter { calls: calls.clone(), reduced: reduced.clone(), until };
            self.states[position].reduced_slots.set(counter, now);
        }
    }

    /// Whether the permit holds a slot of a counter whose slots are reduced.
    pub(crate) fn has_reduced_slots(&self, permit: &Permit, now: ClusterTime) -> bool {
        permit.slots.iter().any(|slot| {
            self.position(slot.limit).is_some_and(|position| {
                self.states[position].reduced_slots.get(&slot.scope_value, now).is_some()
            })
        })
    }
}
