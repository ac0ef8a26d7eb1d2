//! Calls a gRPC method of this node from within the process.
//!
//! The Connect and plain JSON routes use this, so that they share the gRPC services' authentication,
//! validation and metrics.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Request, Response, header::CONTENT_TYPE, request::Parts};
use http_body_util::{BodyExt, Full};
use tonic::{Status, body::Body};
use tower::Service;

use crate::{
    grpc::{self, PREFIX_BYTES},
    memory_budget::Reservation,
};

/// Request headers that are forwarded to the gRPC service.
const FORWARDED_HEADERS: [&str; 5] = [
    "authorization",
    "grpc-previous-rpc-attempts",
    "tollgate-long-poll-ms",
    "tollgate-session",
    "traceparent",
];

/// The flag byte of an ordinary, uncompressed message.
const NO_FLAGS: u8 = 0;

/// A successful response of a unary gRPC method.
pub struct RpcResponse {
    /// The response metadata, such as the leader's address.
    pub metadata: HeaderMap,
    /// The encoded response message.
    pub message: Bytes,
}

/// Makes an encoded message the body of a unary call.
pub fn frame(message: &[u8]) -> Bytes {
    add_envelope(NO_FLAGS, message)
}

/// Like [`frame`]. The body holds `reservation` until the gRPC service has decoded it, and has made its own.
pub fn frame_with(message: Bytes, mut reservation: Reservation) -> Bytes {
    reservation.resize(message.len());
    reservation.attach_to(frame(&message))
}

/// Calls the unary method at `path`, with the credentials and connection details of the HTTP request `head`.
/// `framed` is the request message from [`frame`].
pub async fn call(
    grpc: grpc::Services,
    path: &str,
    head: &Parts,
    timeout: Option<Duration>,
    framed: Bytes,
) -> Result<RpcResponse, Status> {
    let mut request = grpc_request(path, head, Body::new(Full::new(framed)));
    if let Some(timeout) = timeout {
        request.headers_mut().insert("grpc-timeout", grpc_timeout(timeout));
    }
    let (response_head, body) = send(grpc, request).await.into_parts();
    let body = body.collect().await?;
    // Look for the gRPC status in the trailers, and then in the headers, where a call that fails immediately
    // puts it.
    let status = body.trailers().and_then(Status::from_header_map);
    let status = status.or_else(|| Status::from_header_map(&response_head.headers));
    match status {
        Some(status) if status.code() != tonic::Code::Ok => Err(status),
        _ => {
            let mut message = body.to_bytes();
            // Strip the prefix with flags and length, which an empty body lacks.
            message.advance(PREFIX_BYTES.min(message.len()));
            Ok(RpcResponse { metadata: response_head.headers, message })
        }
    }
}

/// Calls the streaming method at the path of `head`. Both `request_body` and the response body use gRPC's
/// message framing.
pub async fn open(grpc: grpc::Services, head: &Parts, request_body: Body) -> Response<Body> {
    send(grpc, grpc_request(head.uri.path(), head, request_body)).await
}

async fn send(mut grpc: grpc::Services, request: Request<Body>) -> Response<Body> {
    match grpc.call(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    }
}

/// Adds the 5-byte prefix, with flags and length, that gRPC and Connect put before each streamed message.
pub fn add_envelope(flags: u8, message: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    bytes.put_u8(flags);
    // Messages are bounded far below 4 GiB.
    bytes.put_u32(message.len() as u32);
    bytes.put_slice(message);
    bytes.freeze()
}

/// Builds a gRPC request on behalf of the client that sent the HTTP request `head`.
fn grpc_request(path: &str, head: &Parts, body: Body) -> Request<Body> {
    let mut request = Request::post(path).body(body).expect("a path of the API");
    // The extensions include the client's address and certificate.
    *request.extensions_mut() = head.extensions.clone();
    let headers = request.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    for name in FORWARDED_HEADERS {
        if let Some(value) = head.headers.get(name) {
            headers.insert(name, value.clone());
        }
    }
    request
}

/// Formats a `grpc-timeout` value: at most 8 digits and a unit, which is `m` for milliseconds or `S` for
/// seconds.
fn grpc_timeout(timeout: Duration) -> HeaderValue {
    let millis = timeout.as_millis();
    let text = if millis < 100_000_000 {
        format!("{millis}m")
    } else {
        format!("{}S", timeout.as_secs().min(99_999_999))
    };
    HeaderValue::from_str(&text).expect("digits and a letter")
}
