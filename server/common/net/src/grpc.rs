//! Recognises gRPC requests, and names gRPC's status codes.

use http::{HeaderValue, Request, Version, header::CONTENT_TYPE};
use tonic::Code;

/// Whether the request is a gRPC call over HTTP/2. An HTTP/1 request is never treated as gRPC, whatever its
/// content type. It comes from a web page, which must be blocked, or from a gRPC-Web client, which could not
/// read a gRPC response.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    let Some(suffix) = content_type.strip_prefix(b"application/grpc") else { return false };
    // `application/grpc+proto` is gRPC, but `application/grpc-web` is not.
    let is_other_protocol = suffix.starts_with(b"-");
    request.version() == Version::HTTP_2 && !is_other_protocol
}

/// The code's name, as the gRPC specification writes it.
pub fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}
