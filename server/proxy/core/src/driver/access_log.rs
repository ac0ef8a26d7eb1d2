//! The access log: one event for each request, also if the proxy refuses it or its caller hangs up.

use std::{net::IpAddr, time::Duration};

use http::{Method, Request, Response};
use percent_encoding::percent_decode_str;
use tokio::time::Instant;
use tracing::{Level, enabled, event};

use crate::{
    call::{Call, Summary},
    parts::{headers::text, leaks},
};

/// The `tracing` target of the access log.
pub const ACCESS_LOG: &str = "tollgate_proxy::access";

/// The status for a caller that hung up before its response, as in nginx.
const HUNG_UP: u16 = 499;

const PATH_BYTES_MAX: usize = 1_024;

/// A word of this length, with digits and letters, may be a key. Shorter words, such as record ids, stay in
/// the log.
const KEY_BYTES_MIN: usize = 28;

/// The log line of one request. It is written on drop, so a cancelled request is logged too. Holds `None` if
/// logging is off.
pub struct AccessLogEntry(Option<Box<Fields>>);

struct Fields {
    is_discarded: bool,
    logs_at_info: bool,
    arrived: Instant,
    method: Method,
    path: String,
    /// The name of the caller's token, or else the caller's address.
    caller: String,
    address: Option<IpAddr>,
    resource: String,
    consumer: String,
    status: u16,
    waited: Option<Duration>,
    /// Where the response came from, such as the vendor, the cache or the proxy itself.
    source: &'static str,
    permit: String,
    error: Option<String>,
}

impl AccessLogEntry {
    /// Begins the line of a request from `address`. `logs_at_info` is the flag `--access-log`. Without it,
    /// the line has the level DEBUG.
    pub fn begin<B>(request: &Request<B>, address: Option<IpAddr>, logs_at_info: bool) -> AccessLogEntry {
        let is_shown = logs_at_info || enabled!(target: ACCESS_LOG, Level::DEBUG);
        if !is_shown {
            return AccessLogEntry(None);
        }
        AccessLogEntry(Some(Box::new(Fields {
            is_discarded: false,
            logs_at_info,
            arrived: Instant::now(),
            method: request.method().clone(),
            path: without_secrets(request.uri().path()),
            caller: address.map(|address| address.to_string()).unwrap_or_default(),
            address,
            resource: String::new(),
            consumer: String::new(),
            // This stays if the line is dropped before `answered`.
            status: HUNG_UP,
            waited: None,
            source: "proxy",
            permit: String::new(),
            error: None,
        })))
    }

    /// Adds the call's resource, consumer and token.
    pub fn admitted(&mut self, call: &Call) {
        let Some(fields) = &mut self.0 else { return };
        (*call.instance.name).clone_into(&mut fields.resource);
        fields.consumer.clone_from(&call.params.labels.consumer);
        if let Some(bearer) = &call.head.bearer {
            fields.caller.clone_from(&bearer.token.name);
        }
    }

    /// Writes no line, because the call was not sent, or will be sent again.
    pub fn discard(mut self) {
        if let Some(fields) = &mut self.0 {
            fields.is_discarded = true;
        }
    }

    /// Adds the response's details, and writes the line by dropping `self`.
    pub fn answered<B>(mut self, response: &Response<B>, summary: Option<&Summary>) {
        let Some(fields) = &mut self.0 else { return };
        fields.status = response.status().as_u16();
        fields.error = text(response.headers(), "tollgate-error").map(str::to_owned);
        fields.waited = Some(summary.map_or(Duration::ZERO, |summary| summary.waited));
        if let Some(summary) = summary {
            // Keep the name that `admitted` has set, which includes the tenant.
            if fields.resource.is_empty() {
                fields.resource = summary.resource.to_string();
            }
            fields.source = summary.source();
            fields.permit.clone_from(&summary.permit_id);
        }
    }
}

impl Drop for Fields {
    fn drop(&mut self) {
        if self.is_discarded {
            return;
        }

        // A macro, because `event!` needs a constant level.
        macro_rules! log_at {
            ($level:expr) => {
                event!(
                    target: ACCESS_LOG,
                    $level,
                    method = self.method.as_str(),
                    path = self.path,
                    status = self.status,
                    source = self.source,
                    caller = self.caller,
                    address = self.address.map(tracing::field::display),
                    resource = non_empty(&self.resource),
                    consumer = non_empty(&self.consumer),
                    wait = self.waited.map(seconds),
                    took = seconds(self.arrived.elapsed()),
                    permit = non_empty(&self.permit),
                    error = self.error,
                    "call"
                )
            };
        }
        if self.logs_at_info { log_at!(Level::INFO) } else { log_at!(Level::DEBUG) }
    }
}

/// Replaces each segment that may hold a key with `***`. Some vendors, such as Telegram, take their key in
/// the path.
fn without_secrets(path: &str) -> String {
    let segments: Vec<_> =
        path.split('/').map(|segment| if may_contain_key(segment) { "***" } else { segment }).collect();
    let mut path = segments.join("/");
    let kept_bytes = (0..=PATH_BYTES_MAX).rfind(|end| path.is_char_boundary(*end)).unwrap_or(0);
    path.truncate(kept_bytes);
    path
}

fn may_contain_key(segment: &str) -> bool {
    let decoded = percent_decode_str(segment).decode_utf8_lossy();
    let is_in_word = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_');
    let mut words = decoded.split(|letter: char| !is_in_word(letter));
    leaks::has_token(decoded.as_bytes()) || words.any(looks_like_key)
}

/// Whether a word looks like a random API key. A UUID does not, because it has only one letter case and short
/// parts.
fn looks_like_key(word: &str) -> bool {
    let bytes = word.as_bytes();
    let has_mixed_case = bytes.iter().any(u8::is_ascii_uppercase) && bytes.iter().any(u8::is_ascii_lowercase);
    let has_long_part = word.split(['-', '_']).any(|part| part.len() >= KEY_BYTES_MIN);
    word.len() >= KEY_BYTES_MIN && bytes.iter().any(u8::is_ascii_digit) && (has_mixed_case || has_long_part)
}

fn seconds(time: Duration) -> f64 {
    time.as_millis() as f64 / 1_000.0
}

fn non_empty(text: &str) -> Option<&str> {
    if text.is_empty() { None } else { Some(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logged_path_hides_keys_and_keeps_record_ids() {
        let tollgate_token = format!("tollgate%5F{}", &"aB-_".repeat(11)[..43]);
        let telegram_key = format!("bot12345:{}", "Ab1-".repeat(9));
        let hex_key = "0a1b".repeat(8);
        for key in [tollgate_token, telegram_key, hex_key] {
            assert_eq!(without_secrets(&format!("/v/{key}/x")), "/v/***/x");
        }
        for id in
            ["001D000000IqhSLIAZ", "123e4567-e89b-42d3-a456-426614174000", "pi_3MtwBwLkdIwHu7ix28a3tqPa", ""]
        {
            assert_eq!(without_secrets(&format!("/v/{id}")), format!("/v/{id}"));
        }
    }
}
