//! Reads and parses HTTP request bodies, within the node's memory budget.
//!
//! An error about the body as a whole names `(message)` in place of a field.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::{Version, header::CONTENT_ENCODING, request::Parts};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde_json::{Map, Value};
use tokio::time::timeout;
use tollgate_definitions::{message::Invalid, text};

use crate::{
    grpc::MESSAGE_BYTES_MAX,
    http::{Caller, Compressed, json_bound},
    memory_budget::{BUFFER_FACTOR, CALL_BYTES, Purpose, Reservation},
    node::Node,
    status::ApiError,
};

/// How long the rest of a refused body may take to arrive over HTTP/1.
const DISCARD_MAX: Duration = Duration::from_secs(1);

/// The memory of a gzip decoder: its window, its tables and a buffer.
const DECODER_BYTES: usize = 48 << 10;

/// Reads a request body of at most [`MESSAGE_BYTES_MAX`] bytes, and returns it with its reservation.
pub async fn read(node: &Node, head: &Parts, body: Body) -> Result<(Bytes, Reservation), ApiError> {
    // The decompression layer removes this header when it decodes a body, so any remaining encoding is
    // unsupported.
    if let Some(encoding) = head.headers.get(CONTENT_ENCODING).filter(|encoding| *encoding != "identity") {
        let problem = format_args!("has the content-encoding {encoding:?}: send it plain, or as gzip");
        return Err(Invalid::field("(message)", problem).into());
    }
    let purpose = Purpose::of_path(head.uri.path());
    let reservation = node.memory.reservation(purpose, Caller::token(&head.extensions));
    let mut body = Limited::new(body, MESSAGE_BYTES_MAX);
    let decoder_bytes = if head.extensions.get::<Compressed>().is_some() { DECODER_BYTES } else { 0 };
    let collecting = collect(&mut body, reservation, decoder_bytes);
    if let Some(read) = node.memory.unless_stalled(purpose, collecting).await
        && let Some(read) = read?
    {
        return Ok(read);
    }
    // HTTP/1 cannot end a request early without closing the connection, and a client that is still sending
    // would then see a reset in place of the refusal.
    if head.version < Version::HTTP_2 {
        let _ = timeout(DISCARD_MAX, async { while let Some(Ok(_)) = body.frame().await {} }).await;
    }
    Err(ApiError::no_memory_for_call())
}

/// Reads a body to its end. Returns `None` if the budget has no room for it.
async fn collect(
    body: &mut Limited<Body>,
    mut reservation: Reservation,
    decoder_bytes: usize,
) -> Result<Option<(Bytes, Reservation)>, Invalid> {
    let mut received = Vec::new();
    while reservation.try_buffer(decoder_bytes + CALL_BYTES.max(BUFFER_FACTOR * received.len())) {
        let problem = match body.frame().await {
            None => {
                return Ok(reservation
                    .try_resize(CALL_BYTES.max(received.len()))
                    .then(|| (received.into(), reservation)));
            }
            Some(Ok(frame)) => {
                received.extend_from_slice(&frame.into_data().unwrap_or_default());
                continue;
            }
            Some(Err(error)) if error.is::<LengthLimitError>() => {
                format!("has more than {MESSAGE_BYTES_MAX} bytes")
            }
            Some(Err(error)) => format!("cannot be read: {error}"),
        };
        return Err(Invalid::field("(message)", problem));
    }
    Ok(None)
}

/// A body that is JSON within the bounds of [`json_bound`], and has not been decoded yet.
pub struct Json {
    text: Vec<u8>,
    /// The bytes that decoding may need. Reserve them first.
    pub memory: usize,
}

impl Json {
    /// Converts a body to UTF-8, and checks it.
    pub fn check(body: Bytes) -> Result<Json, ApiError> {
        let is_empty = body.is_empty();
        let text = text::to_utf8(body.into());
        let memory = if is_empty { 0 } else { json_bound::memory_to_decode(&text)? };
        Ok(Json { text, memory })
    }

    /// Decodes the body. An empty body counts as an empty object.
    pub fn decode(self) -> Result<Value, ApiError> {
        if self.text.is_empty() {
            return Ok(Value::Object(Map::new()));
        }
        Ok(serde_json::from_slice(&self.text).map_err(json_bound::not_json)?)
    }
}
