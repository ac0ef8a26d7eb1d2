//! The backoff before a denied or failed permit request is sent again.

use std::time::Duration;

use crate::{duration::jitter, error::Error};

/// The minimum backoff after a denial, before jitter is added.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// How many times the backoff doubles if the server gives no retry time. With longer backoffs, clients would
/// be slow to notice the end of an outage.
const DOUBLINGS_MAX: u32 = 4;

/// Whether a later retry of the permit request may succeed. That includes a permit that expired before it
/// could be used, which happens while the cluster or this machine is slow.
pub(crate) fn is_retryable(error: &Error) -> bool {
    (error.is_temporary() && !error.is_closed()) || matches!(error, Error::Unusable(_))
}

/// How long to sleep before resending a permit request that failed with `error`. The delay is the server's
/// `retry_after`. If there is none, the delay doubles with each earlier failure. It is clamped to between 1 s
/// and 60 s, and up to 50% of jitter is added.
pub(crate) fn retry_delay(error: &Error, earlier_failures: u32) -> Duration {
    let retry_after = match error {
        Error::Denied(denial) => denial.retry_after,
        Error::Overloaded { retry_after, .. } | Error::QueueFull { retry_after, .. } => Some(*retry_after),
        _ => None,
    };
    let exponential = BACKOFF_MIN * 2_u32.pow(earlier_failures.min(DOUBLINGS_MAX));
    let delay = retry_after.unwrap_or(exponential).clamp(BACKOFF_MIN, BACKOFF_MAX);
    delay + jitter(delay / 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Unusable;

    #[test]
    fn the_retry_delay_doubles_with_each_failure_unless_the_server_specifies_a_delay() {
        let seconds = Duration::from_secs;
        let overloaded = |retry_after| Error::Overloaded { retry_after, message: String::new() };
        let queue_full = |retry_after| Error::QueueFull { retry_after, message: String::new() };
        let expired_permit = || Error::from(Unusable::TooLateToDispatch);
        for (error, earlier_failures, before_jitter) in [
            (overloaded(seconds(7)), 9, seconds(7)),
            (queue_full(seconds(7)), 0, seconds(7)),
            (queue_full(Duration::ZERO), 0, BACKOFF_MIN),
            (queue_full(seconds(600)), 0, BACKOFF_MAX),
            (expired_permit(), 0, seconds(1)),
            (expired_permit(), 1, seconds(2)),
            (expired_permit(), 3, seconds(8)),
            (expired_permit(), u32::MAX, seconds(16)),
        ] {
            let delay = retry_delay(&error, earlier_failures);
            assert!(
                delay >= before_jitter && delay <= before_jitter * 3 / 2,
                "{error:?} after {earlier_failures}: {delay:?}"
            );
        }
    }
}
