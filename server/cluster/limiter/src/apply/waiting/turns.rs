//! Says which requests take turns at which limits, so that a backlog of low priority leaves room for urgent
//! calls.

use crate::{
    apply::{Limiter, acquiring::request::Demand},
    model::{Acquire, Limit, Nanos, Priority, Stamp},
    state::{Counters, ResourceState},
};

/// A longer window is a quota. Turns would spread a small import over hours there.
const PERIOD_MAX: Nanos = Nanos::from_secs(60);

impl Limiter {
    /// Whether the request may have to wait for a turn although its limits have room. A request with
    /// alternatives never does, because it would fall back without need.
    pub fn takes_turns(&self, acquire: &Acquire) -> bool {
        acquire.priority == Priority::Low
            && acquire.alternatives.is_empty()
            && self
                .definition(&acquire.resource)
                .is_some_and(|resource| resource.limits.iter().any(has_turns))
    }
}

/// The time until the demand's counter has its next turn.
pub(super) fn turn_in(state: &ResourceState, demand: &Demand, now: Stamp) -> Nanos {
    let limit = &state.effective.limits[demand.limit];
    if has_turns(limit)
        && let Counters::Rate(counters) = &state.limits[demand.limit].counters
        && let Some(counter) = counters.get(&demand.scope_value)
    {
        let widened = state.widened_at(now.cluster).map_or(Nanos::ZERO, |widened| widened.tolerance);
        let widened_by = widened.saturating_sub(state.effective.dispatch_tolerance);
        return counter.turn_in(state.counter_params(demand.limit), burst(limit), widened_by, now);
    }
    Nanos::ZERO
}

fn has_turns(limit: &Limit) -> bool {
    !limit.shadow && limit.kind.is_window() && limit.kind.period().is_some_and(|period| period <= PERIOD_MAX)
}

/// The amount that needs no turn, so that a few calls go at once. It is larger for a dimension such as LLM
/// tokens, because calls in flight reserve more of it than they use.
fn burst(limit: &Limit) -> u64 {
    if limit.dimension.is_some() { limit.kind.amount() / 2 } else { limit.kind.amount() / 10 }
}
