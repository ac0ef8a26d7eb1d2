//! Chooses how many calls to prefetch in the next chunk, which is one permit for many calls.

use tollgate_proto::v1::{AcquirePermitRequest, LimitUsage, Resource, limit::Kind};

use crate::{denial::Denial, error::Error};

/// The maximum number of calls that are prefetched at once, however large the limits are. It bounds the
/// capacity that a crashed process wastes.
const CHUNK_MAX: u64 = 1_000_000;

/// Adapts the number of calls that are prefetched at once to how many were recently used.
#[derive(Debug)]
pub(super) struct Sizing {
    next: u64,
    max_size: u64,
}

impl Default for Sizing {
    /// Prefetches one call at a time until the resource's limits are known.
    fn default() -> Sizing {
        Sizing { next: 1, max_size: 1 }
    }
}

impl Sizing {
    /// The number of calls to prefetch next: 1 or more.
    pub(super) fn next(&self) -> u64 {
        self.next.min(self.max_size)
    }

    pub(super) fn max_size(&self) -> u64 {
        self.max_size
    }

    /// Sets the maximum number of calls to prefetch at once: 1 or more.
    pub(super) fn set_max_size(&mut self, max_size: u64) {
        self.max_size = max_size;
    }

    /// Updates how many calls to prefetch next. `size` is how many were prefetched last time, and `left` is
    /// how many of those went unused.
    pub(super) fn record_usage(&mut self, size: u64, left: u64) {
        self.next = match left {
            // All prefetched calls were used, so the real demand is unknown and may be much higher.
            0 => size.saturating_mul(2),
            _ => (size - left).max(1),
        };
    }
}

/// The most calls that can be prefetched without taking more than `share_percent` of any applicable limit.
/// `None` if `resource` is outdated and lacks one of the limits in `usage`.
///
/// # Errors
/// [`Error::Invalid`] if a limit cannot be prefetched, or if the resource has operation costs and the request
/// sets no cost.
pub(super) fn max_size(
    resource: &Resource,
    usage: &[LimitUsage],
    single_call: &AcquirePermitRequest,
    share_percent: u32,
) -> Result<Option<u64>, Error> {
    if single_call.cost.is_none() && !resource.operation_costs.is_empty() {
        let problem = "must be set for prefetching, because the resource defines operation costs";
        return Err(Error::invalid("cost", problem));
    }

    let mut max_size = CHUNK_MAX;
    // Shadow limits are only reported, never enforced.
    for usage in usage.iter().filter(|usage| !usage.shadow) {
        let Some(limit) = resource.limits.iter().find(|limit| limit.name == usage.limit) else {
            return Ok(None);
        };
        if matches!(limit.kind, Some(Kind::Concurrency(_) | Kind::LeakyBucket(_))) {
            let problem = format!("limit `{}` is a concurrency limit or a leaky bucket", limit.name);
            return Err(Error::invalid("prefetch", problem));
        }
        let debit_per_call = if limit.dimension.is_empty() {
            single_call.cost.unwrap_or(1)
        } else {
            single_call.amounts.get(&limit.dimension).copied().unwrap_or_default()
        };
        let share = u128::from(usage.amount) * u128::from(share_percent) / 100;
        let calls = share / u128::from(debit_per_call.max(1));
        max_size = max_size.min(u64::try_from(calls).unwrap_or(u64::MAX));
    }
    Ok(Some(max_size.max(1)))
}

/// How many calls to try to prefetch after a request for `size` calls was denied. `size` must be more than 1.
pub(super) fn size_after_denial(denial: &Denial, size: u64) -> u64 {
    // For each exhausted limit, the number of calls that still fit. An overdrawn limit has room for none.
    let room = denial.exhausted.iter().map(|limit| {
        let available = u128::try_from(limit.available).unwrap_or(0);
        // `requested` was for `size` calls, so one call needs `requested / size`.
        available * u128::from(size) / u128::from(limit.requested.max(1))
    });
    // Ask for at most half as many calls as before, even if the limits seem to have room for more. The denial
    // may have been caused by queued requests or by a budget.
    let max_size = size / 2;
    let calls_that_fit = room.min().and_then(|room| u64::try_from(room).ok());
    calls_that_fit.unwrap_or(1).clamp(1, max_size)
}

#[cfg(test)]
mod tests {
    use tollgate_proto::v1::OperationCost;

    use super::*;

    #[test]
    fn prefetching_without_an_explicit_cost_is_rejected_if_costs_vary_by_operation() {
        let costs = vec![OperationCost { operation: "gmail/send".to_owned(), cost: 100 }];
        let resource = Resource { operation_costs: costs, ..Resource::default() };
        let single_call = |cost| AcquirePermitRequest { cost, ..AcquirePermitRequest::default() };
        let share_percent = 50;
        let refused = max_size(&resource, &[], &single_call(None), share_percent).unwrap_err().to_string();
        assert!(refused.contains("cost") && refused.contains("must be set"), "{refused}");
        assert_eq!(
            max_size(&resource, &[], &single_call(Some(100)), share_percent).unwrap(),
            Some(CHUNK_MAX)
        );
        assert_eq!(
            max_size(&Resource::default(), &[], &single_call(None), share_percent).unwrap(),
            Some(CHUNK_MAX)
        );
    }

    #[test]
    fn the_prefetch_size_adapts_to_how_much_of_the_previous_prefetch_was_used() {
        let mut sizing = Sizing::default();
        assert_eq!(sizing.next(), 1);
        sizing.set_max_size(6);
        // With no calls left over, the size doubles, up to 6. Otherwise it shrinks to the number that was
        // used, but at least 1.
        for (left, next) in [(0, 2), (0, 4), (0, 6), (1, 5), (5, 1), (1, 1), (0, 2)] {
            sizing.record_usage(sizing.next(), left);
            assert_eq!(sizing.next(), next, "after {left} were left");
        }
    }
}
