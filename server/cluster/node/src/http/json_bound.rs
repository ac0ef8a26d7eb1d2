//! Measures a JSON message before it is decoded, and refuses one that has too many items.
//!
//! The bound on a message's bytes is not enough: `{"a":1}` takes 1.4 kB once it is decoded. The scan here
//! builds nothing. It knows no schema, so it also covers fields that the API does not have.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use tollgate_definitions::message::Invalid;

use crate::{
    descriptors::API,
    grpc::{CALL_LISTS, CALLS_MAX, ITEMS_MAX, check_count, too_many_items},
};

/// The memory for an object: one node of a B-tree as JSON, and another as a message.
const OBJECT_BYTES: usize = 1_400;

/// The memory for an item of a list, or for an entry of an object, without its text.
const VALUE_BYTES: usize = 130;

/// The memory for each byte of the text, which exists as received, as JSON, as a message and as protobuf.
const TEXT_FACTOR: usize = 4;

/// The most memory for a message. A full batch needs about 35 MB if each request has all its alternatives,
/// each with amounts.
const MEMORY_BYTES_MAX: usize = 40_000_000;

/// Returns the memory that decoding `text` may need.
///
/// # Errors
///
/// If `text` is not JSON, or has too many items. The error then names the longest list.
pub fn memory_to_decode(text: &[u8]) -> Result<usize, Invalid> {
    let mut counts = Counts::default();
    let scan = Scan { counts: &mut counts, depth: 0 };
    scan.deserialize(&mut serde_json::Deserializer::from_slice(text)).map_err(not_json)?;

    if let Some((field, calls)) = counts.oversized_call_list {
        check_count(field, calls)?;
    }
    let memory = TEXT_FACTOR * text.len() + OBJECT_BYTES * counts.objects + VALUE_BYTES * counts.values;
    if counts.items > ITEMS_MAX {
        return Err(too_many_items(&field_name(&counts.longest_list), counts.longest_list_items));
    }
    if memory > MEMORY_BYTES_MAX {
        // Blame a list only if it is longer than a batch.
        let is_list_long = counts.longest_list_items > CALLS_MAX;
        let field = field_name(if is_list_long { &counts.longest_list } else { "" });
        let problem = format_args!(
            "is too large: the message has {} objects and {} values, so send fewer at a time",
            counts.objects, counts.values
        );
        return Err(Invalid::field(field, problem));
    }
    Ok(memory)
}

/// The error for a body that cannot be parsed.
pub fn not_json(error: serde_json::Error) -> Invalid {
    Invalid::field("(message)", format_args!("is not valid JSON: {error}"))
}

/// The name that errors use for a key, which is that of the `.proto` files, and not its camel case.
fn field_name(key: &str) -> String {
    if key.is_empty() {
        return "(message)".to_owned();
    }
    let field = API.all_messages().find_map(|message| message.get_field_by_json_name(key));
    field.map_or_else(|| key.to_owned(), |field| field.name().to_owned())
}

#[derive(Default)]
struct Counts {
    objects: usize,
    /// The items of all lists.
    items: usize,
    /// The items of all lists, and the entries of all objects.
    values: usize,
    /// The key of the longest list. Empty if the message itself is a list.
    longest_list: String,
    longest_list_items: usize,
    /// The name and the length of a list that has more calls than a batch may have.
    oversized_call_list: Option<(&'static str, usize)>,
}

/// Counts one value. Its result is the length of the value if that is a list, or of the longest list directly
/// within it, and otherwise 0. serde_json bounds the depth.
struct Scan<'c> {
    counts: &'c mut Counts,
    depth: usize,
}

impl Scan<'_> {
    fn nested(&mut self) -> Scan<'_> {
        Scan { counts: self.counts, depth: self.depth + 1 }
    }

    fn record_list(&mut self, key: &str, items: usize) {
        if items > self.counts.longest_list_items {
            self.counts.longest_list_items = items;
            key.clone_into(&mut self.counts.longest_list);
        }
        if self.depth == 0
            && items > CALLS_MAX
            && let Some(field) = CALL_LISTS.into_iter().find(|field| *field == key)
        {
            self.counts.oversized_call_list = Some((field, items));
        }
    }
}

impl<'de> DeserializeSeed<'de> for Scan<'_> {
    type Value = usize;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<usize, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Scan<'_> {
    type Value = usize;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("any JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<usize, A::Error> {
        self.counts.objects += 1;
        while let Some(key) = entries.next_key::<String>()? {
            self.counts.values += 1;
            let items = entries.next_value_seed(self.nested())?;
            self.record_list(&key, items);
        }
        Ok(0)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<usize, A::Error> {
        let mut items = 0;
        let mut longest_within = 0;
        while let Some(within) = list.next_element_seed(self.nested())? {
            items += 1;
            longest_within = longest_within.max(within);
        }
        self.counts.items += items;
        self.counts.values += items;
        let longest = longest_within.max(items);
        if self.depth == 0 {
            self.record_list("", longest);
        }
        Ok(longest)
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<usize, E> {
        Ok(0)
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<usize, E> {
        Ok(0)
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<usize, E> {
        Ok(0)
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<usize, E> {
        Ok(0)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<usize, E> {
        Ok(0)
    }

    fn visit_unit<E: Error>(self) -> Result<usize, E> {
        Ok(0)
    }
}
