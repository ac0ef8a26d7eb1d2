//! Lets the waiting queue try out grants and releases on a copy of one resource, before they go through the
//! Raft log. The copy runs the same code as the real limiter, but never changes the replicated state.

use crate::{
    Limiter,
    catalog::Resources,
    model::{Acquire, Command, CommandResult, Release, ResourceName, Stamp},
};

impl Limiter {
    /// Returns a limiter that holds only a copy of this resource, on which the queue can try out commands
    /// before it proposes them. It has no earlier permits or request ids. The copy is cheap, because counters
    /// are copied only when they change.
    pub fn dry_run(&self, name: &ResourceName) -> Option<Limiter> {
        let state = self.resources.get(name)?;
        let mut copy = Limiter::new(self.log_version);
        copy.now = self.now;
        copy.resources = Resources::of(state.without_permits());
        copy.permits = self.permits.without_records();
        copy.catalog = self.catalog.only_teams();
        copy.counter_bytes = self.counter_bytes.without_teams();
        Some(copy)
    }

    /// Whether an open permit was granted under the request's id, so that the request will be replayed and
    /// debit nothing. A copy from [`dry_run`](Self::dry_run) cannot answer this, because it has no request
    /// ids.
    pub fn is_repeated(&self, stamp: Stamp, acquire: &Acquire) -> bool {
        self.earlier_grant(acquire, self.now.max(stamp).cluster).is_some()
    }

    /// Applies a request to a dry-run copy, as [`apply`](Self::apply) would at `stamp`.
    pub fn dry_run_acquire(&mut self, stamp: Stamp, acquire: &Acquire, alternative: u32) -> CommandResult {
        self.now = self.now.max(stamp);
        self.acquire(acquire, alternative..=alternative)
    }

    /// Tries out the release of a permit on a copy from [`dry_run`](Self::dry_run), as of the time `stamp`.
    /// Ignores commands other than `Release` and `GiveBack`. The copy has no earlier permits, so the permit
    /// is looked up in `original`.
    pub fn dry_run_release(&mut self, stamp: Stamp, command: &Command, original: &Limiter) {
        let (Command::GiveBack(id) | Command::Release(Release { permit: id, .. })) = command else { return };
        // Ignore a `GiveBack` if a retried request has since received the permit, as the real limiter will.
        let is_kept =
            matches!(command, Command::GiveBack(_)) && original.permits.request_ids().was_replayed(*id);
        if is_kept || !self.permits.copy_from(&original.permits, *id) {
            return;
        }
        self.now = self.now.max(stamp);
        // Errors can be ignored: a release that fails here because the lease has expired will also fail when
        // it is applied.
        let _ = match command {
            Command::Release(release) => self.release(release),
            _ => self.give_back(*id),
        };
    }
}
