//! The tally: how the recent calls of every resource have ended, by consumer, endpoint and cause. The screens and the alerts
//! read it to say whether calls fail.
//!
//! A call counts when its permit is granted, because a worker need not report a success. It counts with the result of its last
//! try: a retry, or a later response for the same permit, takes the place of a failed try.

mod recent_steps;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Included, Unbounded},
    sync::Arc,
};

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};
use tollgate_limiter::{
    CallChange, CallEnd, CallError, CallGroup, CallId, ClusterTime, PermitId, RecentCalls, ResourceName,
};

use self::recent_steps::{RecentSteps, step_at};

/// The most resources, and the most groups of all resources. Beyond the second bound, a call counts only in its resource's total.
const RESOURCES_MAX: usize = 100_000;
const GROUPS_MAX: usize = 50_000;

/// Once a resource has this many groups, further endpoints of a consumer share one group, of which there can be as many again.
const ENDPOINTS_MAX: usize = 48;

/// The most failed tries that can still be replaced. The oldest then counts as a failed call.
const FAILED_TRIES_MAX: usize = 4_096;

/// The tally. Cloning is cheap: the copies share the resources that neither has changed since.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct Tally {
    #[n(0)]
    resources: BTreeMap<ResourceName, Shared>,
    /// The number of groups of all resources.
    #[n(1)]
    groups: usize,
    /// The number of results so far, which orders them.
    #[n(2)]
    results: u64,
    #[n(3)]
    swept_in_step: u64,
    #[n(4)]
    failed_tries: BTreeMap<PermitId, FailedTry>,
    /// The index of the `failed_tries` that a retry can name.
    #[n(5)]
    by_call_id: BTreeSet<(CallId, PermitId)>,
}

#[derive(Clone, Debug, Default, Encode, Decode)]
struct ResourceTally {
    #[n(0)]
    total: RecentSteps,
    #[n(1)]
    groups: Vec<(CallGroup, RecentSteps)>,
}

#[derive(Clone, Debug, Default)]
struct Shared(Arc<ResourceTally>);

/// Where a failed try is counted.
#[derive(Clone, Debug, Encode, Decode)]
struct FailedTry {
    #[n(0)]
    resource: ResourceName,
    #[n(1)]
    group: Option<CallGroup>,
    #[n(2)]
    granted_at: ClusterTime,
    #[n(3)]
    failed_at: ClusterTime,
    #[n(4)]
    error: CallError,
    #[n(5)]
    call_id: Option<CallId>,
}

impl Tally {
    /// Whether nothing is counted.
    pub fn is_empty(&self) -> bool {
        self.resources.is_empty()
    }

    /// Counts the changes of one log entry. Now and then, it forgets old calls, and the resources that no longer exist.
    pub fn record(
        &mut self,
        now: ClusterTime,
        changes: &[CallChange],
        exists: impl Fn(&ResourceName) -> bool,
    ) {
        if self.swept_in_step != step_at(now) {
            self.swept_in_step = step_at(now);
            self.sweep(now, exists);
        }
        for change in changes {
            if change.calls > 0 {
                self.withdraw_try_before(change);
            }
            let result = change.result.filter(|result| self.make_room_for(*result, change));
            if change.calls != 0 || result.is_some() {
                self.count(change, result, now);
            }
        }
    }

    /// The recent calls of a resource. For a template, those of all its instances.
    pub fn recent_calls(&self, name: &ResourceName, now: ClusterTime) -> RecentCalls {
        // The names of a template's instances follow its own name without the `*`.
        let prefix = name.as_str().trim_end_matches('*');
        let candidates = self.resources.range::<str, _>((Included(prefix), Unbounded));
        let is_included = |other: &ResourceName| other == name || name.is_template_for(other);
        let mut recent = RecentCalls::default();
        for (other, Shared(tally)) in candidates.take_while(|(other, _)| other.as_str().starts_with(prefix)) {
            if is_included(other) {
                recent.total.add(&tally.total.counts(now));
                for (group, steps) in &tally.groups {
                    recent.add_group(group, &steps.counts(now));
                }
            }
            if !name.is_template() {
                break;
            }
        }
        recent
    }

    /// The resources and instances that have had a failed call in the last five minutes.
    pub fn with_failed_calls(&self, now: ClusterTime) -> impl Iterator<Item = &ResourceName> {
        let failing = self.resources.iter().filter(move |(_, tally)| tally.0.total.has_failed_lately(now));
        failing.map(|(name, _)| name)
    }

    /// If the grant is for a retry, removes the failed try before it, with its call.
    fn withdraw_try_before(&mut self, grant: &CallChange) {
        let Some(id) = grant.call_id else { return };
        // Calls to several resources can have the same id.
        let mut permits = self.by_call_id.range((id, PermitId(0))..=(id, PermitId(u64::MAX)));
        let earlier = permits.find(|(_, permit)| self.failed_tries[permit].resource == grant.resource);
        if let Some(&(_, permit)) = earlier {
            self.withdraw(permit, 1);
        }
    }

