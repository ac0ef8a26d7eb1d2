//! Tells the leader how long a reserve really keeps a consumer out, if a denial names only the next probe.

use crate::{
    Limiter,
    limits::{BudgetContext, Claim, Demand},
    model::{ExhaustedLimit, Label, Nanos, ResourceName, Stamp},
};

impl Limiter {
    /// How long other budgets' reserves keep the consumer from the `exhausted` limit, if the use by others
    /// stays until it expires. `None` if the counter has no use by others, and so no probes.
    pub fn reserve_wait_without_probes(
        &self,
        stamp: Stamp,
        resource: &ResourceName,
        consumer: &Label,
        exhausted: &ExhaustedLimit,
    ) -> Option<Nanos> {
        let state = self.resources.get(resource)?;
        let limit = state.definition().limits.iter().position(|limit| limit.name == exhausted.limit)?;
        if !state.limits.states()[limit].by_others.contains(&exhausted.scope_value) {
            return None;
        }
        let budgets = BudgetContext::of(state.definition(), consumer)?;
        let scope_value = exhausted.scope_value.clone();
        let demand = Demand { limit, scope_value, amount: exhausted.requested, fits: false };
        Some(Claim::new(&budgets, &state.limits, &demand).wait_for_reserves(self.now.max(stamp)))
    }
}
