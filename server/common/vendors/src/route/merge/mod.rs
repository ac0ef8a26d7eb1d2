//! Merges single calls into a vendor's batch call, and splits the response into their results.
//!
//! For example, 100 queued calls that each update one contact become one request with 100 records.
//! `MergeRule::item` prepares each call, `Batch::add` collects the calls, `Batch::body` builds the request,
//! and `Batch::split` reads the response. A call's "place" is its index in the batch.
//!
//! **Invariant:** a batch produces only successes. A record that the vendor rejects is sent again alone, so
//! every error that a user sees is the vendor's response to the user's own call.
//!
//! **Invariant:** a record counts as rejected only if the response says so. A record that the response omits
//! is not rejected.
//!
//! A [`Pointer`] is a path into a JSON document, such as `/results`. A [`Template`] is a text with at most
//! one variable.
//!
//! Bodies are handled as raw JSON, because parsing would round long numbers.

mod read;
mod split;

use std::collections::{BTreeMap, BTreeSet};

use http::Method;
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde_json::{Value, value::RawValue};

pub use self::{read::rules, split::Part};
use super::{
    Condition, PathPattern, Template, Variable,
    path::{self, Captures},
    record::values_at,
};
use crate::{Pointer, show};

/// The name of the variable that holds a call's index in its batch.
const PLACE: &str = "place";

/// For the batch call's path and the names of added fields, which cannot contain `{place}`.
const NO_PLACE: usize = 0;

/// Merge rules cannot refer to query parameters.
const NO_QUERY: &str = "";

/// A `[[merge]]` table of a preset.
#[derive(Clone, Debug, Serialize)]
pub struct MergeRule {
    #[serde(serialize_with = "show::text")]
    method: Method,
    #[serde(rename = "path")]
    paths: Vec<PathPattern>,
    only_if: Option<Condition>,
    /// The fields that a body may have. Empty: any.
    #[serde(rename = "fields")]
    allowed_fields: Vec<String>,
    /// The fields that no record of a batch may have, whether from its body or added by the rule.
    forbidden_fields: Vec<String>,
    /// The capture that may be any percent-encoded text, such as an external id.
    #[serde(rename = "decode")]
    decoded_capture: Option<Variable>,
    /// The batch call.
    pub into: Target,
    #[serde(rename = "add")]
    added_fields: Vec<AddedField>,
    #[serde(rename = "key")]
    keys: Vec<Key>,
    runs: Option<Runs>,
    results: Results,
    /// The response statuses that mean that the vendor has written no record of the batch.
    rejects_all: Vec<u16>,
}

/// The batch call of a rule.
#[derive(Clone, Debug, Serialize)]
pub struct Target {
    /// The method of the batch call.
    #[serde(serialize_with = "show::text")]
    pub method: Method,
    /// The path segments of the batch call.
    #[serde(serialize_with = "show::path")]
    path: Vec<Template>,
    /// Where the list of records goes in the batch call's body.
    list_at: Pointer,
    /// The most calls in one batch.
    pub most: usize,
}

/// A field that the rule adds to each call's body, such as the record's id from the path.
#[derive(Clone, Debug, Serialize)]
struct AddedField {
    /// The names that lead to the field, starting at the record.
    #[serde(serialize_with = "show::path")]
    at: Vec<Template>,
    value: Template,
}

/// A value that identifies a call, such as its record's id, so that the call can be found in the batch's
/// response. It is unique within a batch, without regard to case.
#[derive(Clone, Debug, Serialize)]
struct Key {
    value: Variable,
    /// The number of leading characters that are compared. `None`: all.
    length: Option<usize>,
    /// Where a result has the value. If no key says so, results are matched to calls by their order.
    at: Option<Pointer>,
    /// Where the response lists the values of rejected records.
    rejected_at: Option<Pointer>,
}

/// A vendor's bound on the *runs* of a batch. A run is a sequence of records with an equal value, such as
/// their type.
#[derive(Clone, Debug, Serialize)]
struct Runs {
    of: Template,
    most: usize,
}

/// Where the response to a batch lists the results of its calls, and how to read each result.
#[derive(Clone, Debug, Serialize)]
struct Results {
    at: Pointer,
    /// Where a result has its boolean success flag. `None`: every listed result is a success.
    ok_at: Option<Pointer>,
    /// The status that a single call would have had.
    status: u16,
    /// Where a result says whether an upsert has created its record. The status is then 201.
    created_at: Option<Pointer>,
}

/// A call that a rule can merge.
#[derive(Clone, Debug)]
pub struct Item {
    /// The path of the batch call that this call can join.
    pub path: String,
    /// The top-level fields of the call's body.
    fields: BTreeMap<String, Box<RawValue>>,
    /// The named segments of the call's path, such as `("id", "42")`.
    captures: Vec<(String, String)>,
    /// The value of each key, in the order of the rule.
    keys: Vec<KeyValue>,
}

