//! Reads single values from JSON: numbers, enum words, durations, times and bytes.
//!
//! For an invalid value, each method calls `reject`, which records a fault at the field `place` and returns
//! `None`.

use std::{fmt, time::Duration};

use base64::{
    Engine,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use prost_reflect::{DynamicMessage, EnumDescriptor, Kind, MessageDescriptor, Value};
use serde_json::Value as Json;

use super::read::{Bytes, FieldPath, Reader};
use crate::{
    duration, nearest,
    reflect::{enum_variants, short_enum_name},
};

/// Base64 with or without padding, as clients of all kinds send it.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// 2^53. Above it, a float cannot represent every integer.
const EXACT_FLOAT_LIMIT: f64 = 9_007_199_254_740_992.0;

impl Reader {
    pub(super) fn value(&mut self, kind: &Kind, json: &Json, place: FieldPath<'_>) -> Option<Value> {
        match kind {
            Kind::Message(descriptor) => self.message(descriptor, json, place).map(Value::Message),
            Kind::Enum(descriptor) => self.enum_number(descriptor, json, place).map(Value::EnumNumber),
            Kind::Bool => self.boolean(json, place),
            Kind::String => self.string(json, place),
            Kind::Bytes => self.bytes(json, place),
            Kind::Uint32 | Kind::Fixed32 => {
                self.integer(json, place, 0, u32::MAX.into()).map(|number| Value::U32(number as u32))
            }
            Kind::Uint64 | Kind::Fixed64 => {
                self.integer(json, place, 0, u64::MAX.into()).map(|number| Value::U64(number as u64))
            }
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => self
                .integer(json, place, i32::MIN.into(), i32::MAX.into())
                .map(|number| Value::I32(number as i32)),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => self
                .integer(json, place, i64::MIN.into(), i64::MAX.into())
                .map(|number| Value::I64(number as i64)),
            Kind::Float | Kind::Double => self.reject(place, "is a float field, which is not supported"),
        }
    }

    fn boolean(&mut self, json: &Json, place: FieldPath<'_>) -> Option<Value> {
        match json {
            Json::Bool(boolean) => Some(Value::Bool(*boolean)),
            Json::String(text) if text.eq_ignore_ascii_case("true") => Some(Value::Bool(true)),
            Json::String(text) if text.eq_ignore_ascii_case("false") => Some(Value::Bool(false)),
            _ => self.reject(place, format_args!("must be true or false, not {}", Shown(json))),
        }
    }

    fn string(&mut self, json: &Json, place: FieldPath<'_>) -> Option<Value> {
        match json {
            Json::String(text) => Some(Value::String(text.clone())),
            // Some tools send ids as numbers.
            Json::Number(_) => {
                self.integer(json, place, 0, i64::MAX.into()).map(|number| Value::String(number.to_string()))
            }
            _ => self.reject(place, format_args!("must be a string, not {}", Shown(json))),
        }
    }

    fn integer(&mut self, json: &Json, place: FieldPath<'_>, min: i128, max: i128) -> Option<i128> {
        let number = match json {
            Json::Number(number) => exact_integer(number),
            Json::String(text) => text.trim().parse().ok(),
            _ => None,
        };

        match number {
            Some(number) if (min..=max).contains(&number) => Some(number),
            _ => self.reject(
                place,
                format_args!("must be a whole number from {min} to {max}, not {}", Shown(json)),
            ),
        }
    }

    fn enum_number(&mut self, descriptor: &EnumDescriptor, json: &Json, place: FieldPath<'_>) -> Option<i32> {
        // Accept an enum's number only when reading protobuf's own JSON format, which `Bytes::Base64`
        // indicates.
        if self.bytes == Bytes::Base64
            && let Some(number) = json.as_i64()
        {
            return match i32::try_from(number) {
                Ok(number) => Some(number),
                Err(_) => self.reject(place, "is out of range for an enum"),
            };
        }

        // Accept both `PRIORITY_HIGH` and `high`.
        if let Some(text) = json.as_str() {
            for value in descriptor.values() {
                let short_name = short_enum_name(descriptor, value.name());
                if nearest::is_spelt_alike(value.name(), text) || nearest::is_spelt_alike(&short_name, text) {
                    return Some(value.number());
                }
            }
        }
        let known: Vec<_> = enum_variants(descriptor).into_iter().map(|(word, _)| word).collect();
        self.reject(place, format_args!("must be one of `{}`, not {}", known.join("`, `"), Shown(json)))
    }

    fn bytes(&mut self, json: &Json, place: FieldPath<'_>) -> Option<Value> {
        let bytes = match (json, self.bytes) {
            (Json::String(text), Bytes::Text) => text.clone().into_bytes(),
            (Json::String(text), Bytes::Base64) => {
                // Also accept the URL-safe alphabet.
                match BASE64.decode(text.replace('-', "+").replace('_', "/")) {
                    Ok(bytes) => bytes,
                    Err(_) => return self.reject(place, "must be base64"),
                }
            }
            // Serialize any other value again. It may be a vendor's response body that the caller's tool has
            // already parsed.
            (json, Bytes::Text) => json.to_string().into_bytes(),
            (json, Bytes::Base64) => {
                return self.reject(place, format_args!("must be base64, not {}", Shown(json)));
            }
        };
        Some(Value::Bytes(bytes.into()))
    }

    pub(super) fn duration(
        &mut self,
        descriptor: &MessageDescriptor,
        json: &Json,
        place: FieldPath<'_>,
    ) -> Option<DynamicMessage> {
        let Some(parsed) = parse_duration(json) else {
            let shown = Shown(json);
            let problem =
                format_args!("must be a number of seconds, or a string such as \"25s\", not {shown}");
            return self.reject(place, problem);
        };

        let mut message = DynamicMessage::new(descriptor.clone());
        message.set_field_by_name("seconds", Value::I64(parsed.as_secs() as i64));
        message.set_field_by_name("nanos", Value::I32(parsed.subsec_nanos() as i32));
        Some(message)
    }

    pub(super) fn timestamp(
        &mut self,
        descriptor: &MessageDescriptor,
        json: &Json,
        place: FieldPath<'_>,
    ) -> Option<DynamicMessage> {
        let Some(parsed) = json.as_str().and_then(|text| text.parse::<jiff::Timestamp>().ok()) else {
            let shown = Shown(json);
            let problem = format_args!(
                "must be a time with an offset, such as \"2027-01-05T02:00:00Z\" (a URL has %2B for +), not {shown}"
            );
            return self.reject(place, problem);
        };

        // Protobuf's nanoseconds count forwards, also before 1970.
        let nanos = parsed.as_nanosecond();
        let mut message = DynamicMessage::new(descriptor.clone());
        message.set_field_by_name("seconds", Value::I64(nanos.div_euclid(1_000_000_000) as i64));
        message.set_field_by_name("nanos", Value::I32(nanos.rem_euclid(1_000_000_000) as i32));
        Some(message)
    }
}

/// Parses a number of seconds, or a text such as `25s`. The seconds must fit into protobuf's `i64`.
fn parse_duration(json: &Json) -> Option<Duration> {
    let parsed = match json {
        Json::Number(number) => number.as_f64().and_then(from_seconds),
        Json::String(text) => {
            // Protobuf writes `0.25s`.
            let number = text.trim().strip_suffix('s').unwrap_or(text).trim().parse().ok();
            number.and_then(from_seconds).or_else(|| duration::parse(text).ok())
        }
        _ => None,
    };

    parsed.filter(|parsed| i64::try_from(parsed.as_secs()).is_ok())
}

fn from_seconds(seconds: f64) -> Option<Duration> {
    Duration::try_from_secs_f64(seconds).ok()
}

/// Converts a number such as `5` or `5.0`. Returns `None` if it has a fraction, or may have been rounded.
fn exact_integer(number: &serde_json::Number) -> Option<i128> {
    if let Some(integer) = number.as_u64() {
        return Some(integer.into());
    }
    if let Some(integer) = number.as_i64() {
        return Some(integer.into());
    }
    let float = number.as_f64()?;
    let is_exact = float.fract() == 0.0 && float.abs() < EXACT_FLOAT_LIMIT;
    if is_exact { Some(float as i128) } else { None }
}

const SHOWN_CHARACTERS_MAX: usize = 40;

/// Shows a value in an error, shortened if necessary.
pub(super) struct Shown<'a>(pub(super) &'a Json);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Json::Null => f.write_str("null"),
            Json::Bool(_) | Json::Number(_) => write!(f, "{}", self.0),
            Json::String(text) => match text.char_indices().nth(SHOWN_CHARACTERS_MAX) {
                Some((end, _)) => write!(f, "{:?}…", &text[..end]),
                None => write!(f, "{text:?}"),
            },
            Json::Array(_) => f.write_str("a list"),
            Json::Object(_) => f.write_str("an object"),
        }
    }
}
