//! The client's errors, classified by what the caller can do next.

use std::{fmt, time::Duration};

use tonic::{Code, Status};
use tonic_types::StatusExt;

use crate::denial::Denial;

/// Why a request to the cluster failed or was denied.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The permit was denied, for example by a limit or a pause. Nothing was debited. Retry after
    /// [`Denial::retry_after`].
    #[error("{0}")]
    Denied(Box<Denial>),

    /// The permit's lease has ended, or its time to send the call is over. Stop, and acquire a new permit.
    #[error(transparent)]
    Unusable(#[from] Unusable),

    /// The permit was already released or has expired. It cannot be renewed, so stop using it.
    #[error("{message}")]
    PermitEnded {
        /// The server's error message.
        message: String,
    },

    /// The request is invalid, and nothing was changed. Correct the fields in `violations`.
    #[error("{}", Invalid { message, violations })]
    Invalid {
        /// A summary of the error.
        message: String,
        /// The invalid fields, and the values that they allow.
        violations: Vec<Violation>,
    },

    /// There is no such resource, permit or member; `reason` says which, such as `RESOURCE_NOT_FOUND`.
    #[error("{message}")]
    NotFound {
        /// A machine-readable reason code.
        reason: String,
        /// The server's error message.
        message: String,
    },

    /// The request conflicts with the current state: the object already exists, another client changed it, or
    /// the request id was used with a different body. Read the state again before you retry. `reason` names
    /// the conflict, such as `STALE_GENERATION`.
    #[error("{message}")]
    Conflict {
        /// A machine-readable reason code.
        reason: String,
        /// The server's error message.
        message: String,
    },

    /// The cluster was overloaded until the deadline. Nothing was changed. Send fewer requests.
    #[error("{message}")]
    Overloaded {
        /// How long to wait before a retry.
        retry_after: Duration,
        /// The server's error message.
        message: String,
    },

    /// The waiting queue of the resource, or of this consumer, is full. Nothing was changed. The client
    /// retried until the deadline, each time after the delay that the server asked for.
    #[error("{message}")]
    QueueFull {
        /// How long to wait before a retry. It includes jitter, so that rejected clients do not all retry
        /// together.
        retry_after: Duration,
        /// The server's error message, which names the full queue.
        message: String,
    },

    /// No node could serve the request before the deadline. Nothing was changed, so retry later. `reason`
    /// comes from the last node that responded, such as `STORAGE_FULL`.
    #[error("{}{message}", if reason == CLOSED { "" } else { "no node can answer: " })]
    Unavailable {
        /// A machine-readable reason code. Empty if no node could be reached, and `CLOSED` if the client was
        /// closed while the request waited.
        reason: String,
        /// The error message of the last try.
        message: String,
    },

    /// The deadline passed or the connection broke before a response arrived. The request may have taken
    /// effect.
    #[error("the outcome is not known: {message}{}", RetryHint(request_id))]
    OutcomeUnknown {
        /// Retry with this [`request_id`](crate::Acquire::request_id) to learn the outcome without being
        /// debited twice.
        request_id: Option<String>,
        /// The error message of the last try.
        message: String,
    },

    /// Any other gRPC error, such as a failed authentication.
    #[error("{} ({:?})", .0.message(), .0.code())]
    Other(Box<Status>),
}

/// Why a permit may not be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    /// The lease may have ended, so another worker may hold the slot. Stop the call.
    #[error(
        "the permit's lease may have ended, and another worker may hold its slot: stop, and acquire a new permit"
    )]
    LeaseLost,
    /// Too late to send the call: the vendor might count it in a later time window than the cluster did. If
    /// it was never sent, release the permit with [`Outcome::NotSent`](crate::Outcome::NotSent) and acquire
    /// another one.
    #[error(
        "the time to dispatch the call has passed: release the permit as not sent, and acquire a new one"
    )]
    TooLateToDispatch,
}

/// An invalid field of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Violation {
    /// The field's path in the request, such as `resource.limits[0].name`.
    pub field: String,
    /// Why the value is invalid, and which values are allowed.
    pub description: String,
}

/// The reason code of a request that was waiting when the client was closed.
const CLOSED: &str = "CLOSED";

