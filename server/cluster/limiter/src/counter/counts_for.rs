//! How long a call counts against a limit, and how much a limit can grant in a given time.
//!
//! The bounds allow for the `dispatch_tolerance`, the longest time from a grant until its call reaches the
//! vendor, and for `max_clock_skew`, the most by which the vendor's clock differs from ours.

use super::{CounterParams, calendar::window_at, scale::saturating_u64};
use crate::model::{Anchor, LimitKind, Nanos, WallTime};

/// How long from `now` until the vendor has certainly stopped counting all calls granted so far against this
/// limit.
pub(crate) fn counts_for(params: CounterParams<'_>, now: WallTime) -> Nanos {
    let CounterParams { kind, dispatch_tolerance } = params;
    match kind {
        // A slot can stay taken for the longest lease, plus the two safety delays before it is reused.
        LimitKind::Concurrency(slots) => slots.lease_max + slots.grace + slots.quarantine,
        LimitKind::FixedWindow(window) if window.anchor != Anchor::FirstRequest => {
            let latest_arrival =
                now.0.saturating_add_unsigned((dispatch_tolerance + window.max_clock_skew).0);
            let (_, window_end) = window_at(window, latest_arrival);
            Nanos(window_end.abs_diff(now.0)) + window.max_clock_skew
        }
        // Other rate limits count a call until they have refilled completely, starting from its latest
        // arrival.
        rate_limit => rate_limit.full_refill_time().unwrap_or(Nanos::ZERO) + dispatch_tolerance,
    }
}

/// How far back from `now` a grant can lie and still count against the limit. `None` for buckets and
/// concurrency limits, which have no such bound.
pub(crate) fn counts_since(params: CounterParams<'_>, now: WallTime) -> Option<Nanos> {
    match params.kind {
        LimitKind::FixedWindow(window) if window.anchor != Anchor::FirstRequest => {
            let (start, _) = window_at(window, now.0.saturating_sub_unsigned(window.max_clock_skew.0));
            Some(Nanos(now.0.abs_diff(start)) + window.max_clock_skew + params.dispatch_tolerance)
        }
        LimitKind::FixedWindow(_) | LimitKind::SlidingWindow(_) => Some(counts_for(params, now)),
        LimitKind::TokenBucket(_) | LimitKind::LeakyBucket(_) | LimitKind::Concurrency(_) => None,
    }
}

/// The maximum amount that a limit can grant in any interval of length `span`. `None` for a concurrency
/// limit.
pub(crate) fn most_within(params: CounterParams<'_>, span: Nanos) -> Option<u64> {
    let CounterParams { kind, dispatch_tolerance } = params;
    let span = u128::from((span + dispatch_tolerance).0);
    let period = u128::from(kind.period()?.0).max(1);
    let amount = u128::from(kind.amount());
    Some(saturating_u64(match kind {
        LimitKind::SlidingWindow(_) => amount * (span / period + 1),
        // Add 2 for the partial windows at both ends of the span. Days, weeks and months have only a nominal
        // period. Count 7/8 of it, because a real window can be shorter, as February is.
        LimitKind::FixedWindow(window) if window.anchor.nominal_period().is_some() => {
            amount * (span / (period * 7 / 8) + 2)
        }
        LimitKind::FixedWindow(_) => amount * (span / period + 2),
        // A bucket can grant its whole amount at once, plus everything that refills during the span.
        LimitKind::TokenBucket(_) | LimitKind::LeakyBucket(_) => {
            amount + (span * u128::from(kind.amount_per_period())).div_ceil(period)
        }
        LimitKind::Concurrency(_) => return None,
    }))
}