/// One call's value for a [`Key`].
#[derive(Clone, Debug)]
enum KeyValue {
    /// A normalized value from the call's path or body.
    Text(String),
    /// The call's index, which is unknown until the call joins a batch.
    Place,
}

/// The calls of one batch.
pub struct Batch<'r> {
    rule: &'r MergeRule,
    items: Vec<Item>,
    /// The key values of the calls so far, each with the key's index in the rule. Used to keep duplicates out
    /// of the batch.
    used_keys: BTreeSet<(usize, String)>,
}

impl MergeRule {
    /// Prepares a call for merging. Returns `None` if the rule does not cover the call.
    pub fn item(&self, method: &Method, path: &str, body: &[u8]) -> Option<Item> {
        if *method != self.method {
            return None;
        }
        let decoded = self.decode_captures(path)?;
        let captures: Captures<'_> =
            decoded.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        if let Some(condition) = &self.only_if {
            let tested_value = condition.value.find(&captures, NO_QUERY)?;
            if !condition.accepts(&tested_value) {
                return None;
            }
        }

        // A body that is not a JSON object is sent alone, so that the user sees the vendor's error.
        let fields: BTreeMap<String, Box<RawValue>> = serde_json::from_slice(body).ok()?;
        let keys = self.key_values(&captures, body)?;
        let mut item = Item { path: String::new(), keys, captures: decoded, fields };
        if !self.allows_fields(&item) {
            return None;
        }
        item.path =
            self.into.path.iter().map(|segment| format!("/{}", item.fill(segment, NO_PLACE))).collect();
        Some(item)
    }

    /// The named segments of a path, if the rule covers that path.
    fn decode_captures(&self, path: &str) -> Option<Vec<(String, String)>> {
        let segments = path::segments(path);
        let mut unusual_segments: Vec<_> =
            path.split('/').filter(|segment| !segment.bytes().all(is_plain)).collect();
        let mut captures = Vec::new();
        for (name, segment) in self.paths.iter().find_map(|pattern| pattern.captures(&segments))? {
            let may_be_encoded =
                matches!(&self.decoded_capture, Some(Variable::Path(known)) if known == name);
            if may_be_encoded && unusual_segments == [segment] {
                unusual_segments.clear();
                captures.push((name.to_owned(), decode_segment(segment)?));
            } else {
                captures.push((name.to_owned(), segment.to_owned()));
            }
        }
        // The vendor may reject a path with other escapes or unusual characters. Merging replaces the path,
        // and would hide that error.
        unusual_segments.is_empty().then_some(captures)
    }

    /// The call's value for each key of the rule. `None` if a value is missing.
    fn key_values(&self, captures: &Captures<'_>, body: &[u8]) -> Option<Vec<KeyValue>> {
        let document: Value = serde_json::from_slice(body).ok()?;
        let mut keys = Vec::new();
        for key in &self.keys {
            keys.push(match &key.value {
                Variable::Path(name) if name == PLACE => KeyValue::Place,
                Variable::Body(path) => KeyValue::Text(key.normalize(values_at(&document, path).first()?)?),
                variable => KeyValue::Text(key.normalize(&variable.find(captures, NO_QUERY)?.into())?),
            });
        }
        Some(keys)
    }

    /// Whether a record may have both the call's own fields and the fields that the rule adds.
    fn allows_fields(&self, item: &Item) -> bool {
        let mut added_paths = Vec::new();
        for added in &self.added_fields {
            let names = item.names(added);
            // A segment that begins with a digit is an id, so the path means something else.
            let is_named_by_id = added.at.iter().zip(&names).any(|(template, name)| {
                template.variable().is_some() && !name.starts_with(char::is_alphabetic)
            });
            if is_named_by_id {
                return false;
            }
            added_paths.push(names);
        }

        let is_forbidden =
            |name: &str| self.forbidden_fields.iter().any(|field| field.eq_ignore_ascii_case(name));
        if paths_overlap(&added_paths) || added_paths.iter().any(|names| is_forbidden(&names[0])) {
            return false;
        }
        item.fields.keys().all(|name| {
            let is_added = added_paths.iter().any(|names| names[0].eq_ignore_ascii_case(name));
            let is_allowed = self.allowed_fields.is_empty() || self.allowed_fields.contains(name);
            is_allowed && !is_added && !is_forbidden(name)
        })
    }

    /// An empty batch.
    pub fn batch(&self) -> Batch<'_> {
        Batch { rule: self, items: Vec::new(), used_keys: BTreeSet::new() }
    }
}

