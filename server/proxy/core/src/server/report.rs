//! The proxy's periodic work: refreshing its upstreams, and reporting its status to the cluster.
//!
//! `Proxy::extension` has the
//! hooks through which a higher crate adds deferred calls.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed, time::Duration};

use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep, timeout};
use tollgate_client::v1::{FailingTenant, ProxyUpstream, ReportProxyRequest};
use tollgate_definitions::text::plain_text;
use tollgate_model::LostCalls;
use tollgate_net::tls::Role;
use tollgate_runtime::clock;
use tracing::debug;

use super::{Proxy, health};
use crate::{
    parts::{proxy_error::ProxyError, reason::Reason},
    state::{instances::Instances, upstream::Upstream},
    tenant::{has_refresh_token, maintain_grants_once},
};

const REFRESH_EVERY: Duration = Duration::from_secs(2);

/// The maximum number of upstreams that are refreshed concurrently.
const REFRESHES_MAX: usize = 64;

/// The shortest and longest period that the cluster accepts in a proxy's status report.
const PERIOD_MIN: Duration = Duration::from_millis(1);
const PERIOD_MAX: Duration = Duration::from_secs(3_600);

/// The cluster's bounds on a report.
const DETAIL_BYTES_MAX: usize = 500;
const NAME_BYTES_MAX: usize = 200;
const FAILING_TENANTS_MAX: usize = 500;

/// The state of a proxy's periodic status reports to the cluster.
pub struct ReportState {
    /// When the proxy last reported its status to the cluster.
    last_sent_at: Instant,
    /// Whether that report has failed.
    has_failed: bool,
    is_shutting_down: bool,
}

impl Default for ReportState {
    fn default() -> ReportState {
        ReportState { last_sent_at: Instant::now(), has_failed: false, is_shutting_down: false }
    }
}

impl Proxy {
    /// Periodically reloads definitions and secrets, and reports this proxy's status to the cluster. Never
    /// returns.
    pub async fn maintain(&self) {
        tokio::join!(
            self.refresh_periodically(),
            self.report_periodically(),
            self.maintain_grants_periodically()
        );
    }

    /// Sets whether the reports say that the last reload of the configuration has failed.
    pub fn set_config_rejected(&self, is_rejected: bool) {
        self.is_config_rejected.store(is_rejected, Relaxed);
    }

    async fn maintain_grants_periodically(&self) {
        loop {
            let pause = maintain_grants_once(&self.context, &self.upstreams()).await;
            sleep(pause).await;
        }
    }

    /// Periodically rereads definitions and secrets, and removes expired cache entries.
    async fn refresh_periodically(&self) {
        loop {
            let upstreams = self.upstreams();
            stream::iter(upstreams.instances())
                .for_each_concurrent(REFRESHES_MAX, |instances| instances.refresh())
                .await;
            for upstream in upstreams.iter() {
                upstream.warn_of_ineffective_settings(upstreams.iter());
            }
            self.context.grants.sweep();

            if let Some(disk) = self.context.disk.get()
                && let Ok(Some(bytes)) = timeout(REFRESH_EVERY, disk.sweep()).await
            {
                self.context.metrics.cache_bytes.set(bytes as i64);
            }
            // Do not keep upstreams alive during the pause, because a reload may replace them.
            drop(upstreams);

            // A reload starts the next round at once.
            let reloaded = self.switched.notified();
            let _ = timeout(REFRESH_EVERY, reloaded).await;
        }
    }

    /// Tells the cluster that this proxy is shutting down on purpose. Otherwise the cluster would list the
    /// proxy as gone, as it does after a crash.
    pub async fn sign_off(&self) {
        self.reporting.lock().await.is_shutting_down = true;
        self.report().await;
    }

    async fn report_periodically(&self) {
        loop {
            sleep(REFRESH_EVERY).await;
            self.report().await;
        }
    }

    /// The time until the first certificate ends that is due for renewal.
    fn certificate_ends_in(&self) -> Option<Duration> {
        let due = [Role::Own, Role::Authority].map(|role| self.certificates.first_due(role));
        let ends_at = due.into_iter().flatten().min()?;
        Some(Duration::from_nanos(ends_at.0.saturating_sub(clock::wall().0).max(0).unsigned_abs()))
    }

