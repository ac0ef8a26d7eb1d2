//! Chooses the requests to propose. Candidates are checked in order, and the limiter says for each whether it
//! would be granted.
//!
//! The leader's proposals are applied later, so the limiter's state does not show the grants that were just
//! chosen. The queue therefore applies its choices to a copy of the resource, as a dry run, and so proposes
//! exactly the requests that will be granted.
//!
//! To propose a request is to append it to the Raft log. A `Dequeued` is the outcome for one request that
//! leaves the queue.

mod catch_up;
mod refuse;
mod round;

use std::ops::Bound::{Excluded, Unbounded};

use tollgate_limiter::{CommandOutcome, DryRun, Limiter, Passage, ResourceName};

use self::round::{AfterDenial, Round};
use super::{Dequeued, QueueTime, WaiterId, WaitingQueue, arrival::Arrival, resource_queue::Candidate};

/// The maximum number of resources that one round wakes or visits. A round that serves these resources
/// reaches its maximum of checks or proposals first.
pub(crate) const RESOURCES_PER_ROUND: usize = 1_024;

/// A request for which the limits of `resource` have room.
#[derive(Clone, Copy)]
struct Grantable<'a> {
    candidate: &'a Candidate,
    resource: &'a ResourceName,
    /// The index of `resource` in the request: 0 is its own resource, 1 its first alternative.
    alternative: u32,
    /// The lines whose capacity the request uses, with the amounts.
    passages: &'a [Passage],
}

