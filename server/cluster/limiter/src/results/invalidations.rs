//! Tracks when each cache key prefix was last invalidated, and which prefixes have a write in flight. One
//! table serves all resources.
//!
//! Proxies cache the vendor's responses, and use `validity` to learn which are still fresh. A *write* is a
//! call that changes the vendor's data, and it invalidates the cache keys with certain prefixes. Each
//! invalidation gets the next *cache version*. A response is stale if it was fetched at a version before the
//! last invalidation of one of its prefixes.
//!
//! **Invariant:** losing information here can only make more responses stale, never fewer. Prefixes are
//! stored as hashes, so a collision causes a cache miss. When old invalidations are evicted, all responses
//! that predate them become stale.

use minicbor::{Decode, Encode};

use crate::{
    collections::CowMap,
    model::{CacheValidity, ClusterTime, ResourceName, WatchCache},
};

/// The maximum number of invalidated cache key prefixes in each of the two tables (generations), the recent
/// and the older one. Documented in the public API.
const GENERATION_MAX: usize = 100_000;

/// The maximum number of cache key prefixes for which a write request to the vendor is in flight. A write
/// beyond that suspends the cache of its whole resource.
const IN_FLIGHT_MAX: usize = 100_000;

/// The maximum number of expired entries that each insertion into `in_flight` removes.
const EXPIRED_PER_INSERTION: usize = 2;

/// The hash of a resource name, a cache key prefix, and the teams to which an invalidation applies.
pub(crate) type PrefixHash = u64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Invalidations {
    /// A random id of this sequence of cache versions, so that versions from another cluster are not mistaken
    /// for them.
    #[n(0)]
    epoch: u64,
    /// The cache version, which increases with each invalidation.
    #[n(1)]
    version: u64,
    #[n(2)]
    watches: CowMap<ResourceName, Watch>,
    /// The latest invalidations. When this table is full, it replaces `older`, whose entries are thereby
    /// evicted.
    #[n(3)]
    recent: Generation,
    #[n(4)]
    older: Generation,
    /// The latest time at which the vendor may apply each write request, by cache key prefix and write id.
    #[n(5)]
    in_flight: CowMap<(PrefixHash, u64), ClusterTime>,
    /// An index of `in_flight`, ordered by expiry.
    #[n(6)]
    in_flight_by_end: CowMap<(ClusterTime, PrefixHash, u64), ()>,
}

/// Records that at least one proxy caches the responses of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Watch {
    /// The cache version at the time when a proxy first declared that it caches the resource. Before that,
    /// proxies did not report calls that change the vendor's data.
    #[n(0)]
    since_version: u64,
    /// The resource's cache must not be used before this time, because unrecorded writes may be in flight.
    #[n(1)]
    usable_from: ClusterTime,
    #[n(2)]
    renewed_at: ClusterTime,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct Generation {
    /// The cache version at the time when this table was created. The table holds only invalidations with
    /// later versions.
    #[n(0)]
    since_version: u64,
    #[n(1)]
    version_by_prefix: CowMap<PrefixHash, u64>,
}

impl Invalidations {
    pub fn is_unused(&self) -> bool {
        self.version == 0
    }

    /// Records or renews a *watch*: a proxy's declaration that it caches the resource's responses.
    pub fn watch(&mut self, command: &WatchCache, now: ClusterTime) {
        if self.is_unused() {
            self.epoch = command.epoch;
        }
        self.version += 1;
        // A new watch suspends the cache for a while, because writes that began before it were not reported.
        let fresh =
            Watch { since_version: self.version, usable_from: now + WatchCache::GRACE, renewed_at: now };
        let watch = self.live_watch(&command.resource, now).unwrap_or(fresh);
        self.watches.insert(command.resource.clone(), Watch { renewed_at: now, ..watch });
    }

    pub fn unwatch(&mut self, resource: &ResourceName) {
        self.watches.remove(resource);
    }

    pub fn is_watched(&self, resource: &ResourceName, now: ClusterTime) -> bool {
        self.live_watch(resource, now).is_some()
    }

    /// Whether the resource's watch is missing, or due for renewal.
    pub fn needs_watch(&self, resource: &ResourceName, now: ClusterTime) -> bool {
        self.watches
            .get(resource)
            .is_none_or(|watch| now.since(watch.renewed_at) >= WatchCache::RENEWED_AFTER)
    }

    pub fn invalidate(&mut self, prefix: PrefixHash) {
        if self.recent.version_by_prefix.len() >= GENERATION_MAX {
            let next = Generation { since_version: self.version, ..Generation::default() };
            self.older = std::mem::replace(&mut self.recent, next);
        }
        self.version += 1;
        self.recent.version_by_prefix.insert(prefix, self.version);
    }

    /// Records that the vendor may apply a write request at any time up to `until`. Replaces any earlier
    /// report of the same write.
    pub fn set_in_flight(
        &mut self,
        resource: &ResourceName,
        prefix: PrefixHash,
        write_id: u64,
        until: ClusterTime,
        now: ClusterTime,
    ) {
        self.remove_in_flight(prefix, write_id);
        self.remove_some_expired_writes(now);
        if until <= now {
            return;
        }
        if self.in_flight.len() < IN_FLIGHT_MAX {
            self.in_flight.insert((prefix, write_id), until);
            self.in_flight_by_end.insert((until, prefix, write_id), ());
        } else if let Some(watch) = self.watches.get_mut(resource) {
            // There is no room to record the write, so suspend the resource's whole cache until it is over.
            watch.usable_from = watch.usable_from.max(until);
        }
    }