    async fn report(&self) {
        // Reports are sent one at a time, so that an earlier report cannot arrive after the shutdown report.
        let mut reporting = self.reporting.lock().await;
        let period = reporting.last_sent_at.elapsed().clamp(PERIOD_MIN, PERIOD_MAX);
        reporting.last_sent_at = Instant::now();

        let certificate_ends_in = self.certificate_ends_in().and_then(|time| time.try_into().ok());
        let mut room = FAILING_TENANTS_MAX;
        let mut room_for_lost_calls = LostCalls::PER_REPORT_MAX;
        let mut upstreams = Vec::new();
        for instances in self.upstreams().instances() {
            let mut upstream = upstream_report(instances, self.extension.problem(), &mut room);
            upstream.is_config_rejected = self.is_config_rejected.load(Relaxed);
            upstream.certificate_ends_in = certificate_ends_in;
            upstream.lost_calls.truncate(room_for_lost_calls);
            room_for_lost_calls -= upstream.lost_calls.len();
            upstreams.push(upstream);
        }
        self.extension.complete_report(&mut upstreams);

        let report = ReportProxyRequest {
            address: self.context.settings.name.clone(),
            period: period.try_into().ok(),
            upstreams,
            stays: !reporting.is_shutting_down,
        };
        let response = self.context.client.clone().with_deadline(REFRESH_EVERY).report_proxy(report).await;
        // Only a report that succeeds after a failure shows a recovery. A cluster that is overloaded, or
        // whose disks are full, takes reports while it refuses permits.
        if reporting.has_failed && response.is_ok() {
            self.resolve_failures(Reason::ClusterUnavailable);
        }
        reporting.has_failed = response.is_err();
        match response {
            Ok(response) => self.extension.follow_response(response),
            Err(error) => debug!(%error, "could not report the proxy's status to the cluster"),
        }
    }
}

/// Collects an upstream's statistics since the last report, and starts a new period. `room` is the number of
/// failing tenants that still fit into the report, and is reduced by the number that this upstream adds.
fn upstream_report(
    instances: &Instances,
    proxy_problem: Option<ProxyError>,
    room: &mut usize,
) -> ProxyUpstream {
    let upstream = &instances.upstream;
    let failing = instances.failing_tenants();
    let mut failing_tenants = Vec::new();
    let mut by_cause = BTreeMap::<String, u64>::new();
    for (resource, failure) in &failing {
        *by_cause.entry(failure.cause.code().to_owned()).or_default() += 1;
        if resource.len() <= NAME_BYTES_MAX && failing_tenants.len() < *room {
            let detail = plain_text(&failure.message, DETAIL_BYTES_MAX);
            failing_tenants.push(FailingTenant { resource: resource.clone(), detail });
        }
    }
    *room -= failing_tenants.len();

    let backlog = upstream.waiters.backlog();
    let (calls, cached) = upstream.counts.recent.end_period();
    let health_error = health::check_upstream(upstream, proxy_problem).err();
    let error_code = health_error.as_ref().map_or("", |error| error.reason.code());
    let detail = health_error.as_ref().map_or("", |error| &error.message);
    let cause = cause_for_alerts(upstream, health_error.as_ref());
    ProxyUpstream {
        resource: upstream.resource().to_owned(),
        calls,
        cached,
        waiting: backlog.waiting,
        longest_wait: backlog.longest_wait.try_into().ok(),
        problem: error_code.to_owned(),
        detail: plain_text(detail, DETAIL_BYTES_MAX),
        failures: upstream.counts.recent.failures().into_iter().collect(),
        failing_tenant_count: failing.len() as u64,
        failing_tenants,
        failing_tenants_by_cause: by_cause.into_iter().collect(),
        cause: cause.map_or("", Reason::code).to_owned(),
        awaits_success: upstream.counts.recent.awaits_success(),
        requires_tokens: upstream.context.settings.require_tokens,
        lost_calls: upstream.lost_calls.take(),
        // `Proxy::report` and the extension fill these in.
        is_config_rejected: false,
        certificate_ends_in: None,
        deferred: None,
    }
}

/// The exact cause of a failed health check, or else a warning about an upstream that passes the check.
fn cause_for_alerts(upstream: &Upstream, health_error: Option<&ProxyError>) -> Option<Reason> {
    match health_error {
        Some(error) => Some(error.cause),
        // The refreshes of idle OAuth grants are suspended until an operator acts.
        None if has_refresh_token(upstream) && upstream.context.grants.is_upkeep_suspended() => {
            Some(Reason::RefreshesHeld)
        }
        None => cause_within_proxy(upstream),
    }
}

/// Returns the cause of frequent failures that arise in the proxy itself, such as a missing credential.
/// Nothing else would reveal them for a template: failed calls do not fail its health check, and the cluster
/// gets no feedback about these calls.
fn cause_within_proxy(upstream: &Upstream) -> Option<Reason> {
    let problem = upstream.counts.recent.problem()?;
    let arises_in_proxy = matches!(
        problem.reason,
        Reason::NoCredential
            | Reason::Misconfigured
            | Reason::TokenRejected
            | Reason::TooManyInstances
            | Reason::TooManyScopeValues
            | Reason::Overloaded
            | Reason::NoStore
            | Reason::StoreFull
    );
    arises_in_proxy.then_some(problem.cause)
}
