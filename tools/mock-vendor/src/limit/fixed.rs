//! A fixed-window limit.

use std::time::Duration;

use tokio::time::Instant;

use super::{Amount, Capacity};

/// At most an amount in each window.
#[derive(Clone, Debug)]
pub struct FixedWindow {
    pub amount: Amount,
    period: Duration,
    /// When the current window ends. `None` while no window is open, so that the next call opens one.
    ends: Option<Instant>,
    used: u64,
    opening: Opening,
}

/// When the next window opens.
#[derive(Clone, Copy, Debug)]
enum Opening {
    AtFirstCall,
    AtEndOfPrevious,
}

impl FixedWindow {
    /// A window opens with the first call after the last one has ended.
    pub fn opened_by_first_call(amount: u64, period: Duration) -> FixedWindow {
        let amount = Amount::documented(amount);
        FixedWindow { amount, period, ends: None, used: 0, opening: Opening::AtFirstCall }
    }

    /// Windows without gaps, one of which ends at this moment.
    pub fn ending_at(end: Instant, amount: u64, period: Duration) -> FixedWindow {
        FixedWindow {
            ends: Some(end),
            opening: Opening::AtEndOfPrevious,
            ..FixedWindow::opened_by_first_call(amount, period)
        }
    }

    pub fn has_room(&mut self, now: Instant, cost: u64) -> bool {
        self.advance_to(now);
        self.used + cost <= self.amount.enforced()
    }

    pub fn spend(&mut self, now: Instant, cost: u64) {
        self.advance_to(now);
        self.used += cost;
        self.ends.get_or_insert(now + self.period);
    }

    /// Resets the count if the current window has ended.
    fn advance_to(&mut self, now: Instant) {
        let Some(end) = self.ends else { return };
        if now < end {
            return;
        }
        self.used = 0;
        self.ends = match self.opening {
            Opening::AtFirstCall => None,
            Opening::AtEndOfPrevious => {
                let skipped_windows = now.duration_since(end).as_nanos() / self.period.as_nanos();
                Some(end + self.period * (skipped_windows as u32 + 1))
            }
        };
    }

    /// The remaining amount that headers report.
    pub fn remaining(&mut self, now: Instant) -> u64 {
        self.advance_to(now);
        self.amount.advertised().saturating_sub(self.used)
    }

    /// The time until the window resets.
    pub fn ends_in(&self, now: Instant) -> Duration {
        self.ends.map_or(Duration::ZERO, |end| end.saturating_duration_since(now))
    }

    /// The maximum throughput.
    pub fn capacity(&self) -> Capacity {
        Capacity::Cost { amount: self.amount.enforced(), window: self.period }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn fill(window: &mut FixedWindow, now: Instant) -> u64 {
        let mut filled = 0;
        while window.has_room(now, 1) {
            window.spend(now, 1);
            filled += 1;
        }
        filled
    }

    #[test]
    fn the_first_call_opens_the_window() {
        let start = Instant::now() + MINUTE * 5;
        let mut window = FixedWindow::opened_by_first_call(2, MINUTE);
        window.spend(start, 2);
        assert_eq!(window.ends_in(start), MINUTE);
        let just_before = start + MINUTE - Duration::from_nanos(1);
        assert!(!window.has_room(just_before, 1));
        assert!(window.has_room(start + MINUTE, 2));
        // Nobody called at the end of the window: the next one begins with the next call.
        window.spend(start + MINUTE * 7 / 2, 1);
        assert_eq!(window.ends_in(start + MINUTE * 4), MINUTE / 2);
    }

    #[test]
    fn clock_aligned_windows_reset_on_schedule_even_after_an_idle_period() {
        let start = Instant::now();
        let mut window = FixedWindow::ending_at(start + MINUTE / 2, 2, MINUTE);
        assert_eq!(fill(&mut window, start), 2);
        assert_eq!(fill(&mut window, start + MINUTE / 2), 2);
        // In the fourth window.
        let later = start + MINUTE * 3 - Duration::from_secs(10);
        assert_eq!(fill(&mut window, later), 2);
        assert_eq!(window.ends_in(later), Duration::from_secs(40));
    }
}
