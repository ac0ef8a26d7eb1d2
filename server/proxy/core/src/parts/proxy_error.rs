//! Error responses that the proxy generates itself. Each has the header `Tollgate-Error`.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::BodyExt;
use tollgate_client::{Denial, DenialReason, Error};
use tollgate_proxy_api::{ErrorResponse, InvalidCall};

use super::{
    body::{Body, Buffered},
    reason::Reason,
};

/// The `Retry-After` of a call for which the cluster cannot create an instance.
/// It is long, because room appears only when another instance has been idle for a while.
const INSTANCE_WAIT: Duration = Duration::from_secs(60);

/// An error that the proxy returns instead of a response from the vendor.
#[derive(Clone, Debug)]
pub struct ProxyError {
    pub(crate) status: StatusCode,
    /// The code that the caller sees in `Tollgate-Error` and in the body.
    pub reason: Reason,
    /// The code that operators see in health checks and alerts. It can be more exact: the caller may see
    /// `RateLimited` where this is `BudgetReached`.
    pub(crate) cause: Reason,
    /// The human-readable message.
    pub message: String,
    /// When a retry can succeed.
    pub retry_after: Option<Duration>,
    /// The exhausted limit applies only to one subject, operation or endpoint, so other calls may still get
    /// permits.
    pub concerns_some_calls: bool,
    /// Only the call's endpoint is paused, at a vendor whose other endpoints are known to go on working.
    pub is_endpoint_held: bool,
    /// Only this call is blocked, because its own earlier attempts got no response and still hold concurrency
    /// slots.
    pub concerns_only_this_call: bool,
    /// The call's own contents cost more than a limit can ever grant at once.
    pub is_too_costly: bool,
    /// The consumer of the caller's token, if that has expired.
    pub(crate) expired_consumer: Option<Box<str>>,
    /// The call that has caused the error, if the request lists several calls.
    pub invalid_call: Option<Box<InvalidCall>>,
}

impl ProxyError {
    /// Creates an error with a machine-readable `reason` code and a human-readable `message`.
    pub fn new(status: StatusCode, reason: Reason, message: impl Into<String>) -> ProxyError {
        ProxyError {
            status,
            reason,
            cause: reason,
            message: message.into(),
            retry_after: None,
            concerns_some_calls: false,
            is_endpoint_held: false,
            concerns_only_this_call: false,
            is_too_costly: false,
            expired_consumer: None,
            invalid_call: None,
        }
    }

    /// A 400 error for a request that is not valid.
    pub fn invalid(message: impl Into<String>) -> ProxyError {
        ProxyError::new(StatusCode::BAD_REQUEST, Reason::InvalidRequest, message)
    }

    /// A 429 error for a call that cannot get a permit before its deadline.
    pub(crate) fn limited(message: String, retry_after: Duration) -> ProxyError {
        let retry_after = Some(retry_after);
        ProxyError {
            retry_after,
            cause: Reason::LimitReached,
            ..ProxyError::new(StatusCode::TOO_MANY_REQUESTS, Reason::RateLimited, message)
        }
    }

    /// A 429 error for a call whose permit the cluster has denied.
    pub(crate) fn denied(denial: &Denial, message: String, retry_after: Duration) -> ProxyError {
        let cause = match denial.reason {
            DenialReason::BudgetExhausted { .. } => Reason::BudgetReached,
            DenialReason::CircuitOpen { .. } => Reason::VendorErrors,
            DenialReason::Paused { .. } | DenialReason::Paced { .. } => Reason::RateLimited,
            _ => Reason::LimitReached,
        };
        ProxyError { cause, ..ProxyError::limited(message, retry_after) }
    }

    /// A 503 error for a temporary problem. The caller may retry after a second.
    pub fn unavailable(reason: Reason, message: impl Into<String>) -> ProxyError {
        let retry_after = Some(Duration::from_secs(1));
        ProxyError { retry_after, ..ProxyError::new(StatusCode::SERVICE_UNAVAILABLE, reason, message) }
    }

    /// Sets a more exact cause for alerts, which callers do not see.
    pub fn with_cause(self, cause: Reason) -> ProxyError {
        ProxyError { cause, ..self }
    }

