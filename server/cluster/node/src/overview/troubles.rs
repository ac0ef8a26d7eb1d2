//! Finds the resources for which a proxy reports a problem or a backlog.
//!
//! A proxy's report has one upstream for each resource that the proxy serves. An upstream for the template
//! `hubspot/*` also covers the template's instances, such as `hubspot/acme`.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::ResourceName;
use tollgate_monitor::{ProxyReport, ProxyUpstream};

/// Whether `upstream` serves the template of `instance`, and has a problem of its own or with that instance's
/// tenant.
pub fn reports_problem_for_instance(upstream: &ProxyUpstream, instance: &ResourceName) -> bool {
    let has_problem = !upstream.problem.is_empty() || upstream.failure_of_tenant(instance).is_some();
    has_problem && upstream.resource.is_template_for(instance)
}

pub fn resources_with_backlog(proxies: &[ProxyReport]) -> BTreeSet<ResourceName> {
    let upstreams = proxies.iter().flat_map(|report| &report.upstreams);
    upstreams.filter(|upstream| has_backlog(upstream)).map(|upstream| upstream.resource.clone()).collect()
}

fn has_backlog(upstream: &ProxyUpstream) -> bool {
    upstream.deferred.as_ref().is_some_and(|calls| calls.waiting > 0)
}

/// Reduces a report to the upstreams of templates. Returns `None` if it has none.
pub fn only_template_upstreams(report: &ProxyReport) -> Option<ProxyReport> {
    let upstreams: Vec<_> =
        report.upstreams.iter().filter(|upstream| upstream.resource.is_template()).cloned().collect();
    if upstreams.is_empty() {
        return None;
    }
    Some(ProxyReport { address: report.address.clone(), upstreams, ..*report })
}

/// The reports of the proxies of each resource, reduced to that resource's upstream.
pub fn reports_by_resource(proxies: &[ProxyReport]) -> BTreeMap<ResourceName, Vec<ProxyReport>> {
    let mut by_resource = BTreeMap::<_, Vec<_>>::new();
    for report in proxies {
        for upstream in &report.upstreams {
            let reduced =
                ProxyReport { address: report.address.clone(), upstreams: vec![upstream.clone()], ..*report };
            by_resource.entry(upstream.resource.clone()).or_default().push(reduced);
        }
    }
    by_resource
}

/// The resources for which a proxy reports a problem or a backlog.
pub fn resources_in_trouble(proxies: &[ProxyReport]) -> impl Iterator<Item = &ResourceName> {
    let is_in_trouble = |upstream: &&ProxyUpstream| {
        let has_problem = !upstream.problem.is_empty() || !upstream.cause.is_empty();
        has_backlog(upstream) || has_problem || upstream.failing_tenant_count > 0
    };
    proxies
        .iter()
        .flat_map(|report| &report.upstreams)
        .filter(is_in_trouble)
        .map(|upstream| &upstream.resource)
}
