//! A discrete-event simulation of workers that call one vendor through a [`Gateway`]. Times are seconds.

use std::collections::BTreeMap;

use tollgate_limiter::Priority;

use crate::vendor::{Limit, Request, Response, Vendor};

/// A call times out if it is still waiting for a try this long after it started.
pub const CALL_WAIT_MAX: f64 = 60.0;
/// The maximum number of tries (attempts) of a call.
pub const TRIES_MAX: u32 = 6;
pub const FIRST_BACKOFF: f64 = 0.5;

/// How long a worker waits after a failed call before it starts the next call.
const DELAY_AFTER_FAILURE: f64 = 1.0;

/// The input of one simulation.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The limits that the user has configured in Tollgate. The vendor may enforce different limits.
    pub configured_limits: Vec<Limit>,
    pub vendor: Vendor,
    pub jobs: Vec<Job>,
    /// The minimum network delay in each direction between a worker and the vendor.
    pub network_delay_min: f64,
    /// The maximum random delay that is added to `network_delay_min`.
    pub jitter: f64,
    pub duration: f64,
    pub seed: u64,
}

/// From `start`, the workers make each request once.
#[derive(Clone)]
pub struct Job {
    pub start: f64,
    pub workers: usize,
    pub requests: Vec<Request>,
    pub priority: Priority,
}

/// `workers` workers together make `calls` calls to one endpoint, beginning at the time `start`.
pub struct Load {
    pub endpoint: usize,
    pub calls: u64,
    pub workers: usize,
    pub start: f64,
}

/// A call and its tries so far.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub worker: usize,
    pub request: Request,
    pub started_at: f64,
    pub tries: u32,
    pub priority: Priority,
}

/// How a call's wait at the gateway ends.
#[derive(Clone, Copy, PartialEq)]
pub enum WaitResult {
    MaySend,
    TimedOut,
}

/// Decides when calls are sent and retried.
pub trait Gateway {
    /// Queues the call for its next try.
    fn enqueue(&mut self, call: Call, now: f64);
    /// Removes and returns the calls whose wait ends now.
    fn take_ready(&mut self, now: f64) -> Vec<(Call, WaitResult)>;
    /// When `take_ready` may next return a call.
    fn next_wake(&self) -> Option<f64>;
    /// Ends a try, and returns the pause before the next one if the call is retried.
    fn finish_try(&mut self, call: Call, response: Response, now: f64) -> Option<f64>;
}

/// The results of a run.
#[derive(Default)]
pub struct RunResults {
    /// The calls that have ended, for each job.
    pub finished_calls_by_job: Vec<Vec<FinishedCall>>,
    /// The vendor's responses, each with its time.
    pub responses: Vec<(f64, Response)>,
}

/// The final result of a call, after all its tries.
#[derive(Clone, Copy, Debug)]
pub struct FinishedCall {
    pub request: Request,
    pub started_at: f64,
    pub finished_at: f64,
    pub succeeded: bool,
}

/// The steps of a call, in order.
enum Event {
    StartCall { worker: usize },
    RequestPermit(Call),
    ReachVendor(Call),
    ReceiveResponse(Call, Response),
}

struct Simulation<'a> {
    scenario: &'a Scenario,
    /// The pending events, by their time in nanoseconds and then in the order in which they were scheduled.
    events: BTreeMap<(u64, u64), Event>,
    /// How many events have been scheduled so far.
    scheduled: u64,
    job_by_worker: Vec<usize>,
    /// How many requests of each job have begun.
    calls_started_by_job: Vec<usize>,
    random: fastrand::Rng,
    results: RunResults,
}

impl std::fmt::Debug for Job {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} calls by {} from {:.0} s", self.requests.len(), self.workers, self.start)
    }
}

impl Job {
    /// Builds the requests for `load`. Different seeds give different records.
    pub fn new(load: Load, seed: u64) -> Job {
        let Load { endpoint, calls, workers, start } = load;
        // Pack the parameters into the first record id, so that different jobs use different records.
        let first = (seed << 32) + ((start as u64) << 20) + ((endpoint as u64) << 16);
        let requests = (first..first + calls).map(|record| Request { endpoint, record }).collect();
        Job { start, workers, requests, priority: Priority::Medium }
    }
}

impl Scenario {
    /// A scenario with one configured limit and a nearby vendor.
    pub fn new(
        configured_limit: Limit,
        vendor: Vendor,
        jobs: Vec<Job>,
        duration: f64,
        seed: u64,
    ) -> Scenario {
        Scenario {
            configured_limits: vec![configured_limit],
            vendor,
            jobs,
            network_delay_min: 0.002,
            jitter: 0.003,
            duration,
            seed,
        }
    }

