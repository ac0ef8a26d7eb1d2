//! Logic that all RPCs share: request deadlines, response metadata and call metrics.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use tollgate_net::grpc::code_name;
use tonic::{Code, Response, Status, metadata::MetadataMap};

use crate::{metrics::CallLabels, node::Node, status::ApiError};

/// The timeout of a call without `grpc-timeout`. The call's `max_wait` is added to it.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// The maximum timeout. A longer `grpc-timeout` is reduced to this.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

/// Bounds on how long before the client's deadline the node responds. The margin is a tenth of the timeout,
/// within these bounds.
///
/// At the deadline, the client's gRPC library fails the call without details, so the node responds earlier
/// with a specific error. The minimum covers late timers on a busy node, and network delay. A margin above
/// the maximum would waste time that the cluster could use.
const RESPONSE_MARGIN_MIN: Duration = Duration::from_millis(5);
const RESPONSE_MARGIN_MAX: Duration = Duration::from_millis(100);

/// A permit request stops waiting in the queue shortly before its RPC times out, so that the leader's denial
/// can still reach the node that the client called. This margin is a tenth of the timeout, clamped to these
/// bounds.
const DENIAL_MARGIN_MIN: Duration = Duration::from_millis(10);
const DENIAL_MARGIN_MAX: Duration = Duration::from_millis(250);

// Every call uses these keys. As strings, they would be parsed each time.
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
const PREVIOUS_ATTEMPTS: HeaderName = HeaderName::from_static("grpc-previous-rpc-attempts");

// The keys of the response metadata that names the leader's address, its id and its Raft term.
const LEADER: HeaderName = HeaderName::from_static("tollgate-leader");
const LEADER_ID: HeaderName = HeaderName::from_static("tollgate-leader-id");
const TERM: HeaderName = HeaderName::from_static("tollgate-term");

/// Returns the time available for a call that does not queue: its `grpc-timeout`, less a margin for the
/// response.
pub fn timeout(metadata: &MetadataMap) -> Duration {
    timeout_with_wait(metadata, Duration::ZERO)
}

/// Returns the time available for a call that may queue for `max_wait`: its `grpc-timeout`, less a margin for
/// the response.
pub fn timeout_with_wait(metadata: &MetadataMap, max_wait: Duration) -> Duration {
    let stated = metadata.as_ref().get(GRPC_TIMEOUT).and_then(|value| parse_timeout(value.to_str().ok()?));
    let timeout = stated.map_or(TIMEOUT_DEFAULT + max_wait, |stated| stated.min(TIMEOUT_MAX));
    // Cap the margin at half the timeout, so that even a very short timeout leaves the leader time to decide
    // the call.
    timeout - (timeout / 10).clamp(RESPONSE_MARGIN_MIN, RESPONSE_MARGIN_MAX).min(timeout / 2)
}

/// How long a request may wait in the queue, so that a denial still reaches the client within `timeout`.
pub fn queue_wait_max(timeout: Duration) -> Duration {
    timeout - (timeout / 10).clamp(DENIAL_MARGIN_MIN, DENIAL_MARGIN_MAX).min(timeout / 2)
}

/// Returns how many times the client's gRPC library has already sent this call under its retry policy.
pub fn previous_attempts(metadata: &MetadataMap) -> u32 {
    let stated = metadata.as_ref().get(PREVIOUS_ATTEMPTS);
    stated.and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0)
}

/// Parses a `grpc-timeout` value: at most 8 digits and a unit, as the gRPC specification defines it.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(count * 3600)),
        "M" => Some(Duration::from_secs(count * 60)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

/// Converts a call's result into a response or an error status. Counts the call in the metrics, and names the
/// current leader in the response metadata.
pub fn finish_rpc<T>(
    node: &Node,
    method: &'static str,
    result: Result<T, ApiError>,
) -> Result<Response<T>, Status> {
    let code = result.as_ref().map_or_else(ApiError::code, |_| Code::Ok);
    node.metrics.calls.get_or_create(&CallLabels { method, code: code_name(code) }).inc();
    match result {
        Ok(message) => {
            let mut response = Response::new(message);
            add_leader_metadata(node, response.metadata_mut().as_mut());
            Ok(response)
        }
        Err(failure) => {
            let mut status = failure.into_status();
            add_leader_metadata(node, status.metadata_mut().as_mut());
            Err(status)
        }
    }
}

fn add_leader_metadata(node: &Node, metadata: &mut HeaderMap) {
    let status = node.status.borrow();
    let Some(leader) = status.leader else { return };
    metadata.insert(LEADER_ID, HeaderValue::from(leader));
    metadata.insert(TERM, HeaderValue::from(status.term));

    // Member addresses are validated, so they are always ASCII.
    if node.redirect_clients
        && let Some(member) = status.members.by_id.get(&leader)
        && let Ok(address) = HeaderValue::from_str(&member.client_address)
    {
        metadata.insert(LEADER, address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeout_is_parsed_as_the_specification_defines_it() {
        let cases = [
            ("3H", Some(Duration::from_secs(10_800))),
            ("2M", Some(Duration::from_secs(120))),
            ("42S", Some(Duration::from_secs(42))),
            ("13m", Some(Duration::from_millis(13))),
            ("2u", Some(Duration::from_micros(2))),
            ("82n", Some(Duration::from_nanos(82))),
            ("", None),
            ("S", None),
            ("+1S", None),
            ("1.5S", None),
            ("123456789S", None),
            ("1ü", None),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_timeout(text), expected, "{text:?}");
        }
    }

    #[test]
    fn a_missing_grpc_timeout_gets_the_default_and_an_excessive_timeout_is_capped() {
        let mut metadata = MetadataMap::new();
        assert_eq!(timeout(&metadata), TIMEOUT_DEFAULT - RESPONSE_MARGIN_MAX);
        metadata.insert("grpc-timeout", "99999999H".parse().unwrap());
        assert_eq!(timeout(&metadata), TIMEOUT_MAX - RESPONSE_MARGIN_MAX);
    }

    #[test]
    fn the_node_times_out_shortly_before_the_clients_deadline() {
        for (stated, millis) in [("0m", 0), ("2m", 1), ("20m", 15), ("200m", 180), ("1S", 900), ("2S", 1900)]
        {
            let mut metadata = MetadataMap::new();
            metadata.insert("grpc-timeout", stated.parse().unwrap());
            assert_eq!(timeout(&metadata), Duration::from_millis(millis), "{stated}");
        }
    }
}
