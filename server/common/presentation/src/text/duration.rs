//! Formats durations for display.

use std::time::Duration;

pub use tollgate_definitions::duration::parse;

const SECOND_MS: u128 = 1_000;
const MINUTE_MS: u128 = 60 * SECOND_MS;
const HOUR_MS: u128 = 60 * MINUTE_MS;
const TWO_DAYS_MS: u128 = 48 * HOUR_MS;

/// Formats a duration with two or three significant digits: `0s`, `350ms`, `12.3s`, `2h 5m`. It is rounded
/// up, so that a caller who waits for this time does not retry too early.
pub fn human(duration: Duration) -> String {
    let millis = duration.as_nanos().div_ceil(1_000_000);
    match millis {
        0 => "0s".to_owned(),
        1..SECOND_MS => format!("{millis}ms"),
        SECOND_MS..MINUTE_MS => {
            let tenths = millis.div_ceil(100);
            match tenths % 10 {
                0 => format!("{}s", tenths / 10),
                tenth => format!("{}.{tenth}s", tenths / 10),
            }
        }
        MINUTE_MS..HOUR_MS => in_two_units(millis.div_ceil(SECOND_MS), 60, "m", "s"),
        HOUR_MS..TWO_DAYS_MS => in_two_units(millis.div_ceil(MINUTE_MS), 60, "h", "m"),
        _ => in_two_units(millis.div_ceil(HOUR_MS), 24, "d", "h"),
    }
}

/// Formats a protobuf duration, or a dash if it is absent.
pub fn wire(duration: Option<prost_types::Duration>) -> String {
    duration.map_or_else(|| "-".to_owned(), |duration| human(from_wire(duration)))
}

/// Converts a protobuf duration. A negative duration, which no server sends, becomes 0.
pub fn from_wire(duration: prost_types::Duration) -> Duration {
    Duration::try_from(duration).unwrap_or_default()
}

/// Formats a count of `small_unit` in two units, such as 125 seconds as `2m 5s`.
fn in_two_units(count: u128, small_per_large: u128, large_unit: &str, small_unit: &str) -> String {
    match count % small_per_large {
        0 => format!("{}{large_unit}", count / small_per_large),
        left => format!("{}{large_unit} {left}{small_unit}", count / small_per_large),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_formatted_in_at_most_two_units_and_rounded_up() {
        for (nanos, expected) in [
            (0, "0s"),
            (1, "1ms"),
            (350_000_000, "350ms"),
            (999_000_001, "1s"),
            (12_300_000_000, "12.3s"),
            (59_950_000_000, "60s"),
            (60_000_000_000, "1m"),
            (125_000_000_000, "2m 5s"),
            (7_500_000_000_000, "2h 5m"),
            (172_800_000_000_000, "2d"),
            (180_000_000_000_000, "2d 2h"),
        ] {
            assert_eq!(human(Duration::from_nanos(nanos)), expected);
        }
    }
}
