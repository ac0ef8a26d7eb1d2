//! A leader's limiter and its queue, with the invariants that must hold after every event.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tollgate_limiter::*;

use super::{generate::Event, model::Model};
use crate::{Dequeued, QueueTime, Waiter, WaiterId, WaitingQueue};

/// The sequence number of a request.
pub(super) type CallerId = u64;

/// Maximum number of consecutive runs of the queue. A test that needs more is assumed to be in an endless
/// loop.
const ROUNDS_MAX: usize = 1_000;

const GRANTS_PER_RUN: usize = 100;

/// How many counters of each limit, and how many held slots, a usage query lists.
const LISTED_MAX: usize = 100;

/// A simulated leader for the property tests. It applies the queue's choices directly to the limiter, without
/// Raft.
pub(super) struct SimulatedLeader {
    limiter: Limiter,
    queue: WaitingQueue<CallerId>,
    now: QueueTime,
    last_caller: CallerId,
    waiting: BTreeMap<CallerId, WaitingRequest>,
    /// The unreleased permits, oldest first.
    permits: Vec<HeldPermit>,
    /// The resource that has a simulated Raft proposal in flight. The queue must not grant for it until the
    /// next event.
    proposal_in_flight: Option<ResourceName>,
    /// The reference model that predicts the order of grants. If it is set, events are reduced to those that
    /// it supports.
    model: Option<Model>,
    resources: Vec<ResourceName>,
}

struct WaitingRequest {
    id: WaiterId,
    deadline: Nanos,
}

struct HeldPermit {
    id: PermitId,
    /// Whether the permit's request had a coalesce key.
    is_coalesced: bool,
}

impl SimulatedLeader {
    pub fn new(resources: Vec<Resource>) -> SimulatedLeader {
        let mut leader = SimulatedLeader {
            limiter: Limiter::new(LogVersion::LATEST),
            queue: WaitingQueue::default(),
            now: QueueTime::default(),
            last_caller: 0,
            waiting: BTreeMap::new(),
            permits: Vec::new(),
            proposal_in_flight: None,
            model: None,
            resources: resources.iter().map(|resource| resource.name.clone()).collect(),
        };
        for resource in resources {
            assert!(leader.apply(Command::from(resource)).is_ok());
        }
        leader
    }

    /// Enables comparing the first resource's grants with the reference model. Events that the model does not
    /// support are then ignored.
    pub fn with_model(mut self) -> SimulatedLeader {
        let stored = self.limiter.at(self.now.stamp).resource(&self.resources[0]).unwrap();
        self.model = Some(Model::new(&stored.resource));
        self
    }

    /// Applies an event, then runs the queue until it has nothing more to do.
    pub fn handle(&mut self, event: &Event) {
        self.proposal_in_flight = None;
        match event.clone() {
            Event::Acquire { acquire, waited_for, max_wait } => self.acquire(*acquire, waited_for, max_wait),
            Event::Release { nth_newest, actual_cost, outcome } => {
                self.release(nth_newest, actual_cost, outcome)
            }
            Event::GiveBack { nth_newest } => {
                if let Some(permit) = self.take_permit(nth_newest) {
                    let _ = self.apply(Command::GiveBack(permit.id));
                }
            }
            Event::Cancel { nth_newest } => self.cancel(nth_newest),
            Event::Advance(span) => self.run_until(self.now.monotonic + span),
            Event::SleepUntilWake => {
                let wake = self.queue.next_wake().map(|wake| wake.max(self.now.monotonic));
                self.run_until(wake.unwrap_or(self.now.monotonic));
            }
            // The model does not support the remaining events.
            _ if self.model.is_some() => {}
            Event::BusyLeader(step) => self.simulate_busy_leader(step),
            Event::Report { nth_newest, outcome } => {
                self.report_for_permit(nth_newest, outcome, VendorAnswer::default())
            }
            Event::VendorResponse { resource, outcome, retry_after } => {
                let answer = VendorAnswer { wait: retry_after, ..VendorAnswer::default() };
                assert!(
                    self.apply(Command::from(Report { answer, ..Report::new(resource, outcome) })).is_ok()
                );
            }
            Event::ReportExhaustedLimit { nth_newest, limit, retry_after } => {
                let answer = VendorAnswer {
                    wait: Some(retry_after),
                    exhausted: vec![limit],
                    ..VendorAnswer::default()
                };
                self.report_for_permit(nth_newest, CallOutcome::Throttled, answer);
            }
            Event::ProposalInFlight(resource) => self.proposal_in_flight = Some(resource),
            Event::Operator(command) => self.apply_operator_command(command),
            Event::RaiseLimits(resource) => self.raise_limits(&resource),
        }
        self.run_queue();
    }

