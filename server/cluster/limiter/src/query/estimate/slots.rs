//! Tracks when the slots of a concurrency limit become free, for estimating how long a planned job will take.
//!
//! The estimate runs the job's calls against a copy of the limiter, many calls in one step. Slots are tracked
//! here instead, because the copy would need one command for each call. Calls of the same kind hold a slot
//! for the same time, so it is enough to know how many slots become free at each moment. If a step has more
//! calls than there are slots, they use the slots in turn.

use std::collections::BTreeMap;

use crate::{
    health::Gate,
    limits::{Counters, budget_of},
    model::{ClusterTime, Concurrency, Label, LimitName, Nanos, Scope},
    resource::ResourceState,
};

/// The slots of one concurrency limit, grouped by the time at which they become free.
pub(super) struct SlotPool {
    pub limit: LimitName,
    /// The position of the limit in the definition.
    pub position: usize,
    /// The consumer or key that the slots belong to. Empty for the whole resource or for all keys together.
    pub scope_value: Label,
    pub slots: u64,
    /// A call counts against the concurrency limit only after it has run for this long.
    counts_after: Nanos,
    /// How many slots become free at each time.
    free: BTreeMap<ClusterTime, u64>,
}

impl SlotPool {
    /// Builds the pool of slots that `consumer` can use in one concurrency limit, including slots that become
    /// free when current leases end. `None` if the limit at `position` is a rate limit.
    ///
    /// A limit per key gets one pool for all usable keys, because a call can use whichever key has room. A
    /// limit per subject also gets one pool for all subjects.
    pub fn new(
        state: &ResourceState,
        position: usize,
        scope_value: Label,
        consumer: &Label,
        subjects: u64,
        now: ClusterTime,
    ) -> Option<SlotPool> {
        let limit = &state.definition().limits[position];
        let concurrency = limit.kind.concurrency()?;
        // Each subject has its own slots, so the pool holds one copy of them per subject.
        let copies = if limit.scope == Scope::Subject { subjects } else { 1 };
        let scope_values = match limit.scope {
            Scope::Key if scope_value.is_empty() => state.definition().keys.clone(),
            _ => vec![scope_value.clone()],
        };
        let mut pool = SlotPool {
            limit: limit.name.clone(),
            position,
            scope_value,
            slots: 0,
            counts_after: concurrency.counts_after,
            free: BTreeMap::new(),
        };
        for scope_value in scope_values {
            let key = if limit.scope == Scope::Key { &scope_value } else { &Label::default() };
            let Some(usable_at) = key_usable_at(state, key, now) else { continue };
            let holders = SlotHolders::of(state, position, &scope_value, consumer, now);
            for (when, slots) in holders.availability_times(concurrency, now) {
                *pool.free.entry(when.max(usable_at)).or_default() += slots * copies;
                pool.slots += slots * copies;
            }
        }
        Some(pool)
    }

    /// How long a slot is occupied by `calls_per_slot` consecutive calls that each last `call_duration`.
    fn taken_for(&self, call_duration: Nanos, calls_per_slot: u64) -> Nanos {
        let counted = Nanos(call_duration.0.saturating_sub(self.counts_after.0));
        Nanos(counted.0.saturating_mul(calls_per_slot))
    }

    /// The earliest time, not before `at`, at which the requested number of `slots` is free. `None` if the
    /// pool never has that many.
    pub fn earliest(&self, slots: u64, call_duration: Nanos, at: ClusterTime) -> Option<ClusterTime> {
        let is_too_short_to_count = call_duration <= self.counts_after;
        if is_too_short_to_count {
            return Some(at);
        }
        let mut free = 0;
        for (free_at, count) in &self.free {
            free += count;
            if free >= slots {
                return Some(at.max(*free_at));
            }
        }
        None
    }

    /// Takes this many slots that are free at `at`.
    pub fn take(&mut self, slots: u64, call_duration: Nanos, calls_per_slot: u64, at: ClusterTime) {
        let taken_for = self.taken_for(call_duration, calls_per_slot);
        if taken_for.is_zero() {
            return;
        }
        let mut still_needed = slots;
        while still_needed > 0
            && let Some(mut earliest_free) = self.free.first_entry()
            && *earliest_free.key() <= at
        {
            let taken = still_needed.min(*earliest_free.get());
            *earliest_free.get_mut() -= taken;
            still_needed -= taken;
            if *earliest_free.get() == 0 {
                earliest_free.remove();
            }
        }
        *self.free.entry(at + taken_for).or_default() += slots - still_needed;
    }
}

