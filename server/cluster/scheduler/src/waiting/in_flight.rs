//! Commands that are proposed but not applied yet. The waiting queue must account for them when it picks
//! requests to grant, so it works on a copy of the resource that has these commands applied.

use std::collections::VecDeque;

use tollgate_limiter::{Command, DryRun, Limiter, ResourceName, Stamp};

use crate::Batch;

/// The maximum number of proposed commands that are simulated on a copy of a resource. If a resource has
/// more, the leader grants none of its waiting requests until those commands are applied.
const DRY_RUN_COMMANDS_MAX: usize = 1_024;

/// Whether the command's resource is known in advance. A request that accepts alternatives cannot be
/// simulated on one resource alone, because the other resources affect which resource it gets.
fn has_fixed_resource(command: &Command) -> bool {
    match command {
        Command::Acquire(acquire) => acquire.alternatives.is_empty(),
        _ => true,
    }
}

/// The commands that are not applied yet.
pub struct InFlight<'a> {
    pub limiter: &'a Limiter,
    pub proposed: &'a VecDeque<Batch>,
    /// The batch that is being built.
    pub draft: Option<&'a Batch>,
}

impl<'a> InFlight<'a> {
    /// Whether the leader may grant a waiting request of `resource` now. Normally it first waits until the
    /// resource's proposed commands are applied. It skips that wait for a resource with concurrency slots,
    /// because free slots would stay unused meanwhile.
    pub fn may_grant(&self, resource: &ResourceName) -> bool {
        self.has_nothing_in_flight(resource)
            || (self.limiter.view().has_slots(resource) && self.is_predictable(resource))
    }

    /// Returns a copy of the resource with its in-flight commands applied, or `None` if no commands are in
    /// flight. Unlike `copy_if_predictable`, it relies on the caller to check `may_grant`.
    pub fn copy_if_busy(&self, resource: &ResourceName) -> Option<DryRun<'a>> {
        if self.has_nothing_in_flight(resource) { None } else { self.dry_run(resource) }
    }

    /// Returns a copy of the resource with its in-flight commands applied, or `None` if their effect cannot
    /// be predicted.
    pub fn copy_if_predictable(&self, resource: &ResourceName) -> Option<DryRun<'a>> {
        if self.is_predictable(resource) { self.dry_run(resource) } else { None }
    }

    fn has_nothing_in_flight(&self, resource: &ResourceName) -> bool {
        self.commands(resource).next().is_none()
    }

    /// Whether the resource's in-flight commands can be simulated: there are few enough, and none depends on
    /// another resource.
    fn is_predictable(&self, resource: &ResourceName) -> bool {
        let mut commands = self.commands(resource).map(|(_, command)| command);
        if !commands.by_ref().take(DRY_RUN_COMMANDS_MAX).all(has_fixed_resource) {
            return false;
        }
        let has_too_many = commands.next().is_some();
        !has_too_many
    }

    /// Simulates the in-flight commands on a copy of `resource`.
    fn dry_run(&self, resource: &ResourceName) -> Option<DryRun<'a>> {
        let mut copy = DryRun::new(self.limiter, resource)?;
        for (stamp, command) in self.commands(resource) {
            let (acquire, alternative) = match command {
                // Alternative 0 is the request's own resource.
                Command::Acquire(acquire) => (acquire, 0),
                // The leader has already chosen among this request's resources.
                Command::AcquireFrom { acquire, alternative } => (acquire, *alternative),
                // Anything else that `commands` returns ends a permit, by releasing it or giving it back.
                ending => {
                    copy.release(stamp, ending);
                    continue;
                }
            };
            // `commands` returns a request for every resource that it names, but the request debits only the
            // chosen one.
            if acquire.choice(alternative).is_some_and(|choice| choice.resource == *resource) {
                // Ignore a denial or error in this dry run: the request will get the same result when its log
                // entry is applied.
                let _ = copy.acquire(stamp, acquire, alternative);
            }
        }
        Some(copy)
    }

    /// The commands that debit the resource or free its slots, in the order of the log.
    fn commands(&self, resource: &ResourceName) -> impl Iterator<Item = (Stamp, &Command)> {
        self.proposed.iter().chain(self.draft).flat_map(|batch| batch.commands_of(resource))
    }
}
