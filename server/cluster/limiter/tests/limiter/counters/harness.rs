//! Generates random limits and histories of calls. The numbers are small, so that calls often hit limits and
//! window boundaries.
//!
//! The property tests in this directory pass a `LimitConfig` and a list of `Step`s to `CounterHistory::run`,
//! which applies the steps to a real counter and records each granted call.

use proptest::prelude::*;
use tollgate_limiter::counter::{CounterParams, Debit, RateCounter};
use tollgate_limiter::*;

pub const HOUR_NS: u64 = 3600 * NANOS_PER_SECOND;

/// For `fixed_window`: the vendor's clock agrees with ours.
pub const NO_SKEW: u64 = 0;

/// A limit and its dispatch tolerance.
#[derive(Clone, Debug)]
pub struct LimitConfig {
    pub kind: LimitKind,
    pub tolerance: Nanos,
}

impl LimitConfig {
    /// Returns the limit as the parameters that the counter's methods take.
    pub fn params(&self) -> CounterParams<'_> {
        CounterParams { kind: &self.kind, dispatch_tolerance: self.tolerance }
    }
}

pub fn token_buckets() -> impl Strategy<Value = LimitConfig> {
    (1..30u64, 1..30u64, 1..50u64).prop_map(|(capacity, refill_amount, period)| LimitConfig {
        kind: LimitKind::TokenBucket(TokenBucket::new(capacity, refill_amount, Nanos(period))),
        tolerance: Nanos::ZERO,
    })
}

pub fn leaky_buckets() -> impl Strategy<Value = LimitConfig> {
    (1..30u64, 1..100u64).prop_map(|(amount, period)| LimitConfig {
        kind: LimitKind::LeakyBucket(LeakyBucket::new(amount, Nanos(period))),
        tolerance: Nanos::ZERO,
    })
}

/// Generates fixed windows that are aligned to the Unix epoch.
pub fn epoch_windows() -> impl Strategy<Value = LimitConfig> {
    (4..60u64).prop_flat_map(epoch_windows_with_period)
}

pub fn epoch_windows_with_period(period: u64) -> impl Strategy<Value = LimitConfig> {
    // Validation requires tolerance + 2 · skew < period, so that a call touches at most two windows.
    (1..20u64, 0..=period / 4).prop_flat_map(move |(amount, skew)| {
        let tolerances = 0..(period - 2 * skew).min(period.div_ceil(2));
        tolerances.prop_map(move |tolerance| LimitConfig {
            kind: fixed_window(amount, Nanos(period), Anchor::Epoch, skew),
            tolerance: Nanos(tolerance),
        })
    })
}

pub fn midnight_windows() -> impl Strategy<Value = LimitConfig> {
    let zones = vec!["UTC", "America/New_York", "Europe/Berlin", "Asia/Kolkata", "Australia/Lord_Howe"];
    let skew = 0..=6 * HOUR_NS;
    let tolerance = 0..=HOUR_NS;
    (1..20u64, prop::sample::select(zones), skew, tolerance).prop_map(|(amount, zone, skew, tolerance)| {
        let anchor = Anchor::Midnight(TimeZoneName::new(zone).unwrap());
        LimitConfig {
            kind: fixed_window(amount, Nanos(24 * HOUR_NS), anchor, skew),
            tolerance: Nanos(tolerance),
        }
    })
}

pub fn first_request_windows() -> impl Strategy<Value = LimitConfig> {
    (1..20u64, 1..60u64).prop_flat_map(|(amount, period)| {
        (0..=period / 2).prop_map(move |tolerance| LimitConfig {
            kind: fixed_window(amount, Nanos(period), Anchor::FirstRequest, NO_SKEW),
            tolerance: Nanos(tolerance),
        })
    })
}

pub fn sliding_windows() -> impl Strategy<Value = LimitConfig> {
    (1..20u64, 1..60u64, 1..12u32).prop_flat_map(|(amount, period, resolution)| {
        (0..=period / 2).prop_map(move |tolerance| LimitConfig {
            kind: LimitKind::SlidingWindow(SlidingWindow::new(amount, Nanos(period), resolution)),
            tolerance: Nanos(tolerance),
        })
    })
}

pub fn any_rate_limit() -> impl Strategy<Value = LimitConfig> {
    prop_oneof![token_buckets(), leaky_buckets(), epoch_windows(), first_request_windows(), sliding_windows()]
}

