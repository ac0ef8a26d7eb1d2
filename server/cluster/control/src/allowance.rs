//! Computes an *allowance*: the rate or the number of concurrency slots that a group of calls may use, when
//! the vendor enforces less than the *stated limit* that the user has configured.
//!
//! `slowdowns.rs` *cuts* (lowers) the allowance after repeated bursts of refusals such as 429s. A cut
//! estimates the vendor's real limit from the calls that it has accepted. This estimate is the *level*. The
//! allowance stays near the level at first and then rises steeply, as TCP's CUBIC does (RFC 9438), until the
//! vendor refuses calls again or the stated limit takes over. For example, a level of 4 calls/s that doubles
//! in 10 s allows about 4.1 calls/s after 5 s.

use tollgate_limiter::{
    CallScope, ClusterTime, FeedbackRules, Nanos, Observed, ReducedRate, ReducedSlots, Restriction,
};

use crate::{
    RestrictionChange,
    attempts::FailedAttempt,
    measurement::{Measurement, REACTION_TIME_MIN, Unit, seconds, stated_rate},
};

/// A cut lowers the level by at most this factor, so that a wrong guess is cheap.
const CUT_FACTOR_MAX: f64 = 1.5;

/// A reduced rate is this fraction of the rate that the vendor has accepted.
pub const MARGIN: f64 = 0.97;

/// The allowance rises with this power of time.
const STEEPNESS: f64 = 5.0;

/// An allowance ends when it has risen to this multiple of the stated limit. It is still useful above that
/// limit: a rate spaces the calls evenly, for vendors that allow no bursts, and new refusals can cut it
/// straight back to the last level.
const END_FACTOR: f64 = 2.0;

/// A request is assumed to have waited for the allowance if its grant follows the previous grant within this
/// many gaps. A gap is the spacing that the rate enforces, such as 0.25 s at 4 calls/s.
const WAITED_WITHIN_GAPS: f64 = 1.5;

/// A rise is written to the replicated log once the allowance has grown by this factor.
const LOGGED_GROWTH_MIN: f64 = 1.02;

/// The log has rates in millionths of a unit per second.
pub const MICROS: f64 = 1e6;

/// The reduced rate or number of slots of one group of calls, and the progress of its rise.
#[derive(Debug)]
pub struct Allowance {
    /// Whether `level`, `current` and `full` are a cost per second or a number of slots.
    unit: Unit,
    /// The value that the last cut has set, from which the allowance rises.
    level: f64,
    /// The allowance that was last written to the log.
    current: f64,
    /// The stated limit. If no rate limit is stated, this is the rate at which calls were sent before the
    /// first cut.
    full: f64,
    /// How long the allowance stays in force after each renewal: the time that the vendor takes to refuse
    /// excess calls.
    reaction_time: Nanos,
    /// The seconds of use after which the allowance is twice the level.
    doubling_seconds: f64,
    /// For how many seconds calls have used the allowance since the last cut.
    used_seconds: f64,
    last_grant_at: ClusterTime,
    /// When the allowance expires, unless a grant renews it.
    until: ClusterTime,
    /// The counts of refusals and attempts that caused the cut.
    observed: Observed,
}

