//! Usage reports for operators. They are computed from the current state, for a time that may be later than
//! the last log entry.
//!
//! `value` is short for scope value. Amounts come from the effective definition.

mod budgets;

use super::View;
use crate::{
    counter::{RateCounter, Slots},
    limits::{Counters, Demand},
    model::{ClusterTime, CounterFigures, Label, LimitFigures, ResourceName, ResourceUsage, Stamp},
    resource::ResourceState,
};

impl View<'_> {
    /// The resource's usage. Lists at most `max_scope_values` counters per limit, least available
    /// first, and at most `max_held` held slots. With a `scope_value`, limits per key, consumer or subject
    /// show only the counter of that value.
    pub fn usage(
        &self,
        name: &ResourceName,
        scope_value: Option<&Label>,
        max_scope_values: usize,
        max_held: usize,
    ) -> Option<ResourceUsage> {
        let now = self.now;
        let state = &*self.limiter.up_to_date_state(name)?;
        let as_subject = scope_value.and_then(Label::lowercase_email);
        // The counter of a resource-wide limit has an empty value, and is always shown.
        let is_wanted = |value: &Label| {
            value.is_empty()
                || scope_value.is_none_or(|scope_value| scope_value == value)
                || as_subject.as_ref() == Some(value)
        };
        let limits = (0..state.limits.states().len())
            .map(|limit_index| figures(state, limit_index, &is_wanted, max_scope_values, now))
            .collect();
        let held = (0..state.limits.states().len())
            .flat_map(|limit_index| self.limiter.held_slots_of_limit(state, limit_index, now.cluster));

        Some(ResourceUsage {
            stored: self.limiter.describe_resource(state, now.cluster),
            limits,
            held: held.filter(|slot| is_wanted(&slot.scope_value)).take(max_held).collect(),
            settleable_permits: state.permits.settleable_count(now.cluster),
            budgets: budgets::budgets(state, &is_wanted, max_scope_values, now),
            consumers: self.consumers(state, now),
            reached_max_instances: self.limiter.max_instances_in_way_of(name),
            // The limiter knows neither the queue nor the disk, so the replica fills these in.
            waiting: 0,
            storage_full: false,
            wall_lead: None,
        })
    }
}

/// The usage of one limit. Lists the `max` counters with the least available, among those whose key, consumer
/// or subject passes the filter `is_wanted`.
pub(crate) fn figures(
    state: &ResourceState,
    limit_index: usize,
    is_wanted: &impl Fn(&Label) -> bool,
    max: usize,
    now: Stamp,
) -> LimitFigures {
    let limit = &state.definition().limits[limit_index];
    let params = state.limits.counter_params(limit_index);
    let vendor_reported = &state.limits.states()[limit_index].reported;
    let mut used_up = 0;
    let count_if_used_up = |counter: &CounterFigures| used_up += u64::from(counter.is_used_up());
    let (counters, counter_count) = match &state.limits.states()[limit_index].counters {
        Counters::Rate(scoped) => {
            // An idle counter may have been dropped although the vendor still blocks its key, consumer or
            // subject. Report an unused counter in its place, so that the block is visible.
            let fresh = RateCounter::fresh(params, now);
            let dropped = vendor_reported.restricted(now.cluster).filter(|value| scoped.get(value).is_none());
            let dropped: Vec<_> = dropped.map(|value| (value, &fresh)).collect();
            let count = scoped.len() + dropped.len();
            let selected = scoped.iter().chain(dropped).filter(|(value, _)| is_wanted(value));
            let figures =
                selected.map(|(value, counter)| rate_figures(state, limit_index, value, counter, now));
            let mut listed = least_available(figures.inspect(count_if_used_up), max);
            for counter in listed.iter_mut().filter(|counter| counter.is_used_up()) {
                let one_unit = Demand {
                    limit: limit_index,
                    scope_value: counter.scope_value.clone(),
                    amount: 1,
                    fits: false,
                };
                counter.room_in = Some(state.limits.time_until_room(&one_unit, now));
            }
            (listed, count)
        }
        Counters::Slots(scoped) => {
            let selected = scoped.iter().filter(|(value, _)| is_wanted(value));
            let figures = selected
                .filter_map(|(value, slots)| slot_figures(state, limit_index, value, slots, now.cluster));
            (least_available(figures.inspect(count_if_used_up), max), scoped.len())
        }
    };
    LimitFigures {
        limit: limit.name.clone(),
        counters,
        used_up,
        scope_values: counter_count as u64,
        uncounted_calls: state.limits.states()[limit_index]
            .uncounted_calls
            .max(state.limits.states()[limit_index].has_uncounted_grant.into()),
        shadow_calls: state.limits.states()[limit_index].shadow_calls.as_deref().copied(),
        longest_call: limit.kind.concurrency().and(state.permits.longest_call(now.cluster)),
    }
}

