//! Transcodes JSON to protobuf.
//!
//! The serde visitors here write protobuf bytes while they parse. Clients never see their error messages:
//! after an error, the caller parses the JSON again with a slower reader, which accepts looser forms (`25`
//! for `"25s"`) and explains errors.

use std::fmt;

use base64::{Engine, engine::general_purpose::STANDARD};
use prost::{
    Message as _, encode_length_delimiter,
    encoding::{WireType, encode_key, encode_varint},
};
use prost_types::{Duration, Timestamp};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::schema::{Field, Kind, Message, SCHEMA, Shape};

/// Transcodes a JSON message, and appends the result to `protobuf`.
pub fn read(message: &Message, json: &[u8], protobuf: &mut Vec<u8>) -> serde_json::Result<()> {
    let mut json = serde_json::Deserializer::from_slice(json);
    json.deserialize_map(MessageReader { message, protobuf })?;
    json.end()
}

/// Reads the fields of a message.
struct MessageReader<'m> {
    message: &'m Message,
    protobuf: &'m mut Vec<u8>,
}

impl<'de> Visitor<'de> for MessageReader<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a message")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let mut seen_fields = 0;
        while let Some(field) = entries.next_key_seed(FieldNameReader(self.message))? {
            let Field { number, kind, shape, .. } = field;
            let value = ValueReader { number: *number, kind, shape: *shape, protobuf: self.protobuf };
            let presence = entries.next_value_seed(value)?;
            if presence == Presence::Set {
                // Reject a duplicate field, or a second field of a oneof. `seen_fields` has one bit for each
                // field that is already set.
                if seen_fields & field.excludes != 0 {
                    return Err(A::Error::custom("only one field of a oneof can be set"));
                }
                seen_fields |= field.bit;
            }
        }
        Ok(())
    }
}

/// Finds a field by its name.
struct FieldNameReader<'m>(&'m Message);

impl<'de, 'm> DeserializeSeed<'de> for FieldNameReader<'m> {
    type Value = &'m Field;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<&'m Field, D::Error> {
        json.deserialize_str(self)
    }
}

impl<'m> Visitor<'_> for FieldNameReader<'m> {
    type Value = &'m Field;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a field")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<&'m Field, E> {
        self.0.by_name(name).ok_or_else(|| E::custom("there is no such field"))
    }
}

/// Whether a JSON value has set its protobuf field. Every value but null does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Set,
    Null,
}

/// Reads a JSON value, and writes it as the protobuf field with this `number`.
struct ValueReader<'m> {
    number: u32,
    /// The type of each value.
    kind: &'m Kind,
    /// Whether the field is a single value, a list or a map.
    shape: Shape,
    protobuf: &'m mut Vec<u8>,
}

impl<'de> DeserializeSeed<'de> for ValueReader<'_> {
    type Value = Presence;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Presence, D::Error> {
        json.deserialize_any(self)
    }
}

impl ValueReader<'_> {
    /// Writes a varint field. `value` is `None` if the JSON value does not fit the field's type.
    fn write_varint<E: Error>(self, value: Option<u64>) -> Result<Presence, E> {
        let (Some(value), Shape::One) = (value, self.shape) else {
            return Err(E::custom("is not in range"));
        };
        encode_key(self.number, WireType::Varint, self.protobuf);
        encode_varint(value, self.protobuf);
        Ok(Presence::Set)
    }

    fn write_bytes<E: Error>(self, bytes: &[u8]) -> Result<Presence, E> {
        if self.shape != Shape::One {
            return Err(E::custom("is a list or a map"));
        }
        encode_key(self.number, WireType::LengthDelimited, self.protobuf);
        encode_length_delimiter(bytes.len(), self.protobuf).map_err(E::custom)?;
        self.protobuf.extend_from_slice(bytes);
        Ok(Presence::Set)
    }
}

