//! Finds rejected records in the usual forms of batch responses, for routes without a rule.
//!
//! A response either has a result for each record, as in `[{"success": true}, {"success": false}]`, or
//! totals, as in `{"created": 8, "failed": 2}`.
//!
//! An [`Envelope`] holds the fields of one JSON object, and ignores case and separators: `failedcount` finds
//! `failed_count`.

use memchr::memmem;
use serde_json::Value;

use super::{
    envelope::{self, Envelope},
    record_counts::{Records, is_server_error},
    wording::error_texts,
};
use crate::json;

/// The status with which a vendor reports a separate outcome for each record.
const MULTI_STATUS: u16 = 207;

const LAST_SUCCESS_STATUS: u16 = 299;

/// The fields with a result for each record.
const RESULT_FIELDS: [&str; 6] = ["results", "result", "data", "records", "items", "responses"];

/// The fields that list or count the rejected records, and the accepted ones.
const REJECTED_FIELDS: [&str; 9] = [
    "failed",
    "failedcount",
    "failedrecordcount",
    "failedrecords",
    "failures",
    "inserterrors",
    "numerrors",
    "rejected",
    "usererrors",
];
const ACCEPTED_FIELDS: [&str; 7] =
    ["accepted", "created", "imported", "inserted", "succeeded", "successful", "updated"];

/// A larger number in a `REJECTED_FIELDS` or `ACCEPTED_FIELDS` field is a timestamp, and not a count.
const COUNT_MAX: u64 = 1_000_000;

/// Counts the accepted and rejected records in a response. Returns `None` if it finds no rejection.
pub(super) fn find(status: u16, body: &[u8]) -> Option<Records> {
    let is_multi_status = status == MULTI_STATUS;
    let is_too_large_to_search = body.len() > envelope::WRITE_BYTES_MAX;
    if !is_multi_status && is_too_large_to_search {
        return None;
    }
    match count_in_body(status, body) {
        Some(records) if records.rejected > 0 => Some(records),
        Some(records) if records.accepted > 0 => None,
        // A 207 implies failures, so it counts as a success only if each item states its success.
        _ if is_multi_status => {
            // `hides_accepted` says that the vendor may have accepted records that the response does not
            // list.
            let mut records = Records { hides_accepted: true, ..Records::default() };
            records.reject(1, || vec!["status 207".to_owned()]);
            Some(records)
        }
        _ => None,
    }
}

fn count_in_body(status: u16, body: &[u8]) -> Option<Records> {
    let is_multi_status = status == MULTI_STATUS;
    if body.trim_ascii_start().starts_with(b"<") {
        return (status <= LAST_SUCCESS_STATUS).then(|| count_in_xml(body, is_multi_status));
    }
    if !is_multi_status && !envelope::may_report_failure(body) {
        return None;
    }
    count_in_json(status, &json::parse(body)?)
}

/// Counts the records in a JSON body. Returns `None` if none is rejected, but an item does not state its
/// success either.
fn count_in_json(status: u16, document: &Value) -> Option<Records> {
    let top_level = Envelope::new(document);
    let items = match result_list(document, &top_level) {
        Some(items) if status <= LAST_SUCCESS_STATUS => items.as_slice(),
        _ => &[],
    };
    let (by_items, all_report_success) = count_items(items, status == MULTI_STATUS);
    if by_items.rejected > 0 {
        return Some(by_items);
    }
    if let Some(by_totals) = count_totals(status, &top_level, by_items.accepted) {
        return Some(by_totals);
    }
    all_report_success.then_some(by_items)
}

/// The list with one result for each record: the body itself, or one of its fields.
fn result_list<'v>(document: &'v Value, top_level: &Envelope<'v>) -> Option<&'v Vec<Value>> {
    document.as_array().or_else(|| RESULT_FIELDS.iter().find_map(|name| top_level.get(name).as_array()))
}

