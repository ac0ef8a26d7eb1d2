//! The proxies' part of the overview. A proxy sends one report for each of its upstreams (vendor APIs).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tollgate_proto::v1::{DeferredCalls, Import, ProxyOverview, ProxyUpstream};

use crate::{
    reason::Reason,
    text::{duration::from_wire, thousands},
};

/// The problem of a proxy that has stopped reporting without shutting down.
pub const GONE: &str = Reason::Gone.code();

/// The problem of a proxy that has stopped while deferred calls wait that no other proxy sends.
pub const STRANDED: &str = Reason::Stranded.code();

/// The problem of a template some of whose tenants get no OAuth access token.
pub const TENANTS_FAIL: &str = Reason::TenantsFail.code();

/// Yields `(proxy address, resource, calls)` for each upstream with deferred calls that wait, have failed or
/// have an unknown outcome. Proxies that share a store count once.
pub fn backlogs(proxies: &[ProxyOverview]) -> impl Iterator<Item = (&str, &str, &DeferredCalls)> {
    let mut seen = BTreeSet::new();
    proxies.iter().filter_map(move |proxy| {
        let upstream = proxy.upstream.as_ref()?;
        let calls = upstream.deferred.as_ref()?;
        let is_empty = calls.waiting == 0 && calls.failed == 0 && calls.unknown == 0;
        if is_empty || !seen.insert((calls.store_id, &upstream.resource)) {
            return None;
        }
        Some((proxy.address.as_str(), upstream.resource.as_str(), calls))
    })
}

/// Each import, with the resource of its upstream. Proxies that share a store count once.
pub fn imports(proxies: &[ProxyOverview]) -> impl Iterator<Item = (&str, &Import)> {
    let mut seen = BTreeSet::new();
    let mut imports = Vec::new();
    for upstream in proxies.iter().filter_map(|proxy| proxy.upstream.as_ref()) {
        let Some(calls) = &upstream.deferred else { continue };
        let resource = upstream.resource.as_str();
        if !calls.imports.is_empty() && seen.insert((calls.store_id, resource)) {
            imports.extend(calls.imports.iter().map(|import| (resource, import)));
        }
    }
    imports.into_iter()
}

/// `running`, `paused`, `cancelled` or `finished`.
pub fn import_state(import: &Import) -> &'static str {
    match import.waiting {
        0 if import.cancelled > 0 => "cancelled",
        0 => "finished",
        waiting if import.paused >= waiting => "paused",
        _ => "running",
    }
}

/// A proxy's counts as rates.
#[derive(Clone, Debug)]
pub struct ProxyRow {
    /// The proxy.
    pub address: String,
    /// The upstream's resource.
    pub resource: String,
    /// Calls that it answers each second.
    pub calls_per_second: f64,
    /// The share of them that it answers without the vendor: 0 to 1.
    pub cached_share: f64,
    /// Calls that wait.
    pub waiting: u64,
    /// How long the oldest of them has waited.
    pub longest_wait: Duration,
    /// `working`, or what is wrong, such as `vendor unreachable`.
    pub health: String,
    /// What is wrong, in a sentence.
    pub detail: String,
    /// The calls that failed in the last minute, by cause.
    pub failures: BTreeMap<String, u64>,
}

impl From<&ProxyOverview> for ProxyRow {
    fn from(proxy: &ProxyOverview) -> ProxyRow {
        let upstream = proxy.upstream.clone().unwrap_or_default();
        let period = proxy.period.map(from_wire).filter(|period| !period.is_zero());
        let health = health_in_words(&upstream);
        let detail = match upstream.failing_tenants.first() {
            Some(tenant) if upstream.problem.is_empty() => tenant.detail.clone(),
            _ => upstream.detail,
        };
        ProxyRow {
            address: proxy.address.clone(),
            resource: upstream.resource,
            calls_per_second: period.map_or(0.0, |period| upstream.calls as f64 / period.as_secs_f64()),
            cached_share: upstream.cached as f64 / upstream.calls.max(1) as f64,
            waiting: upstream.waiting,
            longest_wait: upstream.longest_wait.map(from_wire).unwrap_or_default(),
            health,
            detail,
            failures: upstream.failures.into_iter().collect(),
        }
    }
}

/// Names the upstream's worst trouble: a failed health check (`problem`), else failing tenants, else any
/// reported `cause`.
fn health_in_words(upstream: &ProxyUpstream) -> String {
    if !upstream.problem.is_empty() {
        return code_in_words(&upstream.problem);
    }
    match upstream.failing_tenant_count {
        0 if upstream.cause.is_empty() => "working".to_owned(),
        0 => code_in_words(&upstream.cause),
        1 => "1 tenant fails".to_owned(),
        count => format!("{} tenants fail", thousands(count)),
    }
}

/// Turns `VENDOR_UNREACHABLE` into `vendor unreachable`.
fn code_in_words(code: &str) -> String {
    code.to_lowercase().replace('_', " ")
}
