//! Lets health count the calls that are in flight.

use super::{
    ResourcePermits,
    store::{PermitTable, record::Permit},
};
use crate::model::{ClusterTime, Label, PermitId};

/// The maximum number of permits that are examined when counting the calls in flight. It bounds the work per
/// failure.
const OPEN_CALLS_MAX: usize = 512;

/// The permits of a resource that have not been released.
#[derive(Clone, Copy)]
pub(crate) struct OpenCalls<'a> {
    pub(super) of_resource: &'a ResourcePermits,
    pub(super) table: &'a PermitTable,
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
