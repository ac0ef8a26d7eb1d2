//! Chooses the retry delay for the requests of an `AcquirePermits` call that this node or the leader has no
//! room for.
//!
//! A refused batch still costs the decoding and the result of each request, so callers that come back too
//! soon take time from the admitted ones. The delay therefore grows while an overload lasts. It stays a
//! fraction of that time, so that the node is not idle for long after a burst. The overload ends when the
//! refusals stop, or when a batch finds the node nearly idle.
//!
//! Other calls always get the shortest delay, so that a worker with a short deadline gets several tries.

use std::sync::Arc;

use parking_lot::Mutex;
use tollgate_limiter::Nanos;
use tollgate_replica::handle::OVERLOADED_RETRY_AFTER;
use tollgate_runtime::clock;

/// The longest delay. Jitter can double it.
const DELAY_MAX: Nanos = Nanos::from_millis(500);

/// The delay is the duration of the overload so far, divided by this.
const DURATION_PER_DELAY: u64 = 4;

/// An overload has ended after this many delays without a refusal. Jitter and the callers' round trips make
/// shorter breaks in an overload that goes on.
const DELAYS_PER_BREAK: u64 = 4;

/// A node's retry delay for batches. Its clones share one state.
#[derive(Clone, Default)]
pub struct Backoff(Arc<Mutex<Overload>>);

impl Backoff {
    /// Records that a permit request is refused, and returns its delay before jitter.
    pub fn refuse(&self) -> Nanos {
        self.0.lock().refuse(clock::monotonic())
    }

    /// Ends the overload, so that the next refusal gets the shortest delay.
    pub fn reset(&self) {
        *self.0.lock() = Overload::default();
    }
}

/// The latest run of refusals.
#[derive(Default)]
struct Overload {
    first_refusal: Nanos,
    last_refusal: Nanos,
}

impl Overload {
    fn refuse(&mut self, now: Nanos) -> Nanos {
        if now > self.last_refusal + Nanos(DELAYS_PER_BREAK * self.delay().0) {
            self.first_refusal = now;
        }
        self.last_refusal = now;
        self.delay()
    }

    fn delay(&self) -> Nanos {
        let duration = self.last_refusal.saturating_sub(self.first_refusal);
        Nanos(duration.0 / DURATION_PER_DELAY).clamp(OVERLOADED_RETRY_AFTER, DELAY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_grows_while_refusals_go_on_and_starts_again_after_a_break() {
        let mut overload = Overload::default();
        let mut last_delay_ms = |from_ms: u64, to_ms: u64| {
            let delays = (from_ms..=to_ms).step_by(100).map(|ms| overload.refuse(Nanos::from_millis(ms)));
            delays.fold(0, |_, delay| delay.0 / 1_000_000)
        };
        assert_eq!(last_delay_ms(1_000, 1_200), 50);
        assert_eq!(last_delay_ms(1_300, 2_000), 250);
        assert_eq!(last_delay_ms(2_500, 60_000), 500);
        assert_eq!(last_delay_ms(62_000, 62_000), 500);
        assert_eq!(last_delay_ms(64_001, 64_001), 50);
    }
}
