//! Detects limits that count nothing because clients omit the amount of a dimension, such as LLM tokens.
//! If neither the request, the release nor the vendor states how many tokens a call used, the limit looks
//! unused and never delays a call.

use super::Limits;
use crate::{
    model::{Dimension, LimitName, Release, ResourceName},
    permits::Permit,
};

/// The node logs a warning when this many calls in a row have counted nothing on a limit.
const UNCOUNTED_CALLS_LOGGED: u64 = 3;

/// A limit that several calls in a row have passed without an amount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UncountedLimit {
    /// The limit's resource.
    pub resource: ResourceName,
    /// The limit's name.
    pub limit: LimitName,
    /// The dimension that the calls did not name.
    pub dimension: Dimension,
}

impl Limits {
    /// Records for each limit with a dimension whether a served call named an amount of it. Adds the limits that
    /// need a warning to `warnings`.
    pub(crate) fn count_calls_without_amounts(
        &mut self,
        permit: &Permit,
        release: &Release,
        warnings: &mut Vec<UncountedLimit>,
    ) {
        let Limits { effective: definition, states, .. } = self;
        for (limit, limit_state) in definition.limits.iter().zip(states) {
            let Some(dimension) = &limit.dimension else { continue };
            if !limit.counts(&permit.operation) {
                continue;
            }

            let is_counted = permit.amounts.contains_key(dimension)
                || release.amounts.contains_key(dimension)
                || release.answer.as_ref().is_some_and(|answer| answer.amounts.contains_key(dimension));
            limit_state.has_uncounted_grant &= !is_counted;
            limit_state.uncounted_calls =
                if is_counted { 0 } else { limit_state.uncounted_calls.saturating_add(1) };
            if limit_state.uncounted_calls == UNCOUNTED_CALLS_LOGGED {
                let resource = definition.name.clone();
                let limit = limit.name.clone();
                let dimension = dimension.clone();
                warnings.push(UncountedLimit { resource, limit, dimension });
            }
        }
    }
}
