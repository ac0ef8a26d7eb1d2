//! Requests that wait on the leader until their resource has room, and they are next.
//!
//! The queue (crate `tollgate-queue`) decides which request is next. This file adds requests to the queue,
//! and proposes the requests that it chooses.
//!
//! # The path of a request
//!
//! 1. `enter_waiting_queue` adds a request that cannot be granted yet.
//! 2. [`queue_updates`] notifies the queue when capacity is freed.
//! 3. `serve_waiters` takes the request out. `propose_waiter` adds it to the next log entry, or `end_wait`
//!    denies it.
//! 4. [`super::apply`] replies once the entry is applied. If the capacity is gone by then, `requeue` returns
//!    to step 1.
//!
//! A client can cancel its request at any step. `cancel` takes the request out of the queue if it is there.
//! Otherwise a later step drops the request because `wants_reply` is false, or gives its permit back if it
//! was already proposed and is granted.
//!
//! # The queue and the log
//!
//! * The queue tests its choices on the applied state, so that only requests that will be granted are
//!   proposed. That state lacks the pending proposals, so the queue normally skips a resource until its
//!   proposed requests are applied.
//! * That pause would waste free concurrency slots, and the refill of a small token bucket
//!   ([`Leader::propose_backdated_grants`]). For these, the queue chooses at once, on a copy of the resource
//!   that includes the proposals ([`in_flight`]).
//! * The queue is not replicated, and ends with the leadership. Waiting callers learn that their call had no
//!   effect, and retry at the next leader with the time that they have waited. For its first
//!   [`waiters::RESEND_GRACE_PERIOD`], a new leader grants no waiting request at a resource that receives
//!   such retries, so that they regain their old order.

mod call_times;
mod in_flight;
mod jobs;
mod open_requests;
mod queue_updates;
mod waiters;

use std::{mem, sync::Arc};

use tollgate_limiter::{Acquire, Command, CommandResult, Nanos};
use tollgate_queue::{Bound, Dequeued, Full, MAX_WAITERS, QueueTime, Waiter, WaitingQueue};
use tollgate_runtime::clock::ClockReading;

pub use self::{call_times::CallTimes, in_flight::InFlight, open_requests::OpenRequests, waiters::Waiters};
use super::{Leader, proposing::DraftEntry};
use crate::{
    call::{CallNumber, FullQueue, OpenCall, ReplicaError, Reply},
    observer::Observation,
    replica::{CallSubject, Effect, node::ReplicaState},
};

/// The maximum number of waiting requests proposed in one log entry. The other requests go into the next
/// entry.
const GRANTS_PER_ENTRY_MAX: usize = 256;

/// The retry delay suggested to a caller that found the waiting queue full.
const QUEUE_FULL_RETRY_AFTER: Nanos = Nanos::from_secs(1);

impl<C> Leader<C> {
    /// When the waiting queue must next be checked, if no event triggers a check earlier.
    pub fn next_wake(&self) -> Option<Nanos> {
        self.waiters.next_wake()
    }

    /// The requests that wait for capacity, and the jobs in line.
    pub fn queue(&self) -> &WaitingQueue<OpenCall<C>> {
        &self.waiters.queue
    }

    /// Handles a client's cancellation of a permit request, by removing the request from the waiting queue.
    /// If the request is already proposed, its permit is given back after the grant.
    pub fn cancel(&mut self, node: &mut ReplicaState<C>, number: CallNumber, now: ClockReading) {
        if let Some(waiter) = self.waiters.cancel(number) {
            let after = waiter.caller.waited_by(now.monotonic);
            node.observe(Observation::GaveUp { after });
        }
    }

