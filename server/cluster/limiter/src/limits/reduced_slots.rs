//! Temporary reductions of a concurrency limit's slots: the number of calls that may be in flight at once.
//!
//! If the vendor throttles calls although the limit allows them, the controller on the Raft leader may lower
//! the usable slots for a while. A limit can have a counter for each key, consumer or subject
//! (`scope_value`), and each is reduced separately.

use minicbor::{Decode, Encode};

use crate::{
    collections::{CowMap, StaticDefault},
    model::{CallScope, ClusterTime, Label, ReducedSlots, Refusals},
};

/// The maximum number of keys, consumers or subjects with fewer slots. Further restrictions are dropped.
const COUNTERS_MAX: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct RestrictedSlots(#[n(0)] CowMap<Label, RestrictedCounter>);

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RestrictedCounter {
    /// The calls whose refusals caused the restriction.
    #[n(0)]
    pub calls: CallScope,
    #[n(1)]
    pub reduced: ReducedSlots,
    #[n(2)]
    pub until: ClusterTime,
}

impl StaticDefault for RestrictedSlots {
    fn static_default() -> &'static RestrictedSlots {
        static DEFAULT: std::sync::LazyLock<RestrictedSlots> =
            std::sync::LazyLock::new(RestrictedSlots::default);
        &DEFAULT
    }
}

impl RestrictedSlots {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    pub(crate) fn get(&self, scope_value: &Label, now: ClusterTime) -> Option<&RestrictedCounter> {
        self.0.get(scope_value).filter(|counter| now < counter.until)
    }

    pub(crate) fn in_force(&self, now: ClusterTime) -> impl Iterator<Item = &RestrictedCounter> {
        self.0.iter().map(|(_, counter)| counter).filter(move |counter| now < counter.until)
    }

    /// The throttled calls that caused this counter's reduction, for display. `None` if all its slots are
    /// usable.
    pub(crate) fn refusals(&self, scope_value: &Label, now: ClusterTime) -> Option<Refusals> {
        let reduced = &self.get(scope_value, now)?.reduced;
        (reduced.slots < reduced.full).then(|| reduced.observed.as_refusals(now))
    }

    /// Replaces a counter's reduction. An `until` that has already passed only removes the old reduction.
    pub(crate) fn set(&mut self, counter: RestrictedCounter, now: ClusterTime) {
        let scope_value = counter.reduced.scope_value.clone();
        self.0.remove(&scope_value);
        if self.0.len() >= COUNTERS_MAX {
            self.retain(|other| now < other.until);
        }
        if now < counter.until && self.0.len() < COUNTERS_MAX {
            self.0.insert(scope_value, counter);
        }
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&RestrictedCounter) -> bool) {
        let kept = self.0.iter().filter(|(_, counter)| keep(counter));
        self.0 = kept.map(|(scope_value, counter)| (scope_value.clone(), counter.clone())).collect();
    }
}
