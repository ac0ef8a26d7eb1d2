//! The state of a running vendor, which decides and records each call.

use std::{
    ops::{Range, RangeInclusive},
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use crate::{
    account::{Account, Refusal},
    call::CallRequest,
    in_flight::InFlightCalls,
    ledger::{Call, Ledger, Verdict},
    limit::{Capacity, Tightening},
    profile::Profile,
};

/// The kinds of outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// Every call is answered with 503 at once.
    Failing,
    /// No call is answered before the outage is over; then with 504.
    Hanging,
    /// New connections are refused and open connections are closed. Accepted calls keep running. The ledger
    /// does not record refused connections.
    Refusing,
}

/// The state that all connections share.
pub struct Vendor {
    began: Instant,
    state: Mutex<State>,
    /// Until when connections are refused.
    refuses_until: watch::Sender<Instant>,
}

struct State {
    /// Enforces the vendor's limits, and supplies each call's cost and response headers.
    account: Box<dyn Account>,
    in_flight: InFlightCalls,
    ledger: Ledger,
    /// The current outage, and when it ends.
    outage: Option<(Outage, Instant)>,
    latency: RangeInclusive<Duration>,
    random: fastrand::Rng,
}

/// The vendor's decision on a call.
pub enum Admission {
    /// The call runs until the given time.
    Accepted { ledger_index: usize, until: Instant },
    /// The call is refused immediately.
    Refused { refusal: Refusal, headers: Vec<(&'static str, String)> },
    /// The call fails at the given time, because of an outage.
    Down { until: Instant, outage: Outage },
}

impl Vendor {
    pub fn new(profile: Profile) -> Vendor {
        let began = Instant::now();
        let state = State {
            account: profile.open_account(began),
            in_flight: InFlightCalls::default(),
            ledger: Ledger::default(),
            outage: None,
            latency: profile.latency,
            random: fastrand::Rng::with_seed(profile.seed),
        };
        Vendor { began, state: Mutex::new(state), refuses_until: watch::Sender::new(began) }
    }

    /// The time since the vendor's start, by which the ledger counts.
    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Makes the vendor enforce lower limits than it documents.
    pub fn tighten(&self, tightening: Tightening) {
        self.state.lock().account.tighten(tightening);
    }

    pub fn fail_for(&self, outage: Outage, span: Duration) {
        let mut state = self.state.lock();
        let now = Instant::now();
        let start = now - self.began;
        state.ledger.outages.push(start..start + span);
        state.outage = Some((outage, now + span));
        // An outage of another kind replaces a refusing outage, so connections are accepted from now on.
        self.refuses_until.send_replace(if outage == Outage::Refusing { now + span } else { now });
    }

    /// Waits until connections are refused.
    pub async fn wait_until_refusing(&self) {
        let mut until = self.refuses_until.subscribe();
        // This cannot fail, because `self` owns the sender.
        let _ = until.wait_for(|until| *until > Instant::now()).await;
    }

    /// Waits until connections are taken again.
    pub async fn wait_until_accepting(&self) {
        let mut until = self.refuses_until.subscribe();
        loop {
            let end = *until.borrow_and_update();
            tokio::select! {
                () = sleep_until(end) => return,
                _ = until.changed() => {}
            }
        }
    }

    pub fn ledger(&self) -> Ledger {
        self.state.lock().ledger.clone()
    }

    /// The fraction of the account's capacity that calls used in `span`. `None` if no whole window of a rate
    /// limit fits.
    pub fn share_used(&self, span: &Range<Duration>) -> Option<f64> {
        let state = self.state.lock();
        match state.account.capacity() {
            Capacity::Cost { amount, window } => {
                let span = state.ledger.whole_windows(window, span)?;
                let capacity = amount as f64 * (span.end - span.start).div_duration_f64(window);
                Some(state.ledger.cost_in(&span) as f64 / capacity)
            }
            Capacity::Calls(capacity) => {
                let seconds = (span.end - span.start).as_secs_f64();
                Some(state.ledger.call_seconds_in(span) / (capacity as f64 * seconds))
            }
        }
    }

    /// Decides and records an arriving call.
    pub fn admit(&self, request: &CallRequest) -> Admission {
        let mut state = self.state.lock();
        // Read within the lock, so that calls are in order.
        let now = Instant::now();
        state.admit(request, now, now - self.began)
    }

    /// Completes an accepted call, and returns the headers for its response.
    pub fn finish(&self, ledger_index: usize, request: &CallRequest) -> Vec<(&'static str, String)> {
        let mut state = self.state.lock();
        let now = Instant::now();
        state.in_flight.end(ledger_index);
        state.ledger.calls[ledger_index].ended = Some(now - self.began);
        state.account.headers(request, now)
    }
}

impl State {
    /// `now` and `at` are the same moment. `at` counts from the vendor's start, as the ledger does.
    fn admit(&mut self, request: &CallRequest, now: Instant, at: Duration) -> Admission {
        self.outage = self.outage.filter(|(_, until)| now < *until);
        if let Some((outage, until)) = self.outage {
            self.record(request, at, Verdict::Down);
            let until = if outage == Outage::Failing { now } else { until };
            return Admission::Down { until, outage };
        }
        if let Err(refusal) = self.account.admit(request, &self.in_flight, now) {
            self.record(request, at, Verdict::Refused(refusal.limit));
            let headers = self.account.headers(request, now);
            return Admission::Refused { refusal, headers };
        }
        let ledger_index = self.record(request, at, Verdict::Accepted);
        self.in_flight.begin(ledger_index, now);
        self.ledger.highest_concurrency = self.ledger.highest_concurrency.max(self.in_flight.count());
        Admission::Accepted { ledger_index, until: now + self.sample_latency(request) }
    }

    /// Adds the call to the ledger, and returns its index there.
    fn record(&mut self, request: &CallRequest, at: Duration, answer: Verdict) -> usize {
        let ended = (answer != Verdict::Accepted).then_some(at);
        let arrival_deadline = request.before;
        let late = arrival_deadline.and_then(|deadline| wall_clock().duration_since(deadline).ok());
        let call = Call {
            at,
            ended,
            label: request.label.clone(),
            late: late.unwrap_or_default(),
            cost: self.account.cost(request),
            answer,
        };
        self.ledger.calls.push(call);
        self.ledger.calls.len() - 1
    }

    /// How long the call runs: the time that the request asks for, or else a random time within the vendor's
    /// latency.
    fn sample_latency(&mut self, request: &CallRequest) -> Duration {
        request.takes.unwrap_or_else(|| {
            let spread = *self.latency.end() - *self.latency.start();
            *self.latency.start() + spread.mul_f64(self.random.f64())
        })
    }
}

/// The wall clock, which callers in other processes share.
#[expect(clippy::disallowed_methods, reason = "the vendor is no part of Tollgate, nor is its time")]
fn wall_clock() -> SystemTime {
    SystemTime::now()
}
