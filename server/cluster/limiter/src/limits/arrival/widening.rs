//! Decides how much of a wider dispatch tolerance a new permit gets.
//!
//! The definition and its counters stay as they are. Each permit is debited with its own tolerance, so it
//! keeps that margin when the wider tolerance ends.

use crate::{
    counter::RateCounter,
    limits::{limit::Counters, request::Demand},
    model::{Label, LimitKind, LogVersion, Nanos, Stamp},
    resource::ResourceState,
};

/// The part of the controller's widening that all enforced limits of the request can allow for.
pub(crate) fn for_request(
    state: &ResourceState,
    consumer: &Label,
    demands: &[Demand],
    log_version: LogVersion,
    now: Stamp,
) -> Option<Nanos> {
    let mut by = state
        .widest_tolerance(Some(consumer), now.cluster)?
        .saturating_sub(state.effective.dispatch_tolerance);
    for demand in demands.iter().filter(|demand| !state.effective.limits[demand.limit].shadow) {
        let params = state.counter_params(demand.limit);
        match &state.limits[demand.limit].counters {
            Counters::Rate(_)
                if matches!(params.kind, LimitKind::TokenBucket(_))
                    && log_version >= LogVersion::BUCKETS_HOLD_TOKENS => {}
            Counters::Rate(counters) => {
                by = by.min(match counters.get(&demand.scope_value) {
                    Some(counter) => counter.widening_max(params, now),
                    None => RateCounter::fresh(params, now).widening_max(params, now),
                });
            }
            // With `counts_after`, other calls can begin to count while this call is on its way.
            Counters::Slots(counters) => {
                let slots = counters.get(&demand.scope_value).zip(params.kind.concurrency());
                if slots.is_some_and(|(slots, limit)| slots.available(limit, now.cluster + by) <= 0) {
                    return None;
                }
            }
        }
    }
    (!by.is_zero()).then_some(by)
}