    /// Removes the permit's earlier result, if the new result replaces it. Returns whether the new result counts.
    fn make_room_for(&mut self, result: CallEnd, change: &CallChange) -> bool {
        let Some(permit) = change.permit.filter(|permit| self.failed_tries.contains_key(permit)) else {
            return true;
        };
        if result.has_response {
            self.withdraw(permit, 0);
        }
        result.has_response
    }

    /// Removes the error of a failed try from the counts, and this number of calls.
    fn withdraw(&mut self, permit: PermitId, calls: i64) {
        let Some(failed) = self.forget_try(permit) else { return };
        let Some(Shared(tally)) = self.resources.get_mut(&failed.resource) else { return };
        let ResourceTally { total, groups } = Arc::make_mut(tally);
        let group = groups.iter_mut().find(|(group, _)| Some(group) == failed.group.as_ref());
        for steps in [Some(total), group.map(|(_, steps)| steps)].into_iter().flatten() {
            steps.add_calls(failed.granted_at, -calls);
            steps.remove_error(failed.failed_at, failed.error);
        }
    }

    fn forget_try(&mut self, permit: PermitId) -> Option<FailedTry> {
        let failed = self.failed_tries.remove(&permit)?;
        if let Some(id) = failed.call_id {
            self.by_call_id.remove(&(id, permit));
        }
        Some(failed)
    }

    fn count(&mut self, change: &CallChange, result: Option<CallEnd>, now: ClusterTime) {
        let has_room = self.resources.len() < RESOURCES_MAX;
        let Shared(tally) = match self.resources.get_mut(&change.resource) {
            Some(tally) => tally,
            None if has_room => self.resources.entry(change.resource.clone()).or_default(),
            None => return,
        };
        let tally = Arc::make_mut(tally);
        let group = tally.find_or_add_group(change, &mut self.groups).map(|index| &mut tally.groups[index]);
        let error = result.and_then(|result| result.error);
        let failed_try = error.map(|error| FailedTry {
            resource: change.resource.clone(),
            group: group.as_ref().map(|(group, _)| group.clone()),
            granted_at: change.granted_at,
            failed_at: now,
            error,
            call_id: change.call_id,
        });

        self.results += u64::from(result.is_some());
        for steps in [Some(&mut tally.total), group.map(|(_, steps)| steps)].into_iter().flatten() {
            steps.add_calls(change.granted_at, change.calls);
            if result.is_some() {
                steps.add_result(now, self.results, error);
            }
        }
        if let (Some(permit), Some(failed_try)) = (change.permit, failed_try) {
            self.remember_try(permit, failed_try);
        }
    }

    fn remember_try(&mut self, permit: PermitId, failed: FailedTry) {
        self.by_call_id.extend(failed.call_id.map(|id| (id, permit)));
        self.failed_tries.insert(permit, failed);
        if self.failed_tries.len() > FAILED_TRIES_MAX
            && let Some(&oldest) = self.failed_tries.keys().next()
        {
            self.forget_try(oldest);
        }
    }

    fn sweep(&mut self, now: ClusterTime, exists: impl Fn(&ResourceName) -> bool) {
        self.resources.retain(|name, Shared(tally)| {
            if tally.groups.iter().any(|(_, steps)| !steps.is_needed(now)) {
                Arc::make_mut(tally).groups.retain(|(_, steps)| steps.is_needed(now));
            }
            (tally.total.is_needed(now) || !tally.groups.is_empty()) && exists(name)
        });
        self.groups = self.resources.values().map(|tally| tally.0.groups.len()).sum();
    }
}

impl ResourceTally {
    /// The index of the call's group, if there is room for it. `all_groups` counts the groups of all resources.
    fn find_or_add_group(&mut self, change: &CallChange, all_groups: &mut usize) -> Option<usize> {
        let other_endpoints = Default::default();
        for (endpoint, groups_max) in
            [(&change.endpoint, ENDPOINTS_MAX), (&other_endpoints, 2 * ENDPOINTS_MAX)]
        {
            let is_its_group =
                |group: &CallGroup| group.endpoint == *endpoint && group.consumer == change.consumer;
            if let Some(index) = self.groups.iter().position(|(group, _)| is_its_group(group)) {
                return Some(index);
            }
            if self.groups.len() < groups_max && *all_groups < GROUPS_MAX {
                let group = CallGroup { consumer: change.consumer.clone(), endpoint: endpoint.clone() };
                self.groups.push((group, RecentSteps::default()));
                *all_groups += 1;
                return Some(self.groups.len() - 1);
            }
        }
        None
    }
}

impl<C> Encode<C> for Shared {
    fn encode<W: encode::Write>(
        &self,
        e: &mut Encoder<W>,
        ctx: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        self.0.encode(e, ctx)
    }
}

impl<'b, C> Decode<'b, C> for Shared {
    fn decode(d: &mut Decoder<'b>, ctx: &mut C) -> Result<Shared, decode::Error> {
        ResourceTally::decode(d, ctx).map(|tally| Shared(Arc::new(tally)))
    }
}
