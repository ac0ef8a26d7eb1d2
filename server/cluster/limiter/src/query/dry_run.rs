//! Lets the waiting queue try out grants and releases on a copy of one resource, before they go through the
//! Raft log. The copy runs the same code as the real limiter, but never changes the replicated state.

use super::RequestView;
use crate::{
    Limiter,
    catalog::Resources,
    model::{Acquire, Command, CommandResult, Release, ResourceName, Stamp},
};

/// One resource, as it will be after some commands that are not applied yet.
pub struct DryRun<'a> {
    original: &'a Limiter,
    /// Has only the resource, and none of its earlier permits or request ids.
    copy: Limiter,
}

impl<'a> DryRun<'a> {
    /// Starts from the current state of the resource, if it exists. That is cheap, because counters are
    /// copied only when they change.
    pub fn new(original: &'a Limiter, name: &ResourceName) -> Option<DryRun<'a>> {
        let state = original.resources.get(name)?;
        let mut copy = Limiter::new(original.log_version);
        copy.now = original.now;
        copy.resources = Resources::of(state.without_permits());
        copy.permits = original.permits.without_records();
        copy.catalog = original.catalog.only_teams();
        copy.counter_bytes = original.counter_bytes.without_teams();
        Some(DryRun { original, copy })
    }

    /// Prepares questions about a request. If an earlier permit decides it, as for a retry, the real state
    /// answers.
    pub fn request<'r>(&'r self, stamp: Stamp, acquire: &'r Acquire) -> RequestView<'r> {
        let original = self.original.at(stamp);
        if original.is_repeated(acquire) || original.waits_for_tries(acquire) {
            return original.request(acquire);
        }
        self.as_new_request(stamp, acquire)
    }

    /// Prepares questions about a request, as if it had got no permit before the dry run.
    pub fn as_new_request<'r>(&'r self, stamp: Stamp, acquire: &'r Acquire) -> RequestView<'r> {
        self.copy.at(stamp).request(acquire)
    }

    /// Tries out a new request, as [`Limiter::apply`] would apply it at `stamp`. Only the resource decides:
    /// the bounds on all leases and on a token's share of them are not checked.
    pub fn acquire(&mut self, stamp: Stamp, acquire: &Acquire, alternative: u32) -> CommandResult {
        self.copy.now = self.copy.now.max(stamp);
        self.copy.acquire(acquire, alternative..=alternative)
    }

    /// Tries out the end of an earlier permit at `stamp`. Ignores commands other than `Release` and
    /// `GiveBack`.
    pub fn release(&mut self, stamp: Stamp, command: &Command) {
        let (Command::GiveBack(id) | Command::Release(Release { permit: id, .. })) = command else { return };
        let permits = &self.original.permits;
        // Ignore a `GiveBack` if a retried request has since received the permit, as the real limiter will.
        let is_kept = matches!(command, Command::GiveBack(_)) && permits.request_ids().was_replayed(*id);
        if is_kept || !self.copy.permits.copy_from(permits, *id) {
            return;
        }
        self.copy.now = self.copy.now.max(stamp);
        // Errors can be ignored: a release that fails here because the lease has expired will also fail when
        // it is applied.
        let _ = match command {
            Command::Release(release) => self.copy.release(release),
            _ => self.copy.give_back(*id),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{UrgentTraffic, model::*};

    const NOW: Stamp = Stamp { cluster: ClusterTime(0), wall: WallTime(0) };

    /// A limiter with one slot, and the request that holds it as permit 1.
    fn full_limiter() -> (Limiter, Acquire) {
        let name = ResourceName::new("acme").unwrap();
        let slots = LimitKind::Concurrency(Concurrency::new(1, Nanos::from_secs(60)));
        let resource = Resource::new(name.clone(), vec![Limit::new(LimitName::new("slots").unwrap(), slots)]);
        let holder = Acquire { request_id: RequestId::new("first").ok(), ..Acquire::new(name) };
        let mut limiter = Limiter::new(LogVersion::LATEST);
        let events = limiter.apply(NOW, &[resource.into(), holder.clone().into()]);
        assert!(matches!(events.results[1], Ok(CommandOutcome::Granted(_))));
        (limiter, holder)
    }

    fn passes(request: RequestView) -> bool {
        request.preview(0, UrgentTraffic::Absent).unwrap().is_ok()
    }

    #[test]
    fn a_dry_run_knows_that_a_retry_gets_its_earlier_permit() {
        let (limiter, holder) = full_limiter();
        let dry_run = DryRun::new(&limiter, &holder.resource).unwrap();

        assert!(passes(dry_run.request(NOW, &holder)));
        assert!(!passes(dry_run.as_new_request(NOW, &holder)));
    }

    #[test]
    fn a_dry_run_gives_a_released_slot_to_one_request() {
        let (limiter, holder) = full_limiter();
        let other = Acquire::new(holder.resource.clone());
        let mut dry_run = DryRun::new(&limiter, &holder.resource).unwrap();

        dry_run.release(NOW, &Command::Release(Release::with_outcome(PermitId(1), CallOutcome::Ok)));
        assert!(passes(dry_run.request(NOW, &other)));
        assert!(!passes(limiter.at(NOW).request(&other)));

        assert!(matches!(dry_run.acquire(NOW, &other, 0), Ok(CommandOutcome::Granted(_))));
        assert!(!passes(dry_run.request(NOW, &other)));
    }
}
