//! Detects that a response describes a different vendor record than its request has named.
//!
//! Writes invalidate the cache by record id. If a call to `/contacts/42` returns `{"id": "43"}`, then a read
//! must not be cached under 42, and a write must also invalidate 43.

use std::borrow::Cow;

use http::Response;
use serde::Deserialize;
use serde_json::Value;

use crate::{
    call::CallParams,
    parts::{body::Buffered, gzip::Coding, headers::is_json},
    state::cache::{
        id_form::{IdForm, without_extension},
        prefix::is_same_record,
    },
};

/// A response larger than this is not searched for the id of the vendor record, such as a contact, that it
/// describes.
const RECORD_BYTES_MAX: usize = 1 << 20;

#[derive(Deserialize)]
struct RecordWithId<'a> {
    id: &'a str,
}

/// Returns the numeric id in a response about one vendor record, if it differs from the requested id. For
/// example, after two contacts are merged, HubSpot returns the merged contact for both old ids. `records` has
/// the ids that the call asked for.
pub fn other_id(records: &[String], response: &Response<Buffered>) -> Option<String> {
    let [requested_id] = records else { return None };
    let body = json_body(response)?;
    let id = serde_json::from_slice::<RecordWithId<'_>>(&body).ok()?.id;
    (id != requested_id && id.parse::<u64>().is_ok()).then(|| id.to_owned())
}

/// Returns the ids that a write's response names, if they differ from the id in its request. For example, a
/// write to contact 42 may return contact 43 after a merge. The cached responses about 43 must then be
/// invalidated too.
pub fn other_written_ids(params: &CallParams, response: &Response<Buffered>) -> Vec<String> {
    let Some(records) = params.records.as_deref() else { return Vec::new() };
    let mut others = Vec::from_iter(other_id(records, response));

    // `other_id` finds only a top-level string of digits. Also look for wrapped ids, and ids of other
    // formats. For a write to one record, `record` is an id such as `contact/7`, and `name` is the part that
    // the request spelled, `7`.
    if let ([record], [name]) = (records, &params.record_names[..])
        && let Some(mut ids) = stated_ids(response)
    {
        // Compare only ids with the same format as the requested id, such as two numbers.
        let name = without_extension(name);
        ids.retain(|id| IdForm::of(id) == IdForm::of(name));
        if !ids.iter().any(|id| is_same_record(id, name)) {
            others.extend(ids.iter().map(|id| record.replace(name, id)));
        }
    }
    others
}

/// The `id` of a JSON response, or else the ids of the objects that it wraps, as in `{"ticket": {"id": 42}}`.
fn stated_ids(response: &Response<Buffered>) -> Option<Vec<String>> {
    let body = json_body(response)?;
    let body: Value = serde_json::from_slice(&body).ok()?;
    match id_of(&body) {
        Some(id) => Some(vec![id]),
        None => Some(body.as_object()?.values().filter_map(id_of).collect()),
    }
}

/// The decompressed body of a JSON response. `None` if it is not fully buffered, is too large, or cannot be
/// decoded.
fn json_body(response: &Response<Buffered>) -> Option<Cow<'_, [u8]>> {
    if !is_json(response.headers()) {
        return None;
    }
    Coding::of(response.headers())?.decode(response.body().whole()?, RECORD_BYTES_MAX)
}

fn id_of(object: &Value) -> Option<String> {
    match object.get("id")? {
        Value::String(id) => Some(id.clone()),
        Value::Number(id) => Some(id.to_string()),
        _ => None,
    }
}
