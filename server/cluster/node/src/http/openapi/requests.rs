//! Builds request schemas from the protobuf descriptors, with the `.proto` comments as descriptions.

use prost_reflect::{
    DescriptorPool, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor,
};
use serde_json::{Map, Value, json};
use tollgate_definitions::reflect::{is_duration, is_headers, is_timestamp, short_enum_name};

use super::{
    bounds::{self, Bounds},
    comments::comment,
    lenient::{self, Location},
    rules,
};
use crate::descriptors::method_in;

/// The longest duration that a node can represent, in seconds: 64 bits of nanoseconds.
const TIME_MAX: f64 = 18_446_744_073.0;

/// The schemas of the messages that the routes use, by message name.
pub struct Schemas {
    pub by_name: Map<String, Value>,
    /// The vendors for which the node has a preset.
    pub vendors: Vec<String>,
}

/// Builds the OpenAPI parameters and request body of one gRPC method.
pub struct Request {
    method: MethodDescriptor,
    /// The protobuf message whose fields the HTTP request sets. This is usually the gRPC method's input. If
    /// the input only wraps a resource definition, it is that definition.
    message: MessageDescriptor,
}

impl Request {
    /// Looks up a method such as `PermitService/AcquirePermit`.
    pub fn for_method(api: &DescriptorPool, name: &str) -> Request {
        let method = method_in(api, &format!("/tollgate.v1.{name}")).expect("a method of the API");
        let input = method.input();
        let message = match input.get_field_by_name("resource").map(|field| field.kind()) {
            Some(Kind::Message(definition)) if input.fields().len() == 1 => definition,
            _ => input,
        };
        Request { method, message }
    }

    /// Returns the method's comment from its `.proto` file.
    pub fn description(&self) -> String {
        comment(&self.method.parent_service().parent_file(), self.method.path())
    }

    /// Returns the OpenAPI description of a path or query parameter.
    pub fn parameter(&self, name: &str, location: Location, schemas: &mut Schemas) -> Value {
        let field = self.message.get_field_by_name(name).expect("a field of the request");
        let is_in_path = location == Location::Path;
        let schema = field_schema(&field, schemas);
        let schema = if is_in_path { schema } else { without_nulls(lenient::optional(schema, location)) };
        let location = if is_in_path { "path" } else { "query" };
        json!({ "name": name, "in": location, "required": is_in_path, "schema": schema })
    }

    /// Returns the query parameters: all fields that are not in the path.
    pub fn query(&self, path_fields: &[&str], schemas: &mut Schemas) -> Vec<Value> {
        let others = self.message.fields().filter(|field| !path_fields.contains(&field.name()));
        others.map(|field| self.parameter(field.name(), Location::Query, schemas)).collect()
    }

    /// Returns the OpenAPI request body: all fields that are not in the path.
    pub fn body(&self, path_fields: &[&str], schemas: &mut Schemas) -> Value {
        let schema = message_schema(&self.message, path_fields, schemas);
        let is_required = schema["required"].as_array().is_some_and(|required| !required.is_empty());
        json!({ "required": is_required, "content": { "application/json": { "schema": schema } } })
    }
}

/// Builds the JSON schema of a message without the fields in `left_out`. Adds the schemas of nested messages
/// to `schemas`.
fn message_schema(message: &MessageDescriptor, left_out: &[&str], schemas: &mut Schemas) -> Value {
    let mut properties = Map::new();
    let mut required = Vec::new();
    for field in message.fields().filter(|field| !left_out.contains(&field.name())) {
        let mut schema = field_schema(&field, schemas);
        if rules::is_required(&field) {
            required.push(field.name().to_owned());
        } else {
            schema = without_nulls(lenient::optional(schema, Location::Body));
        }
        properties.insert(field.name().to_owned(), schema);
    }

    let mut schema = rules::cross_field_constraints(message);
    schema["type"] = "object".into();
    schema["properties"] = properties.into();
    schema["required"] = required.into();
    schema["additionalProperties"] = false.into();
    for oneof in message.oneofs().filter(rules::is_required_oneof) {
        schema["anyOf"] = oneof.fields().map(|field| rules::only_field_set(&field, &oneof)).collect();
    }
    schema
}

