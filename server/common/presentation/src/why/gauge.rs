//! Chooses the one counter that stands for a resource: in its gauge, and in the sentence beside the gauge.

use tollgate_proto::v1::{CounterFigures, FullestLimit, GetResourceUsageResponse};

use super::SOON;
use crate::text::duration::from_wire;

/// A limit counts as nearly used up from this percentage on, unless it refills completely within `SOON` (a
/// minute).
pub const NEAR_PERCENT: u64 = 80;

/// The fullest counter that is enforced and in use, of the limit `only` or of any limit. A nearly used-up
/// quota takes precedence.
pub fn fullest(usage: &GetResourceUsageResponse, only: Option<&str>) -> Option<FullestLimit> {
    let mut candidates = Vec::new();
    for figures in &usage.limits {
        let is_wanted = only.is_none_or(|name| name == figures.limit);
        if !is_wanted || is_shadow(usage, &figures.limit) {
            continue;
        }
        for counter in figures.counters.iter().filter(|counter| counter.used > 0) {
            candidates.push((figures, counter));
        }
    }
    let (figures, counter) = candidates
        .into_iter()
        .max_by_key(|(_, counter)| (is_nearly_used_up(counter), fraction_used(counter)))?;
    Some(FullestLimit {
        limit: figures.limit.clone(),
        scope_value: counter.scope_value.clone(),
        used: counter.used,
        amount: counter.amount,
        full_in: counter.full_in,
        near: is_nearly_used_up(counter),
    })
}

/// How much of a limit is in use. It can be above 100.
pub fn percent(fullest: &FullestLimit) -> u128 {
    u128::from(fullest.used) * 100 / u128::from(fullest.amount.max(1))
}

/// `used / amount` as a fixed-point number in which 2^64 stands for 1. Unlike a float, it can be a sort key.
fn fraction_used(counter: &CounterFigures) -> u128 {
    (u128::from(counter.used) << 64) / u128::from(counter.amount.max(1))
}

fn is_nearly_used_up(counter: &CounterFigures) -> bool {
    u128::from(counter.used) * 100 >= u128::from(counter.amount) * u128::from(NEAR_PERCENT)
        && counter.full_in.is_some_and(|full_in| from_wire(full_in) > SOON)
}

/// Whether the named limit only counts calls, and is not enforced.
pub(super) fn is_shadow(usage: &GetResourceUsageResponse, name: &str) -> bool {
    let Some(resource) = &usage.resource else { return false };
    resource.limits.iter().any(|limit| limit.shadow && limit.name == name)
}
