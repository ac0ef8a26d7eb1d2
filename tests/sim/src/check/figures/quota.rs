//! The facts about a sliding window's quota that both its lower bound and its upper bound rely on.

use tollgate_limiter::{ClusterTime, Nanos, PermitId, ResourceName, SlidingWindow};

use crate::check::{definitions::Definitions, log_steps::Step};

/// The amount that a grant uses of a window, and the time from which it counts.
pub(super) struct Debit {
    pub at: ClusterTime,
    pub weight: u64,
}

/// Returns the longest time that a call counts in the window: the period, the tolerance, and one sub-interval
/// for rounding.
pub(super) fn max_time_in_window(window: &SlidingWindow, tolerance: Nanos) -> Nanos {
    window.period + tolerance + Nanos(window.period.0.div_ceil(u64::from(window.resolution)))
}

/// Returns the permit and the vendor's remaining quota, if the step reports them.
pub(super) fn reported_remaining(step: &Step) -> Option<(PermitId, u64)> {
    let call = step.reported_call()?;
    Some((call.permit, call.answer?.limits.first()?.remaining?))
}

/// Whether a report that arrived this long after its grant is recent enough to be checked.
pub(super) fn is_prompt(since_grant: Nanos, period: Nanos) -> bool {
    since_grant.0 <= period.0 / 8
}

/// Applies a step to the definitions. If it redefines a resource, returns the name of the new definition.
pub(super) fn apply_redefinition<'a>(
    definitions: &mut Definitions<'a>,
    step: &Step<'a>,
) -> Option<&'a ResourceName> {
    let change = definitions.apply(step)?;
    change.redefines(change.name).map(|(_, new)| &new.name)
}
