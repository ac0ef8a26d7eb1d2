//! Builds the alert `Calls to crm fail.`, with the causes of the failures and advice.
//!
//! The alert is harder to open than to keep open, so that it does not flap. For example, it opens when over 25 % of the calls
//! fail. Between 10 % and 25 % it is *fading*: it stays open if it is already open.

use tollgate_proto::v1::Alert;

use super::{
    kind::{CALLS_FAIL, WHOLE_RESOURCE},
    resource_health::{CALLS_MIN, ResourceHealth},
    traffic::{FIVE_MINUTES, HALF_A_MINUTE, Traffic},
    wording::plural,
};
use crate::{
    reason::{Impact, Reason},
    text::by_cause,
};

/// The alert for failed calls. It is fading if the failures are too few to open it, but no recovery is proven.
pub(super) fn failing_alert(name: &str, health: &ResourceHealth<'_>, traffic: &Traffic) -> Option<Alert> {
    let five_minutes = FailureRate::of_five_minutes(name, health, traffic);
    let half_minute = FailureRate::of_half_a_minute(name, traffic, five_minutes.failed);
    let many_fail_now = half_minute.exceeds_percent(25);
    // A rarely used resource has too few calls in half a minute, so look at five minutes too.
    let nearly_all_fail = !health.is_served_since_failure && five_minutes.exceeds_percent(90);

    let proxy_cause = health.proxy_cause();
    let opens_alert = many_fail_now || nearly_all_fail || health.is_circuit_open || proxy_cause.is_some();
    // Keep the alert open until calls succeed. Failures also stop when the callers merely give up.
    let awaits_success = health.proxy_reports().any(|upstream| upstream.awaits_success);
    let keeps_alert_open = awaits_success || half_minute.exceeds_percent(10) || traffic.ends_in_errors(name);
    if !opens_alert && !keeps_alert_open {
        return None;
    }

    let detail = failure_detail(five_minutes.failed, proxy_cause, health);
    let alert = CALLS_FAIL.alert(name, WHOLE_RESOURCE, format!("Calls to {name} fail."), detail);
    Some(Alert { is_fading: !opens_alert, ..alert })
}

/// How many of a resource's calls have failed in a recent period.
struct FailureRate {
    failed: u64,
    calls: u64,
}

impl FailureRate {
    fn of_five_minutes(name: &str, health: &ResourceHealth<'_>, traffic: &Traffic) -> FailureRate {
        let failed = health.failures.values().copied().fold(0, u64::saturating_add);
        FailureRate { failed, calls: traffic.last(FIVE_MINUTES, name).calls() }
    }

    /// Caps the history's errors at `failed_max`, because the history also counts the callers' own mistakes, such as 404s.
    fn of_half_a_minute(name: &str, traffic: &Traffic, failed_max: u64) -> FailureRate {
        let span = traffic.last(HALF_A_MINUTE, name);
        let errors = span.sum(|history| &history.client_errors)
            + span.sum(|history| &history.server_errors)
            + span.sum(|history| &history.timeouts);
        FailureRate { failed: errors.min(failed_max), calls: span.calls() }
    }

    /// Whether more than `percent` of the calls have failed, and too many for chance.
    fn exceeds_percent(&self, percent: u64) -> bool {
        self.failed >= CALLS_MIN && self.failed.saturating_mul(100) > self.calls.saturating_mul(percent)
    }
}

fn failure_detail(failed: u64, proxy_cause: Option<Reason>, health: &ResourceHealth<'_>) -> String {
    let mut sentences = Vec::new();
    if failed > 0 {
        let causes = by_cause(&health.failures);
        sentences.push(format!("{} failed in the last 5 minutes: {causes}.", plural(failed, "call")));
    }
    if health.is_circuit_open {
        sentences.push("The circuit is open, so other calls wait.".to_owned());
    }
    sentences.extend(advice(proxy_cause, health).map(str::to_owned));
    sentences.join(" ")
}

fn advice(proxy_cause: Option<Reason>, health: &ResourceHealth<'_>) -> Option<&'static str> {
    let mostly_credential_errors = health.rejected_calls * 2 > health.failures.values().sum();
    if let Some(reason) = proxy_cause {
        // Prefer the proxy's reason, unless it only reports long waits that the open circuit breaker has caused.
        let is_only_a_symptom = health.is_circuit_open && reason.impact() == Some(Impact::LongWaits);
        if !is_only_a_symptom {
            return Some(reason.explanation());
        }
    }
    if mostly_credential_errors {
        Some(Reason::CredentialRejected.explanation())
    } else if health.is_circuit_open || !health.failures.is_empty() {
        Some("Check the vendor's status page.")
    } else {
        None
    }
}
