//! Decides whether an idle instance can be removed to save memory.
//!
//! The next request would create the instance again, so removing it is safe only if a new instance would
//! behave in the same way.

use super::{
    limit::{Counters, LimitState},
    scoped::Scoped,
};
use crate::{
    counter::{CounterParams, RateCounter},
    model::{ClusterTime, Nanos, Stamp, session},
    resource::ResourceState,
};

impl ResourceState {
    /// Whether the resource has permits that can still be renewed or released.
    pub(crate) fn has_permits(&self) -> bool {
        self.leased.len() > 0 || self.settleable.len() > 0
    }

    /// A lower bound on the time until no counter holds any past call. Zero only if all counters already
    /// equal new counters.
    pub(crate) fn in_use_for(&self, now: Stamp) -> Nanos {
        let mut longest = Nanos::ZERO;
        for (index, limit) in self.limits.iter().enumerate() {
            longest = longest.max(limit_in_use_for(limit, self.counter_params(index), now));
        }

        // Include the limits that an edit has removed, because a later edit may restore them with their use.
        for lasts_for in self.dropped_limits.iter().filter_map(|past| past.lasts_for(now)) {
            longest = longest.max(lasts_for);
        }
        longest
    }

    /// Whether this instance has no counted calls, permits, shared results, pauses of its own or vendor
    /// feedback left.
    ///
    /// The template's counters must be unused too. Restoring a backup can debit them, and a new instance
    /// would copy that debit.
    pub(crate) fn equals_new_instance(&self, template: &ResourceState, now: Stamp) -> bool {
        self.in_use_for(now).is_zero()
            && self.has_forgotten_feedback(now.cluster)
            && !self.has_permits()
            // A new instance would not know that its calls can outlast a dead worker.
            && !self.durations.has_call_of_day_above(session::FREE_AFTER, now.cluster)
            && self.coalesced.is_empty()
            && template.in_use_for(now).is_zero()
            && self.has_only_inherited_pauses(template, now.cluster)
    }

    /// Whether the pauses and key states in force are those with which a new instance would begin.
    fn has_only_inherited_pauses(&self, template: &ResourceState, now: ClusterTime) -> bool {
        self.availability.in_force(now) == template.availability.of_instance().in_force(now)
    }

    /// Whether all effects of the vendor's earlier responses have ended: blocks, tightened limits, open
    /// circuits and reduced rates.
    fn has_forgotten_feedback(&self, now: ClusterTime) -> bool {
        self.limits.iter().all(|limit| has_recovered(limit, now))
            && !self.has_tightened_limits()
            && self.conditions.are_forgotten(&self.effective, now)
            && self.legacy_refused.are_forgotten(self.effective.feedback.pace_recovery, now)
            && self.restrictions.are_over(now)
            && self.widest_tolerance(None, now).is_none()
    }
}

/// Whether the vendor's earlier responses no longer block the limit or reduce its slots.
fn has_recovered(limit: &LimitState, now: ClusterTime) -> bool {
    let has_all_slots = limit.restricted_slots.in_force(now).next().is_none();
    has_all_slots && limit.reported.is_forgotten(now) && limit.legacy_reduced_slots.are_forgotten(now)
}

/// A lower bound on the time until neither the limit nor any budget's share of it holds a past call.
fn limit_in_use_for(limit: &LimitState, params: CounterParams, now: Stamp) -> Nanos {
    let mut longest = match &limit.counters {
        Counters::Rate(counters) => rates_in_use_for(counters, params, now),
        Counters::Slots(counters) => {
            first_nonzero(counters.iter().map(|(_, slots)| slots.fresh_in(now.cluster)))
        }
    };

    // A budget's share of a bucket refills more slowly than the bucket, so it can be in use while the bucket
    // is full.
    for share in &limit.shares {
        if let Counters::Rate(use_of_ceiling) = &share.used {
            let ceiling = CounterParams { kind: &share.ceiling, ..params };
            longest = longest.max(rates_in_use_for(use_of_ceiling, ceiling, now));
        }
        if let Some(kind) = &share.reserve {
            let reserve = CounterParams { kind, ..params };
            longest = longest.max(rates_in_use_for(&share.reserve_used, reserve, now));
        }
    }
    longest
}

fn rates_in_use_for(counters: &Scoped<RateCounter>, params: CounterParams, now: Stamp) -> Nanos {
    first_nonzero(counters.iter().map(|(_, counter)| counter.fresh_in(params, now)))
}

/// Stops at the first counter in use, because a limit can have too many counters to visit them all.
fn first_nonzero(mut spans: impl Iterator<Item = Nanos>) -> Nanos {
    spans.find(|span| !span.is_zero()).unwrap_or(Nanos::ZERO)
}
