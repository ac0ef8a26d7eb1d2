//! Times one cycle of a slowdown under log version 5: a *pause*, a constant reduced rate (the *level*), and a
//! *rise* to the full rate. Only the replay of old log entries uses this.
//!
//! `record_refusal` decides whether a refusal (such as a 429) starts another pause. `plan` then computes the
//! level and the rise that follow it. Both take `recent`, the rate that the vendor accepted just before. The
//! *stated* rate is that of the resource's limits (`rates.by_limits`). A *lockout* is a pause longer than
//! `LOCKOUT_MIN`.
//!
//! The level follows from an `Estimate` of the vendor's rate. Its `cause` says which refusals last corrected
//! it: those of most calls (`Dense`), of occasional calls (`Thin`), or of a call during a rise (`Rise`). Its
//! `cycle` counts the calls since then.

use minicbor::{Decode, Encode};

use super::{
    PAUSE, Refusal, RefusalWait,
    estimate::{Cause, Estimate, Finding, Observed},
    sample::Sample,
};
use crate::{
    health::{
        Pace,
        pace::Probing,
        rates::{Rates, WINDOW_MAX, per_second, share, time_for},
        replay::load::Burst,
    },
    model::{CallId, ClusterTime, FeedbackRules, Nanos, PermitId},
};

const PAUSE_MAX: Nanos = Nanos::from_secs(20);

/// A vendor that refuses all calls for longer than this has an outage, or counts over a long window.
const LOCKOUT_MIN: Nanos = Nanos::from_secs(2);

/// The first level is a guess, so it is short. Each refused rise doubles the next one.
const FIRST_LEVEL: Nanos = Nanos::from_secs(3);

/// A level needs to last only for this many calls for each refusal that the last rise has caused.
const CALLS_PER_REFUSAL: u64 = 200;

/// A level lasts at most this long for each such refusal, unless it then has fewer than `SLOW_LEVEL_CALLS`
/// calls.
const LEVEL_MAX: Nanos = Nanos::from_secs(25);
const SLOW_LEVEL_CALLS: u64 = 40;

/// A level may grow to this many times the pause that the last rise has cost.
const LEVEL_PER_PAUSE: u64 = 15;

/// The vendor's window is taken to be the stated one, but at most this many times as long as the vendor has
/// refused calls. The first pause usually follows a burst, and so covers more of the window.
const WINDOW_PER_PAUSE: u64 = 4;
const WINDOW_PER_FIRST_PAUSE: u64 = 2;

/// A burst of less than this percentage of the stated amount has probably met another limit, with a shorter
/// window.
const FILLING_BURST_PERCENT: u32 = 30;

/// A rise begins at a slope that doubles the level in at least this time, and this many calls.
const DOUBLES_IN: Nanos = Nanos::from_secs(10);
const RISE_CALLS: u64 = 12;

/// If the vendor has accepted at most one call of the first burst, it was full for a moment or allows no
/// bursts. Neither says that its rate is low, so the first level is this percentage of the stated rate.
const TRIAL_PERCENT: u32 = 70;

/// If that trial fails, the estimate is this percentage of what the vendor has just accepted.
const FAILED_TRIAL_PERCENT: u32 = 80;

/// A large bucket refuses a rise only after it has ended. So a cycle is remembered for this long.
const REMEMBERED_FOR: Nanos = Nanos::from_secs(120);

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Pacer {
    #[n(0)]
    estimate: Estimate,
    /// The calls between the last two pauses, if the earlier of them was long.
    #[n(1)]
    after_lockout: Option<Sample>,
    #[n(2)]
    pause: Nanos,
    #[n(3)]
    pub(super) paused_until: ClusterTime,
    /// The first permit after the pause.
    #[n(4)]
    probe: Option<PermitId>,
    #[n(5)]
    level_ends: ClusterTime,
    #[n(6)]
    forgotten_at: ClusterTime,
    /// The time over which the vendor seems to count. It is a second until the vendor has refused calls for
    /// longer.
    #[n(7)]
    window: Nanos,
    /// The refusals that began this cycle, including those of calls in flight and of probes.
    #[n(8)]
    refusal_count: u64,
    /// The call that was refused last.
    #[n(9)]
    last_refused_call: Option<CallId>,
    /// The rate has not been corrected yet.
    #[n(10)]
    is_first_estimate: bool,
    /// The level is a guess from the stated rate.
    #[n(11)]
    is_trial: bool,
}

