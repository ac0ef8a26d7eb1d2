//! Reads and parses HTTP request bodies.
//!
//! An error about the body as a whole names `(message)` in place of a field.

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, header::CONTENT_ENCODING};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde_json::{Map, Value};
use tollgate_definitions::{message::Invalid, text};

use crate::{grpc::MESSAGE_BYTES_MAX, status::ApiError};

/// Reads a request body of at most [`MESSAGE_BYTES_MAX`] bytes.
pub async fn read(headers: &HeaderMap, body: Body) -> Result<Bytes, ApiError> {
    // The decompression layer removes this header when it decodes a body, so any remaining encoding is
    // unsupported.
    if let Some(encoding) = headers.get(CONTENT_ENCODING).filter(|encoding| *encoding != "identity") {
        let problem = format_args!("has the content-encoding {encoding:?}: send it plain, or as gzip");
        return Err(Invalid::field("(message)", problem).into());
    }
    let problem = match Limited::new(body, MESSAGE_BYTES_MAX).collect().await {
        Ok(collected) => return Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => format!("has more than {MESSAGE_BYTES_MAX} bytes"),
        Err(error) => format!("cannot be read: {error}"),
    };
    Err(Invalid::field("(message)", problem).into())
}

/// Parses a body as JSON, after converting it to UTF-8. An empty body counts as an empty object.
pub fn json(body: &Bytes) -> Result<Value, ApiError> {
    if body.is_empty() {
        return Ok(Value::Object(Map::new()));
    }
    let text = text::to_utf8(body.to_vec());
    serde_json::from_slice(&text)
        .map_err(|error| Invalid::field("(message)", format_args!("is not valid JSON: {error}")).into())
}
