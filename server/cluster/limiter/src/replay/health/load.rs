//! Tracks the recent calls of a key or a group of calls, and which of them the vendor refused. This shows
//! whether the refusals are more than noise, and what rate the vendor accepted. Only the replay of log
//! versions 4 and 5 uses this.
//!
//! A call is counted at the time of its grant, and counts as accepted unless it is reported as refused. So
//! callers need not report successes, and it does not matter that refusals come back sooner than successes.
//!
//! *Noise* means refusals that happen at any rate. A *cluster* here is a period with clearly more refusals
//! than noise explains. Rates are measured over a `window` of time, and calls are counted in short intervals
//! of that window.

use minicbor::{Decode, Encode};

use crate::{
    health::rates::per_second,
    model::{ClusterTime, Nanos},
};

/// The number of intervals, each with its own call counts, into which the measurement window is divided.
const RESOLUTION: u64 = 32;

const INTERVALS_MAX: usize = 48;

/// An interval's call counts are kept for this many measurement windows if it has no refusals.
const WINDOWS_KEPT: u64 = 3;

/// Refusals that are further apart than this do not belong to the same cluster of refusals.
const CLUSTER_LASTS_MAX: Nanos = Nanos::from_secs(300);

/// The vendor may refuse one call per this many accepted calls before that counts as a sign of a rate limit.
/// `ACCEPTED_PER_REFUSAL_IF_NOISY` applies instead if the vendor is known to refuse some calls however slowly
/// they are sent.
const ACCEPTED_PER_REFUSAL: u128 = 20;
const ACCEPTED_PER_REFUSAL_IF_NOISY: u128 = 6;

/// Refusals count as a cluster, which lowers the rate, when they exceed the number tolerated as random by
/// this many. If the vendor refuses 1 % of calls at random, about one call in 500,000 causes a false alarm.
const CLUSTER_MIN: u128 = 4;

/// If the vendor turns out to refuse some calls however slowly we send them, then for this long it takes more
/// refusals than usual to lower the rate of grants.
pub(crate) const NOISY_FOR: Nanos = Nanos::from_secs(600);

/// When the start of a [`Burst`] is determined, the first twentieth of the accepted cost is skipped as stray
/// calls.
const STRAY_ONE_IN: u64 = 20;

