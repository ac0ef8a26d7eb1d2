//! Estimates the rate that the vendor accepts. Only the replay of log version 5 uses this.
//!
//! Permits are granted at a *level* just below the estimate, and then in a *rise* that tests higher rates.
//! `record_refusal` collects refusals (such as 429s) until they allow a conclusion. A refused rise confirms
//! or raises the estimate. Refusals at the level lower it: sharply if they are *dense* (most calls), and in
//! small steps if they are *thin* (occasional).
//!
//! A *cycle* is the time between two corrections of the estimate, and
//! its *mean* is the rate that the vendor accepted in it. `share(rate, n)` is `n` percent of a rate.
//!
//! Four kinds of vendor mislead the estimate:
//!
//! - **A token bucket** accepts a rise beyond its rate, so the next level is too high. But the bucket is
//!   empty at each refusal, so the mean rate between refusals is its true rate, and later rises to the same
//!   peak prove nothing.
//! - **A vendor without bursts** counts the gap between two calls. Jitter causes a few refusals just below
//!   its rate, and it refuses every second call just above it. So the mean rate says little, and the level
//!   moves in small steps.
//! - **Other users of the account** cause a refusal now and then. The level then becomes a whole number of
//!   calls per window. A pace of 6.3 calls sometimes needs room for 7, whereas with 6 each call takes the
//!   place of one that has just left the window.
//! - **Random refusals** go on even at a whole level that is well below the rate that the vendor has
//!   sustained. Their share is *noise*, and only refusals beyond it count.

use minicbor::{Decode, Encode};

use super::sample::{Sample, THIN};
use crate::{health::rates::share, model::ClusterTime};

/// The level, in percent of the accepted rate. The margin allows for jitter.
const LEVEL_PERCENT: u32 = 95;

/// Replaces `LEVEL_PERCENT` for a whole level. Other users can take a call's place during the margin, so it
/// is smaller.
const WHOLE_LEVEL_PERCENT: u32 = 97;

/// The estimate is rounded up if it lacks at most this percentage of a call per window.
const ROUNDS_UP_PERCENT: u32 = 40;

/// Refusals at a whole level of at most this percentage of the sustained rate are noise.
const NOISE_LEVEL_PERCENT: u32 = 80;

/// Shares and scores are in thousandths of a refusal.
const ONE_REFUSAL: u64 = 1_000;

/// The share of refusals that is tolerated at any level, and at a whole one.
const TOLERATED: u64 = 10;
const TOLERATED_WHOLE: u64 = 40;

/// The bounds of the noise. A few dozen calls measure it only roughly.
const NOISE_MIN: u64 = 100;
const NOISE_MAX: u64 = 200;

/// Refusals are dense if they exceed this share by `DENSE_REFUSALS` calls.
const DENSE_SHARE: u64 = 400;
const DENSE_REFUSALS: u64 = 4;

/// A sample of thin refusals is complete with `THIN` refusals and this many calls. Fewer refusals can be
/// chance.
const SAMPLE_CALLS: u64 = 20;

/// A sample of thin refusals lowers the estimate at most to this percentage of the level.
const LOWERED_PERCENT_MIN: u32 = 75;

/// At a vendor without bursts, the estimate falls at most to these percentages, after a few refusals and
/// after many.
const SPACED_PERCENT_MIN: u32 = 95;
const SPACED_OFTEN_PERCENT_MIN: u32 = 90;

/// A window refuses about a quarter of a level that exceeds an accepted rate by this percentage.
const SMALL_EXCESS_PERCENT: u32 = 35;

/// The means of two cycles are the same if they differ by at most this percentage.
const SAME_MEAN_PERCENT: u32 = 4;

/// A mean below this percentage of the level is the vendor's rate if this many further cycles have had the
/// same mean.
const REPEATS: u32 = 2;
const REPEATED_PERCENT_MAX: u32 = 85;

/// A whole level falls to the next one below this percentage.
const LOWERED_WHOLE_PERCENT: u32 = 90;

