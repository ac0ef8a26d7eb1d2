//! Notifies the waiting queue of changes that may unblock its requests.
//!
//! The queue does not watch the limiter. So after each applied log entry, the scheduler reports the capacity
//! that the entry freed, and the resources that it changed, for example by raising a limit. Freed concurrency
//! slots are also reported earlier, while the batch is built.

use std::collections::BTreeSet;

use tollgate_limiter::{Command, CommandOutcome, CommandResult, Events, Freed, Limiter, ResourceName, Stamp};

use crate::{Batch, Scheduler};

impl<C> Scheduler<C> {
    /// Shows the commands of a log entry to the waiting queue, before they are applied. Returns the capacity
    /// that they will free. Call this also for the entries of earlier leaders.
    pub fn before_apply(&mut self, commands: &[Command], stamp: Stamp, limiter: &Limiter) -> Vec<Freed> {
        self.requests.waiting.observe(commands, limiter, stamp.cluster);
        if self.queue().is_empty() {
            return Vec::new();
        }
        commands.iter().filter_map(|command| limiter.view().freed_by(command)).collect()
    }

    /// Tells the waiting queue which resources an applied log entry has changed. `freed` comes from
    /// [`Scheduler::before_apply`].
    pub fn after_apply(&mut self, commands: &[Command], events: &Events, freed: &[Freed], limiter: &Limiter) {
        self.wake_waiters(commands, events, freed, limiter);
        self.drop_outdated_job_forecasts(commands, events);
    }

    /// Checks all waiting requests again, after a change that can affect any resource, such as an upgrade.
    pub fn recheck_all_waiting(&mut self) {
        let queue = &mut self.requests.waiting;
        let resources: Vec<_> = queue.lengths().map(|(resource, _)| resource.clone()).collect();
        for resource in &resources {
            queue.on_resource_changed(resource);
        }
        self.checks.wake_now();
    }

    /// If the command frees concurrency slots, wakes the requests that wait for them, so that the same batch
    /// can grant the slots again. Otherwise the slots would stay unused until the next entry commits.
    pub(crate) fn offer_freed_slots(&mut self, command: &Command, batch: &mut Batch, limiter: &Limiter) {
        let queue = &mut self.requests.waiting;
        if matches!(command, Command::Release(_) | Command::GiveBack(_))
            && !queue.is_empty()
            && let Some(freed) = limiter.view().freed_by(command)
            && queue.has_waiters(&freed.resource)
            && limiter.view().has_slots(&freed.resource)
        {
            // The queue tries its grants on a copy of the resource. Record that this command, which is added
            // to the batch next, affects the resource, so that the copy has the free slots.
            batch.index_next_command([&freed.resource]);
            queue.on_capacity_freed(&freed, limiter);
        }
    }

    fn wake_waiters(&mut self, commands: &[Command], events: &Events, freed: &[Freed], limiter: &Limiter) {
        let queue = &mut self.requests.waiting;
        if queue.is_empty() {
            return;
        }
        for freed in freed {
            queue.on_capacity_freed(freed, limiter);
        }

        let mut changed = BTreeSet::new();
        for (command, result) in commands.iter().zip(&events.results) {
            changed.extend(resource_to_recheck(command, result));
        }
        changed.extend(&events.changed_instances);
        for resource in changed {
            queue.on_resource_changed(resource);
        }
    }
}

/// Returns the resource whose waiting requests must be checked again after this command, if any.
fn resource_to_recheck<'a>(command: &'a Command, result: &CommandResult) -> Option<&'a ResourceName> {
    match result {
        // A request that was rejected, or got the permit of an earlier attempt, did not use capacity that the
        // queue had counted as used. The queue cannot predict these outcomes: it does not know request ids, a
        // token's usage of other resources, the number of leases, or feedback that has just arrived.
        Ok(CommandOutcome::Denied(_)) | Err(_) => requested_resource(command),
        Ok(CommandOutcome::Granted(grant)) if grant.replayed => requested_resource(command),
        Ok(CommandOutcome::Restricted) => restricted_resource(command),
        // An administrative change, such as a higher limit, can unblock requests.
        Ok(_) => command.administered_resource(),
    }
}

fn requested_resource(command: &Command) -> Option<&ResourceName> {
    match command {
        Command::Acquire(acquire) => Some(&acquire.resource),
        Command::AcquireFrom { acquire, alternative } => acquire.resources().nth(*alternative as usize),
        _ => None,
    }
}

fn restricted_resource(command: &Command) -> Option<&ResourceName> {
    match command {
        Command::Restrict(restrict) => Some(&restrict.resource),
        _ => None,
    }
}
