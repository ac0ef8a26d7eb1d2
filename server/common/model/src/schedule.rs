//! Evaluates weekly opening hours in a time zone, using only the bundled time zone database.
//!
//! A schedule is open at an instant if the zone's local time then lies within its hours. An hour that a clock
//! change skips is therefore never open, and a repeated hour is open twice. The limiter's
//! `counter/calendar.rs` describes the hazard of updating the database.

use std::ops::RangeInclusive;

use jiff::{
    Timestamp, ToSpan,
    civil::{Date, DateTime, Time},
    tz::{AmbiguousTimestamp, TimeZone},
};

use super::{Nanos, OpenHours, Schedule, WallTime};

const MINUTES_PER_DAY: u16 = 24 * 60;

/// How many days ahead `next_change` searches, in successive attempts. Every hour of a schedule recurs within
/// a week, or within two weeks if a clock change skips it.
const DAYS_AHEAD: [i64; 3] = [1, 8, 15];

impl Schedule {
    /// Whether the schedule is open at `at`.
    pub fn is_open(&self, at: WallTime) -> bool {
        self.is_open_in(&self.zone(), timestamp_of(at))
    }

    /// The time until the schedule opens. Zero while it is open.
    pub fn opens_in(&self, at: WallTime) -> Nanos {
        if self.is_open(at) {
            return Nanos::ZERO;
        }
        // If the schedule does not open within two weeks, clock changes skip its hours. Check again after
        // that time.
        let two_weeks = Nanos::from_secs(14 * 24 * 3600);
        self.next_change(at).map_or(two_weeks, |opens| Nanos(opens.0.saturating_sub(at.0).cast_unsigned()))
    }

    /// The first instant after `at` at which the schedule opens or closes. `None` if it never changes.
    pub fn next_change(&self, at: WallTime) -> Option<WallTime> {
        let zone = self.zone();
        let now = timestamp_of(at);
        let is_open_now = self.is_open_in(&zone, now);
        // Most schedules change within a day, so a short, cheap search comes first.
        for days in DAYS_AHEAD {
            let boundaries = self.boundaries(&zone, now, days);
            let change =
                boundaries.into_iter().find(|boundary| self.is_open_in(&zone, *boundary) != is_open_now);
            if let Some(change) = change
                && let Ok(nanos) = i64::try_from(change.as_nanosecond())
            {
                return Some(WallTime(nanos));
            }
        }
        None
    }

    /// Whether the schedule's hours cover the whole week.
    pub fn never_closes(&self) -> bool {
        // A gap can only begin where a time range ends. So there is no gap if every such end lies within some
        // range.
        for hours in &self.open {
            // The end is exclusive, so an end at 24:00 is minute 0 of the next day.
            let ends_next_day = hours.to <= hours.from || hours.to == MINUTES_PER_DAY;
            let end_minute = hours.to % MINUTES_PER_DAY;
            for day in (0..7).filter(|day| hours.starts_on(*day)) {
                let end_day = (day + u8::from(ends_next_day)) % 7;
                if !self.open.iter().any(|other| other.includes(end_day, end_minute)) {
                    return false;
                }
            }
        }
        true
    }

    /// The sorted instants after `now` at which the schedule may open or close: the starts and ends of its
    /// time ranges, and the zone's clock changes. Covers the rest of today and `days` more days.
    fn boundaries(&self, zone: &TimeZone, now: Timestamp, days: i64) -> Vec<Timestamp> {
        let today = zone.to_datetime(now).date();
        let Some(horizon) =
            midnight_after(today, days + 1).and_then(|end| possible_instants(zone, end).next())
        else {
            return Vec::new();
        };

        let clock_changes = zone.following(now).map(|change| change.timestamp());
        let mut boundaries: Vec<Timestamp> = clock_changes.take_while(|change| *change < horizon).collect();
        // Add the starts and ends of all ranges on every day from yesterday on. `next_change` skips instants
        // that change nothing.
        for day_start in (-1..=days).filter_map(|day| midnight_after(today, day)) {
            for minute in self.open.iter().flat_map(|hours| [hours.from, hours.to]) {
                if let Ok(local_time) = day_start.checked_add(i64::from(minute).minutes()) {
                    boundaries.extend(possible_instants(zone, local_time));
                }
            }
        }
        boundaries.retain(|boundary| now < *boundary && *boundary <= horizon);
        boundaries.sort_unstable();
        boundaries
    }

