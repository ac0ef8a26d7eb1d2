//! Computes the boundaries of calendar windows in wall time, using only the Unix epoch and the bundled time
//! zone database.
//!
//! Windows are half-open, `[start, end)`, and leave no gaps. An epoch window begins at a multiple of its
//! period. Daily, weekly and monthly windows consist of whole dates in a time zone. A day begins at the first
//! instant of its date: if a clock change skips midnight, the day begins with that change, and if midnight
//! occurs twice, at the first occurrence. Days are therefore 23, 24 or 25 h long, with some historical
//! exceptions. A date that a zone skipped altogether has no window.
//!
//! **Hazard:** the database is part of the binary. If a release changes a zone's rules, old and new nodes
//! disagree on when midnight is in that zone. Their states diverge if such a midnight passes during a rolling
//! upgrade, so the release notes must mention a new database.

use jiff::{
    Timestamp,
    civil::{Date, Time},
    tz::{AmbiguousOffset, TimeZone},
};

use crate::model::{Anchor, FixedWindow, Nanos, TimeZoneName};

/// Returns the start and the exclusive end of the window that contains `at`. All three are nanoseconds of
/// wall time.
pub(super) fn window_at(window: &FixedWindow, at: i64) -> (i64, i64) {
    match &window.anchor {
        Anchor::Midnight(zone) => window_of_dates_at(zone, at, |date| date, tomorrow),
        Anchor::Month(zone, day) => {
            let next_window_start = |begin: Date| day_in_month(tomorrow(begin.last_of_month()), *day);
            window_of_dates_at(zone, at, |date| monthly_window_start(date, *day), next_window_start)
        }
        Anchor::Week(zone, weekday) => {
            let next_window_start = |begin: Date| (0..7).fold(begin, |date, _| tomorrow(date));
            window_of_dates_at(zone, at, |date| weekly_window_start(date, *weekday), next_window_start)
        }
        Anchor::Epoch | Anchor::FirstRequest => epoch_window_at(window.period, at),
    }
}

/// Like `window_at`, for windows that begin at multiples of `period` since the Unix epoch.
fn epoch_window_at(period: Nanos, at: i64) -> (i64, i64) {
    // A period is at most 400 days, far below 2^63 ns.
    let period = period.as_nanos().cast_signed();
    let start = at - at.rem_euclid(period);
    (start, start.saturating_add(period))
}

/// Like `window_at`, for windows of whole dates. `window_start` maps a date to the first date of its window,
/// and `next_window_start` maps that to the first date of the following window.
fn window_of_dates_at(
    zone: &TimeZoneName,
    at: i64,
    window_start: impl Fn(Date) -> Date,
    next_window_start: impl Fn(Date) -> Date,
) -> (i64, i64) {
    let zone = TimeZone::get(zone.as_str()).expect("a TimeZoneName is in the bundled database");
    let instant = Timestamp::from_nanosecond(i128::from(at)).expect("64 bits of ns lie in 1677 to 2262");
    // Begin one window early: `end` is the start of the date's window, and the first step moves it into
    // `start`.
    let mut start = i64::MIN;
    let mut date = window_start(zone.to_datetime(instant).date());
    let mut end = first_instant(&zone, date);
    // Step forward until the window contains `at`. One step is usually enough, but a clock change that
    // repeats the end of the previous day needs two. Stop at `i64::MAX`, in the year 2262, where the
    // timestamps run out.
    while end <= at && end < i64::MAX {
        start = end;
        date = next_window_start(date);
        end = first_instant(&zone, date);
    }
    (start, end)
}

fn tomorrow(date: Date) -> Date {
    date.tomorrow().expect("64 bits of ns end in 2262, dates in 9999")
}

fn yesterday(date: Date) -> Date {
    date.yesterday().expect("64 bits of ns begin in 1677, dates in -9999")
}

/// The first date of the monthly window that contains `date`, for windows that begin on `day` of each month.
fn monthly_window_start(date: Date, day: u8) -> Date {
    let begin = day_in_month(date, day);
    if begin <= date { begin } else { day_in_month(yesterday(date.first_of_month()), day) }
}

/// The given `day` in the month of `date`, or the last day of that month if it is too short.
fn day_in_month(date: Date, day: u8) -> Date {
    let days = date.days_in_month().unsigned_abs();
    let first = date.first_of_month();
    (1..day.min(days)).fold(first, |date, _| tomorrow(date))
}

/// The first date of the weekly window that contains `date`, for windows that begin on `weekday` (1 is
/// Monday, 7 is Sunday).
fn weekly_window_start(date: Date, weekday: u8) -> Date {
    let weekday_of_date = date.weekday().to_monday_one_offset().unsigned_abs();
    let days_since_start = (weekday_of_date + 7 - weekday.clamp(1, 7)) % 7;
    (0..days_since_start).fold(date, |date, _| yesterday(date))
}

/// The first instant at which the zone's local date is `date` or later.
fn first_instant(zone: &TimeZone, date: Date) -> i64 {
    let midnight = zone.to_ambiguous_timestamp(date.to_datetime(Time::midnight()));
    let is_midnight_skipped = matches!(midnight.offset(), AmbiguousOffset::Gap { .. });
    // A daylight saving change may skip midnight. `compatible()` then returns an instant at or after that
    // change, so the code below looks backwards for the change itself, which is where the day begins.
    let compatible = midnight.compatible().expect("64 bits of ns lie far inside the range of timestamps");
    let mut first = compatible.as_nanosecond();
    if is_midnight_skipped
        && let Ok(just_after) = Timestamp::from_nanosecond(first + 1)
        && let Some(change) = zone.preceding(just_after).next()
    {
        first = change.timestamp().as_nanosecond();
    }
    i64::try_from(first).unwrap_or(if first < 0 { i64::MIN } else { i64::MAX })
}
