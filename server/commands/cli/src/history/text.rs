//! The history as tables.
//!
//! The period is divided into steps of equal length, and each series, such as `calls`, has one value for each
//! step.

use std::{cmp::Reverse, ops::Range};

use jiff::{Timestamp, tz::TimeZone};
use tollgate_client::v1::{GetHistoryResponse, ResourceHistory};

use super::super::{
    duration,
    table::{table, thousands},
};
use super::days::days;

/// The maximum number of rows in a resource's timeline, and of characters in a sparkline. Both are small
/// enough to read at a glance.
const ROWS: usize = 12;
const SPARKLINE_CELLS: usize = 24;

/// The columns that the overview and the timeline have in common.
const HEADINGS: [&str; 8] = [
    "CALLS",
    "THROTTLED",
    "CLIENT ERRORS",
    "SERVER ERRORS",
    "TIMEOUTS",
    "PEAK QUEUE",
    "UNANSWERED",
    "EXPIRED LEASES",
];

const ONLY_UNDER_OTHERS: &str = "This resource is not among the busiest, so any calls of this period are counted under (others). \
    `tollgate history` shows that sum.";
const EARLIER_UNDER_OTHERS: &str =
    "Any calls from before this resource was among the busiest are counted under (others).";

const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// How a resource's timeline is divided into rows.
#[derive(Clone, Copy)]
pub enum Rows {
    /// Each row has the same number of steps.
    Equal,
    /// Each row is a local day.
    Days,
}

/// Formats an overview of all resources or, if `name` selects one resource, its timeline and its consumers.
/// The last line states the span that the figures cover.
pub fn text(name: &str, history: &GetHistoryResponse, rows: Rows, zone: &TimeZone) -> String {
    let [begins_at, ends_at] = [history.begins_at, history.ends_at]
        .map(|time| time.map_or("-".to_owned(), |time| local_time(time.seconds, zone)));
    let step = duration::wire(history.step);
    format!(
        "{}\n\nThis covers {begins_at} to {ends_at}, in steps of {step}.",
        tables(name, history, rows, zone)
    )
}

fn tables(name: &str, history: &GetHistoryResponse, rows: Rows, zone: &TimeZone) -> String {
    match history.resources.as_slice() {
        [] if history.is_counted_under_others => ONLY_UNDER_OTHERS.to_owned(),
        [] if history.others.is_none() => "no calls in this period".to_owned(),
        [resource] if !name.is_empty() => {
            let timeline = match rows {
                Rows::Days => by_day(resource, history, zone),
                Rows::Equal => over_time(resource, history, zone),
            };
            let tables = format!("{timeline}\n\n{}", consumers(resource, history.steps as usize));
            if history.is_counted_under_others {
                format!("{tables}\n\n{EARLIER_UNDER_OTHERS}")
            } else {
                tables
            }
        }
        resources => overview(resources.iter().chain(&history.others), history.steps as usize),
    }
}

/// A table with one row for each resource, sorted by calls in descending order.
fn overview<'a>(resources: impl Iterator<Item = &'a ResourceHistory>, steps: usize) -> String {
    let mut resources: Vec<_> = resources.collect();
    // The row that sums the remaining resources has no name, and comes last.
    resources.sort_by_key(|resource| (resource.name.is_empty(), Reverse(resource.calls.iter().sum::<u64>())));
    let mut rows = Vec::new();
    for resource in resources {
        let name = if resource.name.is_empty() { "(others)" } else { &resource.name };
        let [calls, throttled, client, server, timeouts, waiting, unanswered, expired] =
            figures(resource, 0..steps);
        rows.push([
            name.to_owned(),
            calls,
            sparkline(&resource.calls),
            throttled,
            client,
            server,
            timeouts,
            waiting,
            unanswered,
            expired,
        ]);
    }
    let [calls, throttled, client, server, timeouts, waiting, unanswered, expired] = HEADINGS;
    table(
        ["RESOURCE", calls, "OVER TIME", throttled, client, server, timeouts, waiting, unanswered, expired],
        &rows,
    )
}

fn over_time(resource: &ResourceHistory, history: &GetHistoryResponse, zone: &TimeZone) -> String {
    let steps = history.steps as usize;
    let step = history.step.unwrap_or_default().seconds;
    let begins_at = history.begins_at.unwrap_or_default().seconds;
    let steps_per_row = steps.div_ceil(ROWS).max(1);

    let mut rows = Vec::new();
    for first_step in (0..steps).step_by(steps_per_row) {
        let from = local_time(begins_at + step * first_step as i64, zone);
        let [calls, throttled, client, server, timeouts, waiting, unanswered, expired] =
            figures(resource, first_step..(first_step + steps_per_row).min(steps));
        rows.push([from, calls, throttled, client, server, timeouts, waiting, unanswered, expired]);
    }
    let [calls, throttled, client, server, timeouts, waiting, unanswered, expired] = HEADINGS;
    table(["FROM", calls, throttled, client, server, timeouts, waiting, unanswered, expired], &rows)
}

