//! Reads any message of the API from JSON, in the forms that programs and people write: names as in the
//! `.proto` or in camel case, durations as `"25s"` or a number of seconds, enum words in any letter case,
//! numbers in quotes, and HTTP headers with a list of values.

use std::{collections::HashMap, fmt};

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value};
use serde_json::{Map, Value as Json};

use super::values::Shown;
use crate::{
    message::{Fields, Invalid},
    nearest,
    reflect::{DURATION, TIMESTAMP, is_duration, is_headers, oneof},
};

/// No list of the API may have more messages. Reading stops at a longer list, because each message in it
/// could take kilobytes.
const LISTED_MESSAGES_MAX: usize = 1_000;

/// How to read a string in a field of bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Bytes {
    /// As base64, like protobuf's JSON.
    Base64,
    /// As plain text. To send binary data, append `_base64` to the name of the field.
    Text,
}

/// Reads a message.
///
/// # Errors
///
/// Names every field that is wrong.
pub fn read(descriptor: &MessageDescriptor, json: &Json, bytes: Bytes) -> Result<DynamicMessage, Invalid> {
    let mut reader = Reader { faults: Fields::default(), bytes };
    let message = reader.message(descriptor, json, FieldPath::Root);
    reader.faults.finish(message)
}

/// Like [`read`], for the entries of an object.
///
/// # Errors
///
/// Names every field that is wrong.
pub fn read_object(
    descriptor: &MessageDescriptor,
    entries: &Map<String, Json>,
    bytes: Bytes,
) -> Result<DynamicMessage, Invalid> {
    let mut reader = Reader { faults: Fields::default(), bytes };
    let message = reader.object(descriptor, entries, FieldPath::Root);
    reader.faults.finish(Some(message))
}

pub(super) struct Reader {
    faults: Fields,
    pub(super) bytes: Bytes,
}

/// The path of a value, for errors. Each step refers to its parent: an `Item` is in a list, and an `Entry` is
/// in a map.
#[derive(Clone, Copy)]
pub(super) enum FieldPath<'a> {
    Root,
    Field(&'a FieldPath<'a>, &'a str),
    Item(&'a FieldPath<'a>, usize),
    Entry(&'a FieldPath<'a>, &'a str),
}

impl fmt::Display for FieldPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FieldPath::Root => f.write_str("(message)"),
            FieldPath::Field(FieldPath::Root, name) => f.write_str(name),
            FieldPath::Field(parent, name) => write!(f, "{parent}.{name}"),
            FieldPath::Item(parent, index) => write!(f, "{parent}[{index}]"),
            FieldPath::Entry(parent, key) => write!(f, "{parent}[{key:?}]"),
        }
    }
}

impl Reader {
    /// Records an error. Always returns `None`, so that a reading function can return its result.
    pub(super) fn reject<T>(&mut self, place: FieldPath<'_>, problem: impl fmt::Display) -> Option<T> {
        self.faults.reject(place.to_string(), problem);
        None
    }

    pub(super) fn message(
        &mut self,
        descriptor: &MessageDescriptor,
        json: &Json,
        place: FieldPath<'_>,
    ) -> Option<DynamicMessage> {
        if descriptor.full_name() == DURATION {
            return self.duration(descriptor, json, place);
        }
        if descriptor.full_name() == TIMESTAMP {
            return self.timestamp(descriptor, json, place);
        }
        let Json::Object(entries) = json else {
            return self.reject(place, format_args!("must be an object, not {}", Shown(json)));
        };
        Some(self.object(descriptor, entries, place))
    }

