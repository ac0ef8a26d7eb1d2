//! The proxy's readiness and health checks.
//!
//! The proxy is *ready* if it can serve any of its upstreams, and *healthy* if all of them work.

use std::{sync::Arc, time::Duration};

use tollgate_definitions::duration;

use super::Proxy;
use crate::{
    parts::{proxy_error::ProxyError, reason::Reason},
    state::upstream::Upstream,
};

/// An upstream is stalled if the last rejected call would have to wait this long for a permit.
const STALLED_AFTER: Duration = Duration::from_secs(60);

impl Proxy {
    /// Fails if no upstream can be served. A long queue does not fail the check, because all proxies share
    /// the cluster's queue, so another proxy would be no faster.
    pub fn readiness(&self) -> Result<(), String> {
        let mut first_problem = None;
        for upstream in self.upstreams().iter() {
            // One upstream whose definition was read from the cluster is enough.
            let Some(problem) = upstream.definition.problem() else { return Ok(()) };
            first_problem.get_or_insert(problem.message);
        }
        first_problem.map_or(Ok(()), Err)
    }

    /// Returns whether all upstreams are healthy, and a text with one status line for each upstream.
    pub fn health(&self) -> (bool, String) {
        let mut is_healthy = true;
        let mut text = String::new();
        for upstream in self.upstreams().iter() {
            let state = check_upstream(upstream, self.extension.problem());
            is_healthy &= state.is_ok();
            let description = state.unwrap_or_else(|problem| problem.message);
            text += &format!("{}: {description}\n", upstream.resource());
        }
        (is_healthy, text)
    }

    /// Records that an outage of the cluster or the store has ended. The calls that failed in it with this
    /// reason then make no upstream unhealthy, although no call may follow that could show the recovery.
    pub fn resolve_failures(&self, reason: Reason) {
        for upstream in self.upstreams().iter() {
            upstream.last_failure.resolve(reason);
            upstream.counts.recent.resolve(reason);
        }
    }

    /// Updates the gauge metrics to their current values. Call it before each Prometheus scrape.
    pub fn update_metrics(&self) {
        let upstreams = self.upstreams();
        let gauges_of = |upstream: &'_ Arc<Upstream>| {
            let is_healthy = check_upstream(upstream, self.extension.problem()).is_ok();
            (upstream.resource().to_owned(), upstream.waiters.backlog(), is_healthy)
        };
        self.context.metrics.set_gauges(upstreams.iter().map(gauges_of));
        self.extension.update_metrics();
    }
}

/// Describes a working upstream, or returns its problem. `proxy_problem` is a problem of the whole proxy. It
/// comes from `Proxy::extension`, the hooks through which a higher crate adds deferred calls.
pub(super) fn check_upstream(
    upstream: &Upstream,
    proxy_problem: Option<ProxyError>,
) -> Result<String, ProxyError> {
    let problem = upstream.definition.problem().or_else(|| upstream.credentials.as_ref()?.problem());
    let problem = problem.or(proxy_problem);
    if let Some(problem) = problem {
        return Err(problem);
    }
    if let Some(failure) = upstream.last_failure.current()
        && concerns_all_calls(upstream, &failure)
    {
        return Err(failure);
    }

    let backlog = upstream.waiters.backlog();
    let seconds = |time: Duration| duration::format(Duration::from_secs(time.as_secs()));
    let queue = format!("{} waiting, the longest for {}", backlog.waiting, seconds(backlog.longest_wait));
    let stalled = |why| Err(ProxyError::unavailable(Reason::Stalled, format!("stalled: {why}")));
    // `blocked_for` is what remains of the wait of the last refused call. A wait without an end counts down
    // from `Duration::MAX`.
    let is_blocked_indefinitely = backlog.blocked_for > Duration::MAX / 2;
    if upstream.is_template() {
        // Report a template as healthy despite long waits or failed calls, because they may affect only one
        // tenant or model.
        Ok(format!("working: {queue}"))
    } else if is_blocked_indefinitely {
        stalled(format!("the last call was refused until an operator acts; {queue}"))
    } else if backlog.blocked_for >= STALLED_AFTER {
        stalled(format!("the next turn is {} away; {queue}", seconds(backlog.blocked_for)))
    } else {
        upstream.counts.recent.problem().map_or(Ok(format!("working: {queue}")), Err)
    }
}

/// Whether a failure concerns all calls of the upstream. With a template, such as `hubspot/*`, most failures
/// concern only one tenant or model, unless all share the failing host or credential.
fn concerns_all_calls(upstream: &Upstream, failure: &ProxyError) -> bool {
    match failure.reason {
        Reason::ClusterUnavailable => true,
        Reason::VendorUnreachable => !upstream.origin.has_tenant(),
        Reason::CredentialRejected | Reason::WritesUnknown => !upstream.selector.by_tenant,
        _ => !upstream.is_template(),
    }
}