    /// Adds a request to the waiting queue, or rejects it if the queue is full. If the worker's heartbeats
    /// have stopped, the request is parked in the worker's session instead.
    pub(super) fn enter_waiting_queue(
        &mut self,
        node: &mut ReplicaState<C>,
        acquire: Arc<Acquire>,
        mut call: OpenCall<C>,
        queue_time: QueueTime,
    ) {
        if needs_resource_from_template(node, &acquire) {
            return self.return_to_command_queue(acquire, call);
        }
        if call.may_wait()
            && let Some(session) = self.sessions.for_call(&call)
        {
            if session.is_paused {
                session.parked_requests.push((acquire, call));
                return;
            }
            // The session needs this to park the request if the worker's heartbeats stop later.
            session.waiting.insert(call.number);
        }
        // The next attempt of a long poll takes over the place of that poll.
        let now = queue_time.monotonic;
        if call.is_retry
            && call.has_wait_left(now)
            && let Some((waiter_id, place)) =
                self.waiters.queue.earlier_attempt(&acquire, |earlier| call.follows_long_poll(earlier, now))
        {
            self.waiters.open.track_in_queue(call.number, waiter_id, acquire.team);
            call.attempt = place.attempt;
            let ended = mem::replace(place, call);
            self.waiters.stop_tracking(&ended);
            // The reply states no wait, so that the metrics count the request's wait only once.
            return node.reply(ended.caller, Ok(Reply::end_of_long_poll(Nanos::ZERO)));
        }
        // Decide the job again as a request without time to wait. A retry then still goes through the log.
        if self.is_job_waiting_in_vain(node, &acquire, &call, queue_time) {
            call.cut_wait_short(now);
            return self.return_to_command_queue(acquire, call);
        }
        // The request may come from the queue of the previous leader, and should regain its position.
        if call.has_waited_before() {
            self.waiters.resent.record(acquire.resources(), now);
        }
        self.enqueue_or_reject(node, acquire, call, queue_time);
    }

    /// Inserts a request into the waiting queue, and remembers its id there for cancellation. Rejects it if
    /// the queue is full.
    fn enqueue_or_reject(
        &mut self,
        node: &mut ReplicaState<C>,
        acquire: Arc<Acquire>,
        call: OpenCall<C>,
        queue_time: QueueTime,
    ) {
        let number = call.number;
        let may_wait = call.may_wait();
        let team = acquire.team;
        let waited_for = call.waited_by(queue_time.monotonic);
        let max_wait = call.wait_left(queue_time.monotonic);
        let waiter = Waiter {
            acquire,
            waited_for,
            max_wait,
            asks_again: call.asks_again(),
            is_in_batch: call.is_in_batch(),
            caller: call,
        };
        let limiter = node.machine.limiter();
        let entered = match self.waiters.queue.enter(waiter, limiter, queue_time) {
            // A request that cannot wait for its turn skips it.
            Err(Full { waiter, .. })
                if limiter.takes_turns(&waiter.acquire)
                    && limiter.denial_or_error(queue_time.stamp, &waiter.acquire).is_none() =>
            {
                self.waiters.queue.enter(Waiter { max_wait: Nanos::ZERO, ..waiter }, limiter, queue_time)
            }
            entered => entered,
        };
        match entered {
            Ok(waiter_id) => {
                // `open` tracks where each request is, for `cancel`. It omits requests whose client did not
                // ask to wait.
                if may_wait {
                    self.waiters.open.track_in_queue(number, waiter_id, team);
                }
            }
            Err(Full { waiter, bound }) => {
                let Waiter { acquire, caller: call, .. } = waiter;
                self.waiters.stop_tracking(&call);
                let about = CallSubject::Acquire(acquire);
                let result = Err(queue_full_error(bound));
                node.effects.push(Effect::Reply { caller: call.caller, result, about });
            }
        }
    }

    /// Adds the waiting requests that can be granted now to the log entry, and replies to the requests whose
    /// wait has ended.
    pub(super) fn serve_waiters(
        &mut self,
        node: &mut ReplicaState<C>,
        queue_time: QueueTime,
        draft: &mut DraftEntry<C>,
    ) {
        let max_grants = if draft.entry.is_full() || node.disk_is_low { 0 } else { GRANTS_PER_ENTRY_MAX };
        for request in self.dequeue_ready(node, queue_time, max_grants, Some(draft)) {
            match request {
                Dequeued::Propose { waiter, alternative, .. } => {
                    self.propose_waiter(node, waiter, alternative, queue_time, draft)
                }
                Dequeued::Refuse { waiter, answer: result, .. } => {
                    self.end_wait(node, waiter, result, queue_time)
                }
            }
        }
    }

    /// Replies to the requests whose wait has timed out. Used while the leader cannot propose log entries,
    /// and so cannot grant any request.
    pub(super) fn time_out_waiters(&mut self, node: &mut ReplicaState<C>, now: ClockReading) {
        let queue_time = node.queue_time(now);
        let max_grants = 0;
        for request in self.dequeue_ready(node, queue_time, max_grants, None) {
            if let Dequeued::Refuse { waiter, answer: result, .. } = request {
                self.end_wait(node, waiter, result, queue_time);
            }
        }
    }