    /// A 503 error for a problem that persists until an operator fixes it.
    pub fn misconfigured(message: impl Into<String>) -> ProxyError {
        ProxyError::new(StatusCode::SERVICE_UNAVAILABLE, Reason::Misconfigured, message)
    }

    /// An error response with a JSON body.
    pub fn response(status: StatusCode, reason: &str, message: &str) -> Response<Body> {
        ProxyError::json_response(status, &ErrorResponse::new(reason, message))
    }

    fn json_response(status: StatusCode, body: &ErrorResponse) -> Response<Body> {
        let text = serde_json::to_string(body).expect("strings are valid JSON");
        let mut response = Response::new(Buffered::from(Bytes::from(text + "\n")).boxed_unsync());
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if let Ok(reason) = HeaderValue::from_str(&body.error.reason) {
            headers.insert("tollgate-error", reason);
        }
        headers.insert("tollgate-source", HeaderValue::from_static("proxy"));
        response
    }

    /// Builds the HTTP response.
    pub fn into_response(self) -> Response<Body> {
        let ProxyError { status, reason, message, retry_after, invalid_call, .. } = self;
        let mut body = ErrorResponse::new(reason.code(), &message);
        body.invalid_call = invalid_call.map(|call| *call);
        let mut response = ProxyError::json_response(status, &body);
        let headers = response.headers_mut();
        if let Some(wait) = retry_after {
            let millis = u64::try_from(wait.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX).max(1);
            headers.insert(header::RETRY_AFTER, millis.div_ceil(1_000).into());
            headers.insert("retry-after-ms", millis.into());
        } else if status == StatusCode::SERVICE_UNAVAILABLE {
            // The problem lasts until an operator acts, so stop SDKs from retrying.
            headers.insert("x-should-retry", HeaderValue::from_static("false"));
        } else if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        } else if status == StatusCode::UPGRADE_REQUIRED {
            headers.insert(header::UPGRADE, HeaderValue::from_static("HTTP/1.1"));
            headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade, close"));
        }
        response
    }
}

fn is_instance_limit(error: &Error) -> bool {
    matches!(error.reason().as_deref(), Some("TOO_MANY_INSTANCES" | "TOKEN_QUOTA_EXCEEDED"))
}

impl From<Error> for ProxyError {
    fn from(error: Error) -> ProxyError {
        let message = error.to_string();
        match error {
            Error::Denied(denial) => match denial.retry_after {
                Some(wait) => ProxyError::denied(&denial, message, wait),
                // A denial without a retry time lasts until an operator acts.
                None => ProxyError::new(StatusCode::SERVICE_UNAVAILABLE, Reason::Paused, message),
            },
            Error::QueueFull { retry_after, .. } => ProxyError::limited(message, retry_after),
            // The proxy may have started during an outage, so a guess about its settings must not fail a
            // call.
            error if error.blames_connection_settings() => {
                ProxyError::unavailable(Reason::ClusterUnavailable, message)
            }
            // Nodes name a field. An error without one, such as a load balancer's 413, is not the caller's.
            Error::Invalid { violations, .. } if !violations.is_empty() => {
                let is_cost = |field: &str| field == "cost" || field.starts_with("amounts");
                let is_too_costly = violations.iter().all(|violation| is_cost(&violation.field));
                ProxyError { is_too_costly, ..ProxyError::invalid(message) }
            }
            Error::NotFound { .. } => {
                ProxyError::misconfigured(format!("{message}; define it with `tollgate resource apply`"))
            }
            // A limit is tracking too many subjects or consumers to add another. The cluster itself is
            // available, so this error has its own reason.
            error if error.reason().as_deref() == Some("TOO_MANY_SCOPE_VALUES") => {
                ProxyError::unavailable(Reason::TooManyScopeValues, message)
            }
            // The template or the proxy's token cannot create another instance until an idle instance is
            // removed.
            error if is_instance_limit(&error) => {
                let retry_after = Some(INSTANCE_WAIT);
                ProxyError { retry_after, ..ProxyError::unavailable(Reason::TooManyInstances, message) }
            }
            error if error.is_temporary() => ProxyError::unavailable(Reason::ClusterUnavailable, message),
            _ => ProxyError::misconfigured(format!("the cluster refuses the proxy: {message}")),
        }
    }
}