/// The schema of a field, which may be a list or a map.
fn field_schema(field: &FieldDescriptor, schemas: &mut Schemas) -> Value {
    let field_bounds = bounds::for_field(field);
    let item_bounds = bounds::for_items(field);
    let mut schema = match field.kind() {
        Kind::Message(entry) if field.is_map() => json!({
            "type": "object",
            "propertyNames": rules::map_key_schema(field),
            "additionalProperties": value_schema(&entry.map_entry_value_field(), item_bounds, schemas),
            "maxProperties": field_bounds.map(|bounds| bounds.max as u64),
        }),
        _ if field.is_list() => json!({
            "type": "array",
            "items": value_schema(field, item_bounds, schemas),
            "minItems": field_bounds.map_or(0, |bounds| bounds.min as u64),
            "maxItems": field_bounds.map(|bounds| bounds.max as u64),
        }),
        _ => value_schema(field, field_bounds, schemas),
    };
    if is_headers(field) {
        lenient::header(&mut schema["additionalProperties"]);
    }
    schema["description"] = comment(&field.parent_file(), field.path()).into();
    without_nulls(schema)
}

/// Removes the keywords whose value is null.
fn without_nulls(mut schema: Value) -> Value {
    if let Value::Object(schema) = &mut schema {
        schema.retain(|_, value| !value.is_null());
    }
    schema
}

/// The schema of a single value of a field.
fn value_schema(field: &FieldDescriptor, bounds: Option<Bounds>, schemas: &mut Schemas) -> Value {
    let minimum = minimum_of(field, bounds);
    let maximum = |type_max: f64| bounds.map_or(type_max, |bounds| bounds.max.min(type_max));
    let schema = match field.kind() {
        // Document durations as numbers of seconds. Strings such as `25s` are accepted too, but a generated
        // client needs a single type.
        _ if is_duration(field) => {
            json!({ "type": "number", "minimum": minimum, "maximum": maximum(TIME_MAX) })
        }
        _ if is_timestamp(field) => return json!({ "type": "string", "format": "date-time" }),
        Kind::Message(descriptor) => register_message(&descriptor, schemas),
        Kind::Enum(descriptor) => json!({ "type": "string", "enum": enum_value_names(&descriptor) }),
        Kind::Bool => json!({ "type": "boolean" }),
        Kind::String if field.name() == "vendor" => json!({ "type": "string", "enum": schemas.vendors }),
        Kind::String => json!({
            "type": "string",
            "pattern": rules::pattern(field),
            "minLength": u8::from(rules::is_never_empty(field)),
            "maxLength": bounds.map(|bounds| bounds.max as u64).or_else(|| rules::length_max(field)),
        }),
        // Give bytes fields no JSON type, because a tool may pass the vendor's response body as JSON that it
        // has already parsed.
        Kind::Bytes => json!({ "maxLength": bounds.map(|bounds| bounds.max as u64) }),
        Kind::Uint32 => {
            json!({ "type": "integer", "minimum": minimum as u64, "maximum": maximum(u32::MAX.into()) as u64 })
        }
        _ => {
            json!({ "type": "integer", "minimum": minimum as u64, "maximum": maximum(i64::MAX as f64) as u64 })
        }
    };
    lenient::value(without_nulls(schema))
}

/// The smallest number that a field accepts.
fn minimum_of(field: &FieldDescriptor, bounds: Option<Bounds>) -> f64 {
    // In a field without presence (one that is not `optional` or a message), protobuf cannot tell 0 from
    // unset. There, 0 means absent: a required field must be at least 1, and any other may be 0.
    if field.supports_presence() {
        bounds.map_or(0.0, |bounds| bounds.min)
    } else if rules::is_required(field) {
        1.0
    } else {
        0.0
    }
}

/// Adds the schema of a nested message to `schemas` if it is missing, and returns a reference to that schema.
fn register_message(descriptor: &MessageDescriptor, schemas: &mut Schemas) -> Value {
    let name = descriptor.name().to_owned();
    if !schemas.by_name.contains_key(&name) {
        // A placeholder ends the recursion for messages that contain themselves.
        schemas.by_name.insert(name.clone(), Value::Null);
        let schema = message_schema(descriptor, &[], schemas);
        schemas.by_name.insert(name.clone(), schema);
    }
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// The names of an enum's values, without the first value, which means "unspecified".
fn enum_value_names(descriptor: &EnumDescriptor) -> Vec<String> {
    descriptor.values().skip(1).map(|value| short_enum_name(descriptor, value.name())).collect()
}
