//! All resources at one moment, in the order of the overview.
//!
//! A row with its sentences costs far more than the figures that show that a resource needs no attention. So most rows are made
//! only when a page first shows them.

use std::{collections::BTreeMap, sync::OnceLock, time::Duration};

use tollgate_definitions::message::duration;
use tollgate_limiter::{CounterFigures, ResourceFigures, ResourceName, ResourcesCopy};
use tollgate_presentation::{
    health::STORAGE_FULL,
    overview::{NEAR_PERCENT, Summary, row},
};
use tollgate_proto::v1::{ConsumerFigures, ResourceOverview};
use tollgate_replica::{
    call::{Activity, ProxyReport, QueueSummary},
    replica::Figures,
};

use crate::grpc::convert::usage::{self, SCOPE_VALUES};

/// Held slots that a row counts, at most.
const HELD_MAX: usize = 10_000;

const NOT_ALL_UPGRADED: &str =
    "Waiting requests, proxies and full disks are not shown here until all nodes are upgraded.";

/// All resources and proxies at one moment.
pub struct Census {
    /// Sorted by rank and name.
    pub entries: Vec<Entry>,
    /// Sorted by address.
    pub proxies: Vec<ProxyReport>,
    pub notices: Vec<String>,
    source: Source,
}

/// One resource.
pub struct Entry {
    pub name: ResourceName,
    pub summary: Summary,
    row: OnceLock<Box<ResourceOverview>>,
}

/// What rows are made of.
struct Source {
    resources: ResourcesCopy,
    queues: BTreeMap<ResourceName, QueueSummary>,
    failures: BTreeMap<ResourceName, u64>,
    storage_full: bool,
}

impl Census {
    /// `activity` is absent while a node is too old to report it.
    pub fn new(figures: Figures, activity: Option<Activity>) -> Census {
        let notice = match &activity {
            Some(activity) => activity.storage_full.then_some(STORAGE_FULL),
            None => Some(NOT_ALL_UPGRADED),
        };
        let Activity { storage_full, queues, proxies } = activity.unwrap_or_default();
        let source = Source {
            resources: figures.resources,
            queues: queues.into_iter().map(|queue| (queue.resource.clone(), queue)).collect(),
            failures: figures.failures,
            storage_full,
        };
        let mut entries: Vec<_> = source.resources.figures().map(|figures| source.entry(figures)).collect();
        // The sort is stable, and the figures come by name.
        entries.sort_by_key(|entry| entry.summary.rank());
        Census { entries, proxies, notices: notice.into_iter().map(str::to_owned).collect(), source }
    }

    /// The row of one of the entries.
    pub fn row(&self, entry: &Entry) -> ResourceOverview {
        entry.row.get_or_init(|| self.source.row(&entry.name)).as_ref().clone()
    }
}

impl Source {
    fn entry(&self, figures: ResourceFigures) -> Entry {
        if may_need_attention(&figures) || self.failures.contains_key(&figures.name) {
            let row = self.row(&figures.name);
            return Entry { name: figures.name, summary: Summary::from(&*row), row: row.into() };
        }
        let queue = self.queues.get(&figures.name);
        let summary = Summary {
            stopped: self.storage_full,
            waiting: queue.map_or(0, |queue| queue.waiting),
            oldest_wait: Duration::from_nanos(queue.map_or(0, |queue| queue.oldest_wait.0)),
            ..Summary::default()
        };
        Entry { name: figures.name, summary, row: OnceLock::new() }
    }

    fn row(&self, name: &ResourceName) -> Box<ResourceOverview> {
        let mut usage = self.resources.usage(name, SCOPE_VALUES as usize, HELD_MAX);
        // All teams get the same row.
        usage.iter_mut().flat_map(|usage| &mut usage.held).for_each(|slot| slot.hide_permit());
        let mut usage = usage.map(usage::figures).unwrap_or_default();
        usage.storage_full = self.storage_full;
        if let Some(queue) = self.queues.get(name) {
            usage.waiting = queue.waiting;
            let oldest_wait = Some(duration(queue.oldest_wait));
            usage.consumers.push(ConsumerFigures { oldest_wait, ..Default::default() });
        }
        Box::new(row(name.as_str(), &usage, self.failures.get(name).copied().unwrap_or_default()))
    }
}

/// False only for a resource whose own state is neither stopped, nor failing, nor near a limit.
fn may_need_attention(figures: &ResourceFigures) -> bool {
    let is_tight = |counter: &CounterFigures| {
        u128::from(counter.used) * 100 >= u128::from(counter.amount) * u128::from(NEAR_PERCENT)
            || counter.available <= 0
            || !counter.held_for.is_zero()
    };
    let mut counters = figures.limits.iter().flat_map(|(limit, _)| &limit.counters);
    !figures.stopped.is_empty() || figures.has_circuit_failures || counters.any(is_tight)
}
