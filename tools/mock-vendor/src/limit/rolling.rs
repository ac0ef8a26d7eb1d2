//! A rolling-window limit.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use super::{Amount, Capacity};

/// At most an amount in any interval of a length, both ends included. Exact: it remembers every call of the
/// last period.
#[derive(Clone, Debug)]
pub struct RollingWindow {
    pub amount: Amount,
    period: Duration,
    /// The time and the cost of each call, oldest first.
    spent: VecDeque<(Instant, u64)>,
    used: u64,
}

impl RollingWindow {
    pub fn new(amount: u64, period: Duration) -> RollingWindow {
        RollingWindow { amount: Amount::documented(amount), period, spent: VecDeque::new(), used: 0 }
    }

    pub fn has_room(&mut self, now: Instant, cost: u64) -> bool {
        self.used(now) + cost <= self.amount.enforced()
    }

    pub fn spend(&mut self, now: Instant, cost: u64) {
        self.spent.push_back((now, cost));
        self.used += cost;
    }

    /// Drops the calls that have left the window, and returns the total cost of the remaining calls.
    pub fn used(&mut self, now: Instant) -> u64 {
        while let Some(&(at, cost)) = self.spent.front()
            && at + self.period < now
        {
            self.spent.pop_front();
            self.used -= cost;
        }
        self.used
    }

    /// The remaining amount that headers report.
    pub fn remaining(&mut self, now: Instant) -> u64 {
        self.amount.advertised().saturating_sub(self.used(now))
    }

    /// The maximum throughput.
    pub fn capacity(&self) -> Capacity {
        Capacity::Cost { amount: self.amount.enforced(), window: self.period }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit::Tightening;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_call_exactly_one_period_old_still_counts_against_a_rolling_window() {
        let start = Instant::now();
        let mut window = RollingWindow::new(3, SECOND);
        for at in [0, 400, 900] {
            let now = start + Duration::from_millis(at);
            assert!(window.has_room(now, 1));
            window.spend(now, 1);
        }
        assert!(!window.has_room(start + SECOND, 1), "the first call is exactly a window old");
        let later = start + SECOND + Duration::from_nanos(1);
        assert!(window.has_room(later, 1) && !window.has_room(later, 2));
    }

    #[test]
    fn a_lowered_limit_is_enforced_even_if_the_vendor_does_not_report_it() {
        let now = Instant::now();
        for (reported, remaining) in [(false, 100), (true, 60)] {
            let mut window = RollingWindow::new(100, SECOND);
            window.amount.tighten(Tightening { percent: 60, reported });
            assert!(window.has_room(now, 60) && !window.has_room(now, 61));
            assert_eq!(window.remaining(now), remaining);
        }
    }
}
