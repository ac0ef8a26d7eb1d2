//! Limits the retries of failed calls to a share of the recent calls, as the retry budgets of Finagle and
//! Envoy do. Without it, callers send a failing vendor several times their usual load.
//!
//! The budget is renewed every ten seconds (an *interval*). Retries of throttled calls need no budget,
//! because throttling already lowers the rate of grants.

use minicbor::{Decode, Encode};

use super::throughput::{Throughput, interval};
use crate::model::{ClusterTime, Retries};

/// The retries that an interval allows however few calls it has.
const FLOOR: u64 = 10;

/// In addition to `FLOOR`, one retry is allowed for this many recent calls. So 100 calls allow 10 + 20
/// retries.
const CALLS_PER_RETRY: u64 = 5;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RetryBudget {
    /// The number of the interval in which `spent` was counted.
    #[n(0)]
    interval: u64,
    /// The cost of the retries that were allowed.
    #[n(1)]
    spent: u64,
}

impl RetryBudget {
    pub fn is_unused(&self) -> bool {
        *self == RetryBudget::default()
    }

    /// Whether a call of this cost may be repeated.
    pub fn check(self, cost: u64, throughput: Throughput, now: ClusterTime) -> Retries {
        // The budget is in units of cost, so the floor is `FLOOR` calls as expensive as this one.
        let floor = FLOOR.saturating_mul(cost.max(1));
        let earned = throughput.recent(now) / CALLS_PER_RETRY;
        let budget = floor.saturating_add(earned);
        if self.spent_at(now) < budget { Retries::Allowed } else { Retries::Denied }
    }

    pub fn spend(&mut self, cost: u64, now: ClusterTime) {
        *self =
            RetryBudget { interval: interval(now), spent: self.spent_at(now).saturating_add(cost.max(1)) };
    }

    fn spent_at(self, now: ClusterTime) -> u64 {
        if self.interval == interval(now) { self.spent } else { 0 }
    }
}
