//! Reports the current usage of budgets and consumers.
//!
//! If a limit's window opens with its first request, the counters of budgets and consumers must use that same
//! window. So they are read through `aligned_with_limit`.

use std::{cmp::Reverse, collections::BTreeMap};

use crate::{
    counter::{CounterParams, RateCounter, Slots, aligned_with_limit, parts_per_unit},
    limits::{Counters, LimitState, Scoped, Share, budget_of},
    model::{Budget, BudgetFigures, BudgetUse, ConsumerFigures, ConsumerUse, Label, Nanos, Scope, Stamp},
    query::View,
    resource::ResourceState,
};

/// The maximum number of consumers in a usage report. The heaviest users are listed first.
const MAX_CONSUMERS: usize = 1_000;

/// Sums how much of each limit each consumer uses.
struct UseTable<'a> {
    limit_count: usize,
    /// One amount per limit, in the order of the resource's definition.
    by_consumer: BTreeMap<&'a Label, Vec<u64>>,
}

impl<'a> UseTable<'a> {
    fn add(&mut self, consumer: &'a Label, limit_index: usize, used: u64) {
        if used > 0 {
            let sums = self.by_consumer.entry(consumer).or_insert_with(|| vec![0; self.limit_count]);
            sums[limit_index] = sums[limit_index].saturating_add(used);
        }
    }
}

impl<'a> View<'a> {
    /// The consumers that currently use the resource, with their use of each limit.
    pub(crate) fn consumers(&self, state: &ResourceState, now: Stamp) -> Vec<ConsumerFigures> {
        let mut table = UseTable { limit_count: state.limits.states().len(), by_consumer: BTreeMap::new() };
        for limit_index in 0..state.limits.states().len() {
            match &state.limits.states()[limit_index].counters {
                Counters::Rate(counters) => add_rate_uses(state, limit_index, counters, now, &mut table),
                Counters::Slots(counters) => self.add_slot_uses(limit_index, counters, now, &mut table),
            }
        }
        let mut uses: Vec<_> = table.by_consumer.into_iter().collect();
        uses.sort_by_key(|(_, used)| Reverse(largest_fraction_used(state, used)));
        uses.truncate(MAX_CONSUMERS);
        uses.into_iter().map(|(consumer, used)| figures_of(state, consumer, &used)).collect()
    }

    /// Adds to `table` each slot of the limit at `limit_index` that is still taken, under the consumer of its
    /// permit.
    fn add_slot_uses(
        &self,
        limit_index: usize,
        counters: &Scoped<Slots>,
        now: Stamp,
        table: &mut UseTable<'a>,
    ) {
        for (_, held) in counters.iter().flat_map(|(_, slots)| slots.held()) {
            if now.cluster < held.reclaim_at
                && let Some(permit) = self.limiter.permits.get(held.permit)
            {
                table.add(&permit.consumer, limit_index, 1);
            }
        }
    }
}

/// Adds to `table` the amount of the rate limit at `limit_index` that each consumer uses. Only resources with
/// budgets report this. A limit that counts each consumer separately supplies the amounts from its own
/// counters.
fn add_rate_uses<'a>(
    state: &'a ResourceState,
    limit_index: usize,
    counters: &'a Scoped<RateCounter>,
    now: Stamp,
    table: &mut UseTable<'a>,
) {
    let params = state.limits.counter_params(limit_index);
    for ((scope_value, consumer), counter) in state.limits.states()[limit_index].by_consumer.iter() {
        let counter = aligned_with_limit(Some(counter), counters.get(scope_value), params, now);
        table.add(consumer, limit_index, counter.used(params, now));
    }
    if state.definition().limits[limit_index].scope == Scope::Consumer
        && !state.definition().budgets.is_empty()
    {
        for (consumer, counter) in counters.iter() {
            table.add(consumer, limit_index, counter.used(params, now));
        }
    }
}

/// The largest fraction of any one limit that a consumer uses, in millionths. `used` holds its use of each
/// limit.
fn largest_fraction_used(state: &ResourceState, used: &[u64]) -> Option<u128> {
    let limits = state.definition().limits.iter().zip(used);
    limits.map(|(limit, used)| u128::from(*used) * 1_000_000 / u128::from(limit.kind.amount().max(1))).max()
}

/// Builds one consumer's entry in the report. The fields about waiting requests stay empty, because the
/// limiter has no queue.
fn figures_of(state: &ResourceState, consumer: &Label, used: &[u64]) -> ConsumerFigures {
    let limits = state.definition().limits.iter().zip(used).filter(|(_, used)| **used > 0);
    ConsumerFigures {
        consumer: consumer.clone(),
        budget: budget_of(state.definition(), consumer).map(|budget| budget.name.clone()),
        // One count per priority.
        waiting: [0; 3],
        oldest_wait: None,
        uses: limits.map(|(limit, used)| ConsumerUse { limit: limit.name.clone(), used: *used }).collect(),
    }
}

