//! Performs the effects that the replica returns, and keeps the metrics.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use tokio::sync::{mpsc::UnboundedSender, watch};

use crate::{clock, metrics::Metrics, storage::snapshot_file::SnapshotFiles};

use super::{
    super::{
        call::{ReplicaError, Reply},
        fatal::Fatal,
        handle::Status,
        log_writer::Stored,
        machine::Machine,
        members::NodeId,
        peers::Peers,
        replica::{Effect, Replica},
        replies::{Delivery, ReplySender},
    },
    Batches,
    counts::Counts,
    log_changes,
    planner::Planner,
    snapshot,
};

/// Everything that effects act on.
pub(super) struct Effects {
    pub metrics: Metrics,
    /// The replies of the effects so far.
    pub replies: Delivery,
    counts: Counts,
    id: NodeId,
    peers: Arc<dyn Peers>,
    batches: Batches,
    snapshots: SnapshotFiles,
    reports: UnboundedSender<Stored>,
    planner: Planner,
    snapshot_is_late: Arc<AtomicBool>,
    leases_expired: u64,
    circuits_opened: u64,
}

impl Effects {
    pub fn new(
        id: NodeId,
        peers: Arc<dyn Peers>,
        batches: Batches,
        snapshots: SnapshotFiles,
        reports: UnboundedSender<Stored>,
        planner: Planner,
        metrics: Metrics,
    ) -> Effects {
        Effects {
            counts: Counts::new(metrics.clone()),
            metrics,
            replies: Delivery::default(),
            id,
            peers,
            batches,
            snapshots,
            reports,
            planner,
            snapshot_is_late: Arc::default(),
            leases_expired: 0,
            circuits_opened: 0,
        }
    }

    /// Performs one effect. Returns whether the replica has ended.
    pub fn perform(&mut self, effect: Effect<ReplySender>) -> Result<bool, Fatal> {
        match effect {
            Effect::Send(message) => self.peers.send(message),
            Effect::SendSnapshot { message, index } => {
                self.peers.send_snapshot(message, self.snapshots.path(index));
            }
            Effect::Write(batch) => self.batches.send(batch).map_err(|_| Fatal::LogWriterGone)?,
            Effect::TakeSnapshot(machine) => self.take_snapshot(*machine)?,
            Effect::Plan { planning, caller } => self.planner.plan(planning, caller),
            Effect::Reply { caller, result, about } => {
                match &result {
                    Ok(Reply::Command { result: answer, waited }) => {
                        self.counts.count(answer, *waited, &about)
                    }
                    Err(ReplicaError::QueueFull { .. }) => self.counts.count_queue_full(&about),
                    _ => {}
                }
                self.replies.push(caller, result);
            }
            Effect::VendorCallsEnded(calls) => calls.iter().for_each(|call| self.counts.count_call(call)),
            Effect::PermitsGivenBack(permits) => _ = self.metrics.grants_undelivered.inc_by(permits),
            Effect::WorkReported(work) => self.counts.count_work(&work),
            Effect::GaveUp { after } => self.counts.observe_wait("cancelled", after),
            Effect::Committed { commands, after } => {
                self.metrics.commands_per_entry.observe(commands as f64);
                self.metrics.commit_seconds.observe(after.as_nanos() as f64 / 1e9);
            }
            Effect::ResourceGone(resource) => self.counts.forget(&resource),
            Effect::CircuitChanged(change) => log_changes::log_circuit_change(&change),
            Effect::UnknownOperation { resource, operation, meant } => {
                if self.counts.count_unknown_operation(&resource, clock::monotonic()) {
                    log_changes::log_unknown_operation(&resource, &operation, meant.as_ref());
                }
            }
            Effect::Beat { index, digest, disk_is_low } => self.peers.beat(index, digest, disk_is_low),
            Effect::Members(members) => self.peers.update(self.id, members),
            Effect::Stopped => return Ok(true),
        }
        Ok(false)
    }

    /// Publishes the parts of the status on which other tasks act, as soon as they change.
    pub fn publish_changes(&self, replica: &Replica<ReplySender>, to: &watch::Sender<Status>) {
        let status = replica.status();
        let published = to.borrow();
        let is_new = published.leader != status.leader
            || published.term != status.term
            || published.members != status.members
            || !published.tokens.is_same_copy(&status.tokens)
            || published.disk_is_low != status.disk_is_low
            || published.id != status.id;
        drop(published);
        if is_new {
            publish(status, to);
        }
    }

    /// Publishes the whole status, and updates the gauges. Once a tick: waking every receiver at each entry would cost more than the
    /// entry.
    pub fn publish_progress(&mut self, replica: &Replica<ReplySender>, to: &watch::Sender<Status>) {
        let status = replica.status();
        let gauge = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let totals = replica.machine().limiter().totals();
        self.metrics.term.set(gauge(status.term));
        self.metrics.is_leader.set(i64::from(status.leader == Some(status.id)));
        self.metrics.leader_id.set(gauge(status.leader.unwrap_or_default()));
        self.metrics.commit_index.set(gauge(status.commit_index));
        self.metrics.applied_index.set(gauge(status.applied_index));
        self.metrics.snapshot_index.set(gauge(replica.snapshot_index()));
        self.metrics.resources.set(gauge(totals.resources));
        self.metrics.permits_live.set(gauge(totals.permits_live));
        self.metrics.permits_leased.set(gauge(totals.permits_leased));
        self.metrics.results.set(gauge(totals.results));
        self.metrics.result_bytes.set(gauge(totals.result_bytes));
        self.metrics.counter_bytes.set(gauge(totals.counter_bytes));
        self.metrics.disk_is_low.set(i64::from(status.disk_is_low));
        self.snapshot_is_late.store(replica.snapshot_is_late(), Ordering::Relaxed);
        let expired = totals.leases_expired.saturating_sub(self.leases_expired);
        let opened = totals.circuits_opened.saturating_sub(self.circuits_opened);
        if replica.is_serving() {
            self.metrics.leases_expired.inc_by(expired);
            self.metrics.circuits_opened.inc_by(opened);
        }
        (self.leases_expired, self.circuits_opened) = (totals.leases_expired, totals.circuits_opened);
        if *to.borrow() != status {
            publish(status, to);
        }
    }

    /// Encodes and writes in a thread of its own, while grants go on.
    fn take_snapshot(&self, machine: Machine) -> Result<(), Fatal> {
        let is_late = self.snapshot_is_late.clone();
        let thread = snapshot::take(machine, self.snapshots.clone(), self.reports.clone(), is_late);
        thread.map_err(|source| Fatal::SnapshotWrite { path: "(its thread)".into(), source })
    }
}

/// Only a change takes the write lock, for which this thread would have to wait while another thread reads.
fn publish(status: Status, to: &watch::Sender<Status>) {
    log_changes::log_status_changes(&to.borrow(), &status);
    to.send_replace(status);
}
