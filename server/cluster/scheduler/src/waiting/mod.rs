//! Requests that wait until their resource has room, and they are next. The queue (crate `tollgate-queue`)
//! decides which request is next.
//!
//! 1. `send_to_wait` adds a request that cannot be granted yet.
//! 2. [`wake_ups`] notifies the queue when capacity is freed, and [`checks`] decides when to look at it.
//! 3. `serve_waiters` takes the request out. `propose_waiter` adds it to the next batch, or `end_wait` denies
//!    it.
//! 4. If the capacity is gone when the batch is applied, `send_back_to_wait` returns to step 1.
//!
//! # The queue and the log
//!
//! * The queue tests its choices on the applied state, so that few requests that will be denied are
//!   proposed. That state lacks the pending proposals, so the queue normally skips a resource until its
//!   proposed requests are applied.
//! * That pause would waste free concurrency slots, and the refill of a small token bucket
//!   ([`Scheduler::backdated_batches`]). For these, the queue chooses at once, on a copy of the resource
//!   that includes the proposals ([`in_flight`]).
//! * The queue is not replicated, and ends with the leadership. Waiting callers learn that their call had no
//!   effect, and retry at the next leader with the time that they have waited. For its first
//!   [`checks::RESEND_GRACE_PERIOD`], a new leader grants no waiting request at a resource that receives
//!   such retries, so that they regain their old order.

mod checks;
mod in_flight;
mod wake_ups;

use tollgate_limiter::{CommandResult, Nanos};
use tollgate_queue::Dequeued;

pub use self::{checks::Checks, in_flight::InFlight};
use crate::{Batch, Context, Ending, Refusal, Scheduler, Ticket, requests::OpenAcquire};

/// The maximum number of waiting requests in one batch. The other requests go into the next batch.
const GRANTS_PER_BATCH_MAX: usize = 256;

impl<C> Scheduler<C> {
    /// Gives clients time to resend the requests from the previous leader's queue, so that they regain their
    /// order. Call this when the leader begins to serve.
    pub fn begin_grace_period(&mut self, now: Nanos) {
        self.checks.resent.begin_grace_period(now);
    }

    /// Denies the waiting requests whose time is up. Call this instead of [`Scheduler::next_batch`] while no
    /// entry can be proposed.
    pub fn time_out_waiters(&mut self, context: Context<'_>) {
        let max_grants = 0;
        for request in self.dequeue_ready(max_grants, None, context) {
            match request {
                Dequeued::Refuse { waiter, answer, .. } => self.end_wait(waiter.into(), answer, context),
                Dequeued::Propose { .. } => unreachable!("the queue was allowed no grant"),
            }
        }
    }

    /// Makes a request that cannot be granted yet `Waiting`, with these exceptions:
    ///
    /// * If its instance must first be created from a template, it is `Queued` again.
    /// * If its worker is silent, it is `Parked`.
    /// * The next attempt of a long poll takes over the place of that poll.
    /// * A job whose permit cannot come in time is `Queued` again, without time to wait.
    /// * If the waiting queue is full, it is refused.
    pub(crate) fn send_to_wait(&mut self, mut open: OpenAcquire, context: Context<'_>) {
        let now = context.now.monotonic;
        let request = &self.requests[&open.ticket];
        if context.limiter.view().missing_instance(&open.acquire).is_some() {
            return self.requests.return_to_command_queue(open);
        }
        if let Some(worker) = request.worker_if_may_wait().filter(|worker| self.sessions.is_paused(worker)) {
            return self.requests.park(&worker.clone(), open);
        }
        if request.is_retry && request.has_wait_left(now) {
            let Err(without_place) = self.requests.take_over_long_poll(open, now) else { return };
            open = without_place;
        }
        // The job is decided again instead of denied here, because a retry must go through the log.
        if self.is_job_waiting_in_vain(&open, context) {
            self.requests[&open.ticket].cut_wait_short(now);
            return self.requests.return_to_command_queue(open);
        }
        // The request may come from the queue of the previous leader, and should regain its position.
        if self.requests[&open.ticket].has_waited_before() {
            self.checks.resent.record(open.acquire.resources(), now);
        }
        self.wait_or_refuse(open, context);
    }

