//! A log entry on its way through the leader, together with the calls that wait for its results.
//!
//! The leader fills a [`DraftEntry`] with commands. Once Raft has accepted the entry, the leader keeps it as
//! a [`Proposal`] until it is applied, and then replies to the calls.

use std::{collections::BTreeMap, sync::Arc};

use tollgate_limiter::{Acquire, Command, Nanos, ResourceName, Stamp};

use crate::{
    call::OpenCall,
    entry::{Entry, EntryBuilder},
};

/// A log entry that the leader is filling with commands, and has not proposed yet.
pub struct DraftEntry<C> {
    pub entry: EntryBuilder,
    /// For each command, the client's call that waits for its result. `None` for the leader's own commands.
    pub calls: Vec<Option<OpenCall<C>>>,
    /// The commands of the log entry, by resource.
    pub by_resource: CommandsByResource,
    /// The last permit request that passed the check against the applied state. An identical request can skip
    /// that check, because neither the state nor the time changes while a log entry is built.
    pub last_with_room: Option<Arc<Acquire>>,
}

impl<C> DraftEntry<C> {
    pub fn with_capacity(commands: usize) -> DraftEntry<C> {
        DraftEntry {
            entry: EntryBuilder::with_capacity(commands),
            calls: Vec::with_capacity(commands),
            by_resource: CommandsByResource::default(),
            last_with_room: None,
        }
    }

    /// Adds a command without indexing it by resource.
    pub fn push(&mut self, command: Command, call: Option<OpenCall<C>>) {
        self.calls.push(call);
        self.entry.push(command);
    }

    /// Adds a permit request that may use any of its resources that has room.
    pub fn push_acquire(&mut self, acquire: Arc<Acquire>, call: OpenCall<C>) {
        self.index_next_command(acquire.resources());
        self.push(Command::Acquire(acquire), Some(call));
    }

    /// Adds a permit request that must use one particular resource. `alternative` is its index among the
    /// request's resources.
    pub fn push_acquire_from(&mut self, acquire: Arc<Acquire>, alternative: u32, call: OpenCall<C>) {
        self.index_next_command(acquire.resources());
        self.push(Command::AcquireFrom { acquire, alternative }, Some(call));
    }

    /// Records that the command which is added next affects these resources.
    pub fn index_next_command<'a>(&mut self, resources: impl IntoIterator<Item = &'a ResourceName>) {
        let position = self.entry.commands().len();
        for resource in resources {
            self.by_resource.add(resource, position);
        }
    }
}

/// A log entry that was proposed and is not applied yet.
pub struct Proposal<C> {
    pub index: u64,
    /// The entry itself, so that it can be applied without decoding its bytes in the log.
    pub entry: Entry,
    pub proposed_at: Nanos,
    /// For each command, the client's call that waits for its result. `None` for the leader's own commands.
    pub calls: Vec<Option<OpenCall<C>>>,
    /// The positions of the log entry's commands, by the resource that they affect.
    pub by_resource: CommandsByResource,
    /// An entry can also register members' data directories and log versions. This holds the caller of each
    /// registration, or `None` if no caller waits for a reply.
    pub registration_callers: Vec<Option<C>>,
}

/// An index of one log entry. It maps each resource to the positions of the commands that debit its limits or
/// free its slots. The leader uses it to find a resource's commands that the applied state does not include
/// yet.
#[derive(Default)]
pub struct CommandsByResource(BTreeMap<ResourceName, Vec<u32>>);

impl CommandsByResource {
    fn add(&mut self, resource: &ResourceName, position: usize) {
        // The cast cannot overflow, because a log entry has at most `COMMANDS_MAX` commands.
        let position = position as u32;
        match self.0.get_mut(resource) {
            Some(positions) => positions.push(position),
            None => _ = self.0.insert(resource.clone(), vec![position]),
        }
    }

    pub fn resources(&self) -> impl Iterator<Item = &ResourceName> {
        self.0.keys()
    }

    /// Selects the commands of `resource` from all `commands` of the log entry, and pairs each with the
    /// entry's `stamp`.
    pub fn select<'a>(
        &'a self,
        resource: &ResourceName,
        stamp: Stamp,
        commands: &'a [Command],
    ) -> impl Iterator<Item = (Stamp, &'a Command)> {
        let positions = self.0.get(resource).into_iter().flatten();
        let selected = positions.filter_map(|position| commands.get(*position as usize));
        selected.map(move |command| (stamp, command))
    }
}
