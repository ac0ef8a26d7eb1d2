//! Builds the batches, and keeps each until its log entry is applied.
//!
//! A batch has the held retries that are ready, then the queued commands in the order of their arrival, and
//! then the waiting requests that can be granted now. [`backdated_grants`] can precede it, each in a batch of
//! its own.

mod backdated_grants;
mod batch;

use tollgate_history::audit::Identity;
use tollgate_limiter::{Command, Nanos, READ_AHEAD};
use tollgate_queue::QueueTime;

pub use self::batch::{Batch, COMMANDS_MAX, Committed};
use crate::{
    Context, Ending, Refusal, Scheduler,
    requests::{OpenAcquire, QueuedCommand},
};

impl<C> Scheduler<C> {
    /// Sets the waiting queue's time, which can jump. Call this before [`Scheduler::has_work`].
    pub fn set_time(&mut self, now: QueueTime) {
        self.requests.waiting.set_now(now);
    }

    /// Whether any command may have to go into a batch now, or any request may have to be denied.
    pub fn has_work(&self, now: Nanos) -> bool {
        !self.requests.queued.is_empty() || self.requests.has_held() || self.checks.is_due(self.queue(), now)
    }

    /// Chooses the commands of the next log entry. Requests that are not chosen go to wait, or end without an
    /// entry. The batch may be empty.
    pub fn next_batch(&mut self, context: Context<'_>) -> Batch {
        let mut batch = Batch::new(context.now, self.queued_count());
        self.decide_held_retries(&mut batch, context);
        self.pack_queued_commands(&mut batch, context);
        self.serve_waiters(&mut batch, context);
        batch
    }

    /// Keeps a batch that the log has accepted, until [`Scheduler::take_committed`].
    pub fn proposed(&mut self, mut batch: Batch) {
        batch.drop_encoding();
        self.in_flight.push_back(batch);
    }

    /// Handles a batch that the log has not accepted. Its permit requests go back to wait if they have time
    /// left, and all other requests are refused. The leader's own commands are queued again, because no
    /// client would resend them.
    pub fn dropped(&mut self, batch: Batch, context: Context<'_>) {
        let context = context.at(batch.time());
        // The waiting queue had counted on the dropped commands, so it must check their resources again.
        for resource in batch.resources() {
            self.requests.waiting.on_resource_changed(resource);
        }
        let (commands, Committed(tickets)) = batch.into_commands();
        let mut own_commands = Vec::new();
        for (command, ticket) in commands.into_iter().zip(tickets) {
            match (command, ticket) {
                (command, None) => own_commands.push(command),
                (Command::Acquire(acquire) | Command::AcquireFrom { acquire, .. }, Some(ticket))
                    if self.requests[&ticket].has_wait_left(context.now.monotonic) =>
                {
                    self.send_back_to_wait(OpenAcquire { acquire, ticket }, context);
                }
                (_, Some(ticket)) => self.requests.exit(ticket, Ending::Refused(Refusal::Overloaded)),
            }
        }
        self.requests.queued.put_back_own(own_commands);
    }

    /// Takes the oldest batch in flight, whose entry is now committed. Returns its commands, and the handle
    /// for [`Scheduler::finish`].
    ///
    /// # Panics
    ///
    /// If no batch is in flight.
    pub fn take_committed(&mut self) -> (Vec<Command>, Committed) {
        self.in_flight.pop_front().expect("each proposed entry has its batch").into_commands()
    }

    /// Adds a permit request that may use any of its resources that has room.
    pub(crate) fn propose(&mut self, open: OpenAcquire, batch: &mut Batch) {
        batch.index_next_command(open.acquire.resources());
        self.requests.propose(Command::Acquire(open.acquire), open.ticket, batch);
    }

    /// Adds a permit request that must use one particular resource. `alternative` is its index: 0 for the
    /// request's own resource, and 1 for its first alternative.
    pub(crate) fn propose_at(&mut self, open: OpenAcquire, alternative: u32, batch: &mut Batch) {
        batch.index_next_command(open.acquire.resources());
        self.requests.propose(
            Command::AcquireFrom { acquire: open.acquire, alternative },
            open.ticket,
            batch,
        );
    }

    /// Takes commands from the command queue until the queue is empty or the batch is full.
    fn pack_queued_commands(&mut self, batch: &mut Batch, context: Context<'_>) {
        let mut packed = 0;
        while !batch.is_full() {
            // Prefetch the memory that the next commands will read. This only affects speed.
            if packed % READ_AHEAD == 0 {
                context.limiter.read_ahead(self.requests.queued.commands());
            }
            let Some(QueuedCommand { command, ticket }) = self.requests.queued.pop_front() else { break };
            match (command, ticket) {
                (Command::Acquire(acquire), Some(ticket)) => {
                    self.decide(OpenAcquire { acquire, ticket }, batch, context)
                }
                (command, Some(ticket)) => {
                    self.offer_freed_slots(&command, batch, context.limiter);
                    self.requests.propose(command, ticket, batch);
                }
                (command, None) => {
                    self.offer_freed_slots(&command, batch, context.limiter);
                    // `CloseCluster` is the leader's only command that the audit log records.
                    let actor = matches!(command, Command::CloseCluster).then(|| Identity::Cluster.into());
                    batch.push(command, None, actor);
                }
            }
            packed += 1;
        }
    }
}
