//! What monitoring reads of a replica.

use tollgate_limiter::{ResourceName, ResourcesCopy};
use tollgate_queue::{QueueTime, WaitingByPriority};

use crate::clock::ClockReading;

use super::Replica;

/// The figures of all resources at a moment. To take them is cheap; whoever reads them does so in a thread of its own.
#[derive(Debug)]
pub struct Figures {
    /// The resources, the same on each node that has applied as much.
    pub resources: ResourcesCopy,
    /// The requests that wait for each resource that has any. They wait only on a leader.
    pub waiting: Vec<(ResourceName, WaitingByPriority)>,
}

impl<C> Replica<C> {
    /// The figures as they are now.
    pub fn figures(&self, now: ClockReading) -> Figures {
        let stamp = self.stamp(now);
        let moment = QueueTime { monotonic: now.monotonic, stamp };
        let queues =
            self.leadership.iter().flat_map(|leadership| leadership.waiters.queue.by_priority(moment));
        Figures {
            resources: self.machine.limiter().copy_resources(stamp),
            waiting: queues.map(|(resource, waiting)| (resource.clone(), waiting)).collect(),
        }
    }
}
