//! The reaction to refusals under log version 4, which nodes need to replay its entries. `pacer` has replaced
//! it.
//!
//! A single refusal is treated as noise. Several close together (a *cluster*, see `load.rs`) start these
//! steps:
//!
//! 1. **Pause** for as long as the vendor asks, or else for a second. If the vendor also refuses the first
//!    call after the pause, its window is still full, and the pause doubles.
//! 2. **Stay level** at a constant rate, the *level*, a little below the rate that the vendor accepted. If
//!    refusals continue, the level is lowered. If a few refusals persist at ever lower levels, they do not
//!    depend on the rate, and this step ends.
//! 3. **Rise** quickly to the full rate. If the vendor accepts that rate, pacing ends. If it refuses a call
//!    during the rise, it has confirmed its limit, and the next level lasts longer.
//!
//! A vendor with a token bucket accepts a burst above its rate, so the accepted rate overstates its limit,
//! and the level has to be lowered. The next levels are then *cautious*: their rise takes longer, and each
//! starts only a little above the previous level.
//!
//! A slow rise would reach the vendor's limit with so few refusals that they look like noise. BBR alternates
//! between cruising and probing for a similar reason (Cardwell et al., 2016, "BBR: Congestion-based
//! congestion control").

use std::ops::RangeInclusive;

use minicbor::{Decode, Encode};

use super::pacer::{Refusal, RefusalWait};
use crate::{
    health::{
        Pace,
        conditions::condition::Condition,
        rates::{Rates, share},
    },
    model::{ClusterTime, Nanos, PaceCause, PermitId},
};

pub(crate) const PAUSE_MIN: Nanos = Nanos::from_secs(1);
const PAUSE_MAX: Nanos = Nanos::from_secs(20);

/// The reduced rate after a pause, in percent of the rate that the vendor accepted. The margin allows for
/// jitter and estimation error.
const LEVEL_PERCENT: u32 = 95;

/// Determines how long the first slowdown lasts: until it has lost as many calls as the full rate allows in
/// this time. For example, half the full rate lasts 20 s. This bounds the damage if random refusals are
/// mistaken for a rate limit.
const LEVEL_COST: Nanos = Nanos::from_secs(10);

/// If the vendor refuses calls again when the rate rises back, the next slowdown lasts longer than the
/// previous one by this factor.
const LEVEL_GROWTH: u64 = 4;

/// The minimum duration of the rise to the full rate. The rise also lasts at least one measurement window
/// ([`Rates::window`]), so that a lower vendor limit causes refusals before the slowdown ends.
const RISE_MIN: Nanos = Nanos::from_secs(10);

/// Limits how fast the reduced rate may grow after the vendor has kept refusing calls at a reduced rate. The
/// next backoff may use a rate at most 2 % higher than the last, the second 10 %, and the third 50 %. Later
/// backoffs have no such cap.
const CAUTIOUS_STEPS_PERCENT: [u64; 3] = [2, 10, 50];

/// If the vendor has kept refusing calls at a reduced rate, the later rise to the full rate is slower by this
/// factor. The vendor may have a token bucket, which hides an excessive rate until it is empty. The slower
/// rise gives it time to empty.
const CAUTIOUS_RISE_FACTOR: u64 = 4;

/// The minimum number of refusals that counts as a pattern rather than as isolated incidents.
const SEVERAL: u64 = 3;

/// If the vendor refuses between one call in 8 and one in 200 although the rate is already reduced, the
/// refusals count as occasional ("thin"). Several such refusals show that the rate is still slightly too
/// high.
const CALLS_PER_THIN_REFUSAL: RangeInclusive<u64> = 8..=200;

/// If the vendor refuses more than one call in 8 although the rate is already reduced, wait for this many
/// refusals before lowering it again. Fewer refusals would be too small a sample to estimate the new rate.
const DENSE_REFUSALS: u64 = 6;

/// If the vendor still refuses an occasional call at this many ever lower rates, the refusals are treated as
/// random and the slowdown ends. A real rate limit would have stopped refusing calls by then.
const THIN_LEVELS_MAX: u32 = 3;

