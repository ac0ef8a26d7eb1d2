//! Simulated clocks. Monotonic clocks drift within the bound that the guarantees assume. One machine's wall
//! clock may jump by hours.

use tollgate_limiter::{Nanos, WallTime};
use tollgate_runtime::clock::ClockReading;

/// The maximum drift of a monotonic clock, in parts per million. This is the most that NTP corrects.
pub const DRIFT_PPM_MAX: u64 = 500;

/// The correct wall time at the start of a run: a Sunday in June 2025, 15:06:40 UTC.
const BEGINNING_NS: i64 = 1_750_000_000_000_000_000;

/// The clocks of one machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    // The monotonic clock showed `base_reading` at the real time `base_real_time`, and has drifted by
    // `drift_ppm` since.
    base_real_time: Nanos,
    base_reading: Nanos,
    drift_ppm: i64,
    wall_offset_ns: i64,
}

impl Clock {
    /// Resets the monotonic clock to zero for a new process. The drift and the wall clock do not change.
    pub fn restart(&mut self, now: Nanos) {
        self.base_real_time = now;
        self.base_reading = Nanos::ZERO;
    }

    /// Makes the monotonic clock run faster than real time by `drift_ppm`, or slower if that is negative.
    pub fn set_drift_ppm(&mut self, now: Nanos, drift_ppm: i64) {
        self.base_reading = self.monotonic(now);
        self.base_real_time = now;
        self.drift_ppm = drift_ppm;
    }

    /// Sets the wall clock's offset from the correct time.
    pub fn set_wall_offset_ms(&mut self, offset_ms: i64) {
        self.wall_offset_ns = offset_ms * 1_000_000;
    }

    /// Reads both clocks at the real time `now`.
    pub fn read(&self, now: Nanos) -> ClockReading {
        let true_ns = BEGINNING_NS.saturating_add_unsigned(now.0);
        let monotonic = self.monotonic(now);
        // The machine has slept once, so that a replica which confuses the two clocks gets a wrong time.
        let boot = monotonic + Nanos::from_secs(3_600);
        ClockReading { monotonic, boot, wall: WallTime(true_ns + self.wall_offset_ns) }
    }

    fn monotonic(&self, now: Nanos) -> Nanos {
        let elapsed = now.0.saturating_sub(self.base_real_time.0);
        // A run lasts only minutes, so this product cannot overflow.
        let error = (elapsed as i64) * self.drift_ppm / 1_000_000;
        Nanos(self.base_reading.0 + elapsed.saturating_add_signed(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_clock_stays_ahead_after_it_stops_drifting() {
        let mut clock = Clock::default();
        clock.restart(Nanos::from_secs(10));
        clock.set_drift_ppm(Nanos::from_secs(10), 500);
        // In 10 s, a drift of 500 ppm adds 5 ms.
        assert_eq!(clock.read(Nanos::from_secs(20)).monotonic, Nanos::from_millis(10_005));

        clock.set_drift_ppm(Nanos::from_secs(20), 0);
        assert_eq!(clock.read(Nanos::from_secs(21)).monotonic, Nanos::from_millis(11_005));
    }

    #[test]
    fn a_jump_of_the_wall_clock_leaves_monotonic_time_alone() {
        let mut clock = Clock::default();
        let before = clock.read(Nanos::from_secs(1));
        clock.set_wall_offset_ms(-3_600_000);
        let after = clock.read(Nanos::from_secs(1));
        assert_eq!(after.monotonic, before.monotonic);
        assert_eq!(before.wall.0 - after.wall.0, 3_600_000_000_000);
    }
}
