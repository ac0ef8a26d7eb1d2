//! Merges the waiting requests of many consumers, because each step of the simulation looks at every group of
//! calls.
//!
//! The consumers of each budget become one consumer. Their limits per consumer are ignored, because a request
//! that waits for such a limit delays no other consumer.

use std::collections::BTreeMap;

use crate::{
    limits::budget_of,
    model::{Label, QueuedAhead, Resource},
};

/// Up to this many waiting consumers are simulated one by one.
const SEPARATE_MAX: usize = 100;

/// If too many consumers wait, takes all but `planner` out of `ahead`. Returns the requests of each budget,
/// under the name of one of its consumers.
pub(super) fn take_crowd(
    ahead: &mut Vec<&QueuedAhead>,
    definition: &Resource,
    planner: &Label,
) -> Option<Vec<QueuedAhead>> {
    if ahead.len() <= SEPARATE_MAX {
        return None;
    }
    let mut by_budget = BTreeMap::new();
    for queued in ahead.extract_if(.., |queued| queued.consumer != *planner) {
        let budget = budget_of(definition, &queued.consumer).map(|budget| &budget.name);
        let merged = by_budget.entry(budget).or_insert_with(|| QueuedAhead { requests: 0, ..queued.clone() });
        merged.requests += queued.requests;
    }
    Some(by_budget.into_values().collect())
}
