//! A snapshot of all resources and instances, with what the overview needs to sort and count them.
//!
//! Building a resource's row, with its explanation, costs far more than checking that the resource needs no
//! attention. So most rows are built lazily, when a page first shows them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Unbounded},
    sync::OnceLock,
    time::Duration,
};

use tollgate_definitions::message::duration;
use tollgate_history::{QuotaUsers, Tally, audit::Audit};
use tollgate_limiter::{ClusterTime, RecentCalls, ResourceFigures, ResourceName, ResourcesCopy, Token};
use tollgate_monitor::{
    Activity, Blocker, Delays, Figures, ProxyReport, QueueSummary, ReachedBound, Troubles,
};
use tollgate_presentation::{
    alerts::{FullLimit, Quota},
    health::STORAGE_FULL,
    overview::{Summary, row, template_row},
};
use tollgate_proto::v1::{
    ConsumerFigures, ExpiredLeases, GetResourceUsageResponse, GrantState, InstancesOverview,
    ResourceOverview, StoppedConsumer,
};

use super::{
    conditions::{
        full_limit, has_long_vendor_wait, has_open_circuit, is_paused_by_operator, may_need_attention,
        room_in,
    },
    instances::mark_partly_stopped_templates,
    listing::LastListing,
    quotas::quotas,
    troubles::{
        only_template_upstreams, reports_by_resource, reports_problem_for_instance, resources_in_trouble,
        resources_with_backlog,
    },
};
use crate::convert::{
    delays::{expired_leases, stopped_consumers},
    usage::{self, SCOPE_VALUES},
};

/// Maximum number of held slots that are counted for a resource's row in the overview.
const HELD_MAX: usize = 10_000;

/// Fewer leases without a release cost too little for an alert.
const UNRELEASED_MIN: u64 = 5;

/// A snapshot of all resources and proxies.
pub struct OverviewSnapshot {
    /// The resources and instances, sorted by name.
    pub entries: Vec<ResourceEntry>,
    /// The proxies' latest reports, sorted by address.
    pub proxies: Vec<ProxyReport>,
    /// The last problem reports of proxies that have stopped and have not been replaced.
    pub unresolved: Vec<ProxyReport>,
    /// The bounds on stored state at which requests keep failing.
    pub reached_bounds: Vec<ReachedBound>,
    /// Warnings about the whole cluster, such as a full disk.
    pub notices: Vec<String>,
    pub last_listing: LastListing,
    source: RowSource,
}

/// One resource in the overview: a cheap summary for sorting and filtering, and the full row, which is built
/// on first use.
pub struct ResourceEntry {
    pub name: ResourceName,
    /// For an instance, the name of its template.
    pub template: Option<ResourceName>,
    /// The state by which the overview sorts, filters and counts resources. A template's summary does not
    /// include its instances.
    pub summary: Summary,
    /// For an instance, the utilization of its fullest enforced limit, in millionths: 500,000 means half
    /// used. Otherwise 0.
    pub used_millionths: u128,
    /// For an instance, the number of concurrency slots in use. Otherwise 0.
    pub held_slots: u64,
    /// The usage of the limits whose period is a day or longer.
    pub quotas: Vec<Quota>,
    /// For a resource that grants nothing (is *stopped*), a limit that has no room.
    pub full_limit: Option<FullLimit>,
    /// How long the pause, the vendor's wait or the full limit lasts, if that is known.
    pub room_in: Option<Duration>,
    /// No request waits, and every limit has room.
    pub has_room: bool,
    /// The number of keys that the vendor has rejected.
    pub rejected_keys: u64,
    /// Whether a template stops new instances, while some existing instances grant permits. Its `summary` is
    /// then not stopped.
    pub is_partly_stopped: bool,
    /// Whether an operator has paused the whole resource.
    pub is_paused: bool,
    /// Whether the vendor has asked some or all calls to wait, and more than a minute (`SOON`) of that wait
    /// remains.
    pub has_long_vendor_wait: bool,
    /// Whether a circuit breaker stops calls because the vendor keeps failing.
    pub is_circuit_open: bool,
    row: OnceLock<Box<ResourceOverview>>,
}

