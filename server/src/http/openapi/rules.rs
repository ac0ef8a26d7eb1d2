//! What the schema says of values beside their bounds.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor};
use serde_json::{Value, json};
use tollgate_definitions::reflect::is_duration;
use tollgate_limiter::{LimitName, ResourceName};

use super::manual::description;

/// Parts of lower-case letters, digits and some signs, divided by slashes.
const RESOURCE: &str = "^[a-z0-9][a-z0-9._-]*(/[a-z0-9][a-z0-9._-]*)*$";
const RESOURCE_OR_NOTHING: &str = "^([a-z0-9][a-z0-9._-]*(/[a-z0-9][a-z0-9._-]*)*)?$";
const LIMIT: &str = "^[a-z0-9][a-z0-9_-]*$";
const LIMIT_OR_NOTHING: &str = "^([a-z0-9][a-z0-9_-]*)?$";
const TIME_OF_DAY: &str = "^(([01][0-9]|2[0-3]):[0-5][0-9]|24:00)?$";
const WITHOUT_CONTROL_CHARACTERS: &str = r"^[^\u0000-\u001f\u007f-\u009f]*$";

/// What a text must look like, if that matters.
pub fn pattern(field: &FieldDescriptor) -> Option<&'static str> {
    let pattern = match (field.parent_message().name(), field.name()) {
        ("ListResourcesRequest", "prefix") | ("Resource", "description") => return None,
        ("Limit" | "Budget", "name") | ("BudgetShare", "limit") => LIMIT,
        ("Limit", "dimension") => LIMIT_OR_NOTHING,
        ("OpenHours", _) => TIME_OF_DAY,
        ("ListResourcesRequest", "page_token") | ("GetHistoryRequest", "name") => RESOURCE_OR_NOTHING,
        (_, "resource" | "name") => RESOURCE,
        _ => WITHOUT_CONTROL_CHARACTERS,
    };
    Some(pattern)
}

/// How long a text may be where the comment of its field does not say so.
pub fn length_max(field: &FieldDescriptor) -> Option<u64> {
    let max = match pattern(field)? {
        RESOURCE | RESOURCE_OR_NOTHING => ResourceName::MAX_BYTES,
        LIMIT | LIMIT_OR_NOTHING => LimitName::MAX_BYTES,
        _ => return None,
    };
    Some(max as u64)
}

/// What counts as absent where the field is.
fn absent(field: &FieldDescriptor) -> Value {
    match field.kind() {
        Kind::String | Kind::Bytes if field.supports_presence() => json!([null]),
        _ if field.is_list() || field.is_map() => json!([null, "", [], {}]),
        _ => json!([null, ""]),
    }
}

/// The schema of messages that have the field, and not as something that counts as absent.
fn given(field: &FieldDescriptor) -> Value {
    let is_object = matches!(field.kind(), Kind::Message(_)) && !field.is_list() && !is_duration(field);
    // The same as for the others, and easier to follow for programs that make examples.
    let something =
        if is_object { json!({ "type": "object" }) } else { json!({ "not": { "enum": absent(field) } }) };
    json!({ "required": [field.name()], "properties": { field.name(): something } })
}

/// The same, and none of the others of its kind.
pub fn only_given(field: &FieldDescriptor, of: &OneofDescriptor) -> Value {
    let mut schema = given(field);
    for other in of.fields().filter(|other| other != field) {
        schema["properties"][other.name()] = json!({ "enum": absent(&other) });
    }
    schema
}

/// Whether a text that is given must not be empty: elsewhere that counts as absent.
pub fn is_never_empty(field: &FieldDescriptor) -> bool {
    is_required(field) || (field.parent_message().name(), field.name()) == ("InvalidateResultsRequest", "key")
}

/// What the names in a map must look like, if that matters.
pub fn names(field: &FieldDescriptor) -> Value {
    match field.name() {
        "amounts" => json!({ "pattern": LIMIT, "maxLength": 64 }),
        _ => json!({}),
    }
}

/// Whether a request makes no sense without the field.
pub fn is_required(field: &FieldDescriptor) -> bool {
    let description = description(field);
    // The comments are the manual, and this is how they say it.
    description.contains("Required.")
        || description.contains("Required;")
        || matches!(
            (field.parent_message().name(), field.name()),
            ("EstimateWorkRequest", "records" | "steps")
                | ("VendorFeedback", "status")
                | ("Resource", "limits")
                | ("Limit" | "Budget", "name")
                | ("OperationCost", "cost")
                | ("TokenBucket", "capacity" | "refill_amount" | "refill_period")
                | ("LeakyBucket" | "SlidingWindow", "amount" | "period")
                | ("FixedWindow", "amount")
                | ("Concurrency", "slots")
                | ("BudgetShare", "limit")
        )
}

/// What holds between the fields of a message.
pub fn between_fields(of: &MessageDescriptor) -> Value {
    let given = |name: &str| of.get_field_by_name(name).map_or(json!({}), |field| given(&field));
    let not_both = |one: &str, other: &str| json!({ "not": { "allOf": [given(one), given(other)] } });
    match of.name() {
        "AcquirePermitRequest" => not_both("alternatives", "coalesce_key"),
        "WorkStep" => not_both("calls_per_record", "records_per_call"),
        "ReportFeedbackRequest" => {
            json!({ "anyOf": [given("outcome"), given("feedback")] })
        }
        // A result is that of a call that was answered.
        "ReleasePermitRequest" => json!({
            "anyOf": [
                { "not": { "anyOf": [given("result"), given("result_ttl")] } },
                { "allOf": [given("result"), { "properties": { "outcome": { "enum": ["ok", "client_error", "", null] } } }] },
            ],
        }),
        _ => json!({}),
    }
}
