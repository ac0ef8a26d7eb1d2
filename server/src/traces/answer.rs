//! What a collector answers to an export request, as the specification of OTLP over HTTP defines it.

use std::time::Duration;

use http::{HeaderMap, StatusCode, header::RETRY_AFTER};
use prost::Message;

/// So much of a collector's explanation goes into the log.
const MESSAGE_CHARS_MAX: usize = 300;

/// Why spans were not taken.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// It cannot be reached, or does not answer.
    #[error("{0}")]
    Connection(String),
    /// It may take them later, perhaps after a wait that it names.
    #[error("it answers {0}")]
    Busy(StatusCode, Option<Duration>),
    /// It will never take them.
    #[error("it answers {0}{why}", why = explained(.1))]
    Refused(StatusCode, String),
    /// It took all but so many.
    #[error("it rejects {0} of the spans{why}", why = explained(.1))]
    Rejected(i64, String),
    /// They found no room while they waited for it.
    #[error("there are more than it takes")]
    TooMany,
}

/// Whether the answer says that all spans were taken.
pub fn read(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Result<(), Problem> {
    match status.as_u16() {
        200..=299 => match ExportResponse::decode(body).ok().and_then(|response| response.partial_success) {
            Some(PartialSuccess { rejected_spans: count @ 1.., error_message }) => {
                Err(Problem::Rejected(count, error_message))
            }
            _ => Ok(()),
        },
        429 | 502..=504 => {
            let seconds = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.trim().parse().ok());
            Err(Problem::Busy(status, seconds.map(Duration::from_secs)))
        }
        _ => Err(Problem::Refused(status, Status::decode(body).unwrap_or_default().message)),
    }
}

/// Quoted and escaped: it is somebody else's text.
fn explained(message: &str) -> String {
    match message {
        "" => String::new(),
        _ => format!(": {:?}", message.chars().take(MESSAGE_CHARS_MAX).collect::<String>()),
    }
}

#[derive(Message)]
struct ExportResponse {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<PartialSuccess>,
}

#[derive(Message)]
struct PartialSuccess {
    #[prost(int64, tag = "1")]
    rejected_spans: i64,
    #[prost(string, tag = "2")]
    error_message: String,
}

/// `google.rpc.Status`.
#[derive(Message)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
}
