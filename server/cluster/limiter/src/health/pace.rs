//! A *pace* is a temporary rate limit that rises linearly to the full rate, and then ends.
//!
//! It has two uses. After a pause it is the *ramp*, which grants the waiting requests gradually instead of
//! all at once. A ramp applies to a key, or to one limit that the vendor had blocked
//! (`limits/vendor/reported.rs`). After the vendor has throttled calls, log versions before 6 also use a pace
//! to slow down, which may stay flat before it rises (`replay/health/pace.rs`).
//!
//! A rate that rises from r to f within D has allowed N(t) = t · (r + (f − r) · t / 2D) by the time t. A
//! request is granted once N(t) covers all earlier grants, regardless of its own cost. So a large request is
//! never starved; the requests after it wait longer. Unused allowance expires after a second, so that a quiet
//! hour is not followed by a burst.
//!
//! Rates are in millionths of a unit per second, and amounts in millionths of a unit. Rates are below 2^64
//! and times below 2^47 ns (a day), so products fit in 128 bits.

use minicbor::{Decode, Encode};

use crate::model::{ClusterTime, NANOS_PER_SECOND, Nanos, PaceCause, PaceStatus};

/// Rates and amounts are stored in millionths of a unit.
pub(super) const MICROS: u64 = 1_000_000;

const UNUSED_ALLOWANCE_LASTS: Nanos = Nanos::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Pace {
    #[n(0)]
    pub(super) began: ClusterTime,
    /// The initial rate.
    #[n(1)]
    pub(super) from: u64,
    /// The normal, unreduced rate.
    #[n(2)]
    pub(super) full: u64,
    /// How long the rate takes to rise from `from` to `full`.
    #[n(3)]
    pub(super) duration: Nanos,
    /// How much of the pace's allowance is gone: it was either granted, or expired because it was not used
    /// within a second.
    #[n(4)]
    pub(super) spent: u128,
    /// Why the rate was reduced, for status output. `None` in state from a version that did not record this.
    #[n(5)]
    pub(super) cause: Option<PaceCause>,
    /// How long the rate stays at its initial value, `from`, before it rises.
    #[cbor(n(6), default, skip_if = "is_zero")]
    pub(super) flat_for: Nanos,
    /// Set if the pace raises its rate to find out how much the vendor accepts. Only log version 5 creates
    /// such paces.
    #[n(7)]
    pub(super) probing: Option<Probing>,
}

impl Pace {
    /// Creates a pace that rises from the rate `from` to the rate `full` over `duration`. Its start,
    /// `began`, may lie in the future.
    pub(crate) fn rising(began: ClusterTime, from: u64, full: u64, duration: Nanos) -> Pace {
        Pace {
            began,
            from: from.min(full),
            full,
            duration,
            spent: 0,
            cause: None,
            flat_for: Nanos::ZERO,
            probing: None,
        }
    }

    pub(super) fn because(self, cause: PaceCause) -> Pace {
        Pace { cause: Some(cause), ..self }
    }

    /// Freezes the pace until the time `until`. It then continues from its current rate. Does nothing if the
    /// pace starts after `until` anyway.
    ///
    /// If more was granted than the rate allowed, that excess keeps shrinking while the pace is frozen.
    pub(super) fn postpone(&mut self, until: ClusterTime, now: ClusterTime) {
        if self.began >= until {
            return;
        }
        let duration = Nanos(self.duration.0 - self.nanos_risen(now));
        let spent = self.excess(until);
        let cause = self.cause;
        let flat_for = self.flat_for.saturating_sub(now.since(self.began));
        let rest = match self.probing {
            Some(probing) => Pace::probing(until, self.rate(now), self.full, probing),
            None => Pace::rising(until, self.rate(now), self.full, duration),
        };
        *self = Pace { spent, cause, flat_for, ..rest };
    }

    /// Adjusts this new pace so that it can replace the active one, `old`. The result neither begins nor ends
    /// earlier than `old`. If more was granted than `old` allowed, the excess counts against the result.
    pub(crate) fn replacing(self, old: &Pace, now: ClusterTime) -> Pace {
        let began = self.began.max(old.began);
        let duration = self.duration.max(old.ends_at().since(began));
        let spent = old.excess(now);
        let cause = self.cause;
        Pace { spent, cause, ..Pace::rising(began, self.from, self.full, duration) }
    }

    pub(crate) fn cause(&self) -> Option<PaceCause> {
        self.cause
    }

    pub(super) fn full_rate(&self) -> u64 {
        self.full
    }

    /// Whether the pace has ended, and no longer delays requests.
    pub(crate) fn is_over(&self, now: ClusterTime) -> bool {
        self.ends_at() <= now
    }

    /// When the pace reaches the full rate and ends.
    pub(crate) fn ends_at(&self) -> ClusterTime {
        self.began + self.flat_for + self.duration
    }

