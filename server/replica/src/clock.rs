//! The only file that reads a clock. What it reads is passed on as an argument.

#![allow(clippy::disallowed_methods)]

use std::{
    sync::OnceLock,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use tollgate_limiter::{Nanos, WallTime};

/// The readings of this node's clocks at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReading {
    /// Monotonic time since this process first read the clock: no jump of the wall clock changes it.
    pub monotonic: Nanos,
    /// The wall clock, as it is; it may jump.
    pub wall: WallTime,
}

/// Reads both clocks.
pub fn read() -> ClockReading {
    ClockReading { monotonic: monotonic(), wall: wall() }
}

/// Monotonic time since this process first read the clock.
pub fn monotonic() -> Nanos {
    static START: OnceLock<Instant> = OnceLock::new();
    Nanos(u64::try_from(START.get_or_init(Instant::now).elapsed().as_nanos()).unwrap_or(u64::MAX))
}

/// The wall clock; before 1970 it reads 0.
pub fn wall() -> WallTime {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(i64::try_from(since_epoch.as_nanos()).unwrap_or(i64::MAX))
}

/// Sleeps until [`monotonic`] reaches this moment; not at all if it has already.
pub async fn sleep_until(moment: Nanos) {
    tokio::time::sleep(Duration::from_nanos(moment.saturating_sub(monotonic()).0)).await;
}

/// The moment by which a reply is due. Follows tokio's clock, so that tests can pause it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(tokio::time::Instant);

/// The furthest deadline that makes sense; also keeps the sum within what an instant can hold.
const DEADLINE_MAX: Duration = Duration::from_secs(24 * 3600);

impl Deadline {
    /// The present moment.
    pub fn now() -> Deadline {
        Deadline(tokio::time::Instant::now())
    }

    /// The deadline after this timeout, of at most a day.
    pub fn after(timeout: Duration) -> Deadline {
        Deadline::now().plus(timeout)
    }

    /// The deadline so much later, by at most a day.
    #[must_use]
    pub fn plus(self, timeout: Duration) -> Deadline {
        Deadline(self.0 + timeout.min(DEADLINE_MAX))
    }

    /// The time from an earlier moment to this one.
    pub fn since(self, earlier: Deadline) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }

    /// What is left; zero once it has passed.
    pub fn left(self) -> Duration {
        self.0.saturating_duration_since(tokio::time::Instant::now())
    }

    /// Waits until it passes.
    pub fn passing(self) -> tokio::time::Sleep {
        tokio::time::sleep_until(self.0)
    }

    /// The future's output, or `None` if the deadline passes first; the future is dropped then.
    pub async fn bound<F: Future>(self, future: F) -> Option<F::Output> {
        tokio::time::timeout_at(self.0, future).await.ok()
    }
}
