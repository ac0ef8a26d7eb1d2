//! Transcodes API messages directly between protobuf and the protobuf JSON mapping. An intermediate tree of
//! values would cost many times more than deciding on a permit.
//!
//! Both directions follow the descriptors. Only canonical JSON takes this fast path. Looser forms (`25` for
//! `"25s"`, `high` for `PRIORITY_HIGH`) and invalid input fall back to the slower, lenient JSON reader, which
//! also explains errors.

mod from_json;
mod schema;
mod to_json;

#[cfg(test)]
mod tests;

use prost_reflect::MessageDescriptor;
use tower::BoxError;

use self::schema::SCHEMA;

/// Transcodes a JSON message to protobuf. Returns `None` if the JSON is not in the canonical protobuf JSON
/// form.
pub fn from_json(descriptor: &MessageDescriptor, json: &[u8]) -> Option<Vec<u8>> {
    let mut protobuf = Vec::with_capacity(json.len());
    from_json::read(SCHEMA.message(descriptor), json, &mut protobuf).ok()?;
    Some(protobuf)
}

/// Transcodes a protobuf message that this process has encoded to JSON.
///
/// # Errors
///
/// Fails if `protobuf` is not a valid encoding of the message.
pub fn to_json(descriptor: &MessageDescriptor, protobuf: &[u8]) -> Result<Vec<u8>, BoxError> {
    // The capacity is only a guess. Even an empty message needs 2 bytes, for `{}`.
    let mut json = Vec::with_capacity(4 * protobuf.len() + 2);
    to_json::write(SCHEMA.message(descriptor), protobuf, &mut json)?;
    Ok(json)
}
