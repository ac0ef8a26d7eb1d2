//! Bounds the total memory that the counters of all resources use.
//!
//! A limit may have one counter per API key, consumer or subject. A counter is *idle* if it equals a new
//! counter, so dropping it loses nothing. Normally a limit drops its idle counters only when it needs new
//! counters. When the total memory, or an access team's share of it, is exhausted, idle counters are dropped
//! from any resource.

pub(super) mod weight;

use std::collections::BTreeMap;

use self::weight::{CounterMemory, MAX_COUNTER_BYTES};
use super::{Counters, Demand, LimitState, Limits, Scoped, Share, budget_of, limit::counter_params_of};
use crate::{
    Limiter,
    counter::{CounterParams, RateCounter},
    encoding::stored_fields,
    model::{Acquire, CommandError, ResourceName, Scope, Stamp, TokenId, TokenQuota},
};

/// How many of a limit's counters each cleanup pass examines, looking for idle counters to drop.
const CHECKED_PER_SWEEP: usize = 64;

/// The approximate number of counters that one request may check for idleness, so that it does not stall
/// other requests.
const CHECKED_COUNTERS_MAX: usize = 256;

/// The maximum number of resources that one request visits in search of idle counters. Most resources may
/// have none.
const VISITED_RESOURCES_MAX: usize = 64;

/// The memory use of all counters, each at its largest possible size. The amounts are derived from the
/// resources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CounterBytes {
    all: u64,
    by_team: BTreeMap<TokenId, u64>,
    /// The resource at which the last sweep for idle counters stopped.
    swept: Option<ResourceName>,
}

stored_fields!(CounterBytes {
    9 => swept unless Option::is_none;
});

impl CounterBytes {
    pub(crate) fn get(&self) -> u64 {
        self.all
    }

    /// A copy of the total without the per-team amounts, for a copy of the limiter on which grants are only
    /// tried out.
    pub(crate) fn without_teams(&self) -> CounterBytes {
        CounterBytes { all: self.all, ..CounterBytes::default() }
    }

    /// Updates the totals after the memory use of a resource's counters changed from `before` to `after`.
    ///
    /// The subtraction must saturate: a simulation of planned work runs on a copy of the limiter whose total
    /// omits the resource's existing counters.
    pub(crate) fn change(&mut self, before: CounterMemory, after: CounterMemory) {
        self.all = (self.all + after.bytes).saturating_sub(before.bytes);
        if before == after {
            return;
        }
        // The memory may now be charged to another team than before.
        if let Some(team) = after.team
            && after.bytes > 0
        {
            *self.by_team.entry(team).or_default() += after.bytes;
        }
        if let Some(team) = before.team
            && let Some(bytes) = self.by_team.get_mut(&team)
        {
            *bytes = bytes.saturating_sub(before.bytes);
            if *bytes == 0 {
                self.by_team.remove(&team);
            }
        }
    }

    /// Whether the total memory for counters, or the team's `share` of it, is used up.
    fn is_full(&self, team: Option<TokenId>, share: u64) -> bool {
        let team_bytes = team.and_then(|team| self.by_team.get(&team));
        self.all >= MAX_COUNTER_BYTES || team_bytes.is_some_and(|bytes| *bytes >= share)
    }

    /// Whether a resource's new definition must be rejected, because growing its counters from `before` to
    /// `after` would exceed the memory limit for the counters of all resources.
    pub(crate) fn would_exceed_max(&self, before: CounterMemory, after: CounterMemory) -> bool {
        after.bytes > before.bytes && self.all + after.bytes - before.bytes > MAX_COUNTER_BYTES
    }
}

pub(crate) const COUNTER_MEMORY_FULL: CommandError =
    CommandError::TooManyCounters { max_bytes: MAX_COUNTER_BYTES };

impl Limiter {
    /// Checks that there is memory for the new counters that a grant needs, and drops idle counters if there
    /// is not. If a shadow limit gets no counter, the request is granted without being counted there.
    ///
    /// Each demand is the amount that the request needs from one counter of one limit.
    pub(crate) fn admit_counters(
        &mut self,
        acquire: &Acquire,
        demands: &mut [Demand],
    ) -> Result<(), CommandError> {
        let team = acquire.team;
        let share = self.share(acquire.team, MAX_COUNTER_BYTES);
        if !self.counter_bytes.is_full(team, share)
            || !demands.iter().any(|demand| self.needs_new_counter(acquire, demand))
        {
            return Ok(());
        }
        self.sweep_counters();
        if !self.counter_bytes.is_full(team, share) {
            return Ok(());
        }

        // The memory is still full, so no limit gets a new counter.
        let Some(resource) = self.definition(&acquire.resource) else { return Ok(()) };
        for demand in demands {
            if !self.needs_new_counter(acquire, demand) {
                continue;
            }
            if resource.limits[demand.limit].shadow {
                // Treat the shadow limit as full, so that the grant does not debit it.
                demand.fits = false;
            } else if self.counter_bytes.all >= MAX_COUNTER_BYTES {
                return Err(COUNTER_MEMORY_FULL);
            } else {
                return Err(CommandError::TokenQuotaExceeded { of: TokenQuota::CounterBytes, max: share });
            }
        }
        Ok(())
    }

    /// Whether granting the request would create a new counter in the limit of `demand`.
    fn needs_new_counter(&self, acquire: &Acquire, demand: &Demand) -> bool {
        let Some(state) = self.resources.get(&acquire.resource) else { return false };
        let budget = budget_of(state.definition(), &acquire.consumer);
        demand.fits
            && state.limits.lacks_counter(demand.limit, &demand.scope_value, &acquire.consumer, budget)
    }

    /// Drops idle counters from the next few resources, in round-robin order.
    fn sweep_counters(&mut self) {
        let mut checked = 0;
        for _ in 0..VISITED_RESOURCES_MAX {
            // Continue after the resource that was swept last, and start again from the first at the end.
            let next = self.resources.names_after(self.counter_bytes.swept.as_ref()).next();
            let Some(name) = next.or_else(|| self.resources.names_after(None).next()).cloned() else {
                return;
            };
            // Only counters per key, consumer or subject can be dropped. Check for them first, because
            // `get_mut` copies a resource that a snapshot shares.
            if self.resources.get(&name).is_some_and(|state| state.limits.has_scoped_counters())
                && let Some(state) = self.resources.get_mut(&name)
            {
                let before = state.limits.counter_memory();
                checked += state.limits.sweep(self.now);
                self.counter_bytes.change(before, state.limits.counter_memory());
            }
            self.counter_bytes.swept = Some(name);
            if checked >= CHECKED_COUNTERS_MAX {
                return;
            }
        }
    }
}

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
