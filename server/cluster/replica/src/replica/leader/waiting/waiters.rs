//! The requests that wait on the leader, and the indexes by which they are found.
//!
//! This file wraps the waiting queue, and decides when the leader checks it. A check dequeues requests
//! that leave the queue, either to be granted or with a final result such as a timeout.
//!
//! If a resource has commands [in flight](InFlight), the queue checks its requests against
//! a *predicted state*: a copy of the resource with those commands applied.

use std::{
    cell::Cell,
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use tollgate_limiter::{Acquire, Nanos, ResourceName};
use tollgate_queue::{Dequeued, QueueTime, Waiter, WaitingQueue};

use super::{InFlight, OpenRequests};
use crate::call::{CallNumber, OpenCall};

/// The minimum time between two timer-driven checks of whether waiting requests can be granted. An event,
/// such as a release, triggers a check at once.
const CHECK_INTERVAL: Nanos = Nanos::from_millis(1);

/// A wake-up time that is always due.
const AT_ONCE: Nanos = Nanos::ZERO;

/// How long a new leader waits for clients to resend the requests that were in the previous leader's queue.
pub const RESEND_GRACE_PERIOD: Nanos = Nanos::from_millis(200);

/// Tracks requests that waited on the previous leader and are being resent to this leader.
#[derive(Default)]
pub struct ResentRequests {
    /// The resources that the resent requests wait for.
    resources: BTreeSet<ResourceName>,
    /// The end of the grace period in which the previous leader's waiting requests can be resent and regain
    /// their order. Until then, no waiting request is granted at `resources`.
    grace_ends_at: Nanos,
}

impl ResentRequests {
    /// Records that a request from the previous leader's queue was resent. If this leader's grace period is
    /// still running, grants for the request's resources are paused until it ends.
    pub fn record<'a>(&mut self, resources: impl Iterator<Item = &'a ResourceName>, now: Nanos) {
        if now < self.grace_ends_at {
            self.resources.extend(resources.cloned());
        }
    }

    fn is_paused(&self, resource: &ResourceName, now: Nanos) -> bool {
        now < self.grace_ends_at && self.resources.contains(resource)
    }
}

/// The waiting requests, in one term of this node as the leader.
pub struct Waiters<C> {
    pub queue: WaitingQueue<OpenCall<C>>,
    /// All unanswered requests that may wait, whether or not they are in `queue` right now. Cancelling a
    /// request removes it.
    pub open: OpenRequests,
    /// The retries that cannot be decided yet, oldest first.
    retries: VecDeque<HeldRetry<C>>,
    pub resent: ResentRequests,
    // When the queue was last checked for requests that can be granted.
    checked_at: Nanos,
    // Whether the last check of the waiting queue skipped a resource at which nothing could be proposed yet.
    // If so, the queue is checked again when a log entry is applied.
    has_skipped_resource: bool,
    // Whether the waiting queue must be checked at once, because an applied log entry may have unblocked
    // waiting requests or retries.
    must_check_at_once: bool,
}

/// A retried request that waits for the log entries which may grant its earlier attempt.
struct HeldRetry<C> {
    /// The index of the log entry that must be applied before the retry can be decided.
    awaited_index: u64,
    acquire: Arc<Acquire>,
    call: OpenCall<C>,
}

impl<C> Default for Waiters<C> {
    fn default() -> Self {
        Waiters {
            queue: WaitingQueue::default(),
            open: OpenRequests::default(),
            retries: VecDeque::new(),
            resent: ResentRequests::default(),
            checked_at: Nanos::ZERO,
            has_skipped_resource: false,
            must_check_at_once: false,
        }
    }
}

impl<C> Waiters<C> {
    /// Starts a new leader's grace period. During it, clients can resend the requests from the previous
    /// leader's queue, and those requests regain their order. Called once this leader has applied the first
    /// log entry of its term.
    pub fn begin_grace_period(&mut self, now: Nanos) {
        self.resent.grace_ends_at = now + RESEND_GRACE_PERIOD;
    }

    /// Stops tracking a request that its client has cancelled. Returns the request if it was in the waiting
    /// queue.
    pub fn cancel(&mut self, number: CallNumber) -> Option<Waiter<OpenCall<C>>> {
        let waiter_id = self.open.remove(number)?;
        self.queue.leave(waiter_id)
    }

    /// Takes a request out of the waiting queue. Its client still wants a reply, so the request stays
    /// tracked.
    pub fn take_out_of_queue(&mut self, number: CallNumber) -> Option<Waiter<OpenCall<C>>> {
        let waiter_id = self.open.take_waiter_id(number)?;
        self.queue.leave(waiter_id)
    }

    /// Whether the caller still wants the reply. Always true for a request that is not allowed to wait,
    /// because the cancellation of such requests is not tracked.
    pub fn wants_reply(&self, call: &OpenCall<C>) -> bool {
        !call.may_wait() || self.open.contains(call.number)
    }

    /// Stops tracking a request that is about to get its reply.
    pub fn stop_tracking(&mut self, call: &OpenCall<C>) {
        if call.may_wait() {
            self.open.remove(call.number);
        }
    }

