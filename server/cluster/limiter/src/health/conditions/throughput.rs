//! Measures the recent rate of grants, in millionths of a cost unit per second.
//!
//! It sizes the retry budget, which is the number of failed calls that may be repeated. It is also the rate
//! to return to after a slowdown, if the resource has no rate limit.

use minicbor::{Decode, Encode};

use crate::{
    health::pace::MICROS,
    model::{ClusterTime, LogVersion, NANOS_PER_SECOND, Nanos},
};

/// The grants in the current and the previous interval of ten seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Throughput {
    /// The number of the current interval, counted from cluster time zero.
    #[n(0)]
    number: u64,
    /// The amount granted in the current interval.
    #[n(1)]
    granted: u64,
    /// The amount granted in the previous interval.
    #[n(2)]
    granted_previously: u64,
    /// When grants last started after a whole interval without any. `None` if that was not recorded.
    #[n(3)]
    began: Option<ClusterTime>,
}

impl Throughput {
    const INTERVAL_SECONDS: u64 = 10;

    pub(crate) fn count(&mut self, cost: u64, version: LogVersion, now: ClusterTime) {
        *self = self.advanced_to(now);
        let was_idle = self.granted == 0 && self.granted_previously == 0;
        // Record when traffic starts, for `rate_since_traffic_began`. Log version 1 did not, and its entries
        // must replay unchanged.
        if version >= LogVersion::RATE_MEASURED_SINCE_TRAFFIC_START && was_idle {
            self.began = Some(now);
        }
        self.granted = self.granted.saturating_add(cost);
    }

    /// Removes a grant made at `granted_at` whose call was never sent.
    pub(crate) fn uncount(&mut self, cost: u64, granted_at: ClusterTime, now: ClusterTime) {
        *self = self.advanced_to(now);
        let intervals_ago = self.number.saturating_sub(interval(granted_at));
        let granted = match intervals_ago {
            0 => &mut self.granted,
            1 => &mut self.granted_previously,
            _ => return,
        };
        *granted = granted.saturating_sub(cost);
    }

    /// The higher of the rates in the current and the previous interval. Zero if nothing was granted.
    pub(crate) fn rate(self, now: ClusterTime) -> u64 {
        self.recent(now).saturating_mul(MICROS) / Self::INTERVAL_SECONDS
    }

    /// The higher of the amounts granted in the current and the previous interval.
    pub(crate) fn recent(self, now: ClusterTime) -> u64 {
        let current = self.advanced_to(now);
        current.granted.max(current.granted_previously)
    }

    /// The recent rate of grants. Unlike `rate`, this does not underestimate traffic that began within the
    /// last two intervals: it divides by the time since the traffic began, or by one second if that is
    /// longer.
    pub(crate) fn rate_since_traffic_began(self, now: ClusterTime) -> u64 {
        let current = self.advanced_to(now);
        let interval_rate = self.rate(now);
        let Some(began) = current.began else { return interval_rate };
        let previous_interval_start =
            ClusterTime(current.number.saturating_sub(1) * Self::INTERVAL_SECONDS * NANOS_PER_SECOND);
        let measured_for = now.since(began.max(previous_interval_start)).max(Nanos::from_secs(1));
        let granted = u128::from(current.granted) + u128::from(current.granted_previously);
        let rate = granted * u128::from(MICROS) * u128::from(NANOS_PER_SECOND) / u128::from(measured_for.0);
        interval_rate.max(u64::try_from(rate).unwrap_or(u64::MAX))
    }

    /// Returns the counts advanced to the interval that contains `now`.
    fn advanced_to(self, now: ClusterTime) -> Throughput {
        let number = interval(now);
        let intervals_passed = number.saturating_sub(self.number);
        match intervals_passed {
            0 => self,
            1 => Throughput { number, granted: 0, granted_previously: self.granted, began: self.began },
            _ => Throughput { number, ..Throughput::default() },
        }
    }
}

/// The number of the ten-second interval that contains `at`.
pub(crate) fn interval(at: ClusterTime) -> u64 {
    at.0 / (Throughput::INTERVAL_SECONDS * NANOS_PER_SECOND)
}