    fn cancel(&mut self, nth_newest: usize) {
        let Some((&caller, &WaitingRequest { id, .. })) = self.waiting.iter().rev().nth(nth_newest) else {
            return;
        };
        self.waiting.remove(&caller);
        assert_eq!(self.queue.leave(id).map(|waiter| waiter.caller), Some(caller));
        assert!(self.queue.leave(id).is_none());
        if let Some(model) = &mut self.model {
            model.leave(caller);
        }
    }

    fn report_for_permit(&mut self, nth_newest: usize, outcome: CallOutcome, answer: VendorAnswer) {
        let Some(permit) = self.permits.iter().rev().nth(nth_newest) else { return };
        let report =
            Report { permit: Some(permit.id), answer, ..Report::new(self.resources[0].clone(), outcome) };
        // The report fails if the permit belongs to another resource.
        let _ = self.apply(Command::from(report));
    }

    fn apply_operator_command(&mut self, command: Command) {
        let resource = match &command {
            Command::PauseResource(pause) => pause.resource.clone(),
            Command::ResumeResource(resume) => resume.resource.clone(),
            Command::SetKeyState(change) => change.resource.clone(),
            other => panic!("not an operator's command: {other:?}"),
        };
        assert!(self.apply(command).is_ok());
        self.queue.on_resource_changed(&resource);
    }

    /// Releases a permit, counting `nth_newest` back from the newest. If the request had a coalesce key, the
    /// release includes a result for other requests to share, unless `nth_newest` is a multiple of 3. This
    /// covers releases with and without a result.
    fn release(&mut self, nth_newest: usize, cost: Option<u64>, outcome: CallOutcome) {
        let Some(HeldPermit { id: permit, is_coalesced }) = self.take_permit(nth_newest) else { return };
        // Always report success when comparing with the model, because other outcomes can refund capacity,
        // which it does not support.
        let outcome = if self.model.is_some() { CallOutcome::Ok } else { outcome };
        let mut release = Release { cost, ..Release::with_outcome(permit, outcome) };
        if is_coalesced && !nth_newest.is_multiple_of(3) {
            release.result = Some(CallResult { bytes: ResultBytes::default(), ttl: CallResult::TTL_MIN });
        }
        // The release fails if the permit has expired.
        let _ = self.apply(Command::Release(release));
    }

    /// Cancels all requests, releases all permits, and checks that the queue and the counters are empty.
    pub fn drain_and_assert_empty(mut self) {
        self.proposal_in_flight = None;
        self.model = None;
        for request in std::mem::take(&mut self.waiting).into_values() {
            assert!(self.queue.leave(request.id).is_some());
        }
        self.run_queue();
        assert!(self.queue.is_empty_with_all_indexes(), "{:?}", self.queue);

        while let Some(HeldPermit { id: permit, .. }) = self.take_permit(0) {
            let _ = self.apply(Command::Release(Release::with_outcome(permit, CallOutcome::Ok)));
        }
        // Wait long enough for every limit to refill.
        self.advance_clock_to(self.now.monotonic + Nanos::from_secs(1_000));
        for resource in &self.resources {
            let usage =
                self.limiter.at(self.now.stamp).usage(resource, None, LISTED_MAX, LISTED_MAX).unwrap();
            assert!(
                usage.limits.iter().flat_map(|limit| &limit.counters).all(|counter| counter.used == 0),
                "{usage:?}"
            );
        }
    }

    /// Checks that no request waits although it could be granted or get a shared result, and that there is no
    /// deadlock.
    pub fn check_invariants(&mut self) {
        self.queue.check();
        let has_proposal_in_flight =
            |resource: &ResourceName| self.proposal_in_flight.as_ref() == Some(resource);
        assert!(self.queue.ready.iter().all(has_proposal_in_flight), "the queue is idle with pending checks");
        self.assert_regrouping_grants_nothing();
        for resource in self.resources.clone() {
            if self.proposal_in_flight.as_ref() == Some(&resource) {
                continue;
            }
            self.assert_no_waiter_has_cached_result(&resource);
            self.assert_waiters_are_blocked(&resource);
        }
        let overdue = self.waiting.values().filter(|request| request.deadline <= self.now.monotonic);
        assert!(
            overdue.count() == 0 || self.proposal_in_flight.is_some(),
            "a request still waits after its deadline"
        );
    }