    /// Whether any request waits for this resource.
    pub fn has_waiters(&self, resource: &ResourceName) -> bool {
        self.queue.has_waiters(resource)
    }

    /// Whether the leader should check now if any waiting request or held retry can be decided.
    pub fn are_due(&self, now: Nanos) -> bool {
        !self.retries.is_empty() || self.is_check_due(now)
    }

    /// Removes and returns the waiting requests that can be granted now, up to `max_grants` of them, and the
    /// requests whose wait has timed out. Skips resources for which [`InFlight::may_grant`] is false.
    pub fn dequeue_ready(
        &mut self,
        queue_time: QueueTime,
        max_grants: usize,
        in_flight: &InFlight<C>,
    ) -> Vec<Dequeued<OpenCall<C>>> {
        let now = queue_time.monotonic;
        self.must_check_at_once = false;
        if !self.is_check_due(now) {
            return Vec::new();
        }

        self.checked_at = now;
        if max_grants == 0 {
            let timed_out = self.queue.time_out(in_flight.limiter, queue_time);
            self.has_skipped_resource = self.queue.has_pending_checks();
            return timed_out;
        }

        // Note whether any resource is skipped, because the queue must then be checked again.
        let has_skipped_resource = Cell::new(false);
        let resent = &self.resent;
        let may_propose = |resource: &ResourceName| {
            let is_allowed = !resent.is_paused(resource, now) && in_flight.may_grant(resource);
            if !is_allowed {
                has_skipped_resource.set(true);
            }
            is_allowed
        };
        let predicted_state = |resource: &ResourceName| in_flight.copy_if_busy(resource);
        let dequeued =
            self.queue.dequeue(in_flight.limiter, queue_time, &may_propose, &predicted_state, max_grants);
        self.has_skipped_resource = has_skipped_resource.get();
        dequeued
    }

    /// Removes and returns the waiting requests that a token bucket could have granted between the times
    /// `since` and `queue_time`. See [`WaitingQueue::catch_up`].
    pub fn dequeue_backdated(
        &mut self,
        since: QueueTime,
        queue_time: QueueTime,
        max_grants: usize,
        in_flight: &InFlight<C>,
    ) -> Vec<Dequeued<OpenCall<C>>> {
        if !self.is_check_due(queue_time.monotonic) {
            return Vec::new();
        }
        let resent = &self.resent;
        let predicted_state = |resource: &ResourceName| {
            let is_in_grace_period = resent.is_paused(resource, queue_time.monotonic);
            if is_in_grace_period { None } else { in_flight.copy_if_predictable(resource) }
        };
        self.queue.catch_up(in_flight.limiter, since, queue_time, &predicted_state, max_grants)
    }

    /// Whether the queue must be checked, because its timer is due or the last check skipped a resource.
    fn is_check_due(&self, now: Nanos) -> bool {
        self.has_skipped_resource || self.queue.next_wake().is_some_and(|wake| wake <= now)
    }

    /// Schedules another check of the waiting queue if any request or retry was waiting for a log entry to be
    /// applied. Called when a log entry of this leader was applied.
    pub fn wake_if_blocked_on_log(&mut self) {
        self.must_check_at_once = self.has_skipped_resource || !self.retries.is_empty();
    }

    /// Makes the leader build its next log entry at once.
    pub fn wake_now(&mut self) {
        self.must_check_at_once = true;
    }

    /// Holds a retried request until the log is applied up to `awaited_index`, because those entries may
    /// grant the request's earlier attempt.
    pub fn hold_retry(&mut self, acquire: Arc<Acquire>, call: OpenCall<C>, awaited_index: u64) {
        self.retries.push_back(HeldRetry { awaited_index, acquire, call });
    }

    pub fn index_awaited_by_oldest_retry(&self) -> Option<u64> {
        self.retries.front().map(|retry| retry.awaited_index)
    }

    pub fn pop_oldest_retry(&mut self) -> Option<(Arc<Acquire>, OpenCall<C>)> {
        self.retries.pop_front().map(|retry| (retry.acquire, retry.call))
    }

    /// All requests that are in the queue, or are held as retries.
    pub fn into_calls(self) -> impl Iterator<Item = OpenCall<C>> {
        let retries = self.retries.into_iter().map(|retry| retry.call);
        let queued_calls = self.queue.into_waiters().map(|waiter| waiter.caller);
        retries.chain(queued_calls)
    }

    /// Returns when the queue must next be checked, if no event triggers a check earlier.
    pub fn next_wake(&self) -> Option<Nanos> {
        if self.must_check_at_once {
            return Some(AT_ONCE);
        }
        let wake = self.queue.next_wake().map(|wake| wake.max(self.checked_at + CHECK_INTERVAL));
        // A new leader pauses some grants for a short grace period. Also wake when that period ends, because
        // no event signals its end.
        let grace_end = self.resent.grace_ends_at;
        if self.has_skipped_resource && grace_end > self.checked_at {
            return Some(wake.map_or(grace_end, |wake| wake.min(grace_end)));
        }
        wake
    }
}
