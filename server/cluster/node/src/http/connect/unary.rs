//! Calls with one request and one response, each a whole body.

use std::time::Duration;

use axum::{body::Body, response::Response};
use http::{HeaderMap, HeaderValue, header::CONTENT_TYPE, request::Parts};
use prost_reflect::MethodDescriptor;
use tonic::Status;

use super::{
    add_metadata,
    codec::{Codec, ContentTypes},
};
use crate::{
    http::{SharedState, plain::body, rpc},
    status::ApiError,
};

/// The content types of unary calls.
pub const CONTENT_TYPES: ContentTypes =
    [("application/json", Codec::Json), ("application/proto", Codec::Proto)];

/// The header with a call's timeout, in milliseconds.
const TIMEOUT: &str = "connect-timeout-ms";

/// Serves a unary Connect call through the gRPC service.
pub async fn call(
    state: &SharedState,
    method: &MethodDescriptor,
    head: &Parts,
    body: Body,
    codec: Codec,
) -> Result<Response, Status> {
    let timeout = timeout(&head.headers)?;
    let (body, mut reservation) = body::read(&state.node, head, body).await.map_err(ApiError::into_status)?;
    let message = codec.check(body)?;
    if !reservation.try_resize(message.memory()) {
        return Err(ApiError::no_memory_for_call().into_status());
    }
    let request = rpc::frame_with(message.into_protobuf(&method.input())?, reservation);
    let answer = rpc::call(state.grpc.clone(), head.uri.path(), head, timeout, request).await?;
    let mut response = Response::new(Body::from(codec.encode(&method.output(), answer.message)?));
    add_metadata(response.headers_mut(), &answer.metadata);
    let content_type = HeaderValue::from_static(codec.content_type(&CONTENT_TYPES));
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    Ok(response)
}

/// Parses the `connect-timeout-ms` header, which has at most 10 digits.
fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(stated) = headers.get(TIMEOUT) else { return Ok(None) };
    if let Ok(text) = stated.to_str()
        && text.len() <= 10
        && text.bytes().all(|byte| byte.is_ascii_digit())
        && let Ok(millis) = text.parse()
    {
        return Ok(Some(Duration::from_millis(millis)));
    }
    Err(Status::invalid_argument(format!("{TIMEOUT} must be a number of at most 10 digits")))
}
