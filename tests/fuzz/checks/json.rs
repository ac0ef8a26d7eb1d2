//! Checks that the streaming JSON scanner finds the same values as `serde_json`, both for excerpts of
//! responses and for prompts.
//!
//! An *excerpt* is a copy of a document with only the values at selected paths. A *prompt* is the body of a
//! request to an LLM.

use std::collections::BTreeMap;

use serde_json::Value;
use tollgate_vendors::{
    Pointer,
    body::{BodyReader, Piece, ReadOptions},
    preset::Presets,
    usage::PromptReader,
};

use super::input::{expand_padding, parse_whole_and_chunked};

/// The paths that the excerpt keeps. `*` matches any field or list index. The last name tests escaping.
const KEPT_PATHS: [&[&str]; 4] = [&["usage"], &["errors", "*", "code"], &["*", "1"], &["é/\n"]];

/// Documents that are nested more deeply are not compared.
const DEPTH_MAX: usize = 64;

/// The scanner truncates a JSON token to this length.
const TOKEN_BYTES_MAX: usize = 512;

/// A truncated token still has this many bytes of a decoded string, even if every byte is escaped.
const TEXT_BYTES_KEPT: usize = 80;

/// The strings, numbers and booleans of a document, by their paths.
type Leaves<'v> = BTreeMap<Vec<String>, &'v Value>;

/// The output of the streaming scanner.
#[derive(Debug, PartialEq)]
pub struct Scan {
    /// One excerpt for each JSON document.
    pub pieces: Vec<Piece>,
    /// The number of values at `/*/data`.
    data_count: u64,
}

pub fn check(input: &[u8]) {
    let body = expand_padding(input);
    let document = parse_if_comparable(&body);
    check_response_scanner(&body, document.as_ref());
    check_prompt_reader(&body, document.as_ref());
}

/// Scans the body as a response. Compares the result with `document`, if `serde_json` could provide one.
fn check_response_scanner(body: &[u8], document: Option<&Value>) {
    let Scan { pieces, data_count } = parse_whole_and_chunked(body, scan);

    let Some(document) = document else { return };
    let [Piece::Excerpt(excerpt)] = &pieces[..] else { panic!("expected one excerpt, got {pieces:?}") };
    check_excerpt(excerpt, document);
    let with_data = children(document).into_iter().filter(|(_, child)| is_present(&child["data"]));
    assert_eq!(data_count, with_data.count() as u64);
}

/// Reads the body as a request to OpenAI. Compares the result with `document`, if `serde_json` could provide
/// one.
fn check_prompt_reader(body: &[u8], document: Option<&Value>) {
    let form = Presets::embedded().get("openai").unwrap().usage.as_ref().unwrap();
    let prompt = parse_whole_and_chunked(body, |chunks| {
        let mut reader = PromptReader::new(form.clone());
        chunks.iter().for_each(|chunk| reader.feed(chunk));
        reader.finish()
    });
    // Even if nothing is in the vendor's prompt cache, the estimate of uncached tokens must not exceed that
    // of all input tokens.
    assert!(prompt.uncached(|_| false) <= prompt.first_guess());

    let Some(document) = document else { return };
    match (&prompt.model, document["model"].as_str()) {
        (Some(found), Some(model)) => assert!(is_same_or_truncated(found, model), "{found:?} for {model:?}"),
        (found, model) => assert_eq!(found.as_deref(), model),
    }
    assert_eq!(prompt.is_background, is_present(&document["background"]));

    // The lowest token limit applies to each of the `n` requested choices.
    let limit_fields = ["max_tokens", "max_completion_tokens", "max_output_tokens"];
    let limit = limit_fields.iter().filter_map(|name| document[name].as_u64()).min();
    let choices = document["n"].as_u64().unwrap_or(1);
    assert_eq!(prompt.max_output(), limit.map(|limit| limit.saturating_mul(choices)));
}

/// Runs the streaming scanner on the chunks of a body.
pub fn scan(chunks: &[&[u8]]) -> Scan {
    let fields = KEPT_PATHS.map(pointer).into();
    let mut reader = BodyReader::new(ReadOptions {
        fields,
        counted: Some(pointer(&["*", "data"])),
        ..ReadOptions::default()
    });
    let pieces = chunks.iter().flat_map(|chunk| reader.feed(chunk)).collect();
    Scan { pieces, data_count: reader.count() }
}