/// A copy of the cluster's state, from which the overview's row for each resource is built.
struct RowSource {
    resources: ResourcesCopy,
    queues: BTreeMap<ResourceName, QueueSummary>,
    tally: Tally,
    audit: Audit,
    /// The resources that have failed calls, or for which a proxy reports a problem or a backlog.
    in_trouble: BTreeSet<ResourceName>,
    proxies: BTreeMap<ResourceName, Vec<ProxyReport>>,
    /// The proxies' reports, keeping only the upstreams whose resource is a template.
    template_proxies: Vec<ProxyReport>,
    /// The resources whose deferred calls wait.
    backlogs: BTreeSet<ResourceName>,
    storage_full: bool,
    /// For each resource, what delays its requests.
    delays: BTreeMap<ResourceName, Delays>,
    quota_users: QuotaUsers,
    now: ClusterTime,
}

impl OverviewSnapshot {
    /// Builds the snapshot. `figures` holds a copy of all resources and their recent failures. `activity` is
    /// the data that only the leader has, such as waiting requests.
    pub fn new(figures: Figures, activity: Activity) -> OverviewSnapshot {
        let Activity { storage_full, queues, proxies, unresolved, delays, reached_bounds } = activity;
        let notice = storage_full.then_some(STORAGE_FULL);
        let source = RowSource {
            backlogs: resources_with_backlog(&proxies),
            resources: figures.resources,
            queues: queues.into_iter().map(|queue| (queue.resource.clone(), queue)).collect(),
            in_trouble: resources_in_trouble(&proxies)
                .chain(figures.tally.with_failed_calls(figures.now).map(|(name, _)| name))
                .cloned()
                .collect(),
            tally: figures.tally,
            audit: figures.audit,
            proxies: reports_by_resource(&proxies),
            template_proxies: proxies.iter().filter_map(only_template_upstreams).collect(),
            storage_full,
            delays,
            quota_users: figures.quota_users,
            now: figures.now,
        };
        let mut entries: Vec<_> = source.resources.figures().map(|resource| source.entry(resource)).collect();
        entries.extend(source.failing_idle_instances());
        entries.sort_by(|left, right| left.name.cmp(&right.name));
        mark_partly_stopped_templates(&mut entries);
        OverviewSnapshot {
            entries,
            proxies,
            unresolved,
            reached_bounds,
            notices: notice.into_iter().map(str::to_owned).collect(),
            last_listing: LastListing::default(),
            source,
        }
    }

    /// Returns a resource's row in the overview, and builds it on first use.
    pub fn row(&self, entry: &ResourceEntry) -> ResourceOverview {
        entry.row.get_or_init(|| self.source.build_row(&entry.name)).as_ref().clone()
    }

    /// Builds a template's row. The row is not cached, because it summarises the instances that the caller's
    /// access token may see.
    pub fn template_row(
        &self,
        name: &ResourceName,
        instances: InstancesOverview,
        token: Option<&Token>,
    ) -> ResourceOverview {
        let mut usage = self.source.usage(name);
        if token.is_some_and(|token| !token.covers_whole(name)) {
            usage::hide_results(&mut usage);
        }
        template_row(name.as_str(), &usage, instances)
    }

    pub fn is_storage_full(&self) -> bool {
        self.source.storage_full
    }

    /// The recent calls of a resource. For a template, those of all its instances.
    pub fn recent_calls(&self, name: &ResourceName) -> RecentCalls {
        self.source.tally.recent_calls(name, self.source.now)
    }

    /// Whether requests for a resource are blocked, and all of them by budgets.
    pub fn waits_only_for_budgets(&self, name: &ResourceName) -> bool {
        let Some(Delays { blocked, .. }) = self.source.delays.get(name) else { return false };
        !blocked.is_empty() && blocked.iter().all(|blocked| matches!(blocked.by, Blocker::Budget(..)))
    }