    /// Asserts that the first request of each flow is denied by the limiter, is behind a request with
    /// precedence, or will be checked soon. If every request is behind another request, the queue is
    /// deadlocked.
    fn assert_waiters_are_blocked(&self, resource: &ResourceName) {
        let Some(resource_queue) = self.queue.resource_queues.get(resource) else { return };
        let mut can_progress = false;
        for (line, candidate, is_next) in resource_queue.heads_in_lines() {
            let queued = &self.queue.waiters[&candidate.arrival.id];
            let alternative = queued.alternative(candidate.flow).unwrap();
            let urgent = self.queue.urgent_use.at(resource, &self.limiter, self.now.stamp.cluster);
            match self.limiter.at(self.now.stamp).request(&queued.waiter.acquire).preview(alternative, urgent)
            {
                // Another request was granted under its request id meanwhile.
                Err(CommandError::RequestIdReused) => can_progress = true,
                Err(rejection) => {
                    assert!(!is_next, "{line:?}: a failing request still waits: {rejection}")
                }
                // The limiter denies the request, so it waits for capacity and not for another request. That
                // is no deadlock.
                Ok(Err(_)) => can_progress = true,
                // The limiter would grant the request, so the queue must have a reason to delay it.
                Ok(Ok(needed_capacity)) => {
                    let waits_for_time = resource_queue.is_checked_soon(&candidate)
                        || candidate.awaited_turn(&needed_capacity).is_some();
                    can_progress |= waits_for_time;
                    let has_reason_to_wait = waits_for_time
                        || resource_queue
                            .find_line_with_request_ahead(&candidate, &needed_capacity)
                            .is_some();
                    assert!(
                        has_reason_to_wait,
                        "{:?} waits without a reason in {line:?}: {resource_queue:?}",
                        queued.waiter
                    );
                }
            }
        }
        assert!(can_progress, "deadlock: {resource_queue:?}");
    }

    /// Rebuilds the flows, because a vendor's refusal can change which requests are similar.
    /// Regrouping frees no capacity, so a request that leaves the queue now reveals a lost wake-up.
    fn assert_regrouping_grants_nothing(&mut self) {
        if self.proposal_in_flight.is_some() {
            return;
        }
        let waiting = self.waiting.len();
        for resource in self.resources.clone() {
            self.queue.regroup(&resource, &self.limiter);
        }
        self.run_queue();
        assert_eq!(self.waiting.len(), waiting, "a request could have been granted earlier");
    }

    /// Asserts that no request waits although the limiter has a cached result for its coalesce key.
    fn assert_no_waiter_has_cached_result(&self, resource: &ResourceName) {
        let acquires = self.queue.waiters.values().map(|queued| &queued.waiter.acquire);
        let without_id =
            acquires.filter(|acquire| acquire.resource == *resource && acquire.request_id.is_none());
        let mut dry_run = DryRun::new(&self.limiter, resource).expect("the resource must exist");
        for acquire in without_id.filter(|acquire| acquire.coalesce_key.is_some()) {
            let own_resource = 0;
            let answer = dry_run.acquire(self.now.stamp, acquire, own_resource);
            assert!(!matches!(answer, Ok(CommandOutcome::Shared(_))), "{acquire:?} has a result");
        }
    }

