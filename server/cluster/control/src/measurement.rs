//! Estimates a vendor's real limit from its recent refusals: whether it limits the rate or the concurrency,
//! how much it accepts, and how soon it refuses an excess.
//!
//! For example, if 100 calls were sent in 10 s and the vendor refused 60, it accepts about 4 calls/s.
//! `allowance.rs` turns this estimate into an allowance.

use tollgate_limiter::{CallFailure, ClusterTime, Label, LimitName, LimitUse, Nanos};

use crate::{
    attempts::Attempt,
    refusal_burst::{BURST_ATTEMPTS_MAX, RefusalBurst},
};

/// The bounds of the vendor's *reaction time*: an estimate of how long it takes to start refusing when it
/// gets too many calls. The allowance normally doubles in that time. It ends if no call has waited for it for
/// that long.
pub const REACTION_TIME_MIN: Nanos = Nanos::from_secs(10);
const REACTION_TIME_MAX: Nanos = Nanos::from_secs(60);

/// A minute with a margin. A limit with a longer period is a quota, which says nothing about the vendor's
/// rate.
const RATE_PERIOD_MAX: Nanos = Nanos::from_secs(65);

/// What an allowance counts.
#[derive(Clone, Debug, PartialEq)]
pub enum Unit {
    /// Cost per second.
    Rate,
    /// The slots of this counter.
    Slots { limit: LimitName, scope_value: Label },
}

impl Unit {
    /// Guesses whether the vendor refused the call because of the rate or because of concurrency.
    ///
    /// The unit of an allowance that is `in_force` is preferred. Otherwise the limit that the vendor has
    /// named decides, or else the call's fullest limit. Concurrency cannot be the cause if no other call held
    /// a slot.
    pub fn suspected(failure: &CallFailure, in_force: Option<&Unit>) -> Unit {
        if in_force == Some(&Unit::Rate) {
            return Unit::Rate;
        }
        let are_slots_reduced = in_force.is_some();
        // Leave out long quotas. A limit without a period is a concurrency limit.
        let candidates =
            failure.limits.iter().filter(|limit| limit.period.is_none_or(|period| period <= RATE_PERIOD_MAX));
        // Prefer slots if they are already reduced, then a limit that the vendor has named, and then the
        // fullest limit.
        let likeliest = candidates.max_by_key(|limit| {
            let is_slots = limit.period.is_none();
            // Add the slot of the refused call, which has already been freed.
            let used = limit.used + u64::from(is_slots);
            let used_permille = used.saturating_mul(1_000) / limit.amount.max(1);
            (are_slots_reduced && is_slots, limit.is_named, used_permille)
        });
        match likeliest {
            // A concurrency limit of which other calls hold at least one slot.
            Some(LimitUse { limit, scope_value, period: None, used: 1.., .. }) => {
                Unit::Slots { limit: limit.clone(), scope_value: scope_value.clone() }
            }
            _ => Unit::Rate,
        }
    }
}

/// The evidence for lowering the allowance of a group of calls. A *burst* is a run of refusals too dense to
/// be random.
pub struct Measurement<'a> {
    /// The group's recent attempts, oldest first.
    pub attempts: &'a [&'a Attempt],
    /// No earlier call is measured. This is usually when the group's first burst was detected.
    pub measured_from: ClusterTime,
    /// When the previous burst of refusals was detected.
    pub last_burst_at: ClusterTime,
    /// The burst of refusals that has just been detected.
    pub burst: &'a RefusalBurst<'a>,
}

/// Rates in cost per second.
pub struct Rates {
    pub accepted: f64,
    /// The rate of all attempts, including the refused attempts.
    pub offered: f64,
}

impl Measurement<'_> {
    /// Estimates how long the vendor takes to start refusing when it gets too many calls. `period` is that of
    /// a configured limit.
    pub fn reaction_time(&self, unit: &Unit, period: Nanos, now: ClusterTime) -> Nanos {
        let estimate = match unit {
            // Measure the time between bursts of refusals, because the period alone does not reveal it: a
            // per-minute window refuses calls once a minute, but a token bucket refuses them at once.
            Unit::Rate => now.since(self.last_burst_at).min(period),
            // For slots, take the duration of a slow call.
            Unit::Slots { .. } => self.age_of_oldest_open_attempt(now),
        };
        estimate.clamp(REACTION_TIME_MIN, REACTION_TIME_MAX)
    }

    /// The age of the oldest attempt whose outcome has not been reported, or zero if there is no such
    /// attempt.
    fn age_of_oldest_open_attempt(&self, now: ClusterTime) -> Nanos {
        let oldest = self.attempts.iter().find(|attempt| attempt.is_open());
        oldest.map_or(Nanos::ZERO, |oldest| now.since(oldest.granted_at))
    }

    /// Measures the last `period`, or the time since the last burst if that is longer.
    ///
    /// The mean rate would underestimate the vendor's limit, because pauses and a low allowance leave
    /// capacity unused. So the accepted rate is the highest mean over any [`BURST_ATTEMPTS_MAX`] or more
    /// consecutive attempts that end with the first refusal.
    ///
    /// `is_window_exhausted` means that a spike of calls has probably used up the vendor's whole window. The
    /// peak rate of that spike would overestimate the limit, so only the overall mean is used.
    pub fn rates(&self, period: Nanos, is_window_exhausted: bool) -> Rates {
        let end = if is_window_exhausted { self.burst.end() } else { self.burst.start() };
        let wanted_start = (end - period).min(self.last_burst_at);
        // Leave out the calls before the first burst, for which the vendor may have had capacity saved up.
        let earliest_start = self.measured_from.max(self.attempts[0].granted_at);
        let start = wanted_start.max(earliest_start);
        let measured = self
            .attempts
            .iter()
            .rev()
            .filter(|attempt| start < attempt.granted_at && attempt.granted_at <= end);
        let mut offered: u64 = 0;
        let mut accepted: u64 = 0;
        let mut peak_rate: f64 = 0.0;
        // Walk back from `end`. At the start of each step, the sums cover the attempts after `attempt`.
        for (later_attempts, attempt) in measured.enumerate() {
            if !is_window_exhausted && later_attempts >= BURST_ATTEMPTS_MAX {
                peak_rate = peak_rate.max(mean_rate(accepted, attempt.granted_at, end));
            }
            offered += attempt.cost;
            if attempt.refusal().is_none() {
                accepted += attempt.cost;
            }
        }
        Rates {
            accepted: peak_rate.max(mean_rate(accepted, start, end)),
            offered: mean_rate(offered.max(1), start, end),
        }
    }
}

/// A configured limit's rate per second, and its period.
#[derive(Clone, Copy)]
pub struct StatedRate {
    pub rate: f64,
    pub period: Nanos,
}

/// The slowest rate among these limits, ignoring quotas.
pub fn stated_rate<'a>(limits: impl IntoIterator<Item = &'a LimitUse>) -> Option<StatedRate> {
    let rates = limits.into_iter().filter_map(|limit| {
        let period = limit.period.filter(|period| *period <= RATE_PERIOD_MAX)?;
        Some(StatedRate { rate: limit.amount as f64 / seconds(period), period })
    });
    rates.min_by(|one, other| one.rate.total_cmp(&other.rate))
}

/// The cost per second between two times, which count as at least a millisecond apart.
fn mean_rate(cost: u64, start: ClusterTime, end: ClusterTime) -> f64 {
    cost as f64 / seconds(end.since(start).max(Nanos::from_millis(1)))
}

pub fn seconds(span: Nanos) -> f64 {
    span.0 as f64 / 1e9
}
