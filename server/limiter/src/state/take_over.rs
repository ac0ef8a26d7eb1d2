//! Moves a resource to a definition that may have nothing in common with its old one: a changed template, an override, or another
//! template. Unlike an update, this cannot be refused, and the limits of the two definitions may have different names and kinds.
//!
//! **Invariant:** a rate limit of the new definition starts with at least the use that the old limits have counted for its calls,
//! up to its amount. A limit that the new definition lacks is remembered while it is in use, because a later one may have it again.

use std::{iter::repeat, mem};

use minicbor::{Decode, Encode};

use super::{Counters, Permits, ResourceState, Scoped, terms_of};
use crate::{
    counter::{CounterParams, RateCounter},
    log_version::LogVersion,
    model::{Label, Limit, Nanos, Resource, Scope, Stamp},
};

/// What a rate limit of an earlier definition has counted.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct PastUse {
    #[n(0)]
    limit: Limit,
    #[n(1)]
    dispatch_tolerance: Nanos,
    #[n(2)]
    counters: Scoped<RateCounter>,
}

impl PastUse {
    fn terms(&self) -> CounterParams<'_> {
        CounterParams { kind: &self.limit.kind, dispatch_tolerance: self.dispatch_tolerance }
    }

    /// A time for which at least one counter stays in use. `None` if no counter is in use.
    pub(super) fn lasts_for(&self, now: Stamp) -> Option<Nanos> {
        self.counters
            .iter()
            .map(|(_, counter)| counter.fresh_in(self.terms(), now))
            .find(|span| !span.is_zero())
    }
}

impl ResourceState {
    /// Replaces the definition without refilling any limit.
    pub(crate) fn take_over(
        &mut self,
        (definition, generation): (Resource, u64),
        permits: &Permits,
        (rules, now): (LogVersion, Stamp),
    ) {
        let old: Vec<_> = (0..self.limits.len()).filter_map(|at| Some((at, self.past_use(at)?))).collect();
        let mut predecessors = self.defined().counterparts(&definition);
        // A token bucket that an update enlarges is not filled. An unused instance must not differ from one that is created
        // later, so its changed limits start anew.
        if !self.has_permits() && self.in_use_for(now).is_zero() {
            for (limit, old_at) in definition.limits.iter().zip(&mut predecessors) {
                old_at.take_if(|at| self.defined().limits[*at].kind != limit.kind);
            }
        }
        self.redefine_from(&predecessors, (definition, generation), permits, (rules, now));
        let (new, dropped) = (self.definition.clone(), mem::take(&mut self.dropped));
        if crate::seeded_bug!("override-refills") {
            self.limits = new.limits.iter().map(|limit| self.fresh_limit(&new, limit, now)).collect();
            return;
        }
        for (at, (limit, &predecessor)) in new.limits.iter().zip(&predecessors).enumerate() {
            if old.iter().any(|(old_at, past)| predecessor == Some(*old_at) && past.limit.kind == limit.kind)
            {
                continue;
            }
            for (old_at, past) in &old {
                let is_replaced = predecessor.is_none() && !predecessors.contains(&Some(*old_at));
                if predecessor == Some(*old_at) || counts_against(&past.limit, limit, is_replaced) {
                    self.count_past_use(at, past, now);
                }
            }
            for past in dropped
                .iter()
                .filter(|past| counts_against(&past.limit, limit, past.limit.name == limit.name))
            {
                self.count_past_use(at, past, now);
            }
        }
        let dropped_now =
            old.into_iter().filter(|(at, _)| !predecessors.contains(&Some(*at))).map(|(_, past)| past);
        let in_use = dropped_now.chain(dropped).filter(|past| past.lasts_for(now).is_some());
        self.dropped = in_use.take(Resource::MAX_LIMITS).collect();
    }

    /// What the limit at index `at` has counted. `None` for a concurrency limit.
    pub(super) fn past_use(&self, at: usize) -> Option<PastUse> {
        let Counters::Rate(counters) = &self.limits[at].counters else { return None };
        let (limit, dispatch_tolerance) =
            (self.definition.limits[at].clone(), self.definition.dispatch_tolerance);
        Some(PastUse { limit, dispatch_tolerance, counters: counters.clone() })
    }

    /// Debits the limit at index `at` until each of its counters has as much in use as that of the earlier limit.
    pub(super) fn count_past_use(&mut self, at: usize, past: &PastUse, now: Stamp) {
        let limit = &self.definition.limits[at];
        let Counters::Rate(counters) = &mut self.limits[at].counters else { return };
        let terms = terms_of(&self.definition, limit);
        let used = past.counters.iter().map(|(value, counter)| (value, counter.used(past.terms(), now)));
        let whole = [Label::default()];
        let used: Vec<_> = match past.limit.scope == limit.scope {
            true => used.collect(),
            // The use cannot be assigned to the new counters, so each of them counts all of it.
            false => {
                let values = if limit.scope == Scope::Key { &self.definition.keys[..] } else { &whole };
                values.iter().zip(repeat(used.fold(0, |sum, (_, used)| used.saturating_add(sum)))).collect()
            }
        };
        for (value, used) in used {
            let counted = counters.get(value).map_or(0, |counter| counter.used(terms, now));
            let missing = used.min(limit.kind.amount()).saturating_sub(counted);
            if missing > 0 {
                counters.get_or_insert(value, || RateCounter::fresh(terms, now)).debit(terms, missing, now);
            }
        }
    }
}

/// Whether the use that `old` has counted also counts against `new`. It does if they have one name, or if `new` counts the same
/// calls for at least as long. If `new` replaces `old`, its period may be shorter, because all that use may be recent, and it may
/// count the whole resource or each key instead.
fn counts_against(old: &Limit, new: &Limit, is_replaced: bool) -> bool {
    let has_same_calls = new.operations.is_empty() || new.operations == old.operations;
    let has_counters =
        old.scope == new.scope || is_replaced && matches!(new.scope, Scope::Resource | Scope::Key);
    has_counters
        && old.dimension == new.dimension
        && (old.name == new.name || has_same_calls && (is_replaced || old.kind.period() <= new.kind.period()))
}
