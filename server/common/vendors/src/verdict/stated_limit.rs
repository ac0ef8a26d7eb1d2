//! Detects rate limit errors ("refusals") that come with a 4xx status other than 429, in responses that no
//! rule explains.
//!
//! A refused call may wait for a long time, so the word "limit" is not enough: a message must name a limit on
//! calls.

use http::header::RETRY_AFTER;
use serde_json::Value;

use super::wording::words;
use crate::{Profile, VendorResponse, json, preset::BODY_BYTES_MAX, standard};

/// Statuses that never count as a rate limit, because waiting does not fix an unpaid bill, a missing record
/// or an oversized request.
const LASTING_STATUSES: [u16; 4] = [402, 404, 410, 413];

/// An error with one of these phrases in any of its messages is about a size, and so is no refusal.
const SIZES: &[&str] = &["payload", "storage", "too large"];

/// Errors repeat the request's own data in these fields.
const ECHO_FIELDS: [&str; 6] = ["data", "input", "params", "request", "value", "values"];

/// Each of these phrases states a refusal, even beside the words of [`VALIDATION`].
const PLAIN_REFUSALS: &[&str] = &["rate limit exceeded", "rate limit reached", "rate limited", "ratelimited"];

/// A message with one of these phrases rejects the request's content, which may be a setting or a batch.
const VALIDATION: &[&str] =
    &["batch", "cannot exceed", "field", "invalid", "must be", "must not", "parameter"];

/// Phrases that indicate a rate limit, unless the message also has a `VALIDATION` phrase.
const REFUSALS: &[&str] = &[
    "enhance your calm",
    "over qps",
    "over rate",
    "requests too fast",
    "requests too quickly",
    "slow down",
    "throttled",
    "throttling exception",
    "too many api calls",
    "too many api requests",
    "too many calls",
    "too many concurrent",
    "too many requests",
];

/// The names of limits on calls. A message must also say that the limit is [`EXCEEDED`], unless the name is
/// the whole message.
const LIMITS: &[&str] = &[
    "api limit",
    "api quota",
    "call limit",
    "call volume",
    "calls limit",
    "calls per",
    "concurrency limit",
    "queries per",
    "rate limit",
    "rate limits",
    "ratelimit",
    "request limit",
    "request quota",
    "request rate",
    "requests limit",
    "requests per",
    "secondly limit",
    "throttle exceeded",
    "throughput exceeded",
    "usage limits",
];

/// Names that may mean a limit on calls. They count only at the start of a message: "quota exceeded" does,
/// but "mailbox quota exceeded" does not.
const VAGUE_LIMITS: &[&str] = &["daily limit", "daily quota", "hourly limit", "quota", "rate exceeded"];

/// With one of these words in any message, a vague limit is about the account's plan, which waiting does not
/// fix.
const PLAN: &[&str] = &["billing", "credits", "plan", "upgrade"];

const EXCEEDED: &[&str] = &["exceed", "exceeded", "exceeds", "exhausted", "hit", "out of", "over", "reached"];

/// A message as its words in lower case, with a space before and after each word.
struct Message(String);

/// Whether the response's error message says that a limit has refused the call. For a 403, the headers can
/// say that too.
pub(super) fn shows_refusal(profile: &Profile, head: &VendorResponse<'_>, body: &[u8]) -> bool {
    if head.status == 403 && headers_state_limit(profile, head) {
        return true;
    }
    let messages = collect_messages(head, body);
    if LASTING_STATUSES.contains(&head.status) || messages.iter().any(|message| message.has_any(SIZES)) {
        return false;
    }
    let is_about_plan = messages.iter().any(|message| message.has_any(PLAN));
    messages.iter().any(|message| message.states_limit(is_about_plan))
}

/// Whether the headers say that a quota is used up, or ask the caller to wait.
fn headers_state_limit(profile: &Profile, head: &VendorResponse<'_>) -> bool {
    let has_none_left = profile.reads_standard_headers && standard::has_none_left(head);
    has_none_left || head.values(&RETRY_AFTER).next().is_some()
}

/// The response's error codes, and the texts in its body unless that is too large.
fn collect_messages(head: &VendorResponse<'_>, body: &[u8]) -> Vec<Message> {
    let mut messages: Vec<_> = head.codes().map(Message::of).collect();
    if body.len() <= BODY_BYTES_MAX {
        match json::parse(body) {
            Some(document) => add_json_strings(&document, &mut messages),
            None => add_markup_texts(&String::from_utf8_lossy(body), &mut messages),
        }
    }
    messages
}

fn add_json_strings(value: &Value, messages: &mut Vec<Message>) {
    match value {
        Value::String(text) => messages.push(Message::of(text)),
        Value::Array(items) => items.iter().for_each(|item| add_json_strings(item, messages)),
        Value::Object(fields) => {
            for (name, field) in fields {
                if !ECHO_FIELDS.contains(&name.as_str()) {
                    add_json_strings(field, messages);
                }
            }
        }
        _ => {}
    }
}

/// Reads plain text, the texts of XML, or the headings of a web page. A page's links and scripts are not
/// about the call.
fn add_markup_texts(body: &str, messages: &mut Vec<Message>) {
    let is_page = body.to_ascii_lowercase().contains("<html");
    for element in body.split('<') {
        let (tag, text) = element.split_once('>').unwrap_or(("", element));
        let tag = tag.to_ascii_lowercase();
        if !is_page || ["title", "h1", "h2"].iter().any(|heading| tag.starts_with(heading)) {
            messages.push(Message::of(text));
        }
    }
}

impl Message {
    fn of(text: &str) -> Message {
        Message(format!(" {} ", words(text).join(" ")))
    }

    fn has_any(&self, phrases: &[&str]) -> bool {
        phrases.iter().any(|phrase| self.0.contains(&format!(" {phrase} ")))
    }

    fn states_limit(&self, is_about_plan: bool) -> bool {
        if self.has_any(PLAIN_REFUSALS) {
            return true;
        }
        if self.has_any(VALIDATION) {
            return false;
        }
        // The message may be a bare code, such as `rate_limit_error`.
        let code = self.0.trim().trim_end_matches(" error");
        if self.has_any(REFUSALS) || LIMITS.contains(&code) {
            return true;
        }
        let is_vague_limit = VAGUE_LIMITS.iter().any(|name| self.0.starts_with(&format!(" {name} ")));
        let names_call_limit = self.has_any(LIMITS) || (is_vague_limit && !is_about_plan);
        names_call_limit && self.has_any(EXCEEDED)
    }
}