/// Creates a fixed window. `skew` is the maximum difference between our clock and the vendor's, in
/// nanoseconds.
pub fn fixed_window(amount: u64, period: Nanos, anchor: Anchor, skew: u64) -> LimitKind {
    LimitKind::FixedWindow(FixedWindow {
        max_clock_skew: Nanos(skew),
        ..FixedWindow::new(amount, period, anchor)
    })
}

/// An action, and the nanoseconds since the previous action.
#[derive(Clone, Debug)]
pub struct Step {
    pub elapsed: u64,
    /// Extra nanoseconds by which only the wall clock advances. It may run ahead of the cluster's monotonic
    /// time.
    pub wall_ahead: u64,
    pub action: Action,
}

#[derive(Clone, Debug)]
pub enum Action {
    /// Requests `amount`. If it does not fit and `waits` is set, waits until it fits.
    Acquire { amount: u64, waits: bool },
    /// Debits `amount`, whether or not it fits.
    ForceDebit { amount: u64 },
    /// One of the calls was not sent.
    Refund { call_index: prop::sample::Index },
    /// One of the calls cost only `amount`.
    DecreaseCost { call_index: prop::sample::Index, amount: u64 },
    /// One of the calls cost `extra` more than was debited.
    IncreaseCost { call_index: prop::sample::Index, extra: u64 },
    /// The vendor has answered one of the calls, which reached it at least `arrived_ago` nanoseconds before
    /// now.
    Complete { call_index: prop::sample::Index, arrived_ago: u64 },
}

pub fn steps(actions: impl Strategy<Value = Action>) -> impl Strategy<Value = Vec<Step>> {
    let elapsed = prop_oneof![3 => Just(0), 4 => 1..8u64, 2 => 8..60u64, 1 => 60..400u64];
    let wall_ahead = prop_oneof![9 => Just(0), 1 => 0..40u64];
    let step = (elapsed, wall_ahead, actions).prop_map(|(elapsed, wall_ahead, action)| Step {
        elapsed,
        wall_ahead,
        action,
    });
    prop::collection::vec(step, 1..60)
}

pub fn acquires() -> impl Strategy<Value = Action> {
    (prop_oneof![3 => Just(1), 1 => 1..12u64], any::<bool>())
        .prop_map(|(amount, waits)| Action::Acquire { amount, waits })
}

pub fn forced_debits() -> impl Strategy<Value = Action> {
    (1..12u64).prop_map(|amount| Action::ForceDebit { amount })
}

pub fn refunds() -> impl Strategy<Value = Action> {
    any::<prop::sample::Index>().prop_map(|call_index| Action::Refund { call_index })
}

pub fn completions() -> impl Strategy<Value = Action> {
    (any::<prop::sample::Index>(), prop_oneof![Just(0), 0..200u64])
        .prop_map(|(call_index, arrived_ago)| Action::Complete { call_index, arrived_ago })
}

pub fn cost_decreases() -> impl Strategy<Value = Action> {
    (any::<prop::sample::Index>(), 0..6u64)
        .prop_map(|(call_index, amount)| Action::DecreaseCost { call_index, amount })
}

pub fn cost_increases() -> impl Strategy<Value = Action> {
    (any::<prop::sample::Index>(), 1..6u64)
        .prop_map(|(call_index, extra)| Action::IncreaseCost { call_index, extra })
}

/// One granted call, as the reference model sees it.
#[derive(Clone, Debug)]
pub struct Call {
    pub granted_at: Stamp,
    /// The call's amount, including corrections.
    pub amount: u64,
    pub sent: bool,
    /// The latest time at which the call can have arrived, if that is known.
    pub arrived_by: Option<ClusterTime>,
    /// The call may have arrived after its tolerance, because it ended while a sliding window still counted
    /// it.
    pub may_be_late: bool,
    pub debit: Debit,
}

/// A counter, and all calls that it has granted.
#[derive(Clone, Debug)]
pub struct CounterHistory {
    pub config: LimitConfig,
    pub counter: RateCounter,
    pub now: Stamp,
    pub calls: Vec<Call>,
}

impl CounterHistory {
    pub fn new(config: LimitConfig) -> CounterHistory {
        let now = Stamp { cluster: ClusterTime(1_000), wall: WallTime(1_700_000) };
        let counter = RateCounter::fresh(config.params(), now);
        CounterHistory { config, counter, now, calls: Vec::new() }
    }

