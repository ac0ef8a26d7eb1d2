//! Tracks the proxies' periodic reports on the leader, so that operators can see which proxies run and which
//! have disappeared.
//!
//! Reports stay in the leader's memory. The log records only which proxies should be running, so that the
//! next leader notices a proxy that died at the same time as the previous leader.
//!
//! A proxy goes through these stages:
//!
//! 1. **Running.** It reports its upstreams with `stays: true`, which means "expect more reports".
//!    `store_report` keeps the report, and `update_record` queues a log record. The proxy is then *watched*.
//! 2. **Shutting down**, unless it crashes. It reports `stays: false`. `update_record` removes the record,
//!    unless the proxy leaves behind problems or a *backlog*: unfinished deferred calls in its store.
//! 3. **Silent**, after [`SILENT_AFTER`] without a report. `list` lists an upstream as `BACKLOG_STRANDED` if
//!    no running proxy has taken over its backlog, and otherwise as `GONE` if more reports were expected.
//! 4. **Forgotten.** `sweep` shrinks the record as other proxies take over, and removes it once it is empty,
//!    or after [`STRANDED_LISTED_FOR`].

mod deferred;
mod record;
mod report;
mod unresolved_problems;

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::{Limiter, LostCalls, Nanos, ResourceName, TokenId};

pub use self::{
    deferred::{DeadLetter, DeferredCalls, Import, ImportChange, ProxyRequest},
    record::{ProxyRecord, WatchedProxies, WatchedProxy},
    report::{ProxyId, ProxyReport, ProxyUpstream},
};
use self::{
    record::{StoreId, abandoned_upstreams, build_record, with_backlog_store, with_stranded_stores},
    unresolved_problems::{UnresolvedProblems, problems_in},
};
use crate::{Monitor, Replicated};

/// How long a proxy counts as running after its last report.
const SILENT_AFTER: Nanos = Nanos::from_secs(10);

/// How long a proxy that has stopped reporting is still listed, with the problem `GONE`, if other proxies
/// serve its upstreams.
const GONE_LISTED_FOR: Nanos = Nanos::from_secs(3_600);

/// How long a silent proxy and its problems are listed if no other proxy takes over.
const STRANDED_LISTED_FOR: Nanos = Nanos::from_secs(7 * 86_400);

/// The maximum number of requests that wait for one proxy's next report.
const REQUESTS_MAX: usize = 100;

/// The maximum number of running proxies, and also of proxies that the log records as expected to run.
/// Reports from further proxies are rejected.
const PROXIES_MAX: usize = 1_000;

/// The maximum number of upstreams of all proxies together.
const UPSTREAMS_MAX: usize = 20_000;

/// The error for a report that exceeds the bounds on proxies and upstreams.
#[derive(Debug, PartialEq, Eq)]
pub struct TooManyProxies {
    /// When another proxy may have fallen silent, and so have made room.
    pub retry_after: Nanos,
}

/// What the leader knows about proxies. The parameter `watched` of its methods holds the records that are in
/// the log.
#[derive(Default)]
pub struct Proxies {
    /// The last report of each running proxy, and when it arrived.
    reports: BTreeMap<ProxyId, ReceivedReport>,
    /// The time of each watched proxy's last report. If a proxy has not reported to this leader yet, the time
    /// at which this leader began to expect its reports.
    last_seen_at: BTreeMap<ProxyId, Nanos>,
    /// Changes to the set of watched proxies, to be written in the next log entry.
    unwritten_changes: BTreeMap<ProxyId, RecordChange>,
    /// The reported calls that the next log entry adds to the tally.
    unwritten_lost_calls: Vec<LostCalls>,
    /// The requests that wait for each proxy's next report.
    requests: BTreeMap<ProxyId, Vec<ProxyRequest>>,
    unresolved: UnresolvedProblems,
    /// Whether records include problems. `restore_problems` sets this once the log version allows it.
    logs_problems: bool,
}

/// A pending change to the log's record of one proxy.
enum RecordChange {
    Watch(WatchedProxy),
    Forget,
}

struct ReceivedReport {
    report: ProxyReport,
    arrived_at: Nanos,
}

impl ReceivedReport {
    /// Whether the report is so recent that its proxy counts as running.
    fn is_recent(&self, now: Nanos) -> bool {
        now.saturating_sub(self.arrived_at) < SILENT_AFTER
    }
}