    /// Simulates the scenario for `duration` seconds, and returns the results.
    pub fn run(&self, gateway: &mut dyn Gateway) -> RunResults {
        let mut vendor = self.vendor.start(self.seed);
        let mut simulation = Simulation::new(self);
        let mut now = 0.0;
        while now < self.duration {
            while let Some(event) = simulation.next_event(now) {
                match event {
                    Event::StartCall { worker } => simulation.start_next_call(worker, now),
                    Event::RequestPermit(call) => gateway.enqueue(call, now),
                    Event::ReachVendor(call) => {
                        let response = vendor.respond(call.request, now);
                        simulation.results.responses.push((now, response));
                        let returns_at = now + response.latency + simulation.network_delay();
                        simulation.schedule(returns_at, Event::ReceiveResponse(call, response));
                    }
                    Event::ReceiveResponse(call, response) => match gateway.finish_try(call, response, now) {
                        Some(pause) if now + pause < call.started_at + CALL_WAIT_MAX => {
                            simulation.schedule(now + pause, Event::RequestPermit(call))
                        }
                        _ => simulation.finish_call(call, response.status == 200, now),
                    },
                }
            }
            for (call, wait_result) in gateway.take_ready(now) {
                if wait_result == WaitResult::MaySend {
                    let arrives_at = now + simulation.network_delay();
                    simulation
                        .schedule(arrives_at, Event::ReachVendor(Call { tries: call.tries + 1, ..call }));
                } else {
                    let succeeded = false;
                    simulation.finish_call(call, succeeded, now);
                }
            }

            // Jump to the next event or wake-up. Add a microsecond, so that time advances despite rounding
            // errors.
            let next_event = simulation.events.keys().next().map(|(nanos, _)| *nanos as f64 / 1e9);
            let next = next_event.into_iter().chain(gateway.next_wake()).fold(f64::INFINITY, f64::min);
            now = next.max(now) + 1e-6;
        }
        simulation.results
    }
}

impl<'a> Simulation<'a> {
    fn new(scenario: &'a Scenario) -> Simulation<'a> {
        let mut simulation = Simulation {
            scenario,
            events: BTreeMap::new(),
            scheduled: 0,
            job_by_worker: Vec::new(),
            calls_started_by_job: vec![0; scenario.jobs.len()],
            // Invert the seed, so that the network's random numbers differ from the vendor's.
            random: fastrand::Rng::with_seed(!scenario.seed),
            results: RunResults {
                finished_calls_by_job: vec![Vec::new(); scenario.jobs.len()],
                responses: Vec::new(),
            },
        };
        for (number, job) in scenario.jobs.iter().enumerate() {
            for _ in 0..job.workers {
                simulation.schedule(job.start, Event::StartCall { worker: simulation.job_by_worker.len() });
                simulation.job_by_worker.push(number);
            }
        }
        simulation
    }

    fn next_event(&mut self, now: f64) -> Option<Event> {
        let first = self.events.first_entry()?;
        let (due_ns, _) = *first.key();
        if due_ns as f64 / 1e9 <= now { Some(first.remove()) } else { None }
    }

    /// Lets the worker begin the next request of its job, if any is left.
    fn start_next_call(&mut self, worker: usize, now: f64) {
        let job = self.job_by_worker[worker];
        let Some(request) = self.scenario.jobs[job].requests.get(self.calls_started_by_job[job]) else {
            return;
        };
        self.calls_started_by_job[job] += 1;
        self.schedule(
            now,
            Event::RequestPermit(Call {
                worker,
                request: *request,
                started_at: now,
                tries: 0,
                priority: self.scenario.jobs[job].priority,
            }),
        );
    }

    /// Records the call's result, and schedules the worker's next call.
    fn finish_call(&mut self, call: Call, succeeded: bool, now: f64) {
        let finished =
            FinishedCall { request: call.request, started_at: call.started_at, finished_at: now, succeeded };
        self.results.finished_calls_by_job[self.job_by_worker[call.worker]].push(finished);
        self.schedule(
            if succeeded { now } else { now + DELAY_AFTER_FAILURE },
            Event::StartCall { worker: call.worker },
        );
    }

    fn network_delay(&mut self) -> f64 {
        self.scenario.network_delay_min + self.scenario.jitter * self.random.f64()
    }

    fn schedule(&mut self, at: f64, event: Event) {
        self.scheduled += 1;
        self.events.insert(((at * 1e9) as u64, self.scheduled), event);
    }
}

impl RunResults {
    /// The calls that the vendor has served since that time.
    pub fn successes_since(&self, since: f64) -> f64 {
        self.responses.iter().filter(|(at, response)| *at >= since && response.status == 200).count() as f64
    }

    /// The calls that the vendor's limits have refused since that time.
    pub fn refusals_since(&self, since: f64) -> f64 {
        self.responses.iter().filter(|(at, response)| *at >= since && response.is_over_limit).count() as f64
    }
}