impl Pacer {
    /// Begins the first cycle, with its pause.
    pub(super) fn new(estimate: Estimate, rates: Rates, refusal: Refusal, now: ClusterTime) -> Pacer {
        let mut pacer = Pacer {
            estimate,
            after_lockout: None,
            is_first_estimate: true,
            is_trial: false,
            pause: PAUSE,
            paused_until: now,
            probe: None,
            level_ends: now,
            forgotten_at: now,
            window: PAUSE,
            refusal_count: 1,
            last_refused_call: refusal.call,
        };
        pacer.pause_for(pacer.first_pause(2 * refusal.cost), rates, refusal, now);
        pacer
    }

    pub fn record_grant(&mut self, permit: PermitId, cost: u64, now: ClusterTime) {
        if self.paused_until <= now {
            self.probe.get_or_insert(permit);
        }
        self.estimate.record_grant(cost);
    }

    pub fn not_accepted(&mut self, cost: u64, granted_at: ClusterTime) {
        self.estimate.not_accepted(cost, granted_at);
    }

    pub fn is_forgotten(&self, now: ClusterTime) -> bool {
        self.forgotten_at <= now
    }

    /// Counts the refusal of a call that was in flight when the pause began. Returns whether the pace has yet
    /// to begin.
    pub(super) fn refused_in_flight(&mut self) -> bool {
        self.refusal_count += 1;
        self.probe.is_none()
    }

    /// Counts the refusal of a call that was granted after the pause. Returns `None` unless it starts another
    /// pause.
    pub(super) fn record_refusal(
        &mut self,
        pace: &mut Option<Pace>,
        (rates, recent): (Rates, u64),
        burst: Option<Burst>,
        refusal: Refusal,
        now: ClusterTime,
    ) -> Option<()> {
        // The vendor has refused even the first call after the pause. Pause for twice as long, unless that
        // may be chance.
        if refusal.permit.is_some() && self.probe == refusal.permit {
            let may_be_chance = self.refusal_count == 1 && self.estimate.expects_refusals();
            let pause =
                if may_be_chance { self.pause } else { Nanos(self.pause.0 * 2).clamp(PAUSE, PAUSE_MAX) };
            self.refusal_count += 1;
            // Any call of another user can have taken the probe's gap.
            let may_be_collision = self.estimate.is_spaced && self.pause <= PAUSE;
            if !may_be_collision && std::mem::take(&mut self.is_trial) {
                self.estimate.rate = recent;
            }
            self.pause_for(pause, rates, refusal, now);
            return Some(());
        }
        // One call that is refused again and again must not slow down all others.
        if std::mem::replace(&mut self.last_refused_call, refusal.call) == refusal.call && refusal.is_retry {
            return None;
        }
        let peak = self.peak(pace.as_ref(), (rates, recent), refusal, now);
        let observed = Observed {
            level: self.level(rates),
            peak,
            recent,
            step: refusal.step(rates),
            names_wait: matches!(refusal.wait, RefusalWait::Stated(_)),
            full: rates.by_limits.unwrap_or(u64::MAX),
        };
        let finding = self.estimate.record_refusal(observed, now);
        // The guessed level was too high. Start over from the rate that the vendor has accepted.
        if self.is_trial && self.estimate.cycle.is_clearly_refused() {
            self.estimate.restart(Estimate::new(share(recent, FAILED_TRIAL_PERCENT), Cause::Dense, now));
            (self.refusal_count, self.is_first_estimate, self.is_trial) = (1, false, false);
            self.pause_for(Nanos::ZERO, rates, refusal, now);
            return Some(());
        }
        self.is_trial &= matches!(finding, Finding::Nothing);
        match (finding, burst.filter(|burst| fills_window(*burst, rates, now))) {
            // There is too little evidence to correct the estimate.
            (Finding::Nothing, _) => None,
            // A low rate does not prevent random refusals, so rise at once.
            (Finding::Noise, _) => {
                self.level_ends = now;
                *pace = Some(self.start_pace_at(now, rates, refusal.cost));
                None
            }
            // The few calls that pass have taken the places of other users' calls. They say nothing about the
            // rate.
            (Finding::Corrected(ended), Some(burst)) if ended.is_mostly_refused() => {
                self.estimate = Estimate::new(burst.mean, Cause::Dense, now);
                (self.refusal_count, self.window, self.after_lockout, self.is_first_estimate) =
                    (1, rates.window, None, false);
                self.pause_for(PAUSE, rates, refusal, now);
                self.paused_until =
                    self.paused_until.max(burst.leaves_at.min(now + rates.rules.longest_wait));
                Some(())
            }
            // Begin the next cycle. If the ended cycle followed a long pause, keep its calls, from which
            // `plan` infers the window.
            (Finding::Corrected(mut ended), _) => {
                let was_locked_out = self.paused_until.since(ended.since) > LOCKOUT_MIN;
                let has_filled = was_locked_out && ended.accepted > 0 && !ended.is_often_refused();
                ended.since = self.paused_until;
                let left_out = std::mem::replace(&mut self.refusal_count, 1).min(2);
                (self.after_lockout, self.is_first_estimate) = (has_filled.then_some(ended), false);
                self.pause_for(self.first_pause(left_out * refusal.cost), rates, refusal, now);
                Some(())
            }
        }
    }

