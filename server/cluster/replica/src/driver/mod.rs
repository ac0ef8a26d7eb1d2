//! The task that passes events to the replica and performs its effects. It is the only async part of
//! replication, and makes no decisions.
//!
//! Each iteration of `Driver::run` waits for one event, handles all other events that have arrived, and then
//! flushes the replica. So calls that arrive together can share one log entry and one disk write.

mod disk;
mod effects;
mod log_changes;
mod planner;
mod snapshot;
mod start;

use std::{
    collections::BTreeMap,
    sync::{Arc, mpsc::Sender},
    time::Duration,
};

use futures_util::FutureExt;
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
    time::Interval,
};
use tollgate_limiter::DefaultLabels;
use tollgate_runtime::clock;

use crate::storage::{WriteBatch, data_dir::DataDir};

pub use self::start::start;
use self::{disk::DiskWatch, effects::Effects};
use super::{
    call::{Call, OpenCall},
    fatal::Fatal,
    handle::{Abandoned, ReplicaInbox},
    log_writer::Stored,
    members::Members,
    observer::Observation,
    replica::{Effect, Event, Replica},
    replies::ReplySender,
    wake,
};

/// The maximum number of events of one kind that the replica handles before its next [`Replica::flush`].
const DRAINED_MAX: usize = 4_096;

/// How many bytes of log entries are applied before other tasks can run. This is more than a busy leader
/// commits at a time, and about 50 ms of work.
const APPLIED_AT_ONCE_BYTES: usize = 1 << 20;

/// Sends batches to the log writer.
type Batches = Sender<WriteBatch>;

/// How a node starts when its data directory is empty. A node that has data continues from its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Beginning {
    /// Create a new cluster with these voters. All voters must be configured with the same list.
    Found(Members),
    /// Start without members, and wait until a cluster has added this node and its leader contacts it.
    Join,
}

/// The configuration of the driver and its replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// How the node starts if its data directory is empty.
    pub beginning: Beginning,
    /// Followers start an election after one to two times this long without contact with the leader.
    pub election_timeout: Duration,
    /// The log size at which a snapshot is taken and the log is compacted.
    pub snapshot_log_bytes: u64,
    /// Bytes to keep free on the disk. Below this, the node hands over leadership. If no voter has room, all
    /// writes are rejected.
    pub disk_reserve_bytes: u64,
    /// Whether this node's own settings require tokens.
    pub requires_tokens: bool,
    /// The presets' labels for calls that name no operation, by vendor.
    pub default_labels: BTreeMap<String, DefaultLabels>,
}

/// A running replica.
pub struct Running {
    /// The replica's task. It returns `Ok` after [`Running::shut_down`], or the fatal error that stopped the
    /// replica.
    pub task: JoinHandle<Result<(), Fatal>>,
    shutdown: oneshot::Sender<()>,
}

impl Running {
    /// Requests that the replica hands its leadership over, replies to open calls, and ends. Returns the task
    /// to wait for.
    pub fn shut_down(self) -> JoinHandle<Result<(), Fatal>> {
        // This fails only if the replica has ended already.
        let _ = self.shutdown.send(());
        self.task
    }
}

/// The state of the async task that passes events to the replica and performs its I/O.
struct Driver {
    replica: Replica<ReplySender>,
    inbox: ReplicaInbox,
    /// Calls that were taken from the inbox and are not handled yet. Empty between iterations of the loop.
    calls: Vec<(Call, OpenCall<ReplySender>)>,
    /// The results of writes by the log writer thread and the snapshot thread.
    stored: mpsc::UnboundedReceiver<Stored>,
    // `None` once shutdown was requested, or the sender was dropped.
    shutdown: Option<oneshot::Receiver<()>>,
    ticker: Interval,
    disk: DiskWatch,
    connections_lag: watch::Receiver<bool>,
    effects: Effects,
    log_writer: std::thread::JoinHandle<()>,
    // Keeps the directory locked while the driver may write to it. The snapshot thread may outlive the lock,
    // which is safe because an unfinished snapshot file is deleted at the next start.
    _data_dir: Arc<DataDir>,
}

