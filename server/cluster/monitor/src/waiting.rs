//! Statistics of the waiting queue: for the replies to queries, and for the history.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use tollgate_history::QueueLength;
use tollgate_limiter::{ConsumerFigures, Limiter, Nanos, ResourceName, ResourceUsage};
use tollgate_queue::{ConsumerWaiting, QueueTime, WaitingQueue};

use crate::{Blocked, Delays, Monitor, ProxyReport, QueueSummary};

/// The maximum number of resources whose queue length is sampled in one log entry. The usage history tracks
/// about this many resources individually.
const QUEUES_SAMPLED_MAX: usize = 128;

/// The maximum number of consumers listed in a resource's usage. Consumers that use the resource come before
/// consumers that only wait.
const CONSUMERS_MAX: usize = 1_000;

/// The waiting deferred calls of each resource or template.
#[derive(Default)]
pub struct Backlogs(BTreeMap<ResourceName, u64>);

impl Backlogs {
    /// Counts the deferred calls in the proxies' reports. Several proxies can report one store.
    pub fn count(reports: Vec<ProxyReport>, limiter: &Limiter) -> Backlogs {
        let mut by_store = BTreeMap::new();
        for upstream in reports.into_iter().flat_map(|report| report.upstreams) {
            if let Some(calls) = upstream.deferred.filter(|calls| calls.waiting > 0) {
                by_store.insert((upstream.resource, calls.store), calls.waiting);
            }
        }
        let mut backlogs = Backlogs::default();
        for ((resource, _), waiting) in by_store {
            let sum = backlogs.0.entry(limiter.view().series_name(&resource).clone()).or_default();
            *sum = sum.saturating_add(waiting);
        }
        backlogs
    }
}

impl Monitor {
    /// Returns the lengths of the longest queues, which the replica writes to the log, so that the history
    /// has them on every node. They include the deferred calls and the jobs in line.
    pub fn queue_lengths<T>(&self, queue: &WaitingQueue<T>, limiter: &Limiter) -> Vec<QueueLength> {
        // The queues of a template's instances count as one queue.
        let mut lengths = BTreeMap::<_, u64>::new();
        for (resource, waiting) in queue.lengths() {
            *lengths.entry(limiter.view().series_name(resource)).or_default() += waiting;
        }
        // The next calls of a backlog are among the waiting requests.
        for (resource, deferred) in &self.term.backlogs.0 {
            let length = lengths.entry(resource).or_default();
            *length = (*length).max(*deferred);
        }
        for (resource, jobs) in queue.jobs_in_line(QueueTime::default()) {
            let length = lengths.entry(limiter.view().series_name(resource)).or_default();
            *length = length.saturating_add(jobs.count);
        }
        let mut lengths: Vec<(_, u64)> = lengths.into_iter().collect();
        lengths.sort_by_key(|(_, waiting)| Reverse(*waiting));
        let longest = lengths.into_iter().take(QUEUES_SAMPLED_MAX);
        longest.map(|(resource, waiting)| QueueLength { resource: resource.clone(), waiting }).collect()
    }

    /// Returns the current and recent delays of all resources. The cost does not grow with the number of idle
    /// resources.
    pub(crate) fn delays_by_resource<T>(
        &self,
        queue: &WaitingQueue<T>,
        queue_time: QueueTime,
    ) -> BTreeMap<ResourceName, Delays> {
        let mut delays: BTreeMap<_, _> =
            queue.lengths().map(|(resource, _)| (resource.clone(), waiting_now(queue, resource))).collect();
        for (resource, jobs) in queue.jobs_in_line(queue_time) {
            delays.entry(resource.clone()).or_default().jobs = jobs;
        }
        for (resource, recent) in self.delays.iter() {
            delays.entry(resource.clone()).or_default().merge(recent);
        }
        delays
    }

    /// Returns the current and recent delays of one resource.
    pub(crate) fn delays_of<T>(
        &self,
        name: &ResourceName,
        queue: &WaitingQueue<T>,
        queue_time: QueueTime,
    ) -> Delays {
        let mut delays = waiting_now(queue, name);
        for (resource, jobs) in queue.jobs_in_line(queue_time) {
            if resource == name || name.is_template_for(resource) {
                delays.jobs = delays.jobs.merge(jobs);
            }
        }
        for (resource, recent) in self.delays.iter() {
            if resource == name {
                delays.merge(recent);
            } else if name.is_template_for(resource) {
                // A template also shows the waiting times of its instances.
                delays.merge_times(recent);
            }
        }
        delays
    }
}

/// Returns a summary for each resource that has waiting requests.
pub fn queue_summaries<T>(queue: &WaitingQueue<T>, queue_time: QueueTime) -> Vec<QueueSummary> {
    let mut queues = Vec::new();
    for (resource, by_priority) in queue.by_priority(queue_time) {
        queues.push(QueueSummary {
            resource: resource.clone(),
            waiting: by_priority.iter().map(|waiting| waiting.requests).sum(),
            oldest_wait: by_priority.iter().map(|waiting| waiting.oldest).fold(Nanos::ZERO, Nanos::max),
        });
    }
    queues
}

/// Adds the waiting requests to the usage that the limiter computed. Looks only at the consumers that the
/// usage lists, however many wait.
pub fn add_waiting<T>(
    usage: &mut ResourceUsage,
    queue: &WaitingQueue<T>,
    limiter: &Limiter,
    queue_time: QueueTime,
) {
    let name = &usage.stored.resource.name;
    usage.waiting = queue.count(name);
    for figures in &mut usage.consumers {
        if let Some(waiting) = queue.consumer(name, &figures.consumer, queue_time) {
            set_waiting(figures, &waiting);
        }
    }

    let users: BTreeSet<_> = usage.consumers.iter().map(|figures| figures.consumer.clone()).collect();
    let only_waiting = queue.consumers(name, queue_time).filter(|waiting| !users.contains(&waiting.consumer));
    for waiting in only_waiting.take(CONSUMERS_MAX.saturating_sub(users.len())) {
        let mut figures = ConsumerFigures {
            consumer: waiting.consumer.clone(),
            budget: limiter.view().budget(name, &waiting.consumer).map(|budget| budget.name.clone()),
            waiting: [0; 3],
            oldest_wait: None,
            uses: Vec::new(),
        };
        set_waiting(&mut figures, &waiting);
        usage.consumers.push(figures);
    }
}

fn set_waiting(figures: &mut ConsumerFigures, waiting: &ConsumerWaiting) {
    figures.waiting = [waiting.low, waiting.medium, waiting.high];
    figures.oldest_wait = Some(waiting.oldest);
}

/// Counts the requests that currently wait for a resource, by consumer and by the obstacle that blocks them.
fn waiting_now<T>(queue: &WaitingQueue<T>, name: &ResourceName) -> Delays {
    let mut delays = Delays::default();
    for group in queue.blocked(name) {
        delays.add(Blocked {
            consumer: group.consumer.clone(),
            by: group.line.into(),
            waiting: group.requests,
            is_yielding: group.is_yielding,
            denied: 0,
            turned_away: 0,
        });
    }
    delays
}
