//! Says which requests take turns at which limits, so that a backlog of low priority leaves room for urgent
//! calls.
//!
//! Whether urgent calls use a resource is a guess, so only the leader remembers it. A window of a second
//! always keeps most of its turns, because a burst there saves a job little, and loses more writes when an
//! outage begins.

use crate::{
    limits::{Counters, Demand},
    model::{Acquire, Limit, Nanos, Priority, ResourceName, Stamp},
    query::View,
    resource::ResourceState,
};

/// A longer window is a quota. Turns would spread a small import over hours there.
const PERIOD_MAX: Nanos = Nanos::from_secs(60);
/// At a window this short, turns cost a job less than a second, and bursts would lose it more writes when an
/// outage begins.
const BRIEF_PERIOD: Nanos = Nanos::from_secs(1);
/// Without urgent traffic, so many calls go at once. A larger burst would make the first urgent calls wait.
const BURST_CALLS_MAX: u64 = 60;

/// Whether requests of low priority have something to yield to at a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UrgentTraffic {
    /// Higher priorities have used the resource lately.
    Expected,
    /// Low priority has the resource to itself.
    Absent,
}

impl View<'_> {
    /// The longest period of the resource's windows that have turns and are in use.
    pub fn period_of_used_windows(&self, resource: &ResourceName) -> Option<Nanos> {
        let state = self.limiter.resources.get(resource)?;
        let is_used = |index: usize| {
            let Counters::Rate(counters) = &state.limits.states()[index].counters else { return false };
            counters.iter().any(|(_, counter)| counter.used(state.limits.counter_params(index), self.now) > 0)
        };
        let limits = state.definition().limits.iter().enumerate();
        limits
            .filter(|(index, limit)| has_turns(limit) && is_used(*index))
            .filter_map(|(_, limit)| limit.kind.period())
            .max()
    }

    /// Whether the request may have to wait for a turn although its limits have room. A request with
    /// alternatives never does, because it would fall back without need.
    pub fn takes_turns(&self, acquire: &Acquire) -> bool {
        acquire.priority == Priority::Low
            && acquire.alternatives.is_empty()
            && self
                .limiter
                .definition(&acquire.resource)
                .is_some_and(|resource| resource.limits.iter().any(has_turns))
    }
}

/// The time until the demand's counter has its next turn.
pub(crate) fn turn_in(state: &ResourceState, demand: &Demand, urgent: UrgentTraffic, now: Stamp) -> Nanos {
    let limit = &state.definition().limits[demand.limit];
    if has_turns(limit)
        && let Counters::Rate(counters) = &state.limits.states()[demand.limit].counters
        && let Some(counter) = counters.get(&demand.scope_value)
    {
        let widened = state.limits.widest_tolerance(None, now.cluster).unwrap_or_default();
        let widened_by = widened.saturating_sub(state.definition().dispatch_tolerance);
        return counter.turn_in(
            state.limits.counter_params(demand.limit),
            burst(limit, urgent),
            widened_by,
            now,
        );
    }
    Nanos::ZERO
}

pub(super) fn has_turns(limit: &Limit) -> bool {
    !limit.shadow && limit.kind.is_window() && limit.kind.period().is_some_and(|period| period <= PERIOD_MAX)
}

/// The amount that needs no turn.
fn burst(limit: &Limit, urgent: UrgentTraffic) -> u64 {
    let amount = limit.kind.amount();
    let is_alone = urgent == UrgentTraffic::Absent && limit.kind.period() > Some(BRIEF_PERIOD);
    // The last tenth is for the first urgent calls.
    let nine_tenths = amount - amount.div_ceil(10);
    match limit.dimension {
        Some(_) if is_alone => nine_tenths,
        // Calls in flight reserve more of a dimension, such as LLM tokens, than they use.
        Some(_) => amount / 2,
        None if is_alone => nine_tenths.min(BURST_CALLS_MAX).max(amount / 10),
        None => amount / 10,
    }
}