/// The reason why the driver task woke up.
enum Wakeup {
    Event(Event<ReplySender>),
    /// New calls were moved into `Driver::calls`.
    CallsReceived,
    /// A log write or a snapshot has finished or failed.
    Stored(Stored),
    /// [`Running`] was dropped without a request to shut down. The replica keeps running.
    ShutdownSenderDropped,
    /// A waiting request may now be grantable, or its wait has timed out.
    WaitingQueueDue,
}

impl Driver {
    async fn run(mut self) -> Result<(), Fatal> {
        loop {
            match self.wait_for_wakeup().await {
                Wakeup::Event(event) => self.handle(event)?,
                Wakeup::Stored(stored) => self.handle_stored(stored)?,
                Wakeup::ShutdownSenderDropped => self.shutdown = None,
                // The steps below handle the received calls and check the waiting queue after every wake-up.
                Wakeup::CallsReceived | Wakeup::WaitingQueueDue => {}
            }
            self.handle_pending_events()?;
            self.flush().await?;
            if self.effects.has_replica_stopped {
                return self.join_log_writer();
            }
        }
    }

    /// Waits for the next event. The timer tick is checked first, so that other events cannot starve it on a
    /// busy node.
    ///
    /// `wake::batched` delays a wake-up until the sending thread has run its other ready tasks, so that their
    /// items arrive together.
    async fn wait_for_wakeup(&mut self) -> Wakeup {
        // While the replica cannot accept more calls, leave them in the bounded channel from `ReplicaHandle`.
        let has_room = self.replica.has_room();
        let queue_due_at = self.replica.next_wake();
        tokio::select! {
            biased;
            _ = self.ticker.tick() => Wakeup::Event(Event::Tick),
            requested = shutdown_requested(&mut self.shutdown), if self.shutdown.is_some() => requested,
            stored = self.stored.recv() => {
                Wakeup::Stored(stored.unwrap_or(Stored::Failed(Fatal::LogWriterGone)))
            }
            Some(event) = self.inbox.peer_events.recv() => Wakeup::Event(Event::Peer(event)),
            // A client has gone, and has left a request or a permit behind.
            Some(abandoned) = wake::batched(self.inbox.abandoned.recv()) => Wakeup::Event(abandoned.into()),
            // `select!` evaluates this expression even if the branch is disabled, but then never waits for
            // it.
            () = clock::sleep_until(queue_due_at.unwrap_or_default()), if queue_due_at.is_some() => Wakeup::WaitingQueueDue,
            // Match only if at least one call was received. `recv_many` returns 0 when the channel is closed.
            1.. = wake::batched(self.inbox.calls.recv_many(&mut self.calls, DRAINED_MAX)), if has_room => {
                Wakeup::CallsReceived
            }
        }
    }

    /// Handles the other events that have arrived already.
    fn handle_pending_events(&mut self) -> Result<(), Fatal> {
        while let Ok(stored) = self.stored.try_recv() {
            self.handle_stored(stored)?;
        }
        for _ in 0..DRAINED_MAX {
            let Ok(event) = self.inbox.peer_events.try_recv() else { break };
            self.handle(Event::Peer(event))?;
        }
        // Bound the loop, because other threads can keep adding events and would otherwise delay ticks.
        for _ in 0..self.inbox.abandoned.len().min(DRAINED_MAX) {
            let Ok(abandoned) = self.inbox.abandoned.try_recv() else { break };
            self.handle(abandoned.into())?;
        }
        self.handle_calls()
    }

    /// Passes one batch of calls to the replica. Skips calls whose caller has gone.
    fn handle_calls(&mut self) -> Result<(), Fatal> {
        // If something else woke the task, also take the calls that have arrived, without waiting for any.
        if self.calls.is_empty() && self.replica.has_room() {
            self.inbox.calls.recv_many(&mut self.calls, DRAINED_MAX).now_or_never();
        }
        // All calls of one batch get the same arrival time.
        let now = clock::read();
        for (call, mut open) in self.calls.drain(..) {
            if call.wait().is_some() {
                // Stop counting the call against the limit on open calls: it may wait for an hour, and the
                // waiting queue has its own bounds.
                open.caller.release_token_place();
            }
            if !open.caller.is_closed() {
                self.replica.handle(Event::Call(call, open), now)?;
            }
        }
        Ok(())
    }

