//! Request coalescing: identical requests share a single call to the vendor.
//!
//! Among the requests with the same team, resource and coalesce key, one gets the permit. While it holds the
//! permit, the others are denied, and can wait like any denied request. If the permit is released with a
//! result, they get that result instead of a permit. If it is released without a result, or its lease and
//! grace period expire, the next request gets a permit.
//!
//! **Invariant:** at most one call per key is in flight. This also holds after an invalidation: the outdated
//! call continues, but its result is not cached.
//!
//! Each resource keeps its calls and results in `coalesced`. `ResultEnds` indexes the results of all
//! resources by expiry, so the two must change together.

use super::{
    coalesced::{CachedResult, MAX_CALLS},
    result_ends::MAX_RESULT_BYTES,
};
use crate::{
    Limiter,
    model::{
        Acquire, CallOutcome, CallResult, CoalesceKey, CommandError, CommandOutcome, CommandResult, Denial,
        DenialReason, InvalidateResults, LogVersion, Nanos, PermitId, Release, ResourceName, SharedResult,
        Stamp, TokenId, Violation,
    },
    permits::{Decision, Permit},
};

/// The maximum number of expired results dropped per log entry, so that a mass expiry does not delay
/// requests.
const CLEARED_PER_ENTRY: usize = 512;

impl Limiter {
    /// Answers a request with the cached result of an identical call (one with the same coalesce key), or
    /// denies it while that call is in flight. Returns `None` if this request should make the call.
    pub(crate) fn coalesce(
        &self,
        acquire: &Acquire,
        key: &CoalesceKey,
        now: Stamp,
    ) -> Result<Option<Decision>, CommandError> {
        if !acquire.alternatives.is_empty() {
            let problem = "cannot be combined with alternatives: a key belongs to one resource";
            return Err(CommandError::Invalid(Violation::new("coalesce_key", problem)));
        }
        // Look up the request's own resource, which is choice 0, and validate the request against it.
        let own_resource = 0;
        let resource_position = self.check_choice(acquire, own_resource)?;
        let coalesced = &self.resources.at(resource_position).coalesced;
        if let Some(cached) = coalesced.result(key, now.cluster) {
            let age = now.cluster.since(cached.since);
            return Ok(Some(Decision::Share(SharedResult { bytes: cached.bytes.clone(), age })));
        }
        match coalesced.call(key, now.cluster) {
            Some(call) => Ok(Some(Decision::Deny(call_under_way(call.free_at.since(now.cluster))))),
            None if coalesced.is_full() => Err(CommandError::TooManyCoalescedCalls { max: MAX_CALLS as u64 }),
            None => Ok(None),
        }
    }

    /// Ends a call whose result identical requests are waiting for, and caches the result, if any, for them.
    pub(crate) fn end_coalesced_call(&mut self, id: PermitId, permit: &Permit, result: Option<&CallResult>) {
        let Some(key) = &permit.coalesce_key else { return };
        let Some(state) = self.resources.get_mut(&permit.resource) else { return };
        let ended = state.coalesced.end(key, id);
        if let (Some(call), Some(result)) = (ended, result)
            && !call.is_outdated
        {
            self.cache_result(permit, key, result);
        }
    }

    /// Drops the cached results that the command selects, and marks matching calls in flight so that their
    /// results are not cached. Returns the number of dropped results that had not expired yet.
    pub(crate) fn invalidate_results(&mut self, command: &InvalidateResults) -> CommandResult {
        // `None` affects the results of all teams. `Some(None)` affects only the shared results, which belong
        // to no team.
        let owner = command.team.map(|team| self.result_owner(team));
        self.state_or_template(&command.resource).ok_or(CommandError::ResourceNotFound)?;
        let Some(state) = self.resources.get_mut(&command.resource) else {
            // A template matches the name, but has not created the resource, so there are no results.
            return Ok(CommandOutcome::Invalidated(0));
        };
        let is_affected =
            |key: &CoalesceKey| command.keys.contain(key) && owner.is_none_or(|owner| owner == key.team());
        let results = state.coalesced.results().filter(|(key, _)| is_affected(key));
        let results: Vec<_> = results.map(|(key, cached)| (key.clone(), cached.until)).collect();
        if !state.coalesced.is_empty() {
            state.coalesced.mark_outdated(is_affected);
        }
        let mut invalidated = 0;
        for (key, until) in results {
            invalidated += u64::from(self.now.cluster < until);
            self.drop_result(&command.resource, &key);
        }
        // The responses in the proxies' own caches are stale too.
        self.invalidate_cached(command);
        Ok(CommandOutcome::Invalidated(invalidated))
    }