    /// The rate at this moment.
    pub(crate) fn rate(&self, now: ClusterTime) -> u64 {
        self.progress(now).rate
    }

    /// How long until the next request can be granted, exactly.
    pub(crate) fn wait(&self, now: ClusterTime) -> Nanos {
        let is_allowed = |at: ClusterTime| self.is_over(at) || self.allowed(at) >= self.spent;
        if is_allowed(now) {
            return Nanos::ZERO;
        }
        // `is_allowed` is monotonic and true at the end of the pace, so a binary search finds the first time
        // at which it holds.
        let mut too_early = now.0;
        let mut late_enough = self.ends_at().0;
        while late_enough - too_early > 1 {
            let middle = too_early + (late_enough - too_early) / 2;
            if is_allowed(ClusterTime(middle)) {
                late_enough = middle;
            } else {
                too_early = middle;
            }
        }
        ClusterTime(late_enough).since(now)
    }

    /// Debits the cost of a granted request.
    pub(crate) fn spend(&mut self, cost: u64, now: ClusterTime) {
        let rate = self.rate(now);
        let unused_lasts = match self.probing {
            None => UNUSED_ALLOWANCE_LASTS,
            Some(_) => Probing::unused_allowance_lasts(rate, cost),
        };
        // Keep only the unused allowance that accrues within `unused_lasts`, and treat older allowance as
        // spent.
        let kept = u128::from(rate) * u128::from(unused_lasts.0) / u128::from(NANOS_PER_SECOND);
        let expired = self.allowed(now).saturating_sub(kept);
        self.spent = self.spent.max(expired) + u128::from(cost) * u128::from(MICROS);
    }

    /// Refunds a call that was never sent. Does nothing if the permit was granted before the pace began,
    /// because it is then unknown whether the permit was debited here.
    pub(crate) fn refund(&mut self, cost: u64, granted_at: ClusterTime) {
        if granted_at >= self.began {
            self.spent = self.spent.saturating_sub(u128::from(cost) * u128::from(MICROS));
        }
    }

    pub(crate) fn status(&self, now: ClusterTime) -> Option<PaceStatus> {
        if self.is_over(now) {
            return None;
        }
        let full_rate = self.probing.and_then(|probing| probing.stated).unwrap_or(self.full);
        Some(PaceStatus {
            rate: self.rate(now).min(full_rate),
            full_rate,
            full_in: self.ends_at().since(now),
            next_in: self.wait(now),
            cause: self.cause,
            accepted: self.probing.and_then(|probing| probing.accepted),
            refusals: None,
        })
    }

    /// By how much the grants so far exceed what the pace has allowed up to the time `at`.
    fn excess(&self, at: ClusterTime) -> u128 {
        if self.is_over(at) { 0 } else { self.spent.saturating_sub(self.allowed(at)) }
    }

    /// The total amount that the pace has allowed since it began.
    fn allowed(&self, now: ClusterTime) -> u128 {
        let while_flat = u128::from(self.from) * u128::from(now.since(self.began).min(self.flat_for).0);
        (while_flat + self.progress(now).integral) / u128::from(NANOS_PER_SECOND)
    }

    fn progress(&self, now: ClusterTime) -> Progress {
        let nanos_risen = self.nanos_risen(now);
        match self.probing {
            None => Segment { from: self.from, to: self.full, lasts: self.duration.0 }.progress(nanos_risen),
            Some(probing) => self.probing_progress(probing, nanos_risen),
        }
    }

    /// How long the rate has been rising, in nanoseconds.
    fn nanos_risen(&self, now: ClusterTime) -> u64 {
        now.since(self.began + self.flat_for).min(self.duration).0
    }
}

/// The settings of a pace that searches for the vendor's real limit. Such a pace spaces its grants evenly.
/// Its rate rises by doubling, so it overshoots a low limit by no larger a fraction than a high limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Probing {
    /// The rate that the vendor accepted, for status output. `None` if the initial rate is a guess, or
    /// exceeds the defined rate.
    #[n(0)]
    pub accepted: Option<u64>,
    /// The slope of the first segment of the rise, as the time in which it would double the initial rate.
    #[n(1)]
    pub doubles_in: Nanos,
    /// If the rate gets this high, the vendor has probably lifted its limit. Each later doubling takes a
    /// quarter of `doubles_in`.
    #[n(2)]
    pub steep_from: u64,
    /// The rate that the resource's limits define, for status output. `None` if there is none, or if the
    /// initial rate is higher.
    #[n(3)]
    pub stated: Option<u64>,
}

/// A stretch of the rise in which the rate grows linearly.
pub(crate) struct Segment {
    pub from: u64,
    pub to: u64,
    pub lasts: u64,
}

