//! Gives the waiting queue an upper bound on how much an exhausted limit can grant in a given time.

use crate::{
    Limiter,
    model::{LimitName, Nanos, ResourceName},
};

impl Limiter {
    /// The most that an exhausted limit can grant during a period of length `span` that starts when the limit
    /// has room again. `None` for a concurrency limit, which has no such bound because slots can be released
    /// at any time.
    pub fn most_granted_within(
        &self,
        resource: &ResourceName,
        limit: &LimitName,
        span: Nanos,
    ) -> Option<u64> {
        let kind = &self.definition(resource)?.limits.iter().find(|known| known.name == *limit)?.kind;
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
}