/// The first rises from a whole level end only at their second refusal.
const DOUBTED_RISES: u32 = 2;

/// Levels are whole until one of them has had no refusal in this many calls.
const CLEAN_CALLS: u64 = 100;

/// After a level was too high, the estimate grows by at most this percentage, doubled for each further rise.
const CREEP_PERCENT: u64 = 2;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Estimate {
    #[n(0)]
    pub rate: u64,
    /// What last corrected the rate.
    #[n(1)]
    pub cause: Cause,
    /// The calls since then.
    #[n(2)]
    pub cycle: Sample,
    /// The calls since the first of the refusals that `score` counts.
    #[n(3)]
    sample: Sample,
    /// That first refusal came after the pace had risen.
    #[n(4)]
    is_sample_of_rise: bool,
    /// The refusals beyond the tolerated share. Each refusal adds `ONE_REFUSAL`, and each grant subtracts
    /// that share.
    #[n(5)]
    score: u64,
    /// The refusals beyond `DENSE_SHARE`.
    #[n(6)]
    dense_score: u64,
    /// The number of rises in a row that the vendor has refused at about the same rate.
    #[n(7)]
    pub confirmations: u32,
    /// The peak of a refused rise whose level was too high, and the number of rises since then.
    #[n(8)]
    false_peak: Option<(u64, u32)>,
    /// Set after thin refusals.
    #[n(9)]
    whole: Option<WholeLevels>,
    /// The share of the calls that the vendor refuses at any rate, in thousandths. 0 unless random refusals
    /// were detected.
    #[n(10)]
    noise: u64,
    /// The vendor seems to count the gap between calls, so whole levels do not help.
    #[n(11)]
    pub is_spaced: bool,
    /// The mean of the last cycle, and the number of cycles in a row that have repeated the mean before them.
    #[n(12)]
    last_mean: (u64, u32),
}

/// The time in which each level is a whole number of calls per window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct WholeLevels {
    /// The rate of one call per window.
    #[n(0)]
    step: u64,
    /// The highest rate that the vendor has accepted for a whole cycle.
    #[n(1)]
    sustained: u64,
    #[n(2)]
    calls: Sample,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Cause {
    /// Most of the latest calls were refused.
    #[n(0)]
    Dense,
    /// A call was refused now and then.
    #[n(1)]
    Thin,
    /// A call was refused when the pace had risen to `peak`. `from` is the estimate before that.
    #[n(2)]
    Rise {
        #[n(0)]
        peak: u64,
        #[n(1)]
        from: u64,
    },
}

/// The rates at the time of a refusal.
#[derive(Clone, Copy)]
pub(super) struct Observed {
    pub level: u64,
    /// The rate that the pace had reached, if it had left the level.
    pub peak: Option<u64>,
    /// The rate that the vendor accepted just before.
    pub recent: u64,
    /// The rate of one such call per window.
    pub step: u64,
    /// The highest rate that the limits allow.
    pub full: u64,
    /// The vendor has asked for a wait, so each further refusal would cost one too.
    pub names_wait: bool,
}

/// What follows from a refusal.
pub(super) enum Finding {
    /// There is too little evidence yet.
    Nothing,
    /// The refusals do not depend on the rate, so the pace may rise at once.
    Noise,
    /// The rate was corrected. The sample is the cycle that this has ended.
    Corrected(Sample),
}

impl Estimate {
    pub fn new(rate: u64, cause: Cause, now: ClusterTime) -> Estimate {
        Estimate {
            rate,
            cause,
            cycle: Sample::after(now),
            sample: Sample::after(now),
            is_sample_of_rise: false,
            score: 0,
            dense_score: 0,
            confirmations: 0,
            false_peak: None,
            whole: None,
            noise: 0,
            is_spaced: false,
            last_mean: (0, 0),
        }
    }

    /// Forgets all but whether the vendor allows bursts.
    pub fn restart(&mut self, estimate: Estimate) {
        *self = Estimate { is_spaced: self.is_spaced, ..estimate };
    }

