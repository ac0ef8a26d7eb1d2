//! Alerts about certificates and tokens that expire.

use std::time::Duration;

use tollgate_proto::v1::Alert;

use super::{
    kind::{CERTIFICATE_EXPIRES, CONSUMER_FAILS, RENEWAL_REFUSED, TOKEN_EXPIRES},
    wording::escape_name,
};
use crate::text::duration::human;

/// How long before its end a token that is in use raises a warning.
pub const TOKEN_WARNING_PERIOD: Duration = Duration::from_secs(7 * 86_400);

/// A token with a shorter life is meant to end, or is replaced by a program.
const WARNED_LIFETIME_MIN: Duration = Duration::from_secs(20 * 86_400);

/// How long a refused request counts, like any other failed call.
const REFUSAL_COUNTS_FOR: Duration = Duration::from_secs(300);

pub(super) const REPLACE_TOKEN: &str =
    "Create a token with the same `--team` and consumer, and give it to the service.";

/// The alert for a node whose certificate is due for renewal.
pub fn certificate_alert(node: u64, time_left: Duration) -> Alert {
    let summary = format!("A certificate of node {node} {}.", expiry_phrase(time_left));
    let detail = "Clients and nodes refuse an expired certificate. Run `tollgate cert node`, and copy the new files over the old ones.";
    CERTIFICATE_EXPIRES.alert(None, Some(&format!("certificate {node}")), summary, detail.to_owned())
}

/// The alert for a node whose certificate authority is due for replacement.
pub fn authority_alert(node: u64, time_left: Duration) -> Alert {
    let summary = format!("A certificate authority of node {node} {}.", expiry_phrase(time_left));
    let detail = "The node's log names the file. Add a new authority to it, replace the certificates, and then remove the old authority.";
    CERTIFICATE_EXPIRES.alert(None, Some(&format!("authority {node}")), summary, detail.to_owned())
}

/// The alert for a node that refuses its renewed certificate.
pub fn renewal_alert(node: u64) -> Alert {
    let summary =
        format!("Node {node} keeps its present certificate, because callers would refuse the new one.");
    let detail = "A restart would load the new files, so first replace them with a valid certificate from the cluster's authority. The node's log names the file and the reason.";
    RENEWAL_REFUSED.alert(None, Some(&format!("renewal {node}")), summary, detail.to_owned())
}

pub(super) fn proxy_certificate_alert(address: &str, time_left: Duration) -> Alert {
    let name = escape_name(address);
    let summary = format!("A certificate that the proxy `{name}` needs {}.", expiry_phrase(time_left));
    let detail = "The proxy's log names the file. Replace it, and restart the proxy if this alert stays.";
    CERTIFICATE_EXPIRES.alert(None, Some(&format!("certificate of {name}")), summary, detail.to_owned())
}

/// A token that a caller has presented within [`TOKEN_WARNING_PERIOD`] of its end, or later.
pub struct TokenInUse<'a> {
    /// The token's name.
    pub name: &'a str,
    /// The consumer of its calls that name none.
    pub consumer: String,
    /// How long it was made to last. `None` if it is older than the audit log.
    pub lifetime: Option<Duration>,
    /// Zero if it has expired.
    pub time_left: Duration,
    /// How long ago it was last presented, if that was after its end.
    pub refused_ago: Option<Duration>,
}

impl TokenInUse<'_> {
    /// The warning before the token ends, or the alert that its service fails.
    pub fn alert(&self) -> Option<Alert> {
        let name = self.name;
        let consumer = escape_name(&self.consumer);
        let alert = if self.refused_ago.is_some_and(|ago| ago < REFUSAL_COUNTS_FOR) {
            let summary = format!("Calls of `{consumer}` keep failing.");
            let detail = format!("The token `{name}` has expired. {REPLACE_TOKEN}");
            CONSUMER_FAILS.alert(None, Some(&format!("consumer {consumer}")), summary, detail)
        } else if self.lifetime.is_none_or(|lifetime| lifetime >= WARNED_LIFETIME_MIN) {
            let summary = format!("The token `{name}` is in use, and {}.", expiry_phrase(self.time_left));
            let detail = format!("{REPLACE_TOKEN} Then revoke `{name}`.");
            TOKEN_EXPIRES.alert(None, Some(&format!("consumer {consumer}")), summary, detail)
        } else {
            return None;
        };
        Some(Alert { consumer, ..alert })
    }
}

fn expiry_phrase(time_left: Duration) -> String {
    if time_left.is_zero() { "has expired".to_owned() } else { format!("expires in {}", human(time_left)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_token_that_was_made_to_last_gets_a_warning() {
        let days = |count: u64| Duration::from_secs(count * 86_400);
        for (lifetime, time_left, refused_ago, kind) in [
            (Some(90), 6, None, Some("token_expires")),
            (None, 6, None, Some("token_expires")),
            (Some(8), 6, None, None),
            (Some(8), 0, Some(0), Some("consumer_fails")),
            (Some(8), 0, Some(1), None),
        ] {
            let token = TokenInUse {
                name: "sync",
                consumer: "sync".to_owned(),
                lifetime: lifetime.map(days),
                time_left: days(time_left),
                refused_ago: refused_ago.map(days),
            };
            assert_eq!(token.alert().map(|alert| alert.kind).as_deref(), kind, "{lifetime:?}, {time_left}");
        }
    }
}
