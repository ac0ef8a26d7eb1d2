//! Tests of the boundaries of daily, weekly and monthly windows, including clock changes.

use jiff::{Timestamp, tz::TimeZone};
use proptest::prelude::*;
use tollgate_limiter::counter::{CounterParams, RateCounter};
use tollgate_limiter::*;

use crate::counters::harness::{NO_SKEW, fixed_window};

fn time_zone(zone: &str) -> TimeZoneName {
    TimeZoneName::new(zone).unwrap()
}

fn parse_stamp(at: &str) -> Stamp {
    stamp_at(at.parse().unwrap())
}

fn stamp_at(at: Timestamp) -> Stamp {
    // Calendar windows follow the wall clock, so any cluster time will do.
    Stamp { cluster: ClusterTime(77), wall: WallTime(i64::try_from(at.as_nanosecond()).unwrap()) }
}

fn end_of_day(zone: &str, at: Stamp) -> Stamp {
    end_of_window(Anchor::Midnight(time_zone(zone)), at)
}

/// Finds the end of the window that contains `at`, by exhausting the window and asking when it has room
/// again.
fn end_of_window(anchor: Anchor, at: Stamp) -> Stamp {
    let period = anchor.nominal_period().unwrap();
    let amount = 1;
    let kind = fixed_window(amount, period, anchor, NO_SKEW);
    let params = CounterParams { kind: &kind, dispatch_tolerance: Nanos::ZERO };
    let mut counter = RateCounter::fresh(params, at);
    counter.debit(params, 1, at);
    counter.earliest(params, 1, at).unwrap()
}

fn assert_day(zone: &str, start: &str, end: &str) {
    assert_window(&Anchor::Midnight(time_zone(zone)), start, end);
}

/// Asserts that a window runs exactly from `start` to `end`, by checking its first and last nanosecond and
/// the one before it.
fn assert_window(anchor: &Anchor, start: &str, end: &str) {
    let start = parse_stamp(start);
    let end = parse_stamp(end);
    assert_eq!(end_of_window(anchor.clone(), start).wall, end.wall, "{anchor:?}");
    let before = Stamp { wall: WallTime(start.wall.0 - 1), ..start };
    assert_eq!(end_of_window(anchor.clone(), before).wall, start.wall, "{anchor:?}");
    let last = Stamp { wall: WallTime(end.wall.0 - 1), ..start };
    assert_eq!(end_of_window(anchor.clone(), last).wall, end.wall, "{anchor:?}");
}

#[test]
fn a_monthly_windows_start_day_is_clamped_to_the_length_of_the_month() {
    let month = |zone, day| Anchor::Month(time_zone(zone), day);
    assert_window(&month("UTC", 1), "2026-02-01T00:00:00Z", "2026-03-01T00:00:00Z");
    assert_window(&month("UTC", 1), "2026-12-01T00:00:00Z", "2027-01-01T00:00:00Z");
    assert_window(&month("UTC", 15), "2025-12-15T00:00:00Z", "2026-01-15T00:00:00Z");
    assert_window(&month("UTC", 31), "2026-01-31T00:00:00Z", "2026-02-28T00:00:00Z");
    assert_window(&month("UTC", 31), "2026-02-28T00:00:00Z", "2026-03-31T00:00:00Z");
    assert_window(&month("UTC", 30), "2028-02-29T00:00:00Z", "2028-03-30T00:00:00Z");
    assert_window(&month("America/New_York", 1), "2025-03-01T05:00:00Z", "2025-04-01T04:00:00Z");
}

#[test]
fn a_weekly_window_begins_at_midnight_on_its_configured_weekday() {
    let week = |zone, weekday| Anchor::Week(time_zone(zone), weekday);
    let monday = 1;
    let sunday = 7;
    // The 30th of November 2026 is a Monday.
    assert_window(&week("UTC", monday), "2026-11-30T00:00:00Z", "2026-12-07T00:00:00Z");
    assert_window(&week("UTC", sunday), "2026-12-27T00:00:00Z", "2027-01-03T00:00:00Z");
    assert_window(&week("Europe/Berlin", monday), "2026-03-22T23:00:00Z", "2026-03-29T22:00:00Z");
}

#[test]
fn a_day_has_23_or_25_hours_when_clocks_change() {
    assert_day("America/New_York", "2025-03-09T05:00:00Z", "2025-03-10T04:00:00Z");
    assert_day("America/New_York", "2025-11-02T04:00:00Z", "2025-11-03T05:00:00Z");
    assert_day("UTC", "2025-03-09T00:00:00Z", "2025-03-10T00:00:00Z");
}

#[test]
fn a_daily_window_starts_at_the_clock_change_if_daylight_saving_skips_midnight() {
    // Clocks went from 00:00 to 01:00, so the day began at 01:00.
    assert_day("America/Sao_Paulo", "2018-11-04T03:00:00Z", "2018-11-05T02:00:00Z");
    assert_day("Africa/Cairo", "2023-04-27T22:00:00Z", "2023-04-28T21:00:00Z");
    // From 23:30 to 00:30: the day began at 00:30.
    assert_day("America/Toronto", "1919-03-31T04:30:00Z", "1919-04-01T04:00:00Z");
}

