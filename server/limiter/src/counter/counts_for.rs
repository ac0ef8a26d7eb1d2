//! How long a limit remembers a call.

use super::{CounterParams, calendar::window_at};
use crate::model::{Anchor, LimitKind, Nanos, WallTime};

/// How long calls that were granted until `now` can count at the vendor, however many the limit allowed.
pub(crate) fn counts_for(
    CounterParams { kind, dispatch_tolerance }: CounterParams<'_>,
    now: WallTime,
) -> Nanos {
    match kind {
        LimitKind::Concurrency(slots) => slots.lease_max + slots.grace + slots.quarantine,
        LimitKind::FixedWindow(window) if window.anchor != Anchor::FirstRequest => {
            let arrives = now.0.saturating_add_unsigned((dispatch_tolerance + window.max_clock_skew).0);
            Nanos(window_at(window, arrives).1.abs_diff(now.0)) + window.max_clock_skew
        }
        rate => rate.turnover().unwrap_or_default() + dispatch_tolerance,
    }
}
