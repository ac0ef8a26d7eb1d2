//! The commands of one log entry, with the tickets of the requests that wait for their results.

use std::{collections::BTreeMap, sync::Arc};

use tollgate_history::audit::Actor;
use tollgate_limiter::{Acquire, Command, ResourceName, Stamp};
use tollgate_queue::QueueTime;

use crate::Ticket;

/// The number of commands at which a batch takes no more from the command queue. A few waiting requests can
/// follow.
pub const COMMANDS_MAX: usize = 4_096;

/// The size at which a batch accepts no more commands. This keeps its log entry well below the size limit of
/// a message.
const BYTES_FULL: usize = 512 << 10;

/// The bytes to preallocate for each encoded command. Most commands need less.
const COMMAND_BYTES: usize = 64;

/// The commands of one log entry. Each is encoded when it is added, so that the size is known.
#[must_use = "pass it to `Scheduler::proposed` or `Scheduler::dropped`, unless it is empty"]
pub struct Batch {
    time: QueueTime,
    commands: Vec<Command>,
    /// The ticket of each command. `None` for the leader's own commands.
    tickets: Vec<Option<Ticket>>,
    encoded: Vec<u8>,
    /// The offset of the last command in `encoded`.
    last_offset: usize,
    actors: Vec<(u32, Actor)>,
    /// For each resource, the positions of the commands that debit its limits or free its slots.
    by_resource: BTreeMap<ResourceName, Vec<u32>>,
    /// The last permit request that passed the check against the applied state.
    last_with_room: Option<Arc<Acquire>>,
}

/// The tickets of a batch whose entry is being applied.
#[must_use = "pass it to `Scheduler::finish`"]
pub struct Committed(pub(crate) Vec<Option<Ticket>>);

impl Batch {
    /// The time with which the log entry must be stamped.
    pub fn time(&self) -> QueueTime {
        self.time
    }

    /// The commands, in the order in which they are applied.
    pub fn commands(&self) -> &[Command] {
        &self.commands
    }

    /// The CBOR encodings of all commands, one after the other.
    pub fn encoded_commands(&self) -> &[u8] {
        &self.encoded
    }

    /// The sender of each audited command, with the command's position.
    pub fn actors(&self) -> &[(u32, Actor)] {
        &self.actors
    }

    /// Whether the batch has no command.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Creates an empty batch, with capacity for about `commands` commands.
    pub(crate) fn new(time: QueueTime, commands: usize) -> Batch {
        let capacity = commands.min(COMMANDS_MAX);
        Batch {
            time,
            commands: Vec::with_capacity(capacity),
            tickets: Vec::with_capacity(capacity),
            encoded: Vec::with_capacity(capacity * COMMAND_BYTES),
            last_offset: 0,
            actors: Vec::new(),
            by_resource: BTreeMap::new(),
            last_with_room: None,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.commands.len() >= COMMANDS_MAX || self.encoded.len() >= BYTES_FULL
    }

    /// Adds a command. If it repeats the previous request, copies the bytes of that request instead of
    /// encoding it again.
    pub(crate) fn push(&mut self, command: Command, ticket: Option<Ticket>, actor: Option<Actor>) {
        if let Some(actor) = actor {
            self.actors.push((self.next_position(), actor));
        }
        let begin = self.encoded.len();
        match (self.commands.last(), &command) {
            (Some(Command::Acquire(last)), Command::Acquire(acquire)) if Arc::ptr_eq(last, acquire) => {
                self.encoded.extend_from_within(self.last_offset..)
            }
            _ => minicbor::encode(&command, &mut self.encoded).expect("encoding into a vector cannot fail"),
        }
        self.last_offset = begin;
        self.commands.push(command);
        self.tickets.push(ticket);
    }

    /// Records that the command which is added next affects these resources.
    pub(crate) fn index_next_command<'a>(&mut self, resources: impl IntoIterator<Item = &'a ResourceName>) {
        let position = self.next_position();
        for resource in resources {
            match self.by_resource.get_mut(resource) {
                Some(positions) => positions.push(position),
                None => _ = self.by_resource.insert(resource.clone(), vec![position]),
            }
        }
    }

    /// The resources that the commands debit, or whose slots they free.
    pub(crate) fn resources(&self) -> impl Iterator<Item = &ResourceName> {
        self.by_resource.keys()
    }

    /// The commands that debit the resource or free its slots, each with the batch's stamp.
    pub(crate) fn commands_of<'a>(
        &'a self,
        resource: &ResourceName,
    ) -> impl Iterator<Item = (Stamp, &'a Command)> + use<'a> {
        let positions = self.by_resource.get(resource).into_iter().flatten();
        positions.map(|position| (self.time.stamp, &self.commands[*position as usize]))
    }

    /// Whether this very request has just passed the check against the applied state. It needs no second
    /// check, because neither the state nor the time changes while a batch is built.
    pub(crate) fn is_known_to_have_room(&self, acquire: &Arc<Acquire>) -> bool {
        self.last_with_room.as_ref().is_some_and(|last| Arc::ptr_eq(last, acquire))
    }

    pub(crate) fn note_room_for(&mut self, acquire: &Arc<Acquire>) {
        if !self.is_known_to_have_room(acquire) {
            self.last_with_room = Some(acquire.clone());
        }
    }

    /// Frees the bytes, which the log now has.
    pub(super) fn drop_encoding(&mut self) {
        self.encoded = Vec::new();
    }

    pub(super) fn into_commands(self) -> (Vec<Command>, Committed) {
        (self.commands, Committed(self.tickets))
    }

    fn next_position(&self) -> u32 {
        // The cast cannot overflow, because a batch has about `COMMANDS_MAX` commands at most.
        self.commands.len() as u32
    }
}
