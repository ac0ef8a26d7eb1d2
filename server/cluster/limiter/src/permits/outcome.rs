//! Passes the outcome of a call to each topic that learns from it. Releases and reports both end here.

use super::{open_calls::OpenCalls, store::PermitTable};
use crate::{
    apply::Events,
    call::ReportedCall,
    model::{Retries, Stamp},
    resource::ResourceState,
};

/// Returns whether the client may retry the call.
pub(super) fn apply(
    state: &mut ResourceState,
    table: &PermitTable,
    call: &ReportedCall,
    events: &mut Events,
    now: Stamp,
) -> Retries {
    state.limits.note_outcome(call, now);
    let open_calls = OpenCalls { of_resource: &state.permits, table };
    let verdict = state.health.on_outcome(&mut state.limits, open_calls, call, events, now);
    // The slot of an unanswered call is freed after an estimated time. A refusal may mean that this estimate is
    // too short.
    if verdict.is_new_refusal && call.stored_permit.is_some_and(|permit| !permit.slots.is_empty()) {
        state.permits.durations.record_refusal(now.cluster);
    }
    verdict.retries
}