    /// The estimate after a call was refused now and then, while the vendor accepted the rate `sustained`.
    pub fn after_thin_refusals(sustained: u64, step: u64, now: ClusterTime) -> Estimate {
        let whole = Some(WholeLevels { step, sustained, calls: Sample::after(now) });
        Estimate { whole, ..Estimate::new(sustained, Cause::Thin, now) }
    }

    pub fn record_grant(&mut self, cost: u64) {
        let tolerated = if self.whole.is_some() { TOLERATED_WHOLE } else { TOLERATED + self.noise * 7 / 5 };
        self.score = self.score.saturating_sub(tolerated);
        self.dense_score = self.dense_score.saturating_sub(DENSE_SHARE);
        for sample in self.samples() {
            (sample.granted, sample.accepted) = (sample.granted + 1, sample.accepted.saturating_add(cost));
        }
    }

    /// Takes a call's cost out of the accepted total of each sample that began before its grant.
    pub fn not_accepted(&mut self, cost: u64, granted_at: ClusterTime) {
        for sample in self.samples().filter(|sample| sample.since < granted_at) {
            sample.accepted = sample.accepted.saturating_sub(cost);
        }
    }

    /// The rate at which to grant permits.
    pub fn level(&self) -> u64 {
        share(self.rounded(), if self.whole_step().is_some() { WHOLE_LEVEL_PERCENT } else { LEVEL_PERCENT })
    }

    /// The level without its margin.
    pub fn rounded(&self) -> u64 {
        self.whole_step()
            .map_or(self.rate, |step| self.rate.saturating_add(share(step, ROUNDS_UP_PERCENT)) / step * step)
    }

    /// The rate to which the vendor has accepted a rise, if it then refused a level just below it.
    pub fn false_peak(&self) -> Option<u64> {
        self.false_peak.map(|(peak, _)| peak)
    }

    /// Whether the vendor may refuse any one call by chance.
    pub fn expects_refusals(&self) -> bool {
        self.cause == Cause::Thin || self.noise > 0 || self.whole.is_some()
    }

    /// Counts a refusal. If there is now enough evidence, corrects the estimate and begins a new cycle.
    pub fn record_refusal(&mut self, observed: Observed, now: ClusterTime) -> Finding {
        if observed.peak.is_some() && self.is_sample_stray() {
            self.score = 0;
        }
        if self.score == 0 {
            (self.sample, self.is_sample_of_rise) = (Sample::after(now), observed.peak.is_some());
        }
        self.score += ONE_REFUSAL;
        self.dense_score += ONE_REFUSAL;
        self.samples().for_each(|sample| sample.refused += 1);
        if let Some(whole) = &mut self.whole {
            whole.step = observed.step;
        }
        let ended = self.cycle;
        // Noise raises the threshold: a share of 10 % requires one more refusal.
        let is_dense = self.dense_score >= DENSE_REFUSALS * ONE_REFUSAL + 10 * self.noise;
        let ends_rise = observed.names_wait && observed.peak.is_some() && self.noise == 0;
        self.is_sample_of_rise |= ends_rise;
        if !is_dense && !ends_rise && !self.is_sample_complete() {
            return Finding::Nothing;
        }
        let mean = ended.mean(now);
        let is_repeated =
            self.record_cycle_mean(mean) >= REPEATS && mean < share(observed.level, REPEATED_PERCENT_MAX);
        match (observed.peak, self.whole) {
            // A bucket refills during each wait that it names. So even a level that is far too high has only
            // thin refusals.
            (None, _) if is_repeated && observed.names_wait && !self.is_spaced && self.noise == 0 => {
                *self = Estimate {
                    false_peak: Some((observed.level, 0)),
                    ..Estimate::new(mean, Cause::Thin, now)
                }
            }
            (Some(peak), _) if self.is_sample_of_rise && self.noise == 0 => {
                self.correct_after_rise(peak, observed, now)
            }
            _ if is_dense => {
                self.lower(observed.recent.min(observed.peak.unwrap_or(observed.level)), Cause::Dense);
                (self.whole, self.noise) = (None, 0);
            }
            // The refusals exceed the noise, so the pace has reached a limit.
            _ if self.noise > 0 => self.restart(Estimate::after_thin_refusals(mean, observed.step, now)),
            // The refusals continue far below a rate that the vendor has sustained, so they are random.
            (_, Some(whole)) if self.level() <= share(whole.sustained, NOISE_LEVEL_PERCENT) => {
                let noise = whole.calls.refused * ONE_REFUSAL / whole.calls.granted.max(1);
                let rate = whole.sustained.saturating_add(whole.sustained / 8);
                self.restart(Estimate::new(rate, Cause::Thin, now));
                self.noise = noise.clamp(NOISE_MIN, NOISE_MAX);
                return Finding::Noise;
            }
            _ => self.lower_after_thin_refusals(observed, now),
        }
        (self.score, self.dense_score, self.cycle) = (0, 0, Sample::after(now));
        Finding::Corrected(ended)
    }

