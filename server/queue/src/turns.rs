//! Chooses the requests to propose: candidates are checked in order, and the limiter says of each whether it
//! would be granted.
//!
//! The leader's proposals are applied later, so the state does not yet show what has just been granted.
//! Choices are therefore carried out on a rehearsal, a copy of the resource: exactly those requests are
//! proposed that will be granted.

mod catch_up;

use tollgate_limiter::{
    CommandOutcome, CommandResult, Denial, DenialReason, Limiter, Line, Nanos, Passage, ResourceName,
};

use super::{QueueTime, Turn, WaiterId, WaitingQueue, queue::Parked, resource_queue::Candidate};

/// Candidates checked in one call, beside those that are proposed. In between, the leader's loop handles
/// other events.
const CHECKS_MAX: usize = 256;

/// Waiters answered in one call because their patience has ended.
const ENDED_MAX: usize = 1_024;

/// The least `retry_after` of a denial for which only other waiters are the reason.
const RETRY_AFTER_MIN: Nanos = Nanos::from_millis(1);

/// The state of one call of [`WaitingQueue::take_turns`].
struct Round<'a, C> {
    limiter: &'a Limiter,
    now: QueueTime,
    /// As of when the resource grants: `now`, unless it catches up.
    at: QueueTime,
    proposals_left: usize,
    checks_left: usize,
    turns: Vec<Turn<C>>,
}

impl<C> WaitingQueue<C> {
    /// Returns the requests to propose now, and those whose wait is over; all of them have left the queue. At
    /// most `max` are to be proposed, not counting others that wait under the same request id. Nothing is
    /// proposed for resources for which `may_propose` returns false: an earlier proposal for them is not
    /// applied yet. If the resource can be chosen for in spite of one, `ahead` returns a copy as it will be.
    pub fn take_turns(
        &mut self,
        limiter: &Limiter,
        now: QueueTime,
        may_propose: &dyn Fn(&ResourceName) -> bool,
        ahead: &dyn Fn(&ResourceName) -> Option<Limiter>,
        max: usize,
    ) -> Vec<Turn<C>> {
        self.now = now;
        self.wake_due();
        let mut round = Round::new(limiter, now, max);
        let last = self.last_served.take();
        for resource in self.resources_to_serve(may_propose, last.as_ref()) {
            if !self.serve(&resource, ahead(&resource), &mut round) {
                self.last_served = Some(resource);
                break;
            }
        }
        self.end_patience(&mut round);
        // Not all candidates were checked; or a waiter has left that stood before others.
        self.needs_turn = self.ready.iter().any(may_propose);
        round.turns
    }

    /// Puts the lines that are due on the agenda.
    fn wake_due(&mut self) {
        while let Some((due, resource)) = self.dues.first()
            && *due <= self.now.stamp.cluster
        {
            let resource = resource.clone();
            if let Some(resource_queue) = self.resource_queues.get_mut(&resource) {
                resource_queue.lines().wake_due(self.now);
            }
            self.reschedule(&resource);
        }
    }

    /// The resources with work, beginning after the `last` one, at which the same call stopped early before.
    fn resources_to_serve(
        &self,
        may_propose: &dyn Fn(&ResourceName) -> bool,
        last: Option<&ResourceName>,
    ) -> Vec<ResourceName> {
        let mut resources: Vec<_> =
            self.ready.iter().filter(|resource| may_propose(resource)).cloned().collect();
        let after = resources.partition_point(|resource| Some(resource) <= last);
        resources.rotate_left(after);
        resources
    }

    /// Takes the turns of a resource, and notes when it is served next. Returns false if it stopped before no other request of the
    /// resource could be granted.
    fn serve(&mut self, resource: &ResourceName, rehearsal: Option<Limiter>, round: &mut Round<C>) -> bool {
        self.regroup(resource, round.limiter);
        let is_done = self.check_candidates(resource, rehearsal, round);
        if is_done {
            self.answer_the_impatient(resource, round);
        }
        self.reschedule(resource);
        is_done
    }

    fn check_candidates(
        &mut self,
        resource: &ResourceName,
        mut rehearsal: Option<Limiter>,
        round: &mut Round<C>,
    ) -> bool {
        while let Some(resource_queue) = self.resource_queues.get_mut(resource) {
            if round.is_over() && resource_queue.lines().has_tasks() {
                return false;
            }
            let Some(candidate) = resource_queue.take_candidate() else { break };
            self.check_candidate(resource, &candidate, &mut rehearsal, round);
        }
        true
    }

