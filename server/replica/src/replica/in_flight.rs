//! What is proposed and not applied yet. The applied state does not show it: those who wait are chosen by a copy that does.

use std::collections::{BTreeMap, VecDeque};

use tollgate_limiter::{Command, Limiter, ResourceName, Stamp};

use super::{leadership::Proposal, packing::Draft};

/// So many commands are carried out on a copy of a resource at most. What has more is chosen for when they are applied.
const REHEARSED_MAX: usize = 1_024;

/// The commands of an entry that debit a resource, or free its slots: their positions in the entry.
#[derive(Default)]
pub(super) struct CommandsByResource(BTreeMap<ResourceName, Vec<u32>>);

impl CommandsByResource {
    pub fn add(&mut self, resource: &ResourceName, position: usize) {
        // An entry has fewer commands.
        let position = position as u32;
        match self.0.get_mut(resource) {
            Some(positions) => positions.push(position),
            None => _ = self.0.insert(resource.clone(), vec![position]),
        }
    }

    pub fn resources(&self) -> impl Iterator<Item = &ResourceName> {
        self.0.keys()
    }
}

/// The proposals of a leader, and the entry that it is packing.
pub(super) struct InFlight<'a, C> {
    pub limiter: &'a Limiter,
    pub proposals: &'a VecDeque<Proposal<C>>,
    pub draft: Option<(&'a Draft<C>, Stamp)>,
}

impl<C> InFlight<'_, C> {
    /// Whether somebody who waits for the resource can be chosen now. Slots do not wait until the last grant is applied: nobody
    /// would use them meanwhile.
    pub fn may_choose(&self, resource: &ResourceName) -> bool {
        self.is_idle(resource) || self.limiter.has_slots(resource) && self.is_foreseeable(resource)
    }

    /// The resource as it will be, if anything about it is in flight.
    pub fn ahead(&self, resource: &ResourceName) -> Option<Limiter> {
        if self.is_idle(resource) { None } else { self.rehearse(resource) }
    }

    /// The same, unless that is not known before it is applied.
    pub fn foresee(&self, resource: &ResourceName) -> Option<Limiter> {
        if self.is_foreseeable(resource) { self.rehearse(resource) } else { None }
    }

    fn is_idle(&self, resource: &ResourceName) -> bool {
        self.commands(resource).next().is_none()
    }

    fn is_foreseeable(&self, resource: &ResourceName) -> bool {
        // It depends on the other resources, too, which one an acquire with alternatives gets.
        let is_certain = |command: &Command| match command {
            Command::Acquire(acquire) => acquire.alternatives.is_empty(),
            _ => true,
        };
        let mut commands = self.commands(resource).map(|(_, command)| command);
        commands.by_ref().take(REHEARSED_MAX).all(is_certain) && commands.next().is_none()
    }

    fn rehearse(&self, resource: &ResourceName) -> Option<Limiter> {
        let mut rehearsal = self.limiter.rehearse(resource)?;
        for (stamp, command) in self.commands(resource) {
            let (acquire, alternative) = match command {
                Command::Acquire(acquire) => (acquire, 0),
                Command::AcquireFrom { acquire, alternative } => (acquire, *alternative),
                ending => {
                    rehearsal.rehearse_end(stamp, ending, self.limiter);
                    continue;
                }
            };
            if acquire.choice(alternative).is_some_and(|choice| choice.resource == *resource) {
                // What it is refused now, it will be refused then.
                let _ = rehearsal.rehearse_acquire(stamp, acquire, alternative);
            }
        }
        Some(rehearsal)
    }

    /// The commands that debit the resource or free its slots, in the order of the log.
    fn commands(&self, resource: &ResourceName) -> impl Iterator<Item = (Stamp, &Command)> {
        let proposed = self.proposals.iter().map(|proposal| {
            let entry = &proposal.entry;
            (&proposal.by_resource, entry.stamp, &entry.commands[..])
        });
        let draft = self.draft.map(|(draft, stamp)| (&draft.by_resource, stamp, draft.entry.commands()));
        proposed.chain(draft).flat_map(|(by_resource, stamp, commands)| {
            let positions = by_resource.0.get(resource).into_iter().flatten();
            positions.filter_map(move |position| Some((stamp, commands.get(*position as usize)?)))
        })
    }
}