/// Reads the fields that list or count the accepted and the rejected records. Returns `None` if they show no
/// rejection.
fn count_totals(status: u16, top_level: &Envelope<'_>, accepted_items: u64) -> Option<Records> {
    let accepted = ACCEPTED_FIELDS
        .iter()
        .map(|name| count(top_level.get(name)))
        .fold(accepted_items, u64::saturating_add);
    if status > LAST_SUCCESS_STATUS && accepted == 0 {
        return None;
    }
    // A plain `errors` field lists records only if there is another sign of a batch.
    let errors_are_records = accepted > 0 || status == MULTI_STATUS;
    let rejected = rejected_field(top_level, errors_are_records)?;

    let mut records = Records { accepted, hides_accepted: accepted == 0, ..Records::default() };
    // A count, unlike a list, has no reasons.
    records.reject(count(rejected), || rejected.get(0).map(error_texts).unwrap_or_default());
    Some(records)
}

/// The first field that lists or counts any rejected records.
fn rejected_field<'v>(top_level: &Envelope<'v>, errors_are_records: bool) -> Option<&'v Value> {
    let mut candidates = Vec::new();
    for name in REJECTED_FIELDS {
        // An object with an id, such as a test run, may have counts of its own.
        if top_level.get(name).is_array() || top_level.get("id").is_null() {
            candidates.push(top_level.get(name));
        }
    }
    // GraphQL APIs list a mutation's errors beside its result.
    if let Some(mutations) = top_level.get("data").as_object() {
        candidates.extend(mutations.values().map(|mutation| Envelope::new(mutation).get("usererrors")));
    }
    if errors_are_records {
        candidates.push(top_level.get("errors"));
    }
    candidates.into_iter().find(|value| count(value) > 0)
}

/// Counts the accepted and rejected items. Also returns whether every accepted item explicitly states its
/// success.
fn count_items(items: &[Value], is_multi_status: bool) -> (Records, bool) {
    let mut records = Records::default();
    let mut all_report_success = true;
    for item in items {
        let fields = Envelope::new(item);
        let status = if is_multi_status { item_status(&fields) } else { None };
        let has_error_status = status.and_then(Value::as_u64).is_some_and(|status| status >= 400);
        if has_error_status || reports_failure(&fields) {
            records.has_server_error |= status.is_some_and(is_server_error);
            records.reject(1, || error_texts(item));
        } else {
            records.accepted += 1;
            all_report_success &= status.is_some()
                || fields.get("success") == true
                || fields.field_is_one_of("status", &["success"]);
        }
    }
    (records, all_report_success)
}

/// The HTTP status of one item in a 207 response.
fn item_status<'v>(item: &Envelope<'v>) -> Option<&'v Value> {
    ["status", "statuscode", "code"].into_iter().map(|name| item.get(name)).find(|value| value.is_u64())
}

fn reports_failure(item: &Envelope<'_>) -> bool {
    if item.is_flagged_failed() {
        return true;
    }
    // A stored record, which has an id, may have a status or an error field of its own.
    if !item.get("id").is_null() {
        return false;
    }
    item.field_is_one_of("status", &["error", "rejected"])
        || ["error", "errors", "errorcode"].iter().any(|name| envelope::is_error(item.get(name)))
}

/// Counts WebDAV's `<status>HTTP/1.1 200 OK</status>` elements in a 207, and otherwise SOAP's
/// `<success>true</success>`.
fn count_in_xml(body: &[u8], is_multi_status: bool) -> Records {
    let occurrences =
        |texts: &[&str]| texts.iter().map(|text| memmem::find_iter(body, text).count() as u64).sum();
    let (accepted, rejected) = if is_multi_status {
        (occurrences(&[">HTTP/1.1 2"]), occurrences(&[">HTTP/1.1 4", ">HTTP/1.1 5"]))
    } else {
        (occurrences(&["success>true<"]), occurrences(&["success>false<"]))
    };
    let mut records =
        Records { accepted, has_server_error: occurrences(&[">HTTP/1.1 5"]) > 0, ..Records::default() };
    records.reject(rejected, || crate::soap::texts(body, &["message".to_owned()]));
    records
}

/// The number of records that a field lists or counts.
fn count(value: &Value) -> u64 {
    match value {
        Value::Array(items) => items.len() as u64,
        other => other.as_u64().filter(|count| *count <= COUNT_MAX).unwrap_or(0),
    }
}
