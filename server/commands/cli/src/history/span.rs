//! Reads the times of `--from` and `--to` as people type them, and finds the moments that they mean.

use std::str::FromStr;

use jiff::{
    Timestamp,
    civil::{Date, Time},
    fmt::temporal::DateTimeParser,
    tz::TimeZone,
};

const FORMS: &str = "expected a time such as 02:00, \"2027-01-05 02:00\" or 2027-01-05T02:00+01:00";

/// A reading of a clock, with the date and the offset if they were stated.
#[derive(Clone, Debug)]
pub struct TypedTime {
    date: Option<Date>,
    time: Time,
    zone: Option<TimeZone>,
}

/// The moments at which a span begins and ends. `local` is the zone of times without an offset.
pub fn resolve(
    from: Option<&TypedTime>,
    to: Option<&TypedTime>,
    now: Timestamp,
    local: &TimeZone,
) -> (Option<Timestamp>, Option<Timestamp>) {
    let start = from.and_then(|from| match from.date {
        // If the clock showed the time twice on that date, choose the wider span.
        Some(date) => from.moments_on(date, local).first().copied().or_else(|| from.skipped_on(date, local)),
        None => from.last_until(now, local),
    });
    let end = to.and_then(|to| match (to.date, start) {
        (Some(date), _) => to.moments_on(date, local).last().copied().or_else(|| to.skipped_on(date, local)),
        (None, Some(start)) => to.moments_around(start, local).into_iter().find(|moment| *moment > start),
        (None, None) => to.last_until(now, local),
    });
    (start, end)
}

impl TypedTime {
    fn last_until(&self, now: Timestamp, local: &TimeZone) -> Option<Timestamp> {
        self.moments_around(now, local).into_iter().rfind(|moment| *moment <= now)
    }

    /// When the clock shows this time within two days of `middle`, in order. One day would not do, because
    /// the start of summer time skips an hour.
    fn moments_around(&self, middle: Timestamp, local: &TimeZone) -> Vec<Timestamp> {
        let today = self.zone(local).to_datetime(middle).date();
        let dates = (-2..=2).filter_map(|days| today.checked_add(jiff::Span::new().days(days)).ok());
        dates.flat_map(|date| self.moments_on(date, local)).collect()
    }

    /// When the clock shows this time on a date, in order. At a change of summer time, that is never or
    /// twice.
    fn moments_on(&self, date: Date, local: &TimeZone) -> Vec<Timestamp> {
        let zone = self.zone(local);
        let shown = date.to_datetime(self.time);
        let ambiguous = zone.to_ambiguous_timestamp(shown);
        let candidates = [ambiguous.earlier(), ambiguous.later()].into_iter().flatten();
        candidates.filter(|moment| zone.to_datetime(*moment) == shown).collect()
    }

    /// When the clock would have shown this time, if summer time had not begun on that date.
    fn skipped_on(&self, date: Date, local: &TimeZone) -> Option<Timestamp> {
        self.zone(local).to_timestamp(date.to_datetime(self.time)).ok()
    }

    fn zone<'a>(&'a self, local: &'a TimeZone) -> &'a TimeZone {
        self.zone.as_ref().unwrap_or(local)
    }
}

impl FromStr for TypedTime {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<TypedTime, &'static str> {
        parse(&text.trim().to_uppercase()).ok_or(FORMS)
    }
}

/// Parses `DATE`, `TIME` or `DATE TIME`. An offset may follow a time.
fn parse(text: &str) -> Option<TypedTime> {
    let (first_word, rest) = text.split_once([' ', 'T']).unwrap_or((text, ""));
    let date = Date::strptime("%Y-%m-%d", first_word).ok();
    // No history has a date in another millennium, and the last years that a date can have overflow.
    if date.is_some_and(|date| !(2000..3000).contains(&date.year())) {
        return None;
    }
    let clock = if date.is_some() { rest.trim() } else { text };
    if date.is_some() && clock.is_empty() {
        return Some(TypedTime { date, time: Time::midnight(), zone: None });
    }

    let (time, offset) = clock.split_at(clock.find(['+', '-', 'Z', 'U']).unwrap_or(clock.len()));
    let time = ["%H:%M", "%H:%M:%S%.f"].iter().find_map(|form| Time::strptime(form, time.trim()).ok())?;
    let zone = match offset {
        "" => None,
        "Z" | "UTC" => Some(TimeZone::UTC),
        offset => Some(DateTimeParser::new().parse_time_zone(offset).ok()?),
    };
    Some(TypedTime { date, time, zone })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The span in UTC, for a clock in Berlin. An empty text is an absent option.
    fn span(from: &str, to: &str, now: &str) -> [String; 2] {
        let typed = |text: &str| (!text.is_empty()).then(|| text.parse::<TypedTime>().unwrap());
        let berlin = TimeZone::get("Europe/Berlin").unwrap();
        let (start, end) = resolve(typed(from).as_ref(), typed(to).as_ref(), now.parse().unwrap(), &berlin);
        [start, end].map(|moment| moment.map(|at| at.strftime("%d %T").to_string()).unwrap_or_default())
    }

    #[test]
    fn a_bare_start_is_the_last_such_time_and_a_bare_end_the_next() {
        let now = "2027-01-08T09:00+01:00";
        assert_eq!(span("02:00", "03:00", now), ["08 01:00:00", "08 02:00:00"]);
        assert_eq!(span("23:00", "2:00", now), ["07 22:00:00", "08 01:00:00"]);
        assert_eq!(span("10:00", "10:00", now), ["07 09:00:00", "08 09:00:00"]);
        assert_eq!(span("09:00", "", now), ["08 08:00:00", ""]);
        assert_eq!(span("", "10:00", now), ["", "07 09:00:00"]);
        assert_eq!(span("2027-01-05 22:00", "02:00", now), ["05 21:00:00", "06 01:00:00"]);
    }

    #[test]
    fn a_time_is_local_unless_it_has_an_offset() {
        for (typed, expected) in [
            ("2027-01-05", "04 23:00:00"),
            ("2027-01-05 02:00", "05 01:00:00"),
            ("2027-01-05T02:00:30", "05 01:00:30"),
            ("2027-01-05t02:00:30.250z", "05 02:00:30"),
            ("2027-01-05T02:00+05:30", "04 20:30:00"),
            ("2027-01-05 02:00:00 -0800", "05 10:00:00"),
            ("02:00 UTC", "08 02:00:00"),
            ("23:30-05:00", "08 04:30:00"),
        ] {
            assert_eq!(span(typed, "", "2027-01-08T09:00+01:00")[0], expected, "{typed}");
        }
    }

    #[test]
    fn a_change_of_summer_time_skips_or_repeats_a_time() {
        let spring = "2027-03-28T09:00+02:00";
        assert_eq!(span("02:30", "", spring)[0], "27 01:30:00");
        assert_eq!(span("2027-03-28 02:30", "", spring)[0], "28 01:30:00");

        let autumn = "2027-10-31T09:00+01:00";
        assert_eq!(span("02:30", "", autumn)[0], "31 01:30:00");
        assert_eq!(span("01:00", "02:30", autumn), ["30 23:00:00", "31 00:30:00"]);
        assert_eq!(span("2027-10-31 02:10", "2027-10-31 02:30", autumn), ["31 00:10:00", "31 01:30:00"]);
    }

    #[test]
    fn other_texts_are_refused() {
        for typed in
            ["", "2", "25:00", "2:00 pm", "yesterday", "2027-02-30", "9999-12-31", "02:00+1x", "5/1 2:00"]
        {
            assert!(typed.parse::<TypedTime>().is_err(), "{typed}");
        }
    }
}
