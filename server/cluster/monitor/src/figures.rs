//! The statistics from which a node computes its gauges.

use std::collections::BTreeSet;

use tollgate_history::{QuotaUsers, Tally, audit::Audit};
use tollgate_limiter::{ClusterTime, JobsInLine, Label, ResourceName, ResourcesCopy};
use tollgate_queue::{QueueTime, WaitingByPriority, WaitingQueue};

use crate::{Monitor, ProxyReport, ReachedBound, Replicated};

/// A point-in-time copy of the statistics of all resources. Taking it is cheap, and the reader evaluates it
/// on its own thread.
#[derive(Debug)]
pub struct Figures {
    /// The state of all resources, which is equal on all nodes at the same applied index.
    pub resources: ResourcesCopy,
    /// The waiting requests of each resource that has any. Empty unless this node is the leader.
    pub waiting: Vec<(ResourceName, WaitingByPriority)>,
    /// The denied jobs of each resource that has any. Empty unless this node is the leader.
    pub jobs: Vec<(ResourceName, JobsInLine)>,
    /// The consumers that a budget has stopped, each with its resource or template. Empty unless this node is
    /// the leader.
    pub stopped_consumers: BTreeSet<(ResourceName, Label)>,
    /// The bounds on stored state at which requests keep failing. Empty unless this node is the leader.
    pub reached_bounds: Vec<ReachedBound>,
    /// How the recent calls have ended.
    pub tally: Tally,
    /// The audit log.
    pub audit: Audit,
    /// The resources and templates at which a full limit denies direct calls. Empty unless this node is the
    /// leader.
    pub denying: BTreeSet<ResourceName>,
    /// The consumers' use of quotas.
    pub quota_users: QuotaUsers,
    /// When the copy was taken.
    pub now: ClusterTime,
    /// The proxies that are running or have stopped reporting. Empty unless this node is the leader.
    pub proxies: Vec<ProxyReport>,
}

impl Monitor {
    /// Returns a copy of the current statistics of all resources. Only the leader has a `queue`.
    pub fn figures<T>(
        &self,
        state: Replicated<'_>,
        queue: Option<&WaitingQueue<T>>,
        now: QueueTime,
    ) -> Figures {
        let series = |resource| state.limiter.view().series_name(resource).clone();
        let stopped = self.term.stopped_consumers.iter();
        let mut figures = Figures {
            resources: state.limiter.at(now.stamp).copy_resources(),
            waiting: Vec::new(),
            jobs: Vec::new(),
            stopped_consumers: stopped
                .map(|(name, stopped)| (series(name), stopped.consumer.clone()))
                .collect(),
            reached_bounds: self.term.reached_bounds.reported(),
            tally: state.tally.clone(),
            audit: state.audit.clone(),
            denying: BTreeSet::new(),
            quota_users: self.quota_users.clone(),
            now: now.stamp.cluster,
            proxies: self.proxy_reports(state, now.monotonic, |_| true),
        };
        if let Some(queue) = queue {
            figures.waiting = queue.by_priority(now).map(|(name, waiting)| (name.clone(), waiting)).collect();
            figures.jobs = queue.jobs_in_line(now).map(|(name, jobs)| (name.clone(), jobs)).collect();
            let denying = self.delays.iter().filter(|(_, delays)| delays.denies_direct_calls());
            figures.denying = denying.map(|(name, _)| series(name)).collect();
        }
        figures
    }
}
