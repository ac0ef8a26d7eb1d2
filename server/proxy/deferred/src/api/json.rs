//! Turns stored calls (`Record`) into the JSON types of `/_calls` and of callbacks.

use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::Serialize;
use tollgate_proxy::Reason;
use tollgate_proxy_api::{
    Problem, backlogs,
    calls::{self, Call, CallState, Records, StoredBody, StoredRequest, StoredResponse},
    imports::{self, Answer, EarlierCall},
};
use tollgate_store::{CallbackState, Difference, Error, ExistingCall, Millis, Record, State, millis};

use crate::{backlog::Backlog, forecast::Forecast};

/// The value of a query parameter is hidden if its name contains one of these words.
const SECRET_WORDS: [&str; 6] = ["key", "token", "secret", "password", "signature", "auth"];

/// The latest time that is shown, about the year 6400. RFC 3339 ends with the year 9999.
const UNIX_MS_MAX: Millis = 1 << 47;

/// The text of a document. The detour through a `Value` sorts its fields by name.
pub fn text(document: impl Serialize) -> String {
    serde_json::to_value(document).expect("the API's types are valid JSON").to_string()
}

pub fn state(state: State) -> CallState {
    match state {
        // A blocked call waits for an earlier write.
        State::Waiting | State::Blocked => CallState::Waiting,
        State::Sending => CallState::Sending,
        State::Succeeded => CallState::Succeeded,
        State::Cancelled => CallState::Cancelled,
        State::Failed => CallState::Failed,
        State::Unknown => CallState::Unknown,
    }
}

pub fn call(record: &Record) -> Call {
    let labels = &record.position.queue.labels;
    let outcome = record.outcome.as_ref();
    // These count the vendor's records, such as contacts, in a batch write.
    let record_counts = outcome.and_then(|outcome| outcome.records);
    Call {
        id: record.id.to_string(),
        state: state(record.state),
        resource: labels.resource.clone(),
        consumer: labels.consumer.clone(),
        priority: labels.priority.clone(),
        team: non_empty(&labels.team),
        method: record.head.method.clone(),
        path: without_secrets(&record.head.target),
        idempotency_key: record.head.idempotency_key.clone(),
        accepted_at: time(record.accepted_at),
        finished_at: record.finished_at.map(time),
        expires_at: record.expires_at.map(time),
        failed_tries: record.tries,
        status: outcome.and_then(|outcome| outcome.status),
        error: error(record),
        partly_performed: outcome.is_some_and(|outcome| outcome.is_partial),
        records: record_counts.map(|counts| Records { accepted: counts.accepted, rejected: counts.rejected }),
        merged: was_sent_in_batch(record),
        callback: match record.callback {
            CallbackState::None => None,
            CallbackState::Pending => Some(calls::CallbackState::Pending),
            CallbackState::Delivered => Some(calls::CallbackState::Delivered),
            CallbackState::Failed => Some(calls::CallbackState::Failed),
        },
    }
}

/// Whether the proxy has merged the call into a batch, which it marks with a header in the call's result.
fn was_sent_in_batch(record: &Record) -> bool {
    let mut headers = record.outcome.iter().flat_map(|outcome| &outcome.headers);
    headers.any(|(name, value)| name == "tollgate-source" && **value == b"merged")
}

/// The error that is shown if a part of a stored call cannot be decrypted. That part is shown as empty.
pub fn damaged() -> Problem {
    Problem { message: Error::Damaged.to_string(), reason: Reason::Damaged.code().to_owned() }
}

fn error(record: &Record) -> Option<Problem> {
    if record.is_head_damaged {
        return Some(damaged());
    }
    let outcome = record.outcome.as_ref()?;
    // An empty `reason` means that the vendor's response was stored whole, so derive the error code from that
    // response.
    let reason = match outcome.reason.as_str() {
        "" if record.state == State::Succeeded => return None,
        "" if outcome.records.is_some() => "RECORDS_REJECTED",
        "" => "VENDOR_ERROR",
        reason => reason,
    };
    Some(Problem { message: outcome.message.clone(), reason: reason.to_owned() })
}

pub fn forecast(forecast: &Forecast, now: Millis) -> calls::Forecast {
    calls::Forecast {
        expected_in_seconds: forecast.sent_in.map(whole_seconds),
        expected_at: forecast.sent_in.map(|wait| time(now + millis(wait))),
        pause: forecast.pause.clone(),
        warning: forecast.warning.clone(),
    }
}