    /// Drops the cached call results of one team whose coalesce keys start with `prefix`, and returns
    /// their number. It does not scan the other results.
    pub(super) fn drop_results_under(&mut self, resource: &ResourceName, prefix: &CoalesceKey) -> u64 {
        let Some(state) = self.resources.get_mut(resource) else { return 0 };
        if state.coalesced.is_empty() {
            return 0;
        }
        let keys = state.coalesced.mark_outdated_with_prefix(prefix);
        for key in &keys {
            self.drop_result(resource, key);
        }
        keys.len() as u64
    }

    /// Drops expired call results from the cache.
    pub(crate) fn drop_expired_results(&mut self) {
        for _ in 0..CLEARED_PER_ENTRY {
            let Some((resource, key)) = self.results.ends.next_expired(self.now.cluster) else { return };
            self.drop_result(&resource, &key);
        }
    }

    /// Caches a call's result, and evicts results if the cache is then too large.
    fn cache_result(&mut self, permit: &Permit, key: &CoalesceKey, result: &CallResult) {
        let Permit { resource, team, .. } = permit;
        // An expired result may still be stored under this coalesce key.
        self.drop_result(resource, key);
        let since = self.now.cluster;
        let cached =
            CachedResult { bytes: result.bytes.clone(), since, until: since + result.ttl, team: *team };
        let Some(state) = self.resources.get_mut(resource) else { return };
        self.results.ends.insert(resource, key, &cached);
        state.coalesced.keep(key.clone(), cached);
        self.evict_surplus_results(resource, *team);
    }

    /// Evicts results until the resource, the team and the whole cluster are within their bounds.
    fn evict_surplus_results(&mut self, resource: &ResourceName, team: Option<TokenId>) {
        while let Some(evicted_key) =
            self.resources.get(resource).and_then(|state| state.coalesced.next_to_evict())
        {
            self.drop_result(resource, &evicted_key);
        }
        // A team may fill only its share of the cluster's cache.
        let max_bytes_for_team = self.share(team, MAX_RESULT_BYTES);
        while let Some((resource, evicted_key)) =
            team.and_then(|team| self.results.ends.next_to_evict_of_team(team, max_bytes_for_team))
        {
            self.drop_result(&resource, &evicted_key);
        }
        while let Some((resource, evicted_key)) = self.results.ends.next_to_evict() {
            self.drop_result(&resource, &evicted_key);
        }
    }

    fn drop_result(&mut self, resource: &ResourceName, key: &CoalesceKey) {
        let state = self.resources.get_mut(resource);
        if let Some(cached) = state.and_then(|state| state.coalesced.drop_result(key)) {
            self.results.ends.remove(resource, key, &cached);
        }
    }
}

/// Validates the call result that a release wants to share with identical requests: the permit must have a
/// coalesce key, the vendor must have responded, and the TTL must be in range.
pub(crate) fn check_result(
    log_version: LogVersion,
    permit: &Permit,
    release: &Release,
) -> Result<(), Violation> {
    let Some(result) = &release.result else { return Ok(()) };
    let lasts_a_month = log_version >= LogVersion::RESULTS_LAST_A_MONTH;
    let max_ttl = if lasts_a_month { CallResult::TTL_MAX } else { CallResult::LEGACY_TTL_MAX };
    let min_ttl = CallResult::TTL_MIN;
    if permit.coalesce_key.is_none() {
        return Err(Violation::new("result", "is for permits whose request named a coalesce_key"));
    }
    let is_unanswered = release.unanswered && log_version >= LogVersion::UNANSWERED_CALLS_SHARE_RESULTS;
    if !matches!(release.outcome, CallOutcome::Ok | CallOutcome::ClientError) && !is_unanswered {
        return Err(Violation::new("result", "goes with OUTCOME_OK or OUTCOME_CLIENT_ERROR only"));
    }
    if !(min_ttl..=max_ttl).contains(&result.ttl) {
        let problem = format!("must be {min_ttl} to {max_ttl}, not {}", result.ttl);
        return Err(Violation::new("result_ttl", problem));
    }
    Ok(())
}

/// The denial for a request that must wait up to `free_in` for a call that is in flight.
pub(crate) fn call_under_way(free_in: Nanos) -> Denial {
    Denial {
        limit: None,
        exhausted: Vec::new(),
        retry_after: Some(free_in),
        reason: DenialReason::CallUnderWay,
        alternative: 0,
        waiting_ahead: 0,
    }
}