impl<C> WaitingQueue<C> {
    /// Removes and returns the requests that can be granted now, and the requests whose wait has ended
    /// without a permit.
    ///
    /// The caller proposes the grantable requests to the Raft log. There are at most `proposals_max` of them,
    /// not counting duplicates with the same request id. A resource is skipped if `may_propose` returns false
    /// for it, because an earlier proposal is still in flight. If a resource is served despite such a
    /// proposal, `copy_with_proposals` must return a copy of the resource with that proposal applied.
    pub fn dequeue<'l>(
        &mut self,
        limiter: &'l Limiter,
        now: QueueTime,
        may_propose: &dyn Fn(&ResourceName) -> bool,
        copy_with_proposals: &dyn Fn(&ResourceName) -> Option<DryRun<'l>>,
        proposals_max: usize,
    ) -> Vec<Dequeued<C>> {
        self.now = now;
        self.wake_due();
        let mut round = Round::new(limiter, now, proposals_max);
        let last_served = self.last_served.take();
        self.last_served = self.serve_ready(last_served, &mut round, |queue, resource, round| {
            if may_propose(resource) {
                queue.serve(resource, copy_with_proposals(resource), round);
            }
        });
        self.answer_timed_out(&mut round);
        // This method must run again if some requests were not checked, or if a request that blocked others
        // has left.
        self.needs_another_round = self.ready.iter().any(may_propose);
        round.dequeued
    }

    /// Removes and returns only the requests whose wait has ended. Call this instead of
    /// [`dequeue`](Self::dequeue) while nothing can be proposed. If
    /// [checks are pending](Self::has_pending_checks) afterwards, call `dequeue` as soon as that changes.
    pub fn time_out(&mut self, limiter: &Limiter, now: QueueTime) -> Vec<Dequeued<C>> {
        self.now = now;
        self.wake_due();
        let proposals_max = 0;
        let mut round = Round::new(limiter, now, proposals_max);
        self.answer_timed_out(&mut round);
        self.needs_another_round = false;
        round.dequeued
    }

    /// Schedules another check of the waiting requests whose limit or pause is expected to have cleared by
    /// now. If very many resources are due at once, later rounds wake the rest.
    fn wake_due(&mut self) {
        for _ in 0..RESOURCES_PER_ROUND {
            let Some((due, resource)) = self.timers.first() else { return };
            if *due > self.now.stamp.cluster {
                return;
            }
            let resource = resource.clone();
            if let Some(resource_queue) = self.resource_queues.get_mut(&resource) {
                resource_queue.lines_mut().schedule_due(self.now);
            }
            self.reschedule(&resource);
        }
    }

    /// Calls `serve` for the resources with pending work (`ready`), in round-robin order after
    /// `last_stopped_at`, until the round is over. If any are left, returns the resource at which it stopped.
    fn serve_ready<'l>(
        &mut self,
        last_stopped_at: Option<ResourceName>,
        round: &mut Round<'l, C>,
        mut serve: impl FnMut(&mut Self, &ResourceName, &mut Round<'l, C>),
    ) -> Option<ResourceName> {
        let last_stopped_at = last_stopped_at.as_ref();
        let later =
            self.ready.range::<ResourceName, _>((last_stopped_at.map_or(Unbounded, Excluded), Unbounded));
        let earlier = self.ready.iter().take_while(|resource| Some(*resource) <= last_stopped_at);
        let mut resources: Vec<_> = later.chain(earlier).take(RESOURCES_PER_ROUND).cloned().collect();
        let has_more = resources.len() < self.ready.len();
        for resource in &resources {
            serve(self, resource, round);
            if round.is_over() {
                return Some(resource.clone());
            }
        }
        if has_more { resources.pop() } else { None }
    }

    /// Checks which of a resource's waiting requests can be granted, and schedules when the resource is
    /// served next. Stops early if this round reaches its maximum number of checks or proposals.
    fn serve<'l>(
        &mut self,
        resource: &ResourceName,
        mut dry_run: Option<DryRun<'l>>,
        round: &mut Round<'l, C>,
    ) {
        // Rebuild the flows if their criteria have changed, for example with a new definition.
        self.regroup(resource, round.limiter);
        let is_done = self.check_candidates(resource, &mut dry_run, round);
        if is_done {
            self.answer_last_chances(resource, &mut dry_run, round);
        }
        self.reschedule(resource);
    }

    /// Runs a resource's pending checks, most urgent first. Returns false if the round reached its maximum
    /// before all checks were done.
    fn check_candidates<'l>(
        &mut self,
        resource: &ResourceName,
        dry_run: &mut Option<DryRun<'l>>,
        round: &mut Round<'l, C>,
    ) -> bool {
        while let Some(resource_queue) = self.resource_queues.get_mut(resource) {
            if round.is_over() && resource_queue.has_pending_checks() {
                return false;
            }
            let Some(candidate) = resource_queue.take_candidate() else { break };
            self.check_candidate(resource, &candidate, dry_run, round);
        }
        true
    }

    /// Checks one request against the limiter. Then proposes it, moves it to the line that blocks it, or ends
    /// its wait.
    fn check_candidate<'l>(
        &mut self,
        resource: &ResourceName,
        candidate: &Candidate,
        dry_run: &mut Option<DryRun<'l>>,
        round: &mut Round<'l, C>,
    ) {
        let id = candidate.arrival.id;
        let Some(resource_queue) = self.resource_queues.get_mut(resource) else { return };
        let Some(queued) = self.waiters.get(&id) else { return };
        // A request is in one flow for each resource that it accepts, so the flow identifies the alternative.
        let Some(alternative) = queued.alternative(candidate.flow) else { return };
        let acquire = &queued.waiter.acquire;
        // `catch_up` backdates grants to when they became due, but never to before the request entered the
        // queue.
        round.advance_grant_time_to(queued.arrived_at.entered_at(queued.waiter.waited_for));
        let stamp = round.grant_time.stamp;

        // Another request with the same request id may have been granted while this request waited.
        let is_repeated = round.limiter.at(stamp).is_repeated(acquire);
        let request = match dry_run.as_ref() {
            Some(dry_run) => dry_run.request(stamp, acquire),
            None => round.limiter.at(stamp).request(acquire),
        };

        let urgent = self.urgent_use.at(resource, round.limiter, stamp.cluster);
        // The outer `Err` is an error, and the inner `Err` is a denial. On success, `passages` lists the
        // lines whose capacity the request needs.
        match request.preview(alternative, urgent) {
            Err(rejection) => self.end_without_permit(id, Err(rejection), round),
            // Deny the request now, or it would block the requests behind it until an operator raises the
            // limit.
            Ok(Err(denial)) if denial.never_fits() => self.deny(id, round),
            Ok(Err(denial)) => match round.handle_denial(queued, &denial, request) {
                AfterDenial::EndWait => {
                    self.end_without_permit(id, Ok(CommandOutcome::Denied(denial)), round)
                }
                AfterDenial::CheckAgain => self.check_candidate(resource, candidate, dry_run, round),
                AfterDenial::WaitFor(obstacle) => resource_queue.block(candidate, obstacle),
            },
            Ok(Ok(passages)) => {
                let grantable = Grantable { candidate, resource, alternative, passages: &passages };
                if candidate.key.is_in_batch && resource_queue.waits_only_for_turns(candidate, &passages) {
                    self.dry_run_and_propose(grantable, dry_run, round);
                } else if let Some(line) = resource_queue.find_line_with_request_ahead(candidate, &passages) {
                    // The limits have room, but another waiting request must go first.
                    round.count_check();
                    resource_queue.wait_behind(candidate, line, &passages, round.backdated_by());
                } else if let Some(awaited) = candidate.awaited_turn(&passages) {
                    round.count_check();
                    resource_queue.wait_for_turn(candidate, awaited, &passages, round.backdated_by());
                } else if is_repeated {
                    // The limiter repeats its earlier grant and debits nothing, so the dry run is not needed.
                    self.propose_with_duplicates(grantable, round);
                } else {
                    self.dry_run_and_propose(grantable, dry_run, round);
                }
            }
        }
    }

    /// Proposes a request whose wait has ended, if only turns have kept it waiting.
    fn skip_turn<'l>(
        &mut self,
        id: WaiterId,
        resource: &ResourceName,
        dry_run: &mut Option<DryRun<'l>>,
        round: &mut Round<'l, C>,
    ) {
        let Some(queued) = self.waiters.get(&id) else { return };
        let Some(resource_queue) = self.resource_queues.get(resource) else { return };
        let acquire = &queued.waiter.acquire;
        round.advance_grant_time_to(round.now.monotonic);
        let own_resource = 0;
        let urgent = self.urgent_use.at(resource, round.limiter, round.now.stamp.cluster);
        let view = round.limiter.at(round.now.stamp);
        let request = match dry_run.as_ref() {
            Some(dry_run) => dry_run.as_new_request(round.now.stamp, acquire),
            None => view.request(acquire),
        };
        if !view.waits_for_tries(acquire)
            && let Some(candidate) =
                resource_queue.candidate(queued.flows[0], Arrival { at: queued.arrived_at, id })
            && let Ok(Ok(passages)) = request.preview(own_resource, urgent)
            && resource_queue.waits_only_for_turns(&candidate, &passages)
        {
            let grantable =
                Grantable { candidate: &candidate, resource, alternative: own_resource, passages: &passages };
            self.dry_run_and_propose(grantable, dry_run, round);
        }
    }

    /// Grants a request on the copy of the resource, so that later candidates see its cost, and proposes it.
    fn dry_run_and_propose<'l>(
        &mut self,
        grantable: Grantable,
        dry_run: &mut Option<DryRun<'l>>,
        round: &mut Round<'l, C>,
    ) {
        let Grantable { candidate, resource, alternative, .. } = grantable;
        let id = candidate.arrival.id;
        let Some(queued) = self.waiters.get(&id) else { return };
        let acquire = &queued.waiter.acquire;
        if dry_run.is_none() {
            *dry_run = DryRun::new(round.limiter, resource);
        }
        let result = dry_run.as_mut().map(|copy| copy.acquire(round.grant_time.stamp, acquire, alternative));
        match result {
            // The trial grant on a copy of the resource failed, because a limit already has its maximum
            // number of counters (one per subject or key). The earlier preview does not detect this error.
            Some(Err(rejection)) => self.end_without_permit(id, Err(rejection), round),
            // The request gets another call's cached result instead of a permit, so the limiter does not
            // record its request id. Other waiters with the same id therefore stay in the queue, and are
            // checked separately.
            Some(Ok(CommandOutcome::Shared(_))) => {
                self.propose(grantable, round);
            }
            // Otherwise the preview stands, also if no copy of the resource could be made.
            _ => self.propose_with_duplicates(grantable, round),
        }
    }

    /// Proposes the chosen request to the Raft log, together with all waiting requests that have the same
    /// request id. The limiter answers these duplicates with the same permit.
    fn propose_with_duplicates(&mut self, grantable: Grantable, round: &mut Round<C>) {
        let duplicates = self.waiters_with_same_request_id(grantable.candidate.arrival.id);
        self.propose(grantable, round);
        // `duplicates` includes the request itself, but that has just been removed, and so is skipped.
        for duplicate in duplicates.into_iter().filter_map(|duplicate| self.remove(duplicate)) {
            round.push_proposal(duplicate, grantable.alternative);
        }
    }

    /// Charges the request to its consumer's fair share, removes it from the queue, and adds it to the
    /// round's proposals.
    fn propose(&mut self, grantable: Grantable, round: &mut Round<C>) {
        let Grantable { candidate, resource, alternative, passages } = grantable;
        if let Some(resource_queue) = self.resource_queues.get_mut(resource) {
            let weight = round.limiter.view().weight(resource, &candidate.key.consumer);
            resource_queue.charge_grant(candidate, passages, weight);
        }
        round.count_proposal();
        let Some(queued) = self.remove(candidate.arrival.id) else { return };
        round.push_proposal(queued, alternative);
    }

    /// All waiters that have the same request id as waiter `id`, including that waiter.
    fn waiters_with_same_request_id(&self, id: WaiterId) -> Vec<WaiterId> {
        let request_id = self.waiters.get(&id).and_then(|queued| queued.waiter.acquire.request_id.as_ref());
        let Some(request_id) = request_id else { return Vec::new() };
        let duplicates = self.by_request_id.range((request_id.clone(), WaiterId(0))..);
        duplicates.take_while(|(other, _)| other == request_id).map(|(_, id)| *id).collect()
    }
}