impl Error {
    /// The cluster's reason code, such as `RESOURCE_NOT_FOUND` or `TOO_MANY_LEASES`. Match on it if the
    /// variant is not specific enough. `docs/reference/errors.md` lists the reasons. `None` if the error
    /// has no reason code.
    pub fn reason(&self) -> Option<String> {
        let reason = match self {
            Error::PermitEnded { .. } => "PERMIT_ENDED",
            Error::Invalid { .. } => "INVALID_FIELD",
            Error::Overloaded { .. } => "OVERLOADED",
            Error::QueueFull { .. } => "QUEUE_FULL",
            Error::OutcomeUnknown { .. } => "OUTCOME_UNKNOWN",
            Error::NotFound { reason, .. }
            | Error::Conflict { reason, .. }
            | Error::Unavailable { reason, .. } => reason,
            Error::Other(status) => {
                return status.get_error_details().error_info().map(|info| info.reason.clone());
            }
            Error::Denied(_) | Error::Unusable(_) => "",
        };
        if reason.is_empty() { None } else { Some(reason.to_owned()) }
    }

    /// Whether a later retry of the unchanged request may succeed.
    pub fn is_temporary(&self) -> bool {
        match self {
            Error::Denied(_)
            | Error::Overloaded { .. }
            | Error::QueueFull { .. }
            | Error::Unavailable { .. }
            | Error::OutcomeUnknown { .. } => true,
            // `ResourceExhausted` means that the server has reached its maximum number of some object, such
            // as the consumers that it tracks for a limit. This is temporary, because those objects expire.
            // The exception is the resources that a template such as `hubspot/*` creates (its instances),
            // because they can stay for a day.
            Error::Other(status) => {
                status.code() == Code::ResourceExhausted
                    && self.reason().as_deref() != Some("TOO_MANY_INSTANCES")
            }
            _ => false,
        }
    }

    /// Whether the request has reached no node, and the client suspects its own addresses or authorities.
    #[cfg(feature = "internals")]
    pub fn blames_connection_settings(&self) -> bool {
        use crate::environment::{AUTHORITIES_VARIABLE, NODES_VARIABLE, PROXY_VARIABLE};

        let Error::Invalid { violations, .. } = self else { return false };
        let settings = [NODES_VARIABLE, AUTHORITIES_VARIABLE, PROXY_VARIABLE];
        violations.iter().any(|violation| settings.contains(&violation.field.as_str()))
    }

    /// A validation error that the client detects itself.
    pub(crate) fn invalid(field: &str, description: impl Into<String>) -> Error {
        let violations = vec![Violation { field: field.to_owned(), description: description.into() }];
        Error::Invalid { message: "invalid request".to_owned(), violations }
    }

    /// Replaces the field name `field` with `name` in a validation error's list of invalid fields.
    pub(crate) fn rename_field(mut self, field: &str, name: &str) -> Error {
        if let Error::Invalid { violations, .. } = &mut self {
            for violation in violations {
                if violation.field == field {
                    name.clone_into(&mut violation.field);
                }
            }
        }
        self
    }

    /// The error for a request that was waiting when the client was closed.
    pub(crate) fn closed() -> Error {
        Error::Unavailable { reason: CLOSED.to_owned(), message: "the client was closed".to_owned() }
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self, Error::Unavailable { reason, .. } if reason == CLOSED)
    }

    /// The error for a response that lacks a required field.
    pub(crate) fn missing_in_response(field: &'static str) -> Error {
        Error::Other(Box::new(Status::new(Code::Internal, format!("incomplete answer: no {field}"))))
    }

    /// Adds the request id to an `OutcomeUnknown` error, so that the caller can retry with it.
    pub(crate) fn with_request_id(self, id: &str) -> Error {
        match self {
            Error::OutcomeUnknown { message, .. } => {
                Error::OutcomeUnknown { request_id: Some(id.to_owned()), message }
            }
            other => other,
        }
    }
}

/// Displays the invalid fields, or the summary if there are none.
struct Invalid<'a> {
    message: &'a str,
    violations: &'a [Violation],
}

impl fmt::Display for Invalid<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.violations.is_empty() {
            return f.write_str(self.message);
        }
        for (i, Violation { field, description }) in self.violations.iter().enumerate() {
            write!(f, "{}{field}: {description}", if i == 0 { "" } else { "; " })?;
        }
        Ok(())
    }
}

/// Displays the request id to retry with, if there is one.
struct RetryHint<'a>(&'a Option<String>);

impl fmt::Display for RetryHint<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(id) => write!(f, "; try again with request id {id}"),
            None => Ok(()),
        }
    }
}
