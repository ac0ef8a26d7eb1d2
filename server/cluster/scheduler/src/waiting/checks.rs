//! Decides when the waiting queue is checked. A check takes out the requests that can be granted, and those
//! with a final result such as a timeout.
//!
//! If a resource has commands [in flight](InFlight), the queue checks its requests against
//! a *predicted state*: a copy of the resource with those commands applied.

use std::{cell::Cell, collections::BTreeSet};

use tollgate_limiter::{Nanos, ResourceName};
use tollgate_queue::{Dequeued, QueueTime, WaitingQueue};

use super::InFlight;
use crate::Ticket;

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
    pub fn begin_grace_period(&mut self, now: Nanos) {
        self.grace_ends_at = now + RESEND_GRACE_PERIOD;
    }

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

/// The schedule of the waiting queue's checks.
#[derive(Default)]
pub struct Checks {
    pub resent: ResentRequests,
    /// When the queue was last checked for requests that can be granted.
    checked_at: Nanos,
    /// Whether the last check skipped a resource at which nothing could be proposed yet. If so, the queue is
    /// checked again when a batch is applied.
    has_skipped_resource: bool,
    /// Whether the next batch must be built at once, because an applied log entry may have unblocked waiting
    /// requests or retries.
    must_check_at_once: bool,
}

impl Checks {
    /// Removes and returns the waiting requests that can be granted now, up to `max_grants` of them, and the
    /// requests whose wait has timed out. Skips resources for which [`InFlight::may_grant`] is false.
    pub fn dequeue_ready(
        &mut self,
        queue: &mut WaitingQueue<Ticket>,
        queue_time: QueueTime,
        max_grants: usize,
        in_flight: &InFlight<'_>,
    ) -> Vec<Dequeued<Ticket>> {
        let now = queue_time.monotonic;
        self.must_check_at_once = false;
        if !self.is_due(queue, now) {
            return Vec::new();
        }

        self.checked_at = now;
        if max_grants == 0 {
            let timed_out = queue.time_out(in_flight.limiter, queue_time);
            self.has_skipped_resource = queue.has_pending_checks();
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
            queue.dequeue(in_flight.limiter, queue_time, &may_propose, &predicted_state, max_grants);
        self.has_skipped_resource = has_skipped_resource.get();
        dequeued
    }

    /// Removes and returns the waiting requests that a token bucket could have granted between the times
    /// `since` and `queue_time`. See [`WaitingQueue::catch_up`].
    pub fn dequeue_backdated(
        &self,
        queue: &mut WaitingQueue<Ticket>,
        since: QueueTime,
        queue_time: QueueTime,
        max_grants: usize,
        in_flight: &InFlight<'_>,
    ) -> Vec<Dequeued<Ticket>> {
        if !self.is_due(queue, queue_time.monotonic) {
            return Vec::new();
        }
        let resent = &self.resent;
        let predicted_state = |resource: &ResourceName| {
            let is_in_grace_period = resent.is_paused(resource, queue_time.monotonic);
            if is_in_grace_period { None } else { in_flight.copy_if_predictable(resource) }
        };
        queue.catch_up(in_flight.limiter, since, queue_time, &predicted_state, max_grants)
    }

    /// Whether the queue must be checked, because its timer is due or the last check skipped a resource.
    pub fn is_due(&self, queue: &WaitingQueue<Ticket>, now: Nanos) -> bool {
        self.has_skipped_resource || queue.next_wake().is_some_and(|wake| wake <= now)
    }

    /// Schedules another check if any waiting request or held retry was waiting for a batch to be applied.
    pub fn on_batch_applied(&mut self, has_held_retries: bool) {
        self.must_check_at_once = self.has_skipped_resource || has_held_retries;
    }

    /// Makes the leader build its next batch at once.
    pub fn wake_now(&mut self) {
        self.must_check_at_once = true;
    }

    /// Returns when the queue must next be checked, if no event triggers a check earlier.
    pub fn next_wake(&self, queue: &WaitingQueue<Ticket>) -> Option<Nanos> {
        if self.must_check_at_once {
            return Some(AT_ONCE);
        }
        let wake = queue.next_wake().map(|wake| wake.max(self.checked_at + CHECK_INTERVAL));
        // A new leader pauses some grants for a short grace period. Also wake when that period ends, because
        // no event signals its end.
        let grace_end = self.resent.grace_ends_at;
        if self.has_skipped_resource && grace_end > self.checked_at {
            return Some(wake.map_or(grace_end, |wake| wake.min(grace_end)));
        }
        wake
    }
}
