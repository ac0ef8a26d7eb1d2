//! Remembers the problems that proxies have reported, so that an alert does not end just because its proxy
//! has stopped. A problem concerns either an upstream or a store.
//!
//! The leader keeps the problems in memory. When a proxy stops, its problems also go into the log, from which
//! the next leader restores them.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::{Nanos, ResourceName};

use super::{DeferredCalls, ProxyId, ProxyReport, ProxyUpstream};

/// The maximum number of problems that are remembered. Further problems disappear when their proxy stops.
const ENTRIES_MAX: usize = 1_000;

/// A store counts as a problem while at least this much of it is used, so that its alert stays open.
const NEARLY_FULL_PERCENT: u32 = 90;

/// The last reported problem of each upstream and store.
#[derive(Default)]
pub struct UnresolvedProblems {
    entries: BTreeMap<(ResourceName, Subject), Entry>,
}

/// The part of a proxy that has a problem.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Upstream,
    /// The store with this id.
    Store(u64),
}

struct Entry {
    proxy: ProxyId,
    upstream: ProxyUpstream,
    reported_at: Nanos,
}

impl UnresolvedProblems {
    /// Replaces the problems that this report supersedes with the report's own problems.
    pub fn update(&mut self, proxy: &ProxyId, report: &ProxyReport, now: Nanos) {
        let resources: BTreeSet<_> = report.upstreams.iter().map(|upstream| &upstream.resource).collect();
        let reported_store =
            report.upstreams.iter().find_map(|upstream| Some(upstream.deferred.as_ref()?.store));
        self.entries.retain(|(resource, subject), entry| {
            if !resources.contains(resource) {
                // Drop the problem if it came from this proxy, because the upstream was removed from the
                // proxy's configuration.
                return entry.proxy != *proxy;
            }
            // The report supersedes the problems of the upstream itself, and those of the store that it
            // names.
            let Subject::Store(store) = *subject else { return false };
            if Some(store) == reported_store {
                return false;
            }
            // The report says nothing about other stores, so their problems stay, unless this proxy has
            // switched its store.
            let is_store_replaced = entry.proxy == *proxy && reported_store.is_some();
            !is_store_replaced
        });
        self.add(proxy, problems_in(report), now);
    }

    /// Adds a proxy's problems, except where another report on the same resource and store is already known.
    pub fn add(&mut self, proxy: &ProxyId, problems: Vec<ProxyUpstream>, now: Nanos) {
        for upstream in problems {
            if self.entries.len() < ENTRIES_MAX {
                let subject = match &upstream.deferred {
                    Some(calls) => Subject::Store(calls.store),
                    None => Subject::Upstream,
                };
                let key = (upstream.resource.clone(), subject);
                self.entries.entry(key).or_insert(Entry { proxy: proxy.clone(), upstream, reported_at: now });
            }
        }
    }

    /// The problems that this proxy was the last to report.
    pub fn last_reported_by(&self, proxy: &ProxyId) -> Vec<ProxyUpstream> {
        self.entries
            .values()
            .filter(|entry| entry.proxy == *proxy)
            .map(|entry| entry.upstream.clone())
            .collect()
    }

    /// Forgets a problem if its resource is deleted, or if its last report came before `oldest`.
    pub fn sweep(&mut self, oldest: Nanos, exists: impl Fn(&ResourceName) -> bool) {
        self.entries.retain(|(resource, _), entry| entry.reported_at >= oldest && exists(resource));
    }

    /// Returns one report for each problem that was last reported at least `silence` ago. Its `period` is the
    /// time since then. `stays` is false, which means that the proxy is not expected to be running.
    pub fn reports(&self, silence: Nanos, now: Nanos) -> Vec<ProxyReport> {
        let mut reports = Vec::new();
        for entry in self.entries.values() {
            let period = now.saturating_sub(entry.reported_at);
            if period >= silence {
                let upstreams = vec![entry.upstream.clone()];
                reports.push(ProxyReport {
                    address: entry.proxy.address.clone(),
                    period,
                    upstreams,
                    stays: false,
                });
            }
        }
        reports
    }
}

/// Reduces a report to its problems, with separate entries for an upstream and for its store.
pub fn problems_in(report: &ProxyReport) -> Vec<ProxyUpstream> {
    let mut problems = Vec::new();
    for upstream in &report.upstreams {
        problems.extend(upstream_problem(upstream));
        problems.extend(store_problem(upstream));
    }
    problems
}

