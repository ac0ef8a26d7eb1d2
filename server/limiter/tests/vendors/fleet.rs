//! Workers that call one vendor in a loop, through a limiter, in simulated time. Times are milliseconds.

use std::collections::{BTreeMap, VecDeque};

use tollgate_limiter::*;

use crate::vendor::{self, Algorithm, Answer, Counter, Vendor};

/// How long a worker pauses before it retries a refused call.
const RETRY_PAUSE: u64 = 600;

const STALL: u64 = 20;

#[derive(Clone, Debug)]
pub struct Fleet {
    pub documented: vendor::Limit,
    pub vendor: Vendor,
    pub workers: u64,
    /// The workers are spread over this many endpoints. 0: they name none.
    pub endpoints: u64,
    /// The least time from the worker to the vendor, and back.
    pub one_way: u64,
    /// The most that is added to each way.
    pub jitter: u64,
    /// The ways in a hundred that take up to `STALL` longer.
    pub stalls: u64,
    pub lasts: u64,
    pub rules: LogVersion,
    pub seed: u64,
}

/// The vendor's answers, each with its time.
pub struct Ledger(Vec<(u64, Answer)>);

struct Call {
    worker: u64,
    id: u64,
}

enum Event {
    Asks(Call),
    Arrives(Call, PermitId),
    /// With the wait that a refusal would name.
    Returns(Call, PermitId, Answer, Option<u64>),
}

struct Run<'a> {
    fleet: &'a Fleet,
    limiter: Limiter,
    random: fastrand::Rng,
    /// By time, and then in the order of planning.
    events: BTreeMap<(u64, u64), Event>,
    planned: u64,
    waiting: VecDeque<Call>,
    counter: Counter,
    ledger: Ledger,
}

impl Fleet {
    /// Twenty workers that are 80 ms away from a vendor that enforces what it documents.
    pub fn of(documented: vendor::Limit) -> Fleet {
        let (vendor, rules) = (Vendor::enforcing(documented), LogVersion::LATEST);
        Fleet {
            documented,
            vendor,
            workers: 20,
            endpoints: 1,
            one_way: 30,
            jitter: 15,
            stalls: 0,
            lasts: 120_000,
            rules,
            seed: 1,
        }
    }

    pub fn run(&self) -> Ledger {
        let mut run = Run {
            fleet: self,
            limiter: Limiter::new(self.rules),
            random: fastrand::Rng::with_seed(self.seed),
            events: BTreeMap::new(),
            planned: 0,
            waiting: (0..self.workers).map(|worker| Call { worker, id: u64::MAX - worker }).collect(),
            counter: Counter::default(),
            ledger: Ledger(Vec::new()),
        };
        run.apply(self.resource().into(), 0);
        let mut now = 0;
        while now < self.lasts {
            while let Some(due) = run.events.first_entry().filter(|event| event.key().0 <= now) {
                let event = due.remove();
                run.handle(event, now);
            }
            let next_turn = run.grant_turns(now);
            let next_event = run.events.keys().next().map(|(at, _)| *at);
            now = next_turn.into_iter().chain(next_event).min().expect("workers never stop");
        }
        run.ledger
    }

    fn resource(&self) -> Resource {
        let vendor::Limit { algorithm, amount, period } = self.documented;
        let period = Nanos::from_millis(period);
        let kind = match algorithm {
            Algorithm::Sliding | Algorithm::Even => {
                LimitKind::SlidingWindow(SlidingWindow { amount, period, resolution: 100 })
            }
            Algorithm::Fixed => {
                let max_clock_skew = Nanos::ZERO;
                LimitKind::FixedWindow(FixedWindow { amount, period, anchor: Anchor::Epoch, max_clock_skew })
            }
            Algorithm::Bucket => LimitKind::TokenBucket(TokenBucket {
                capacity: 2 * amount,
                refill_amount: amount,
                refill_period: period,
            }),
        };
        let limit = Limit::new(LimitName::new("rate").expect("a name"), kind);
        let (circuit_breaker, dispatch_tolerance) = (Some(Box::default()), Nanos::from_millis(100));
        Resource { circuit_breaker, dispatch_tolerance, ..Resource::new(name(), vec![limit]) }
    }
}

