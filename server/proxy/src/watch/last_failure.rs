//! Why the last call did not reach its vendor, if the cause was not in the call itself.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use crate::refusal::Refusal;

const REASONS: [&str; 4] = ["VENDOR_UNREACHABLE", "CLUSTER_UNAVAILABLE", "MISCONFIGURED", "TOO_LATE"];

/// Without further calls, nobody knows whether the cause is still there.
const COUNTS_FOR: Duration = Duration::from_secs(300);

/// A failure is logged unless one of its kind came less than this before it.
const QUIET_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct LastFailure(Mutex<Option<Failure>>);

struct Failure {
    refusal: Refusal,
    at: Instant,
    is_over: bool,
}

impl LastFailure {
    pub fn note(&self, resource: &str, refusal: &Refusal) {
        if !REASONS.contains(&refusal.reason) {
            return;
        }
        let failure = Failure { refusal: refusal.clone(), at: Instant::now(), is_over: false };
        let before = self.0.lock().replace(failure);
        if before.is_none_or(|it| it.refusal.reason != refusal.reason || it.at.elapsed() > QUIET_FOR) {
            warn!(resource, problem = refusal.message, "calls do not reach the vendor");
        }
    }

    /// The vendor has answered a call.
    pub fn end(&self) {
        if let Some(failure) = &mut *self.0.lock() {
            failure.is_over = true;
        }
    }

    pub(super) fn current(&self) -> Option<Refusal> {
        let last = self.0.lock();
        last.as_ref().filter(|it| !it.is_over && it.at.elapsed() < COUNTS_FOR).map(|it| it.refusal.clone())
    }
}
