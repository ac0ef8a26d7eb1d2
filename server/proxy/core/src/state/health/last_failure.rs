//! Tracks the latest failure that points to a problem with the vendor, the cluster or the configuration,
//! rather than with one call.
//!
//! The failure is kept as a `ProxyError`, the proxy's own error type, even if it came from a vendor's
//! response.

use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;
use tollgate_runtime::clock::BootInstant;
use tollgate_vendors::verdict::Cause;
use tracing::warn;

use super::FailureClass;
use crate::{
    parts::{proxy_error::ProxyError, reason::Reason},
    state::upstream::Upstream,
};

/// How long a failure makes the upstream unhealthy. Without further calls, the proxy cannot know whether the
/// problem persists.
const COUNTS_FOR: Duration = Duration::from_secs(300);

/// A caller that disconnects sooner than this is not evidence that the vendor hangs.
pub const HANGS_AFTER: Duration = Duration::from_secs(1);

/// A failure is not logged if the previous failure had the same reason and happened within this time.
const QUIET_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct LastFailure(Mutex<State>);

#[derive(Default)]
struct State {
    /// The last failure that made the upstream unhealthy. It stays after a success, so that a quick relapse
    /// is not logged again.
    last: Option<(BootInstant, ProxyError)>,
    /// Consecutive failures since the last successful call.
    in_a_row: u32,
}

impl LastFailure {
    /// Records a failed call. After enough consecutive failures, logs the error and makes `current` return
    /// it.
    pub fn record(&self, resource: &str, error: &ProxyError) {
        let Some(threshold) = failures_until_unhealthy(error.reason) else { return };
        let mut state = self.0.lock();
        state.in_a_row = state.in_a_row.saturating_add(1);
        if state.in_a_row < threshold {
            // `in_a_row` is above 0 again, so `current` would otherwise return a failure from before the last
            // success.
            state.last = None;
            return;
        }
        let previous = state.last.replace((BootInstant::now(), error.clone()));
        drop(state);
        let is_repeat = previous.is_some_and(|(failed_at, previous)| {
            previous.reason == error.reason && failed_at.elapsed() <= QUIET_FOR
        });
        if !is_repeat {
            warn!(resource, problem = error.message, "calls do not get through");
        }
    }

    /// Records the vendor's response. A rejected credential or a vendor error counts as a failure. Any other
    /// response clears the current failure.
    pub fn vendor_answered(&self, resource: &str, status: StatusCode, cause: Cause) {
        let (reason, hint) = match FailureClass::Status(status, cause).problem() {
            Some(reason @ Reason::CredentialRejected) => {
                (reason, "; check the credential, its permissions and the account's credit")
            }
            Some(reason @ Reason::VendorErrors) => (reason, ""),
            _ => {
                self.0.lock().in_a_row = 0;
                return;
            }
        };
        let error = if status.is_success() { "an error in a " } else { "" };
        self.record(
            resource,
            &ProxyError::unavailable(reason, format!("the vendor responds with {error}{status}{hint}")),
        );
    }

    /// Records that a caller disconnected while it waited for the vendor's response. `elapsed` is how long it
    /// had waited.
    pub fn caller_gave_up(&self, resource: &str, elapsed: Duration) {
        if elapsed >= HANGS_AFTER {
            let message = format!(
                "the vendor does not respond before its callers give up, the last after {} s",
                elapsed.as_secs()
            );
            self.record(resource, &ProxyError::unavailable(Reason::VendorHangs, message));
        }
    }

    /// Clears the failure if it has this reason, because its cause has ended.
    pub fn resolve(&self, reason: Reason) {
        let mut state = self.0.lock();
        let cleared = state.last.take_if(|(_, last)| last.reason == reason).is_some();
        if cleared {
            state.in_a_row = 0;
        }
    }

    /// The failure that makes the upstream unhealthy now, if there is one.
    pub fn current(&self) -> Option<ProxyError> {
        let state = self.0.lock();
        let (failed_at, error) = state.last.as_ref()?;
        let has_recovered = state.in_a_row == 0;
        (!has_recovered && failed_at.elapsed() < COUNTS_FOR).then(|| error.clone())
    }
}

impl Upstream {
    /// Makes the upstream unhealthy until the vendor's next response, because a queue of deferred calls has
    /// paused after several writes with an unknown outcome.
    pub fn report_unknown_writes(&self, detail: &str) {
        self.last_failure.record(self.resource(), &ProxyError::unavailable(Reason::WritesUnknown, detail));
    }
}

/// How many failures in a row make the upstream unhealthy. `None` for a reason that does not count, such as a
/// rate limit.
fn failures_until_unhealthy(reason: Reason) -> Option<u32> {
    match reason {
        Reason::VendorUnreachable
        | Reason::ClusterUnavailable
        | Reason::Misconfigured
        | Reason::TooLate
        | Reason::WritesUnknown => Some(1),
        // These reasons indicate a problem only after three failures in a row. A single failure may be caused
        // by a slow query, a broken record, or one caller's own credential.
        Reason::VendorTimeout
        | Reason::VendorFailed
        | Reason::VendorHangs
        | Reason::VendorErrors
        | Reason::CredentialRejected => Some(3),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_or_vendor_failure_is_cleared_only_when_that_same_service_responds_again() {
        let failure = LastFailure::default();
        let is_failing_after = |reason| {
            failure.record("a", &ProxyError::unavailable(reason, ""));
            failure.current().is_some()
        };
        // Limits are no sign of ill health, but one failure of the cluster is.
        assert!(!is_failing_after(Reason::RateLimited));
        assert!(!is_failing_after(Reason::TooManyScopeValues));
        assert!(is_failing_after(Reason::ClusterUnavailable));
        failure.resolve(Reason::ClusterUnavailable);
        assert!(failure.current().is_none());

        // The vendor must fail three times in a row, and only its own response clears that.
        assert!(!is_failing_after(Reason::VendorTimeout));
        assert!(!is_failing_after(Reason::VendorFailed));
        assert!(is_failing_after(Reason::VendorTimeout));
        failure.resolve(Reason::ClusterUnavailable);
        assert!(failure.current().is_some());
        failure.vendor_answered("a", StatusCode::NOT_FOUND, Cause::Call);
        assert!(failure.current().is_none());
        assert!(!is_failing_after(Reason::VendorTimeout), "the count of failures has not started over");
    }
}
