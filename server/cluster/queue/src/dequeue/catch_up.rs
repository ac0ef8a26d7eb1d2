//! Backdates grants that became due between two log entries, so that a token bucket does not lose the
//! capacity that it would have refilled in that time.
//!
//! For example, a bucket that holds 1 permit and refills every millisecond allows 5 permits in 5 ms. If the
//! leader writes a log entry only every 5 ms, granting as of the current time would yield just 1 permit.

use tollgate_limiter::{ClusterTime, DryRun, Limiter, ResourceName};

use super::round::Round;
use crate::{Dequeued, QueueTime, WaitingQueue};

impl<C> WaitingQueue<C> {
    /// Returns backdated grants for requests that could have been granted between `since` and `now`, sorted
    /// by time. Only resources whose bucket limits would otherwise [lose
    /// capacity](tollgate_limiter::View::loses_rate) are considered.
    ///
    /// `copy_with_proposals` must return a copy of a resource with its proposals in flight applied, or `None`
    /// if that state is unknown. Call this before [`dequeue`](Self::dequeue), which grants as of now
    /// and so can use only the capacity that the bucket has stored.
    pub fn catch_up<'l>(
        &mut self,
        limiter: &'l Limiter,
        since: QueueTime,
        now: QueueTime,
        copy_with_proposals: &dyn Fn(&ResourceName) -> Option<DryRun<'l>>,
        proposals_max: usize,
    ) -> Vec<Dequeued<C>> {
        self.now = now;
        self.wake_due();
        let elapsed = now.monotonic.saturating_sub(since.monotonic);
        let mut round = Round::new(limiter, now, proposals_max);
        let last_caught_up = self.last_caught_up.take();
        self.last_caught_up = self.serve_ready(last_caught_up, &mut round, |queue, resource, round| {
            if limiter.view().loses_rate(resource, elapsed)
                && let Some(dry_run) = copy_with_proposals(resource)
            {
                round.grant_time = since;
                queue.serve(resource, Some(dry_run), round);
            }
        });
        self.needs_another_round |= !self.ready.is_empty();
        round.dequeued.sort_by_key(Dequeued::granted_at);
        round.dequeued
    }
}

impl<C> Dequeued<C> {
    /// The time of the grant, for sorting. An outcome without a permit gets time zero, so it sorts first.
    fn granted_at(&self) -> ClusterTime {
        match self {
            Dequeued::Propose { at, .. } => at.stamp.cluster,
            Dequeued::Refuse { .. } => ClusterTime::default(),
        }
    }
}