    fn check_candidate(
        &mut self,
        resource: &ResourceName,
        candidate: &Candidate,
        rehearsal: &mut Option<Limiter>,
        round: &mut Round<C>,
    ) {
        let id = candidate.arrival.id;
        let Some(resource_queue) = self.resource_queues.get_mut(resource) else { return };
        let Some(parked) = self.waiters.get(&id) else { return };
        let Some(alternative) = parked.alternative(candidate.flow) else { return };
        let acquire = &parked.waiter.acquire;
        // Nobody's turn came before it waited.
        round.catch_up_to(parked.arrived_at.entered_at(parked.waiter.waited_for));
        let (stamp, behind) = (round.at.stamp, round.now.monotonic.saturating_sub(round.at.monotonic));
        // Another request may have used its request id since it began to wait.
        let is_repeated = round.limiter.is_repeated(stamp, acquire);
        let limiter = rehearsal.as_ref().filter(|_| !is_repeated).unwrap_or(round.limiter);
        match limiter.prospect(stamp, acquire, alternative) {
            Err(rejection) => self.end(id, Err(rejection), round),
            // It would block those behind it until an operator helps.
            Ok(Err(denial)) if denial.never_fits() => {
                let answer = self.final_answer(id, round);
                self.end(id, answer, round);
            }
            Ok(Err(denial)) => {
                round.checks_left = round.checks_left.saturating_sub(1);
                let mut obstacle = limiter.obstacle(stamp, &denial, acquire);
                if let Some(frees_in) = obstacle.frees_in.filter(|frees_in| *frees_in <= behind)
                    && !behind.is_zero()
                    && round.checks_left > 0
                {
                    // Its turn came meanwhile.
                    round.at = round.at.after(frees_in.max(Nanos(1)));
                    return self.check_candidate(resource, candidate, rehearsal, round);
                }
                obstacle.frees_in = obstacle.frees_in.map(|frees_in| frees_in.saturating_sub(behind));
                resource_queue.stop(candidate, obstacle);
            }
            Ok(Ok(passages)) => match resource_queue.blocked_at(candidate, &passages) {
                Some(line) => {
                    round.checks_left = round.checks_left.saturating_sub(1);
                    resource_queue.give_way(candidate, line, &passages, behind);
                }
                None if is_repeated => {
                    self.propose_with_duplicates(resource, candidate, &passages, alternative, round);
                }
                None => {
                    if rehearsal.is_none() {
                        *rehearsal = round.limiter.rehearse(resource);
                    }
                    let rehearsed = rehearsal
                        .as_mut()
                        .map(|rehearsal| rehearsal.rehearse_acquire(stamp, acquire, alternative));
                    match rehearsed {
                        // Found out only at the grant: a scoped limit already counts its maximum of values.
                        Some(Err(rejection)) => self.end(id, Err(rejection), round),
                        // No permit is granted under its request id, so others that wait under the same id
                        // take their own turn.
                        Some(Ok(CommandOutcome::Shared(_))) => {
                            self.propose(resource, candidate, &passages, alternative, round);
                        }
                        _ => self.propose_with_duplicates(resource, candidate, &passages, alternative, round),
                    }
                }
            },
        }
    }

    /// Proposes the candidate, and with it all others that wait under the same request id: they are answered
    /// by a replay.
    fn propose_with_duplicates(
        &mut self,
        resource: &ResourceName,
        candidate: &Candidate,
        passages: &[Passage],
        alternative: u32,
        round: &mut Round<C>,
    ) {
        let duplicates = self.duplicates(candidate.arrival.id);
        self.propose(resource, candidate, passages, alternative, round);
        for duplicate in duplicates.into_iter().filter_map(|duplicate| self.remove(duplicate)) {
            let turn = duplicate.into_turn(alternative, round);
            round.turns.push(turn);
        }
    }

    fn propose(
        &mut self,
        resource: &ResourceName,
        candidate: &Candidate,
        passages: &[Passage],
        alternative: u32,
        round: &mut Round<C>,
    ) {
        if let Some(resource_queue) = self.resource_queues.get_mut(resource) {
            let weight = round.limiter.weight(resource, &candidate.key.consumer);
            resource_queue.pass(candidate, passages, weight);
        }
        round.proposals_left = round.proposals_left.saturating_sub(1);
        let Some(parked) = self.remove(candidate.arrival.id) else { return };
        let turn = parked.into_turn(alternative, round);
        round.turns.push(turn);
    }

