//! Reads from a resource's definition how large each limit is, and how much of it a consumer may use.
//! Forecasts build on this.
//!
//! For example, a limit of 1,000 calls a day for each API key gives 2,000 calls with two keys. A consumer
//! whose budget has a ceiling of 25% may use 500 of those calls.

use std::time::Duration;

use tollgate_client::v1::{Anchor, Budget, Limit, Scope, limit::Kind};
use tollgate_presentation::text::duration;
use tollgate_proxy::toolkit::Definition;
use tollgate_vendors::route::operation_matches;

/// The forecast counts the current usage of limits whose period is at least this long.
const LONG_PERIOD: Duration = Duration::from_secs(300);

/// The limit's period, if it is at least `LONG_PERIOD` and the limit is not counted by consumer or subject.
pub fn long_period(limit: &Limit) -> Option<Duration> {
    capacity(limit)
        .map(|(_, period)| period)
        .filter(|period| *period >= LONG_PERIOD && !is_per_consumer_or_subject(limit))
}

/// The amount that a limit can grant at once, and its period.
pub fn capacity(limit: &Limit) -> Option<(u64, Duration)> {
    let (amount, period) = match limit.kind.as_ref()? {
        Kind::FixedWindow(window) => (window.amount, window.period),
        Kind::SlidingWindow(window) => (window.amount, window.period),
        Kind::TokenBucket(bucket) => (bucket.capacity, bucket.refill_period),
        Kind::LeakyBucket(_) | Kind::Concurrency(_) => return None,
    };
    Some((amount, duration::from_wire(period?)))
}

/// The amount and the period of a window. `None` for other kinds of limit.
pub fn window(limit: &Limit) -> Option<(u64, Duration)> {
    if matches!(limit.kind, Some(Kind::TokenBucket(_))) { None } else { capacity(limit) }
}

/// Whether the limit's windows begin at fixed times, and not with a call.
pub fn follows_the_clock(limit: &Limit) -> bool {
    matches!(&limit.kind, Some(Kind::FixedWindow(window)) if window.anchor() != Anchor::FirstRequest)
}

/// Whether each consumer or subject has its own counter.
pub fn is_per_consumer_or_subject(limit: &Limit) -> bool {
    matches!(limit.scope(), Scope::Consumer | Scope::Subject)
}

/// How many times the limit is available: once for each API key if it is counted by key, and otherwise once.
pub fn counter_count(definition: &Definition, limit: &Limit) -> u64 {
    if limit.scope() == Scope::Key { definition.0.keys.len().max(1) as u64 } else { 1 }
}

/// The budget that names the consumer, or else the budget for all consumers that no budget names.
pub fn budget_of<'d>(definition: &'d Definition, consumer: &str) -> Option<&'d Budget> {
    let budgets = &definition.0.budgets;
    let named = budgets
        .iter()
        .find(|budget| budget.consumers.iter().any(|pattern| operation_matches(pattern, consumer)));
    named.or_else(|| budgets.iter().find(|budget| budget.unbudgeted))
}

/// The share of a limit that the budgets leave to a consumer: at most its own budget's ceiling, and none of
/// the others' reserves.
pub fn usable_percent(definition: &Definition, limit: &Limit, consumer: &str) -> u64 {
    let own = budget_of(definition, consumer);
    let mut ceiling = 100;
    let mut reserved = 0;
    for budget in &definition.0.budgets {
        for share in budget.shares.iter().filter(|share| share.limit == limit.name) {
            if own.is_some_and(|own| own.name == budget.name) {
                ceiling = share.ceiling_percent.unwrap_or(100);
            } else {
                reserved += share.reserve_percent;
            }
        }
    }
    ceiling.min(100_u32.saturating_sub(reserved)).into()
}
