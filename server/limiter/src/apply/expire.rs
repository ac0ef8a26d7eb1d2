//! Expires leases, records of permits, and results, at the beginning of every entry.
//!
//! **Invariant:** no decision depends on how far this has progressed: permits are live while `now` is before
//! their end, slots count until they are reclaimed and results until they end, whether or not they have been
//! cleared away. So the work that is bounded here may lag behind.

use super::Limiter;
use crate::{
    model::{PermitId, TokenId},
    state::{MAX_SETTLEABLE_IN_ALL, Permit},
};

/// Leases expired at most for each entry. [`Limiter::next_due`] stays in the past while there are more.
const ENDED_PER_ENTRY: usize = 4096;

/// Records forgotten at most for each entry, so that many that become stale together delay nobody.
const FORGOTTEN_PER_ENTRY: usize = 512;

impl Limiter {
    pub(super) fn expire(&mut self) {
        let now = self.now.cluster;
        for _ in 0..ENDED_PER_ENTRY {
            let Some((id, permit)) = self.permits.expire_next(now) else { break };
            self.leases_expired += 1;
            if permit.request_id.is_some() {
                self.request_ids.end(id);
            }
        }
        for _ in 0..FORGOTTEN_PER_ENTRY {
            let Some((id, permit)) = self.permits.forget_next(now) else { break };
            self.forget(id, &permit);
        }
        self.clear_results();
    }

    /// Keeps the number of permits that are remembered for settlement within its bound: a grant adds one at
    /// most, which counts for the share of its `token`.
    pub(super) fn forget_surplus(&mut self, token: Option<TokenId>) {
        let share = self.share(token, MAX_SETTLEABLE_IN_ALL as u64);
        while let Some((id, permit)) = token.and_then(|token| self.permits.forget_surplus_of(token, share)) {
            self.forget(id, &permit);
        }
        while let Some((id, permit)) = self.permits.forget_surplus() {
            self.forget(id, &permit);
        }
    }

    fn forget(&mut self, id: PermitId, permit: &Permit) {
        if let Some(state) = self.resources.get_mut(&permit.resource) {
            state.leased.remove(&id);
            state.settleable.remove(&id);
        }
        self.end_call(id, permit, None);
    }
}