impl Allowance {
    /// Lowers the `previous` allowance, or else the stated limit, to what the vendor has accepted. `None` if
    /// the evidence shows no lower limit.
    pub fn cut(
        previous: Option<&Allowance>,
        unit: &Unit,
        measurement: &Measurement,
        failed: &FailedAttempt,
    ) -> Option<Allowance> {
        let FailedAttempt { failure, now, .. } = *failed;
        let stated = stated_rate(&failure.limits);
        let period = stated.map_or(REACTION_TIME_MIN, |stated| stated.period.max(REACTION_TIME_MIN));
        let reaction_time = measurement.reaction_time(unit, period, now);
        // Find what the vendor has accepted, and the `full` amount that calls may use without an allowance.
        let (accepted, full) = match unit {
            Unit::Rate => {
                // Without an allowance, nothing spaces the calls. If they then all fail, they have probably
                // used up the window.
                let is_window_exhausted = previous.is_none() && measurement.burst.has_only_failures();
                let rates = measurement.rates(period, is_window_exhausted);
                let full = stated.map(|stated| stated.rate).or(previous.map(|previous| previous.full));
                (MARGIN * rates.accepted, full.unwrap_or(rates.offered))
            }
            Unit::Slots { limit, .. } => {
                let slots = failure.limits.iter().find(|slots| slots.limit == *limit)?;
                (slots.used as f64, slots.amount as f64)
            }
        };

        // Do not cut if the vendor accepts far more than the stated rate, because its refusals must have
        // another cause.
        if previous.is_none() && accepted >= END_FACTOR * full {
            return None;
        }
        // Use the accepted amount as the new level, but bound how far it may move.
        let floor = lowest_level(previous, full, &failure.feedback);
        let ceiling = previous.map_or(full, |previous| previous.current.min(full));
        let level = accepted.min(ceiling).max(floor);
        let level = if *unit == Unit::Rate { level } else { level.round().max(1.0) };

        let doubling_time = doubling_time(previous, unit, period, reaction_time);
        Some(Allowance {
            unit: unit.clone(),
            level,
            current: level,
            full,
            reaction_time,
            doubling_seconds: seconds(doubling_time.min(failure.feedback.pace_recovery)),
            used_seconds: 0.0,
            last_grant_at: now,
            until: now + reaction_time,
            observed: measurement.burst.observed(now),
        })
    }

    /// Takes over a restriction of an earlier leader, with its present value as the level. `None` unless it
    /// reduces a rate or slots.
    pub fn adopt(restriction: &Restriction, until: ClusterTime, now: ClusterTime) -> Option<Allowance> {
        let (unit, level, full, observed) = match restriction {
            Restriction::Rate(reduced) => {
                (Unit::Rate, reduced.rate as f64 / MICROS, reduced.full as f64 / MICROS, reduced.observed)
            }
            Restriction::Slots(reduced) => {
                let unit =
                    Unit::Slots { limit: reduced.limit.clone(), scope_value: reduced.scope_value.clone() };
                (unit, f64::from(reduced.slots), f64::from(reduced.full), reduced.observed)
            }
            Restriction::Pause(_)
            | Restriction::OwnWaits
            | Restriction::Tolerance(_)
            | Restriction::ConsumerTolerance(_) => return None,
        };
        let reaction_time = until.since(now).max(REACTION_TIME_MIN);
        let doubling_seconds = seconds(reaction_time);
        Some(Allowance {
            unit,
            level,
            current: level,
            full,
            reaction_time,
            doubling_seconds,
            used_seconds: 0.0,
            last_grant_at: now,
            until,
            observed,
        })
    }

    pub fn unit(&self) -> &Unit {
        &self.unit
    }

    /// Whether the allowance has grown since the last cut.
    pub fn is_rising(&self) -> bool {
        self.current > self.level
    }

    pub fn has_ended(&self, now: ClusterTime) -> bool {
        self.until <= now
    }

    /// Records a granted permit, which may raise, renew or end the allowance. Returns whether the allowance
    /// has changed, so that the caller must write it to the replicated log.
    pub fn on_grant(&mut self, cost: u64, now: ClusterTime) -> bool {
        let since_last_grant = seconds(now.since(self.last_grant_at));
        self.last_grant_at = now;
        // Count only the time in which the allowance was used, because idle time does not show that the
        // vendor tolerates it. At 4 calls/s, a call uses 0.25 s. Slots count as used for the whole time
        // between two grants.
        let gap = if self.unit == Unit::Rate { cost as f64 / self.current } else { since_last_grant };
        self.used_seconds += gap;

        let target = self.risen_value();
        // Skip the log write unless the allowance has grown noticeably, or is still needed and about to
        // expire.
        let has_waited = since_last_grant <= WAITED_WITHIN_GAPS * gap;
        let needs_renewal = has_waited && self.ends_soon_after(now);
        let least_value_to_log = LOGGED_GROWTH_MIN * self.current;
        if target < least_value_to_log && !needs_renewal {
            return false;
        }

        if target >= least_value_to_log {
            self.current = target;
        }
        if self.current >= END_FACTOR * self.full {
            // End the allowance.
            self.until = now;
        } else if has_waited {
            self.until = now + self.reaction_time;
        }
        true
    }

