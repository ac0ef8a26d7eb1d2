//! The baseline with which the tests compare Tollgate: one shared limiter at the configured limits, and
//! exponential backoff for each call. It never adapts its rate to refusals. Times are seconds.

use std::collections::VecDeque;

use crate::{
    simulation::{CALL_WAIT_MAX, Call, FIRST_BACKOFF, Gateway, Scenario, TRIES_MAX, WaitResult},
    vendor::{Limit, Response},
};

/// The window is this much longer than configured, so that jitter causes no refusals.
const MARGIN: f64 = 0.05;

pub struct Baseline {
    /// The amount and the period of the rate limit.
    rate: Option<(usize, f64)>,
    /// Starts at `u32::MAX` if there is no concurrency limit.
    free_slots: u32,
    sent_at: VecDeque<f64>,
    waiting: VecDeque<Call>,
    random: fastrand::Rng,
}

impl Baseline {
    pub fn new(scenario: &Scenario) -> Baseline {
        let random = fastrand::Rng::with_seed(scenario.seed);
        let mut baseline = Baseline {
            rate: None,
            free_slots: u32::MAX,
            sent_at: VecDeque::new(),
            waiting: VecDeque::new(),
            random,
        };
        for limit in &scenario.configured_limits {
            match *limit {
                Limit::Slots(slots) => baseline.free_slots = slots,
                Limit::SlidingWindow { amount, period }
                | Limit::FixedWindow { amount, period, .. }
                | Limit::SlidingCounter { amount, period, .. }
                | Limit::TokenBucket { amount, period, .. } => {
                    baseline.rate = Some((amount as usize, period));
                }
            }
        }
        baseline
    }

    /// The earliest time at which the limits allow another call. It is infinite while all concurrency slots
    /// are taken.
    fn next_allowed_at(&self) -> f64 {
        match self.rate {
            _ if self.free_slots == 0 => f64::INFINITY,
            Some((amount, period)) if self.sent_at.len() >= amount => {
                // There is room once the oldest of the last `amount` calls has left the window.
                self.sent_at[self.sent_at.len() - amount] + period + MARGIN
            }
            _ => 0.0,
        }
    }
}

impl Gateway for Baseline {
    fn enqueue(&mut self, call: Call, _now: f64) {
        self.waiting.push_back(call);
    }

    /// Removes the calls that stop waiting now, because the limits have room or because they have timed out.
    fn take_ready(&mut self, now: f64) -> Vec<(Call, WaitResult)> {
        let mut ready = Vec::new();
        for call in std::mem::take(&mut self.waiting) {
            if now >= call.started_at + CALL_WAIT_MAX {
                ready.push((call, WaitResult::TimedOut));
            } else if now >= self.next_allowed_at() {
                self.free_slots -= 1;
                self.sent_at.push_back(now);
                ready.push((call, WaitResult::MaySend));
            } else {
                self.waiting.push_back(call);
            }
        }
        ready
    }

    fn next_wake(&self) -> Option<f64> {
        self.waiting
            .iter()
            .map(|call| self.next_allowed_at().min(call.started_at + CALL_WAIT_MAX))
            .reduce(f64::min)
    }

    /// Frees the try's slot. Returns the backoff before the retry, or `None` if the call has succeeded or has
    /// no tries left.
    fn finish_try(&mut self, call: Call, response: Response, _now: f64) -> Option<f64> {
        self.free_slots += 1;
        if response.status == 200 || call.tries == TRIES_MAX {
            return None;
        }
        let jitter = 0.5 + self.random.f64();
        let backoff = FIRST_BACKOFF * f64::from(1 << (call.tries - 1)) * jitter;
        Some(backoff.max(response.retry_after.unwrap_or(0.0)))
    }
}