impl<'de> Visitor<'de> for ValueReader<'_> {
    type Value = Presence;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value of the field's type")
    }

    fn visit_unit<E: Error>(self) -> Result<Presence, E> {
        Ok(Presence::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Presence, E> {
        let value = matches!(self.kind, Kind::Bool).then_some(u64::from(value));
        self.write_varint(value)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Presence, E> {
        let number = match self.kind {
            Kind::Uint64 => Some(number),
            Kind::Uint32 => u32::try_from(number).ok().map(u64::from),
            Kind::Int64 => i64::try_from(number).ok().map(|number| number as u64),
            Kind::Int32 => i32::try_from(number).ok().map(|number| number as u64),
            _ => None,
        };
        self.write_varint(number)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Presence, E> {
        match self.kind {
            Kind::String => self.write_bytes(text.as_bytes()),
            Kind::Bytes => self.write_bytes(&STANDARD.decode(text).map_err(E::custom)?),
            Kind::Duration => {
                let duration: Duration = text.parse().map_err(E::custom)?;
                if duration.seconds < 0 || duration.nanos < 0 {
                    return Err(E::custom("is negative"));
                }
                self.write_bytes(&duration.encode_to_vec())
            }
            Kind::Timestamp => {
                self.write_bytes(&text.parse::<Timestamp>().map_err(E::custom)?.encode_to_vec())
            }
            Kind::Enum(names) => {
                let number = names.iter().find(|(_, name)| name == text).map(|(number, _)| *number as u64);
                self.write_varint(number)
            }
            // Integers may be quoted, as in `"cost": "7"`.
            _ => match text.parse() {
                Ok(number) => self.visit_u64(number),
                Err(_) => Err(E::custom("is no number")),
            },
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Presence, A::Error> {
        let ValueReader { number, kind, shape: Shape::List, protobuf } = self else {
            return Err(A::Error::custom("is no list"));
        };
        while let Some(presence) =
            items.next_element_seed(ValueReader { number, kind, shape: Shape::One, protobuf })?
        {
            reject_null(presence)?;
        }
        Ok(Presence::Set)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Presence, A::Error> {
        match (self.shape, self.kind) {
            (Shape::One, Kind::Message(index)) => with_length(self.number, self.protobuf, |protobuf| {
                MessageReader { message: SCHEMA.at(*index), protobuf }.visit_map(entries)
            })?,
            (Shape::Map, kind) => {
                while let Some(key) = entries.next_key::<String>()? {
                    with_length(self.number, self.protobuf, |protobuf| {
                        write_map_entry(&key, kind, &mut entries, protobuf)
                    })?;
                }
            }
            _ => return Err(A::Error::custom("is no message")),
        }
        Ok(Presence::Set)
    }
}

/// Writes `key` and the next value of `entries` as a map entry: a message with the key in field 1 and the
/// value in field 2.
fn write_map_entry<'de, A: MapAccess<'de>>(
    key: &str,
    kind: &Kind,
    entries: &mut A,
    protobuf: &mut Vec<u8>,
) -> Result<(), A::Error> {
    let key_field = ValueReader { number: 1, kind: &Kind::String, shape: Shape::One, protobuf };
    key_field.write_bytes::<A::Error>(key.as_bytes())?;
    let value_field = ValueReader { number: 2, kind, shape: Shape::One, protobuf };
    reject_null(entries.next_value_seed(value_field)?)
}

fn reject_null<E: Error>(presence: Presence) -> Result<(), E> {
    if presence == Presence::Set { Ok(()) } else { Err(E::custom("an entry must not be null")) }
}

/// Appends a length-delimited field whose content `write` produces.
fn with_length<E: Error>(
    number: u32,
    protobuf: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    encode_key(number, WireType::LengthDelimited, protobuf);
    let start = protobuf.len();
    write(protobuf)?;
    let end = protobuf.len();

    // The length is known only now. Append it, then rotate it in front of the content.
    encode_length_delimiter(end - start, protobuf).map_err(E::custom)?;
    let length_bytes = protobuf.len() - end;
    protobuf[start..].rotate_right(length_bytes);
    Ok(())
}
