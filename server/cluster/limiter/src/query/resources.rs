//! Looks up resources and tokens, and counts what the cluster stores.

use crate::{
    Limiter,
    model::{
        CallTarget, FeedbackRules, ResourceName, ResourcePattern, Restrict, Stamp, StoredResource, Tokens,
    },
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

impl Limiter {
    /// One resource, with the pauses that are in force at the time `stamp`.
    pub fn resource(&self, stamp: Stamp, name: &ResourceName) -> Option<StoredResource> {
        let now = self.now.max(stamp).cluster;
        self.up_to_date_state(name).map(|state| self.describe_resource(&state, now))
    }

    /// Returns a page of at most `max` resources in name order, and whether more follow. The names sort after
    /// `after`, start with `prefix`, and match one of the patterns in `within` unless that is empty.
    /// Instances of templates are listed only `with_instances`.
    pub fn resources(
        &self,
        stamp: Stamp,
        after: Option<&ResourceName>,
        prefix: &str,
        within: &[ResourcePattern],
        with_instances: bool,
        max: usize,
    ) -> (Vec<StoredResource>, bool) {
        let names: &mut dyn Iterator<Item = &ResourceName> = if with_instances {
            &mut self.resources.names_after(after)
        } else {
            &mut self.catalog.defined().iter_after(after).map(|(name, ())| name)
        };
        let mut matching = names
            .skip_while(|name| name.as_str() < prefix)
            .take_while(|name| name.as_str().starts_with(prefix))
            .filter(|name| within.is_empty() || within.iter().any(|pattern| pattern.matches(name)))
            .filter_map(|name| self.resource(stamp, name));
        let page = matching.by_ref().take(max).collect();
        (page, matching.next().is_some())
    }

    /// The names of the defined resources that a later state no longer has.
    pub fn resources_missing_in<'a>(&'a self, later: &'a Limiter) -> impl Iterator<Item = &'a ResourceName> {
        self.catalog
            .defined()
            .iter()
            .map(|(name, ())| name)
            .filter(|name| !later.catalog.defined().contains_key(name))
    }

    /// Totals for metrics, such as the number of resources, of live permits, and of leases that have ever
    /// expired.
    pub fn totals(&self) -> Totals {
        let (results, result_bytes) = self.results.count_and_bytes();
        Totals {
            resources: self.resources.len() as u64,
            permits_live: self.permits.table().len() as u64,
            permits_leased: self.permits.table().leased_count() as u64,
            leases_expired: self.permits.leases_expired(),
            results,
            result_bytes,
            counter_bytes: self.counter_bytes.get(),
            circuits_opened: self.circuits_opened,
        }
    }

    /// The feedback settings of the resource that was called. `None` if the resource or the permit is not
    /// found.
    pub fn feedback_rules(&self, called: &CallTarget) -> Option<&FeedbackRules> {
        let resource = match called {
            CallTarget::Permit(permit) => &self.permits.get(*permit)?.resource,
            CallTarget::Resource { resource, .. } => resource,
        };
        self.state_or_template(resource).map(|state| &*state.definition().feedback)
    }

    /// Whether there is such a resource, or a template that would create it.
    pub fn has_resource(&self, name: &ResourceName) -> bool {
        self.state_or_template(name).is_some()
    }

    /// The tokens of the cluster.
    pub fn tokens(&self) -> &Tokens {
        self.catalog.tokens()
    }

    /// The restrictions that are in force at a resource, as the commands that would set them.
    pub fn restrictions(&self, name: &ResourceName) -> Vec<Restrict> {
        let Some(state) = self.resources.get(name) else { return Vec::new() };
        state.health.restrictions(&state.limits, self.now.cluster)
    }
}
