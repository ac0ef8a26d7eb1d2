//! Connects the leader with the [monitor](tollgate_monitor): passes on the proxies' reports and the applied
//! entries, and requests log entries for the monitor's records.

use tollgate_history::QueueLength;
use tollgate_limiter::{ClusterTime, Command, Events, Nanos, TokenId};
use tollgate_monitor::{EntryCalls, ProxyReport, TooManyProxies};
use tollgate_runtime::clock::ClockReading;

use super::Leader;
use crate::{
    call::{ReplicaError, Reply},
    observer::Observation,
    replica::{Effect, node::ReplicaState},
};

/// Ticks between two sweeps of the monitor.
const SWEEP_TICKS: u64 = 20;

impl<C> Leader<C> {
    /// Stores a proxy's report. The reply delivers the operators' requests that are queued for that proxy.
    pub(super) fn receive_proxy_report(
        &mut self,
        node: &mut ReplicaState<C>,
        report: ProxyReport,
        token: Option<TokenId>,
        now: Nanos,
    ) -> Result<Reply, ReplicaError> {
        let can_write = !node.disk_is_low;
        let requests =
            node.monitor.receive_proxy_report(report, token, node.machine.for_monitor(), can_write, now);
        self.request_entry_for_records(node);
        match requests {
            Ok(requests) if requests.is_empty() => Ok(Reply::ProxyListed),
            Ok(requests) => Ok(Reply::ProxyListedWith(requests)),
            Err(TooManyProxies { retry_after }) => Err(ReplicaError::Overloaded { retry_after }),
        }
    }

    pub(super) fn sweep_monitor_if_due(&mut self, node: &mut ReplicaState<C>, now: ClockReading) {
        if self.is_established && node.ticks.is_multiple_of(SWEEP_TICKS) {
            let now = node.queue_time(now);
            node.monitor.sweep(node.machine.for_monitor(), now);
            self.request_entry_for_records(node);
        }
    }

    fn request_entry_for_records(&mut self, node: &ReplicaState<C>) {
        self.needs_entry |= !node.disk_is_low && node.monitor.has_records();
    }

    /// Makes an idle leader propose a log entry when it is time to record the queue lengths for the history.
    /// The lengths are normally added to an entry that grants permits, but there may be no such entry while
    /// all requests wait.
    pub(super) fn sample_queues_if_due(&mut self, node: &ReplicaState<C>, now: ClockReading) {
        self.needs_entry |=
            self.is_idle() && !self.queue_lengths_due(node, node.stamp(now).cluster).is_empty();
    }

    /// Returns the lengths of the longest waiting queues, if it is time to record them for the history.
    /// Returns an empty list if it is not, or if a proposed log entry already records them.
    pub(super) fn queue_lengths_due(&self, node: &ReplicaState<C>, now: ClusterTime) -> Vec<QueueLength> {
        let is_due = node.machine.history().is_queue_sample_due(now);
        if !is_due || self.proposals.iter().any(|proposal| !proposal.entry.queues.is_empty()) {
            return Vec::new();
        }
        node.monitor.queue_lengths(self.scheduler.queue(), node.machine.limiter())
    }
}

/// Reports the vendor calls of the entry that was just applied. Only the node that proposed the entry does
/// this, so that the metrics do not count the calls on every node.
pub(super) fn report_vendor_calls<C>(node: &mut ReplicaState<C>, commands: &[Command], events: &Events) {
    let EntryCalls { ended, given_back, returned_late, given_up } =
        node.monitor.record_entry(commands, events, &node.releases);
    if given_back > 0 {
        node.observe(Observation::PermitsGivenBack(given_back));
    }
    if returned_late > 0 {
        node.observe(Observation::PermitsReturnedLate(returned_late));
    }
    if !given_up.is_empty() {
        node.observe(Observation::CallsGivenUp(given_up));
    }
    if !ended.is_empty() {
        node.observe(Observation::VendorCallsEnded(ended));
    }
}

/// Reports the circuit breakers that an entry opened or closed. Also reports limits that count
/// nothing, such as a limit on LLM tokens whose calls state no amount.
pub(super) fn report_circuits_and_uncounted_limits<C>(node: &mut ReplicaState<C>, events: &Events) {
    let changes = events.circuit_changes.iter().cloned();
    node.effects.extend(changes.map(|change| Effect::CircuitChanged(Box::new(change))));
    for limit in &events.uncounted {
        node.observe(Observation::Uncounted(Box::new(limit.clone())));
    }
}
