//! Finds the resources that are in trouble: their vendor calls fail, or a proxy reports a problem or a backlog for them.
//!
//! A proxy's report has one upstream for each resource that the proxy serves. An upstream for the template `hubspot/*` also covers
//! the template's instances, such as `hubspot/acme`.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::ResourceName;
use tollgate_replica::call::{FailedCalls, ProxyReport, ProxyUpstream, Troubles};

/// Whether `upstream` serves the template of `instance`, and has a problem of its own or with that instance's tenant.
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

/// Collects the resources that have failed calls, or for which a proxy reports a problem or a backlog.
pub fn troubles_by_resource(
    failures: BTreeMap<ResourceName, FailedCalls>,
    proxies: &[ProxyReport],
) -> BTreeMap<ResourceName, Troubles> {
    let mut troubles = BTreeMap::new();
    for (name, failures) in failures {
        troubles.insert(name, Troubles { failures, ..Troubles::default() });
    }
    for upstream in proxies.iter().flat_map(|report| &report.upstreams) {
        let has_problem = !upstream.problem.is_empty() || !upstream.cause.is_empty();
        if has_backlog(upstream) || has_problem || upstream.failing_tenant_count > 0 {
            troubles.entry(upstream.resource.clone()).or_default();
        }
    }

    // A resource in trouble gets the reports of all its proxies, including the healthy ones.
    for report in proxies {
        for upstream in &report.upstreams {
            if let Some(troubles) = troubles.get_mut(&upstream.resource) {
                troubles.proxies.push(ProxyReport {
                    address: report.address.clone(),
                    upstreams: vec![upstream.clone()],
                    ..*report
                });
            }
        }
    }
    troubles
}
