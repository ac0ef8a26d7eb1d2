//! Plans, which estimate how long some work will take. They are computed on another thread from a copy of the
//! state, because they take much longer than anything else that the replica does.

use std::collections::BTreeSet;

use tollgate_limiter::{Priority, QueuedAhead, Work};
use tollgate_queue::{ConsumerWaiting, QueueTime};

use super::Leader;
use crate::replica::{Effect, EstimateJob, node::ReplicaState};

impl<C> Leader<C> {
    /// Asks the driver to estimate in the background how long `work` would take, on a copy of the current
    /// state.
    pub(super) fn plan(&mut self, node: &mut ReplicaState<C>, work: Work, queue_time: QueueTime, caller: C) {
        let limiter = node.machine.limiter().clone();
        let ahead = self.waiting_ahead(&work, queue_time);
        let planning = Box::new(EstimateJob { limiter, stamp: queue_time.stamp, work, ahead });
        node.effects.push(Effect::Plan { planning, caller });
    }

    fn waiting_ahead(&self, work: &Work, queue_time: QueueTime) -> Vec<QueuedAhead> {
        let resources: BTreeSet<_> = work.steps.iter().map(|step| &step.resource).collect();
        let mut ahead = Vec::new();
        for resource in resources {
            for waiting in self.scheduler.queue().consumers(resource, queue_time) {
                let requests = count_served_before(&waiting, work.priority);
                if requests > 0 {
                    ahead.push(QueuedAhead {
                        resource: resource.clone(),
                        consumer: waiting.consumer,
                        requests,
                    });
                }
            }
        }
        ahead
    }
}

/// Returns how many of a consumer's waiting requests would be served before a new request with this priority.
fn count_served_before(waiting: &ConsumerWaiting, priority: Priority) -> u64 {
    let ConsumerWaiting { high, medium, low, .. } = waiting;
    match priority {
        Priority::High => *high,
        Priority::Medium => high + medium,
        Priority::Low => high + medium + low,
    }
}