#[test]
fn a_daily_window_starts_at_the_first_midnight_if_daylight_saving_repeats_midnight() {
    // Back from 00:01 to 23:01 of the day before: the day begins at the first midnight, and is an hour
    // longer.
    assert_day("America/St_Johns", "2006-10-29T02:30:00Z", "2006-10-30T03:30:00Z");
    // Back from 00:00 to 23:00: the clocks never showed the first midnight.
    assert_day("America/Sao_Paulo", "2019-02-16T02:00:00Z", "2019-02-17T03:00:00Z");
}

#[test]
fn a_date_that_a_time_zone_skips_has_no_daily_window() {
    // Samoa went from the 29th straight to the 31st of December.
    assert_day("Pacific/Apia", "2011-12-29T10:00:00Z", "2011-12-30T10:00:00Z");
    assert_day("Pacific/Apia", "2011-12-30T10:00:00Z", "2011-12-31T10:00:00Z");
}

#[test]
fn days_follow_time_zones_with_fractional_hour_offsets() {
    assert_day("Asia/Kolkata", "2025-06-01T18:30:00Z", "2025-06-02T18:30:00Z");
    assert_day("Australia/Lord_Howe", "2025-04-05T13:00:00Z", "2025-04-06T13:30:00Z");
    assert_day("Asia/Kathmandu", "2025-06-01T18:15:00Z", "2025-06-02T18:15:00Z");
}

/// A call that is granted shortly before midnight may arrive after midnight. It counts in both days, and is
/// refunded in both.
#[test]
fn a_call_granted_just_before_midnight_is_charged_to_both_daily_windows() {
    let zone = TimeZoneName::new("America/New_York").unwrap();
    let kind = LimitKind::FixedWindow(FixedWindow {
        max_clock_skew: Nanos::from_secs(1),
        ..FixedWindow::new(2, Nanos::from_secs(86_400), Anchor::Midnight(zone))
    });
    let params = CounterParams { kind: &kind, dispatch_tolerance: Nanos::from_secs(2) };
    let midnight = parse_stamp("2025-03-10T04:00:00Z").wall.0;
    // The time this many seconds after midnight. Cluster time starts 100 s earlier, because it cannot be
    // negative.
    let at = |seconds: i64| Stamp {
        cluster: ClusterTime((seconds + 100).cast_unsigned() * NANOS_PER_SECOND),
        wall: WallTime(midnight + seconds * NANOS_PER_SECOND.cast_signed()),
    };
    let mut counter = RateCounter::fresh(params, at(-60));

    // With 2 s of tolerance and 1 s of clock skew, a call granted 3 s before midnight may arrive on the next
    // day. A call granted 4 s before midnight cannot.
    let mut in_old_day = counter.debit(params, 1, at(-4));
    let mut in_both_days = counter.debit(params, 1, at(-3));

    // The new day grants calls from 1 s after midnight, because of the skew. `in_both_days` has used one of
    // its two calls.
    assert_eq!(counter.earliest(params, 1, at(-3)), Some(at(1)));
    assert_eq!(counter.available(params, at(1)), 1);
    assert_eq!(
        counter.earliest(params, 2, at(-3)).unwrap().wall.0,
        parse_stamp("2025-03-11T04:00:01Z").wall.0
    );

    // Only the call that counts in both days frees capacity in the new day when it is refunded.
    counter.refund(params, &mut in_old_day, at(2));
    assert_eq!(counter.available(params, at(2)), 1);
    counter.refund(params, &mut in_both_days, at(2));
    assert_eq!(counter.available(params, at(2)), 2);
}

proptest! {
    /// The reference reads the clocks minute by minute until they show a later date than ever before.
    #[test]
    fn a_daily_window_ends_when_the_local_date_first_advances(
        zone in prop::sample::select(vec![
            "America/New_York", "America/Sao_Paulo", "America/St_Johns", "Africa/Cairo", "Asia/Beirut", "Asia/Gaza",
            "Europe/Dublin", "Pacific/Apia", "Pacific/Kwajalein", "Australia/Lord_Howe", "Antarctica/Troll",
            "America/Havana", "Asia/Tehran", "America/Asuncion",
        ]),
        // Minutes since 1970, from 1975 to 2034.
        minute in 2_700_000..34_000_000i64,
    ) {
        let zone_rules = TimeZone::get(zone).unwrap();
        let date_at = |minute: i64| zone_rules.to_datetime(Timestamp::from_second(minute * 60).unwrap()).date();
        let two_days = 2 * 24 * 60;
        let latest = (minute - two_days..=minute).map(date_at).max().unwrap();
        let end_minute = (minute..).find(|minute| date_at(*minute) > latest).unwrap();
        let end = end_of_day(zone, stamp_at(Timestamp::from_second(minute * 60).unwrap()));
        prop_assert_eq!(end.wall.0, end_minute * 60 * NANOS_PER_SECOND.cast_signed());
    }
}