    fn is_open_in(&self, zone: &TimeZone, at: Timestamp) -> bool {
        let local_time = zone.to_datetime(at);
        let day = local_time.weekday().to_monday_zero_offset().cast_unsigned();
        let minute = u16::from(local_time.hour().cast_unsigned()) * 60
            + u16::from(local_time.minute().cast_unsigned());
        self.open.iter().any(|hours| hours.includes(day, minute))
    }

    fn zone(&self) -> TimeZone {
        TimeZone::get(self.time_zone.as_str()).expect("a TimeZoneName is in the bundled database")
    }
}

impl OpenHours {
    /// The `weekdays` mask that selects all seven days.
    pub const ALL_WEEKDAYS: u8 = 0x7f;
    /// The valid values of `from`, in minutes after midnight.
    pub const FROM: RangeInclusive<u16> = 0..=MINUTES_PER_DAY - 1;
    /// The valid values of `to`, in minutes after midnight.
    pub const TO: RangeInclusive<u16> = 1..=MINUTES_PER_DAY;

    /// Whether the time range includes `minute` of the weekday `day` (0 is Monday).
    fn includes(&self, day: u8, minute: u16) -> bool {
        if self.from < self.to {
            return self.starts_on(day) && (self.from..self.to).contains(&minute);
        }
        // The range crosses midnight.
        let previous_day = (day + 6) % 7;
        (self.starts_on(day) && minute >= self.from) || (self.starts_on(previous_day) && minute < self.to)
    }

    fn starts_on(&self, day: u8) -> bool {
        self.weekdays & (1 << day) != 0
    }
}

/// The start of the day that is `days` after `date`. `None` if that day is outside the calendar's range.
fn midnight_after(date: Date, days: i64) -> Option<DateTime> {
    let day = date.checked_add(days.days()).ok()?;
    Some(day.to_datetime(Time::midnight()))
}

fn timestamp_of(at: WallTime) -> Timestamp {
    Timestamp::from_nanosecond(i128::from(at.0)).expect("64 bits of ns lie in 1677 to 2262")
}