    /// Sends a request that was `Proposed` or `Parked` to wait, unless its client has cancelled it.
    pub(crate) fn send_back_to_wait(&mut self, open: OpenAcquire, context: Context<'_>) {
        if let Some(open) = self.requests.unless_cancelled(open) {
            self.send_to_wait(open, context);
        }
    }

    /// Adds the waiting requests that can be granted now to the batch, and answers those whose wait has
    /// ended.
    pub(crate) fn serve_waiters(&mut self, batch: &mut Batch, context: Context<'_>) {
        let max_grants = if batch.is_full() || context.disk_is_low { 0 } else { GRANTS_PER_BATCH_MAX };
        for request in self.dequeue_ready(max_grants, Some(batch), context) {
            match request {
                Dequeued::Propose { waiter, alternative, .. } => {
                    self.propose_waiter(waiter.into(), alternative, batch, context)
                }
                Dequeued::Refuse { waiter, answer, .. } => self.end_wait(waiter.into(), answer, context),
            }
        }
    }

    /// Adds a request that the queue has chosen to the batch, unless its token was revoked or expired while
    /// it waited. `alternative` is the index of the chosen resource.
    pub(crate) fn propose_waiter(
        &mut self,
        open: OpenAcquire,
        alternative: u32,
        batch: &mut Batch,
        context: Context<'_>,
    ) {
        let request = &mut self.requests[&open.ticket];
        let has_ended = |id| {
            context
                .limiter
                .view()
                .tokens()
                .get(id)
                .is_none_or(|token| token.has_ended(context.now.stamp.wall))
        };
        if request.token.is_some_and(has_ended) {
            // The next request in the queue gets the capacity instead.
            for resource in open.acquire.resources() {
                self.requests.waiting.on_resource_changed(resource);
            }
            return self.requests.exit(open.ticket, Ending::Refused(Refusal::TokenEnded));
        }
        request.count_wait(context.now.monotonic);
        if open.acquire.alternatives.is_empty() {
            self.propose(open, batch);
        } else {
            self.propose_at(open, alternative, batch);
        }
    }

    /// Answers a request that has left the queue without being proposed, for example after a timeout.
    pub(crate) fn end_wait(&mut self, open: OpenAcquire, result: CommandResult, context: Context<'_>) {
        self.requests[&open.ticket].count_wait(context.now.monotonic);
        if result.is_err() && context.limiter.view().missing_instance(&open.acquire).is_some() {
            // The request's instance was removed during the wait. Proposing the request creates it again.
            self.requests.return_to_command_queue(open);
        } else {
            self.answer(open, Box::new(result), context);
        }
    }

    fn wait_or_refuse(&mut self, open: OpenAcquire, context: Context<'_>) {
        let Context { limiter, now, .. } = context;
        let max_wait = self.requests[&open.ticket].wait_left(now.monotonic);
        let entered = match self.requests.make_waiting(open, max_wait, context) {
            // The limits have room, and only its low priority makes the request wait for a turn. So instead
            // of being refused, it enters without time to wait, for one check.
            Err((open, _))
                if limiter.view().takes_turns(&open.acquire)
                    && limiter.at(now.stamp).denial_or_error(&open.acquire).is_none() =>
            {
                self.requests.make_waiting(open, Nanos::ZERO, context)
            }
            entered => entered,
        };
        if let Err((open, bound)) = entered {
            self.requests.exit(open.ticket, Ending::Refused(Refusal::QueueFull(open.acquire, bound.into())));
        }
    }

    /// Takes up to `max_grants` requests that can be granted out of the queue, and all whose wait has ended.
    fn dequeue_ready(
        &mut self,
        max_grants: usize,
        draft: Option<&Batch>,
        context: Context<'_>,
    ) -> Vec<Dequeued<Ticket>> {
        let in_flight = InFlight { limiter: context.limiter, proposed: &self.in_flight, draft };
        self.checks.dequeue_ready(&mut self.requests.waiting, context.now, max_grants, &in_flight)
    }
}
