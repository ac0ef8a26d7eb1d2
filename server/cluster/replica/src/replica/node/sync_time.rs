//! Times the fsyncs of this node's log.
//!
//! The log writer syncs all waiting writes together, so an fsync begins when a write is waiting and the
//! previous fsync has ended. Times are in ticks, so that a pause of the whole process does not count.

use tollgate_limiter::Nanos;

use crate::replica::ELECTION_TICKS;

/// Slowness lasts once the disk has spent this long on slow fsyncs, without a fast one in between.
const LASTS_AFTER: Nanos = Nanos::from_secs(10);

/// An idle node forgets its last fsync after this time, because its disk may have been repaired.
const FORGOTTEN_AFTER: Nanos = Nanos::from_secs(300);

/// A longer gap between two checks means that the process was frozen.
const GAP_MAX: Nanos = Nanos::from_secs(2);

/// The recent speed of a node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncTime {
    /// How long the last fsync took, or the running one has taken if that is longer. An election timeout has
    /// ten ticks.
    pub ticks: u64,
    /// Whether every fsync has for some time taken longer than the election timeout.
    pub stays_slow: bool,
}

impl SyncTime {
    /// Whether the fsync takes longer than the election timeout.
    pub(super) fn is_slow(self) -> bool {
        self.ticks > ELECTION_TICKS as u64
    }
}

/// Measures a [`SyncTime`].
#[derive(Default)]
pub struct SyncTimer {
    running_since_tick: Option<u64>,
    last_ticks: Option<u64>,
    slow_for: Nanos,
    /// The number of slow fsyncs that have ended since the last fast one.
    slow_count: u64,
    idle_for: Nanos,
    checked_at: Nanos,
}

impl SyncTimer {
    /// Records that a write waits for the disk.
    pub fn begin(&mut self, tick: u64) {
        self.running_since_tick.get_or_insert(tick);
        self.idle_for = Nanos::ZERO;
    }

    /// Records that the running fsync has ended.
    pub fn end(&mut self, tick: u64) {
        self.last_ticks = self.running_since_tick.take().map(|began| tick - began).or(self.last_ticks);
        if self.time(tick).is_some_and(SyncTime::is_slow) {
            self.slow_count += 1;
        } else {
            self.slow_for = Nanos::ZERO;
            self.slow_count = 0;
        }
    }

    /// Leaves the running write out of the measurement.
    pub fn skip(&mut self) {
        self.running_since_tick = None;
    }

    /// Call this on every tick.
    pub fn check(&mut self, tick: u64, now: Nanos) {
        let elapsed = now.saturating_sub(self.checked_at).min(GAP_MAX);
        self.checked_at = now;
        if self.running_since_tick.is_none() {
            self.idle_for = self.idle_for + elapsed;
            if self.idle_for >= FORGOTTEN_AFTER {
                *self = SyncTimer { checked_at: now, ..SyncTimer::default() };
            }
        } else if self.time(tick).is_some_and(SyncTime::is_slow) {
            self.slow_for = self.slow_for + elapsed;
        }
    }

    /// Whether the node has written within the last seconds.
    pub fn is_busy(&self) -> bool {
        self.idle_for < LASTS_AFTER
    }

    /// `None` if the node has not written for minutes.
    pub fn time(&self, tick: u64) -> Option<SyncTime> {
        let running = self.running_since_tick.map(|began| tick - began);
        // One long fsync that has ended may have been a hiccup, and an idle node has no later one to show
        // that.
        let is_hiccup = self.slow_count == 1 && running.is_none();
        let stays_slow = self.slow_for >= LASTS_AFTER && !is_hiccup;
        Some(SyncTime { ticks: running.max(self.last_ticks)?, stays_slow })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A timer whose ticks take 100 ms, so that the election timeout is a second.
    #[derive(Default)]
    struct Disk {
        timer: SyncTimer,
        tick: u64,
    }

    impl Disk {
        fn wait(&mut self, ticks: u64) {
            for _ in 0..ticks {
                self.tick += 1;
                self.timer.check(self.tick, Nanos::from_millis(100 * self.tick));
            }
        }

        /// Runs fsyncs one after the other, and returns whether the disk then counts as lastingly slow.
        fn stays_slow_after(&mut self, count: usize, ticks_each: u64) -> bool {
            for _ in 0..count {
                self.timer.begin(self.tick);
                self.wait(ticks_each);
                self.timer.end(self.tick);
            }
            self.timer.time(self.tick).is_some_and(|time| time.stays_slow)
        }
    }

    #[test]
    fn only_an_unbroken_run_of_fsyncs_above_the_election_timeout_counts() {
        let mut disk = Disk::default();
        assert!(!disk.stays_slow_after(100, 9));
        assert!(!disk.stays_slow_after(2, 40));
        assert!(disk.stays_slow_after(1, 40));
        assert!(!disk.stays_slow_after(1, 0));
        assert!(!disk.stays_slow_after(2, 40));
    }

    #[test]
    fn one_long_fsync_counts_only_while_it_runs() {
        let mut disk = Disk::default();
        disk.timer.begin(disk.tick);
        disk.wait(200);
        assert!(disk.timer.time(disk.tick).unwrap().stays_slow);
        disk.timer.end(disk.tick);
        assert!(!disk.timer.time(disk.tick).unwrap().stays_slow);
        assert!(disk.stays_slow_after(1, 200));
    }

    #[test]
    fn idle_time_is_not_slowness_and_in_the_end_clears_it() {
        let mut disk = Disk::default();
        disk.stays_slow_after(1, 40);
        disk.wait(600);
        assert!(!disk.stays_slow_after(1, 40));
        assert!(disk.stays_slow_after(1, 40));
        disk.wait(3_000);
        assert_eq!(disk.timer.time(disk.tick), None);
    }
}