/// The instants that may correspond to `local_time`. If a clock change repeats that time, returns both
/// occurrences. If a clock change skips it, returns one instant on each side of the change.
fn possible_instants(zone: &TimeZone, local_time: DateTime) -> impl Iterator<Item = Timestamp> {
    let ambiguous: AmbiguousTimestamp = zone.to_ambiguous_timestamp(local_time);
    [ambiguous.earlier(), ambiguous.later()].into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::TimeZoneName;

    fn at(text: &str) -> WallTime {
        let timestamp: Timestamp = text.parse().unwrap();
        WallTime(i64::try_from(timestamp.as_nanosecond()).unwrap())
    }

    /// Each time range is a bit mask of weekdays (bit 0 is Monday), and its start and end in minutes after
    /// midnight.
    fn schedule(zone: &str, open: &[(u8, u16, u16)]) -> Schedule {
        let hours = |&(weekdays, from, to): &(u8, u16, u16)| OpenHours { weekdays, from, to };
        Schedule { time_zone: TimeZoneName::new(zone).unwrap(), open: open.iter().map(hours).collect() }
    }

    #[test]
    fn a_schedule_opens_at_the_same_local_time_after_a_daylight_saving_change() {
        let monday_to_friday = 0b001_1111;
        let office = schedule("Europe/Berlin", &[(monday_to_friday, 8 * 60, 18 * 60)]);
        for (from, change) in [
            // Friday evening to Monday morning, over the night in which clocks are put forward.
            ("2026-03-27T17:30:00Z", "2026-03-30T06:00:00Z"),
            ("2026-03-27T06:59:59Z", "2026-03-27T07:00:00Z"),
            ("2026-03-27T07:00:00Z", "2026-03-27T17:00:00Z"),
            // The weekend in which clocks are put back.
            ("2026-10-23T16:00:00Z", "2026-10-26T07:00:00Z"),
        ] {
            assert_eq!(office.next_change(at(from)), Some(at(change)), "{from}");
        }
        assert_eq!(office.opens_in(at("2026-03-30T05:59:00Z")), Nanos::from_secs(60));
        assert!(office.opens_in(at("2026-03-30T06:00:00Z")).is_zero());
    }

    #[test]
    fn a_schedule_uses_local_time_when_daylight_saving_skips_or_repeats_an_hour() {
        // In 2026, Berlin skips the hour from 02:00 to 03:00 on 29 March, and repeats it on 25 October.
        let night = schedule("Europe/Berlin", &[(OpenHours::ALL_WEEKDAYS, 2 * 60, 3 * 60)]);
        assert_eq!(night.next_change(at("2026-03-28T12:00:00Z")), Some(at("2026-03-30T00:00:00Z")));
        assert_eq!(night.next_change(at("2026-10-24T12:00:00Z")), Some(at("2026-10-25T00:00:00Z")));
        assert_eq!(night.next_change(at("2026-10-25T00:00:00Z")), Some(at("2026-10-25T02:00:00Z")));
        // 02:30 occurs twice in this night, so the schedule closes and opens again.
        let half = schedule("Europe/Berlin", &[(OpenHours::ALL_WEEKDAYS, 2 * 60 + 30, 3 * 60)]);
        assert_eq!(half.next_change(at("2026-10-25T00:30:00Z")), Some(at("2026-10-25T01:00:00Z")));
        assert_eq!(half.next_change(at("2026-10-25T01:00:00Z")), Some(at("2026-10-25T01:30:00Z")));
        // A range that begins in the skipped hour opens at the clock change.
        let early = schedule("Europe/Berlin", &[(OpenHours::ALL_WEEKDAYS, 2 * 60 + 30, 4 * 60)]);
        assert_eq!(early.next_change(at("2026-03-28T12:00:00Z")), Some(at("2026-03-29T01:00:00Z")));
    }

    #[test]
    fn a_schedule_that_covers_the_whole_week_never_closes() {
        let all = OpenHours::ALL_WEEKDAYS;
        for (open, covered) in [
            (&[(all, 0, 1440)][..], true),
            (&[(all, 600, 600)][..], true),
            (&[(all, 0, 720), (all, 700, 1440)][..], true),
            (&[(all, 0, 720), (all, 721, 1440)][..], false),
            (&[(0b011_1111, 0, 1440)][..], false),
            (&[(all, 1, 1440)][..], false),
        ] {
            let schedule = schedule("UTC", open);
            assert_eq!(schedule.never_closes(), covered, "{open:?}");
            assert_eq!(schedule.next_change(at("2026-03-03T03:03:00Z")).is_none(), covered, "{open:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn the_next_opening_or_closing_time_of_a_schedule_matches_a_brute_force_search(
            open in prop::collection::vec((1u8..=0x7f, OpenHours::FROM, OpenHours::TO), 1..4),
            zone in prop::sample::select(vec!["UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe"]),
            minutes in 0i64..366 * 1440,
        ) {
            let schedule = schedule(zone, &open);
            let minute = |minutes: i64| WallTime(at("2026-01-01T00:00:00Z").0 + minutes * 60_000_000_000);
            let is_open_now = schedule.is_open(minute(minutes));
            // Zone offsets and opening hours are whole minutes, so every change falls on a whole minute.
            let searched_minutes = 10 * 1440;
            let mut later_times = (1..searched_minutes).map(|later| minute(minutes + later));
            let found = later_times.find(|later| schedule.is_open(*later) != is_open_now);
            let computed = schedule.next_change(minute(minutes));
            let is_beyond_search = found.is_none() && computed > Some(minute(minutes + searched_minutes - 1));
            prop_assert!(found == computed || is_beyond_search || schedule.never_closes());
        }
    }
}
