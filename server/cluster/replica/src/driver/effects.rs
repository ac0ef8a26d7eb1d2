//! Performs the effects that the replica returns, and publishes its status.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use tokio::sync::{mpsc::UnboundedSender, watch};
use tollgate_limiter::Limiter;
use tollgate_monitor::CircuitLog;
use tollgate_runtime::clock;

use super::{
    super::{
        fatal::Fatal,
        handle::Status,
        log_writer::Stored,
        machine::Machine,
        members::NodeId,
        peers::Peers,
        replica::{Effect, Replica},
        replies::{Delivery, ReplySender},
    },
    Batches, log_changes,
    planner::Planner,
    snapshot,
};
use crate::{
    observer::{Observer, Progress},
    storage::snapshot_file::SnapshotFiles,
};

/// The components that perform the I/O (the effects) that the replica requests, such as log writes, messages
/// and replies.
pub(super) struct Effects {
    pub observer: Box<dyn Observer>,
    /// The replies collected from effects that have not been sent yet.
    pub replies: Delivery,
    /// Set by [`Effect::Stopped`]. The driver then finishes its current flush, and ends.
    pub has_replica_stopped: bool,
    id: NodeId,
    peers: Arc<dyn Peers>,
    /// Sends writes to the log writer thread.
    batches: Batches,
    snapshots: SnapshotFiles,
    /// The channel on which the snapshot thread reports its result to the driver.
    reports: UnboundedSender<Stored>,
    /// The thread that estimates how long planned work would take.
    planner: Planner,
    /// Logs when circuit breakers open or close.
    circuit_log: CircuitLog,
    /// Set while the log has grown so large that the snapshot thread must stop throttling itself.
    snapshot_is_late: Arc<AtomicBool>,
}

impl Effects {
    pub fn new(
        id: NodeId,
        peers: Arc<dyn Peers>,
        batches: Batches,
        snapshots: SnapshotFiles,
        reports: UnboundedSender<Stored>,
        planner: Planner,
        observer: Box<dyn Observer>,
    ) -> Effects {
        Effects {
            observer,
            replies: Delivery::default(),
            has_replica_stopped: false,
            id,
            peers,
            batches,
            snapshots,
            reports,
            planner,
            circuit_log: CircuitLog::default(),
            snapshot_is_late: Arc::default(),
        }
    }

    /// Performs one action that the replica requested, such as a write or a reply.
    pub fn perform(&mut self, effect: Effect<ReplySender>, limiter: &Limiter) -> Result<(), Fatal> {
        match effect {
            Effect::Send(message) => self.peers.send(*message),
            Effect::SendSnapshot { message, index } => {
                self.peers.send_snapshot(*message, self.snapshots.path(index));
            }
            Effect::Write(batch) => self.batches.send(*batch).map_err(|_| Fatal::LogWriterGone)?,
            Effect::TakeSnapshot(machine) => self.take_snapshot(*machine)?,
            Effect::Plan { planning, caller } => self.planner.plan(planning, caller),
            Effect::Reply { caller, result, about } => {
                self.observer.on_reply(&result, &about, limiter);
                self.replies.push(caller, result);
            }
            Effect::Discard(caller) => drop(caller),
            Effect::Observe(observation) => self.observer.observe(observation, limiter),
            Effect::CircuitChanged(change) => self.circuit_log.record(
                &change,
                limiter.view().template_of(&change.resource),
                clock::monotonic(),
            ),
            Effect::Beat { index, digest, health } => self.peers.beat(index, digest, health),
            // The permit never reached its client, so ask the leader to free it.
            Effect::GiveBack(permit) => self.peers.give_back(permit),
            Effect::Members(members) => self.peers.update(self.id, members),
            Effect::Stopped => self.has_replica_stopped = true,
        }
        Ok(())
    }

    /// Publishes the replica's status at once if an urgent field has changed, such as the leader, the members
    /// or the tokens. Other changes are published at the next tick.
    pub fn publish_urgent_changes(&self, replica: &Replica<ReplySender>, publisher: &watch::Sender<Status>) {
        let status = replica.status();
        let published = publisher.borrow();
        let has_urgent_change = published.leader != status.leader
            || published.term != status.term
            || published.members != status.members
            || !published.tokens.is_same_copy(&status.tokens)
            || published.disk_is_low != status.disk_is_low
            || published.stalled != status.stalled
            || published.id != status.id;
        // Release the read lock, because `publish` takes the write lock.
        drop(published);
        if has_urgent_change {
            publish(status, publisher);
        }
    }

    /// Publishes the whole status, and reports it to the observer. This runs once per tick, because waking
    /// every receiver for each log entry would cost more than applying the entry.
    pub fn publish_progress(&mut self, replica: &Replica<ReplySender>, publisher: &watch::Sender<Status>) {
        let status = replica.status();
        self.observer.on_tick(&Progress {
            status: &status,
            is_serving: replica.is_serving(),
            snapshot_index: replica.snapshot_index(),
            totals: replica.machine().limiter().view().totals(),
        });
        self.circuit_log.summarise(clock::monotonic());
        self.snapshot_is_late.store(replica.snapshot_is_late(), Ordering::Relaxed);
        if *publisher.borrow() != status {
            publish(status, publisher);
        }
    }

    /// Encodes and writes a snapshot on a separate thread, so that the replica keeps granting permits.
    fn take_snapshot(&self, machine: Machine) -> Result<(), Fatal> {
        let is_late = self.snapshot_is_late.clone();
        let thread = snapshot::take(machine, self.snapshots.clone(), self.reports.clone(), is_late);
        thread.map_err(Fatal::NoThread)
    }
}

/// Logs and publishes a changed status. Call this only after a change, because taking the write lock blocks
/// while another thread reads.
fn publish(status: Status, publisher: &watch::Sender<Status>) {
    log_changes::log_status_changes(&publisher.borrow(), &status);
    publisher.send_replace(status);
}
