//! The paces with which log versions 4 and 5 slow down after throttling. Only the replay of their
//! entries uses this, so its behaviour must not change.
//!
//! Such a pace stays flat before it rises. In version 5 it is also *probing*: it rises in ever steeper linear
//! segments, such as from 10 to 15, 30 and 60 calls a second, to find the rate that the vendor accepts.
//!
//! Rates are in millionths of a cost unit per second. `from` is the initial rate.

use crate::{
    health::{
        Pace,
        pace::{MICROS, Probing, Progress, Segment},
    },
    model::{ClusterTime, Nanos, PaceCause},
};

/// How long a probing pace keeps unused allowance: enough to make up for a late timer, but not enough for a
/// burst.
const SPACED_CREDIT: Nanos = Nanos::from_millis(2);
/// Replaces `SPACED_CREDIT` at high rates, where network jitter bunches the calls anyway.
const FAST_CREDIT: Nanos = Nanos::from_millis(50);
/// The highest rate that uses `SPACED_CREDIT`: 40 calls a second.
const SPACED_RATE_MAX: u64 = 40 * MICROS;

impl Probing {
    /// How long unused allowance is kept while calls of this `cost` are granted at `rate`.
    pub(crate) fn unused_allowance_lasts(rate: u64, cost: u64) -> Nanos {
        let call_rate = rate / cost.max(1);
        if call_rate <= SPACED_RATE_MAX { SPACED_CREDIT } else { FAST_CREDIT }
    }
}

impl Pace {
    /// Creates a pace that rises by doubling from `from` to `full`.
    pub(in crate::health) fn probing(began: ClusterTime, from: u64, full: u64, probing: Probing) -> Pace {
        let pace = Pace { probing: Some(probing), ..Pace::rising(began, from.max(1), full, Nanos::ZERO) }
            .because(PaceCause::Refusals);
        Pace { duration: Nanos(pace.segments(probing).map(|segment| segment.lasts).sum()), ..pace }
    }

    /// Holds the initial rate for the duration `flat_for` before the rise.
    pub(super) fn level_for(self, flat_for: Nanos) -> Pace {
        Pace { flat_for, ..self }
    }

    /// The rate after rising for `nanos_risen`, and the integral of the rate over that time, which measures
    /// the allowed amount.
    pub(in crate::health) fn probing_progress(&self, probing: Probing, nanos_risen: u64) -> Progress {
        let mut nanos_left = nanos_risen;
        let mut total = Progress { rate: self.from, integral: 0 };
        for segment in self.segments(probing) {
            let passed = nanos_left.min(segment.lasts);
            let progress = segment.progress(passed);
            total.rate = progress.rate;
            total.integral += progress.integral;
            nanos_left -= passed;
            if nanos_left == 0 {
                break;
            }
        }
        total
    }

    /// The linear stretches of the rise.
    fn segments(&self, probing: Probing) -> impl Iterator<Item = Segment> {
        // Rise slowly to `steep_from`, where the vendor has probably lifted its limit, but at most to twice
        // the initial rate.
        let gain = probing.steep_from.saturating_sub(self.from).min(self.from);
        let first = self.segment(self.from, gain, probing.doubles_in);
        std::iter::successors(Some(first), |last| self.segment_after(last))
    }

    /// The rate at which the rise ends.
    ///
    /// A probing pace goes a quarter beyond the full rate. The resource's limits still cap the grants, but
    /// the pace keeps them evenly spaced while they test a vendor whose real limit is about the full rate.
    fn final_rate(&self) -> u64 {
        self.full.saturating_add(self.full / 4)
    }

    /// Each later segment doubles the rate, in a quarter of the first doubling time.
    fn segment_after(&self, last: &Segment) -> Option<Segment> {
        let probing = self.probing?;
        if last.to == 0 || last.to >= self.final_rate() {
            return None;
        }
        let from = last.to;
        let gain_to_double = from;
        Some(self.segment(from, gain_to_double, Nanos(probing.doubles_in.0 / 4)))
    }

    /// Raises the rate `from` by `gain`, at a slope that would double it in `doubles_in`. It stops at
    /// `final_rate`.
    fn segment(&self, from: u64, gain: u64, doubles_in: Nanos) -> Segment {
        let to = from.saturating_add(gain).min(self.final_rate());
        // The cast is safe: `to - from` is at most `from`.
        let lasts = (u128::from(doubles_in.0) * u128::from(to - from) / u128::from(from.max(1))) as u64;
        Segment { from, to, lasts }
    }
}