    /// Grants a request directly if no other request waits and the limits allow it. Otherwise adds it to the
    /// queue.
    fn acquire(&mut self, mut acquire: Acquire, waited_for: Nanos, max_wait: Nanos) {
        if self.model.is_some() {
            acquire.resource = self.resources[0].clone();
            acquire.key = Label::default();
            acquire.request_id = None;
            acquire.alternatives.clear();
            acquire.coalesce_key = None;
            // The model has no turns.
            if self.limiter.view().takes_turns(&acquire) {
                acquire.priority = Priority::Medium;
            }
        }
        self.last_caller += 1;
        let caller = self.last_caller;
        let others_wait = acquire.resources().any(|resource| self.queue.has_waiters(resource));
        if !others_wait
            && !self.limiter.view().takes_turns(&acquire)
            && self.limiter.at(self.now.stamp).denial_or_error(&acquire).is_none()
        {
            let is_coalesced = acquire.coalesce_key.is_some();
            let answer = self.apply(Command::from(acquire));
            return self.record_permit(&answer, is_coalesced);
        }
        let waiter = Waiter {
            acquire: Arc::new(acquire.clone()),
            waited_for,
            max_wait,
            asks_again: false,
            is_in_batch: false,
            caller,
        };
        match self.queue.enter(waiter, &self.limiter, self.now) {
            Ok(id) => {
                self.waiting.insert(caller, WaitingRequest { id, deadline: self.now.monotonic + max_wait });
                if let Some(model) = &mut self.model {
                    model.enter(caller, &acquire, self.now, waited_for);
                }
            }
            Err(full) => assert_eq!(full.waiter.caller, caller),
        }
    }

    /// Advances the clock to `end`, and runs the queue at each of its wake-ups on the way.
    fn run_until(&mut self, end: Nanos) {
        for _ in 0..ROUNDS_MAX {
            let wake = self.queue.next_wake().filter(|wake| *wake <= end);
            self.advance_clock_to(wake.unwrap_or(end));
            self.run_queue();
            if wake.is_none() {
                return;
            }
        }
        panic!("the queue never stops waking up: {:?}", self.queue);
    }

    /// Advances the clock and the limiter to `until` without running the queue.
    fn advance_clock_to(&mut self, until: Nanos) {
        let passed = Nanos(until.0.saturating_sub(self.now.monotonic.0));
        self.now = QueueTime { monotonic: self.now.monotonic + passed, stamp: self.now.stamp.after(passed) };
        self.limiter.apply(self.now.stamp, &[]);
    }