    fn handle(&mut self, event: Event<ReplySender>) -> Result<(), Fatal> {
        if matches!(event, Event::Tick) {
            self.tick()?;
        }
        self.replica.handle(event, clock::read())
    }

    fn handle_stored(&mut self, stored: Stored) -> Result<(), Fatal> {
        match stored {
            Stored::Log { number, took, log_bytes } => {
                let limiter = self.replica.machine().limiter();
                self.effects.observer.observe(Observation::LogSynced { took, log_bytes }, limiter);
                self.handle(Event::Persisted(number))
            }
            Stored::Snapshot { index } => self.handle(Event::SnapshotSaved(index)),
            Stored::Failed(fatal) => Err(fatal),
        }
    }

    /// Does the driver's periodic work: checks the disk space and the connection threads, publishes the
    /// status, and serves requests for statistics and backups.
    fn tick(&mut self) -> Result<(), Fatal> {
        self.replica.handle(Event::DiskSpace { low: self.disk.is_low() }, clock::read())?;
        let lag = *self.connections_lag.borrow();
        self.replica.handle(Event::Connections { lag }, clock::read())?;
        self.effects.publish_progress(&self.replica, &self.inbox.status);
        self.serve_state_requests();
        Ok(())
    }

    /// Answers all requests for statistics, and at most one request to copy the state for a backup.
    fn serve_state_requests(&mut self) {
        while let Ok(reply_to) = self.inbox.figures_requests.try_recv() {
            // The send fails if the request has timed out, which is harmless.
            let _ = reply_to.try_send(self.replica.figures(clock::read()));
        }
        if let Ok(reply_to) = self.inbox.copy_requests.try_recv() {
            // The send fails only if the backup was cancelled.
            let _ = reply_to.send(self.replica.copy_state(clock::read()));
        }
    }

    /// Proposes the queued commands, sends Raft's messages, and applies the committed log entries.
    async fn flush(&mut self) -> Result<(), Fatal> {
        let effects = self.replica.flush(clock::read())?;
        self.perform(effects)?;
        // Yield explicitly: this thread's timers and sockets run only while this task yields, and under load
        // its queues may never be empty.
        tokio::task::yield_now().await;
        let now = clock::read();
        // Apply a long backlog in parts, and yield between them. `apply_all` does the rest, and returns the
        // effects of all parts.
        while self.replica.apply_part(now, APPLIED_AT_ONCE_BYTES)? {
            tokio::task::yield_now().await;
        }
        let effects = self.replica.apply_all(now)?;
        self.perform(effects)
    }

    /// Performs the effects and sends their replies.
    fn perform(&mut self, effects: Vec<Effect<ReplySender>>) -> Result<(), Fatal> {
        for effect in effects {
            self.effects.perform(effect, self.replica.machine().limiter())?;
        }
        // Publish the status before the replies, so that a client with a reply never sees a stale leader or
        // stale tokens.
        self.effects.publish_urgent_changes(&self.replica, &self.inbox.status);
        self.effects.replies.send();
        Ok(())
    }

    /// Waits for the log writer thread to finish. Afterwards all log writes are on disk, and the data
    /// directory is unlocked.
    fn join_log_writer(self) -> Result<(), Fatal> {
        // This drops the sender of write batches, which makes the thread exit.
        drop(self.effects);
        self.log_writer.join().map_err(|_| Fatal::LogWriterGone)
    }
}

impl From<Abandoned> for Event<ReplySender> {
    fn from(abandoned: Abandoned) -> Event<ReplySender> {
        match abandoned {
            Abandoned::Call(number) => Event::Cancelled(number),
            Abandoned::Permit(permit) => Event::Undelivered(permit),
        }
    }
}

/// Waits for the shutdown request. Then clears `shutdown`, because a completed receiver must not be polled
/// again.
async fn shutdown_requested(shutdown: &mut Option<oneshot::Receiver<()>>) -> Wakeup {
    let Some(receiver) = shutdown else { return Wakeup::ShutdownSenderDropped };
    let requested = receiver.await;
    *shutdown = None;
    match requested {
        Ok(()) => Wakeup::Event(Event::ShutDown),
        Err(_) => Wakeup::ShutdownSenderDropped,
    }
}
