//! Parses the budgets in golden scripts.

use tollgate_limiter::{Budget, BudgetName, BudgetShare, LimitName, OpenHours, Schedule, TimeZoneName};

use super::{Fields, Parsed, label, required};

/// Parses a budget's name and settings, such as `crm consumers=crm/*,sync shares=daily:20..60
/// open=08:00-18:00`. The bare word `unbudgeted` makes it the budget of all consumers that no other budget
/// names.
pub fn budget(text: &str) -> Parsed<Budget> {
    let mut words = text.split(' ').filter(|word| !word.is_empty());
    let name = BudgetName::new(required(words.next(), "the budget's name")?)?;
    let mut fields = Fields::from_words(words);
    let consumers = fields.list("consumers", label)?;
    let shares = fields.list("shares", share)?;
    let zone = fields.0.remove("zone").unwrap_or("UTC");
    let schedule = Schedule { time_zone: TimeZoneName::new(zone)?, open: fields.list("open", open_hours)? };
    let budget = Budget {
        name,
        consumers,
        unbudgeted: fields.flag("unbudgeted"),
        weight: fields.optional("weight", |weight| Ok(weight.parse()?))?.unwrap_or(1),
        shares,
        schedule: (!schedule.open.is_empty()).then_some(schedule),
    };
    fields.reject_unknown("a budget")?;
    Ok(budget)
}

/// Parses a share such as `daily:20..60`: the budget is guaranteed 20% of the limit `daily`, and may use at
/// most 60%.
fn share(text: &str) -> Parsed<BudgetShare> {
    let (limit, percents) = text.split_once(':').ok_or("shares are limit:reserve..ceiling")?;
    let (reserve, ceiling) = percents.split_once("..").ok_or("shares are limit:reserve..ceiling")?;
    Ok(BudgetShare {
        limit: LimitName::new(limit)?,
        reserve_percent: reserve.parse()?,
        ceiling_percent: ceiling.parse()?,
    })
}

/// `08:00-18:00`, on all days, or `mon+fri@08:00-18:00`.
fn open_hours(text: &str) -> Parsed<OpenHours> {
    const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
    let (days, hours) = text.split_once('@').unwrap_or(("mon+tue+wed+thu+fri+sat+sun", text));
    // One bit for each day, with Monday as the lowest.
    let mut weekdays = 0;
    for day in days.split('+') {
        let index = DAYS.iter().position(|known| *known == day).ok_or(format!("unknown day {day}"))?;
        weekdays |= 1 << index;
    }
    let (from, to) = hours.split_once('-').ok_or("hours are from-to")?;
    Ok(OpenHours { weekdays, from: minute_of_day(from)?, to: minute_of_day(to)? })
}

fn minute_of_day(text: &str) -> Parsed<u16> {
    let (hour, minute) = text.split_once(':').ok_or("times are hour:minute")?;
    Ok(hour.parse::<u16>()? * 60 + minute.parse::<u16>()?)
}
