//! The gauges of the requests that wait for a permit, by resource and priority. Only the leader has waiting
//! requests.

use std::{collections::BTreeMap, fmt};

use prometheus_client::{encoding::DescriptorEncoder, registry::Unit};
use tollgate_limiter::{ResourceName, ResourcesCopy};
use tollgate_queue::{PriorityWaiting, WaitingByPriority};

use super::encoding::gauge;
use crate::{labels::OTHERS, seconds, series::SERIES_MAX};

/// Values of the `priority` label, in the order of [`WaitingByPriority`].
const PRIORITIES: [&str; 3] = ["low", "medium", "high"];

/// The maximum number of resources that have their own queue gauges. Each resource needs one series per
/// priority.
const QUEUES_MAX: usize = SERIES_MAX / PRIORITIES.len();

pub(super) fn encode_queue(
    encoder: &mut DescriptorEncoder,
    mut waiting: Vec<(ResourceName, WaitingByPriority)>,
) -> fmt::Result {
    // The longest queues get their own series, and all other queues are summed.
    waiting.sort_by_cached_key(|(_, queue)| std::cmp::Reverse(total_requests(queue)));
    let (longest, rest) = waiting.split_at(waiting.len().min(QUEUES_MAX));
    let mut queues: Vec<_> = longest.iter().map(|(name, queue)| (name.as_str(), *queue)).collect();
    if let Some(others) = rest.iter().map(|(_, queue)| *queue).reduce(merge_queues) {
        queues.push((OTHERS, others));
    }

    let mut totals = Vec::new();
    let mut depths = Vec::new();
    let mut oldest = Vec::new();
    for (resource, queue) in queues {
        totals.push(([("resource", resource)], total_requests(&queue)));
        for (priority, waiting) in PRIORITIES.into_iter().zip(queue) {
            let labels = [("resource", resource), ("priority", priority)];
            depths.push((labels, waiting.requests));
            oldest.push((labels, seconds(waiting.oldest)));
        }
    }

    gauge(encoder, "waiting", "Requests that are waiting for a permit", None, totals)?;
    gauge(encoder, "queue_depth", "Requests that are waiting for a permit, by priority", None, depths)?;
    let help = "Time that the oldest request in the queue has waited, by priority";
    gauge(encoder, "queue_oldest_wait", help, Some(&Unit::Seconds), oldest)
}

fn total_requests(queue: &WaitingByPriority) -> u64 {
    queue.iter().map(|waiting| waiting.requests).sum()
}

/// Sums the queues of each template's instances.
pub(super) fn merge_instance_queues(
    waiting: Vec<(ResourceName, WaitingByPriority)>,
    resources: &ResourcesCopy,
) -> Vec<(ResourceName, WaitingByPriority)> {
    let mut sums = BTreeMap::new();
    for (name, queue) in waiting {
        let name = resources.series_name(&name).clone();
        sums.entry(name).and_modify(|known| *known = merge_queues(*known, queue)).or_insert(queue);
    }
    sums.into_iter().collect()
}

fn merge_queues(a: WaitingByPriority, b: WaitingByPriority) -> WaitingByPriority {
    std::array::from_fn(|priority| PriorityWaiting {
        requests: a[priority].requests + b[priority].requests,
        oldest: a[priority].oldest.max(b[priority].oldest),
    })
}
