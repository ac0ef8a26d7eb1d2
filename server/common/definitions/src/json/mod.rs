//! Messages of the API as JSON, for the command line and the `/v1` routes.
//!
//! Fields have the names of the `.proto` files. A duration is a number of seconds, and its name ends in
//! `_seconds`. An enum is a lower-case word. [`read`](fn@read) accepts this form and several others,
//! including protobuf's own JSON.

mod read;
mod values;
mod write;

use std::time::Duration;

use serde_json::Value;

pub use self::{
    read::{Bytes, read, read_object},
    write::write,
};

/// A duration in seconds.
pub fn seconds(duration: Duration) -> Value {
    Value::from(duration.as_secs_f64())
}

/// A duration of a message in seconds, or null if it is absent. A negative duration, which no server sends,
/// becomes 0.
pub fn wire_seconds(duration: Option<prost_types::Duration>) -> Value {
    duration.map_or(Value::Null, |duration| seconds(Duration::try_from(duration).unwrap_or_default()))
}