    /// Whether callers have gone without a permit since the resource's last grant, because a limit is full.
    pub fn denies_direct_calls(&self, name: &ResourceName) -> bool {
        self.source.delays.get(name).is_some_and(Delays::denies_direct_calls)
    }

    pub fn stopped_consumers(&self, name: &ResourceName) -> Vec<StoppedConsumer> {
        self.source.delays.get(name).map(stopped_consumers).unwrap_or_default()
    }

    /// The leases of the resource that have run out, by consumer, if a call ran on or they are many.
    pub fn expired_leases(&self, name: &ResourceName) -> BTreeMap<String, ExpiredLeases> {
        let expired = self.source.delays.get(name).map(expired_leases).unwrap_or_default();
        let serious =
            expired.into_iter().filter(|leases| leases.outlasted > 0 || leases.permits >= UNRELEASED_MIN);
        serious.map(|leases| (leases.consumer.clone(), leases)).collect()
    }

    pub fn audit(&self) -> &Audit {
        &self.source.audit
    }

    /// The `max_instances` of a template. `None` if there is no template of this name.
    pub fn max_instances(&self, name: &ResourceName) -> Option<u32> {
        Some(self.source.resources.definition(name)?.instances?.max)
    }
}

impl RowSource {
    /// Builds entries for instances that the limiter has removed as idle, but whose last vendor calls failed.
    /// Without these entries, a failing tenant would vanish from the overview.
    fn failing_idle_instances(&self) -> impl Iterator<Item = ResourceEntry> {
        self.tally
            .with_failed_calls(self.now)
            .filter(|(name, counts)| !name.is_template() && !counts.is_served_since_failure())
            .filter_map(|(name, _)| self.resources.figures_of_removed_instance(name))
            .map(|figures| self.entry(figures))
    }

    /// Builds a resource's entry. The expensive row is built now only if the resource may have a problem.
    fn entry(&self, figures: ResourceFigures) -> ResourceEntry {
        let name = &figures.name;
        let may_have_problem = may_need_attention(&figures) || self.has_troubles(name);
        let row = if may_have_problem { OnceLock::from(self.build_row(name)) } else { OnceLock::new() };
        let summary = self.summary(name, row.get().map(Box::as_ref));

        let is_instance = figures.template.is_some();
        let used_millionths = if is_instance { self.used_millionths(&figures) } else { 0 };
        let held_slots = if is_instance { self.resources.held_slots(name) } else { 0 };

        let quotas = match self.resources.definition(name) {
            Some(definition) => quotas(definition, &figures, &self.quota_users, self.now),
            None => Vec::new(),
        };
        let full_limit = row.get().and_then(|row| full_limit(row, &figures));
        ResourceEntry {
            quotas,
            room_in: room_in(&figures, full_limit.as_ref()),
            full_limit,
            // If no row was built above, the resource is not near any limit.
            has_room: summary.waiting == 0 && row.get().is_none_or(|row| row.state() == GrantState::Granting),
            rejected_keys: figures.rejected_keys.len() as u64,
            is_partly_stopped: false,
            is_paused: is_paused_by_operator(&figures),
            has_long_vendor_wait: has_long_vendor_wait(&figures),
            is_circuit_open: has_open_circuit(&figures),
            name: figures.name,
            template: figures.template,
            summary,
            used_millionths,
            held_slots,
            row,
        }
    }

    /// Summarises a resource from its row. A resource for which no row was built is healthy.
    fn summary(&self, name: &ResourceName, row: Option<&ResourceOverview>) -> Summary {
        let mut summary = match row {
            Some(row) => Summary::from(row),
            None => self.healthy_summary(name),
        };
        if name.is_template() {
            // Avoid counting failed calls twice: the template's instances already count the failures that a
            // proxy reports for it.
            summary.failed_calls = 0;
        }
        summary.has_backlog = self.backlogs.contains(name);
        summary.jobs = self.delays.get(name).map_or(0, |delays| delays.jobs.count);
        summary
    }

