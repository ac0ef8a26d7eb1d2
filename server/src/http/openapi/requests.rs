//! The schema of a request: the fields of the message, with the comments of the `.proto` files.

use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Map, Value, json};
use tollgate_definitions::reflect::{is_duration, word};

use super::{
    lenient,
    manual::{Bounds, bounds, comment, description},
    rules,
};
use crate::http::descriptors::method;

/// The longest time that nodes count, in seconds: 64 bits of nanoseconds.
const TIME_MAX: f64 = 18_446_744_073.0;

/// The schemas of messages by their names, as far as they are needed.
pub struct Schemas {
    pub by_name: Map<String, Value>,
    /// Whose presets the node has.
    pub vendors: Vec<String>,
}

/// The request of a method.
pub struct Request {
    method: MethodDescriptor,
    /// The definition itself, where the method takes a message that holds nothing else.
    fields: MessageDescriptor,
}

impl Request {
    /// That of a method such as `PermitService/AcquirePermit`.
    pub fn of(name: &str) -> Request {
        let method = method(&format!("/tollgate.v1.{name}")).expect("a method of the API");
        let input = method.input();
        let definition = input.get_field_by_name("resource").filter(|_| input.fields().len() == 1);
        let fields = match definition.map(|field| field.kind()) {
            Some(Kind::Message(of)) => of,
            _ => input,
        };
        Request { method, fields }
    }

    /// What the method does.
    pub fn description(&self) -> String {
        comment(&self.method.parent_service().parent_file(), self.method.path())
    }

    /// A field that stands in the address.
    pub fn parameter(&self, name: &str, place: &str, schemas: &mut Schemas) -> Value {
        let field = self.fields.get_field_by_name(name).expect("a field of the request");
        let is_in_path = place == "path";
        let schema = any(&field, schemas);
        let schema = if is_in_path { schema } else { without_nulls(lenient::optional(schema, false)) };
        json!({ "name": name, "in": place, "required": is_in_path, "schema": schema })
    }

    /// The fields that may stand in the query.
    pub fn query(&self, addressed: &[&str], schemas: &mut Schemas) -> Vec<Value> {
        let others = self.fields.fields().filter(|field| !addressed.contains(&field.name()));
        others.map(|field| self.parameter(field.name(), "query", schemas)).collect()
    }

    /// The body.
    pub fn body(&self, addressed: &[&str], schemas: &mut Schemas) -> Value {
        let schema = object(&self.fields, addressed, schemas);
        let is_required = schema["required"].as_array().is_some_and(|required| !required.is_empty());
        json!({ "required": is_required, "content": { "application/json": { "schema": schema } } })
    }
}

fn object(of: &MessageDescriptor, left_out: &[&str], schemas: &mut Schemas) -> Value {
    let fields: Vec<_> = of.fields().filter(|field| !left_out.contains(&field.name())).collect();
    let properties = fields.iter().map(|field| {
        let schema = any(field, schemas);
        let is_required = rules::is_required(field);
        let schema = if is_required { schema } else { without_nulls(lenient::optional(schema, true)) };
        (field.name().to_owned(), schema)
    });
    let properties: Map<_, _> = properties.collect();
    let required: Vec<&str> =
        fields.iter().filter(|field| rules::is_required(field)).map(FieldDescriptor::name).collect();
    let mut schema = rules::between_fields(of);
    schema["type"] = "object".into();
    schema["properties"] = properties.into();
    schema["required"] = required.into();
    schema["additionalProperties"] = false.into();
    for oneof in of.oneofs().filter(|oneof| comment(&of.parent_file(), oneof.path()).contains("Required.")) {
        schema["anyOf"] = oneof.fields().map(|field| rules::only_given(&field, &oneof)).collect();
    }
    schema
}

fn any(field: &FieldDescriptor, schemas: &mut Schemas) -> Value {
    let stated = bounds(field);
    let (first, second) = (stated.first().copied(), stated.get(1).copied());
    let mut schema = match field.kind() {
        Kind::Message(entry) if field.is_map() => json!({
            "type": "object",
            "propertyNames": rules::names(field),
            "additionalProperties": kind(&entry.map_entry_value_field(), second, schemas),
            "maxProperties": first.map(|bounds| bounds.most as u64),
        }),
        _ if field.is_list() => json!({
            "type": "array",
            "items": kind(field, second, schemas),
            "minItems": first.map_or(0, |bounds| bounds.least as u64),
            "maxItems": first.map(|bounds| bounds.most as u64),
        }),
        _ => kind(field, first, schemas),
    };
    schema["description"] = description(field).into();
    without_nulls(schema)
}

/// Leaves out what is not known.
fn without_nulls(mut schema: Value) -> Value {
    if let Value::Object(schema) = &mut schema {
        schema.retain(|_, known| !known.is_null());
    }
    schema
}

fn kind(field: &FieldDescriptor, bounds: Option<Bounds>, schemas: &mut Schemas) -> Value {
    let least = match bounds.map_or(0.0, |bounds| bounds.least) {
        _ if rules::is_required(field) && !field.supports_presence() => 1.0,
        // Where 0 is the same as nothing.
        _ if !field.supports_presence() => 0.0,
        stated => stated,
    };
    let most = |of_kind: f64| bounds.map_or(of_kind, |bounds| bounds.most.min(of_kind));
    let schema = match field.kind() {
        // Texts such as `25s` are taken, too. A generated client has one type.
        _ if is_duration(field) => json!({ "type": "number", "minimum": least, "maximum": most(TIME_MAX) }),
        Kind::Message(of) => {
            let name = of.name().to_owned();
            if !schemas.by_name.contains_key(&name) {
                // First a place holder, for messages that hold their own kind.
                schemas.by_name.insert(name.clone(), Value::Null);
                let schema = object(&of, &[], schemas);
                schemas.by_name.insert(name.clone(), schema);
            }
            json!({ "$ref": format!("#/components/schemas/{name}") })
        }
        Kind::Enum(of) => json!({ "type": "string", "enum": words(&of) }),
        Kind::Bool => json!({ "type": "boolean" }),
        Kind::String if field.name() == "vendor" => json!({ "type": "string", "enum": schemas.vendors }),
        Kind::String => json!({
            "type": "string",
            "pattern": rules::pattern(field),
            "minLength": u8::from(rules::is_never_empty(field)),
            "maxLength": bounds.map(|bounds| bounds.most as u64).or_else(|| rules::length_max(field)),
        }),
        // Also the body of an answer that a tool has read already.
        Kind::Bytes => json!({ "maxLength": bounds.map(|bounds| bounds.most as u64) }),
        Kind::Uint32 => {
            json!({ "type": "integer", "minimum": least as u64, "maximum": most(u32::MAX.into()) as u64 })
        }
        _ => json!({ "type": "integer", "minimum": least as u64, "maximum": most(i64::MAX as f64) as u64 }),
    };
    lenient::value(without_nulls(schema))
}

fn words(of: &EnumDescriptor) -> Vec<String> {
    of.values().skip(1).map(|value| word(of, value.name())).collect()
}