impl Monitor {
    /// Stores a proxy's report, and returns the operators' requests that are queued for that proxy. The
    /// report's lost calls are dropped unless the leader `can_write` to the log.
    pub fn receive_proxy_report(
        &mut self,
        mut report: ProxyReport,
        token: Option<TokenId>,
        state: Replicated<'_>,
        can_write: bool,
        now: Nanos,
    ) -> Result<Vec<ProxyRequest>, TooManyProxies> {
        let proxies = &mut self.term.proxies;
        report.upstreams.retain(|upstream| state.limiter.view().has_resource(&upstream.resource));
        for upstream in &mut report.upstreams {
            let lost_calls = upstream.lost_calls.drain(..);
            if can_write {
                proxies.keep_lost_calls(lost_calls, state.limiter);
            }
        }
        let id = ProxyId { address: report.address.clone(), token };
        proxies.update_record(&id, &report, state.proxies, now);
        proxies.exchange_report_for_requests(id, report, now)
    }

    /// Queues an operator's request about deferred calls, to be delivered in the reply to a proxy's next
    /// report. Returns whether any proxy will get it.
    pub fn ask_proxies(&mut self, request: &ProxyRequest, now: Nanos) -> bool {
        self.term.proxies.queue_request(request, now)
    }

    /// Whether any record waits for a log entry.
    pub fn has_records(&self) -> bool {
        let proxies = &self.term.proxies;
        !proxies.unwritten_changes.is_empty() || !proxies.unwritten_lost_calls.is_empty()
    }

    /// Takes the records for the next log entry.
    pub fn take_records(&mut self) -> impl Iterator<Item = ProxyRecord> {
        self.term.proxies.take_records()
    }

    /// Updates the records of silent proxies.
    pub(crate) fn sweep_proxies(&mut self, state: Replicated<'_>, now: Nanos) {
        let proxies = &mut self.term.proxies;
        proxies.restore_problems(state.proxies, now);
        proxies.sweep(state.proxies, now);
        let oldest = now.saturating_sub(STRANDED_LISTED_FOR);
        proxies.unresolved.sweep(oldest, |name| state.limiter.view().has_resource(name));
    }

    /// Returns a report for each proxy that is running or has stopped reporting. Each report keeps only the
    /// upstreams whose resource passes the filter `is_wanted`.
    pub(crate) fn proxy_reports(
        &self,
        state: Replicated<'_>,
        now: Nanos,
        is_wanted: impl Fn(&ResourceName) -> bool,
    ) -> Vec<ProxyReport> {
        let is_wanted = |name: &ResourceName| is_wanted(name) && state.limiter.view().has_resource(name);
        self.term.proxies.list(state.proxies, now, is_wanted)
    }
}

impl Proxies {
    fn take_records(&mut self) -> impl Iterator<Item = ProxyRecord> {
        let changes =
            std::mem::take(&mut self.unwritten_changes).into_iter().map(|(id, change)| match change {
                RecordChange::Watch(proxy) => ProxyRecord::Watch(id, proxy),
                RecordChange::Forget => ProxyRecord::Forget(id),
            });
        changes.chain(self.unwritten_lost_calls.drain(..).map(ProxyRecord::LostCalls))
    }

    /// Keeps reported calls for the next log entry, as far as that has room for them.
    fn keep_lost_calls(&mut self, lost_calls: impl Iterator<Item = LostCalls>, limiter: &Limiter) {
        let room = LostCalls::PER_REPORT_MAX - self.unwritten_lost_calls.len();
        let known = lost_calls.filter(|lost| limiter.view().has_resource(&lost.resource));
        self.unwritten_lost_calls.extend(known.take(room));
    }

    /// Proxies can share a store, so only one proxy for each affected store gets the request.
    fn queue_request(&mut self, request: &ProxyRequest, now: Nanos) -> bool {
        // Prefer the proxies that have reported last, because they are the most likely to be alive.
        let mut reports: Vec<_> = self.reports.iter().collect();
        reports.retain(|(_, received)| received.report.stays && received.is_recent(now));
        reports.sort_by_key(|(_, received)| std::cmp::Reverse(received.arrived_at));

        let mut asked_stores = BTreeSet::new();
        for (id, received) in reports {
            let Some(store) = store_for_request(&received.report, request) else { continue };
            let waiting = self.requests.entry(id.clone()).or_default();
            if waiting.len() < REQUESTS_MAX && !asked_stores.contains(&store) {
                asked_stores.insert(store);
                // A repeated request moves to the end, instead of being delivered twice.
                waiting.retain(|earlier| earlier != request);
                waiting.push(request.clone());
            }
        }
        !asked_stores.is_empty()
    }

