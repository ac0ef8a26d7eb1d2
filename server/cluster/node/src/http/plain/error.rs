//! Errors of the plain HTTP routes (`/v1/...`): an HTTP status for tools, and a JSON body that explains the
//! problem.

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use serde_json::json;
use tollgate_definitions::json::seconds;
use tollgate_net::grpc::code_name;
use tonic::{Code, Status};
use tonic_types::StatusExt;

use super::json;
use crate::status::{ApiError, CONFLICTS_WITH};

/// Why a request failed.
pub struct Error {
    http: StatusCode,
    /// The gRPC status, from which the JSON body is built.
    status: Status,
    /// The value of the `Allow` header, for a 405 response.
    allowed: Option<&'static str>,
}

impl Error {
    /// Whether this is a `NOT_FOUND` error.
    pub fn is_not_found(&self) -> bool {
        self.status.code() == Code::NotFound
    }

    /// Creates a 405 error whose `Allow` header lists the `allowed` methods.
    pub fn method_not_allowed(allowed: &'static str, problem: &str) -> Error {
        Error { allowed: Some(allowed), ..Error::wrong_method(problem) }
    }

    /// Creates a 405 error without an `Allow` header. The axum router adds that header.
    pub fn wrong_method(problem: &str) -> Error {
        let status = Status::invalid_argument(problem);
        Error { http: StatusCode::METHOD_NOT_ALLOWED, status, allowed: None }
    }

    /// Creates a 415 error for a request whose `Content-Type` is not JSON.
    pub fn not_json() -> Error {
        let problem = "send JSON, with the header `content-type: application/json`";
        let status = Status::invalid_argument(problem);
        Error { http: StatusCode::UNSUPPORTED_MEDIA_TYPE, status, allowed: None }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Error {
        let details = status.get_error_details();
        let is_conflict = details.error_info().is_some_and(|info| info.metadata.contains_key(CONFLICTS_WITH));
        let http = match status.code() {
            // A PUT that conflicts with the resource's current state gets 409 (RFC 9110, section 9.3.4).
            Code::InvalidArgument if is_conflict => StatusCode::CONFLICT,
            Code::InvalidArgument => StatusCode::BAD_REQUEST,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::AlreadyExists | Code::Aborted | Code::FailedPrecondition => StatusCode::CONFLICT,
            Code::OutOfRange => StatusCode::PAYLOAD_TOO_LARGE,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Error { http, status, allowed: None }
    }
}

impl From<ApiError> for Error {
    fn from(failure: ApiError) -> Error {
        failure.into_status().into()
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let details = self.status.get_error_details();
        let retry_after = details.retry_info().and_then(|info| info.retry_delay);
        let mut fields = Vec::new();
        if let Some(bad_request) = details.bad_request() {
            for violation in &bad_request.field_violations {
                fields.push(json!({ "field": violation.field, "problem": violation.description }));
            }
        }
        let body = json!({
            "error": {
                "code": code_name(self.status.code()),
                "reason": details.error_info().map(|info| &info.reason),
                "message": self.status.message(),
                "fields": fields,
                "retry_after_seconds": retry_after.map(seconds),
            }
        });
        let mut response = json(self.http, &body);
        let headers = response.headers_mut();
        if let Some(allowed) = self.allowed {
            headers.insert(header::ALLOW, HeaderValue::from_static(allowed));
        }
        match self.http {
            StatusCode::UNAUTHORIZED => {
                headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            }
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                headers.insert(
                    header::RETRY_AFTER,
                    super::permits::retry_after(retry_after.unwrap_or_default()),
                );
            }
            _ => {}
        }
        response
    }
}