/// Returns a copy of the upstream with only its failure details, or `None` if the upstream is healthy.
fn upstream_problem(upstream: &ProxyUpstream) -> Option<ProxyUpstream> {
    // This flag means that calls have failed and none has succeeded since. It keeps the alert open.
    let awaits_success =
        upstream.awaits_success || !upstream.problem.is_empty() || !upstream.cause.is_empty();
    let has_problem = awaits_success || upstream.is_config_rejected || upstream.failing_tenant_count > 0;
    if !has_problem {
        return None;
    }
    Some(ProxyUpstream {
        problem: upstream.problem.clone(),
        failing_tenant_count: upstream.failing_tenant_count,
        failing_tenants_by_cause: upstream.failing_tenants_by_cause.clone(),
        is_config_rejected: upstream.is_config_rejected,
        awaits_success,
        ..ProxyUpstream::idle(upstream.resource.clone())
    })
}

/// Returns the counts of the upstream's deferred calls if any calls failed or are paused, or if the store is
/// nearly full.
fn store_problem(upstream: &ProxyUpstream) -> Option<ProxyUpstream> {
    let calls = upstream.deferred.as_deref()?;
    let has_failures = calls.failed > calls.not_found || calls.unknown > 0 || calls.failing_callbacks > 0;
    let is_nearly_full = calls.store_used_percent >= NEARLY_FULL_PERCENT;
    let has_problem = has_failures || calls.paused.is_some() || is_nearly_full;
    if !has_problem {
        return None;
    }
    let counts = DeferredCalls {
        notice: String::new(),
        dead_letters: Vec::new(),
        failed_by_error: Vec::new(),
        imports: Vec::new(),
        ..*calls
    };
    Some(ProxyUpstream { deferred: Some(Box::new(counts)), ..ProxyUpstream::idle(upstream.resource.clone()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: u64 = 1;
    const OTHER_STORE: u64 = 2;
    const SOME_FAILED: u64 = 5;
    const NONE_FAILED: u64 = 0;

    /// Processes a report from the proxy at `address`, and returns the number of remembered problems. If
    /// `failed` is positive, the report has two problems: failing tenants at the upstream, and failed calls
    /// in the store.
    fn report(
        unresolved: &mut UnresolvedProblems,
        address: &str,
        resource: &str,
        store: u64,
        failed: u64,
    ) -> usize {
        let upstream = ProxyUpstream {
            deferred: Some(Box::new(DeferredCalls { store, failed, ..DeferredCalls::default() })),
            failing_tenant_count: failed,
            ..ProxyUpstream::idle(ResourceName::new(resource).unwrap())
        };
        let report = ProxyReport {
            address: address.into(),
            period: Nanos::ZERO,
            upstreams: vec![upstream],
            stays: true,
        };
        unresolved.update(&ProxyId { address: address.into(), token: None }, &report, Nanos::ZERO);
        unresolved.reports(Nanos::ZERO, Nanos::ZERO).len()
    }

    #[test]
    fn a_proxy_problem_is_cleared_only_by_a_healthy_report_for_the_same_upstream_or_store() {
        let mut unresolved = UnresolvedProblems::default();
        assert_eq!(report(&mut unresolved, "old", "crm", STORE, SOME_FAILED), 2);
        assert_eq!(report(&mut unresolved, "new", "other", STORE, NONE_FAILED), 2);
        // Report the same upstream with another store. Only the problem of the first store remains.
        assert_eq!(report(&mut unresolved, "new", "crm", OTHER_STORE, NONE_FAILED), 1);
        assert_eq!(report(&mut unresolved, "new", "crm", STORE, NONE_FAILED), 0);
    }

    #[test]
    fn a_proxys_problems_are_forgotten_when_their_upstream_or_resource_is_removed() {
        let mut unresolved = UnresolvedProblems::default();
        report(&mut unresolved, "proxy", "crm", STORE, SOME_FAILED);
        assert_eq!(
            report(&mut unresolved, "proxy", "other", STORE, SOME_FAILED),
            2,
            "only the problems of `other` remain"
        );
        // No resource exists any more.
        unresolved.sweep(Nanos::ZERO, |_| false);
        assert!(unresolved.entries.is_empty());
    }
}
