//! Transcodes protobuf to JSON.

use std::{fmt::Display, io::Write};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Buf;
use prost::{
    Message as _,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field},
};
use prost_types::{Duration, Timestamp};
use tower::BoxError;

use super::schema::{Field, Kind, Message, SCHEMA, Shape};

/// The field number of the key within a map entry.
const MAP_KEY_FIELD: u32 = 1;

/// Appends a message's JSON to `json`. Relies on how prost encodes: unset fields are omitted, and a list's
/// entries are contiguous.
pub fn write(message: &Message, mut protobuf: &[u8], json: &mut Vec<u8>) -> Result<(), BoxError> {
    json.push(b'{');
    let mut previous_field: Option<&Field> = None;
    while protobuf.has_remaining() {
        let (number, wire_type) = decode_key(&mut protobuf)?;
        let Some(field) = message.by_number(number) else {
            skip_field(wire_type, number, &mut protobuf, DecodeContext::default())?;
            continue;
        };

        write_prefix(field, previous_field, json);
        previous_field = Some(field);

        match (field.shape, wire_type) {
            (Shape::Map, _) => write_map_entry(&field.kind, take_delimited(&mut protobuf)?, json)?,
            (Shape::List, WireType::LengthDelimited) if is_packed(&field.kind) => {
                write_packed_list(&field.kind, take_delimited(&mut protobuf)?, json)?;
            }
            _ => write_value(&field.kind, &mut protobuf, json)?,
        }
    }
    json.extend(previous_field.and_then(closing_bracket));
    json.push(b'}');
    Ok(())
}

/// Writes the JSON between the previous value and a value of `field`: a comma within a list or map, or else
/// text such as `],"key":`.
fn write_prefix(field: &Field, previous_field: Option<&Field>, json: &mut Vec<u8>) {
    if let Some(previous_field) = previous_field {
        if previous_field.number == field.number {
            json.push(b',');
            return;
        }
        json.extend(closing_bracket(previous_field));
        json.push(b',');
    }
    json.extend_from_slice(field.key.as_bytes());
    json.extend(opening_bracket(field));
}

fn opening_bracket(field: &Field) -> Option<u8> {
    match field.shape {
        Shape::One => None,
        Shape::List => Some(b'['),
        Shape::Map => Some(b'{'),
    }
}

fn closing_bracket(field: &Field) -> Option<u8> {
    match field.shape {
        Shape::One => None,
        Shape::List => Some(b']'),
        Shape::Map => Some(b'}'),
    }
}

/// Whether protobuf packs a list of this type into a single length-delimited field.
fn is_packed(kind: &Kind) -> bool {
    !matches!(kind, Kind::String | Kind::Bytes | Kind::Duration | Kind::Timestamp | Kind::Message(_))
}

fn write_packed_list(kind: &Kind, mut values: &[u8], json: &mut Vec<u8>) -> Result<(), BoxError> {
    while values.has_remaining() {
        write_value(kind, &mut values, json)?;
        if values.has_remaining() {
            json.push(b',');
        }
    }
    Ok(())
}

/// Writes a map entry. On the wire it is a message with a key and a value, and each is omitted if it has the
/// default value.
fn write_map_entry(kind: &Kind, mut entry: &[u8], json: &mut Vec<u8>) -> Result<(), BoxError> {
    let mut key: &[u8] = &[];
    let mut value = None;
    while entry.has_remaining() {
        match decode_key(&mut entry)? {
            (MAP_KEY_FIELD, _) => key = take_delimited(&mut entry)?,
            (number, wire_type) => {
                // Remember where the value begins. It is decoded below, after the key has been written.
                value = Some(entry);
                skip_field(wire_type, number, &mut entry, DecodeContext::default())?;
            }
        }
    }
    write_text(key, json)?;
    json.push(b':');
    // For a missing value, decode a single zero byte, which is both the number 0 and an empty
    // length-delimited value.
    write_value(kind, &mut value.unwrap_or(&[0]), json)
}

fn write_value(kind: &Kind, protobuf: &mut &[u8], json: &mut Vec<u8>) -> Result<(), BoxError> {
    match kind {
        Kind::Bool => print(json, decode_varint(protobuf)? != 0),
        Kind::Int32 => print(json, decode_varint(protobuf)? as i32),
        Kind::Uint32 => print(json, decode_varint(protobuf)? as u32),
        // Quote 64-bit integers, because JavaScript numbers have only 53 bits of precision.
        Kind::Int64 => print(json, format_args!("\"{}\"", decode_varint(protobuf)? as i64)),
        Kind::Uint64 => print(json, format_args!("\"{}\"", decode_varint(protobuf)?)),
        Kind::Enum(names) => {
            let number = decode_varint(protobuf)? as i32;
            match names.iter().find(|(known, _)| *known == number) {
                Some((_, name)) => print(json, format_args!("\"{name}\"")),
                None => print(json, number),
            }
        }
        Kind::String => write_text(take_delimited(protobuf)?, json)?,
        Kind::Bytes => print(json, format_args!("\"{}\"", STANDARD.encode(take_delimited(protobuf)?))),
        Kind::Duration => print(json, format_args!("\"{}\"", Duration::decode(take_delimited(protobuf)?)?)),
        Kind::Timestamp => print(json, format_args!("\"{}\"", Timestamp::decode(take_delimited(protobuf)?)?)),
        Kind::Message(index) => write(SCHEMA.at(*index), take_delimited(protobuf)?, json)?,
    }
    Ok(())
}

fn write_text(text: &[u8], json: &mut Vec<u8>) -> Result<(), BoxError> {
    let text = std::str::from_utf8(text)?;
    serde_json::to_writer(json, text).expect("writing a string to a Vec cannot fail");
    Ok(())
}

fn print(json: &mut Vec<u8>, value: impl Display) {
    write!(json, "{value}").expect("writing to a Vec cannot fail");
}

/// Takes the next length-delimited value from the buffer.
fn take_delimited<'b>(protobuf: &mut &'b [u8]) -> Result<&'b [u8], BoxError> {
    let length = prost::decode_length_delimiter(&mut *protobuf)?;
    protobuf.split_off(..length).ok_or_else(|| "a value is shorter than its declared length".into())
}
