//! One run of the queue: the outcomes that it has collected, the work that it may still do, and the time as
//! of which it grants.
//!
//! That time is normally the present. `catch_up` starts it in the past instead, for example 5 ms ago. If a
//! request was blocked then for 1 ms more, the round advances by 1 ms and the request is checked again.

use tollgate_limiter::{Denial, Limiter, Nanos, Obstacle, RequestView};

use crate::{Dequeued, QueueTime, queue::QueuedWaiter};

/// The maximum number of waiting requests that one run of `dequeue` checks without granting them. The
/// bound lets the leader's loop handle other events between runs.
const CHECKS_MAX: usize = 256;

/// The state of one call of `dequeue` or `catch_up`.
pub(super) struct Round<'a, C> {
    pub limiter: &'a Limiter,
    pub now: QueueTime,
    /// The time as of which requests are granted. Equal to `now`, except in `catch_up`, which backdates
    /// grants to when they became due.
    pub grant_time: QueueTime,
    /// How many more requests the round may propose to the Raft log, which then grants them.
    proposals_left: usize,
    checks_left: usize,
    /// The outcome for each request that has left the queue: a proposal, or a response without a permit.
    pub dequeued: Vec<Dequeued<C>>,
}

/// The next step for a request that the limiter has denied.
pub(super) enum AfterDenial {
    /// Answer with the denial, because the request may not wait any longer.
    EndWait,
    /// Check the request again at once, as of the round's new `grant_time`.
    CheckAgain,
    /// Move the request to the line of this obstacle.
    WaitFor(Obstacle),
}

impl<'a, C> Round<'a, C> {
    pub fn new(limiter: &'a Limiter, now: QueueTime, proposals_left: usize) -> Round<'a, C> {
        Round { limiter, now, grant_time: now, proposals_left, checks_left: CHECKS_MAX, dequeued: Vec::new() }
    }

    /// Chooses the next step for a `request` that was denied as of `grant_time`. Counts the check
    /// unless the wait ends.
    pub fn handle_denial(
        &mut self,
        queued: &QueuedWaiter<C>,
        denial: &Denial,
        request: RequestView,
    ) -> AfterDenial {
        // The limiter shortens the wait of a retry at a failing vendor endpoint.
        let waited = queued.arrived_at.waited(self.now);
        let wait_left = request.wait_max().map(|max| max.saturating_sub(waited));
        if wait_left == Some(Nanos::ZERO) {
            return AfterDenial::EndWait;
        }
        self.count_check();

        // A backdated check may find an obstacle that has cleared since. Advance to the moment when it
        // cleared.
        let Obstacle { line, frees_in } = request.obstacle(denial);
        let backdated_by = self.backdated_by();
        if let Some(frees_in) = frees_in
            && frees_in <= backdated_by
            && !backdated_by.is_zero()
            && self.checks_left > 0
        {
            self.grant_time = self.grant_time.after(frees_in.max(Nanos(1)));
            return AfterDenial::CheckAgain;
        }

        // Wait until the obstacle clears or the shortened wait ends, whichever comes first.
        let frees_from_now = frees_in.map(|frees_in| frees_in.saturating_sub(backdated_by));
        let next_check_in = frees_from_now.into_iter().chain(wait_left).min();
        AfterDenial::WaitFor(Obstacle { line, frees_in: next_check_in })
    }

    /// How far `grant_time` lies in the past.
    pub fn backdated_by(&self) -> Nanos {
        self.now.monotonic.saturating_sub(self.grant_time.monotonic)
    }

    /// Advances the time of grants to `monotonic` on the leader's clock. Never moves it backwards.
    pub fn advance_grant_time_to(&mut self, monotonic: Nanos) {
        self.grant_time = self.grant_time.after(monotonic.saturating_sub(self.grant_time.monotonic));
    }

    /// Adds a request that has left the queue to the outcomes, to be granted as of `grant_time`.
    /// `alternative` selects the resource: 0 is the request's own, and 1 its first fallback.
    pub fn push_proposal(&mut self, queued: QueuedWaiter<C>, alternative: u32) {
        let at = self.grant_time;
        let waited = queued.arrived_at.waited(at);
        self.dequeued.push(Dequeued::Propose { waiter: queued.waiter, alternative, at, waited });
    }

    pub fn count_proposal(&mut self) {
        self.proposals_left = self.proposals_left.saturating_sub(1);
    }

    pub fn count_check(&mut self) {
        self.checks_left = self.checks_left.saturating_sub(1);
    }

    pub fn is_over(&self) -> bool {
        self.proposals_left == 0 || self.checks_left == 0
    }
}