    /// Runs the queue until it has nothing more to do at the current time. Compares each run with the model,
    /// if the model is enabled.
    fn run_queue(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let mut not_granted = BTreeSet::new();
            let expected = self.model.as_mut().map(|model| model.dequeue(&self.limiter, self.now));
            let granted = self.run_queue_once(&mut not_granted);
            if let Some(model) = &mut self.model {
                assert_eq!(
                    Some(&granted),
                    expected.as_ref(),
                    "the queue and the model grant in different orders"
                );
                not_granted.iter().for_each(|caller| model.leave(*caller));
                model.assert_wakes_in_time(&self.limiter, self.now, self.queue.next_wake());
            }
            if self.queue.next_wake().is_none_or(|wake| wake > self.now.monotonic) {
                return;
            }
        }
        panic!("the queue never becomes idle: {:?}", self.queue);
    }

    /// Runs the queue once and applies its grants. Returns the granted requests, and adds the denied or
    /// failed requests to `not_granted`.
    fn run_queue_once(&mut self, not_granted: &mut BTreeSet<CallerId>) -> Vec<CallerId> {
        let SimulatedLeader { limiter, queue, now, proposal_in_flight, .. } = self;
        let may_propose = |resource: &ResourceName| proposal_in_flight.as_ref() != Some(resource);
        let no_copy_with_proposals = |_: &ResourceName| None;
        let dequeued = queue.dequeue(limiter, *now, &may_propose, &no_copy_with_proposals, GRANTS_PER_RUN);
        let mut granted = Vec::new();
        for request in dequeued {
            match request {
                Dequeued::Propose { waiter, alternative, .. } => {
                    assert!(self.waiting.remove(&waiter.caller).is_some(), "granted after it had left");
                    granted.push(waiter.caller);
                    let has_id = waiter.acquire.request_id.is_some();
                    let is_coalesced = waiter.acquire.coalesce_key.is_some();
                    let answer = self.apply(Command::AcquireFrom { acquire: waiter.acquire, alternative });
                    let is_granted = matches!(answer, Ok(CommandOutcome::Granted(_)));
                    let is_shared = is_coalesced && matches!(answer, Ok(CommandOutcome::Shared(_)));
                    // A request with an id may fail, because a different request may have used that id
                    // meanwhile.
                    assert!(is_granted || is_shared || has_id, "proposed but not granted: {answer:?}");
                    self.record_permit(&answer, is_coalesced);
                }
                Dequeued::Refuse { waiter, answer, .. } => {
                    let request = self.waiting.remove(&waiter.caller).expect("answered twice");
                    let has_timed_out = request.deadline <= self.now.monotonic;
                    assert!(has_timed_out || answer.is_err(), "ended early: {answer:?}");
                    not_granted.insert(waiter.caller);
                }
            }
        }
        granted
    }

    /// Advances the clock by `step` twice without a log entry, then applies the grants that the queue has
    /// backdated. In the second step, the grants of the first step are still in flight.
    fn simulate_busy_leader(&mut self, step: Nanos) {
        let mut proposals = Vec::new();
        for _ in 0..2 {
            let since = self.now;
            self.now = since.after(step);
            let copy_with_proposals = |resource: &ResourceName| {
                let mut dry_run = DryRun::new(&self.limiter, resource)?;
                for (stamp, acquire, alternative) in &proposals {
                    let acquire: &Arc<Acquire> = acquire;
                    if acquire.choice(*alternative)?.resource == *resource {
                        let _ = dry_run.acquire(*stamp, acquire, *alternative);
                    }
                }
                Some(dry_run)
            };
            for request in
                self.queue.catch_up(&self.limiter, since, self.now, &copy_with_proposals, GRANTS_PER_RUN)
            {
                match request {
                    Dequeued::Propose { waiter, alternative, at, .. } => {
                        assert!(since.monotonic <= at.monotonic && at.monotonic <= self.now.monotonic);
                        assert!(self.waiting.remove(&waiter.caller).is_some(), "granted after it had left");
                        proposals.push((at.stamp, waiter.acquire, alternative));
                    }
                    Dequeued::Refuse { waiter, answer, .. } => {
                        assert!(
                            self.waiting.remove(&waiter.caller).is_some() && answer.is_err(),
                            "{answer:?}"
                        );
                    }
                }
            }
        }

        // Commit the proposals, each at its backdated time.
        for (stamp, acquire, alternative) in proposals {
            let is_coalesced = acquire.coalesce_key.is_some();
            let has_id = acquire.request_id.is_some();
            let answer = self.apply_at(stamp, Command::AcquireFrom { acquire, alternative });
            let is_served = matches!(answer, Ok(CommandOutcome::Granted(_) | CommandOutcome::Shared(_)));
            assert!(is_served || has_id, "proposed but not granted: {answer:?}");
            self.record_permit(&answer, is_coalesced);
        }
        // Bring the limiter from the time of the last backdated grant up to the present.
        self.advance_clock_to(self.now.monotonic);
    }

    fn apply(&mut self, command: Command) -> CommandResult {
        self.apply_at(self.now.stamp, command)
    }

    fn apply_at(&mut self, stamp: Stamp, command: Command) -> CommandResult {
        let freed = self.limiter.view().freed_by(&command);
        let mut answers = Vec::new();
        let commands = [command];
        self.queue.observe(&commands, &self.limiter, stamp.cluster);
        answers.extend(self.limiter.apply(stamp, &commands).results);
        if let Some(freed) = freed {
            self.queue.on_capacity_freed(&freed, &self.limiter);
        }
        answers.pop().unwrap()
    }

    /// Raises each of the resource's limits by 1.
    fn raise_limits(&mut self, name: &ResourceName) {
        let StoredResource { mut resource, generation, .. } =
            self.limiter.at(self.now.stamp).resource(name).unwrap();
        for limit in &mut resource.limits {
            match &mut limit.kind {
                LimitKind::TokenBucket(bucket) => bucket.capacity += 1,
                LimitKind::Concurrency(concurrency) => concurrency.slots += 1,
                LimitKind::FixedWindow(window) => window.amount += 1,
                LimitKind::LeakyBucket(bucket) => bucket.amount += 1,
                LimitKind::SlidingWindow(window) => window.amount += 1,
            }
        }
        assert!(
            self.apply(Command::from(UpdateResource { resource, generation, changes: String::new() }))
                .is_ok()
        );
        self.queue.on_resource_changed(name);
    }

    fn record_permit(&mut self, answer: &CommandResult, is_coalesced: bool) {
        if let Ok(CommandOutcome::Granted(grant)) = answer {
            self.permits.push(HeldPermit { id: grant.permit, is_coalesced });
        }
    }

    fn take_permit(&mut self, nth_newest: usize) -> Option<HeldPermit> {
        let index = self.permits.len().checked_sub(nth_newest + 1)?;
        Some(self.permits.remove(index))
    }
}
