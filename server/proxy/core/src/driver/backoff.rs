//! Counts the failed attempts of a call, and computes the pause before its next attempt.

use std::time::Duration;

use tokio::time::Instant;
use tollgate_client::{Retries, v1::Retry};
use tollgate_vendors::verdict::Cause;

use super::failure::Failure;
use crate::call::Call;

/// The pause between retries stops growing once the vendor has rate-limited a call this many times. Longer pauses are not needed,
/// because the cluster also slows the calls down.
const REFUSAL_BACKOFF_TRIES: u32 = 4;

/// The shortest pause before a second attempt. Jitter adds up to a half, so the pauses average 0.5 s, 1 s, 2 s and so on.
const BACKOFF_BASE: Duration = Duration::from_millis(400);

/// The failed attempts of one call.
#[derive(Default)]
pub struct Backoff {
    /// The attempts that the vendor has refused because of a limit.
    pub refused: u32,
    /// The attempts that have failed for another reason.
    pub failed: u32,
    first_refused_at: Option<Instant>,
    /// The vendor has served similar calls since it first refused this call, so waiting for the limit is unlikely to help.
    similar_calls_succeed: bool,
}

impl Backoff {
    /// Counts a failed attempt, and returns the pause before the next attempt. Returns `None` if the call must not be retried.
    pub fn record_failure(&mut self, call: &Call, failure: &Failure) -> Option<Duration> {
        let verdict = failure.judgement.verdict;
        if !call.may_repeat_after(verdict) {
            return None;
        }
        if verdict.cause == Cause::Limit {
            self.refused += 1;
            let first_refused_at = *self.first_refused_at.get_or_insert_with(Instant::now);
            // Similar calls have the same endpoint and subject. Their successes are recorded only once a refusal starts to watch them.
            self.similar_calls_succeed = call.instance.successes.watch_and_check_since(
                &call.params.endpoint,
                &call.params.labels.subject,
                first_refused_at,
            );
            if self.has_used_all_tries() {
                return None;
            }
            return failure.pause(self.refused.min(REFUSAL_BACKOFF_TRIES));
        }
        self.failed += 1;
        failure.pause(self.failed)
    }

    /// Whether the call has reached the maximum number of attempts. Rate limit refusals normally do not count, because the call
    /// may just have to wait until a window resets. They count if the vendor serves similar calls in the meantime.
    pub fn has_used_all_tries(&self) -> bool {
        let refused = if self.similar_calls_succeed { self.refused } else { 0 };
        self.failed + refused >= Retries::default().tries
    }
}

impl Failure {
    /// The backoff after try `try_number`, as the client library computes it. `None` after the last try, or if the vendor asks
    /// for too long a wait.
    pub fn pause(&self, try_number: u32) -> Option<Duration> {
        // Override the cluster's advice on whether to retry. The proxy decides that separately, and needs only the pause.
        let mut cluster_advice = self.cluster_advice.clone().unwrap_or_default();
        cluster_advice.retry = Retry::Yes;
        Retries::default().base(BACKOFF_BASE).pause_after(
            &self.observation,
            Some(&cluster_advice),
            try_number,
        )
    }
}
