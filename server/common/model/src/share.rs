//! Computes a budget's share of a limit. The
//! share is expressed as a smaller limit of the same kind: 20 % of 50 slots is a limit of 10 slots.

use super::{
    Budget, BudgetShare, Concurrency, FixedWindow, LeakyBucket, Limit, LimitKind, LimitName, Nanos, Resource,
    SlidingWindow, TokenBucket, percent_of,
};

/// A budget's share of a bucket uses a period that is this many times the limit's period, so that percentages
/// need no rounding.
///
/// For example, 15 % of 10 per second becomes 150 per 100 seconds. The longest such period, 40,000 days, fits
/// in 64 bits of ns.
pub const SHARE_PERIODS: u64 = 100;

impl Resource {
    /// Whether any budget reserves a part of the named limit for its consumers.
    pub fn has_reserves_of(&self, limit: &LimitName) -> bool {
        let mut shares = self.budgets.iter().flat_map(|budget| &budget.shares);
        shares.any(|share| share.limit == *limit && share.reserve_percent > 0)
    }

    /// The budgets that have a share of the limit, each with its share, in the resource's order.
    pub fn shares_of<'a>(&'a self, limit: &'a Limit) -> impl Iterator<Item = (&'a Budget, &'a BudgetShare)> {
        self.budgets.iter().filter_map(|budget| {
            budget.shares.iter().find(|share| share.limit == limit.name).map(|share| (budget, share))
        })
    }
}

impl LimitKind {
    /// The parameters for a share of `percent` percent (at most 100) of this limit.
    pub fn share(&self, percent: u32) -> LimitKind {
        let share_of_rate =
            |amount: u64, period: Nanos| (amount * u64::from(percent), Nanos(period.0 * SHARE_PERIODS));
        match self {
            LimitKind::TokenBucket(bucket) => {
                let (refill_amount, refill_period) =
                    share_of_rate(bucket.refill_amount, bucket.refill_period);
                let capacity = percent_of(bucket.capacity, percent);
                LimitKind::TokenBucket(TokenBucket { capacity, refill_amount, refill_period })
            }
            LimitKind::LeakyBucket(bucket) => {
                let (amount, period) = share_of_rate(bucket.amount, bucket.period);
                LimitKind::LeakyBucket(LeakyBucket { amount, period })
            }
            LimitKind::FixedWindow(window) => {
                let amount = percent_of(window.amount, percent);
                LimitKind::FixedWindow(FixedWindow { amount, ..window.clone() })
            }
            LimitKind::SlidingWindow(window) => {
                let amount = percent_of(window.amount, percent);
                LimitKind::SlidingWindow(SlidingWindow { amount, ..*window })
            }
            LimitKind::Concurrency(concurrency) => {
                // The cast is lossless: the share is at most `slots`, which is a `u32`.
                let slots = percent_of(concurrency.slots.into(), percent) as u32;
                LimitKind::Concurrency(Concurrency { slots, ..*concurrency })
            }
        }
    }

    /// Returns a copy of this token bucket's parameters with the capacity of `other`. Other kinds of limit
    /// are copied unchanged.
    ///
    /// A counter that is updated from a smaller to a larger capacity treats the added tokens as spent. To
    /// make them available at once, update it from `old.with_capacity_of(new)` instead of from `old`.
    pub fn with_capacity_of(&self, other: &LimitKind) -> LimitKind {
        match (self, other) {
            (LimitKind::TokenBucket(bucket), LimitKind::TokenBucket(TokenBucket { capacity, .. })) => {
                LimitKind::TokenBucket(TokenBucket { capacity: *capacity, ..*bucket })
            }
            _ => self.clone(),
        }
    }
}
