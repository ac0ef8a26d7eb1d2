//! Sends calls through Tollgate: the real limiter, queue and controller, behind a model of the proxy's
//! retries.
//!
//! `simulation.rs` drives it through the `Gateway` trait. Times are seconds. A *restriction* is a pause or a
//! reduced limit that the controller decides after failures.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use tollgate_control::Controller;
use tollgate_limiter::*;
use tollgate_queue::{Dequeued, QueueTime, Waiter, WaitingQueue};

use crate::{
    simulation::{CALL_WAIT_MAX, Call, Gateway, Scenario, TRIES_MAX, WaitResult},
    vendor::{self, Response},
};

/// How long a restriction takes to go through the log.
const LOG_DELAY: f64 = 0.003;

/// The proxy's first backoff, to which it adds up to 50% of jitter.
const BACKOFF_BASE: f64 = 0.4;

/// The proxy's backoff after refusals stops growing at this try.
const REFUSAL_BACKOFF_TRIES: u32 = 4;

/// The leader of a cluster and a proxy, in one object.
pub struct Tollgate {
    limiter: Limiter,
    queue: WaitingQueue<Call>,
    controller: Controller,
    /// The restrictions on their way through the log, each with the time at which it is applied.
    proposed_restrictions: VecDeque<(f64, Restrict)>,
    /// The calls that the proxy has rejected at once, because their wait would be too long.
    rejected: Vec<Call>,
    tries_by_worker: BTreeMap<usize, RetryState>,
    /// For each endpoint, when the last call that has succeeded was sent.
    last_success_sent_at: BTreeMap<usize, f64>,
    random: fastrand::Rng,
    reports_successes: bool,
    /// The method of all calls. A call other than a GET is lost after a 500.
    pub method: &'static str,
    /// Another node becomes the leader at this time, with a controller that has seen nothing.
    pub leader_changes_at: Option<f64>,
    /// The number of restrictions that have been written.
    pub restrictions_written: u32,
}

/// The tries of one call so far.
#[derive(Default)]
struct RetryState {
    permit: Option<PermitId>,
    sent_at: f64,
    /// The tries that got 429.
    refused: u32,
    /// The tries that got a server error.
    failed: u32,
    first_refused_at: Option<f64>,
    /// The try is a read that has waited at an open circuit.
    is_probe: bool,
}

fn nanos(seconds: f64) -> Nanos {
    Nanos((seconds * 1e9) as u64)
}

fn queue_time(now: f64) -> QueueTime {
    QueueTime::default().after(nanos(now))
}

fn resource_name() -> ResourceName {
    ResourceName::new("acme").expect("a name")
}

/// The resource that `tollgate up` would define for the configured limits.
fn resource(configured_limits: &[vendor::Limit]) -> Resource {
    let mut resource = Resource::new(resource_name(), Vec::new());
    resource.circuit_breaker = Some(Box::default());
    resource.dispatch_tolerance = Nanos::from_millis(200);
    for (number, limit) in configured_limits.iter().enumerate() {
        let kind = match *limit {
            vendor::Limit::FixedWindow { amount, period, .. } => {
                LimitKind::FixedWindow(FixedWindow::new(amount.into(), nanos(period), Anchor::FirstRequest))
            }
            vendor::Limit::SlidingWindow { amount, period }
            | vendor::Limit::SlidingCounter { amount, period, .. } => {
                let sub_buckets = 100;
                LimitKind::SlidingWindow(SlidingWindow::new(amount.into(), nanos(period), sub_buckets))
            }
            vendor::Limit::TokenBucket { amount, period, burst } => {
                LimitKind::TokenBucket(TokenBucket::new(burst.into(), amount.into(), nanos(period)))
            }
            vendor::Limit::Slots(slots) => LimitKind::Concurrency(Concurrency {
                lease_max: Nanos::from_secs(600),
                grace: Nanos::from_secs(5),
                ..Concurrency::new(slots, Nanos::from_secs(60))
            }),
        };
        resource.limits.push(Limit::new(LimitName::new(&format!("limit-{number}")).expect("a name"), kind));
    }
    resource
}

impl Tollgate {
    pub fn new(scenario: &Scenario) -> Tollgate {
        Tollgate::with_rules(scenario, LogVersion::LATEST)
    }

    pub fn with_rules(scenario: &Scenario, rules: LogVersion) -> Tollgate {
        Tollgate::with_resource(scenario, resource(&scenario.configured_limits), rules)
    }