    /// The problems that stopped proxies have left behind.
    pub fn unresolved_problems(&self, now: Nanos) -> Vec<ProxyReport> {
        self.unresolved.reports(SILENT_AFTER, now)
    }

    /// Takes over the problems that earlier leaders have recorded. Only the first call has an effect.
    fn restore_problems(&mut self, watched: &WatchedProxies, now: Nanos) {
        if !self.logs_problems {
            self.logs_problems = true;
            for (id, proxy) in watched {
                self.unresolved.add(id, proxy.problems.clone(), now);
            }
        }
    }

    /// Stores a proxy's report, and returns the requests that are queued for that proxy.
    fn exchange_report_for_requests(
        &mut self,
        id: ProxyId,
        report: ProxyReport,
        now: Nanos,
    ) -> Result<Vec<ProxyRequest>, TooManyProxies> {
        let requests = self.requests.remove(&id).unwrap_or_default();
        let stored = self.store_report(id, report, now);
        if requests.is_empty() {
            stored?;
        }
        // Deliver the requests even if the report did not fit, because requests are kept only for proxies
        // with a stored report. If there is still no room, the proxy's next report gets the error.
        Ok(requests)
    }

    /// Stores a proxy's report in place of its previous report. Fails if there are too many proxies or
    /// upstreams.
    fn store_report(&mut self, id: ProxyId, report: ProxyReport, now: Nanos) -> Result<(), TooManyProxies> {
        self.reports.remove(&id);
        self.reports.retain(|_, received| received.is_recent(now));
        self.requests.retain(|id, _| self.reports.contains_key(id));
        if !has_room(self.reports.values().map(|received| received.report.upstreams.len()), &report) {
            return Err(TooManyProxies { retry_after: SILENT_AFTER });
        }
        self.unresolved.update(&id, &report, now);
        if !report.upstreams.is_empty() {
            self.reports.insert(id, ReceivedReport { report, arrived_at: now });
        }
        Ok(())
    }

    /// Starts, updates or stops watching a proxy, according to its report. The report says whether the proxy
    /// will keep running and which resources it serves. Any change is queued for the next log entry.
    fn update_record(&mut self, id: &ProxyId, report: &ProxyReport, watched: &WatchedProxies, now: Nanos) {
        // A running proxy reports its problems to the next leader by itself.
        let problems = if self.logs_problems && !report.stays { problems_in(report) } else { Vec::new() };
        let Some(proxy) =
            build_record(report.upstreams.iter().map(with_backlog_store), report.stays, problems)
        else {
            // Nothing is left to watch. Remove the record, whether it is in the log or still on its way
            // there.
            let was_tracked = self.last_seen_at.remove(id).is_some();
            if was_tracked || watched.contains_key(id) {
                self.unwritten_changes.insert(id.clone(), RecordChange::Forget);
            }
            return;
        };
        if watched.get(id) != Some(&proxy) {
            if !self.has_room_to_watch(id, report, watched) {
                return;
            }
            self.unwritten_changes.insert(id.clone(), RecordChange::Watch(proxy));
        }
        self.last_seen_at.insert(id.clone(), now);
    }

    /// Whether the proxy's record fits beside the other records, both logged and pending.
    fn has_room_to_watch(&self, id: &ProxyId, report: &ProxyReport, watched: &WatchedProxies) -> bool {
        let others = watched.iter().filter(|(other, _)| *other != id).map(|(_, other)| other);
        let pending = self.unwritten_changes.values().filter_map(|change| match change {
            RecordChange::Watch(proxy) => Some(proxy),
            RecordChange::Forget => None,
        });
        has_room(others.chain(pending).map(|other| other.upstreams.len()), report)
    }

    /// Stops watching proxies that have been silent for a long time, and forgets the backlogs that other
    /// proxies have taken over. Also drops a silent proxy if a proxy with another token now runs at its
    /// address.
    fn sweep(&mut self, watched: &WatchedProxies, now: Nanos) {
        let running_addresses: BTreeSet<_> = self.running(now).map(|report| report.address.clone()).collect();
        let served_backlogs = self.served_backlogs(now);
        let served_resources = self.served_resources(now);
        // Keep the time of a proxy that has just reported, because its record may not have reached the log
        // yet.
        self.last_seen_at
            .retain(|id, since| watched.contains_key(id) || now.saturating_sub(*since) < SILENT_AFTER);
        for (id, proxy) in watched {
            // A new leader measures the silence from its first sweep.
            let last_seen_at = *self.last_seen_at.entry(id.clone()).or_insert(now);
            let silence = now.saturating_sub(last_seen_at);
            if silence < SILENT_AFTER {
                continue;
            }
            let is_address_reused = running_addresses.contains(&id.address);
            let is_listed_as_gone =
                proxy.stays && is_still_missed(proxy, silence, &served_resources) && !is_address_reused;
            let problems = if self.logs_problems { self.unresolved.last_reported_by(id) } else { Vec::new() };
            let remaining_record = if silence < STRANDED_LISTED_FOR {
                build_record(with_stranded_stores(proxy, &served_backlogs), is_listed_as_gone, problems)
            } else {
                None
            };
            if remaining_record.as_ref() != Some(proxy) {
                self.unwritten_changes
                    .insert(id.clone(), remaining_record.map_or(RecordChange::Forget, RecordChange::Watch));
            }
        }
    }

