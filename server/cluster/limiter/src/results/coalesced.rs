//! Coalesced calls of one resource ("single flight"): calls in flight whose result other requests wait for,
//! and the results that are cached.

use minicbor::{Decode, Decoder, Encode, Encoder};

use crate::{
    collections::{CowMap, StaticDefault},
    model::{ClusterTime, CoalesceKey, PermitId, ResultBytes, TokenId},
};

/// The maximum number of coalesced calls (calls whose result identical requests share) in flight per
/// resource. Documented in the public API.
pub(super) const MAX_CALLS: usize = 10_000;

/// The maximum number of cached results per resource. Documented in the public API.
const MAX_RESULTS: usize = 10_000;

/// The maximum size of a resource's cached results, as measured by [`CachedResult::weight`]. Documented in
/// the public API.
const MAX_BYTES: u64 = 16 << 20;

/// Calls in flight and cached results, by coalesce key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Coalesced {
    calls: CowMap<CoalesceKey, CallInFlight>,
    results: CowMap<CoalesceKey, CachedResult>,
    /// The coalesce keys of the cached results, ordered by expiry.
    by_expiry: CowMap<(ClusterTime, CoalesceKey), ()>,
    /// The approximate memory use of all cached results.
    bytes: u64,
}

/// A call in flight.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct CallInFlight {
    /// The permit of the request that makes the call.
    #[n(0)]
    pub permit: PermitId,
    /// When another request may take over the call. Stored here so that it does not depend on when the
    /// permit's record is removed.
    #[n(1)]
    pub free_at: ClusterTime,
    /// The call's coalesce key was invalidated after the call began, so the call's result will not be cached.
    #[n(2)]
    pub is_outdated: bool,
}

/// A cached result.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct CachedResult {
    #[n(0)]
    pub bytes: ResultBytes,
    #[n(1)]
    pub since: ClusterTime,
    /// When the result expires. It may be removed later than that.
    #[n(2)]
    pub until: ClusterTime,
    /// The team that made the call.
    #[n(3)]
    pub team: Option<TokenId>,
}

impl CachedResult {
    /// The approximate memory use of the cached result: its bytes, two copies of its coalesce key, and the
    /// overhead of an entry.
    pub(crate) fn weight(&self, key: &CoalesceKey) -> u64 {
        const ENTRY_OVERHEAD: usize = 200;
        (self.bytes.as_slice().len() + 2 * key.as_str().len() + ENTRY_OVERHEAD) as u64
    }
}

impl StaticDefault for Coalesced {
    fn static_default() -> &'static Coalesced {
        static DEFAULT: Coalesced =
            Coalesced { calls: CowMap::new(), results: CowMap::new(), by_expiry: CowMap::new(), bytes: 0 };
        &DEFAULT
    }
}

impl Coalesced {
    pub(crate) fn is_empty(&self) -> bool {
        self.calls.len() == 0 && self.results.len() == 0
    }

    /// The call in flight for this coalesce key, unless its lease and grace period have expired.
    pub(crate) fn call(&self, key: &CoalesceKey, now: ClusterTime) -> Option<&CallInFlight> {
        self.calls.get(key).filter(|call| now < call.free_at)
    }

    /// Whether the maximum number of shared calls is in flight.
    pub(crate) fn is_full(&self) -> bool {
        self.calls.len() >= MAX_CALLS
    }

    pub(crate) fn begin(&mut self, key: CoalesceKey, permit: PermitId, free_at: ClusterTime) {
        self.calls.insert(key, CallInFlight { permit, free_at, is_outdated: false });
    }

    /// Postpones the time at which another request may take over the call, after `permit` has renewed its
    /// lease.
    pub(crate) fn extend(&mut self, key: &CoalesceKey, permit: PermitId, free_at: ClusterTime) {
        if let Some(call) = self.calls.get_mut(key).filter(|call| call.permit == permit) {
            call.free_at = free_at;
        }
    }