/// The usage of each budget. Lists at most `max` counters per limit, those closest to their ceiling first.
pub(crate) fn budgets(
    state: &ResourceState,
    is_wanted: &impl Fn(&Label) -> bool,
    max: usize,
    now: Stamp,
) -> Vec<BudgetFigures> {
    let mut figures = Vec::new();
    for budget in &state.definition().budgets {
        let schedule = budget.schedule.as_ref();
        let change = schedule.and_then(|schedule| schedule.next_change(now.wall));
        figures.push(BudgetFigures {
            budget: budget.name.clone(),
            open: schedule.is_none_or(|schedule| schedule.is_open(now.wall)),
            changes_in: change.map(|change| Nanos(change.0.saturating_sub(now.wall.0).cast_unsigned())),
            uses: (0..state.limits.states().len())
                .flat_map(|limit_index| uses_of_limit(state, limit_index, budget, is_wanted, max, now))
                .collect(),
        });
    }
    figures
}

/// A budget's use of one limit, for each scope value that `is_wanted` accepts.
fn uses_of_limit(
    state: &ResourceState,
    limit_index: usize,
    budget: &Budget,
    is_wanted: &impl Fn(&Label) -> bool,
    max: usize,
    now: Stamp,
) -> Vec<BudgetUse> {
    let Some(share) =
        state.limits.states()[limit_index].shares.iter().find(|share| share.budget == budget.name)
    else {
        return Vec::new();
    };
    let scope_values: Vec<&Label> = match &share.used {
        Counters::Rate(counters) => counters.iter().map(|(scope_value, _)| scope_value).collect(),
        Counters::Slots(counters) => counters.iter().map(|(scope_value, _)| scope_value).collect(),
    };
    let scope_values = scope_values.into_iter().filter(|scope_value| is_wanted(scope_value));
    let mut uses: Vec<_> =
        scope_values.map(|scope_value| use_of(state, limit_index, share, scope_value, now)).collect();
    uses.sort_by_key(|figures| figures.ceiling.saturating_sub(figures.used));
    uses.truncate(max);
    uses
}

/// A budget's use of the one counter that `scope_value` selects.
fn use_of(
    state: &ResourceState,
    limit_index: usize,
    share: &Share,
    scope_value: &Label,
    now: Stamp,
) -> BudgetUse {
    let limit = &state.definition().limits[limit_index];
    let mut reserve = 0;
    let mut ceiling = 0;
    if let Some((_, defined)) =
        state.definition().shares_of(limit).find(|(budget, _)| budget.name == share.budget)
    {
        reserve = limit.kind.percent(defined.reserve_percent);
        ceiling = limit.kind.percent(defined.ceiling_percent);
    }

    let (reserve_left, used) = match (&share.used, share.ceiling.concurrency()) {
        (Counters::Slots(_), Some(concurrency)) => {
            // A budget uses the slots that still count against the limit, and takes them from its reserve
            // first.
            let used = share.slots(scope_value).map_or(0, |slots| slots.counting(concurrency, now.cluster));
            (reserve.saturating_sub(used), used)
        }
        _ => rate_use(state, limit_index, share, scope_value, now),
    };
    BudgetUse {
        limit: limit.name.clone(),
        scope_value: scope_value.clone(),
        reserve,
        reserve_left,
        ceiling,
        used,
    }
}

/// Returns the remaining reserve and the total use of a budget's share of a rate limit.
fn rate_use(
    state: &ResourceState,
    limit_index: usize,
    share: &Share,
    scope_value: &Label,
    now: Stamp,
) -> (u64, u64) {
    let LimitState { counters: Counters::Rate(counters), .. } = &state.limits.states()[limit_index] else {
        return (0, 0);
    };
    let Counters::Rate(used) = &share.used else { return (0, 0) };
    let dispatch_tolerance = state.definition().dispatch_tolerance;
    let whole = counters.get(scope_value);

    let mut reserve_left = 0;
    if let Some(reserve) = &share.reserve {
        let params = CounterParams { kind: reserve, dispatch_tolerance };
        // The reserve is counted in parts (fractions of a unit).
        let left = aligned_with_limit(share.reserve_used.get(scope_value), whole, params, now)
            .parts_left(params, now);
        // An overdrawn reserve has nothing left.
        reserve_left = u64::try_from(left / parts_per_unit(reserve)).unwrap_or(0);
    }

    let params = CounterParams { kind: &share.ceiling, dispatch_tolerance };
    let used = aligned_with_limit(used.get(scope_value), whole, params, now).used(params, now);
    (reserve_left, used)
}