    /// Renews the allowance if it would end before the calls that resume at that time can renew it. Returns
    /// whether it has changed.
    pub fn keep_beyond(&mut self, resumes_at: ClusterTime) -> bool {
        let needs_renewal = self.ends_soon_after(resumes_at);
        if needs_renewal {
            self.until = resumes_at + self.reaction_time;
        }
        needs_renewal
    }

    fn ends_soon_after(&self, time: ClusterTime) -> bool {
        self.until.since(time).0 < self.reaction_time.0 / 2
    }

    /// The value to which the allowance has risen from its level after `used_seconds` of use.
    fn risen_value(&self) -> f64 {
        let value = self.level * (1.0 + (self.used_seconds / self.doubling_seconds).powf(STEEPNESS));
        if self.unit == Unit::Rate { value } else { value.round() }
    }

    /// The restriction that enforces this allowance for `calls`.
    pub fn to_change(&self, calls: &CallScope) -> RestrictionChange {
        let observed = self.observed;
        let restriction = match &self.unit {
            Unit::Rate => Restriction::Rate(ReducedRate {
                rate: micros(self.current),
                estimate: micros(self.level),
                full: micros(self.full),
                observed,
            }),
            Unit::Slots { limit, scope_value } => Restriction::Slots(ReducedSlots {
                limit: limit.clone(),
                scope_value: scope_value.clone(),
                slots: self.current.min(self.full) as u32,
                full: self.full as u32,
                observed,
            }),
        };
        RestrictionChange { calls: calls.clone(), restriction, until: self.until }
    }
}

/// How long the allowance takes to double after a cut. `period` is the period of the stated limit.
fn doubling_time(previous: Option<&Allowance>, unit: &Unit, period: Nanos, reaction_time: Nanos) -> Nanos {
    match previous {
        // Rise half as fast if the last rise ended in refusals, because they confirm that the level was
        // right.
        Some(previous) if previous.is_rising() => reaction_time + reaction_time,
        // Take the whole period after the first cut. The refusals so far came at the full rate, so they do
        // not show how soon the vendor refuses a small excess.
        None if *unit == Unit::Rate => period,
        _ => reaction_time,
    }
}

/// The lowest level to which one cut may lower the allowance `previous`, or the stated limit `full`.
fn lowest_level(previous: Option<&Allowance>, full: f64, feedback: &FeedbackRules) -> f64 {
    let mut floor = match previous {
        // Go no lower than the level from which the rise began, because the vendor has served that level.
        Some(previous) if previous.is_rising() => previous.level,
        Some(previous) => previous.level.min(full) / CUT_FACTOR_MAX,
        None => full / CUT_FACTOR_MAX,
    };
    // Apply the user's minimum, a percentage of the stated limit, only if it is above the default.
    if feedback.pace_floor_percent > FeedbackRules::PACE_FLOOR_PERCENT_DEFAULT {
        floor = floor.max(full * f64::from(feedback.pace_floor_percent) / 100.0);
    }
    floor
}

/// Rounds, so that a rate which a new leader has read from the log is logged again unchanged.
pub fn micros(rate: f64) -> u64 {
    ((rate * MICROS).round() as u64).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_from_the_log_is_logged_again_unchanged() {
        for logged in 4_000_000..4_100_000 {
            assert_eq!(micros(logged as f64 / MICROS), logged);
        }
    }
}
