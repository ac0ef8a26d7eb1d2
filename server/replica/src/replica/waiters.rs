//! The requests that wait on the leader, and the indexes by which they are found.

use std::{
    cell::Cell,
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use tollgate_limiter::{Acquire, Nanos, ResourceName, TokenId, seeded_bug};
use tollgate_queue::{QueueTime, Turn, WaitingQueue};

use super::{
    super::call::{CallNumber, OpenCall},
    in_flight::InFlight,
    leadership::Leadership,
    open_requests::OpenRequests,
};

/// The minimum time between two checks for turns that come due with time. An event triggers a check at once.
const CHECK_INTERVAL: Nanos = Nanos::from_millis(1);

/// How long after the election the previous leader's waiters have to return.
pub(super) const RETURN_GRACE: Nanos = Nanos::from_millis(200);

/// The waiters of the previous leader, on their way to this one.
#[derive(Default)]
pub(super) struct Returning {
    /// The resources for which returned waiters wait.
    resources: BTreeSet<ResourceName>,
    /// Until then, no turn is granted at these resources.
    until: Nanos,
}

impl Returning {
    /// Records the arrival of a request that has waited before.
    pub fn arrive<'a>(&mut self, resources: impl Iterator<Item = &'a ResourceName>, now: Nanos) {
        if now < self.until {
            self.resources.extend(resources.cloned());
        }
    }

    fn includes(&self, resource: &ResourceName, now: Nanos) -> bool {
        now < self.until && self.resources.contains(resource)
    }
}

/// The waiting requests, in one term of this node as the leader.
pub(super) struct Waiters<C> {
    pub queue: WaitingQueue<OpenCall<C>>,
    pub open: OpenRequests,
    /// Retries, each with the entry that must be applied before it can be decided.
    retries: VecDeque<(u64, Arc<Acquire>, OpenCall<C>)>,
    pub returning: Returning,
    // When the queue was last checked for turns.
    checked_at: Nanos,
    // At that check, some waiters were next but could not be proposed yet. Check again when an entry is applied.
    is_blocked: bool,
    // An entry was applied since then.
    needs_check: bool,
}

impl<C> Default for Waiters<C> {
    fn default() -> Self {
        Waiters {
            queue: WaitingQueue::default(),
            open: OpenRequests::default(),
            retries: VecDeque::new(),
            returning: Returning::default(),
            checked_at: Nanos::ZERO,
            is_blocked: false,
            needs_check: false,
        }
    }
}

impl<C> Waiters<C> {
    /// The leadership is established: waiters of the previous leader may return from now on.
    pub fn begin(&mut self, now: Nanos) {
        self.returning.until = match seeded_bug!("return-grace-stays") {
            true => now + Nanos::from_secs(20),
            false => now + RETURN_GRACE,
        };
    }

    /// A request that may wait has arrived.
    pub fn expect(&mut self, number: CallNumber, team: Option<TokenId>) {
        self.open.set(number, None, team);
    }

    /// Whether the caller still wants the reply. Only the cancellation of requests that may wait is reported here.
    pub fn is_expected(&self, call: &OpenCall<C>) -> bool {
        !call.may_wait() || self.open.contains(call.number)
    }

    /// The caller gets its reply.
    pub fn forget(&mut self, call: &OpenCall<C>) {
        if call.may_wait() {
            self.open.remove(call.number);
        }
    }

    /// Whether any request waits for this resource.
    pub fn has_waiters(&self, resource: &ResourceName) -> bool {
        self.queue.has_waiters(resource)
    }

    /// Whether the queue or the retries need a check.
    pub fn are_due(&self, now: Nanos) -> bool {
        self.is_blocked || !self.retries.is_empty() || self.queue.next_wake().is_some_and(|wake| wake <= now)
    }

    /// Takes the waiters whose turn has come or whose wait is over. At most `most` get a turn, and none at a resource
    /// with too much in flight.
    pub fn take_turns(
        &mut self,
        moment: QueueTime,
        most: usize,
        in_flight: &InFlight<C>,
    ) -> Vec<Turn<OpenCall<C>>> {
        let now = moment.monotonic;
        self.needs_check = false;
        if !self.needs_turns(now) {
            return Vec::new();
        }
        let (is_blocked, returning) = (Cell::new(false), &self.returning);
        let may_go = |resource: &ResourceName| {
            let may_go = most > 0 && !returning.includes(resource, now) && in_flight.may_choose(resource);
            is_blocked.set(is_blocked.get() || !may_go);
            may_go
        };
        let ahead = |resource: &ResourceName| in_flight.ahead(resource);
        let turns = self.queue.take_turns(in_flight.limiter, moment, &may_go, &ahead, most);
        (self.checked_at, self.is_blocked) = (now, is_blocked.get());
        turns
    }

    /// Takes the waiters whose turn came after `since` at limits that space their grants: [`WaitingQueue::catch_up`].
    pub fn catch_up(
        &mut self,
        since: QueueTime,
        moment: QueueTime,
        most: usize,
        in_flight: &InFlight<C>,
    ) -> Vec<Turn<OpenCall<C>>> {
        if !self.needs_turns(moment.monotonic) {
            return Vec::new();
        }
        let returning = &self.returning;
        let ahead = |resource: &ResourceName| match returning.includes(resource, moment.monotonic) {
            true => None,
            false => in_flight.foresee(resource),
        };
        self.queue.catch_up(in_flight.limiter, since, moment, &ahead, most)
    }

    fn needs_turns(&self, now: Nanos) -> bool {
        self.is_blocked || self.queue.next_wake().is_some_and(|wake| wake <= now)
    }

    /// An entry of this leader was applied: waiters that it blocked, and retries that waited for its result, can be checked.
    pub fn recheck(&mut self) {
        self.needs_check = self.is_blocked || !self.retries.is_empty();
    }

    /// Keeps a retry until the entry `after` is applied.
    pub fn hold_retry(&mut self, acquire: Arc<Acquire>, call: OpenCall<C>, after: u64) {
        self.retries.push_back((after, acquire, call));
    }

    /// The callers of all requests that are in the queue, or are held as retries.
    pub fn into_callers(self) -> impl Iterator<Item = C> {
        let retries = self.retries.into_iter().map(|(_, _, call)| call.caller);
        retries.chain(self.queue.into_waiters().map(|waiter| waiter.caller.caller))
    }

    /// When to check for turns, if nothing happens before.
    pub fn next_wake(&self) -> Option<Nanos> {
        if self.needs_check {
            return Some(Nanos::ZERO);
        }
        let wake = self.queue.next_wake().map(|wake| wake.max(self.checked_at + CHECK_INTERVAL));
        // Time alone unblocks only the resources of returning waiters.
        let returned = Some(self.returning.until).filter(|by| self.is_blocked && *by > self.checked_at);
        wake.into_iter().chain(returned).min()
    }
}

impl<C> Leadership<C> {
    /// The next retry that can be decided: everything that was proposed before it arrived is applied, or was dropped.
    pub fn take_retry(&mut self, applied: u64) -> Option<(Arc<Acquire>, OpenCall<C>)> {
        let has_settled = |after| after <= applied || self.proposals.is_empty();
        self.waiters.retries.front().filter(|(after, ..)| has_settled(*after))?;
        self.waiters.retries.pop_front().map(|(_, acquire, call)| (acquire, call))
    }
}
