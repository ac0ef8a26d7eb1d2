//! Shares what vendors have returned.
//!
//! * `coalesce.rs` lets identical requests share one call, and `coalesced.rs` stores its result.
//! * `cache.rs` keeps the proxies' caches consistent, by the versions in `invalidations.rs`.
//! * `refresh_claims.rs` lets only one proxy use an OAuth refresh token.

mod cache;
mod coalesce;
mod coalesced;
mod invalidations;
mod refresh_claims;
mod result_ends;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    coalesce::{call_under_way, check_result},
    coalesced::Coalesced,
};
use self::{invalidations::Invalidations, refresh_claims::RefreshClaims, result_ends::ResultEnds};
use crate::{
    Limiter,
    encoding::stored_fields,
    model::{ClusterTime, CommandOutcome, CommandResult, RefreshClaim, ResourceName},
};

/// The state of shared results that spans all resources. Each resource has its own results in a
/// [`Coalesced`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Results {
    /// An index of the cached results by expiry time.
    ends: ResultEnds,
    /// Records which responses in the proxies' caches are stale.
    invalidations: Invalidations,
    refresh_claims: RefreshClaims,
}

stored_fields!(Results {
    17 => invalidations unless Invalidations::is_unused;
    19 => refresh_claims unless RefreshClaims::is_empty;
});

impl Results {
    /// The number of cached results, and their approximate memory use.
    pub(crate) fn count_and_bytes(&self) -> (u64, u64) {
        (self.ends.len() as u64, self.ends.bytes())
    }

    /// Whether a proxy caches the resource's responses.
    pub(crate) fn is_watched(&self, resource: &ResourceName, now: ClusterTime) -> bool {
        self.invalidations.is_watched(resource, now)
    }

    /// Indexes the results of a resource that was decoded.
    pub(crate) fn add_resource(&mut self, resource: &ResourceName, coalesced: &Coalesced) {
        for (key, cached) in coalesced.results() {
            self.ends.insert(resource, key, cached);
        }
    }

    /// Forgets a resource that is removed.
    pub(crate) fn remove_resource(&mut self, resource: &ResourceName, coalesced: &Coalesced) {
        for (key, cached) in coalesced.results() {
            self.ends.remove(resource, key, cached);
        }
        self.invalidations.unwatch(resource);
    }
}

impl Limiter {
    /// Decides whether a proxy may refresh an OAuth token. Each team may use only its share of the table of
    /// claims.
    pub(crate) fn claim_refresh(&mut self, claim: &RefreshClaim) -> CommandResult {
        let max_for_team = self.share(claim.team, RefreshClaim::GRANTS_MAX);
        Ok(CommandOutcome::RefreshClaimed(self.results.refresh_claims.claim(
            claim,
            max_for_team,
            self.now.cluster,
        )))
    }
}
