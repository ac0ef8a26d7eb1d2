//! Converts the use of limits by programs outside Tollgate from its old form
//! (`summed_use.rs`) to the form of log version 6.

use crate::{
    collections::LazyDefault,
    limits::{Counters, LimitState, Limits, limit::counter_params_of},
    model::Stamp,
};

impl Limits {
    /// Whether any use by others is still stored as log versions before 6 stored it: as a plain sum, which
    /// cannot be refunded.
    pub(in crate::limits) fn has_summed_use_by_others(&self) -> bool {
        self.states.iter().any(|limit| limit.reported.has_use_by_others())
    }

    /// Converts the sums that log versions before 6 stored into refundable debits, and allows a probe at
    /// once.
    pub(in crate::limits) fn adopt_summed_use_by_others(&mut self, now: Stamp) {
        for (limit, state) in self.effective.limits.iter().zip(&mut self.states) {
            let params = counter_params_of(&self.effective, limit);
            let LimitState { counters: Counters::Rate(counters), reported, by_others, .. } = state else {
                continue;
            };
            let Some(reported) = reported.get_mut() else { continue };
            for sum in reported.take_use_by_others() {
                let Some(counter) = counters.get_mut(&sum.scope_value) else { continue };
                let age = now.cluster.since(sum.since);
                let since = now.before(age);
                // The counter already holds the amount. `merge_debits` turns it into one `Debit`, which can
                // be refunded.
                let Some(debit) = counter.merge_debits(params, sum.amount, since, now) else { continue };
                by_others.insert(&sum.scope_value, debit, counter.fresh_in(params, now), now.cluster);
                by_others.allow_probe(&sum.scope_value, now.cluster);
            }
        }
    }

    /// Ends the reductions of slots that log version 5 has inferred.
    pub(crate) fn drop_legacy_reductions(&mut self) {
        for limit in &mut self.states {
            limit.legacy_reduced_slots = LazyDefault::default();
        }
    }
}