impl Key {
    /// Normalizes a value for comparison.
    fn normalize(&self, value: &Value) -> Option<String> {
        let text = crate::json::text(value)?.trim().to_lowercase();
        // A vendor writes a numeric id without its leading zeros.
        let text = text.parse::<u64>().map_or(text, |number| number.to_string());
        Some(text.chars().take(self.length.unwrap_or(usize::MAX)).collect())
    }
}

impl Item {
    /// The names that lead to an added field in this call's record.
    fn names(&self, added: &AddedField) -> Vec<String> {
        added.at.iter().map(|name| self.fill(name, NO_PLACE)).collect()
    }

    /// Fills a template with a captured segment of this call's path, or with `place` if the variable is
    /// `{place}`.
    fn fill(&self, template: &Template, place: usize) -> String {
        match template.variable() {
            Some(Variable::Path(name)) if name == PLACE => template.fill(&place.to_string()),
            Some(Variable::Path(name)) => {
                // Reading the preset has checked that the path captures this name.
                let capture = self.captures.iter().find(|(known, _)| known == name);
                template.fill(capture.map_or("", |(_, value)| value))
            }
            _ => template.literal_text(),
        }
    }
}

impl Batch<'_> {
    /// Adds a call. Returns false if the batch is full, has another path, or has a call with the same key.
    pub fn add(&mut self, item: Item) -> bool {
        let mut keys = Vec::new();
        for (key_index, value) in item.keys.iter().enumerate() {
            if let KeyValue::Text(text) = value {
                keys.push((key_index, text.clone()));
            }
        }
        let fits = self.items.len() < self.rule.into.most
            && self.items.first().is_none_or(|first| first.path == item.path)
            && !keys.iter().any(|key| self.used_keys.contains(key));
        if fits {
            self.used_keys.extend(keys);
            self.items.push(item);
        }
        fits
    }

    /// If the batch has too many runs, groups its records by their value, in the order of first appearance.
    /// `calls[i]` belongs to the record at place `i`, and moves with it. The first record stays first.
    pub fn group_runs<T>(&mut self, calls: Vec<T>) -> Vec<T> {
        let Some(Runs { of, most }) = &self.rule.runs else { return calls };
        let values: Vec<_> = self.items.iter().map(|item| item.fill(of, NO_PLACE)).collect();
        if values.chunk_by(PartialEq::eq).count() <= *most {
            return calls;
        }
        let mut members: Vec<_> = self.items.drain(..).zip(calls).collect();
        members.sort_by_cached_key(|(item, _)| {
            let own = item.fill(of, NO_PLACE);
            values.iter().position(|value| *value == own)
        });
        let (items, calls) = members.into_iter().unzip();
        self.items = items;
        calls
    }

    /// The body of the batch call.
    pub fn body(&self) -> String {
        let records: Vec<_> =
            self.items.iter().enumerate().map(|(place, item)| self.record(item, place)).collect();
        let mut body = format!("[{}]", records.join(","));
        // Wrap the list in the objects that lead to it, starting with the innermost.
        for name in self.rule.into.list_at.names().iter().rev() {
            body = format!("{{{}}}", field(name, body));
        }
        body
    }

    /// The JSON object for one call: the fields that the rule adds, and then the call's own fields.
    fn record(&self, item: &Item, place: usize) -> String {
        let mut added = Value::Object(serde_json::Map::new());
        for added_field in &self.rule.added_fields {
            // Indexing creates the objects that are missing on the way.
            let mut target = &mut added;
            for name in item.names(added_field) {
                target = &mut target[name];
            }
            *target = item.fill(&added_field.value, place).into();
        }

        let mut fields = Vec::new();
        if let Value::Object(added) = &added {
            fields.extend(added.iter().map(|(name, value)| field(name, value)));
        }
        fields.extend(item.fields.iter().map(|(name, value)| field(name, value)));
        format!("{{{}}}", fields.join(","))
    }
}

fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)
}

/// Decodes a segment, unless servers could read it in different ways, as with a `+` or a stray `%`.
fn decode_segment(segment: &str) -> Option<String> {
    let has_clear_characters = segment.bytes().all(|byte| is_plain(byte) || b"%@~:".contains(&byte));
    let decoded = percent_decode_str(segment).decode_utf8().ok()?;
    // Each valid escape turns three bytes into one.
    let has_valid_escapes = decoded.len() + 2 * segment.matches('%').count() == segment.len();
    (has_clear_characters && has_valid_escapes).then(|| decoded.into_owned())
}

/// Whether one of these paths into a record equals another, or leads through it.
fn paths_overlap(paths: &[Vec<String>]) -> bool {
    for (index, path) in paths.iter().enumerate() {
        if paths[..index].iter().any(|earlier| path.starts_with(earlier) || earlier.starts_with(path)) {
            return true;
        }
    }
    false
}

/// Formats one member of a JSON object, as `"name":json`.
fn field(name: &str, json: impl std::fmt::Display) -> String {
    format!("{}:{json}", Value::from(name))
}
