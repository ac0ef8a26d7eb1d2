//! Alerts without Prometheus. The conditions and thresholds are those of `deploy/alerts.yml` that a team acts
//! on.
//!
//! Pure functions turn a cluster's figures into the conditions that hold now. A [`Tracker`] turns successive
//! sets of conditions into events, and [`message`] turns events into the body of a webhook.
//!
//! **Invariant:** an alert never quotes a vendor, and never names a tenant or the party on whose behalf a
//! call is made. Its texts are fixed sentences, figures, and the names that operators and workers have
//! chosen.

mod bounds;
mod cluster;
mod deferred;
mod expiry;
mod failures;
mod kind;
mod lifecycle;
mod message;
mod proxies;
mod quotas;
mod resource_health;
mod resources;
mod tenants;
#[cfg(test)]
mod tests;
mod tracker;
mod traffic;
mod wording;

use std::{cmp::Reverse, collections::BTreeSet};

use tollgate_proto::v1::Alert;

use self::kind::Kind;
pub(crate) use self::quotas::forecasts;
pub use self::{
    cluster::{DownCause, cluster_alerts, cluster_down_alert, test_alert},
    expiry::{TOKEN_WARNING_PERIOD, TokenInUse, authority_alert, certificate_alert, renewal_alert},
    lifecycle::Status,
    message::{Format, message},
    proxies::{proxy_alerts, rejected_config_alert},
    quotas::{Quota, quota_alerts},
    resource_health::{FullLimit, ResourceHealth, Tenants},
    resources::resource_alerts,
    tracker::{Event, Poll, Tracker},
    traffic::Traffic,
};

/// Sorts alerts by severity, and then by name.
pub fn sort(alerts: &mut [Alert]) {
    alerts.sort_by_cached_key(|alert| {
        (Reverse(Kind::of(alert).rank()), alert.resource.clone(), alert.subject.clone())
    });
}

/// Selects the alerts to display: the most severe alert for each resource and subject (such as `node 2`).
/// Skips one-time notices, and fading alerts, which are below their threshold but have not clearly recovered.
/// `alerts` must be sorted.
pub fn open(alerts: &[Alert]) -> impl Iterator<Item = &Alert> {
    let mut seen = BTreeSet::new();
    alerts.iter().filter(move |alert| {
        if alert.is_fading || Kind::of(alert).is_notice() {
            return false;
        }
        // True only for the first alert of a resource and subject, which is the most severe.
        seen.insert((&alert.resource, &alert.subject))
    })
}
