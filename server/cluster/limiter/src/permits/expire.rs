//! Ends expired leases and removes the records of permits at the start of every log entry.
//!
//! **Invariant:** no decision depends on the progress of this cleanup. Permits and slots are always
//! checked against their expiry time, whether or not they have been removed. So the cleanup can be bounded
//! per entry, and may lag behind.

use super::{Permit, store::MAX_SETTLEABLE_IN_ALL};
use crate::{
    Limiter,
    model::{Label, Nanos, PermitId, ResourceName, TokenId},
};

/// The maximum number of leases expired per log entry. [`Limiter::next_due`] stays in the past while more are
/// due.
const ENDED_PER_ENTRY: usize = 4096;

/// The maximum number of permit records removed per log entry, so that a mass expiry does not delay requests.
const FORGOTTEN_PER_ENTRY: usize = 512;

/// A permit with slots that was neither renewed nor released in time, although its worker is not known to be
/// silent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiredLease {
    /// The permit.
    pub permit: PermitId,
    /// Its resource.
    pub resource: ResourceName,
    /// Its consumer, which may be empty.
    pub consumer: Label,
    /// The time from the grant to the end of the lease.
    pub lasted: Nanos,
    /// The caller has said that the call was still running.
    pub is_running: bool,
}

impl ExpiredLease {
    pub(crate) fn of(id: PermitId, permit: &Permit, is_running: bool) -> ExpiredLease {
        ExpiredLease {
            permit: id,
            resource: permit.resource.clone(),
            consumer: permit.consumer.clone(),
            lasted: permit.ends_at.since(permit.granted_at),
            is_running,
        }
    }
}

impl Limiter {
    /// Does one log entry's portion of the cleanup.
    pub(crate) fn expire_permits(&mut self) {
        let now = self.now.cluster;
        // End the leases that have run out.
        for _ in 0..ENDED_PER_ENTRY {
            let Some((id, permit)) = self.permits.table.expire_next(now) else { break };
            self.permits.leases_expired += 1;
            self.events.record_expired_lease(id, permit);
            if !permit.slots.is_empty() && permit.silent_since.is_none() {
                self.events.expired_leases.push(ExpiredLease::of(id, permit, false));
            }
            if permit.request_id.is_some() {
                // A retry of the request must not get this permit as a usable grant.
                self.permits.request_ids.end(id);
            }
        }
        // Remove the records of permits that are no longer needed.
        for _ in 0..FORGOTTEN_PER_ENTRY {
            let Some((id, permit)) = self.permits.table.forget_next(now) else { break };
            self.remove_references_to(id, &permit);
        }
    }

    /// Bounds the number of stored permits without a lease, both in total and for `team`, by evicting the
    /// oldest. Such permits are stored only so that a release can correct their cost. Each grant adds at most
    /// one.
    pub(super) fn evict_excess_permits(&mut self, team: Option<TokenId>) {
        let share = self.share(team, MAX_SETTLEABLE_IN_ALL as u64);
        while let Some((id, permit)) =
            team.and_then(|team| self.permits.table.evict_if_over_quota(team, share))
        {
            self.remove_references_to(id, &permit);
        }
        while let Some((id, permit)) = self.permits.table.evict_excess_permits() {
            self.remove_references_to(id, &permit);
        }
    }

    /// Removes the remaining references to a permit that was taken out of `self.permits.table`. If identical
    /// requests are waiting for its call, ends that call without a result.
    fn remove_references_to(&mut self, id: PermitId, permit: &Permit) {
        if let Some(state) = self.resources.get_mut(&permit.resource) {
            state.permits.leased.remove(&id);
            state.permits.settleable.remove(&id);
            state.permits.forget_try(id, permit);
        }
        let result = None;
        self.end_coalesced_call(id, permit, result);
    }
}
