//! How limits reacted to the vendor's responses before log version 6. Its behaviour must not change.
//!
//! Those versions debit the use by programs outside Tollgate, but never refund it. `limits/vendor/probes.rs`
//! handles newer entries.

pub(crate) mod adapt_slots;
mod summed_use;
mod upgrade;
pub(super) mod usable_slots;

use super::{Counters, Limits, limit::counter_params_of};
use crate::model::{Label, LogVersion, PermitId, Stamp, percent_of};

/// Debits the trusted part of `undebited_use`, the use outside Tollgate that the response for permit `id` has
/// revealed.
pub(crate) fn debit(
    limits: &mut Limits,
    limit_index: usize,
    scope_value: &Label,
    id: PermitId,
    undebited_use: u64,
    log_version: LogVersion,
    now: Stamp,
) {
    let Limits { effective: definition, states, .. } = limits;
    let limit = &definition.limits[limit_index];
    let Some(refill_time) = limit.kind.full_refill_time() else { return };
    let limit_state = &mut states[limit_index];
    let Counters::Rate(counters) = &mut limit_state.counters else { return };
    let Some(counter) = counters.get_mut(scope_value) else { return };

    let trusted_max = percent_of(limit.kind.amount(), definition.feedback.trusted_percent);
    let second_figure_confirms =
        log_version >= LogVersion::REMAINING_QUOTA_COMPARED_AT_GRANT && trusted_max > 0;
    let by_others = limit_state.reported.add_summed_use(
        scope_value,
        (id, undebited_use),
        (trusted_max, refill_time),
        second_figure_confirms,
        now.cluster,
    );
    if by_others > 0 {
        counter.debit(counter_params_of(definition, limit), by_others, now);
    }
}
