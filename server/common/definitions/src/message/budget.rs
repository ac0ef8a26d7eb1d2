//! Converts budgets and queue settings from and to messages. A budget gives some consumers a share of a
//! resource's limits.
//!
//! `wire` is a protobuf message. A reading function records each invalid field in `fields`, and may then
//! return `None`. Names pass through `visible`, which removes invisible characters.

use tollgate_model::{
    Budget, BudgetName, BudgetShare, Label, LimitName, OpenHours, Queueing, Schedule, TimeZoneName,
};
use tollgate_proto::v1;

use super::fields::{Fields, or_default, read_each};
use crate::text::visible;

pub(super) const WEEKDAYS: &str = "WEEKDAY_MONDAY to WEEKDAY_SUNDAY";
const END_OF_DAY: &str = "24:00";
const MINUTES_PER_DAY: u16 = 24 * 60;
const WEIGHT_DEFAULT: u32 = 1;
const CEILING_PERCENT_DEFAULT: u32 = 100;

/// Reads a budget. If `unbudgeted` is set, it covers all consumers that match no other budget.
pub fn budget(fields: &mut Fields, path: &str, wire: v1::Budget) -> Option<Budget> {
    let path_of = |field: &str| format!("{path}.{field}");
    let name = fields.name(&path_of("name"), BudgetName::new(&visible(&wire.name)));
    let consumers = read_each(wire.consumers, |index, pattern| {
        fields.name(&path_of(&format!("consumers[{index}]")), Label::new(&visible(&pattern)))
    });

    let shares =
        read_each(wire.shares, |index, wire| share(fields, &path_of(&format!("shares[{index}]")), wire));
    let schedule = wire.schedule.map(|wire| schedule(fields, &path_of("schedule"), wire));
    Some(Budget {
        name: name?,
        consumers: consumers?,
        unbudgeted: wire.unbudgeted,
        weight: or_default(wire.weight, WEIGHT_DEFAULT),
        shares: shares?,
        // The schedule is optional, but an invalid one makes the budget invalid.
        schedule: match schedule {
            Some(schedule) => Some(schedule?),
            None => None,
        },
    })
}

fn share(fields: &mut Fields, path: &str, wire: v1::BudgetShare) -> Option<BudgetShare> {
    Some(BudgetShare {
        limit: fields.name(&format!("{path}.limit"), LimitName::new(&visible(&wire.limit)))?,
        reserve_percent: wire.reserve_percent,
        ceiling_percent: wire.ceiling_percent.unwrap_or(CEILING_PERCENT_DEFAULT),
    })
}

fn schedule(fields: &mut Fields, path: &str, wire: v1::Schedule) -> Option<Schedule> {
    let zone = if wire.time_zone.is_empty() { "UTC" } else { &wire.time_zone };
    let time_zone = fields.name(&format!("{path}.time_zone"), TimeZoneName::new(&visible(zone)));
    let open =
        read_each(wire.open, |index, hours| open_hours(fields, &format!("{path}.open[{index}]"), &hours));
    Some(Schedule { time_zone: time_zone?, open: open? })
}

fn open_hours(fields: &mut Fields, path: &str, wire: &v1::OpenHours) -> Option<OpenHours> {
    let path_of = |field: &str| format!("{path}.{field}");
    let weekdays = weekday_mask(fields, path, &wire.weekdays)?;

    let from = if wire.from.is_empty() { "00:00" } else { &wire.from };
    let to = if wire.to.is_empty() { END_OF_DAY } else { &wire.to };
    let from = time_of_day(fields, &path_of("from"), from);
    // As an end, 00:00 means the end of the day.
    let to = time_of_day(fields, &path_of("to"), to).map(|to| if to == 0 { MINUTES_PER_DAY } else { to });
    Some(OpenHours { weekdays, from: from?, to: to? })
}

/// Reads a list of weekdays as a bit mask. An empty list means every day.
fn weekday_mask(fields: &mut Fields, path: &str, numbers: &[i32]) -> Option<u8> {
    let mut weekdays = if numbers.is_empty() { OpenHours::ALL_WEEKDAYS } else { 0 };
    for (index, &number) in numbers.iter().enumerate() {
        let field = format!("{path}.weekdays[{index}]");
        match fields.variant(&field, number, WEEKDAYS)? {
            v1::Weekday::Unspecified => fields.reject(field, format_args!("must be {WEEKDAYS}")),
            // Set the day's bit. Monday is 1 in the message, and bit 0 in the mask.
            weekday => weekdays |= 1u8 << (weekday as i32 - 1),
        }
    }
    Some(weekdays)
}

/// Reads a time such as `18:30` as minutes since midnight.
fn time_of_day(fields: &mut Fields, field: &str, text: &str) -> Option<u16> {
    let parsed = parse_time(text);
    if parsed.is_none() {
        fields
            .reject(field, format_args!("must be a time of day such as 18:30, 00:00 to 24:00, not `{text}`"));
    }
    parsed
}

fn parse_time(text: &str) -> Option<u16> {
    let (hour, minute) = text.split_once(':')?;
    let hour = parse_two_digits(hour)?;
    let minute = parse_two_digits(minute)?;
    let minutes = hour * 60 + minute;
    if minute < 60 && minutes <= MINUTES_PER_DAY { Some(minutes) } else { None }
}

fn parse_two_digits(text: &str) -> Option<u16> {
    if text.len() != 2 || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

/// Reads how requests wait, with the defaults that `resource.proto` states.
pub fn queueing(fields: &mut Fields, wire: &v1::Resource) -> Queueing {
    let default = Queueing::default();
    let max_waiters = or_default(wire.max_waiters, default.max_waiters);
    let max_waiters_per_consumer = match wire.max_waiters_per_consumer {
        0 => waiters_per_consumer(max_waiters),
        given => given,
    };
    let ageing = fields.span_or("ageing", wire.ageing, default.ageing);
    Queueing { max_waiters, max_waiters_per_consumer, ageing }
}

/// The default of `max_waiters_per_consumer`: half of `max_waiters`, rounded up.
pub fn waiters_per_consumer(max_waiters: u32) -> u32 {
    max_waiters.div_ceil(2)
}

/// A budget as a message, with its defaults spelt out.
pub fn budget_to_wire(budget: Budget) -> v1::Budget {
    v1::Budget {
        name: budget.name.to_string(),
        consumers: budget.consumers.iter().map(ToString::to_string).collect(),
        unbudgeted: budget.unbudgeted,
        weight: budget.weight,
        shares: budget.shares.into_iter().map(share_to_wire).collect(),
        schedule: budget.schedule.map(|schedule| v1::Schedule {
            time_zone: schedule.time_zone.to_string(),
            open: schedule.open.iter().map(open_hours_to_wire).collect(),
        }),
    }
}

fn share_to_wire(share: BudgetShare) -> v1::BudgetShare {
    v1::BudgetShare {
        limit: share.limit.to_string(),
        reserve_percent: share.reserve_percent,
        ceiling_percent: Some(share.ceiling_percent),
    }
}

fn open_hours_to_wire(hours: &OpenHours) -> v1::OpenHours {
    // On the wire, an empty list means every day, and Monday is 1.
    let mut weekdays = Vec::new();
    if hours.weekdays != OpenHours::ALL_WEEKDAYS {
        for day in 0..7 {
            if hours.weekdays & (1 << day) != 0 {
                weekdays.push(day + 1);
            }
        }
    }
    let time = |minutes: u16| format!("{:02}:{:02}", minutes / 60, minutes % 60);
    v1::OpenHours { weekdays, from: time(hours.from), to: time(hours.to) }
}
