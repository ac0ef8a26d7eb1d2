//! Converts resource definitions between protobuf messages and the limiter's types.
//!
//! Reading a message validates it and fills in the defaults from `resource.proto`, so the limiter never sees
//! an invalid or missing value. Errors use the API's field names. A written message includes all defaults,
//! and the restrictions from operators and vendors.

mod availability;
mod budget;
mod condition;
mod definition;
mod feedback;
mod fields;
mod known_operations;
mod resource;
mod scope;

pub use self::{
    availability::pause,
    budget::waiters_per_consumer,
    condition::{call_scope, circuit, outcome_to_wire, pace, refusal_reason, refusals},
    definition::{SCOPE_VALUES, definition},
    feedback::feedback_rules_to_wire,
    fields::{Fields, Invalid},
    resource::resource,
};

use prost_types::Duration;
use tollgate_model::{NANOS_PER_SECOND, Nanos};

/// Converts a duration to protobuf.
pub fn duration(span: Nanos) -> Duration {
    Duration {
        // The casts are lossless: `Nanos` holds at most 584 years.
        seconds: (span.0 / NANOS_PER_SECOND) as i64,
        nanos: (span.0 % NANOS_PER_SECOND) as i32,
    }
}

#[cfg(test)]
mod tests;
