//! The statistics that the leader adds to those of the limiter: waiting requests, proxies and failed calls.

use std::collections::BTreeMap;

use tollgate_limiter::{Nanos, ResourceName};
use tollgate_queue::QueueTime;

use super::{
    super::call::{Activity, Blocked, Delays, QueueSummary, Troubles},
    Replica,
};

impl<C> Replica<C> {
    /// Returns the leader's [`Activity`]. The cost does not grow with the number of idle resources.
    pub(super) fn activity(&self, queue_time: QueueTime) -> Activity {
        let Some(leadership) = &self.leadership else { return Activity::default() };
        let mut queues = Vec::new();
        let mut delays = BTreeMap::new();
        for (resource, by_priority) in leadership.waiters.queue.by_priority(queue_time) {
            queues.push(QueueSummary {
                resource: resource.clone(),
                waiting: by_priority.iter().map(|waiting| waiting.requests).sum(),
                oldest_wait: by_priority.iter().map(|waiting| waiting.oldest).fold(Nanos::ZERO, Nanos::max),
            });
            delays.insert(resource.clone(), self.waiting_now(resource));
        }
        for (resource, recent) in self.delays.iter() {
            delays.entry(resource.clone()).or_default().merge(recent);
        }
        Activity {
            unresolved: self.unresolved_problems(queue_time.monotonic),
            storage_full: self.disk_is_low,
            queues,
            delays,
            proxies: self.proxies(queue_time.monotonic, |_| true),
        }
    }

    /// Counts the requests that currently wait for a resource, by consumer and by the obstacle that blocks them.
    fn waiting_now(&self, name: &ResourceName) -> Delays {
        let mut delays = Delays::default();
        let Some(leadership) = &self.leadership else { return delays };
        for (consumer, obstacle, waiting) in leadership.waiters.queue.blocked(name) {
            delays.add(Blocked {
                consumer: consumer.clone(),
                by: obstacle.into(),
                waiting,
                denied: 0,
                turned_away: 0,
            });
        }
        delays
    }

    /// Returns the recent delays and failures of a resource, and the reports of its proxies.
    pub(super) fn troubles(&self, name: &ResourceName, queue_time: QueueTime) -> Troubles {
        let reports =
            self.proxies(queue_time.monotonic, |served| served == name || served.is_template_for(name));
        let mut delays = self.waiting_now(name);
        for (resource, recent) in self.delays.iter() {
            if resource == name {
                delays.merge(recent);
            } else if name.is_template_for(resource) {
                // A template, such as `crm/*`, also shows the waiting times of the resources that it matches.
                delays.merge_times(recent);
            }
        }
        let calls = self.machine.tally().recent_calls(name, queue_time.stamp.cluster);
        Troubles::new(name, calls, reports.iter().filter_map(|report| report.about(name)).collect(), delays)
    }
}
