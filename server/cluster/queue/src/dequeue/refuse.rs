//! Ends the wait of requests that get no permit, for example because they have timed out, and builds their
//! responses.
//!
//! A *round* is one pass over the queue. It collects the responses in `dequeued`, and may check only a
//! bounded number of requests.

use tollgate_limiter::{CommandOutcome, CommandResult, Denial, DryRun, Nanos, ResourceName, WaitLine};

use super::round::Round;
use crate::{Dequeued, WaiterId, WaitingQueue};

/// The maximum number of timed-out requests that one run of `dequeue` answers.
const TIMEOUTS_MAX: usize = 1_024;

/// The minimum `retry_after` of a denial that is caused only by other waiters.
const RETRY_AFTER_MIN: Nanos = Nanos::from_millis(1);

impl<C> WaitingQueue<C> {
    /// Answers the requests that may wait no longer, once each of their resources has had its last chance to
    /// grant them.
    pub(super) fn answer_last_chances<'l>(
        &mut self,
        resource: &ResourceName,
        dry_run: &mut Option<DryRun<'l>>,
        round: &mut Round<'l, C>,
    ) {
        while let Some(resource_queue) = self.resource_queues.get_mut(resource)
            && let Some(id) = resource_queue.last_chance.pop_first()
        {
            if self.waiters.get(&id).is_some_and(|queued| queued.may_skip_turn(round.limiter)) {
                if round.is_over() {
                    resource_queue.last_chance.insert(id);
                    return;
                }
                self.skip_turn(id, resource, dry_run, round);
            }
            let Some(queued) = self.waiters.get(&id) else { continue };
            let acquire = &queued.waiter.acquire;
            let has_another_chance = acquire
                .resources()
                .filter_map(|name| self.resource_queues.get(name))
                .any(|queue| queue.last_chance.contains(&id));
            if !has_another_chance {
                self.deny(id, round);
            }
        }
    }

    pub(super) fn answer_timed_out(&mut self, round: &mut Round<C>) {
        for _ in 0..TIMEOUTS_MAX {
            let Some(&(deadline, id)) = self.deadlines.first() else { return };
            if deadline > round.now.monotonic {
                return;
            }
            if let Some(queued) = self.waiters.get(&id)
                && queued.may_skip_turn(round.limiter)
                && round.limiter.at(round.now.stamp).denial_or_error(&queued.waiter.acquire).is_none()
                && let resource = queued.waiter.acquire.resource.clone()
                && let Some(resource_queue) = self.resource_queues.get_mut(&resource)
            {
                self.deadlines.pop_first();
                resource_queue.last_chance.insert(id);
                self.reschedule(&resource);
            } else {
                self.deny(id, round);
            }
        }
    }

    /// Removes a request from the queue, and answers it with the reason why it cannot be granted now.
    pub(super) fn deny(&mut self, id: WaiterId, round: &mut Round<C>) {
        let answer = self.final_answer(id, round);
        self.end_without_permit(id, answer, round);
    }

    /// The response for a waiter whose wait is over: the limiter's denial or error, or `OthersWait` if only
    /// other waiters block it.
    fn final_answer(&self, id: WaiterId, round: &Round<C>) -> CommandResult {
        let Some(queued) = self.waiters.get(&id) else {
            return Ok(CommandOutcome::Denied(Denial::others_wait(None, RETRY_AFTER_MIN)));
        };
        let acquire = &queued.waiter.acquire;
        if let Some(refusal) = round.limiter.at(round.now.stamp).denial_or_error(acquire) {
            return refusal;
        }

        // Only other waiters block the request. Name the resource whose line is checked again first.
        // At each resource, the
        // request belongs to a flow, which waits in the line of the obstacle that blocks it.
        let mut soonest: Option<Denial> = None;
        for (alternative, flow) in acquire.choices().zip(&queued.flows) {
            let Some(request) = acquire.choice(alternative) else { continue };
            let Some(resource_queue) = self.resource_queues.get(&request.resource) else { continue };
            let line = resource_queue.line_of(*flow);
            let due_in = resource_queue.next_check_in(*flow);
            let mut denial = Denial { alternative, ..others_wait(line, due_in) };
            // A probe may go now, but the request has spent its wait at the circuit.
            if !queued.waiter.max_wait.is_zero()
                && let Some(reason) = round.limiter.at(round.now.stamp).open_circuit(&request)
            {
                denial = Denial { reason, limit: None, ..denial };
            }
            if soonest.as_ref().is_none_or(|soonest| denial.retry_after < soonest.retry_after) {
                soonest = Some(denial);
            }
        }
        Ok(CommandOutcome::Denied(soonest.unwrap_or_else(|| Denial::others_wait(None, RETRY_AFTER_MIN))))
    }

    /// Removes a request from the queue without a permit, and adds its response to the round's results.
    pub(super) fn end_without_permit(&mut self, id: WaiterId, answer: CommandResult, round: &mut Round<C>) {
        round.count_check();
        if let Some(queued) = self.remove(id) {
            let waited = queued.arrived_at.waited(round.now);
            round.dequeued.push(Dequeued::Refuse { waiter: queued.waiter, answer, waited });
        }
    }
}

/// Builds the denial for a request that only other waiters block. The client should retry when `line` is
/// checked next, in `due_in`.
fn others_wait(line: Option<&WaitLine>, due_in: Option<Nanos>) -> Denial {
    let limit = line.and_then(WaitLine::limit).cloned();
    Denial::others_wait(limit, due_in.unwrap_or(Nanos::ZERO).max(RETRY_AFTER_MIN))
}
