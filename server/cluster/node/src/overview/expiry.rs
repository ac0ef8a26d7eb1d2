//! Selects the alerts about certificates and tokens, from what all members have seen.

use std::time::Duration;

use tollgate_history::audit::Audit;
use tollgate_limiter::WallTime;
use tollgate_presentation::alerts::{TokenInUse, authority_alert, certificate_alert, renewal_alert};
use tollgate_proto::v1::Alert;
use tollgate_runtime::clock;

use crate::node::Node;

pub fn alerts(node: &Node, audit: &Audit) -> Vec<Alert> {
    let status = node.status.borrow().clone();
    let mut by_node = node.access.expiry.of_all_nodes(node.id);
    by_node.retain(|id, _| status.members.by_id.contains_key(id));
    let now = clock::wall();

    let mut alerts = Vec::new();
    for (id, expiring) in &by_node {
        if let Some(ends_at) = expiring.certificate_ends_at {
            alerts.push(certificate_alert(*id, time_between(now, WallTime(ends_at))));
        }
        if expiring.refuses_renewal {
            alerts.push(renewal_alert(*id));
        }
        if let Some(ends_at) = expiring.authority_ends_at {
            alerts.push(authority_alert(*id, time_between(now, WallTime(ends_at))));
        }
    }
    for (id, token) in status.tokens.iter() {
        let uses = by_node.values().filter_map(|expiring| expiring.tokens_used_at.get(&id.0));
        let Some(used_at) = uses.max().copied().map(WallTime) else { continue };
        let Some(ends_at) = token.ends_at else { continue };
        let in_use = TokenInUse {
            name: token.name.as_str(),
            consumer: token.default_consumer(),
            lifetime: audit.creation_of(&token.name).map(|created_at| time_between(created_at, ends_at)),
            time_left: time_between(now, ends_at),
            refused_ago: token.has_ended(used_at).then(|| time_between(used_at, now)),
        };
        alerts.extend(in_use.alert());
    }
    alerts
}

/// Zero if `end` is before `start`.
fn time_between(start: WallTime, end: WallTime) -> Duration {
    Duration::from_nanos(end.0.saturating_sub(start.0).max(0).unsigned_abs())
}
