//! The history of calls, errors and queues as JSON.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use tollgate_definitions::json::wire_seconds;
use tollgate_proto::v1::{GetHistoryResponse, ResourceHistory};

use crate::text::non_empty;

/// The history of a span, as series with one value per step of time. `others` sums the resources that are
/// not listed.
pub fn history(history: &GetHistoryResponse) -> Value {
    json!({
        "begins_at": rfc_3339(history.begins_at),
        "ends_at": rfc_3339(history.ends_at),
        "step_seconds": wire_seconds(history.step),
        "steps": history.steps,
        "resources": history.resources.iter().map(resource).collect::<Vec<_>>(),
        "others": history.others.as_ref().map(resource),
        "is_counted_under_others": history.is_counted_under_others,
    })
}

/// RFC 3339 in UTC, in whole seconds.
fn rfc_3339(time: Option<prost_types::Timestamp>) -> Option<String> {
    let seconds = u64::try_from(time?.seconds).ok()?;
    Some(humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds)).to_string())
}

fn resource(history: &ResourceHistory) -> Value {
    let consumers =
        history.consumers.iter().map(|usage| json!({ "consumer": usage.consumer, "cost": usage.cost }));
    json!({
        "name": non_empty(&history.name),
        "calls": history.calls,
        "throttled": history.throttled,
        "client_errors": history.client_errors,
        "server_errors": history.server_errors,
        "timeouts": history.timeouts,
        "unanswered": history.unanswered,
        "expired_leases": history.expired_leases,
        "waiting": history.waiting,
        "consumers": consumers.collect::<Vec<_>>(),
        "other_consumers": history.other_consumers,
    })
}
