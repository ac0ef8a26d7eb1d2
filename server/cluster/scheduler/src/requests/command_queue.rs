//! The commands that wait for the next batch.
//!
//! Most commands come from clients, which wait for the results. The leader also queues its own commands, for
//! example to give back a permit whose client has disconnected.

use std::{collections::VecDeque, mem};

use tollgate_limiter::{Acquire, Command};

use super::{OpenAcquire, Ticket};

/// The commands that are not decided yet, in the order in which they go into the log.
#[derive(Default)]
pub struct CommandQueue {
    queued: VecDeque<QueuedCommand>,
}

pub struct QueuedCommand {
    pub command: Command,
    /// `None` for the leader's own commands.
    pub ticket: Option<Ticket>,
}

impl CommandQueue {
    /// Appends a client's command.
    pub(super) fn push(&mut self, command: Command, ticket: Ticket) {
        self.queued.push_back(QueuedCommand { command, ticket: Some(ticket) });
    }

    /// Appends a command of the leader itself.
    pub fn push_own(&mut self, command: Command) {
        self.queued.push_back(QueuedCommand { command, ticket: None });
    }

    /// Returns the leader's own commands from a dropped batch to the front of the queue. At the back,
    /// they could undo newer commands: a `MarkSilent` that followed its permit's `MarkAlive` would free the
    /// slots of a live worker.
    pub fn put_back_own(&mut self, commands: Vec<Command>) {
        for command in commands.into_iter().rev() {
            self.queued.push_front(QueuedCommand { command, ticket: None });
        }
    }

    /// Inserts restrictions ahead of the requests that they may restrict. They go behind any older
    /// restrictions at the front of the queue, so that they are applied last and replace the older
    /// restrictions.
    pub fn insert_restrictions(&mut self, restrictions: impl Iterator<Item = Command>) {
        let older_restrictions =
            self.commands().take_while(|command| matches!(command, Command::Restrict(_))).count();
        for (position, command) in (older_restrictions..).zip(restrictions) {
            self.queued.insert(position, QueuedCommand { command, ticket: None });
        }
    }

    pub fn pop_front(&mut self) -> Option<QueuedCommand> {
        self.queued.pop_front()
    }

    /// Takes the clients' permit requests that pass `is_wanted`.
    pub(super) fn take_acquires(
        &mut self,
        is_wanted: impl Fn(&Acquire, &Ticket) -> bool,
    ) -> Vec<OpenAcquire> {
        let mut taken = Vec::new();
        for queued in mem::take(&mut self.queued) {
            match queued {
                QueuedCommand { command: Command::Acquire(acquire), ticket: Some(ticket) }
                    if is_wanted(&acquire, &ticket) =>
                {
                    taken.push(OpenAcquire { acquire, ticket });
                }
                other => self.queued.push_back(other),
            }
        }
        taken
    }

    pub fn len(&self) -> usize {
        self.queued.len()
    }

    pub fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    pub fn commands(&self) -> impl Iterator<Item = &Command> + Clone {
        self.queued.iter().map(|queued| &queued.command)
    }
}
