//! Keeps what operators want to know about a cluster, beyond the limiter's state. The monitor decides nothing
//! about permits, and reads no clock.
//!
//! The replica shows the [`Monitor`] each command, decision and applied log entry. The monitor answers with
//! an [`Activity`] for the overview, with [`Troubles`] for one resource, and with [`Figures`] for the
//! metrics. Its state is not replicated. For the few facts that a later leader needs, it hands
//! [`ProxyRecord`]s and queue lengths to the replica, which writes them to the log.
//!
//! * [`recent_delays`]: the waits, denials and call times of the last minutes, as [`Delays`].
//! * [`vendor_calls`]: the outcomes of vendor calls.
//! * [`stopped_consumers`] and [`reached_bounds`]: refusals that last long enough for an alert.
//! * [`proxies`]: which proxies run, and what they report.
//! * [`waiting`]: statistics of the waiting queue.
//! * [`circuit_log`]: logs the circuit breakers that open or close.

mod activity;
mod circuit_log;
mod delays;
mod figures;
mod proxies;
mod reached_bounds;
mod recent_delays;
mod stopped_consumers;
mod vendor_calls;
mod waiting;

use std::sync::Arc;

use tollgate_history::{QuotaUsers, Tally, audit::Audit};
use tollgate_limiter::{Acquire, ClusterTime, Command, CommandResult, Events, Limiter, Nanos, ResourceName};
use tollgate_queue::{QueueTime, WaitingQueue};

pub use self::{
    activity::{Activity, FailedCalls, QueueSummary, ReachedBound, Troubles},
    circuit_log::CircuitLog,
    delays::{Blocked, Blocker, Delays, Durations, ExpiredLeases, StoppedConsumer},
    figures::Figures,
    proxies::{
        DeadLetter, DeferredCalls, Import, ImportChange, ProxyId, ProxyRecord, ProxyReport, ProxyRequest,
        ProxyUpstream, TooManyProxies, WatchedProxies, WatchedProxy,
    },
    vendor_calls::{EndedVendorCall, EntryCalls},
    waiting::add_waiting,
};
use self::{
    proxies::Proxies, reached_bounds::ReachedBounds, recent_delays::RecentDelays,
    stopped_consumers::StoppedConsumers, waiting::Backlogs,
};

/// Operators' log filters know all of the leader's messages by the replica's name.
const LOG_TARGET: &str = "tollgate_replica";

/// The observations of one node.
#[derive(Default)]
pub struct Monitor {
    /// The use of the busiest quotas, by consumer. Every node records it.
    quota_users: QuotaUsers,
    /// The delays in this node's terms as the leader. They outlast a term, until they are too old.
    delays: RecentDelays,
    term: Term,
}

/// The observations that end with the node's term as the leader.
#[derive(Default)]
struct Term {
    stopped_consumers: StoppedConsumers,
    reached_bounds: ReachedBounds,
    proxies: Proxies,
    backlogs: Backlogs,
}

/// The replicated state, as far as the monitor reads it.
#[derive(Clone, Copy)]
pub struct Replicated<'a> {
    /// The resources and their use.
    pub limiter: &'a Limiter,
    /// The proxies that should be running.
    pub proxies: &'a WatchedProxies,
    /// How the recent calls have ended.
    pub tally: &'a Tally,
    /// The audit log.
    pub audit: &'a Audit,
}

/// The result that a request for a permit has got.
pub struct Decided<'a> {
    /// The request.
    pub acquire: &'a Arc<Acquire>,
    /// The limiter's result.
    pub result: &'a CommandResult,
    /// How long the request has waited.
    pub waited: Nanos,
    /// Whether the client asked to wait.
    pub may_wait: bool,
    /// Whether the client will ask again after a denial.
    pub asks_again: bool,
    /// Whether a job has sent the request.
    pub is_job: bool,
}

impl Monitor {
    /// Records a command that a client has just sent to the leader. `begins_wait` is true for the first
    /// attempt of a direct call that is ready to wait.
    pub fn record_arrival(&mut self, command: &Command, begins_wait: bool) {
        self.delays.record_command_after_expiry(command);
        if begins_wait && let Command::Acquire(acquire) = command {
            self.delays.record_readiness_to_wait(acquire);
        }
    }

    /// Records the result that the leader sends for a permit request.
    pub fn record_decision(&mut self, decided: &Decided<'_>, limiter: &Limiter, now: Nanos) {
        self.term.stopped_consumers.record(decided);
        if let Err(error) = decided.result {
            self.term.reached_bounds.record(decided.acquire, error, limiter, now);
        }
        self.delays.record_decision(decided);
    }

    /// Records who has used quotas in the log entry that was just applied. Every node calls this.
    pub fn record_quota_use(&mut self, events: &Events, now: ClusterTime) {
        self.quota_users.record(now, &events.quotas);
    }

    /// Forgets the delays of a deleted resource.
    pub fn forget(&mut self, resource: &ResourceName) {
        self.delays.forget(resource);
    }

    /// Drops the delays that have become too old. Call this several times a second, in every role.
    pub fn tick(&mut self, now: Nanos) {
        self.delays.tick(now);
    }

    /// Updates the leader's observations that change with time alone. Call this about once a second, when the
    /// leader has applied the entries of all earlier leaders.
    pub fn sweep(&mut self, state: Replicated<'_>, now: QueueTime) {
        self.sweep_proxies(state, now.monotonic);
        self.term.backlogs =
            Backlogs::count(self.proxy_reports(state, now.monotonic, |_| true), state.limiter);
        self.term.stopped_consumers.refresh(state.limiter, now.stamp);
        self.term.reached_bounds.sweep(state.limiter, now.monotonic);
    }

    /// Drops the observations that only a leader keeps up to date.
    pub fn step_down(&mut self) {
        self.term = Term::default();
    }

    /// Returns the leader's part of the cluster's overview.
    pub fn activity<T>(
        &self,
        state: Replicated<'_>,
        queue: &WaitingQueue<T>,
        storage_full: bool,
        now: QueueTime,
    ) -> Activity {
        let mut delays = self.delays_by_resource(queue, now);
        for (resource, stopped) in self.term.stopped_consumers.iter() {
            delays.entry(resource.clone()).or_default().stopped_consumers.push(stopped.clone());
        }
        Activity {
            storage_full,
            queues: waiting::queue_summaries(queue, now),
            proxies: self.proxy_reports(state, now.monotonic, |_| true),
            delays,
            unresolved: self.term.proxies.unresolved_problems(now.monotonic),
            reached_bounds: self.term.reached_bounds.reported(),
        }
    }

    /// Returns the recent delays and failures of a resource, and the reports of its proxies.
    pub fn troubles<T>(
        &self,
        name: &ResourceName,
        state: Replicated<'_>,
        queue: &WaitingQueue<T>,
        now: QueueTime,
    ) -> Troubles {
        let reports =
            self.proxy_reports(state, now.monotonic, |served| served == name || served.is_template_for(name));
        let mut delays = self.delays_of(name, queue, now);
        let stopped_here = self.term.stopped_consumers.iter().filter(|(resource, _)| *resource == name);
        delays.stopped_consumers = stopped_here.map(|(_, stopped)| stopped.clone()).collect();
        let calls = state.tally.recent_calls(name, now.stamp.cluster);
        Troubles::new(name, calls, reports.iter().filter_map(|report| report.about(name)).collect(), delays)
    }
}