/// Asserts that the excerpt has only the document's values under `KEPT_PATHS`, and all of them if they are
/// small enough.
fn check_excerpt(excerpt: &Value, document: &Value) {
    let found = leaves(excerpt);
    let mut expected = leaves(document);
    expected.retain(|path, _| KEPT_PATHS.iter().any(|kept| is_under(path, kept)));
    for (path, value) in &found {
        match (value, expected.get(path)) {
            (Value::String(found), Some(Value::String(text))) => {
                assert!(is_same_or_truncated(found, text), "{found:?}")
            }
            (_, expected) => assert_eq!(Some(value), expected, "at {path:?}"),
        }
    }

    // A large excerpt may leave values out. So estimate its size, and demand all values only up to 4 KiB.
    if estimated_bytes(&expected) <= 4 << 10 {
        assert_eq!(found.keys().collect::<Vec<_>>(), expected.keys().collect::<Vec<_>>());
        let codes = pointer(KEPT_PATHS[1]);
        let numbers = |json| codes.select(json).into_iter().filter_map(Value::as_u64).collect::<Vec<_>>();
        assert_eq!(numbers(excerpt), numbers(document), "the order differs");
    }
}

/// Whether `path` begins with `prefix`, in which `*` matches any name.
fn is_under(path: &[String], prefix: &[&str]) -> bool {
    prefix.len() <= path.len()
        && prefix.iter().zip(path).all(|(wanted, name)| *wanted == "*" || wanted == name)
}

/// Estimates the size of an excerpt with these values.
fn estimated_bytes(leaves: &Leaves<'_>) -> usize {
    const OVERHEAD_PER_NAME: usize = 6;
    const NUMBER_OR_BOOLEAN_BYTES: usize = 8;

    let mut bytes = 0;
    for (path, value) in leaves {
        bytes += path.iter().map(|name| name.len() + OVERHEAD_PER_NAME).sum::<usize>();
        bytes += value.as_str().map_or(NUMBER_OR_BOOLEAN_BYTES, str::len);
    }
    bytes
}

/// Parses the body if both parsers must agree on it: it is an object or a list, is within the scanner's size
/// limits, and repeats no field name within an object. JSON does not define what a repeated name means.
fn parse_if_comparable(body: &[u8]) -> Option<Value> {
    let document: Value = serde_json::from_slice(body).ok()?;
    if !document.is_object() && !document.is_array() {
        return None;
    }
    let outside_strings = without_strings(str::from_utf8(body).ok()?);
    // Each colon outside a string belongs to one field. If fewer fields were parsed, a name was repeated.
    let has_unique_names = count_fields(&document, 0)? == outside_strings.matches(':').count();
    let has_short_tokens = outside_strings.split([',', ':']).all(|token| token.len() <= TOKEN_BYTES_MAX);
    (has_unique_names && has_short_tokens).then_some(document)
}

/// Removes all strings from valid JSON: `{"a":1}` becomes `{:1}`.
fn without_strings(json: &str) -> String {
    // Without escaped backslashes and quotes, each quote opens or closes a string.
    let unescaped = json.replace(r"\\", "").replace(r#"\""#, "");
    unescaped.split('"').step_by(2).collect()
}

/// The number of fields at all depths. `None` if a name is too long, or a value too deep.
fn count_fields(value: &Value, depth: usize) -> Option<usize> {
    let mut count = 0;
    for (name, child) in children(value) {
        if name.len() > TEXT_BYTES_KEPT || depth >= DEPTH_MAX {
            return None;
        }
        count += usize::from(value.is_object()) + count_fields(child, depth + 1)?;
    }
    Some(count)
}

fn leaves(document: &Value) -> Leaves<'_> {
    let mut leaves = Leaves::new();
    let mut pending = vec![(Vec::new(), document)];
    while let Some((path, value)) = pending.pop() {
        pending
            .extend(children(value).into_iter().map(|(name, child)| ([&path[..], &[name]].concat(), child)));
        if value.is_string() || value.is_number() || value.is_boolean() {
            leaves.insert(path, value);
        }
    }
    leaves
}

fn children(value: &Value) -> Vec<(String, &Value)> {
    match value {
        Value::Array(items) => {
            items.iter().enumerate().map(|(index, item)| (index.to_string(), item)).collect()
        }
        Value::Object(fields) => fields.iter().map(|(name, field)| (name.clone(), field)).collect(),
        _ => Vec::new(),
    }
}

/// Whether `found` is `text`, or a truncation of it that keeps at least `TEXT_BYTES_KEPT` bytes.
fn is_same_or_truncated(found: &str, text: &str) -> bool {
    found == text || found.len() >= TEXT_BYTES_KEPT && text.starts_with(found)
}

/// Whether the value is anything but `null`, `false`, or an empty string, list or object.
fn is_present(value: &Value) -> bool {
    value.is_number()
        || *value == true
        || value.as_str().is_some_and(|text| !text.is_empty())
        || !children(value).is_empty()
}

fn pointer(names: &[&str]) -> Pointer {
    names.iter().map(|name| format!("/{}", name.replace('/', "~1"))).collect::<String>().parse().unwrap()
}
