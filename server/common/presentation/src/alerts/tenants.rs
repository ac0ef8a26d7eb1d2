//! Builds the alerts of a template. One alert counts all
//! affected tenants, and names none of them.

use std::collections::BTreeMap;

use tollgate_proto::v1::{Alert, ProxyUpstream};

use super::{
    kind::{TENANTS_FAIL, TENANTS_STOPPED},
    resource_health::{ResourceHealth, Tenants},
    wording::plural,
};
use crate::reason::Reason;

/// The alert for the tenants of a template to which nothing is granted.
pub(super) fn stopped_tenants_alert(name: &str, stopped: u64) -> Option<Alert> {
    if stopped == 0 {
        return None;
    }
    let summary = format!("Nothing is granted for some tenants of {name}.");
    let detail = format!("This concerns {}. Resume them, or check their limits.", plural(stopped, "tenant"));
    Some(Alert { affected: stopped, ..TENANTS_STOPPED.alert(Some(name), Some("tenants"), summary, detail) })
}

/// The alert for the failing tenants of a template. If no tenant fails now but the last calls have failed, it
/// is fading: it stays open, but does not newly open.
pub(super) fn failing_tenants_alert(name: &str, health: &ResourceHealth<'_>) -> Option<Alert> {
    // Use the largest report instead of the sum, because proxies that share a store report the same tenants.
    let report = health.proxy_reports().max_by_key(|upstream| upstream.failing_tenant_count);
    // Take the maximum, because the counts overlap: a tenant without an OAuth token often has rejected calls
    // too.
    let failing = health.tenants.failing.max(report.map_or(0, |report| report.failing_tenant_count));
    let is_template = name.ends_with('*');
    let keeps_alert_open = failing > 0 || (is_template && health.calls.total.awaits_success());
    if !keeps_alert_open {
        return None;
    }

    let mut sentences = Vec::new();
    for (reason, tenants) in failing_tenants_by_cause(health.tenants, report) {
        sentences.push(format!("For {}: {}", plural(tenants, "tenant"), reason.explanation()));
    }
    if health.proxy_reports().any(|upstream| upstream.failing_tenant_count > 0) {
        sentences.push("`tollgate tenant list` names the tenants without an access token.".to_owned());
    }
    // Mention the stopped tenants too, because this alert is more severe and hides their alert.
    let stopped = health.tenants.stopped;
    if stopped > 0 {
        sentences.push(format!("Also, nothing is granted for {}.", plural(stopped, "tenant")));
    }
    let alert = TENANTS_FAIL.alert(
        Some(name),
        Some("tenants"),
        format!("Tenants of {name} fail."),
        sentences.join(" "),
    );
    Some(Alert { affected: failing.saturating_add(stopped), is_fading: failing == 0, ..alert })
}

/// Counts the failing tenants by cause, from the limiter's figures and a proxy's report.
fn failing_tenants_by_cause(tenants: Tenants, report: Option<&ProxyUpstream>) -> BTreeMap<Reason, u64> {
    let Tenants { failing, with_open_circuit, .. } = tenants;
    let mut by_cause = BTreeMap::new();
    if let Some(report) = report {
        // Every tenant in the report lacks an access token. That is the reason given for those without a more
        // exact one.
        let mut unexplained = report.failing_tenant_count;
        for (code, tenants) in &report.failing_tenants_by_cause {
            if let Some(reason) = Reason::from_code(code).filter(|reason| *reason != Reason::NoAccessToken) {
                by_cause.insert(reason, *tenants);
                unexplained = unexplained.saturating_sub(*tenants);
            }
        }
        by_cause.insert(Reason::NoAccessToken, unexplained);
    }
    by_cause.insert(Reason::VendorErrors, with_open_circuit);
    by_cause.insert(Reason::CredentialRejected, failing.saturating_sub(with_open_circuit));
    by_cause.retain(|_, tenants| *tenants > 0);
    by_cause
}
