//! Notifies the waiting queue of changes that may unblock its requests.
//!
//! The queue does not watch the limiter. So after each applied log entry, the leader reports the capacity that the entry freed,
//! and the resources that it changed, for example by raising a limit. Freed concurrency slots are also reported earlier, while
//! the entry is built.
//!
//! `seeded_bug!` is false unless a test enables that deliberate bug, to check that the bug is detected.

use std::collections::BTreeSet;

use tollgate_limiter::{Command, CommandOutcome, CommandResult, Freed, ResourceName, seeded_bug};

use super::{Replica, leadership::Leadership, proposal::DraftEntry};
use crate::entry::Entry;

impl<C> Replica<C> {
    /// If the command frees concurrency slots, wakes the requests that wait for them, so that the same log entry can grant the
    /// slots again. Otherwise the slots would stay unused until the next entry commits.
    pub(super) fn offer_freed_slots_to_queue(&mut self, command: &Command, draft: &mut DraftEntry<C>) {
        let Some(Leadership { waiters, .. }) = &mut self.leadership else { return };
        let limiter = self.machine.limiter();
        if matches!(command, Command::Release(_) | Command::GiveBack(_))
            && !waiters.queue.is_empty()
            && !seeded_bug!("one-turn-a-round")
            && let Some(freed) = limiter.freed_by(command)
            && waiters.has_waiters(&freed.resource)
            && limiter.has_slots(&freed.resource)
        {
            // The queue tries its grants on a copy of the resource. Record that this command, which is added to the entry next,
            // affects the resource, so that the copy has the free slots.
            draft.index_next_command([&freed.resource]);
            waiters.queue.on_capacity_freed(&freed, limiter);
        }
    }

    /// Returns the capacity that `entry` will free. Call this before applying the log entry.
    pub(super) fn freed_by(&self, entry: &Entry) -> Vec<Freed> {
        let limiter = self.machine.limiter();
        match &self.leadership {
            Some(leadership) if !leadership.waiters.queue.is_empty() => {
                entry.commands.iter().filter_map(|command| limiter.freed_by(command)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Tells the waiting queue which resources an applied log entry has changed, and which capacity the entry has freed.
    pub(super) fn report_to_queue(&mut self, entry: &Entry, results: &[CommandResult], freed: &[Freed]) {
        let Some(leadership) = &mut self.leadership else { return };
        let queue = &mut leadership.waiters.queue;
        if queue.is_empty() {
            return;
        }
        for freed in freed {
            queue.on_capacity_freed(freed, self.machine.limiter());
        }

        let mut changed = BTreeSet::new();
        for (command, result) in entry.commands.iter().zip(results) {
            changed.extend(resource_to_recheck(command, result));
        }
        changed.extend(self.machine.limiter().changed_instances());
        for resource in changed {
            queue.on_resource_changed(resource);
        }
    }

    /// Checks all waiting requests again after the log version has risen. An upgrade can lift a temporary rate reduction that was
    /// blocking them.
    pub(super) fn recheck_all_waiting(&mut self) {
        let Some(Leadership { waiters, .. }) = &mut self.leadership else { return };
        let all_queue_lengths = waiters.queue.longest(usize::MAX);
        let resources: Vec<_> = all_queue_lengths.into_iter().map(|(resource, _)| resource.clone()).collect();
        for resource in &resources {
            waiters.queue.on_resource_changed(resource);
        }
        waiters.wake_now();
    }
}

/// Returns the resource whose waiting requests must be checked again after this command, if any.
fn resource_to_recheck<'a>(command: &'a Command, result: &CommandResult) -> Option<&'a ResourceName> {
    match result {
        // A request that was rejected, or got the permit of an earlier attempt, did not use capacity that the queue had counted
        // as used. The queue cannot predict these outcomes: it does not know request ids, a token's usage of other resources, the
        // number of leases, or feedback that has just arrived.
        Ok(CommandOutcome::Denied(_)) | Err(_) => requested_resource(command),
        Ok(CommandOutcome::Granted(grant)) if grant.replayed => requested_resource(command),
        Ok(CommandOutcome::Restricted) => restricted_resource(command),
        // An administrative change, such as a higher limit, can unblock requests. Invalidating cached responses cannot.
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