    /// Callers release their permits only after failures, or to free a slot. A circuit breaker needs
    /// successes, so there is none.
    pub fn reporting_only_failures(scenario: &Scenario) -> Tollgate {
        let resource = Resource { circuit_breaker: None, ..resource(&scenario.configured_limits) };
        let has_slots =
            scenario.configured_limits.iter().any(|limit| matches!(limit, vendor::Limit::Slots(_)));
        Tollgate {
            reports_successes: has_slots,
            ..Tollgate::with_resource(scenario, resource, LogVersion::LATEST)
        }
    }

    fn with_resource(scenario: &Scenario, resource: Resource, rules: LogVersion) -> Tollgate {
        let mut tollgate = Tollgate {
            limiter: Limiter::new(rules),
            queue: WaitingQueue::default(),
            controller: Controller::default(),
            proposed_restrictions: VecDeque::new(),
            rejected: Vec::new(),
            tries_by_worker: BTreeMap::new(),
            last_success_sent_at: BTreeMap::new(),
            random: fastrand::Rng::with_seed(scenario.seed),
            reports_successes: true,
            method: "GET",
            leader_changes_at: None,
            restrictions_written: 0,
        };
        tollgate.apply(resource.into(), 0.0).expect("the definition is valid");
        tollgate
    }

    /// Applies a command as the leader would: updates the limiter and the queue, and proposes the
    /// controller's new restrictions.
    fn apply(&mut self, command: Command, now: f64) -> CommandResult {
        if self.leader_changes_at.take_if(|time| *time <= now).is_some() {
            self.controller = Controller::default();
        }
        let freed = self.limiter.view().freed_by(&command);
        let commands = [command];
        self.queue.observe(&commands, &self.limiter, queue_time(now).stamp.cluster);
        let mut events = self.limiter.apply(queue_time(now).stamp, &commands);
        self.queue.set_now(queue_time(now));
        if let Some(freed) = freed {
            self.queue.on_capacity_freed(&freed, &self.limiter);
        }
        for restrict in self.controller.observe(&events, &self.limiter) {
            self.proposed_restrictions.push_back((now + LOG_DELAY, restrict));
            self.restrictions_written += 1;
        }
        events.results.remove(0)
    }

    /// Releases the permit as the proxy would, and returns whether the retry budget allows another try.
    fn release(&mut self, call: Call, response: Response, now: f64) -> Retries {
        let tries = &self.tries_by_worker[&call.worker];
        let permit = tries.permit.expect("the try had a permit");
        let outcome = match response.status {
            200 => CallOutcome::Ok,
            429 => CallOutcome::Throttled,
            _ => CallOutcome::ServerError,
        };
        // The node adds up to 10% of jitter to the vendor's `Retry-After`.
        let wait = response.retry_after.map(|wait| nanos(wait * (1.0 + 0.1 * self.random.f64())));
        // Only a server error is reported with its status. Zero stands for no status.
        let status = if outcome == CallOutcome::ServerError { response.status } else { 0 };
        let release = Release {
            answer: Some(Box::new(VendorAnswer {
                wait,
                status,
                caller_waits: wait.is_some(),
                ..VendorAnswer::default()
            })),
            call_id: (outcome != CallOutcome::Ok).then_some(CallId(call.request.record)),
            // The call has reached the vendor within its total time on the network, plus a margin.
            arrived_within: Some(nanos((now - tries.sent_at - response.latency).max(0.0) + 0.01)),
            ..Release::with_outcome(permit, outcome)
        };
        match self.apply(Command::Release(release), now) {
            Ok(CommandOutcome::Released(_, retries)) => retries,
            other => panic!("the release failed: {other:?}"),
        }
    }
}

impl Gateway for Tollgate {
    /// Queues the call for a permit, or rejects it at once if the limiter predicts a wait beyond the call's
    /// deadline.
    fn enqueue(&mut self, call: Call, now: f64) {
        if call.tries == 0 {
            self.tries_by_worker.insert(call.worker, RetryState::default());
        }
        let endpoint = Label::new(&format!("{} /{}/*", self.method, call.request.endpoint)).expect("a label");
        // Only retries carry a call id.
        let call_id = (call.tries > 0).then_some(CallId(call.request.record));
        let acquire = Acquire { endpoint, call_id, priority: call.priority, ..Acquire::new(resource_name()) };
        let max_wait = nanos(call.started_at + CALL_WAIT_MAX - now);
        let refusal = self.limiter.at(queue_time(now).stamp).denial_or_error(&acquire);
        self.tries_by_worker.entry(call.worker).or_default().is_probe = self.method == "GET"
            && self.limiter.log_version() >= LogVersion::READS_PROBE_SOON
            && matches!(&refusal, Some(Ok(CommandOutcome::Denied(denial))) if matches!(denial.reason, DenialReason::CircuitOpen { .. }));
        // A call that waits for a concurrency slot is never rejected, because a slot may be freed at any
        // time.
        if let Some(Ok(CommandOutcome::Denied(denial))) = refusal
            && denial.exhausted.iter().all(|limit| !limit.waits_for_slot)
            && denial.retry_after.is_none_or(|wait| wait > max_wait + Nanos::from_millis(500))
        {
            return self.rejected.push(call);
        }
        let waiter = Waiter {
            acquire: Arc::new(acquire),
            waited_for: nanos(now - call.started_at),
            max_wait,
            asks_again: false,
            is_in_batch: false,
            caller: call,
        };
        self.queue.enter(waiter, &self.limiter, queue_time(now)).expect("the queue has room");
    }

