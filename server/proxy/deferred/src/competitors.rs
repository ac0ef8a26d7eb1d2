//! Estimates, for forecasts, how much a queue is delayed by the other queues of the same resource.

use std::collections::HashMap;

use tollgate_store::{CallQueue, QueueId, QueueLabels};
use tollgate_vendors::route::PRIORITIES;

use crate::{demand::Demand, pauses::pause};

/// The busy queues that are not paused, by resource.
#[derive(Default)]
pub struct CompetingQueues(HashMap<String, Vec<Competitor>>);

struct Competitor {
    id: QueueId,
    /// 0 is the highest priority.
    rank: usize,
    /// The number of requests that the queue still has to send. A batch counts once.
    requests: u64,
    /// The requests that have recently finished each second.
    pace: f64,
}

/// The number of requests that competing queues send while a queue waits, and their combined requests per
/// second.
#[derive(Clone, Copy, Default)]
pub struct CompetingLoad {
    pub requests: u64,
    pub pace: f64,
}

impl CompetingQueues {
    pub fn new<'l>(queues: impl Iterator<Item = &'l CallQueue>) -> CompetingQueues {
        let mut competitors = CompetingQueues::default();
        for queue in queues {
            let waits_for_other_queue = queue.blocker.is_some();
            if queue.counts.open() == 0 || waits_for_other_queue || pause(queue).is_some() {
                continue;
            }
            let batch_size = Demand::of_queue(queue).batch_size() as u64;
            let requests = queue.counts.open().div_ceil(batch_size);
            let pace = queue.pace.unwrap_or(0.0) / batch_size as f64;
            let competitor = Competitor { id: queue.id, rank: rank(&queue.labels), requests, pace };
            competitors.0.entry(queue.labels.resource.clone()).or_default().push(competitor);
        }
        competitors
    }

    /// Estimates what other queues send while the queue `id` sends `requests` requests. A queue with a higher
    /// priority sends its whole backlog first. A queue with equal priority takes turns with this queue, so it
    /// sends at most `requests`. `id` is `None` for calls that are not stored yet.
    pub fn load_during(&self, id: Option<QueueId>, labels: &QueueLabels, requests: u64) -> CompetingLoad {
        let own_rank = rank(labels);
        let mut others = CompetingLoad::default();
        let competitors = self.0.get(&labels.resource).into_iter().flatten();
        for competitor in
            competitors.filter(|competitor| Some(competitor.id) != id && competitor.rank <= own_rank)
        {
            let has_higher_priority = competitor.rank < own_rank;
            others.requests +=
                if has_higher_priority { competitor.requests } else { competitor.requests.min(requests) };
            others.pace += competitor.pace;
        }
        others
    }
}

fn rank(labels: &QueueLabels) -> usize {
    PRIORITIES.iter().position(|(name, _)| *name == labels.priority).unwrap_or(PRIORITIES.len())
}