    /// The summary of a resource that is not near a limit and has no problem of its own.
    fn healthy_summary(&self, name: &ResourceName) -> Summary {
        let queue = self.queues.get(name);
        Summary {
            stopped: self.storage_full,
            waiting: queue.map_or(0, |queue| queue.waiting),
            oldest_wait: Duration::from_nanos(queue.map_or(0, |queue| queue.oldest_wait.0)),
            ..Summary::default()
        }
    }

    /// The utilization of the fullest counter. Ignores shadow limits.
    fn used_millionths(&self, figures: &ResourceFigures) -> u128 {
        let Some(definition) = self.resources.definition(&figures.name) else { return 0 };
        let mut largest = 0;
        for (limit, (usage, _)) in definition.limits.iter().zip(&figures.limits) {
            if limit.shadow {
                continue;
            }
            for counter in &usage.counters {
                let millionths =
                    (u128::from(counter.used) * 1_000_000).div_ceil(counter.amount.max(1).into());
                largest = largest.max(millionths);
            }
        }
        largest
    }

    /// Whether a resource has failed vendor calls, or a proxy reports a problem or backlog for it, or a
    /// problem for its template.
    fn has_troubles(&self, name: &ResourceName) -> bool {
        let mut upstreams = self.template_proxies.iter().flat_map(|report| &report.upstreams);
        self.in_trouble.contains(name)
            || upstreams.any(|upstream| reports_problem_for_instance(upstream, name))
    }

    /// The failed calls of a resource, and the reports of the proxies that serve it by name or through a
    /// template.
    fn collect_troubles(&self, name: &ResourceName) -> Troubles {
        let mut proxies = self.proxies.get(name).cloned().unwrap_or_default();
        for report in self.template_proxies.iter().filter_map(|report| report.about(name)) {
            if proxies.iter().all(|known| known.address != report.address) {
                proxies.push(report);
            }
        }
        let mut delays = self.delays.get(name).cloned().unwrap_or_default();
        if name.is_template() {
            // A template shows the wait times and call durations of all its instances together.
            // Their names sort directly after the template's name.
            let following = self.delays.range::<ResourceName, _>((Excluded(name), Unbounded));
            for (_, of_instance) in following.take_while(|(instance, _)| name.is_template_for(instance)) {
                delays.merge_times(of_instance);
            }
        }
        Troubles::new(name, self.tally.recent_calls(name, self.now), proxies, delays)
    }

    fn build_row(&self, name: &ResourceName) -> Box<ResourceOverview> {
        let mut row = row(name.as_str(), &self.usage(name));
        row.at_full_speed &= !self.delays.get(name).is_some_and(Delays::denies_direct_calls);
        Box::new(row)
    }

    /// Builds the usage report from which a resource's row is derived.
    fn usage(&self, name: &ResourceName) -> GetResourceUsageResponse {
        let mut usage = GetResourceUsageResponse::default();
        let counters_per_limit_max = SCOPE_VALUES as usize;
        if let Some(mut figures) = self.resources.usage(name, counters_per_limit_max, HELD_MAX) {
            // Hide permit ids, because this row is cached and shown to all callers, including those whose
            // tokens do not own the permits.
            for slot in &mut figures.held {
                slot.hide_permit();
            }
            usage = usage::figures(figures, self.collect_troubles(name));
        }

        usage.storage_full = self.storage_full;
        if let Some(queue) = self.queues.get(name) {
            usage.waiting = queue.waiting;
            // A usage report states waits only per consumer, so add a nameless consumer that carries the
            // oldest wait.
            let oldest_wait = Some(duration(queue.oldest_wait));
            usage.consumers.push(ConsumerFigures { oldest_wait, ..Default::default() });
        }
        usage
    }
}