impl Segment {
    /// The progress after `passed` nanoseconds, which must be at most `lasts`.
    pub(crate) fn progress(&self, passed: u64) -> Progress {
        let Segment { from, to, lasts } = *self;
        // The cast is safe: the gain is at most `to - from`.
        let gain = (u128::from(to - from) * u128::from(passed) / u128::from(lasts.max(1))) as u64;
        let mean_rate = from + gain / 2;
        Progress { rate: from + gain, integral: u128::from(mean_rate) * u128::from(passed) }
    }
}

/// How far a pace has risen.
pub(crate) struct Progress {
    pub rate: u64,
    /// The rate times nanoseconds, summed over the rise so far. Divided by a second, it is the amount that
    /// the rise has allowed.
    pub integral: u128,
}

fn is_zero(span: &Nanos) -> bool {
    span.is_zero()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn grants_during_a_ramp_up_wait_exactly_as_long_as_the_current_rate_requires(
            (full, percent) in (1u64..2_000_000_000, 1u64..=100),
            duration in 1u64..100_000_000_000,
            calls in prop::collection::vec((0u64..3_000_000_000, 1u64..50), 1..30),
        ) {
            let began = ClusterTime(7);
            let from = (full * percent / 100).max(1);
            let mut pace = Pace::rising(began, from, full, Nanos(duration));
            let mut now = began;
            let mut granted = 0u128;
            let mut last_cost = 0u128;
            for (after, cost) in calls {
                now = now + Nanos(after);
                let wait = pace.wait(now);
                if !wait.is_zero() {
                    prop_assert!(!pace.wait(now + Nanos(wait.0 - 1)).is_zero(), "the wait is longer than needed");
                    now = now + wait;
                }
                prop_assert!(pace.wait(now).is_zero());
                if pace.is_over(now) {
                    break;
                }
                // The allowance is the area under the rising rate. Both sides are multiplied out to avoid
                // division.
                let t = u128::from(now.since(began).0);
                let from = u128::from(from);
                let full = u128::from(full);
                let duration = u128::from(duration);
                let allowed = (2 * from * duration + (full - from) * t) * t;
                prop_assert!((granted - last_cost) * 2 * duration * 1_000_000_000 <= allowed, "granted too much: {granted}");
                last_cost = u128::from(cost) * u128::from(MICROS);
                pace.spend(cost, now);
                granted += last_cost;
            }
        }

        #[test]
        fn extreme_rates_and_times_do_not_overflow(
            from: u64, full: u64, duration: u64, spent in 0u64..u64::MAX, at: u64, until: u64,
        ) {
            let mut pace = Pace::rising(ClusterTime(at / 2), from, full, Nanos(duration));
            pace.spend(spent, ClusterTime(at));
            let wait = pace.wait(ClusterTime(at));
            prop_assert!(ClusterTime(at) + wait <= ClusterTime(at).max(ClusterTime(at / 2) + Nanos(duration)));
            pace.postpone(ClusterTime(until), ClusterTime(at));
            prop_assert!(pace.rate(ClusterTime(at)) <= full);
        }
    }

    #[test]
    fn a_rate_ramp_up_encoded_without_the_cause_field_still_decodes() {
        let pace = Pace::rising(ClusterTime(7), 1, 2, Nanos(3));
        let old_encoding = minicbor::to_vec((ClusterTime(7), 1u64, 2u64, Nanos(3), 0u128)).unwrap();
        assert_eq!(minicbor::decode::<Pace>(&old_encoding).unwrap(), pace);
        let known = pace.because(PaceCause::Outage);
        assert_eq!(minicbor::decode::<Pace>(&minicbor::to_vec(&known).unwrap()).unwrap(), known);
    }

    #[test]
    fn the_rate_reported_during_a_ramp_up_never_exceeds_the_configured_rate() {
        let stated = Some(10 * MICROS);
        let probing =
            Probing { accepted: None, doubles_in: Nanos::from_secs(10), steep_from: 20 * MICROS, stated };
        let pace = Pace::probing(ClusterTime(0), 9 * MICROS, 11 * MICROS, probing);
        let status = pace.status(ClusterTime(2 * NANOS_PER_SECOND)).unwrap();
        assert_eq!((status.rate, status.full_rate), (10 * MICROS, 10 * MICROS));
    }

    #[test]
    fn an_idle_rate_ramp_up_accumulates_only_one_second_of_burst_capacity() {
        let mut pace = Pace::rising(ClusterTime(0), 10 * MICROS, 10 * MICROS, Nanos::from_secs(100));
        let now = ClusterTime(50 * NANOS_PER_SECOND);
        let mut granted = 0;
        while pace.wait(now).is_zero() {
            pace.spend(1, now);
            granted += 1;
        }
        // Ten that were allowed in the last second, and one more, because nothing was granted beyond the rate
        // before it.
        assert_eq!(granted, 11);
    }
}