    fn samples(&mut self) -> impl Iterator<Item = &mut Sample> {
        [&mut self.cycle, &mut self.sample].into_iter().chain(self.whole.as_mut().map(|it| &mut it.calls))
    }

    /// The rate of one call per window, if the level is a multiple of it. Below two calls, rounding would
    /// cost too much.
    fn whole_step(&self) -> Option<u64> {
        self.whole.map(|whole| whole.step.max(1)).filter(|step| self.rate / step >= 2 && !self.is_spaced)
    }

    fn was_raised(&self) -> bool {
        matches!(self.cause, Cause::Rise { .. })
    }

    /// Whether the sample has only the few refusals that jitter or other users cause at any level. A rise
    /// then starts its own sample.
    fn is_sample_stray(&self) -> bool {
        let are_expected = self.is_spaced || self.whole.is_some() && self.was_raised();
        are_expected && !self.is_sample_of_rise && self.noise == 0 && self.score <= (THIN - 1) * ONE_REFUSAL
    }

    /// Records the mean of a cycle, and returns how many cycles in a row have repeated it.
    fn record_cycle_mean(&mut self, mean: u64) -> u32 {
        let (last, repeats) = self.last_mean;
        let is_same = mean.abs_diff(last) <= share(mean, SAME_MEAN_PERCENT);
        self.last_mean = (mean, if is_same { repeats.saturating_add(1) } else { 0 });
        self.last_mean.1
    }

    /// Whether the sample has enough refusals to correct the estimate. The more refusals chance can explain,
    /// the more it needs.
    fn is_sample_complete(&self) -> bool {
        let Sample { granted, refused, .. } = self.sample;
        match self.noise {
            0 if self.is_sample_of_rise => {
                refused > 1 || self.whole.is_none() || self.confirmations >= DOUBTED_RISES
            }
            0 if self.whole.is_some() => self.score >= THIN * ONE_REFUSAL && granted >= SAMPLE_CALLS / 2,
            0 if self.was_raised() && refused > DENSE_REFUSALS && 2 * refused >= granted => true,
            0 => refused >= THIN && granted >= SAMPLE_CALLS,
            // A noise of 10 % requires 2.5 more refusals.
            noise => self.score >= THIN * ONE_REFUSAL + 25 * noise,
        }
    }

    fn lower_after_thin_refusals(&mut self, Observed { level, step, .. }: Observed, now: ClusterTime) {
        if let Cause::Rise { from, .. } = self.cause {
            let is_small_excess = level.saturating_sub(from) <= share(from, SMALL_EXCESS_PERCENT);
            self.is_spaced |= is_small_excess && self.sample.is_every_second_refused();
        }
        let least = match self.is_spaced {
            true if self.sample.is_often_refused() => SPACED_OFTEN_PERCENT_MIN,
            true => SPACED_PERCENT_MIN,
            false => LOWERED_PERCENT_MIN,
        };
        let above = if self.was_raised() { self.rounded() } else { level };
        let rate = match self.whole_step().filter(|step| level / step >= 2) {
            Some(step) => (share(above, LOWERED_WHOLE_PERCENT) / step).max(2) * step,
            None => self.sample.mean(now).clamp(share(level, least), level),
        };
        let whole = self.whole.get_or_insert(WholeLevels { step, sustained: 0, calls: Sample::after(now) });
        // A cycle after dense refusals begins with a long pause, so its mean says less than that of the
        // latest calls.
        let latest = if self.cause == Cause::Dense { self.sample.mean(now) } else { 0 };
        whole.sustained = whole.sustained.max(self.cycle.mean(now).max(latest).min(level));
        self.lower(rate, Cause::Thin);
    }