/// The usage of one counter of a rate limit.
fn rate_figures(
    state: &ResourceState,
    limit_index: usize,
    value: &Label,
    counter: &RateCounter,
    now: Stamp,
) -> CounterFigures {
    let limit_state = &state.limits.states()[limit_index];
    let params = state.limits.counter_params(limit_index);
    // Log versions before 6 store the use by programs outside Tollgate in `reported`, and later versions in
    // `by_others`.
    let refill_time = params.kind.full_refill_time().unwrap_or_default();
    let used_by_others = limit_state.by_others.amount(value, counter, params, now)
        + limit_state.reported.by_others(value, refill_time, now.cluster);
    CounterFigures {
        scope_value: value.clone(),
        amount: params.kind.amount(),
        used: counter.used(params, now),
        available: counter.available(params, now),
        full_in: counter.fresh_in(params, now),
        used_by_others,
        held_for: limit_state.reported.blocked_for(value, now.cluster),
        pace: limit_state.reported.pace(value, now.cluster),
        room_in: None,
        refusals: None,
    }
}

/// The usage of one counter of a concurrency limit. `None` if the limit is of another kind.
fn slot_figures(
    state: &ResourceState,
    limit_index: usize,
    value: &Label,
    slots: &Slots,
    now: ClusterTime,
) -> Option<CounterFigures> {
    let limit_state = &state.limits.states()[limit_index];
    // After refusals by the vendor, fewer slots may be usable than the limit defines.
    let defined = state.definition().limits[limit_index].kind.concurrency()?;
    let usable = limit_state.usable_concurrency(defined, value, now);
    Some(CounterFigures {
        scope_value: value.clone(),
        amount: usable.slots.into(),
        used: slots.counting(&usable, now),
        available: slots.available(&usable, now),
        full_in: slots.fresh_in(now),
        used_by_others: 0,
        held_for: limit_state.reported.blocked_for(value, now),
        pace: None,
        room_in: None,
        refusals: limit_state.reduced_slots.refusals(value, now),
    })
}

/// Returns the `max` counters with the least available, while holding at most twice that many in memory.
fn least_available(figures: impl Iterator<Item = CounterFigures>, max: usize) -> Vec<CounterFigures> {
    let mut least: Vec<CounterFigures> = Vec::new();
    // The last counter that the latest sort has kept among the first `max`. Most counters sort after it.
    let mut cutoff: Option<CounterFigures> = None;
    for figure in figures {
        if cutoff.as_ref().is_some_and(|cutoff| sort_key(&figure) > sort_key(cutoff)) {
            continue;
        }
        least.push(figure);
        if least.len() >= 2 * max.max(1) {
            sort_and_truncate(&mut least, max);
            cutoff = least.last().cloned();
        }
    }
    sort_and_truncate(&mut least, max);
    least
}

fn sort_and_truncate(figures: &mut Vec<CounterFigures>, max: usize) {
    figures.sort_by(|a, b| sort_key(a).cmp(&sort_key(b)));
    figures.truncate(max);
}

fn sort_key(counter: &CounterFigures) -> (i64, &Label) {
    // A counter that the vendor blocks sorts as if it had nothing available.
    let is_blocked_by_vendor = !counter.held_for.is_zero();
    let available = if is_blocked_by_vendor { counter.available.min(0) } else { counter.available };
    (available, &counter.scope_value)
}
