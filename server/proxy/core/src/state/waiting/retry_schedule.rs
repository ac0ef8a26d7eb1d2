//! Staggers the `Retry-After` of rejected calls, so that their callers do not all retry at the same moment.

use std::{num::NonZeroUsize, time::Duration};

use http::StatusCode;
use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::parts::proxy_error::ProxyError;

/// The most that the proxy adds to a `Retry-After` in order to spread out retries.
///
/// Each rejected call is told to retry a little later than the previous one. Without this cap, a caller that
/// retries in a tight loop would push everyone's retry time out without bound.
const SPREAD_MAX: Duration = Duration::from_secs(60);

/// The bounds of the gap between two consecutive retry times.
const SPACING_MIN: Duration = Duration::from_millis(5);
const SPACING_MAX: Duration = Duration::from_secs(1);

const CAUSES_MAX: NonZeroUsize = NonZeroUsize::new(1_000).expect("it is not 0");

/// For each cause of rejection, such as an exhausted limit, the time at which the next rejected caller will
/// be told to retry.
pub struct RetrySchedule(Mutex<LruCache<String, Instant>>);

impl Default for RetrySchedule {
    fn default() -> RetrySchedule {
        RetrySchedule(Mutex::new(LruCache::sparse(CAUSES_MAX)))
    }
}

impl RetrySchedule {
    /// Returns the `Retry-After` for a rejected call, which is at least `earliest`. Calls that are rejected
    /// for the same `cause` get retry times that are normally `spacing` apart, so that they do not all retry
    /// at once. Calls without a cause share one schedule.
    pub fn assign(&self, cause: Option<&str>, earliest: Duration, spacing: Duration) -> Duration {
        let now = Instant::now();

        // A wait so long that the sums below would overflow needs no staggering.
        if now.checked_add(earliest.saturating_add(SPREAD_MAX + SPACING_MAX)).is_none() {
            return earliest;
        }
        let first = now + earliest;
        let last = first + SPREAD_MAX;
        let mut schedule = self.0.lock();
        let next = schedule.get_or_insert_mut_ref(cause.unwrap_or_default(), || first);
        // Take the next scheduled time. Start again at `first` if that time is too early or has reached the
        // end of the range.
        let assigned = if (first..last).contains(next) { *next } else { first };
        *next = assigned + spacing.clamp(SPACING_MIN, SPACING_MAX);
        assigned - now
    }

    /// Gives each 503 error a slightly different `Retry-After`. A 429 error is left unchanged, because its
    /// `Retry-After` was staggered when the error was created.
    pub fn stagger_retry_after(&self, mut error: ProxyError) -> ProxyError {
        if error.status == StatusCode::SERVICE_UNAVAILABLE {
            error.retry_after =
                error.retry_after.map(|wait| self.assign(Some(error.reason.code()), wait, SPACING_MIN));
        }
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retry_times_are_spread_evenly_and_are_never_too_early() {
        let schedule = RetrySchedule::default();
        let earliest = Duration::from_secs(30);
        let mut by_second = [0; 60];
        for _ in 0..4_000 {
            let wait = schedule.assign(Some("rate"), earliest, Duration::from_millis(50));
            by_second[(wait - earliest).as_secs() as usize] += 1;
        }
        // One pass over the 60 seconds assigns 20 calls to each second, and 4,000 calls need between 3 and 4
        // passes.
        assert!(by_second.iter().all(|calls| (60..=80).contains(calls)), "{by_second:?}");

        // Another cause has its own schedule.
        assert_eq!(schedule.assign(Some("daily"), earliest, SPACING_MAX), earliest);
        assert_eq!(schedule.assign(Some("daily"), Duration::MAX, SPACING_MAX), Duration::MAX);

        // Once the scheduled time would be too early, the schedule starts again.
        tokio::time::advance(SPREAD_MAX).await;
        assert_eq!(schedule.assign(Some("rate"), earliest, SPACING_MAX), earliest);
    }
}
