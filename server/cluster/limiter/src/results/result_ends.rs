//! An index of the cached results of all resources by expiry. It bounds their total number and size.
//!
//! A result is cached under its coalesce key. Its *weight* is its approximate memory use in bytes.
//! The weight also counts against the quota of the result's team.

use super::coalesced::CachedResult;
use crate::{
    collections::{CowMap, TeamIndex},
    model::{ClusterTime, CoalesceKey, ResourceName, TokenId},
};

/// The maximum number of cached results across all resources. Documented in the public API.
const MAX_RESULTS: usize = 100_000;

/// The maximum size of the cached results across all resources, as measured by
/// [`CachedResult::weight`]. Documented in the public API.
pub(super) const MAX_RESULT_BYTES: u64 = 64 << 20;

/// Each cached result counts as at least this many bytes against its team's quota. The quota of bytes
/// therefore also bounds the number of results.
const WEIGHT_MIN: u64 = MAX_RESULT_BYTES / MAX_RESULTS as u64;

/// The index key of a cached result, which sorts by expiry.
type ExpiryKey = (ClusterTime, ResourceName, CoalesceKey);

/// Each cached call result by its expiry, with its size. Derived from the resources, and not encoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResultEnds {
    by_expiry: CowMap<ExpiryKey, u64>,
    by_team: TeamIndex<ExpiryKey>,
    bytes: u64,
}

impl ResultEnds {
    pub(crate) fn len(&self) -> usize {
        self.by_expiry.len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn insert(&mut self, resource: &ResourceName, key: &CoalesceKey, cached: &CachedResult) {
        let expiry_key = (cached.until, resource.clone(), key.clone());
        let weight = cached.weight(key);
        self.bytes += weight;
        self.by_team.add(cached.team, expiry_key.clone(), weight.max(WEIGHT_MIN));
        self.by_expiry.insert(expiry_key, weight);
    }

    pub(crate) fn remove(&mut self, resource: &ResourceName, key: &CoalesceKey, cached: &CachedResult) {
        let expiry_key = (cached.until, resource.clone(), key.clone());
        if let Some(weight) = self.by_expiry.remove(&expiry_key) {
            self.bytes -= weight;
        }
        self.by_team.remove(cached.team, &expiry_key);
    }

    /// The resource and coalesce key of an expired cached result, if there is one.
    pub(crate) fn next_expired(&self, now: ClusterTime) -> Option<(ResourceName, CoalesceKey)> {
        self.by_expiry
            .first()
            .filter(|((until, ..), _)| *until <= now)
            .map(|(expiry_key, _)| resource_and_key(expiry_key))
    }

    /// If the cache is over its bounds, returns the result to evict: the one that expires first.
    pub(crate) fn next_to_evict(&self) -> Option<(ResourceName, CoalesceKey)> {
        if self.by_expiry.len() <= MAX_RESULTS && self.bytes <= MAX_RESULT_BYTES {
            return None;
        }
        self.by_expiry.first().map(|(expiry_key, _)| resource_and_key(expiry_key))
    }

    /// If the team's cached results take more bytes than its `quota`, returns the one that expires first.
    pub(crate) fn next_to_evict_of_team(
        &self,
        team: TokenId,
        quota: u64,
    ) -> Option<(ResourceName, CoalesceKey)> {
        self.by_team.next_to_evict(team, quota).map(resource_and_key)
    }
}

fn resource_and_key((_, resource, key): &ExpiryKey) -> (ResourceName, CoalesceKey) {
    (resource.clone(), key.clone())
}
