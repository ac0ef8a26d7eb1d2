//! What all RPCs have in common: the deadline of the request, and the metadata and metrics of the response.

use std::time::Duration;

use tonic::{
    Code, Response, Status,
    metadata::{Ascii, MetadataMap, MetadataValue},
};

use crate::status::{Failure, code_name};
use crate::{metrics::CallLabels, node::Node};

/// The deadline of a call that comes without one; the time that it may wait in the queue is added.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// The longest deadline that is honoured; nothing is worth a longer wait.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

/// The client's library ends a call at its deadline, without details. Our own response comes earlier, by a tenth of
/// the time within these bounds, and says what is known. A busy node polls its timers late, and the response has to travel:
/// with a smaller margin than the minimum it would come too late. A larger one than the maximum would waste time that the
/// cluster could still have used.
const MARGIN_MIN: Duration = Duration::from_millis(5);
const MARGIN_MAX: Duration = Duration::from_millis(100);

/// The wait in the queue ends before the response is due, by a tenth of the time within these bounds: the leader still has
/// to make the denial, which says what the request waited for, and the denial may have to come from another node.
const DENIAL_MARGIN_MIN: Duration = Duration::from_millis(10);
const DENIAL_MARGIN_MAX: Duration = Duration::from_millis(250);

const LEADER: &str = "tollgate-leader";
const LEADER_ID: &str = "tollgate-leader-id";

/// How long the client waits for a call that is decided at once, by its `grpc-timeout`.
pub fn timeout(metadata: &MetadataMap) -> Duration {
    timeout_waiting(metadata, Duration::ZERO)
}

/// How long the client waits, by the call's `grpc-timeout`, when the request may wait in the queue for `max_wait`.
pub fn timeout_waiting(metadata: &MetadataMap, max_wait: Duration) -> Duration {
    let stated = metadata.get("grpc-timeout").and_then(|value| parse_timeout(value.to_str().ok()?));
    let timeout = stated.map_or(TIMEOUT_DEFAULT + max_wait, |stated| stated.min(TIMEOUT_MAX));
    // A very short deadline leaves half of its time for the decision.
    timeout - (timeout / 10).clamp(MARGIN_MIN, MARGIN_MAX).min(timeout / 2)
}

/// How long a request may wait in the queue, so that a denial still reaches the client within `timeout`.
pub fn queue_wait_max(timeout: Duration) -> Duration {
    timeout - (timeout / 10).clamp(DENIAL_MARGIN_MIN, DENIAL_MARGIN_MAX).min(timeout / 2)
}

/// How often the client's gRPC library has sent this call before, by its retry policy.
pub fn previous_attempts(metadata: &MetadataMap) -> u32 {
    let stated = metadata.get("grpc-previous-rpc-attempts");
    stated.and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0)
}

/// At most 8 digits and a unit, as the gRPC specification has it.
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

/// Makes the response or the error status of a call: counts the call, and names the leader in the metadata of both.
pub fn answer<T>(
    node: &Node,
    method: &'static str,
    result: Result<T, Failure>,
) -> Result<Response<T>, Status> {
    let code = result.as_ref().map_or_else(Failure::code, |_| Code::Ok);
    node.metrics.calls.get_or_create(&CallLabels { method, code: code_name(code) }).inc();
    match result {
        Ok(message) => {
            let mut response = Response::new(message);
            name_leader(node, response.metadata_mut());
            Ok(response)
        }
        Err(failure) => {
            let mut status = failure.into_status();
            name_leader(node, status.metadata_mut());
            Err(status)
        }
    }
}

fn name_leader(node: &Node, metadata: &mut MetadataMap) {
    let status = node.status.borrow();
    let Some(leader) = status.leader else { return };
    metadata.insert(LEADER_ID, MetadataValue::<Ascii>::from(leader));
    let address = status
        .members
        .by_id
        .get(&leader)
        .filter(|_| node.redirect_clients)
        .map(|member| member.client_address.as_str());
    // The addresses of members were checked, so they are ASCII.
    if let Some(address) = address.and_then(|address| address.parse::<MetadataValue<Ascii>>().ok()) {
        metadata.insert(LEADER, address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_are_read_as_the_specification_writes_them() {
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
    fn a_call_without_a_deadline_is_given_one_and_none_is_endless() {
        let mut metadata = MetadataMap::new();
        assert_eq!(timeout(&metadata), TIMEOUT_DEFAULT - MARGIN_MAX);
        metadata.insert("grpc-timeout", "99999999H".parse().unwrap());
        assert_eq!(timeout(&metadata), TIMEOUT_MAX - MARGIN_MAX);
    }

    #[test]
    fn the_answer_comes_before_the_transport_gives_up() {
        for (stated, millis) in [("0m", 0), ("2m", 1), ("20m", 15), ("200m", 180), ("1S", 900), ("2S", 1900)]
        {
            let mut metadata = MetadataMap::new();
            metadata.insert("grpc-timeout", stated.parse().unwrap());
            assert_eq!(timeout(&metadata), Duration::from_millis(millis), "{stated}");
        }
    }
}