    pub fn run(config: LimitConfig, steps: &[Step]) -> CounterHistory {
        let mut history = CounterHistory::new(config);
        for step in steps.iter() {
            history.apply_step(step);
        }
        history
    }

    /// Advances the clocks, and performs the step's action.
    pub fn apply_step(&mut self, step: &Step) {
        self.advance(Nanos(step.elapsed));
        self.now.wall.0 += i64::try_from(step.wall_ahead).unwrap();
        match &step.action {
            Action::Acquire { amount, waits } => self.acquire(*amount, *waits),
            Action::ForceDebit { amount } => self.debit(*amount),
            Action::Refund { call_index } => self.refund(call_index),
            Action::DecreaseCost { call_index, amount } => self.decrease_cost(call_index, *amount),
            Action::IncreaseCost { call_index, extra } => self.increase_cost(call_index, *extra),
            Action::Complete { call_index, arrived_ago } => self.complete(call_index, Nanos(*arrived_ago)),
        }
    }

    pub fn advance(&mut self, elapsed: Nanos) {
        self.now = self.now.after(elapsed);
    }

    /// Debits `amount` whether or not it fits, and records the call.
    pub fn debit(&mut self, amount: u64) {
        let debit = self.counter.debit(self.config.params(), amount, self.now);
        self.calls.push(Call {
            granted_at: self.now,
            amount,
            sent: true,
            arrived_by: None,
            may_be_late: false,
            debit,
        });
    }

    fn acquire(&mut self, amount: u64, waits: bool) {
        let Some(earliest) = self.counter.earliest(self.config.params(), amount, self.now) else { return };
        if earliest == self.now || waits {
            self.now = earliest;
            self.debit(amount);
        }
    }

    /// Refunds a call. In a window that opens with the first request, does so only while the vendor's window
    /// may still be open.
    fn refund(&mut self, call_index: &prop::sample::Index) {
        let Some(index) = self.pick_open_call(call_index) else { return };
        if let LimitKind::FixedWindow(window) = &self.config.kind {
            let surely_closed_at =
                self.calls[index].granted_at.cluster + window.period + self.config.tolerance;
            if window.anchor == Anchor::FirstRequest && self.now.cluster >= surely_closed_at {
                return;
            }
        }
        let call = &mut self.calls[index];
        self.counter.refund(self.config.params(), &mut call.debit, self.now);
        call.sent = false;
        call.amount = 0;
    }

    fn decrease_cost(&mut self, call_index: &prop::sample::Index, amount: u64) {
        let Some(index) = self.pick_open_call(call_index) else { return };
        let call = &mut self.calls[index];
        if amount < call.amount {
            self.counter.correct(self.config.params(), &mut call.debit, amount, self.now);
            call.amount = amount;
        }
    }

    fn increase_cost(&mut self, call_index: &prop::sample::Index, extra: u64) {
        let Some(index) = self.pick_open_call(call_index) else { return };
        let call = &mut self.calls[index];
        call.amount += extra;
        self.counter.correct(self.config.params(), &mut call.debit, call.amount, self.now);
    }

    /// Ends a call that reached the vendor the duration `arrived_ago` before now.
    fn complete(&mut self, call_index: &prop::sample::Index, arrived_ago: Nanos) {
        let Some(index) = self.pick_open_call(call_index) else { return };
        let call = &mut self.calls[index];
        let arrived_by = call.granted_at.cluster.max(self.now.cluster - arrived_ago);
        self.counter.note_end(self.config.params(), &call.debit, arrived_by, self.now);
        call.arrived_by = Some(arrived_by);
        call.may_be_late = matches!(&self.config.kind, LimitKind::SlidingWindow(window)
            if self.now.cluster <= call.granted_at.cluster + window.period + self.config.tolerance);
    }

    /// Returns the index of the call that `call_index` selects, unless there are no calls, or it was refunded
    /// or completed.
    fn pick_open_call(&self, call_index: &prop::sample::Index) -> Option<usize> {
        if self.calls.is_empty() {
            return None;
        }
        let index = call_index.index(self.calls.len());
        let call = &self.calls[index];
        (call.sent && call.arrived_by.is_none()).then_some(index)
    }

    pub fn available(&self) -> i64 {
        self.counter.available(self.config.params(), self.now)
    }

    /// Returns the first time at or after `from` at which `amount` fits into the limit, or `None` if it never
    /// fits.
    pub fn earliest(&self, amount: u64, from: Stamp) -> Option<Stamp> {
        self.counter.earliest(self.config.params(), amount, from)
    }
}