    /// Applies the restrictions that are due. Returns the calls that leave the queue, each with whether it
    /// got a permit.
    fn take_ready(&mut self, now: f64) -> Vec<(Call, WaitResult)> {
        while self.proposed_restrictions.front().is_some_and(|(time, _)| *time <= now) {
            let (_, restrict) = self.proposed_restrictions.pop_front().expect("a restriction is due");
            self.apply(restrict.into(), now).expect("the restriction is current");
            self.queue.on_resource_changed(&resource_name());
        }
        let mut ready: Vec<_> = self.rejected.drain(..).map(|call| (call, WaitResult::TimedOut)).collect();
        // Grants are applied at once here, so no resource ever has a proposal in flight.
        let may_propose = |_: &ResourceName| true;
        let state_ahead = |_: &ResourceName| None;
        for request in
            self.queue.dequeue(&self.limiter, queue_time(now), &may_propose, &state_ahead, usize::MAX)
        {
            match request {
                Dequeued::Propose { waiter, .. } => {
                    let result = self.apply(Command::Acquire(waiter.acquire), now);
                    let Ok(CommandOutcome::Granted(grant)) = result else { panic!("no grant: {result:?}") };
                    let tries =
                        self.tries_by_worker.get_mut(&waiter.caller.worker).expect("the call was enqueued");
                    tries.permit = Some(grant.permit);
                    tries.sent_at = now;
                    ready.push((waiter.caller, WaitResult::MaySend));
                }
                Dequeued::Refuse { waiter, .. } => ready.push((waiter.caller, WaitResult::TimedOut)),
            }
        }
        ready
    }

    fn next_wake(&self) -> Option<f64> {
        let queue_wake = self.queue.next_wake().map(|wake| wake.0 as f64 / 1e9);
        queue_wake
            .into_iter()
            .chain(self.proposed_restrictions.front().map(|(time, _)| *time))
            .reduce(f64::min)
    }

    /// Reports a try's response. Returns the backoff before the retry, or `None` if the call is over.
    fn finish_try(&mut self, call: Call, response: Response, now: f64) -> Option<f64> {
        let last_success_sent_at = self.last_success_sent_at.entry(call.request.endpoint).or_default();
        if response.status == 200 {
            *last_success_sent_at = last_success_sent_at.max(self.tries_by_worker[&call.worker].sent_at);
            if self.reports_successes {
                self.release(call, response, now);
            }
            return None;
        }
        let last_success_sent_at = *last_success_sent_at;
        let retries = self.release(call, response, now);
        let tries = self.tries_by_worker.get_mut(&call.worker).expect("the call was enqueued");
        let backoff_step = if response.status == 429 {
            tries.refused += 1;
            // Limit the tries of a refused call only if the endpoint has served a later call, which suggests
            // that this call is at fault.
            let is_call_at_fault = last_success_sent_at > *tries.first_refused_at.get_or_insert(now);
            if is_call_at_fault && call.tries >= TRIES_MAX {
                return None;
            }
            tries.refused.min(REFUSAL_BACKOFF_TRIES)
        } else {
            tries.failed += u32::from(!tries.is_probe);
            let may_be_performed = self.method != "GET" && response.status == 500;
            if may_be_performed || tries.failed >= TRIES_MAX || retries == Retries::Denied {
                return None;
            }
            tries.failed.max(1)
        };
        let backoff = BACKOFF_BASE * f64::from(1 << (backoff_step - 1)) * (1.0 + 0.5 * self.random.f64());
        let refused_for = match tries.first_refused_at {
            Some(first) if response.status == 429 => now - first,
            _ => 0.0,
        };
        let last_try_in = call.started_at + CALL_WAIT_MAX - now - 1.0;
        let backoff = backoff.max((refused_for / 4.0).min(30.0).min(last_try_in));
        Some(backoff.max(response.retry_after.unwrap_or(0.0)))
    }
}
