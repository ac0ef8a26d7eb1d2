//! Serializes and compresses large responses on a blocking thread, so that they do not delay permits on the
//! connection threads.

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{StatusCode, header::CONTENT_ENCODING};
use http_body_util::{BodyExt, Full};
use serde_json::Value;
use tokio::{runtime::Handle, task::spawn_blocking};
use tonic::body::Body;

use super::plain;

/// Marks a response whose whole body is in memory, so that reading it never waits.
#[derive(Clone)]
struct LargeInMemory;

/// Builds a large JSON response on a blocking thread.
pub async fn json(build_value: impl FnOnce() -> Value + Send + 'static) -> Response {
    let Ok(mut response) = spawn_blocking(move || plain::json(StatusCode::OK, &build_value())).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    response.extensions_mut().insert(LargeInMemory);
    response
}

/// Reads the whole body of a compressed response, which the compression layer produces while it is read. So a
/// client that reads slowly holds only those bytes, which the memory budget counts, and no encoder. A
/// response from `json` is read on a blocking thread.
pub async fn compress(response: http::Response<Body>) -> http::Response<Body> {
    if !response.headers().contains_key(CONTENT_ENCODING) {
        return response;
    }
    let (head, body) = response.into_parts();
    let collected = match head.extensions.get::<LargeInMemory>() {
        Some(_) => spawn_blocking(move || Handle::current().block_on(body.collect())).await,
        None => Ok(body.collect().await),
    };
    match collected {
        Ok(Ok(body)) => http::Response::from_parts(head, Body::new(Full::<Bytes>::new(body.to_bytes()))),
        _ => StatusCode::INTERNAL_SERVER_ERROR.into_response().map(Body::new),
    }
}