    /// The resources that a running proxy serves.
    fn served_resources(&self, now: Nanos) -> BTreeSet<ResourceName> {
        let upstreams = self.running(now).flat_map(|report| &report.upstreams);
        upstreams.map(|upstream| upstream.resource.clone()).collect()
    }

    /// The resources and stores whose deferred calls a running proxy sends.
    fn served_backlogs(&self, now: Nanos) -> BTreeSet<(ResourceName, StoreId)> {
        let mut served_backlogs = BTreeSet::new();
        for report in self.running(now).filter(|report| report.stays) {
            for upstream in &report.upstreams {
                if let Some(calls) = &upstream.deferred {
                    served_backlogs.insert((upstream.resource.clone(), calls.store));
                }
            }
        }
        served_backlogs
    }

    fn running(&self, now: Nanos) -> impl Iterator<Item = &ProxyReport> {
        self.reports.values().filter(move |received| received.is_recent(now)).map(|received| &received.report)
    }

    /// Returns the reports of the running and silent proxies, sorted by address, with only the upstreams that
    /// pass `is_wanted`.
    fn list(
        &self,
        watched: &WatchedProxies,
        now: Nanos,
        is_wanted: impl Fn(&ResourceName) -> bool,
    ) -> Vec<ProxyReport> {
        let mut reports = Vec::new();
        for report in self.running(now) {
            let upstreams = report.upstreams.iter().filter(|upstream| is_wanted(&upstream.resource));
            reports.push(ProxyReport {
                address: report.address.clone(),
                upstreams: upstreams.cloned().collect(),
                ..*report
            });
        }

        // Add a report for each watched proxy that has fallen silent. Its `period` says for how long.
        let served_backlogs = self.served_backlogs(now);
        for (id, proxy) in watched {
            let Some(last_seen_at) = self.last_seen_at.get(id) else { continue };
            let silence = now.saturating_sub(*last_seen_at);
            let is_being_forgotten = matches!(self.unwritten_changes.get(id), Some(RecordChange::Forget));
            if silence < SILENT_AFTER || is_being_forgotten {
                continue;
            }
            let upstreams = abandoned_upstreams(proxy, &served_backlogs, &is_wanted);
            reports.push(ProxyReport {
                address: id.address.clone(),
                period: silence,
                upstreams,
                stays: false,
            });
        }

        reports.retain(|report| !report.upstreams.is_empty());
        reports.sort_by(|one, other| one.address.cmp(&other.address));
        reports
    }
}

/// The id of the proxy's store, if that store has the deferred calls that the request concerns.
fn store_for_request(report: &ProxyReport, request: &ProxyRequest) -> Option<StoreId> {
    for upstream in &report.upstreams {
        if upstream.resource == request.resource
            && let Some(calls) = &upstream.deferred
            && calls.has_calls_for(request)
        {
            return Some(calls.store);
        }
    }
    None
}

/// Whether a silent proxy is still missed: for [`GONE_LISTED_FOR`], and longer if some of its resources have
/// no other proxy.
fn is_still_missed(proxy: &WatchedProxy, silence: Nanos, served_resources: &BTreeSet<ResourceName>) -> bool {
    let is_replaced = proxy.upstreams.iter().all(|(resource, _)| served_resources.contains(resource));
    silence < GONE_LISTED_FOR || !is_replaced
}

/// Whether adding `report` stays within the limits on proxies and upstreams. `others` yields each other
/// proxy's number of upstreams.
fn has_room(others: impl Iterator<Item = usize> + Clone, report: &ProxyReport) -> bool {
    others.clone().count() < PROXIES_MAX && others.sum::<usize>() + report.upstreams.len() <= UPSTREAMS_MAX
}

#[cfg(test)]
mod tests;
