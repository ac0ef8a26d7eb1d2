//! The only file that reads a clock. All other code receives the time as an argument.
//!
//! The standard monotonic clock, and with it tokio's, stops while the machine sleeps. That suits timeouts and
//! measurements of work. But a vendor's time goes on, so whatever expires uses [`boot`] or [`BootInstant`].

#![allow(clippy::disallowed_methods)]

use std::{
    ops::{Add, Sub},
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use tollgate_model::{NANOS_PER_SECOND, Nanos, WallTime};

/// The readings of this node's clocks at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReading {
    /// Monotonic time since this process first read the clock. Jumps of the wall clock do not affect it.
    pub monotonic: Nanos,
    /// Like `monotonic`, but including the time for which the machine has slept. Cluster time follows this
    /// clock.
    pub boot: Nanos,
    /// The system's wall clock, which may jump.
    pub wall: WallTime,
}

/// Reads all clocks.
pub fn read() -> ClockReading {
    ClockReading { monotonic: monotonic(), boot: boot(), wall: wall() }
}

/// Monotonic time since this process first read the clock.
pub fn monotonic() -> Nanos {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    Nanos(u64::try_from(START.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

/// Like [`monotonic`], but including the time for which the machine has slept. The two clocks start at
/// different moments, so never compare their readings.
pub fn boot() -> Nanos {
    static START: LazyLock<boot_time::Instant> = LazyLock::new(boot_time::Instant::now);
    Nanos(u64::try_from(START.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

/// Reads the wall clock. Returns 0 if the clock is set to before 1970.
pub fn wall() -> WallTime {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(i64::try_from(since_epoch.as_nanos()).unwrap_or(i64::MAX))
}

/// The wall clock in whole seconds since 1970.
pub fn unix_seconds() -> u64 {
    wall().0.unsigned_abs() / NANOS_PER_SECOND
}

/// Sleeps until [`monotonic`] reaches `moment`. Returns immediately if `moment` has passed.
pub async fn sleep_until(moment: Nanos) {
    tokio::time::sleep(Duration::from_nanos(moment.saturating_sub(monotonic()).0)).await;
}

/// An instant on a clock that keeps running while the machine sleeps. It is tokio's clock plus the time
/// slept, so tests can pause it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootInstant(tokio::time::Instant);

impl BootInstant {
    /// Reads the clock.
    pub fn now() -> BootInstant {
        BootInstant(tokio::time::Instant::now() + time_slept())
    }

    /// The time since this instant, or zero if it is in the future.
    pub fn elapsed(self) -> Duration {
        BootInstant::now() - self
    }
}

impl Add<Duration> for BootInstant {
    type Output = BootInstant;

    fn add(self, span: Duration) -> BootInstant {
        BootInstant(self.0 + span)
    }
}

impl Sub for BootInstant {
    type Output = Duration;

    fn sub(self, earlier: BootInstant) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

/// How long the machine has slept since the first call, in whole milliseconds. The result never decreases.
fn time_slept() -> Duration {
    static START: LazyLock<(Instant, boot_time::Instant)> =
        LazyLock::new(|| (Instant::now(), boot_time::Instant::now()));
    static SLEPT_MS: AtomicU64 = AtomicU64::new(0);

    // The readings of the standard clock enclose those of the boot clock. So a delay between two readings can
    // only make the difference too small, and the largest difference so far is the best.
    let (awake_start, boot_start) = *START;
    let total = boot_start.elapsed();
    let awake = awake_start.elapsed();
    let slept_ms = u64::try_from(total.saturating_sub(awake).as_millis()).unwrap_or(u64::MAX);
    if slept_ms > SLEPT_MS.load(Relaxed) {
        SLEPT_MS.fetch_max(slept_ms, Relaxed);
    }
    Duration::from_millis(SLEPT_MS.load(Relaxed))
}

/// The moment by which a reply is due. Follows tokio's clock, so that tests can pause it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(tokio::time::Instant);

/// The maximum timeout. Capping timeouts also prevents an `Instant` from overflowing.
const DEADLINE_MAX: Duration = Duration::from_secs(24 * 3600);

impl Deadline {
    /// Returns a deadline at the current time.
    pub fn now() -> Deadline {
        Deadline(tokio::time::Instant::now())
    }

    /// Returns the deadline that is `timeout` from now. The timeout is capped at one day.
    pub fn after(timeout: Duration) -> Deadline {
        Deadline::now().plus(timeout)
    }

    /// Returns this deadline extended by `timeout`, which is capped at one day.
    #[must_use]
    pub fn plus(self, timeout: Duration) -> Deadline {
        Deadline(self.0 + timeout.min(DEADLINE_MAX))
    }

    /// Returns the time from `earlier` to this deadline.
    pub fn since(self, earlier: Deadline) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }

    /// Returns the time until the deadline, or zero if it has passed.
    pub fn left(self) -> Duration {
        self.0.saturating_duration_since(tokio::time::Instant::now())
    }

    /// Returns a future that completes when the deadline passes.
    pub fn passing(self) -> tokio::time::Sleep {
        tokio::time::sleep_until(self.0)
    }

    /// Runs `future` and returns its output. If the deadline passes first, drops the future and returns
    /// `None`.
    pub async fn bound<F: Future>(self, future: F) -> Option<F::Output> {
        tokio::time::timeout_at(self.0, future).await.ok()
    }
}