    fn object(
        &mut self,
        descriptor: &MessageDescriptor,
        entries: &Map<String, Json>,
        place: FieldPath<'_>,
    ) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for (name, json) in entries {
            if let Some((field, encoding)) = self.find_field(descriptor, name) {
                self.read_field(&mut message, &field, encoding, json, FieldPath::Field(&place, field.name()));
            } else if !is_oneof_tag(descriptor, name, json, entries) {
                let known: Vec<_> = descriptor.fields().collect();
                let problem = nearest::unknown(name, known.iter().map(FieldDescriptor::name));
                self.reject::<()>(FieldPath::Field(&place, name), problem);
            }
        }
        message
    }

    /// Sets one field of `message` from `json`, or records why it cannot be set.
    fn read_field(
        &mut self,
        message: &mut DynamicMessage,
        field: &FieldDescriptor,
        encoding: Bytes,
        json: &Json,
        place: FieldPath<'_>,
    ) {
        if means_absent(json, field) {
            return;
        }
        if let Some(other) = conflicting_field(message, field) {
            self.reject::<()>(place, format_args!("cannot be given together with `{}`", other.name()));
            return;
        }

        // The suffix `_base64` changes the encoding for this field only.
        let outer_encoding = std::mem::replace(&mut self.bytes, encoding);
        let value = self.field_value(field, json, place);
        self.bytes = outer_encoding;
        if let Some(value) = value {
            message.set_field(field, value);
        }
    }

    /// Finds the field for a name, and how its bytes are encoded.
    fn find_field(&self, descriptor: &MessageDescriptor, name: &str) -> Option<(FieldDescriptor, Bytes)> {
        let plain = descriptor.get_field_by_name(name).or_else(|| descriptor.get_field_by_json_name(name));
        if let Some(field) = plain {
            return Some((field, self.bytes));
        }
        if let Some(name) = name.strip_suffix("_seconds") {
            let field = descriptor.get_field_by_name(name).filter(is_duration)?;
            return Some((field, self.bytes));
        }
        let field = descriptor.get_field_by_name(name.strip_suffix("_base64")?)?;
        if field.kind() == Kind::Bytes { Some((field, Bytes::Base64)) } else { None }
    }

    fn field_value(&mut self, field: &FieldDescriptor, json: &Json, place: FieldPath<'_>) -> Option<Value> {
        if field.is_map() {
            return self.map(field, json, place);
        }
        if !field.is_list() {
            return self.value(&field.kind(), json, place);
        }

        let Json::Array(items) = json else {
            return self.reject(place, format_args!("must be a list, not {}", Shown(json)));
        };
        if items.len() > LISTED_MESSAGES_MAX && field.kind().as_message().is_some() {
            let problem = format_args!(
                "has {} items, and no list may have more than {LISTED_MESSAGES_MAX}",
                items.len()
            );
            return self.reject(place, problem);
        }
        let mut values = Vec::new();
        for (index, item) in items.iter().enumerate() {
            if let Some(value) = self.value(&field.kind(), item, FieldPath::Item(&place, index)) {
                values.push(value);
            }
        }
        Some(Value::List(values))
    }

    fn map(&mut self, field: &FieldDescriptor, json: &Json, place: FieldPath<'_>) -> Option<Value> {
        let (Json::Object(entries), Kind::Message(entry)) = (json, field.kind()) else {
            return self.reject(place, format_args!("must be an object, not {}", Shown(json)));
        };
        let kind = entry.map_entry_value_field().kind();
        let mut map = HashMap::with_capacity(entries.len());
        for (key, json) in entries {
            let place = FieldPath::Entry(&place, key);
            let value =
                if is_headers(field) { self.header(json, place) } else { self.value(&kind, json, place) };
            if let Some(value) = value {
                map.insert(MapKey::String(key.clone()), value);
            }
        }
        Some(Value::Map(map))
    }

    /// Reads a header as HTTP libraries give it: one value, a list of values, or null if it is missing. A
    /// list is joined with commas, as in RFC 9110, section 5.3.
    fn header(&mut self, json: &Json, place: FieldPath<'_>) -> Option<Value> {
        let items = match json {
            Json::Null => return None,
            Json::Array(items) => items,
            _ => return self.value(&Kind::String, json, place),
        };
        let mut values = Vec::new();
        for (index, item) in items.iter().enumerate() {
            if let Some(Value::String(value)) =
                self.value(&Kind::String, item, FieldPath::Item(&place, index))
            {
                values.push(value);
            }
        }
        if values.is_empty() { None } else { Some(Value::String(values.join(", "))) }
    }
}

/// Null means absent. So does an empty string in a field that is not text: tools send it for a blank form
/// field.
fn means_absent(json: &Json, field: &FieldDescriptor) -> bool {
    let is_text = !field.is_list() && matches!(field.kind(), Kind::String | Kind::Bytes);
    json.is_null() || (!is_text && json == "")
}

/// Whether this is an entry such as `"kind": "token_bucket"`, which the writer adds next to the field of a
/// `oneof`.
fn is_oneof_tag(
    descriptor: &MessageDescriptor,
    name: &str,
    json: &Json,
    entries: &Map<String, Json>,
) -> bool {
    // Protobuf wraps each `optional` field in a synthetic `oneof`, which does not count.
    let is_kind = |oneof: prost_reflect::OneofDescriptor| !oneof.is_synthetic() && oneof.name() == name;
    descriptor.oneofs().any(is_kind) && json.as_str().is_some_and(|kind| entries.contains_key(kind))
}

/// Another field of the same `oneof` that is already set.
fn conflicting_field(message: &DynamicMessage, field: &FieldDescriptor) -> Option<FieldDescriptor> {
    let oneof = oneof(field)?;
    oneof.fields().find(|other| other != field && message.has_field(other))
}
