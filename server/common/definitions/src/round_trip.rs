//! Every field of a definition survives a file and JSON. The test finds the fields in the descriptors, so it
//! covers new ones.

use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, Value};
use tollgate_proto::v1::{Anchor, Resource, Scope, UnknownOperations, limit};

use crate::{
    file,
    json::{self, Bytes},
    reflect::{Reflect, STATUS_FIELDS, oneof},
};

const LIMIT_KINDS: usize = 5;

/// Enough variants for every kind of limit to occur with every enum value. The largest enum has the 7
/// weekdays.
const VARIANTS: usize = LIMIT_KINDS * 7;

/// The number of an enum's unspecified value.
const UNSPECIFIED: i32 = 0;

/// A message with every field set, each to a different number or string. `variant` selects the enum values
/// and the field of a `oneof`.
fn filled(descriptor: &MessageDescriptor, variant: usize) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields() {
        let is_unchosen_alternative = oneof(&field)
            .is_some_and(|oneof| oneof.fields().nth(variant % oneof.fields().len()) != Some(field.clone()));
        let is_status = descriptor.name() == "Resource" && STATUS_FIELDS.contains(&field.name());
        if is_unchosen_alternative || is_status {
            continue;
        }
        // Stay clear of defaults such as 1 and 100, which a file leaves out.
        let number = 200 + field.number();
        let value = match field.kind() {
            Kind::Message(descriptor) if descriptor.name() == "Duration" => Value::Message(
                prost_types::Duration { seconds: number.into(), nanos: 500_000_000 }.to_dynamic(),
            ),
            Kind::Message(descriptor) => Value::Message(filled(&descriptor, variant)),
            Kind::Enum(descriptor) => {
                // Combine each value but the unspecified 0 with each of the 5 kinds of limit.
                let choices = descriptor.values().len() - 1;
                Value::EnumNumber((variant / LIMIT_KINDS % choices + 1) as i32)
            }
            Kind::String => Value::String(format!("text \"{number}\"")),
            Kind::Bool => Value::Bool(true),
            Kind::Uint32 => Value::U32(number),
            Kind::Uint64 => Value::U64(number.into()),
            other => panic!("{}: teach files, JSON and this test the type {other:?}", field.full_name()),
        };
        message.set_field(&field, if field.is_list() { Value::List(vec![value]) } else { value });
    }
    message
}

fn resources() -> impl Iterator<Item = Resource> {
    (0..VARIANTS).map(|variant| Resource::from_dynamic(&filled(&Resource::descriptor(), variant)))
}

#[test]
fn every_field_of_a_resource_reads_back_from_json() {
    for resource in resources() {
        let written = json::write(&resource);
        let read = json::read(&Resource::descriptor(), &written, Bytes::Text).unwrap();
        assert_eq!(Resource::from_dynamic(&read), resource, "{written:#}");
    }
}

#[test]
fn every_field_of_a_resource_reads_back_from_toml() {
    for mut resource in resources() {
        let written = file::write(std::slice::from_ref(&resource));
        let read = file::tests::read_unchecked(&written);

        // A file leaves out the generation, these defaults, and the period of a week or month.
        resource.generation = 0;
        if resource.unknown_operations() == UnknownOperations::Report {
            resource.unknown_operations = UNSPECIFIED;
        }
        let limit = &mut resource.limits[0];
        for scope in [&mut limit.scope, &mut resource.circuit_breaker.as_mut().unwrap().scope] {
            if *scope == i32::from(Scope::Resource) {
                *scope = UNSPECIFIED;
            }
        }
        if let Some(limit::Kind::FixedWindow(window)) = &mut limit.kind
            && matches!(window.anchor(), Anchor::Week | Anchor::Month)
        {
            window.period = None;
        }
        assert_eq!(read, resource, "{written}");
    }
}