/// The state of the latest backoff: a pause, then a constant reduced rate (the level), then a rise to the
/// full rate.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Backoff {
    #[n(0)]
    began: ClusterTime,
    /// The length of the last pause, which ends at `paused_until`.
    #[n(1)]
    pause: Nanos,
    #[n(2)]
    paused_until: ClusterTime,
    /// The first permit after the pause. If the vendor refuses its call too, the pause doubles.
    #[n(3)]
    probe: Option<PermitId>,
    /// The reduced rate at which permits are granted after the pause, until `level_ends`.
    #[n(4)]
    level: u64,
    #[n(5)]
    cause: Cause,
    /// How many times the vendor has refused calls again at about the rate `level`. Each time, the reduced
    /// rate is kept for longer.
    #[n(6)]
    confirmations: u32,
    /// When the rate starts to rise from `level`.
    #[n(7)]
    level_ends: ClusterTime,
    /// The start of the period over which to measure the rate that the vendor accepted. `None` means the
    /// default period, the last [`Rates::window`]. Set only if the refusals began earlier than that.
    #[n(8)]
    measured_since: Option<ClusterTime>,
    /// The refusals since the rate was reduced to `level`.
    #[n(9)]
    refusals: Option<Refusals>,
    /// How many times in a row the rate was lowered and the vendor still refused an occasional call.
    /// [`CALLS_PER_THIN_REFUSAL`] defines "occasional".
    #[n(10)]
    thin_levels: u32,
    #[n(11)]
    caution: Option<Caution>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Caution {
    /// The number of backoffs since the vendor last kept refusing calls at a reduced rate. It indexes
    /// [`CAUTIOUS_STEPS_PERCENT`].
    #[n(0)]
    levels: usize,
    /// The upper bound on the reduced rate of this backoff.
    #[n(1)]
    ceiling: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Refusals {
    /// When the first refusal at the current reduced rate was reported.
    #[n(0)]
    since: ClusterTime,
    #[n(1)]
    count: u64,
    /// The number of calls granted since the first refusal.
    #[n(2)]
    calls: u64,
}

/// The event that started a backoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
enum Cause {
    /// A cluster of vendor refusals while the rate was not reduced.
    #[n(0)]
    Cluster,
    /// The vendor kept refusing calls at the reduced rate, so the rate is lowered again. The rate still
    /// starts to rise at the original time, `ends`, so that random refusals cannot keep it low forever.
    #[n(1)]
    LevelTooHigh {
        #[n(0)]
        ends: ClusterTime,
    },
    /// A refusal while the rate was rising. `from` is the rate before the rise, which the vendor accepted.
    #[n(2)]
    Rise {
        #[n(0)]
        from: u64,
    },
}

impl Backoff {
    /// Counts a grant, and remembers the first permit after the pause as the probe, whose call shows whether
    /// the vendor still refuses calls.
    pub fn record_grant(&mut self, permit: PermitId, now: ClusterTime) {
        if self.paused_until <= now {
            self.probe.get_or_insert(permit);
        }
        self.refusals.iter_mut().for_each(|refusals| refusals.calls += 1);
    }

    /// Counts a refusal that occurred although the rate is already reduced. The count restarts if the vendor
    /// has been refusing fewer than about one call in 200.
    fn note_refusal(&mut self, now: ClusterTime) -> Refusals {
        self.refusals.take_if(|refusals| refusals.calls / refusals.count > *CALLS_PER_THIN_REFUSAL.end());
        let refusals = self.refusals.get_or_insert(Refusals { since: now, count: 0, calls: 0 });
        refusals.count += 1;
        *refusals
    }

    /// Returns an upper bound for the reduced rate of the next backoff, or `None` if there is no bound. A
    /// bound applies for a few backoffs after the vendor has kept refusing calls at a reduced rate.
    fn next_caution(&self, cause: Cause) -> Option<Caution> {
        if let Cause::LevelTooHigh { .. } = cause {
            return Some(Caution { levels: 0, ceiling: share(self.level, LEVEL_PERCENT) });
        }
        let levels = self.caution?.levels;
        let step = self.level / 100 * CAUTIOUS_STEPS_PERCENT.get(levels)?;
        Some(Caution { levels: levels + 1, ceiling: self.level.saturating_add(step) })
    }

    fn rise_duration(&self, rates: Rates) -> Nanos {
        let factor = if self.caution.is_some() { CAUTIOUS_RISE_FACTOR } else { 1 };
        Nanos(rates.window.max(RISE_MIN).0.saturating_mul(factor)).min(rates.rules.pace_recovery)
    }
}

// The condition's `load` counts recent calls and refusals, and its `pace` enforces
// the level and the rise. The setting `pace_recovery` caps the duration of each.
impl Condition {
    /// Reacts to a refusal. Returns the end of the pause if one starts or gets longer; the caller enforces
    /// it.
    ///
    /// `last_granted` is the newest permit. It is saved in `lowered_after`, to recognise the calls that were
    /// already in flight.
    pub fn back_off_as_in_version_4(
        &mut self,
        rates: Rates,
        refusal: Refusal,
        (last_granted, now): (PermitId, ClusterTime),
    ) -> Option<ClusterTime> {
        self.refused = Some(now);
        if refusal.was_reported {
            return None;
        }
        if let Some(granted_at) = refusal.granted_at {
            self.load.not_accepted(refusal.cost, granted_at);
        }
        // A floor of 100 % turns slowdowns off.
        if rates.rules.pace_floor_percent >= 100 {
            return None;
        }
        let was_in_flight = match refusal.permit {
            Some(permit) => permit.0 <= self.lowered_after,
            None => self.backoff.as_ref().is_some_and(|backoff| now < backoff.paused_until),
        };
        if was_in_flight {
            // This call was already in flight when the rate was lowered, so its refusal must not lower the
            // rate a second time. It only improves the estimate of the rate that the vendor accepted before.
            if self.backoff.as_ref().is_some_and(|backoff| backoff.probe.is_none()) {
                self.set_pace(rates, now);
            }
            return None;
        }
        let is_probe =
            |backoff: &&mut Box<Backoff>| refusal.permit.is_some() && backoff.probe == refusal.permit;
        match self.backoff.as_mut().filter(is_probe) {
            Some(backoff) => backoff.pause = Nanos(backoff.pause.0 * 2).min(PAUSE_MAX),
            // One call that is refused again and again must not slow down all others. So ignore a refused
            // retry, unless the vendor has recently refused several different calls.
            None if refusal.is_retry && self.load.refusals(rates.window, now) < SEVERAL => return None,
            None => self.backoff = Some(Box::new(self.new_backoff(rates, refusal, now)?)),
        }
        let backoff = self.backoff.as_mut()?;
        let pause = match refusal.wait {
            RefusalWait::Stated(wait) => wait,
            RefusalWait::Unstated => backoff.pause.min(rates.rules.longest_wait),
            // The limit that the vendor named is already blocked.
            RefusalWait::ByLimit => Nanos::ZERO,
        };
        (backoff.paused_until, backoff.probe, backoff.refusals) = (now + pause, None, None);
        self.lowered_after = last_granted.0;
        self.load.forget_refusals();
        self.set_pace(rates, now);
        Some(now + pause)
    }

    /// Counts the refusal, and returns a new backoff if there have been enough refusals to start one.
    fn new_backoff(&mut self, rates: Rates, refusal: Refusal, now: ClusterTime) -> Option<Backoff> {
        self.load.record_refusal(refusal.cost, refusal.granted_at, rates.window, now);
        self.backoff.take_if(|last| now.since(last.level_ends) >= rates.rules.pace_recovery);
        let (cause, since) = self.weigh_refusal(rates, now)?;
        let mut backoff = Backoff {
            began: now,
            pause: PAUSE_MIN,
            paused_until: now + PAUSE_MIN,
            probe: None,
            // `set_pace` computes `level` and `level_ends`.
            level: 0,
            cause,
            confirmations: 0,
            level_ends: now,
            measured_since: (now.since(since) > rates.window).then_some(since),
            refusals: None,
            thin_levels: self
                .backoff
                .as_ref()
                .filter(|last| cause != Cause::Cluster && last.refusals.is_some())
                .map_or(0, |last| last.thin_levels),
            caution: self.backoff.as_ref().and_then(|last| last.next_caution(cause)),
        };
        // The vendor confirms its limit if the last level ran to its end, and the new level is at most a
        // quarter higher.
        backoff.confirmations = match &self.backoff {
            Some(last) if now < last.level_ends => last.confirmations,
            Some(last)
                if self.compute_level(&backoff, rates, now) <= last.level.saturating_add(last.level / 4) =>
            {
                last.confirmations.saturating_add(1)
            }
            _ => 0,
        };
        Some(backoff)
    }

    /// Decides whether the refusal that was just counted starts a backoff. If so, returns the cause, and the
    /// time from which to measure the rate that the vendor accepted.
    fn weigh_refusal(&mut self, rates: Rates, now: ClusterTime) -> Option<(Cause, ClusterTime)> {
        let (cluster, is_noise_free) = (self.load.cluster_since(now), !self.load.is_noisy(now));
        let pace = self.pace.as_mut().filter(|pace| !pace.is_over(now));
        let Some((last, pace)) = self.backoff.as_mut().zip(pace) else {
            // No slowdown is in force, so only a cluster of refusals starts one.
            return Some((Cause::Cluster, cluster?));
        };
        if now >= last.level_ends {
            // During the rise one refusal is enough, unless the vendor also refuses calls at random.
            let is_rising = now.since(last.level_ends) <= last.rise_duration(rates);
            return match is_rising && (is_noise_free || cluster.is_some()) {
                true => Some((Cause::Rise { from: last.level }, last.level_ends)),
                false => Some((Cause::Cluster, cluster?)),
            };
        }
        // The vendor has refused a call at the level. Lower the level once the sample is large enough.
        let Refusals { since, count, calls } = last.note_refusal(now);
        let is_thin = count >= SEVERAL && calls / count >= *CALLS_PER_THIN_REFUSAL.start();
        let since =
            if is_noise_free { (is_thin || count >= DENSE_REFUSALS).then_some(since) } else { cluster }?;
        last.thin_levels = if is_thin && is_noise_free { last.thin_levels + 1 } else { 0 };
        if last.thin_levels < THIN_LEVELS_MAX {
            return Some((Cause::LevelTooHigh { ends: last.level_ends }, since));
        }
        // Lower levels have not helped, so the refusals are random. Start the rise now.
        (last.level_ends, last.confirmations, last.thin_levels, last.caution) = (now, 0, 0, None);
        *pace = Pace::rising(now, last.level, pace.full_rate(), last.rise_duration(rates))
            .because(PaceCause::Refusals);
        self.load.mark_noisy(now);
        self.load.forget_refusals();
        None
    }

    /// Recomputes the reduced rate of grants and its duration, from the backoff and the latest estimate of
    /// the rate that the vendor accepted.
    fn set_pace(&mut self, rates: Rates, now: ClusterTime) {
        let Some(mut backoff) = self.backoff.take() else { return };
        // Recompute the reduced rate only early in the backoff. The estimate needs the calls from before the
        // pause, and `self.load` may drop those once `rates.window` has passed.
        if now.since(backoff.began) <= rates.window {
            backoff.level = self.compute_level(&backoff, rates, now);
        }
        let level = backoff.level.max(1);
        // The rise ends at the rate that the limits allow, but at least a quarter above the level.
        let full = rates.by_limits.unwrap_or_default().max(level.saturating_add(level.div_ceil(4)));
        let first_level_nanos =
            u128::from(LEVEL_COST.0) * u128::from(full) / u128::from((full - level).max(1));
        let lasts = u64::try_from(first_level_nanos).unwrap_or(u64::MAX);
        let lasts = Nanos(lasts.saturating_mul(LEVEL_GROWTH.saturating_pow(backoff.confirmations)));
        let mut lasts = lasts.min(rates.rules.pace_recovery);
        if let Cause::LevelTooHigh { ends } = backoff.cause {
            lasts = lasts.min(ends.since(backoff.paused_until));
        }
        backoff.level_ends = backoff.paused_until + lasts;
        let pace =
            Pace::rising(backoff.paused_until, level, full, backoff.rise_duration(rates)).level_for(lasts);
        self.pace = Some(pace.because(PaceCause::Refusals));
        self.backoff = Some(backoff);
    }

    /// The reduced rate for `backoff`. It is at least `pace_floor_percent` of the rate that the limits allow.
    fn compute_level(&self, backoff: &Backoff, rates: Rates, now: ClusterTime) -> u64 {
        let accepted = match backoff.measured_since {
            Some(since) => self.load.mean_rate(since, backoff.began),
            None => self.load.accepted_rate(rates.window, backoff.paused_until),
        };
        let granted = self.throughput.rate(now);
        let floor = |rate| share(rate, rates.rules.pace_floor_percent);
        let least = floor(rates.by_limits.unwrap_or_default());
        let level = accepted.map_or(least.max(floor(granted)), |accepted| share(accepted, LEVEL_PERCENT));
        let level = match backoff.cause {
            Cause::Cluster | Cause::LevelTooHigh { .. } => level,
            // A vendor with a token bucket briefly accepts more than its sustained rate, so the rate measured
            // during the rise may be too high. Use the midpoint between that rate and the previous reduced
            // rate.
            Cause::Rise { from } => from.midpoint(level).max(from),
        };
        backoff.caution.map_or(level, |caution| level.min(caution.ceiling)).max(least)
    }
}
