//! Instants and deadlines that include the time during which the machine is suspended.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// How often a wait checks the clock. Polling is needed because timers stop while the machine is suspended.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// An instant on two clocks: tokio's, which stops while the machine is suspended and which tests can pause,
/// and the boot clock, which keeps running. Leases keep expiring during a suspend, so the larger of the two
/// elapsed times is used.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SleepAwareInstant {
    tokio_clock: Instant,
    boot_clock: boot_time::Instant,
    /// How much later this instant is than the two stored clock readings. `later` increases it.
    later_by: Duration,
}

/// A deadline, such as the end of a lease, that includes time spent suspended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expiry {
    since: SleepAwareInstant,
    span: Duration,
}

impl SleepAwareInstant {
    pub(crate) fn now() -> SleepAwareInstant {
        let tokio_clock = Instant::now();
        let boot_clock = boot_time::Instant::now();
        SleepAwareInstant { tokio_clock, boot_clock, later_by: Duration::ZERO }
    }

    /// The instant `span` ago, or now if the clocks cannot represent that instant.
    pub(crate) fn ago(span: Duration) -> SleepAwareInstant {
        let now = SleepAwareInstant::now();
        let Some(tokio_clock) = now.tokio_clock.checked_sub(span) else { return now };
        let Some(boot_clock) = now.boot_clock.checked_sub(span) else { return now };
        SleepAwareInstant { tokio_clock, boot_clock, ..now }
    }

    pub(crate) fn elapsed(self) -> Duration {
        let on_boot_clock = boot_time::Instant::now().saturating_duration_since(self.boot_clock);
        self.tokio_clock.elapsed().max(on_boot_clock).saturating_sub(self.later_by)
    }

    /// The elapsed time without suspends. A wait counts only this time, so that a suspend does not end it.
    pub(crate) fn elapsed_awake(self) -> Duration {
        self.instant().elapsed()
    }

    /// This instant plus the duration `by`, but no later than the current time.
    pub(crate) fn later(self, by: Duration) -> SleepAwareInstant {
        SleepAwareInstant { later_by: self.later_by + by.min(self.elapsed()), ..self }
    }

    /// This instant, moved forward by the time for which the machine has been suspended since.
    pub(crate) fn without_sleep(self) -> SleepAwareInstant {
        SleepAwareInstant::ago(self.elapsed_awake())
    }

    /// Converts to a tokio instant, for use with timers.
    pub(crate) fn instant(self) -> Instant {
        self.tokio_clock + self.later_by
    }

    /// The deadline that is `span` after this instant.
    pub(crate) fn expiry_after(self, span: Duration) -> Expiry {
        Expiry { since: self, span }
    }
}

impl Expiry {
    pub(crate) fn left(self) -> Duration {
        self.span.saturating_sub(self.since.elapsed())
    }

    pub(crate) fn is_over(self) -> bool {
        self.left().is_zero()
    }

    /// The earlier of the two deadlines.
    pub(crate) fn earlier_of(self, other: Expiry) -> Expiry {
        if self.left() <= other.left() { self } else { other }
    }

    /// Waits until the deadline has passed.
    pub(crate) async fn reached(self) {
        while !self.is_over() {
            sleep(self.left().min(POLL_INTERVAL)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn elapsed_time_includes_the_time_that_the_machine_was_suspended() {
        let hour = Duration::from_secs(3_600);
        let now = SleepAwareInstant::now();
        assert!(now.elapsed() < hour);

        // Simulate a suspend of one hour: the boot clock has advanced, but tokio's clock has not.
        let Some(boot_clock) = now.boot_clock.checked_sub(hour) else { return };
        let slept = SleepAwareInstant { boot_clock, ..now };
        assert!(slept.elapsed() >= hour);
        assert!(slept.without_sleep().elapsed() < hour);
        assert!(slept.expiry_after(hour).is_over() && !now.expiry_after(hour).is_over());

        slept.expiry_after(hour).reached().await;
        // Advance only tokio's clock, as tests with paused time do.
        tokio::time::advance(hour).await;
        assert!(now.elapsed() >= hour && now.expiry_after(hour).is_over());
    }

    #[tokio::test(start_paused = true)]
    async fn advancing_an_instant_is_clamped_to_the_current_time() {
        let second = Duration::from_secs(1);
        let now = SleepAwareInstant::now();
        tokio::time::advance(second * 10).await;
        assert!(now.later(second * 4).elapsed() >= second * 6);
        assert!(now.later(second * 99).elapsed() < second);
    }
}