    /// Lowers the rate after refusals at the level.
    fn lower(&mut self, mut rate: u64, cause: Cause) {
        if let Cause::Rise { peak, from } = self.cause {
            self.false_peak = Some((peak, 0));
            // A vendor without bursts refuses every second call just above its limit, and others ask for
            // pauses. So the mean can be far below the rate that held.
            if from < share(self.rate, 100 - CREEP_PERCENT as u32) {
                rate = rate.max(match cause {
                    _ if self.sample.is_often_refused() => from,
                    Cause::Thin => share(from, LEVEL_PERCENT),
                    Cause::Dense | Cause::Rise { .. } => 0,
                });
            }
        }
        (self.rate, self.cause) = (rate, cause);
    }

    /// Corrects the rate after a refused rise. The level before it held, so the rate never falls.
    fn correct_after_rise(&mut self, peak: u64, Observed { step, full, .. }: Observed, now: ClusterTime) {
        let (from, mean) = (self.rate, self.cycle.mean(now));
        // Other users end most rises early, so the peak understates their room. The next whole level is
        // therefore tried, unless a higher level has failed and this one had no refusal, as at a fixed limit.
        // The first estimate is doubted in the same way.
        let was_clean = self.cycle.refused == self.sample.refused;
        if self.cause == Cause::Dense && self.false_peak.is_none() && self.confirmations == 0 {
            match from / step.max(1) {
                // Fewer than two calls per window have passed, so the vendor seems to allow no bursts.
                0 | 1 => self.is_spaced = true,
                _ => {
                    self.whole =
                        self.whole.or(Some(WholeLevels { step, sustained: mean, calls: Sample::after(now) }))
                }
            }
        }
        // A rise that has passed the next level also speaks for it, unless it has only emptied a bucket far
        // below the stated rate.
        let has_passed = |step: u64| {
            peak >= self.rounded().saturating_add(step)
                && self.confirmations <= DOUBTED_RISES
                && self.rounded() >= full / 3
        };
        let next_whole =
            self.whole_step().filter(|step| !was_clean || self.false_peak.is_none() || has_passed(*step));
        let next_whole = next_whole.map(|step| full.min(self.rounded().saturating_add(step)));
        self.rate = next_whole.unwrap_or(from).max(match &mut self.false_peak {
            None => peak,
            Some((known, _)) if peak > known.saturating_add(*known / 4) => peak,
            // The rise has made up for the level's margin, so the vendor had saved it up and nothing is lost.
            Some(_) if mean.abs_diff(from) <= from / 40 => mean,
            Some((_, rises)) => {
                let creep = from / 100 * (CREEP_PERCENT << (*rises).min(4));
                *rises = rises.saturating_add(1);
                peak.min(from.saturating_add(creep)).max(mean)
            }
        });
        // A gain of more than a quarter means that the limit has changed, so earlier findings no longer
        // apply.
        match self.rate > from.saturating_add(from / 4) {
            true => (self.confirmations, self.false_peak) = (0, None),
            false => self.confirmations = self.confirmations.saturating_add(1),
        }
        // A vendor that has accepted nearly the full rate has refused only bursts, and needs the wider
        // margin.
        let has_no_other_users = was_clean && (self.cycle.granted > CLEAN_CALLS || self.rounded() >= full);
        self.whole.take_if(|_| has_no_other_users);
        if let Some(whole) = &mut self.whole {
            whole.sustained = whole.sustained.max(mean);
        }
        self.cause = Cause::Rise { peak, from };
    }
}
