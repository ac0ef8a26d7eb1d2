//! Drops a resource's idle counters to free their memory, a batch at a time.
//!
//! A counter is idle if it equals a new counter, such as a token bucket that has refilled. The next request
//! recreates it.

use crate::{
    counter::{CounterParams, RateCounter},
    limits::{
        Limits,
        budgets::share::Share,
        limit::{Counters, LimitState, counter_params_of},
        scoped::Scoped,
    },
    model::{Scope, Stamp},
};

/// How many of a limit's counters each cleanup pass examines, looking for idle counters to drop.
const CHECKED_PER_SWEEP: usize = 64;

impl Limits {
    /// Checks a batch of the resource's counters, including those of budgets and consumers, and drops the
    /// idle ones. Returns the number checked.
    pub(crate) fn sweep(&mut self, now: Stamp) -> usize {
        let Limits { effective: definition, states, .. } = self;
        let states = definition.limits.iter().zip(states);
        states.map(|(limit, state)| state.sweep(limit.scope, counter_params_of(definition, limit), now)).sum()
    }

    /// Whether the resource has any per-key, per-consumer or per-subject counters. Only these counters are
    /// dropped when idle.
    pub(super) fn has_scoped_counters(&self) -> bool {
        let mut limits = self.effective.limits.iter().zip(&self.states);
        limits.any(|(limit, state)| match limit.scope {
            Scope::Resource => state.by_consumer.len() > 0,
            _ => state.counter_count() > 0,
        })
    }
}

impl LimitState {
    /// Drops some idle counters, which are counters that equal a new counter (`fresh_in` is zero). Returns
    /// the number checked.
    fn sweep(&mut self, scope: Scope, params: CounterParams, now: Stamp) -> usize {
        let LimitState { counters, shares, by_consumer, .. } = self;
        let mut checked = by_consumer.get_mut().map_or(0, |by_consumer| by_consumer.sweep_rates(params, now));
        // A resource-wide limit and its shares keep their counters even when idle.
        if scope != Scope::Resource {
            checked += counters.sweep(params, now);
            // A budget's share counts its total use against its ceiling, and `reserve_used` against its
            // guaranteed reserve.
            for Share { reserve, reserve_used, ceiling, used, .. } in shares {
                checked += used.sweep(CounterParams { kind: ceiling, ..params }, now);
                if let Some(reserve) = reserve {
                    checked += reserve_used.sweep_rates(CounterParams { kind: reserve, ..params }, now);
                }
            }
        }
        checked
    }
}

impl Counters {
    fn sweep(&mut self, params: CounterParams, now: Stamp) -> usize {
        match self {
            Counters::Rate(counters) => counters.sweep_rates(params, now),
            Counters::Slots(counters) => {
                counters.sweep(CHECKED_PER_SWEEP, |slots| slots.fresh_in(now.cluster).is_zero())
            }
        }
    }
}

impl<K: Ord + Clone + Default> Scoped<RateCounter, K> {
    fn sweep_rates(&mut self, params: CounterParams, now: Stamp) -> usize {
        self.sweep(CHECKED_PER_SWEEP, |counter| counter.fresh_in(params, now).is_zero())
    }
}