impl Run<'_> {
    fn handle(&mut self, event: Event, now: u64) {
        match event {
            Event::Asks(call) => self.waiting.push_back(call),
            Event::Arrives(call, permit) => {
                let answer = self.fleet.vendor.answer(&mut self.counter, &mut self.random, now);
                self.ledger.0.push((now, answer));
                let works = if answer == Answer::Served { self.random.u64(30..90) } else { 0 };
                let returns_at = now + works + self.way();
                let wait = self.fleet.vendor.wait(&self.counter, now);
                self.plan(returns_at, Event::Returns(call, permit, answer, wait));
            }
            Event::Returns(call, permit, answer, wait) => {
                let (outcome, wait) = match answer {
                    Answer::Served => (CallOutcome::Ok, None),
                    Answer::OverLimit | Answer::Spurious => (CallOutcome::Throttled, wait),
                    Answer::Down => (CallOutcome::ServerError, None),
                };
                let answer =
                    Some(Box::new(VendorAnswer { wait: wait.map(Nanos::from_millis), ..Default::default() }));
                let call_id = Some(CallId(call.id));
                self.apply(
                    Command::Release(Release { answer, call_id, ..Release::with(permit, outcome) }),
                    now,
                );
                match outcome {
                    CallOutcome::Throttled => self.plan(now + RETRY_PAUSE, Event::Asks(call)),
                    _ => self.plan(now, Event::Asks(Call { id: self.planned, ..call })),
                }
            }
        }
    }

    /// Grants what the limiter allows, in order for each endpoint. Returns when to try again.
    fn grant_turns(&mut self, now: u64) -> Option<u64> {
        let mut denied = BTreeMap::new();
        for call in std::mem::take(&mut self.waiting) {
            let endpoint = call.worker.checked_rem(self.fleet.endpoints);
            if denied.contains_key(&endpoint) {
                self.waiting.push_back(call);
                continue;
            }
            let label = endpoint.map(|number| Label::new(&format!("POST /{number}")).expect("a label"));
            match self
                .apply(Acquire { endpoint: label.unwrap_or_default(), ..Acquire::new(name()) }.into(), now)
            {
                CommandOutcome::Granted(grant) => {
                    let arrives_at = now + self.way();
                    self.plan(arrives_at, Event::Arrives(call, grant.permit));
                }
                CommandOutcome::Denied(Denial { retry_after: Some(wait), .. }) => {
                    denied.insert(endpoint, now + wait.0.div_ceil(1_000_000).max(1));
                    self.waiting.push_back(call);
                }
                other => panic!("{other:?}"),
            }
        }
        denied.into_values().min()
    }

    fn way(&mut self) -> u64 {
        let stalls = self.fleet.stalls > 0 && self.random.u64(..100) < self.fleet.stalls;
        self.fleet.one_way + self.random.u64(..=self.fleet.jitter + if stalls { STALL } else { 0 })
    }

    fn plan(&mut self, at: u64, event: Event) {
        self.planned += 1;
        self.events.insert((at, self.planned), event);
    }

    fn apply(&mut self, command: Command, now: u64) -> CommandOutcome {
        let mut results = Vec::new();
        self.limiter.apply(Stamp::default().after(Nanos::from_millis(now)), &[command], &mut results);
        results.remove(0).expect("the command is valid")
    }
}

impl Ledger {
    pub fn count(&self, answer: Answer) -> f64 {
        self.count_since(0, answer)
    }

    pub fn count_since(&self, since: u64, answer: Answer) -> f64 {
        self.0.iter().filter(|(at, given)| *at >= since && *given == answer).count() as f64
    }
}

fn name() -> ResourceName {
    ResourceName::new("acme").expect("a name")
}