    /// Ends the call, unless another permit has taken it over.
    pub(super) fn end(&mut self, key: &CoalesceKey, permit: PermitId) -> Option<CallInFlight> {
        if self.calls.get(key)?.permit != permit {
            return None;
        }
        self.calls.remove(key)
    }

    /// Marks the matching calls in flight as outdated, so that their results are not cached. Scans all calls.
    pub(super) fn mark_outdated(&mut self, is_affected: impl Fn(&CoalesceKey) -> bool) {
        let outdated = self.calls.iter().filter(|(key, _)| is_affected(key));
        for key in outdated.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            if let Some(call) = self.calls.get_mut(&key) {
                call.is_outdated = true;
            }
        }
    }

    /// Marks the calls in flight whose coalesce keys start with `prefix` as outdated. Returns the coalesce
    /// keys of the cached results with that prefix.
    pub(super) fn mark_outdated_with_prefix(&mut self, prefix: &CoalesceKey) -> Vec<CoalesceKey> {
        for key in keys_under(&self.calls, prefix) {
            if let Some(call) = self.calls.get_mut(&key) {
                call.is_outdated = true;
            }
        }
        keys_under(&self.results, prefix)
    }

    /// The result, unless it has expired.
    pub(crate) fn result(&self, key: &CoalesceKey, now: ClusterTime) -> Option<&CachedResult> {
        self.results.get(key).filter(|cached| now < cached.until)
    }

    pub(crate) fn results(&self) -> impl Iterator<Item = (&CoalesceKey, &CachedResult)> {
        self.results.iter()
    }

    /// Caches a result. The coalesce key must not have a cached result yet.
    pub(super) fn keep(&mut self, key: CoalesceKey, cached: CachedResult) {
        self.bytes += cached.weight(&key);
        self.by_expiry.insert((cached.until, key.clone()), ());
        self.results.insert(key, cached);
    }

    pub(super) fn drop_result(&mut self, key: &CoalesceKey) -> Option<CachedResult> {
        let cached = self.results.remove(key)?;
        self.bytes -= cached.weight(key);
        self.by_expiry.remove(&(cached.until, key.clone()));
        Some(cached)
    }

    /// If the cache is over its bounds, returns the coalesce key to evict: that of the result that expires
    /// first.
    pub(crate) fn next_to_evict(&self) -> Option<CoalesceKey> {
        if self.results.len() <= MAX_RESULTS && self.bytes <= MAX_BYTES {
            return None;
        }
        let ((_, key), ()) = self.by_expiry.first()?;
        Some(key.clone())
    }
}

/// The keys that start with `prefix` and belong to the same team. They are adjacent in the sorted map.
fn keys_under<V: Clone>(map: &CowMap<CoalesceKey, V>, prefix: &CoalesceKey) -> Vec<CoalesceKey> {
    let mut keys = Vec::new();
    // `iter_after` skips the key that equals the prefix.
    if map.contains_key(prefix) {
        keys.push(prefix.clone());
    }
    for (key, _) in map.iter_after(Some(prefix)) {
        if key.team() != prefix.team() || !key.as_str().starts_with(prefix.as_str()) {
            break;
        }
        keys.push(key.clone());
    }
    keys
}

/// Encodes only `calls` and `results`. The other fields are rebuilt when decoding.
impl<C> Encode<C> for Coalesced {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut Encoder<W>,
        ctx: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.array(2)?.encode_with(&self.calls, ctx)?.encode_with(&self.results, ctx)?.ok()
    }
}

impl<'b, C> Decode<'b, C> for Coalesced {
    fn decode(d: &mut Decoder<'b>, ctx: &mut C) -> Result<Self, minicbor::decode::Error> {
        if d.array()? != Some(2) {
            return Err(minicbor::decode::Error::message("coalesced calls must be encoded as two maps"));
        }
        let mut coalesced = Coalesced { calls: CowMap::decode(d, ctx)?, ..Coalesced::default() };
        for (key, cached) in CowMap::<CoalesceKey, CachedResult>::decode(d, ctx)?.iter() {
            coalesced.keep(key.clone(), cached.clone());
        }
        Ok(coalesced)
    }
}
