//! The operations that a limit applies to, and their costs.

pub(crate) mod known;

use crate::model::{Acquire, Label, Resource, glob::matches};

/// Whether any of the patterns matches the operation. An empty list matches every operation.
pub(crate) fn applies(patterns: &[Label], operation: &Label) -> bool {
    patterns.is_empty() || patterns.iter().any(|pattern| matches(pattern.as_str(), operation.as_str()))
}

/// The request's cost for limits without a dimension: its stated cost, or else the cost that the
/// resource defines for its operation.
pub(crate) fn cost(resource: &Resource, acquire: &Acquire) -> u64 {
    // A cost of 0 means that the request states none.
    if acquire.cost > 0 { acquire.cost } else { cost_of(resource, &acquire.operation) }
}

/// The cost that the resource defines for the operation, or 1 by default.
pub(crate) fn cost_of(resource: &Resource, operation: &Label) -> u64 {
    let mut rules = resource.operation_costs.iter();
    rules.find(|rule| matches(rule.operation.as_str(), operation.as_str())).map_or(1, |rule| rule.cost)
}
