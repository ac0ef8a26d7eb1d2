//! Looks up resources and tokens, and counts what the cluster stores.

use super::View;
use crate::model::{
    Acquire, CacheQuery, CacheStatus, CallTarget, FeedbackRules, ResourceName, ResourcePattern, Restrict,
    StoredResource, TokenId, Tokens,
};

/// Totals across all resources, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of resources.
    pub resources: u64,
    /// Permits that hold slots, or whose cost a release can still correct.
    pub permits_live: u64,
    /// Permits that have a lease, or whose lease has expired but whose slots are not reclaimed yet.
    pub permits_leased: u64,
    /// The number of leases that have ever expired.
    pub leases_expired: u64,
    /// The number of cached results of coalesced calls.
    pub results: u64,
    /// The approximate memory use of the cached results.
    pub result_bytes: u64,
    /// The memory use of all counters, with each counter at its largest possible size.
    pub counter_bytes: u64,
    /// How often a circuit breaker has opened to stop calls, including each time that it opened again because
    /// a test call failed.
    pub circuits_opened: u64,
}

impl<'a> View<'a> {
    /// One resource, with the pauses that are in force at the view's time.
    pub fn resource(&self, name: &ResourceName) -> Option<StoredResource> {
        let now = self.now.cluster;
        self.limiter.up_to_date_state(name).map(|state| self.limiter.describe_resource(&state, now))
    }

    /// Returns a page of at most `max` resources in name order, and whether more follow. The names sort after
    /// `after`, start with `prefix`, and match one of the patterns in `within` unless that is empty.
    /// Instances of templates are listed only `with_instances`.
    pub fn resources(
        &self,
        after: Option<&ResourceName>,
        prefix: &str,
        within: &[ResourcePattern],
        with_instances: bool,
        max: usize,
    ) -> (Vec<StoredResource>, bool) {
        let names: &mut dyn Iterator<Item = &ResourceName> = if with_instances {
            &mut self.limiter.resources.names_after(after)
        } else {
            &mut self.limiter.catalog.defined().iter_after(after).map(|(name, ())| name)
        };
        let mut matching = names
            .skip_while(|name| name.as_str() < prefix)
            .take_while(|name| name.as_str().starts_with(prefix))
            .filter(|name| within.is_empty() || within.iter().any(|pattern| pattern.matches(name)))
            .filter_map(|name| self.resource(name));
        let page = matching.by_ref().take(max).collect();
        (page, matching.next().is_some())
    }

    /// The names of the defined resources that a later state no longer has.
    pub fn resources_missing_in(&self, later: View<'a>) -> impl Iterator<Item = &'a ResourceName> + use<'a> {
        self.limiter
            .catalog
            .defined()
            .iter()
            .map(|(name, ())| name)
            .filter(move |name| !later.limiter.catalog.defined().contains_key(name))
    }

    /// Totals for metrics, such as the number of resources, of live permits, and of leases that have ever
    /// expired.
    pub fn totals(&self) -> Totals {
        let (results, result_bytes) = self.limiter.results.count_and_bytes();
        Totals {
            resources: self.limiter.resources.len() as u64,
            permits_live: self.limiter.permits.table().len() as u64,
            permits_leased: self.limiter.permits.table().leased_count() as u64,
            leases_expired: self.limiter.permits.leases_expired(),
            results,
            result_bytes,
            counter_bytes: self.limiter.counter_bytes.get(),
            circuits_opened: self.limiter.circuits_opened,
        }
    }

    /// The feedback settings of the resource that was called. `None` if the resource or the permit is not
    /// found.
    pub fn feedback_rules(&self, called: &CallTarget) -> Option<&'a FeedbackRules> {
        let resource = match called {
            CallTarget::Permit(permit) => &self.limiter.permits.get(*permit)?.resource,
            CallTarget::Resource { resource, .. } => resource,
        };
        self.limiter.state_or_template(resource).map(|state| &*state.definition().feedback)
    }

    /// Whether there is such a resource, or a template that would create it.
    pub fn has_resource(&self, name: &ResourceName) -> bool {
        self.limiter.state_or_template(name).is_some()
    }

    /// The tokens of the cluster.
    pub fn tokens(&self) -> &'a Tokens {
        self.limiter.catalog.tokens()
    }

    /// The restrictions that are in force at a resource, as the commands that would set them.
    pub fn restrictions(&self, name: &ResourceName) -> Vec<Restrict> {
        let Some(state) = self.limiter.resources.get(name) else { return Vec::new() };
        state.health.restrictions(&state.limits, self.now.cluster)
    }

    /// The template of the instance `name`, whether or not that instance exists yet. `None` for an explicitly
    /// defined resource, including an override and a template.
    pub fn template_of(&self, name: &ResourceName) -> Option<&'a ResourceName> {
        self.limiter.template_of(name)
    }

    /// Whether a change of a template has still to reach some of its instances.
    pub fn has_pending_template_changes(&self) -> bool {
        self.limiter.has_pending_template_changes()
    }

    /// How much a team may use of a cluster-wide capacity, such as leases, whose total is `total`. A
    /// caller without a token may use all of it.
    pub fn share(&self, team: Option<TokenId>, total: u64) -> u64 {
        self.limiter.share(team, total)
    }

    /// Reports which cached responses are still valid for the queried cache key. `None` if the resource does
    /// not exist.
    pub fn cache_status(&self, query: &CacheQuery) -> Option<CacheStatus> {
        self.limiter.cache_status(query, self.now.cluster)
    }

    /// The index of the first resource of a request whose instance does not exist yet. Such a request must go
    /// through the log before it can wait in the queue.
    pub fn missing_instance(&self, acquire: &Acquire) -> Option<u32> {
        if !self.limiter.catalog.has_templates() {
            return None;
        }
        for (index, name) in (0..).zip(acquire.resources()) {
            if self.limiter.resources.get(name).is_none() && self.limiter.template_for(name).is_some() {
                return Some(index);
            }
        }
        None
    }

    /// Whether there are no resources and no tokens.
    pub fn is_empty(&self) -> bool {
        self.limiter.resources.len() == 0 && self.limiter.catalog.tokens().iter().next().is_none()
    }
}
