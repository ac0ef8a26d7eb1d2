//! The events that a replica reports to monitoring, and the statistics that monitoring reads from it.

use std::collections::BTreeSet;

use tollgate_history::{QuotaUsers, Tally};
use tollgate_limiter::{ClusterTime, ResourceName, ResourcesCopy};
use tollgate_queue::{QueueTime, WaitingByPriority};
use tollgate_runtime::clock::ClockReading;

use super::{Effect, Replica};
use crate::{call::ProxyReport, observer::Observation};

/// A point-in-time copy of the statistics of all resources. Taking it is cheap, and the reader evaluates it on its own thread.
#[derive(Debug)]
pub struct Figures {
    /// The state of all resources, which is equal on all nodes at the same applied index.
    pub resources: ResourcesCopy,
    /// The waiting requests of each resource that has any. Empty unless this node is the leader.
    pub waiting: Vec<(ResourceName, WaitingByPriority)>,
    /// How the recent calls have ended.
    pub tally: Tally,
    /// The resources and templates at which a full limit denies direct calls. Empty unless this node is the leader.
    pub denying: BTreeSet<ResourceName>,
    /// The consumers' use of quotas.
    pub quota_users: QuotaUsers,
    /// When the copy was taken.
    pub now: ClusterTime,
    /// The proxies that are running or have stopped reporting. Empty unless this node is the leader.
    pub proxies: Vec<ProxyReport>,
}

impl<C> Replica<C> {
    /// Returns a copy of the current statistics of all resources.
    pub fn figures(&self, now: ClockReading) -> Figures {
        let stamp = self.stamp(now);
        let queue_time = QueueTime { monotonic: now.monotonic, stamp };
        let queues =
            self.leadership.iter().flat_map(|leadership| leadership.waiters.queue.by_priority(queue_time));
        let denying = self
            .delays
            .iter()
            .filter(|(_, delays)| self.leadership.is_some() && delays.denies_direct_calls());
        Figures {
            resources: self.machine.limiter().copy_resources(stamp),
            waiting: queues.map(|(resource, waiting)| (resource.clone(), waiting)).collect(),
            tally: self.machine.tally().clone(),
            denying: denying.map(|(name, _)| self.machine.limiter().series_name(name).clone()).collect(),
            quota_users: self.quota_users.clone(),
            now: stamp.cluster,
            proxies: self.proxies(now.monotonic, |_| true),
        }
    }

    pub(super) fn observe(&mut self, observation: Observation) {
        self.effects.push(Effect::Observe(observation));
    }
}