pub fn request(record: &Record, body: &[u8]) -> StoredRequest {
    let content_type = record.head.headers.iter().find(|(name, _)| name == "content-type");
    let content_type = content_type.map(|(_, value)| String::from_utf8_lossy(value).into_owned());
    StoredRequest { content_type, body: stored_body(body) }
}

/// The vendor's response, if the call has one.
pub fn response(record: &Record, body: &[u8]) -> Option<StoredResponse> {
    let outcome = record.outcome.as_ref()?;
    let status = outcome.status?;
    let mut headers = BTreeMap::<String, String>::new();
    for (name, value) in &outcome.headers {
        if name == "set-cookie" || name.starts_with("tollgate-") {
            continue;
        }
        let mut value = String::from_utf8_lossy(value).into_owned();
        if let Some(earlier) = headers.get(name) {
            value = format!("{earlier}, {value}");
        }
        headers.insert(name.clone(), value);
    }
    Some(StoredResponse { status, headers, body: stored_body(body) })
}

/// The labels by which `/_calls/backlogs` groups and sorts the queues of deferred calls.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct BacklogLabels {
    pub resource: String,
    pub consumer: String,
    pub priority: String,
    pub team: String,
}

pub fn backlog(labels: &BacklogLabels, backlog: &Backlog) -> backlogs::Backlog {
    let count = |wanted: CallState| backlog.counts.sum(|stored| state(stored) == wanted);
    backlogs::Backlog {
        resource: labels.resource.clone(),
        consumer: labels.consumer.clone(),
        priority: labels.priority.clone(),
        team: non_empty(&labels.team),
        waiting: count(CallState::Waiting),
        sending: count(CallState::Sending),
        succeeded: count(CallState::Succeeded),
        cancelled: count(CallState::Cancelled),
        failed: count(CallState::Failed),
        unknown: count(CallState::Unknown),
        finished: backlog.finished,
        requests: backlog.requests,
        oldest_age_seconds: backlog.oldest_age.as_secs(),
        ends_in_seconds: backlog.ends_in().map(whole_seconds),
        // `paused` counts calls, and `pause` gives the reason.
        paused: backlog.paused,
        pause: backlog.pause.clone(),
        warning: backlog.warning.clone(),
        waits_for: backlog.waits_for.clone(),
    }
}

/// The answer for a submitted call whose idempotency key is already in use. It describes the earlier call
/// with that key.
pub fn duplicate(ExistingCall { id, state, consumer, is_erased, difference, .. }: ExistingCall) -> Answer {
    let differs = difference.map(|difference| match difference {
        Difference::Request => imports::Difference::Request,
        Difference::Credential => imports::Difference::Credential,
    });
    let earlier = Some(EarlierCall { repeated: true, consumer, erased: is_erased, differs });
    Answer { id: Some(id.to_string()), state: Some(self::state(state)), earlier, ..Answer::default() }
}

/// Formats a time as RFC 3339.
pub fn time(unix_ms: Millis) -> String {
    let since_epoch = Duration::from_millis(unix_ms.clamp(0, UNIX_MS_MAX) as u64);
    humantime::format_rfc3339_millis(UNIX_EPOCH + since_epoch).to_string()
}

fn whole_seconds(time: Duration) -> u64 {
    time.as_millis().div_ceil(1_000) as u64
}

fn stored_body(body: &[u8]) -> StoredBody {
    match str::from_utf8(body) {
        Ok(text) => StoredBody::Text(text.to_owned()),
        Err(_) => StoredBody::Base64(STANDARD.encode(body)),
    }
}

fn non_empty(text: &str) -> Option<String> {
    if text.is_empty() { None } else { Some(text.to_owned()) }
}

/// Turns `/items?api_key=abc&page=2` into `/items?api_key=***&page=2`.
fn without_secrets(target: &str) -> String {
    let Some((path, query)) = target.split_once('?') else { return target.to_owned() };
    let shown = |parameter: &str| match parameter.split_once('=') {
        Some((name, _)) if SECRET_WORDS.iter().any(|word| name.to_ascii_lowercase().contains(word)) => {
            format!("{name}=***")
        }
        _ => parameter.to_owned(),
    };
    format!("{path}?{}", query.split('&').map(shown).collect::<Vec<_>>().join("&"))
}
