//! Derives rates from a resource's limits, to plan the ramp after a pause or an outage.
//!
//! Rates are in millionths of a cost unit per second, so a limit of 120 calls a minute has the rate
//! 2,000,000.

use super::{Pace, pace::MICROS};
use crate::model::{
    ClusterTime, FeedbackRules, Label, Limit, LimitKind, LogVersion, NANOS_PER_SECOND, Nanos, Resource, Scope,
};

/// The bounds of [`Rates::window`], and its default if no limit has a period.
const WINDOW_MIN: Nanos = Nanos::from_secs(1);
pub(super) const WINDOW_MAX: Nanos = Nanos::from_secs(60);
const WINDOW_DEFAULT: Nanos = Nanos::from_secs(10);

/// The settings and rates from which a pace is computed.
#[derive(Clone, Copy)]
pub(crate) struct Rates<'a> {
    pub rules: &'a FeedbackRules,
    /// The highest sustained rate that any limit allows. `None` if no rate limit applies.
    pub by_limits: Option<u64>,
    /// The time over which the vendor's accepted rate is measured: the period of the fastest limit, clamped
    /// to between 1 and 60 seconds.
    pub window: Nanos,
    pub version: LogVersion,
}

impl<'a> Rates<'a> {
    /// Computes the rates from whichever of `limits` allows the most calls per second. Each limit comes with
    /// its number of counters, which multiplies its rate.
    pub fn by_fastest<'l>(
        limits: impl Iterator<Item = (&'l Limit, u64)>,
        rules: &'a FeedbackRules,
        version: LogVersion,
    ) -> Rates<'a> {
        // Skip shadow limits, which are not enforced, catch-all limits, which are not the vendor's, and
        // limits that count a dimension such as LLM tokens.
        let limits =
            limits.filter(|(limit, _)| !limit.shadow && !limit.catch_all && limit.dimension.is_none());
        let rates_and_periods = limits.filter_map(|(limit, counters)| {
            Some((sustained_rate(&limit.kind)?.saturating_mul(counters), limit.kind.period()?))
        });
        let (fastest_rate, period) = rates_and_periods.max().unzip();
        let window = period.map_or(WINDOW_DEFAULT, |period| period.clamp(WINDOW_MIN, WINDOW_MAX));
        Rates { rules, by_limits: fastest_rate, window, version }
    }

    /// The rates for all calls with this key, or for the whole resource if `key` is empty.
    pub fn of_key(resource: &'a Resource, key: &Label, version: LogVersion) -> Rates<'a> {
        // Pair each limit with its number of counters. For consumers and subjects that number is unknown.
        let limits = resource.limits.iter().filter_map(|limit| match limit.scope {
            Scope::Key if key.is_empty() => Some((limit, resource.keys.len() as u64)),
            Scope::Resource | Scope::Key => Some((limit, 1)),
            Scope::Consumer | Scope::Subject => None,
        });
        Rates::by_fastest(limits, &resource.feedback, version)
    }
}

/// How long the gradual rise to the full rate lasts after a pause: at most half as long as the pause. The
/// rise averages about half the full rate, so it costs at most a quarter of the throughput that the pause
/// itself cost.
pub(super) fn ramp_duration(pause: Nanos, rules: &FeedbackRules, version: LogVersion) -> Nanos {
    // Before log version 4, the rise took the full configured time even after a short pause.
    if version >= LogVersion::SLOWDOWN_TO_ACCEPTED_RATE {
        rules.ramp.min(Nanos(pause.0 / 2))
    } else {
        rules.ramp
    }
}

/// Builds the schedule by which the rate of grants rises again after the vendor has blocked a limit from
/// `now` until `begins_at`. Returns `None` if the rise would take no time, and for a concurrency limit, which
/// has no rate.
///
/// The rate starts at a fraction of the limit's sustained rate. It ends at the sustained rate or, if that is
/// higher, at the rate needed to grant the limit's whole amount during the rise. This matters for slow
/// limits: 1,000 a day is one call in 86 s, so the rise would be over before the second call, and all
/// remaining calls would then be granted at once.
pub(super) fn ramp_of(
    kind: &LimitKind,
    rules: &FeedbackRules,
    version: LogVersion,
    begins_at: ClusterTime,
    now: ClusterTime,
) -> Option<Pace> {
    let pause = begins_at.since(now);
    let lasts = ramp_duration(pause, rules, version);
    if lasts.is_zero() {
        return None;
    }
    let steady = sustained_rate(kind)?;
    // `full` must be high enough to grant the limit's whole amount during the rise. A linear rise from zero
    // averages half of its final rate, so the final rate must be twice the amount divided by the duration.
    let full = steady.max(per_second(2 * kind.amount(), lasts));
    Some(Pace::rising(begins_at, share(steady, rules.ramp_from_percent), full, lasts))
}

/// The rate that the limit allows in the long run.
fn sustained_rate(kind: &LimitKind) -> Option<u64> {
    Some(per_second(kind.amount_per_period(), kind.period()?))
}

/// Converts `amount` per `period` to millionths of a unit per second, clamped to `1..=u64::MAX`.
pub(crate) fn per_second(amount: u64, period: Nanos) -> u64 {
    let scaled = u128::from(amount) * u128::from(MICROS) * u128::from(NANOS_PER_SECOND);
    let rate = scaled / u128::from(period.0.max(1));
    u64::try_from(rate).unwrap_or(u64::MAX).max(1)
}

/// Returns `percent` percent of `rate`, but at least 1.
pub(crate) fn share(rate: u64, percent: u32) -> u64 {
    ((u128::from(rate) * u128::from(percent.min(100)) / 100) as u64).max(1)
}

/// The time in which `rate` grants `cost`.
pub(super) fn time_for(cost: u64, rate: u64) -> Nanos {
    let scaled = u128::from(cost) * u128::from(MICROS) * u128::from(NANOS_PER_SECOND);
    Nanos(u64::try_from(scaled / u128::from(rate.max(1))).unwrap_or(u64::MAX))
}