    /// All waiters with the request id of this one.
    fn duplicates(&self, id: WaiterId) -> Vec<WaiterId> {
        let request_id = self.waiters.get(&id).and_then(|parked| parked.waiter.acquire.request_id.as_ref());
        let Some(request_id) = request_id else { return Vec::new() };
        let duplicates = self.by_request_id.range((request_id.clone(), WaiterId(0))..);
        duplicates.take_while(|(other, _)| other == request_id).map(|(_, id)| *id).collect()
    }

    /// Answers the waiters without patience, which have had their turn.
    fn answer_the_impatient(&mut self, resource: &ResourceName, round: &mut Round<C>) {
        let Some(resource_queue) = self.resource_queues.get_mut(resource) else { return };
        for id in std::mem::take(&mut resource_queue.impatient) {
            let others = |resource_queue: &super::resource_queue::ResourceQueue| {
                resource_queue.impatient.contains(&id)
            };
            let Some(parked) = self.waiters.get(&id) else { continue };
            let acquire = &parked.waiter.acquire;
            let mut choices = acquire.choices().filter_map(|alternative| acquire.choice(alternative));
            let is_awaited =
                choices.any(|choice| self.resource_queues.get(&choice.resource).is_some_and(others));
            if !is_awaited {
                let answer = self.final_answer(id, round);
                self.end(id, answer, round);
            }
        }
    }

    fn end_patience(&mut self, round: &mut Round<C>) {
        for _ in 0..ENDED_MAX {
            let Some(&(end, id)) = self.patience.first() else { return };
            if end > round.now.monotonic {
                return;
            }
            let answer = self.final_answer(id, round);
            self.end(id, answer, round);
        }
    }

    /// The answer for a waiter whose wait is over: what the limiter says or, if only other waiters are in the
    /// way, that they have precedence.
    fn final_answer(&self, id: WaiterId, round: &Round<C>) -> CommandResult {
        let Some(parked) = self.waiters.get(&id) else {
            return Ok(CommandOutcome::Denied(others_wait(None, None)));
        };
        let acquire = &parked.waiter.acquire;
        round.limiter.refusal(round.now.stamp, acquire).unwrap_or_else(|| {
            let choices = acquire.choices().zip(&parked.flows);
            let held = choices.filter_map(|(alternative, flow)| {
                let choice = acquire.choice(alternative)?;
                let (line, due_in) = self.resource_queues.get(&choice.resource)?.line_of(*flow);
                Some(Denial { alternative, ..others_wait(line, due_in) })
            });
            let soonest = held.min_by_key(|denial| (denial.retry_after, denial.alternative));
            Ok(CommandOutcome::Denied(soonest.unwrap_or_else(|| others_wait(None, None))))
        })
    }

    fn end(&mut self, id: WaiterId, answer: CommandResult, round: &mut Round<C>) {
        round.checks_left = round.checks_left.saturating_sub(1);
        if let Some(parked) = self.remove(id) {
            let waited = parked.arrived_at.waited(round.now);
            round.turns.push(Turn::Done { waiter: parked.waiter, answer, waited });
        }
    }
}

impl<'a, C> Round<'a, C> {
    fn new(limiter: &'a Limiter, now: QueueTime, proposals_left: usize) -> Round<'a, C> {
        Round { limiter, now, at: now, proposals_left, checks_left: CHECKS_MAX, turns: Vec::new() }
    }

    /// Goes on to that moment of the leader's clock, unless it has passed already.
    fn catch_up_to(&mut self, monotonic: Nanos) {
        self.at = self.at.after(monotonic.saturating_sub(self.at.monotonic));
    }

    fn is_over(&self) -> bool {
        self.proposals_left == 0 || self.checks_left == 0
    }
}

impl<C> Parked<C> {
    fn into_turn(self, alternative: u32, round: &Round<C>) -> Turn<C> {
        let waited = self.arrived_at.waited(round.at);
        Turn::Go { waiter: self.waiter, alternative, at: round.at, waited }
    }
}

fn others_wait(line: Option<&Line>, due_in: Option<Nanos>) -> Denial {
    let limit = line.and_then(|line| match line {
        Line::Limit { limit, .. } => Some(limit.clone()),
        Line::Gate { .. } | Line::Ration { .. } | Line::Call { .. } => None,
    });
    Denial {
        limit,
        exhausted: Vec::new(),
        retry_after: Some(due_in.unwrap_or_default().max(RETRY_AFTER_MIN)),
        reason: DenialReason::OthersWait,
        alternative: 0,
        waiting_ahead: 0,
    }
}
