//! Installs a definition, and converts the counters of each old limit to the parameters of the limit that
//! succeeds it.
//!
//! This is the common step of an operator's edit (`mod.rs`) and of adopting an amount that the vendor
//! reports (`vendor/tighten.rs`). A limit that succeeds no old limit starts with new counters.

use crate::{
    apply::LogPoint,
    collections::{LazyDefault, Shared},
    counter::CounterParams,
    limits::{
        Counters, LimitState, Limits, Share,
        budgets::share::ShareId,
        limit::{counter_params_of, divided_limit},
    },
    model::{Limit, Resource},
};

impl Limits {
    /// Makes `definition` the effective definition. For each of its limits, `predecessors` holds the position
    /// of the old limit whose state it inherits.
    pub(in crate::limits) fn install_definition(
        &mut self,
        definition: Resource,
        predecessors: &[Option<usize>],
        at: LogPoint,
    ) {
        let old = std::mem::replace(&mut self.effective, Shared::new(definition));
        let new = self.effective.clone();
        let old_states = std::mem::take(&mut self.states);
        self.states = new
            .limits
            .iter()
            .zip(predecessors)
            .map(|(limit, old_index)| match *old_index {
                Some(index) => self.carry_over(&old_states[index], &old, &old.limits[index], limit, at),
                None => self.fresh_limit(&new, limit, at.now),
            })
            .collect();
    }

    /// Carries a limit's use over to `new_limit` of the effective definition, including the use of each
    /// budget that keeps its name.
    fn carry_over(
        &mut self,
        state: &LimitState,
        old: &Resource,
        old_limit: &Limit,
        new_limit: &Limit,
        at: LogPoint,
    ) -> LimitState {
        let new = &self.effective.clone();
        let counters = carry_counters(
            &state.counters,
            counter_params_of(old, old_limit),
            counter_params_of(new, new_limit),
            at,
        );

        // A share's counters follow the windows of
        // the whole limit, so converting them needs the whole limit with its counters.
        let old_whole = divided_limit(old, old_limit, &state.counters);
        let new_whole = divided_limit(new, new_limit, &counters);

        let mut shares = Vec::new();
        for (budget, share) in new.shares_of(new_limit) {
            shares.push(match state.shares.iter().find(|old_share| old_share.budget == budget.name) {
                Some(old_share) => {
                    old_share.carry_over(share, &old_whole, &new_whole, at.log_version, at.now)
                }
                None => Share::fresh(ShareId(self.next_id()), budget, share, &new_whole, at.now),
            });
        }

        // Each consumer's use is tracked only if the resource has budgets.
        let by_consumer = if new.budgets.is_empty() {
            LazyDefault::default()
        } else {
            // Convert from the new capacity, or the tokens added to a larger bucket would count as each
            // consumer's use.
            let old_with_new_capacity = old_limit.kind.with_capacity_of(&new_limit.kind);
            LazyDefault::new(old_whole.carry_over(
                &state.by_consumer,
                &old_with_new_capacity,
                &new_whole,
                &new_limit.kind,
                at.log_version,
                at.now,
            ))
        };

        LimitState {
            id: state.id,
            counters,
            shares,
            by_consumer,
            reported: state.reported.clone(),
            by_others: state.by_others.clone(),
            uncounted_calls: 0,
            has_uncounted_grant: false,
            shadow_calls: state.shadow_calls.clone().filter(|_| old_limit == new_limit),
            // Reduced slots, as log version 5 stores them, end when the limit changes.
            legacy_reduced_slots: if old_limit.kind == new_limit.kind {
                state.legacy_reduced_slots.clone()
            } else {
                LazyDefault::default()
            },
            reduced_slots: state.reduced_slots.clone(),
        }
    }
}

fn carry_counters(counters: &Counters, old: CounterParams, new: CounterParams, at: LogPoint) -> Counters {
    if old.keeps_counters_for(new, at.log_version) {
        return counters.clone();
    }
    match (counters, new.kind.concurrency()) {
        (Counters::Slots(counters), Some(concurrency)) => Counters::Slots(counters.map_each(|_, slots| {
            let mut slots = slots.clone();
            slots.carry_over(concurrency, at.now.cluster);
            slots
        })),
        (Counters::Rate(counters), _) => {
            Counters::Rate(counters.map_each(|_, counter| counter.carry_over(old, new, at.now)))
        }
        // Does not occur: a concurrency limit passes its state only to another concurrency limit.
        (slots, None) => slots.clone(),
    }
}
