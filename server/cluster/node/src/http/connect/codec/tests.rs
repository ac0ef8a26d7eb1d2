//! The lenient reader must accept all JSON that a generated client sends.

use std::collections::HashMap;

use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::Codec;
use crate::descriptors::API;

/// Generates a random message. Deeper messages get fewer fields.
fn random_message(descriptor: &MessageDescriptor, depth: u32, rng: &mut StdRng) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    if descriptor.package_name() == "google.protobuf" {
        // The reader parses a duration as a float, which keeps each nanosecond of a month.
        message.set_field_by_name("seconds", Value::I64(rng.random_range(0..31 * 86_400)));
        // JSON shows 9, 6 or 3 decimal places, depending on the precision.
        let precision_nanos = [1, 1_000, 1_000_000][rng.random_range(0..3)];
        message.set_field_by_name(
            "nanos",
            Value::I32(rng.random_range(0..1_000_000_000) / precision_nanos * precision_nanos),
        );
        return message;
    }
    for field in descriptor.fields().filter(|_| rng.random_ratio(1, 2 + depth)).collect::<Vec<_>>() {
        message.set_field(&field, random_field(&field, depth, rng));
    }
    message
}

fn random_field(field: &FieldDescriptor, depth: u32, rng: &mut StdRng) -> Value {
    match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            let kind = entry.map_entry_value_field().kind();
            let entries = (0..3).map(|_| (MapKey::String(random_text(rng)), random_value(&kind, depth, rng)));
            Value::Map(entries.collect::<HashMap<_, _>>())
        }
        kind if field.is_list() => Value::List((0..3).map(|_| random_value(&kind, depth, rng)).collect()),
        kind => random_value(&kind, depth, rng),
    }
}

fn random_value(kind: &Kind, depth: u32, rng: &mut StdRng) -> Value {
    match kind {
        Kind::Bool => Value::Bool(rng.random()),
        Kind::Int32 => Value::I32(rng.random_range(0..=i32::MAX)),
        Kind::Int64 => Value::I64(rng.random_range(0..=i64::MAX)),
        Kind::Uint32 => Value::U32(rng.random()),
        Kind::Uint64 => Value::U64(rng.random()),
        Kind::String => Value::String(random_text(rng)),
        Kind::Bytes => Value::Bytes(random_text(rng).into()),
        Kind::Enum(descriptor) => {
            let names: Vec<_> = descriptor.values().collect();
            Value::EnumNumber(names[rng.random_range(0..names.len())].number())
        }
        Kind::Message(descriptor) => Value::Message(random_message(descriptor, depth + 1, rng)),
        other => panic!("the API has no {other:?}"),
    }
}

fn random_text(rng: &mut StdRng) -> String {
    let characters = ['a', '/', '"', '\\', '\n', '\u{7f}', 'ü', '🦀'];
    (0..rng.random_range(0..4)).map(|_| characters[rng.random_range(0..characters.len())]).collect()
}

#[test]
fn every_request_survives_the_way_through_its_canonical_json() {
    for seed in 0..100 {
        let rng = &mut StdRng::seed_from_u64(seed);
        for service in API.services().filter(|service| service.package_name() == "tollgate.v1") {
            for descriptor in service.methods().map(|method| method.input()) {
                let message = random_message(&descriptor, 0, rng);
                let expected = serde_json::to_value(&message).unwrap();

                let json = Codec::Json.encode(&descriptor, message.encode_to_vec().into()).unwrap();
                let protobuf = Codec::Json.check(json).and_then(|json| json.into_protobuf(&descriptor));
                let protobuf = protobuf.unwrap_or_else(|error| panic!("seed {seed}: {error}: {expected}"));
                let read = DynamicMessage::decode(descriptor, protobuf).unwrap();
                assert_eq!(serde_json::to_value(&read).unwrap(), expected, "seed {seed}");
            }
        }
    }
}
