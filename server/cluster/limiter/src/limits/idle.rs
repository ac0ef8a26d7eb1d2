//! Decides whether limits behave like new ones, so that an idle instance of a template can be removed.

use super::{Counters, LimitState, Limits, Scoped};
use crate::{
    counter::{CounterParams, RateCounter},
    model::{ClusterTime, Nanos, Stamp},
};

impl Limits {
    /// A lower bound on the time until no counter holds any past call. Zero only if all counters already
    /// equal new counters.
    pub(crate) fn in_use_for(&self, now: Stamp) -> Nanos {
        let mut longest = Nanos::ZERO;
        for (index, limit) in self.states.iter().enumerate() {
            longest = longest.max(limit_in_use_for(limit, self.counter_params(index), now));
        }

        // Include the limits that an edit has removed, because a later edit may restore them with their use.
        for lasts_for in self.dropped_limits.iter().filter_map(|past| past.lasts_for(now)) {
            longest = longest.max(lasts_for);
        }
        longest
    }

    /// Whether no counter holds a past call, and the vendor's responses no longer lower or block any limit.
    pub(crate) fn are_idle(&self, now: Stamp) -> bool {
        self.in_use_for(now).is_zero()
            && self.states.iter().all(|limit| has_recovered(limit, now.cluster))
            && self.written_if_tightened.is_none()
            && self.widest_tolerance(None, now.cluster).is_none()
    }
}

/// Whether the vendor's earlier responses no longer block the limit or reduce its slots.
fn has_recovered(limit: &LimitState, now: ClusterTime) -> bool {
    let has_all_slots = limit.reduced_slots.in_force(now).next().is_none();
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
