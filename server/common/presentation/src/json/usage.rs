//! The usage of a resource.

use serde_json::Value;
use tollgate_definitions::{json, reflect::STATUS_FIELDS};
use tollgate_proto::v1::{GetResourceUsageResponse, Resource};

/// What is used and left of each limit, who holds each slot, and how the resource is shared. Includes the
/// name and the status of the resource, but not its definition.
pub fn usage(name: &str, usage: &GetResourceUsageResponse) -> Value {
    let mut value = json::write(usage);
    // Remove the nested resource, and move only its status fields to the top level.
    let mut resource = match value.as_object_mut().and_then(|fields| fields.remove("resource")) {
        Some(resource @ Value::Object(_)) => resource,
        _ => json::write(&Resource::default()),
    };
    for field in STATUS_FIELDS {
        value[field] = resource[field].take();
    }
    value["name"] = name.into();
    value
}
