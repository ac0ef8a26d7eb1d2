//! The commands that the leader will put into its next log entries.
//!
//! Most commands come from clients, which wait for the results. The leader also queues its own commands, for
//! example to give back a permit whose client has disconnected.

use std::collections::VecDeque;

use tollgate_limiter::Command;

use crate::call::OpenCall;

/// The commands that are not proposed yet, in the order in which they go into the log.
pub struct CommandQueue<C> {
    queued: VecDeque<QueuedCommand<C>>,
}

pub struct QueuedCommand<C> {
    pub command: Command,
    /// The client's call that waits for the result. `None` for the leader's own commands.
    pub call: Option<OpenCall<C>>,
}

impl<C> Default for CommandQueue<C> {
    fn default() -> Self {
        CommandQueue { queued: VecDeque::new() }
    }
}

impl<C> CommandQueue<C> {
    pub fn push(&mut self, queued: QueuedCommand<C>) {
        self.queued.push_back(queued);
    }

    /// Appends a command whose result is the reply to `call`.
    pub fn push_for_client(&mut self, command: Command, call: OpenCall<C>) {
        self.push(QueuedCommand { command, call: Some(call) });
    }

    /// Appends a command of the leader itself. No client waits for its result.
    pub fn push_own(&mut self, command: Command) {
        self.push(QueuedCommand { command, call: None });
    }

    /// Returns the leader's own commands from a dropped log entry to the front of the queue. At the back,
    /// they could undo newer commands: a `MarkSilent` that followed its permit's `MarkAlive` would free the
    /// slots of a live worker.
    pub fn put_back_own(&mut self, commands: Vec<Command>) {
        for command in commands.into_iter().rev() {
            self.queued.push_front(QueuedCommand { command, call: None });
        }
    }

    /// Inserts restrictions ahead of the requests that they may restrict. They go behind any older
    /// restrictions at the front of the queue, so that they are applied last and replace the older
    /// restrictions.
    pub fn insert_restrictions(&mut self, restrictions: impl Iterator<Item = Command>) {
        let older_restrictions =
            self.commands().take_while(|command| matches!(command, Command::Restrict(_))).count();
        for (position, command) in (older_restrictions..).zip(restrictions) {
            self.queued.insert(position, QueuedCommand { command, call: None });
        }
    }

    pub fn pop_front(&mut self) -> Option<QueuedCommand<C>> {
        self.queued.pop_front()
    }

    pub fn take_all(&mut self) -> VecDeque<QueuedCommand<C>> {
        std::mem::take(&mut self.queued)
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

    pub fn into_calls(self) -> impl Iterator<Item = OpenCall<C>> {
        self.queued.into_iter().filter_map(|queued| queued.call)
    }
}
