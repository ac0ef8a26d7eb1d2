//! Tells the waiting queue how much a limit can grant, and whether it loses throughput while nothing is
//! granted.

use crate::{
    limits::{BudgetContext, Claim, Demand},
    model::{ExhaustedLimit, Label, Limit, LimitKind, LimitName, Nanos, ResourceName},
    query::View,
};

/// An idle time costs a bucket limit little throughput if the normal interval between its grants is at least
/// this many times as long. For example, 1 ms without grants does not matter to a limit that grants every 16
/// ms or less often.
const SPACING_TO_IDLE_RATIO: u64 = 16;

impl View<'_> {
    /// Whether the resource loses much throughput if requests wait but nothing is granted for the duration
    /// `idle`.
    ///
    /// That happens with bucket limits that cannot save up the unused capacity. A leaky bucket saves none. A
    /// token bucket saves up to its capacity, minus a margin for calls that reach the vendor late.
    pub fn loses_rate(&self, name: &ResourceName, idle: Nanos) -> bool {
        let Some(resource) = self.limiter.definition(name) else { return false };
        let mut enforced = resource.limits.iter().filter(|limit| !limit.shadow);
        enforced.any(|limit| limit_loses_rate(limit, resource.dispatch_tolerance, idle))
    }

    /// Whether the resource has an enforced concurrency limit. Such a resource loses throughput whenever a
    /// slot stays free while requests wait.
    pub fn has_slots(&self, name: &ResourceName) -> bool {
        let enforced = |limit: &Limit| !limit.shadow && limit.kind.concurrency().is_some();
        self.limiter.definition(name).is_some_and(|resource| resource.limits.iter().any(enforced))
    }

    /// The most that an exhausted limit can grant during a period of length `span` that starts when the limit
    /// has room again. `None` for a concurrency limit, which has no such bound because slots can be released
    /// at any time.
    pub fn most_granted_within(
        &self,
        resource: &ResourceName,
        limit: &LimitName,
        span: Nanos,
    ) -> Option<u64> {
        let kind = &self.limiter.definition(resource)?.limits.iter().find(|known| known.name == *limit)?.kind;
        let amount = u128::from(kind.amount());
        let span = u128::from(span.0);
        let refill_time = u128::from(kind.full_refill_time()?.0);

        // A window can grant its whole amount at the start of each period, and a bucket refills evenly. The
        // `+ 1` is the period, or the unit, that is available at the very start of `span`.
        let most = if kind.is_window() {
            amount * (span.checked_div(refill_time)? + 1)
        } else {
            (amount * span).checked_div(refill_time)? + 1
        };
        Some(u64::try_from(most).unwrap_or(u64::MAX))
    }

    /// How long other budgets' reserves keep the consumer from the `exhausted` limit, if the use by others
    /// stays until it expires. `None` if the counter has no use by others, and so no probes.
    pub fn reserve_wait_without_probes(
        &self,
        resource: &ResourceName,
        consumer: &Label,
        exhausted: &ExhaustedLimit,
    ) -> Option<Nanos> {
        let state = self.limiter.resources.get(resource)?;
        let limit = state.definition().limits.iter().position(|limit| limit.name == exhausted.limit)?;
        if !state.limits.states()[limit].by_others.contains(&exhausted.scope_value) {
            return None;
        }
        let budgets = BudgetContext::of(state.definition(), consumer)?;
        let scope_value = exhausted.scope_value.clone();
        let demand = Demand { limit, scope_value, amount: exhausted.requested, fits: false };
        Some(Claim::new(&budgets, &state.limits, &demand).wait_for_reserves(self.now))
    }
}

fn limit_loses_rate(limit: &Limit, dispatch_tolerance: Nanos, idle: Nanos) -> bool {
    // Compute the normal interval between grants, and the idle time that the bucket can make up for later,
    // both in nanoseconds.
    let (spacing, saved_up) = match &limit.kind {
        LimitKind::LeakyBucket(bucket) => (bucket.period.0 / bucket.amount.max(1), 0),
        LimitKind::TokenBucket(bucket) => {
            let spacing = bucket.refill_period.0 / bucket.refill_amount.max(1);
            let burst_time = spacing.saturating_mul(bucket.capacity.saturating_sub(1));
            let late_call_margin = dispatch_tolerance.0.min(burst_time / 2);
            (spacing, burst_time - late_call_margin)
        }
        _ => return false,
    };
    let loses_capacity = saved_up <= idle.0;
    let is_loss_significant = spacing < idle.0.saturating_mul(SPACING_TO_IDLE_RATIO);
    loses_capacity && is_loss_significant
}
