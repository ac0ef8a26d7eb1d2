//! Decides a queued permit request: it is proposed, denied, held or sent to wait.
//!
//! A new request is first checked against the applied state. If there is no room, it goes to wait, or is
//! denied if it may not wait. If there is room, it is proposed, unless other requests wait for the same
//! resource. It then joins them, so that it cannot overtake them. That holds even for a request that may not
//! wait, which gets its reply when the waiting queue is next checked. A request of low priority also joins
//! the queue if it may have to wait for a turn.
//!
//! A retry is never denied in this step, because its earlier attempt may have been granted. It goes through
//! the log, or goes to wait once the entries before it are applied.
//!
//! A template's instance is created by its first request. The waiting queue cannot hold a request for an
//! instance that does not exist yet, so such a request is proposed at once, unless the template itself
//! refuses it. If the log denies it, it then goes to wait.

use tollgate_limiter::{CommandOutcome, UrgentTraffic};

use crate::{Batch, Context, Scheduler, requests::OpenAcquire};

impl<C> Scheduler<C> {
    /// Decides a request that has just left the command queue.
    pub(crate) fn decide(&mut self, open: OpenAcquire, batch: &mut Batch, context: Context<'_>) {
        let Some(open) = self.requests.unless_cancelled(open) else { return };
        let request = &self.requests[&open.ticket];
        let others_wait = open.acquire.resources().any(|resource| self.queue().has_waiters(resource));
        if let Some(missing_instance_index) = context.limiter.view().missing_instance(&open.acquire) {
            match context.limiter.at(context.now.stamp).denial_or_error(&open.acquire) {
                Some(result) if !request.is_retry => self.answer(open, Box::new(result), context),
                // If others wait for one of its resources, the request may use only the new instance, and so
                // overtakes nobody.
                _ if others_wait => self.propose_at(open, missing_instance_index, batch),
                _ => self.propose(open, batch),
            }
        } else if !request.is_retry {
            self.decide_first_attempt(open, others_wait, batch, context);
        } else if others_wait || request.may_wait() {
            self.hold_retry(open, batch, context);
        } else {
            // This retry overtakes nobody and cannot wait. Applying it finds the grant of an earlier attempt,
            // if there is one.
            self.propose(open, batch);
        }
    }

    /// Decides the held retries whose earlier log entries are applied.
    pub(crate) fn decide_held_retries(&mut self, batch: &mut Batch, context: Context<'_>) {
        // Without batches in flight, nothing is left that could grant an earlier attempt.
        let applied_index = if self.in_flight.is_empty() { u64::MAX } else { context.applied_index };
        while !batch.is_full()
            && let Some(open) = self.requests.take_held(applied_index)
        {
            if let Some(open) = self.requests.unless_cancelled(open) {
                self.decide_held_retry(open, batch, context);
            }
        }
    }

    /// Decides the first attempt of a request by checking it against the applied state.
    fn decide_first_attempt(
        &mut self,
        open: OpenAcquire,
        others_wait: bool,
        batch: &mut Batch,
        context: Context<'_>,
    ) {
        let Context { limiter, now, .. } = context;
        let request = &self.requests[&open.ticket];
        let denial_or_error = if batch.is_known_to_have_room(&open.acquire) {
            None
        } else {
            limiter.at(now.stamp).denial_or_error(&open.acquire)
        };
        match denial_or_error {
            Some(Ok(CommandOutcome::Denied(_))) if request.has_wait_left(now.monotonic) => {
                self.send_to_wait(open, context)
            }
            Some(result) => self.answer(open, Box::new(result), context),
            None if others_wait => self.send_to_wait(open, context),
            None if request.may_wait() && limiter.view().takes_turns(&open.acquire) => {
                self.send_to_wait(open, context)
            }
            None => {
                batch.note_room_for(&open.acquire);
                self.propose(open, batch);
            }
        }
    }

    /// Holds a retry until all earlier log entries are applied, because they may have granted an earlier
    /// attempt of the request. The batch counts as an earlier entry unless it is empty.
    fn hold_retry(&mut self, open: OpenAcquire, batch: &mut Batch, context: Context<'_>) {
        if batch.is_empty() {
            self.requests.hold(open, context.last_index);
            // If the earlier entries are applied already, the retry can still go into this batch.
            self.decide_held_retries(batch, context);
        } else {
            self.requests.hold(open, context.last_index + 1);
        }
    }

    fn decide_held_retry(&mut self, open: OpenAcquire, batch: &mut Batch, context: Context<'_>) {
        let Context { limiter, now, .. } = context;
        let has_wait_left = self.requests[&open.ticket].has_wait_left(now.monotonic);
        let own_resource_index = 0;
        match limiter.at(now.stamp).request(&open.acquire).preview(own_resource_index, UrgentTraffic::Absent)
        {
            // The request would debit no limit, for example because its earlier attempt was already granted.
            // It takes nothing from the waiting requests, so it can skip the queue.
            Ok(Ok(debits)) if debits.is_empty() => self.propose(open, batch),
            // None of the request's resources has room, and the retry has no time left to wait. Propose it
            // instead of denying it here, because this node may be deposed, and a newer leader may have
            // granted an earlier attempt.
            _ if !has_wait_left && limiter.at(now.stamp).denial_or_error(&open.acquire).is_some() => {
                self.propose(open, batch)
            }
            _ => self.send_to_wait(open, context),
        }
    }
}