/// When calls can next use `key`. `None` if it stays blocked until an operator acts.
///
/// An empty `key` gives `now`. A pause of the whole resource is ignored here, because the simulated limiter
/// enforces it.
fn key_usable_at(state: &ResourceState, key: &Label, now: ClusterTime) -> Option<ClusterTime> {
    if key.is_empty() {
        return Some(now);
    }
    match state.health.availability(key, now) {
        Gate::Open => Some(now),
        Gate::Shut { opens_in, .. } => opens_in.map(|opens_in| now + opens_in),
    }
}

/// The sorted times at which the held slots of one counter become free, in total and by budget.
struct SlotHolders {
    all_ends: Vec<ClusterTime>,
    /// The consumer's own budget, with the most slots that it may hold.
    own_ceiling: Option<BudgetSlots>,
    /// The other budgets, each with the number of slots that are reserved for it.
    other_reserves: Vec<BudgetSlots>,
}

/// A budget's ceiling or reserve, and the sorted times at which its held slots become free.
struct BudgetSlots {
    slots: u64,
    ends: Vec<ClusterTime>,
}

impl BudgetSlots {
    fn unused_at(&self, time: ClusterTime) -> u64 {
        self.slots.saturating_sub(held_at(&self.ends, time))
    }
}

impl SlotHolders {
    /// Collects the held slots of the limit at `position`, for the counter of the key or consumer
    /// `scope_value`.
    fn of(
        state: &ResourceState,
        position: usize,
        scope_value: &Label,
        consumer: &Label,
        now: ClusterTime,
    ) -> SlotHolders {
        let definition = state.definition();
        let limit_state = &state.limits.states()[position];
        let mut holders = SlotHolders {
            all_ends: slot_ends(&limit_state.counters, scope_value, now),
            own_ceiling: None,
            other_reserves: Vec::new(),
        };
        let own = budget_of(definition, consumer);
        let kind = &definition.limits[position].kind;
        let shares = definition.shares_of(&definition.limits[position]).zip(&limit_state.shares);
        for ((budget, share_definition), share_state) in shares {
            let ends = slot_ends(&share_state.used, scope_value, now);
            if own.is_some_and(|own| own.name == budget.name) {
                holders.own_ceiling =
                    Some(BudgetSlots { slots: kind.percent(share_definition.ceiling_percent), ends });
            } else {
                holders
                    .other_reserves
                    .push(BudgetSlots { slots: kind.percent(share_definition.reserve_percent), ends });
            }
        }
        holders
    }

    /// Lists the times at which slots become available to the consumer, with the number of slots gained at
    /// each time.
    ///
    /// Slots that are reserved for other budgets never become available, even if unused. If more slots are
    /// held than the limit allows, the first leases that end gain nothing.
    fn availability_times(&self, concurrency: &Concurrency, now: ClusterTime) -> Vec<(ClusterTime, u64)> {
        let mut moments = vec![now];
        moments.extend_from_slice(&self.all_ends);
        moments.dedup();

        let mut gains = Vec::new();
        let mut available_before = 0;
        for moment in moments {
            let available = self.available_at(concurrency, moment);
            if available > available_before {
                gains.push((moment, available - available_before));
                available_before = available;
            }
        }
        gains
    }

    /// The number of slots that the consumer can take at `time`.
    fn available_at(&self, concurrency: &Concurrency, time: ClusterTime) -> u64 {
        let reserved: u64 = self.other_reserves.iter().map(|budget| budget.unused_at(time)).sum();
        let free = u64::from(concurrency.slots).saturating_sub(held_at(&self.all_ends, time) + reserved);
        match &self.own_ceiling {
            Some(own) => free.min(own.unused_at(time)),
            None => free,
        }
    }
}

/// The sorted future times at which the held slots of one counter become free.
fn slot_ends(counters: &Counters, scope_value: &Label, now: ClusterTime) -> Vec<ClusterTime> {
    let Counters::Slots(counters) = counters else { return Vec::new() };
    let Some(slots) = counters.get(scope_value) else { return Vec::new() };
    let mut ends: Vec<_> = slots.held().map(|(_, held)| held.reclaim_at).filter(|end| *end > now).collect();
    ends.sort_unstable();
    ends
}

/// How many of the slots with these sorted `ends` are still held at `time`.
fn held_at(ends: &[ClusterTime], time: ClusterTime) -> u64 {
    (ends.len() - ends.partition_point(|end| *end <= time)) as u64
}
