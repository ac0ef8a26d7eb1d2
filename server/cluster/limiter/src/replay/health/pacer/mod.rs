//! Finds the rate that a vendor really accepts, and keeps the pace just below it. Only the replay of log
//! version 5 uses this. The entry point is `back_off`, which handles a refusal.
//!
//! A single refusal is noise. Several close together (`load.rs`) start a cycle, like BBR's cruising and
//! probing (Cardwell et al., 2016, "BBR: Congestion-based congestion control"):
//!
//! 1. **Pause**, for longer each time that the vendor also refuses the first call after it, or until a burst
//!    has left its window.
//! 2. **Stay level**, evenly spaced and a little below the rate that the vendor accepted. Further refusals
//!    lower the level.
//! 3. **Rise** to the full rate. A refusal ends the rise, and the next level lasts longer.
//!
//! `cycle.rs` has the times of these steps, and `estimate.rs` has their rate.
//!
//! `Rates` has the *full rate* that the limits allow
//! (`by_limits`), and the `window` over which the accepted rate is measured.

pub(crate) mod cycle;
mod estimate;
mod sample;

pub(crate) use self::cycle::Pacer;
use self::{
    estimate::{Cause, Estimate},
    sample::THIN,
};
use crate::{
    health::{
        conditions::condition::Condition,
        rates::{Rates, per_second, share},
    },
    model::{CallId, ClusterTime, LogVersion, Nanos, PermitId},
};

/// The first pause, unless the vendor has refused only a few of the calls.
const PAUSE: Nanos = Nanos::from_secs(1);

/// The first estimate after thin refusals is at most this percentage of the full rate. The mean can be higher
/// after a burst.
const THIN_PERCENT_MAX: u32 = 85;

/// A call that the vendor refused because of a limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Refusal {
    pub permit: Option<PermitId>,
    /// When the permit was granted. `None` if the permit is no longer stored.
    pub granted_at: Option<ClusterTime>,
    pub cost: u64,
    pub wait: RefusalWait,
    /// An earlier attempt of the same call has already failed.
    pub is_retry: bool,
    /// The id that the tries of the call share.
    pub call: Option<CallId>,
    /// The failure of this permit was reported before, and has been counted.
    pub was_reported: bool,
}

/// How long calls must wait after the vendor has refused a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefusalWait {
    /// The vendor stated the wait, for example in `Retry-After`.
    Stated(Nanos),
    /// The vendor did not state a wait.
    Unstated,
    /// No extra wait, because the limit that the vendor named is already blocked.
    ByLimit,
}

impl Refusal {
    /// The rate of one such call per window.
    fn step(self, rates: Rates) -> u64 {
        per_second(self.cost, rates.window)
    }
}

impl Condition {
    /// Reacts to a refusal. Returns the end of the pause if one starts or gets longer; the caller enforces
    /// it.
    ///
    /// `last_granted` is the newest permit. A pause saves it in `lowered_after`, to recognize the calls that
    /// were in flight.
    pub fn back_off(
        &mut self,
        rates: Rates,
        refusal: Refusal,
        (last_granted, now): (PermitId, ClusterTime),
    ) -> Option<ClusterTime> {
        if rates.version < LogVersion::SLOWDOWNS_TRY_HIGHER_RATES {
            return self.back_off_as_in_version_4(rates, refusal, (last_granted, now));
        }
        self.refused = Some(now);
        if refusal.was_reported {
            return None;
        }
        if let Some(granted_at) = refusal.granted_at {
            self.not_accepted(refusal.cost, granted_at);
        }
        // A floor of 100 % turns slowdowns off.
        if rates.rules.pace_floor_percent >= 100 {
            return None;
        }
        self.pacer.take_if(|pacer| pacer.is_forgotten(now));
        let was_in_flight = match refusal.permit {
            Some(permit) => permit.0 <= self.lowered_after,
            None => self.pacer.as_ref().is_some_and(|pacer| now < pacer.paused_until),
        };
        if was_in_flight {
            // The call was granted before the pause, so it starts no new pause. It only corrects a pace that
            // has yet to begin.
            if self.pacer.as_mut().is_some_and(|pacer| pacer.refused_in_flight()) {
                self.set_pace_after_pause(rates, refusal.cost, now);
            }
            return None;
        }
        let accepted_rate = self.recent_rate(rates, now + PAUSE, now);
        // In both arms, `?` returns if the refusals so far do not justify a pause.
        match self.pacer.as_mut() {
            Some(pacer) => {
                let burst = rates.by_limits.and_then(|full| self.load.burst(full, rates.window, now));
                pacer.record_refusal(&mut self.pace, (rates, accepted_rate), burst, refusal, now)?;
            }
            None => {
                let estimate = self.first_estimate((rates, accepted_rate), refusal, now)?;
                self.pacer = Some(Box::new(Pacer::new(estimate, rates, refusal, now)));
            }
        }
        self.lowered_after = last_granted.0;
        self.load.forget_refusals();
        self.set_pace_after_pause(rates, refusal.cost, now)
    }

    /// Counts a refusal at the full rate. Returns the accepted rate if there have been several close
    /// together.
    fn first_estimate(
        &mut self,
        (rates, accepted_rate): (Rates, u64),
        refusal: Refusal,
        now: ClusterTime,
    ) -> Option<Estimate> {
        // One call that is refused again and again must not slow down all others. Fewer than `THIN` refusals
        // can be chance.
        if refusal.is_retry && self.load.refusals(rates.window, now) < THIN {
            return None;
        }
        self.load.record_refusal(refusal.cost, refusal.granted_at, rates.window, now);
        let since = self.load.cluster_since(now)?;
        // Refusals that are spread over more than a window are *thin* (occasional). Otherwise they are
        // *dense*.
        Some(match self.load.mean_rate(since, now).filter(|_| now.since(since) > rates.window) {
            Some(mean) => {
                let most = rates.by_limits.map_or(u64::MAX, |full| share(full, THIN_PERCENT_MAX));
                Estimate::after_thin_refusals(mean.min(most), refusal.step(rates), now)
            }
            None => Estimate::new(accepted_rate, Cause::Dense, now),
        })
    }

    /// The rate that the vendor accepted before a pause that ends at `until`. If it accepted nothing, the
    /// floor of the pace.
    fn recent_rate(&self, rates: Rates, until: ClusterTime, now: ClusterTime) -> u64 {
        let full = rates.by_limits.unwrap_or_default().max(self.throughput.rate(now));
        let accepted = self.load.accepted_rate(rates.window, until);
        accepted.unwrap_or_else(|| share(full, rates.rules.pace_floor_percent))
    }

    /// Sets the pace that follows the pause, and returns the end of the pause.
    fn set_pace_after_pause(&mut self, rates: Rates, cost: u64, now: ClusterTime) -> Option<ClusterTime> {
        let until = self.pacer.as_ref()?.paused_until;
        let accepted_rate = self.recent_rate(rates, until, now);
        let has_accepted = self.load.accepted_rate(rates.window, until).is_some();
        self.pace = Some(self.pacer.as_mut()?.plan((rates, accepted_rate), has_accepted, cost, now));
        Some(until)
    }
}