/// Calls that the vendor accepted in a short part of the window.
#[derive(Clone, Copy)]
pub(crate) struct Burst {
    /// Their rate if they had been spread over the window.
    pub mean: u64,
    /// When they begin to leave a sliding window.
    pub leaves_at: ClusterTime,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RecentCalls {
    /// The call counts per interval, oldest first. Periods without calls have no interval.
    #[n(0)]
    intervals: Vec<Interval>,
    /// The length of the newest interval.
    #[n(1)]
    width: Nanos,
    /// When the vendor was last found to refuse calls regardless of the rate.
    #[n(2)]
    noisy_since: Option<ClusterTime>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct Interval {
    #[n(0)]
    start: ClusterTime,
    /// The cost of the calls that were granted and not refused.
    #[n(1)]
    accepted: u64,
    /// The number of refusals that have not yet caused a backoff.
    #[n(2)]
    refusals: u64,
    /// The total cost of the calls counted in `refusals`.
    #[n(3)]
    refused_cost: u64,
}

impl RecentCalls {
    pub fn is_empty(&self) -> bool {
        self.intervals.is_empty()
    }

    /// Counts a grant. `window` is called only when a new interval begins.
    pub fn record_grant(&mut self, cost: u64, window: impl FnOnce() -> Nanos, now: ClusterTime) {
        let newest = self.current_or_new_interval(window, now);
        newest.accepted = newest.accepted.saturating_add(cost);
    }

    /// Removes a call that was refused or never sent from the accepted cost.
    pub fn not_accepted(&mut self, cost: u64, granted_at: ClusterTime) {
        if let Some(interval) = self.containing(granted_at) {
            interval.accepted = interval.accepted.saturating_sub(cost);
        }
    }

    /// Counts a refusal in the interval of its grant, or in the current interval if the time of the grant is
    /// unknown.
    pub fn record_refusal(
        &mut self,
        cost: u64,
        granted_at: Option<ClusterTime>,
        window: Nanos,
        now: ClusterTime,
    ) {
        let interval = match granted_at.and_then(|at| self.containing(at)) {
            Some(interval) => interval,
            None => self.current_or_new_interval(|| window, now),
        };
        *interval = interval.plus(Interval { refusals: 1, refused_cost: cost.max(1), ..Interval::default() });
    }

    /// Detects a cluster of refusals, and returns when it began. A cluster is a period up to now that has at
    /// least [`CLUSTER_MIN`] more refusals than are tolerated as random noise.
    ///
    /// This is the CUSUM test (Page, 1954, "Continuous inspection schemes").
    pub fn cluster_since(&self, now: ClusterTime) -> Option<ClusterTime> {
        let mut sum = Interval::default();
        let mut recent =
            self.intervals.iter().rev().take_while(|it| now.since(it.start) <= CLUSTER_LASTS_MAX);
        let first = recent.find(|interval| {
            sum = interval.plus(sum);
            sum.exceeds_noise(self.accepted_per_tolerated_refusal(now), CLUSTER_MIN)
        });
        first.map(|interval| interval.start)
    }

    /// The number of refusals in the last `window` that have not yet caused a backoff.
    pub fn refusals(&self, window: Nanos, now: ClusterTime) -> u64 {
        let recent =
            self.intervals.iter().filter(|interval| now.since(interval.start) <= window + self.width);
        recent.map(|interval| interval.refusals).sum()
    }

    pub fn is_noisy(&self, now: ClusterTime) -> bool {
        self.noisy_since.is_some_and(|since| now.since(since) < NOISY_FOR)
    }

    /// Records that the vendor refuses some calls regardless of the rate. For a while, a backoff then needs
    /// more refusals.
    pub fn mark_noisy(&mut self, now: ClusterTime) {
        self.noisy_since = Some(now);
    }

    /// Clears the refusal counts after a backoff, so that the same refusals cannot cause a second one.
    pub fn forget_refusals(&mut self) {
        self.intervals.iter_mut().for_each(|interval| (interval.refusals, interval.refused_cost) = (0, 0));
    }

    /// Estimates the rate at which the vendor accepted calls before a pause that ends at `until`. `None` if
    /// it accepted nothing.
    ///
    /// The estimate is accepted cost divided by the length of the vendor's rate-limit window, which is
    /// unknown. So this tries each recent interval as the start of that window, with `until` as its end and
    /// `window` as its maximum length, and returns the highest rate. An overestimate is safer: the vendor
    /// corrects it within seconds by refusing calls, whereas an underestimate would go unnoticed.
    pub fn accepted_rate(&self, window: Nanos, until: ClusterTime) -> Option<u64> {
        let end = self.intervals.iter().rev().find(|interval| interval.accepted > 0)?.start + self.width;
        let mut accepted = 0_u64;
        let counted = self.intervals.iter().rev().take_while(|interval| end.since(interval.start) <= window);
        let rates = counted.map(|interval| {
            accepted = accepted.saturating_add(interval.accepted);
            per_second(accepted, until.since(interval.start).min(window))
        });
        rates.max()
    }

    /// The calls that the vendor accepted in the last `window`, if they came faster than `full_rate` on
    /// average.
    pub fn burst(&self, full_rate: u64, window: Nanos, now: ClusterTime) -> Option<Burst> {
        let counted = || self.intervals.iter().filter(|interval| now.since(interval.start) < window);
        let accepted = counted().fold(0_u64, |sum, interval| sum.saturating_add(interval.accepted));
        // A few stray calls before the burst free too little room when they leave the window.
        let mut earlier = 0_u64;
        let first = counted().find(|interval| {
            earlier = earlier.saturating_add(interval.accepted);
            earlier > accepted / STRAY_ONE_IN
        })?;
        let (mean, leaves_at) = (per_second(accepted, window), first.start + self.width + window);
        (per_second(accepted, now.since(first.start)) > full_rate).then_some(Burst { mean, leaves_at })
    }

    /// The mean rate that the vendor accepted since `since`, over the intervals that are still stored. `None`
    /// if it accepted nothing.
    pub fn mean_rate(&self, since: ClusterTime, now: ClusterTime) -> Option<u64> {
        let counted = self.intervals.iter().filter(|interval| interval.start >= since);
        let sum = counted.copied().reduce(Interval::plus).filter(|sum| sum.accepted > 0)?;
        Some(per_second(sum.accepted, now.since(sum.start).max(self.width)))
    }

    /// The current tolerance for random refusals: one refusal is tolerated per this many accepted calls.
    fn accepted_per_tolerated_refusal(&self, now: ClusterTime) -> u128 {
        if self.is_noisy(now) { ACCEPTED_PER_REFUSAL_IF_NOISY } else { ACCEPTED_PER_REFUSAL }
    }

    fn containing(&mut self, at: ClusterTime) -> Option<&mut Interval> {
        self.intervals.iter_mut().rev().find(|interval| interval.start <= at)
    }

    fn current_or_new_interval(&mut self, window: impl FnOnce() -> Nanos, now: ClusterTime) -> &mut Interval {
        if self.intervals.last().is_none_or(|newest| newest.start + self.width <= now) {
            let window = window();
            self.width = Nanos(window.0 / RESOLUTION);
            self.drop_old(window, now);
            self.intervals.push(Interval { start: now, ..Interval::default() });
        }
        let newest = self.intervals.len() - 1;
        &mut self.intervals[newest]
    }

    /// Drops the call counts of old intervals. An old interval with unusually many refusals may be the start
    /// of a cluster that is still going on, so it is kept. If the list is full, it is merged into the next
    /// interval instead.
    fn drop_old(&mut self, window: Nanos, now: ClusterTime) {
        while let Some(oldest) = self.intervals.first().copied() {
            let (age, is_full) = (now.since(oldest.start), self.intervals.len() >= INTERVALS_MAX);
            let may_start_cluster =
                oldest.exceeds_noise(self.accepted_per_tolerated_refusal(now), 0) && age <= CLUSTER_LASTS_MAX;
            if !is_full && (may_start_cluster || age.0 <= window.0 * WINDOWS_KEPT) {
                return;
            }
            self.intervals.remove(0);
            if let Some(next) = self.intervals.first_mut().filter(|_| may_start_cluster) {
                *next = oldest.plus(*next);
            }
        }
    }
}

impl Interval {
    /// Merges this interval with a later one.
    fn plus(self, later: Interval) -> Interval {
        Interval {
            start: self.start,
            accepted: self.accepted.saturating_add(later.accepted),
            refusals: self.refusals.saturating_add(later.refusals),
            refused_cost: self.refused_cost.saturating_add(later.refused_cost),
        }
    }

    /// Whether this interval has at least `margin` more refusals than are tolerated as random. One refusal
    /// per `noise` accepted calls is tolerated. The number of accepted calls is not stored, so it is
    /// estimated from their total cost and the average cost of a refused call.
    fn exceeds_noise(self, noise: u128, margin: u128) -> bool {
        // This is `refusals - accepted_calls / noise >= margin`, multiplied out to avoid division.
        let accepted_if_noise = u128::from(self.refused_cost) * noise;
        let excess = accepted_if_noise.saturating_sub(self.accepted.into());
        excess > 0 && excess.saturating_mul(self.refusals.into()) >= margin * accepted_if_noise
    }
}