/// RFC 3339 with the zone's offset, which `--from` and `--to` accept.
fn local_time(unix_seconds: i64, zone: &TimeZone) -> String {
    let time = Timestamp::from_second(unix_seconds).unwrap_or_default();
    time.display_with_offset(zone.to_offset(time)).to_string()
}

fn by_day(resource: &ResourceHistory, history: &GetHistoryResponse, zone: &TimeZone) -> String {
    let mut rows = Vec::new();
    for (date, steps) in days(history, zone) {
        let used_by = costs_by_consumer(resource, &steps).into_iter().filter(|(_, costs)| sum(costs) > 0);
        let used_by: Vec<_> =
            used_by.map(|(name, costs)| format!("{name} {}", thousands(sum(costs)))).collect();
        let [calls, throttled, client, server, timeouts, waiting, unanswered, expired] =
            figures(resource, steps);
        rows.push([
            date.strftime("%a %F").to_string(),
            calls,
            throttled,
            client,
            server,
            timeouts,
            waiting,
            unanswered,
            expired,
            used_by.join("; "),
        ]);
    }
    let [calls, throttled, client, server, timeouts, waiting, unanswered, expired] = HEADINGS;
    format!(
        "{}\nDays are in {}, and approximate. The first day and today are incomplete.",
        table(
            ["DAY", calls, throttled, client, server, timeouts, waiting, unanswered, expired, "USED BY"],
            &rows
        ),
        zone.iana_name().unwrap_or("local time"),
    )
}

fn consumers(resource: &ResourceHistory, steps: usize) -> String {
    let costs = costs_by_consumer(resource, &(0..steps));
    let rows: Vec<_> = costs
        .iter()
        .map(|(name, costs)| [name.to_string(), thousands(sum(costs)), sparkline(costs)])
        .collect();
    table(["CONSUMER", "USED", "OVER TIME"], &rows)
}

/// The costs of each consumer in a range of time steps, highest usage first.
fn costs_by_consumer<'r>(resource: &'r ResourceHistory, steps: &Range<usize>) -> Vec<(&'r str, &'r [u64])> {
    let mut costs = Vec::new();
    for usage in &resource.consumers {
        let name = if usage.consumer.is_empty() { "(none)" } else { &usage.consumer };
        costs.push((name, within(&usage.cost, steps)));
    }
    costs.sort_by_key(|(_, costs)| Reverse(sum(costs)));
    if !resource.other_consumers.is_empty() {
        costs.push(("(others)", within(&resource.other_consumers, steps)));
    }
    costs
}

/// The cells under [`HEADINGS`] for a range of time steps.
fn figures(resource: &ResourceHistory, steps: Range<usize>) -> [String; 8] {
    let kinds = [
        &resource.calls,
        &resource.throttled,
        &resource.client_errors,
        &resource.server_errors,
        &resource.timeouts,
        &resource.unanswered,
        &resource.expired_leases,
    ];
    let [calls, throttled, client_errors, server_errors, timeouts, unanswered, expired] =
        kinds.map(|values| thousands(sum(within(values, &steps))));
    let waiting = within(&resource.waiting, &steps).iter().copied().max().unwrap_or_default();
    [calls, throttled, client_errors, server_errors, timeouts, thousands(waiting), unanswered, expired]
}

/// Returns the values in a range of time steps. A series that is all zeros arrives as an empty list, and
/// gives an empty slice.
fn within<'v>(values: &'v [u64], steps: &Range<usize>) -> &'v [u64] {
    values.get(steps.clone()).unwrap_or_default()
}

fn sum(values: &[u64]) -> u64 {
    values.iter().sum()
}

/// Draws the values as a sparkline, scaled to its highest bar.
fn sparkline(values: &[u64]) -> String {
    let cells: Vec<_> = values.chunks(values.len().div_ceil(SPARKLINE_CELLS).max(1)).map(sum).collect();
    let most = cells.iter().copied().max().unwrap_or_default().max(1);
    let tallest_bar = BARS.len() as u64 - 1;
    // Round up, so that only zero is blank.
    cells.into_iter().map(|value| BARS[(value * tallest_bar).div_ceil(most) as usize]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resource_that_is_counted_under_others_says_so() {
        let mut history =
            GetHistoryResponse { steps: 1, is_counted_under_others: true, ..Default::default() };
        assert_eq!(tables("crm", &history, Rows::Equal, &TimeZone::UTC), ONLY_UNDER_OTHERS);
        history.resources.push(ResourceHistory { name: "crm".into(), calls: vec![1], ..Default::default() });
        assert!(tables("crm", &history, Rows::Equal, &TimeZone::UTC).ends_with(EARLIER_UNDER_OTHERS));
    }

    #[test]
    fn a_sparkline_is_scaled_to_its_maximum_and_keeps_small_values_visible() {
        assert_eq!(sparkline(&[0, 1, 50, 100]), " ▁▄█");
        assert_eq!(sparkline(&[]), "");
        assert_eq!(sparkline(&[3; 120]), "█".repeat(24));
    }
}