    /// Returns the pace that follows the pause. Refusals during the pause, and a longer pause, correct the
    /// estimate.
    pub(super) fn plan(
        &mut self,
        (rates, recent): (Rates, u64),
        has_accepted: bool,
        cost: u64,
        now: ClusterTime,
    ) -> Pace {
        let Estimate { rate, cause, cycle, is_spaced, .. } = &mut self.estimate;
        // Revise the first estimate while the calls before the pause are still stored, which is for a little
        // more than a window.
        if self.is_first_estimate && *cause == Cause::Dense && now.since(cycle.since) <= rates.window {
            let trial = share(rates.by_limits.unwrap_or_default(), TRIAL_PERCENT);
            let one_call = per_second(cost, rates.window);
            // A vendor that has accepted exactly one call may require a gap between calls.
            *is_spaced = has_accepted && recent == one_call;
            self.is_trial = recent <= one_call && recent < trial && (self.is_trial || self.pause <= PAUSE);
            *rate = if self.is_trial { trial } else { recent };
        }
        let paused = self.paused_until.since(cycle.since);
        if paused > LOCKOUT_MIN {
            let times = if self.is_first_estimate { WINDOW_PER_FIRST_PAUSE } else { WINDOW_PER_PAUSE };
            self.window = self.window.max(rates.window.min(Nanos(paused.0.saturating_mul(times))));
        }
        // One long pause may be an outage. A second shows a long window, which the calls between the two have
        // filled.
        if let Some(filling) = self.after_lockout.filter(|_| paused > LOCKOUT_MIN) {
            self.window = self.window.max(paused.min(WINDOW_MAX));
            let proven = if let Cause::Rise { from, .. } = *cause { from } else { 0 };
            *rate = filling.mean(cycle.since + paused.min(WINDOW_MAX)).max(proven).min(*rate);
        }
        self.level_ends = self.paused_until + self.level_lasts(paused, cost, rates);
        self.start_pace_at(self.paused_until, rates, cost)
    }

    /// The estimate's level, raised to the resource's floor if that is set above
    /// `FeedbackRules::PACE_FLOOR_PERCENT_DEFAULT`.
    fn level(&self, rates: Rates) -> u64 {
        let floor = Some(rates.rules.pace_floor_percent)
            .filter(|floor| *floor > FeedbackRules::PACE_FLOOR_PERCENT_DEFAULT);
        let floor = floor.zip(rates.by_limits).map_or(1, |(floor, full)| share(full, floor));
        self.estimate.level().max(floor)
    }

    /// After a few refusals, a pause only leaves out calls of this cost, which makes room in a window that is
    /// just full.
    fn first_pause(&self, cost: u64) -> Nanos {
        match self.estimate.cause {
            Cause::Dense => PAUSE,
            Cause::Thin | Cause::Rise { .. } => time_for(cost, self.estimate.rate).min(PAUSE),
        }
    }

    fn pause_for(&mut self, pause: Nanos, rates: Rates, refusal: Refusal, now: ClusterTime) {
        let wait = match refusal.wait {
            RefusalWait::Stated(wait) => wait,
            RefusalWait::Unstated => pause.min(rates.rules.longest_wait),
            RefusalWait::ByLimit => Nanos::ZERO,
        };
        (self.pause, self.paused_until, self.probe) = (pause, now + wait, None);
    }

