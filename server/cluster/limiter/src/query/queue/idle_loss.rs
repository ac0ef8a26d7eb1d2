//! Determines whether a resource loses throughput if the waiting queue is late in granting permits.

use crate::{
    Limiter,
    model::{Limit, LimitKind, Nanos, ResourceName},
};

/// An idle time costs a bucket limit little throughput if the normal interval between its grants is at least
/// this many times as long. For example, 1 ms without grants does not matter to a limit that grants every 16
/// ms or less often.
const SPACING_TO_IDLE_RATIO: u64 = 16;

impl Limiter {
    /// Whether the resource loses much throughput if requests wait but nothing is granted for the duration
    /// `idle`.
    ///
    /// That happens with bucket limits that cannot save up the unused capacity. A leaky bucket saves none. A
    /// token bucket saves up to its capacity, minus a margin for calls that reach the vendor late.
    pub fn loses_rate(&self, name: &ResourceName, idle: Nanos) -> bool {
        let Some(resource) = self.definition(name) else { return false };
        let mut enforced = resource.limits.iter().filter(|limit| !limit.shadow);
        enforced.any(|limit| limit_loses_rate(limit, resource.dispatch_tolerance, idle))
    }

    /// Whether the resource has an enforced concurrency limit. Such a resource loses throughput whenever a
    /// slot stays free while requests wait.
    pub fn has_slots(&self, name: &ResourceName) -> bool {
        let enforced = |limit: &Limit| !limit.shadow && limit.kind.concurrency().is_some();
        self.definition(name).is_some_and(|resource| resource.limits.iter().any(enforced))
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