    /// Removes and returns up to `max_grants` requests that can be granted (`Dequeued::Propose`), and the
    /// requests whose wait has ended (`Dequeued::Refuse`).
    fn dequeue_ready(
        &mut self,
        node: &ReplicaState<C>,
        queue_time: QueueTime,
        max_grants: usize,
        draft: Option<&DraftEntry<C>>,
    ) -> Vec<Dequeued<OpenCall<C>>> {
        let limiter = node.machine.limiter();
        let in_flight = InFlight {
            limiter,
            proposals: &self.proposals,
            draft: draft.map(|draft| (draft, queue_time.stamp)),
        };
        self.waiters.dequeue_ready(queue_time, max_grants, &in_flight)
    }

    /// Adds a request that the queue has chosen to the log entry, unless its access token was revoked or
    /// expired while it waited. `alternative` is the index of the chosen resource: 0 is the request's own,
    /// and 1 its first alternative.
    pub(super) fn propose_waiter(
        &mut self,
        node: &mut ReplicaState<C>,
        waiter: Waiter<OpenCall<C>>,
        alternative: u32,
        queue_time: QueueTime,
        draft: &mut DraftEntry<C>,
    ) {
        let Waiter { acquire, caller: mut call, .. } = waiter;
        if call.token.is_some_and(|token| node.access().valid_token(token, queue_time.stamp.wall).is_none()) {
            return self.refuse_revoked(node, &acquire, call);
        }
        if call.may_wait() {
            // The request has left the waiting queue, but its client can still cancel it.
            self.waiters.open.track_outside_queue(call.number, acquire.team);
        }
        call.waited = call.waited_by(queue_time.monotonic);
        if acquire.alternatives.is_empty() {
            draft.push_acquire(acquire, call);
        } else {
            // Pin the request to the resource that the queue has chosen.
            draft.push_acquire_from(acquire, alternative, call);
        }
    }

    /// Rejects a waiting request whose token was revoked or has expired. The next request in the queue gets
    /// the capacity instead.
    fn refuse_revoked(&mut self, node: &mut ReplicaState<C>, acquire: &Acquire, call: OpenCall<C>) {
        self.waiters.stop_tracking(&call);
        for resource in acquire.resources() {
            self.waiters.queue.on_resource_changed(resource);
        }
        node.reply(call.caller, Err(ReplicaError::TokenEnded));
    }

    /// Replies to a request that has left the queue without being proposed, for example after a timeout.
    pub(super) fn end_wait(
        &mut self,
        node: &mut ReplicaState<C>,
        waiter: Waiter<OpenCall<C>>,
        result: CommandResult,
        queue_time: QueueTime,
    ) {
        let Waiter { acquire, caller: mut call, .. } = waiter;
        call.waited = call.waited_by(queue_time.monotonic);
        if result.is_err() && needs_resource_from_template(node, &acquire) {
            self.return_to_command_queue(acquire, call);
        } else {
            self.send_result(node, call, Box::new(result), CallSubject::Acquire(acquire), queue_time);
        }
    }

    /// Returns a request to the command queue, to be decided again. If its resource was created from a
    /// template and has since been removed, proposing the request creates the resource again.
    fn return_to_command_queue(&mut self, acquire: Arc<Acquire>, call: OpenCall<C>) {
        if call.may_wait() {
            self.waiters.open.track_outside_queue(call.number, acquire.team);
        }
        self.command_queue.push_for_client(Command::Acquire(acquire), call);
    }

    /// Returns a request to the waiting queue after a failed proposal or a paused session, unless its client
    /// has cancelled it.
    pub(super) fn requeue(
        &mut self,
        node: &mut ReplicaState<C>,
        acquire: Arc<Acquire>,
        call: OpenCall<C>,
        queue_time: QueueTime,
    ) {
        if self.waiters.wants_reply(&call) {
            self.enter_waiting_queue(node, acquire, call, queue_time);
        }
    }
}

/// Whether the request names a resource that must first be created from a template, which takes a log entry.
fn needs_resource_from_template<C>(node: &ReplicaState<C>, acquire: &Acquire) -> bool {
    node.machine.limiter().missing_instance(acquire).is_some()
}

fn queue_full_error(bound: Bound) -> ReplicaError {
    match bound {
        Bound::Resource { resource, max } => queue_full(FullQueue::Resource(resource), u64::from(max)),
        Bound::Consumer { consumer, max, .. } => queue_full(FullQueue::Consumer(consumer), u64::from(max)),
        Bound::Leader => queue_full(FullQueue::Cluster, MAX_WAITERS as u64),
    }
}

pub fn queue_full(queue: FullQueue, max: u64) -> ReplicaError {
    ReplicaError::QueueFull { queue, max, retry_after: QUEUE_FULL_RETRY_AFTER }
}