    /// The rate that the vendor has refused, if the pace had left the level.
    fn peak(
        &self,
        pace: Option<&Pace>,
        (rates, recent): (Rates, u64),
        refusal: Refusal,
        now: ClusterTime,
    ) -> Option<u64> {
        let at = Some(refusal.granted_at.unwrap_or(now)).filter(|at| *at >= self.level_ends)?;
        // A pace that has ended has passed the full rate. If callers have used it, the vendor may have
        // refused only the bursts that followed.
        let Some(pace) = pace.filter(|pace| !pace.is_over(at)) else {
            let was_used = self.estimate.cycle.mean(now) >= self.level(rates);
            let has_held = was_used && self.estimate.false_peak().is_none();
            return Some(rates.by_limits.filter(|_| has_held).unwrap_or(recent));
        };
        // The vendor counts a whole window, or the gap before a call. The rate in the middle of that time has
        // filled it. A window of a second is only assumed, so less lag is enough.
        let lag = if self.window > PAUSE { self.window.0 / 2 } else { PAUSE.0 / 3 };
        let earlier = Nanos(lag).max(time_for(refusal.cost, self.estimate.rate));
        let peak = pace.rate(at - earlier).min(rates.by_limits.unwrap_or(u64::MAX).max(recent));
        let has_risen = pace.rate(at) > self.level(rates).midpoint(self.estimate.rounded());
        has_risen.then_some(peak)
    }

    /// How long the level lasts after a pause, if calls have this cost.
    fn level_lasts(&self, paused: Nanos, cost: u64, rates: Rates) -> Nanos {
        let time_for = |calls: u64| time_for(calls.saturating_mul(cost), self.level(rates));
        // Thin refusals have cost several calls before the one that ended their cycle.
        let calls =
            if self.estimate.cause == Cause::Thin { 2 * CALLS_PER_REFUSAL } else { CALLS_PER_REFUSAL };
        let per_refusal = time_for(calls).min(LEVEL_MAX.max(time_for(SLOW_LEVEL_CALLS)));
        let enough =
            per_refusal.0.saturating_mul(self.refusal_count).max(paused.0.saturating_mul(LEVEL_PER_PAUSE));
        let first = FIRST_LEVEL.max(self.window).0;
        // At the full rate, a rise can gain only the level's margin, so its refusal counts as three.
        let is_full = rates.by_limits.is_some_and(|full| self.estimate.rate >= full);
        let confirmations = self.estimate.confirmations.min(16);
        let doubled =
            first.saturating_mul(1 << (confirmations + if is_full && confirmations > 0 { 2 } else { 0 }));
        Nanos(doubled.min(enough.max(first))).min(rates.rules.pace_recovery)
    }

    /// Returns a pace that begins at `from` and rises when the level ends. Also sets when this cycle is
    /// forgotten.
    fn start_pace_at(&mut self, from: ClusterTime, rates: Rates, cost: u64) -> Pace {
        let level = self.level(rates);
        let full = rates.by_limits.unwrap_or_default().max(level.saturating_add(level.div_ceil(8)));
        // The first burst may have met a crowd of other users' calls, so the rise from its estimate is twice
        // as fast.
        let is_guess = self.is_first_estimate && self.estimate.cause == Cause::Dense;
        let doubles_in = Nanos(DOUBLES_IN.0 >> u32::from(is_guess))
            .max(self.window)
            .max(time_for(RISE_CALLS * cost, level));
        // A token bucket accepts a rise for a while, so a rise that is steep before its usual end would hide
        // the bucket's rate again. A false peak is a rate that the vendor accepted during a rise, although it
        // then refused a level just below it.
        let known = self.estimate.false_peak().unwrap_or_default();
        let steep_from = level.saturating_add(level.div_ceil(2)).max(known.saturating_add(known / 4));
        let doubles_in = doubles_in.min(rates.rules.pace_recovery);
        let accepted = Some(self.estimate.rate)
            .filter(|rate| !self.is_trial && rates.by_limits.is_none_or(|full| *rate <= full));
        let stated = rates.by_limits.filter(|stated| level <= *stated);
        let probing = Probing { accepted, doubles_in, steep_from, stated };
        let pace = Pace::probing(from, level, full, probing).level_for(self.level_ends.since(from));
        self.forgotten_at = pace.ends_at() + REMEMBERED_FOR;
        pace
    }
}

/// Whether the burst is large enough to have filled the vendor's window, and stays there for longer than an
/// ordinary pause.
fn fills_window(burst: Burst, rates: Rates, now: ClusterTime) -> bool {
    let is_large = rates.by_limits.is_some_and(|full| burst.mean >= share(full, FILLING_BURST_PERCENT));
    is_large && burst.leaves_at.since(now) > LOCKOUT_MIN
}