    /// Which cached responses are valid for a cache key that has these prefixes. `None` if no proxy caches
    /// the resource.
    pub fn validity(
        &self,
        resource: &ResourceName,
        prefixes: impl Iterator<Item = PrefixHash>,
        now: ClusterTime,
    ) -> Option<CacheValidity> {
        let watch = self.live_watch(resource, now)?;
        // Invalidations from before the watch were never reported, and those from before `older` have been
        // evicted.
        let mut oldest_valid_version = watch.since_version.max(self.older.since_version);
        let mut usable_from = watch.usable_from;
        for prefix in prefixes {
            let recent = self.recent.version_by_prefix.get(&prefix);
            if let Some(&invalidated) = recent.or_else(|| self.older.version_by_prefix.get(&prefix)) {
                oldest_valid_version = oldest_valid_version.max(invalidated);
            }
            // Any one of the writes is enough, because the proxy checks again when that write has ended.
            if let Some((_, until)) = self.writes_in_flight(prefix, now).next() {
                usable_from = usable_from.max(until);
            }
        }
        let epoch = self.epoch;
        let version = self.version;
        Some(CacheValidity { epoch, version, oldest_valid_version, usable_in: usable_from.since(now) })
    }

    /// Whether no other write than `write_id` can be in flight under these prefixes.
    pub fn is_only_write(
        &self,
        resource: &ResourceName,
        prefixes: &[PrefixHash],
        write_id: u64,
        now: ClusterTime,
    ) -> bool {
        let mut writes = prefixes.iter().flat_map(|prefix| self.writes_in_flight(*prefix, now));
        let are_all_writes_known =
            self.live_watch(resource, now).is_some_and(|watch| watch.usable_from <= now);
        are_all_writes_known && writes.all(|(id, _)| id == write_id)
    }

    /// The id of each write that affects this prefix, and the time until which the vendor may still apply it.
    fn writes_in_flight(
        &self,
        prefix: PrefixHash,
        now: ClusterTime,
    ) -> impl Iterator<Item = (u64, ClusterTime)> {
        // `iter_after` excludes its argument, so start from the greatest possible map key below this prefix.
        let before = prefix.checked_sub(1).map(|before| (before, u64::MAX));
        let writes =
            self.in_flight.iter_after(before.as_ref()).take_while(move |((other, _), _)| *other == prefix);
        writes.map(|((_, id), until)| (*id, *until)).filter(move |(_, until)| now < *until)
    }

    fn remove_some_expired_writes(&mut self, now: ClusterTime) {
        for _ in 0..EXPIRED_PER_INSERTION {
            let Some((&(end, prefix, write_id), ())) = self.in_flight_by_end.first() else { break };
            if end > now {
                break;
            }
            self.remove_in_flight(prefix, write_id);
        }
    }

    fn remove_in_flight(&mut self, prefix: PrefixHash, write_id: u64) {
        if let Some(until) = self.in_flight.remove(&(prefix, write_id)) {
            self.in_flight_by_end.remove(&(until, prefix, write_id));
        }
    }

    fn live_watch(&self, resource: &ResourceName, now: ClusterTime) -> Option<Watch> {
        self.watches.get(resource).copied().filter(|watch| now.since(watch.renewed_at) < WatchCache::LASTS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Nanos;

    fn watched() -> (Invalidations, ResourceName, ClusterTime) {
        let mut table = Invalidations::default();
        let resource = ResourceName::new("acme").unwrap();
        table.watch(&WatchCache { team: None, resource: resource.clone(), epoch: 7 }, ClusterTime(0));
        (table, resource, ClusterTime(0) + WatchCache::GRACE)
    }

    #[test]
    fn cached_responses_stay_stale_after_their_invalidation_record_is_evicted() {
        let (mut table, resource, now) = watched();
        let oldest_valid = |table: &Invalidations, prefix| {
            table.validity(&resource, [prefix].into_iter(), now).unwrap().oldest_valid_version
        };
        let before = table.version;
        // Fill both generations. Nothing is evicted yet, so the untouched prefix `u64::MAX` is unaffected.
        table.invalidate(0);
        for prefix in 1..2 * GENERATION_MAX as u64 {
            table.invalidate(prefix);
        }
        assert_eq!(oldest_valid(&table, 0), before + 1);
        assert_eq!(oldest_valid(&table, u64::MAX), before);
        // One more invalidation evicts the generation that holds prefix 0.
        table.invalidate(u64::MAX - 1);
        assert!(oldest_valid(&table, 0) > before);
        assert_eq!(
            table.recent.version_by_prefix.len() + table.older.version_by_prefix.len(),
            GENERATION_MAX + 1
        );
    }

    #[test]
    fn too_many_writes_in_flight_suspend_the_cache_until_they_expire() {
        let (mut table, resource, now) = watched();
        let write_id = 1;
        let until = now + Nanos::from_secs(60);
        let usable_in =
            |table: &Invalidations| table.validity(&resource, [0].into_iter(), now).unwrap().usable_in;
        for prefix in 1..=IN_FLIGHT_MAX as u64 {
            table.set_in_flight(&resource, prefix, write_id, until, now);
        }
        assert_eq!(usable_in(&table), Nanos::ZERO);
        table.set_in_flight(&resource, u64::MAX, write_id, until, now);
        assert_eq!(usable_in(&table), Nanos::from_secs(60));
        // Once the writes have expired, each report removes two of them.
        for _ in 0..IN_FLIGHT_MAX / 2 {
            table.set_in_flight(&resource, 0, write_id, until, until);
        }
        assert_eq!((table.in_flight.len(), table.in_flight_by_end.len()), (0, 0));
    }
}
