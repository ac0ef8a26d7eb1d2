//! Passes the outcome of a call to each topic that learns from it, along with the calls that are still in
//! flight. Releases and reports both end here.

use super::{Permit, PermitTable, ResourcePermits};
use crate::{
    apply::Events,
    call::ReportedCall,
    model::{ClusterTime, Label, PermitId, Retries, Stamp},
    resource::ResourceState,
};

/// The maximum number of permits that are examined when counting the calls in flight. It bounds the work per
/// failure.
const OPEN_CALLS_MAX: usize = 512;

/// The permits of a resource that have not been released.
#[derive(Clone, Copy)]
pub(crate) struct OpenCalls<'a> {
    of_resource: &'a ResourcePermits,
    table: &'a PermitTable,
}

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
    // The slot of an unanswered call is freed after an estimated time. A refusal may mean that this estimate
    // is too short.
    if verdict.is_new_refusal && call.stored_permit.is_some_and(|permit| !permit.slots.is_empty()) {
        state.permits.durations.record_refusal(now.cluster);
    }
    verdict.retries
}

impl<'a> OpenCalls<'a> {
    pub(crate) fn permit(self, id: PermitId) -> Option<&'a Permit> {
        self.table.get(id)
    }

    /// Counts the calls in flight whose permits lie between `after` and `before`, and were granted at `since`
    /// or later. Only the calls with the API key `key` count, or all calls if `key` is empty.
    pub(crate) fn count(
        self,
        after: Option<&PermitId>,
        before: PermitId,
        key: &Label,
        since: ClusterTime,
    ) -> u64 {
        let leased =
            self.of_resource.leased.iter_after(after).map(|(id, ())| *id).take_while(|id| *id < before);
        let settleable =
            self.of_resource.settleable.iter_after(after).map(|(id, _)| *id).take_while(|id| *id < before);

        let mut count = 0;
        for id in leased.chain(settleable).take(OPEN_CALLS_MAX) {
            let Some(permit) = self.permit(id) else { continue };
            // An unanswered permit was released without a response, and is stored only because its slots are
            // still taken.
            let is_in_flight = !permit.reported && !permit.is_unanswered;
            let matches_key = key.is_empty() || permit.key == *key;
            if is_in_flight && matches_key && permit.granted_at >= since {
                count += 1;
            }
        }
        count
    }
}
