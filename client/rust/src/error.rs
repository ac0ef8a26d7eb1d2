//! What can go wrong, typed by what the caller can do next.

use std::{fmt, time::Duration};

use tonic::{Code, Status};
use tonic_types::StatusExt;

use crate::denial::Denial;

/// Why there is no answer, or not the one that was wished for.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A limit has no room, or an operator stopped it. Nothing was debited: ask again after [`Denial::retry_after`].
    #[error("{0}")]
    Denied(Box<Denial>),

    /// The permit may not be used any more (or not for a dispatch): stop, and acquire another one.
    #[error(transparent)]
    Unusable(#[from] Unusable),

    /// The permit was released or ran out before. It never revives: stop using it.
    #[error("{message}")]
    PermitEnded {
        /// The server's words.
        message: String,
    },

    /// The request is wrong, and nothing was changed: correct the fields that are named.
    #[error("{}", Invalid { message, violations })]
    Invalid {
        /// The server's words.
        message: String,
        /// Which fields, and what is allowed there.
        violations: Vec<Violation>,
    },

    /// There is no such resource, permit or member; `reason` says which, such as `RESOURCE_NOT_FOUND`.
    #[error("{message}")]
    NotFound {
        /// For programs.
        reason: String,
        /// The server's words.
        message: String,
    },

    /// What there is stands in the way: it exists already, somebody else changed it, the request id had another body.
    /// Read again, then decide; `reason` says what it is, such as `STALE_GENERATION`.
    #[error("{message}")]
    Conflict {
        /// For programs.
        reason: String,
        /// The server's words.
        message: String,
    },

    /// The servers had too much to do, until the deadline. Nothing was changed: slow down.
    #[error("{message}")]
    Overloaded {
        /// When to try again.
        retry_after: Duration,
        /// The server's words.
        message: String,
    },

    /// As many requests as the resource allows wait already, or as many of this consumer: nothing was changed. The client
    /// asked again until the deadline, after what the server told it to wait each time.
    #[error("{message}")]
    QueueFull {
        /// When to try again. Random in part, so that those who are refused together do not come back together.
        retry_after: Duration,
        /// The server's words, which name whose queue it is.
        message: String,
    },

    /// No node could answer until the deadline. Nothing was changed: try again later. `reason` is the last node's, such as
    /// `STORAGE_FULL`.
    #[error("no node can answer: {message}")]
    Unavailable {
        /// For programs; empty when no node could be asked.
        reason: String,
        /// What the last try failed with.
        message: String,
    },

    /// The deadline passed, or the connection broke, while the outcome was open: it may have taken effect.
    #[error("the outcome is not known: {message}{}", Remedy(request_id))]
    OutcomeUnknown {
        /// Ask again with this [`request_id`](crate::Acquire::request_id) to learn the outcome without spending twice.
        request_id: Option<String>,
        /// What the last try failed with.
        message: String,
    },

    /// Anything else.
    #[error("{} ({:?})", .0.message(), .0.code())]
    Other(Box<Status>),
}

/// Why a permit may not be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    /// The lease may have ended: somebody else may hold the slot. Stop the call.
    #[error(
        "the permit's lease may have ended, and its slot may be another's: stop, and acquire a new permit"
    )]
    LeaseLost,
    /// Too late to dispatch the call: it might arrive in a window that does not count it. If it was never sent, release
    /// the permit with [`Outcome::NotSent`](crate::Outcome::NotSent) and acquire another one.
    #[error(
        "the time to dispatch the call has passed: release the permit as not sent, and acquire a new one"
    )]
    TooLateToDispatch,
}

/// One field that is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Violation {
    /// Its path in the request, such as `resource.limits[0].name`.
    pub field: String,
    /// What is wrong, and what is allowed.
    pub description: String,
}

const CLOSED: &str = "the client was closed";

impl Error {
    /// What the cluster calls it, such as `RESOURCE_NOT_FOUND` or `TOO_MANY_LEASES`: what programs may go by where the kind of the error
    /// says too little. The `.proto` files list the reasons of each call. None: no node said it.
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
        Some(reason.to_owned()).filter(|reason| !reason.is_empty())
    }

    /// Whether the same call may succeed later without anything being corrected.
    pub fn is_temporary(&self) -> bool {
        match self {
            Error::Denied(_)
            | Error::Overloaded { .. }
            | Error::QueueFull { .. }
            | Error::Unavailable { .. }
            | Error::OutcomeUnknown { .. } => true,
            // There is too much of something, such as of consumers that a limit counts: when they are forgotten, there is room.
            Error::Other(status) => status.code() == Code::ResourceExhausted,
            _ => false,
        }
    }

    /// Something that this client itself finds wrong with a request.
    pub(crate) fn invalid(field: &str, description: impl Into<String>) -> Error {
        let violations = vec![Violation { field: field.to_owned(), description: description.into() }];
        Error::Invalid { message: "invalid request".to_owned(), violations }
    }

    /// The same with another name for a field that is wrong.
    pub(crate) fn about(mut self, field: &str, name: &str) -> Error {
        if let Error::Invalid { violations, .. } = &mut self {
            let named = violations.iter_mut().filter(|violation| violation.field == field);
            named.for_each(|violation| name.clone_into(&mut violation.field));
        }
        self
    }

    /// A request that waited when the client was closed.
    pub(crate) fn closed() -> Error {
        Error::Unavailable { reason: String::new(), message: CLOSED.to_owned() }
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self, Error::Unavailable { message, .. } if message == CLOSED)
    }

    /// An answer without what the API promises in it.
    pub(crate) fn incomplete(message: &'static str) -> Error {
        Error::Other(Box::new(Status::new(Code::Internal, format!("incomplete answer: no {message}"))))
    }

    /// Names the request id with which an unknown outcome can be learnt.
    pub(crate) fn with_request_id(self, id: &str) -> Error {
        match self {
            Error::OutcomeUnknown { message, .. } => {
                Error::OutcomeUnknown { request_id: Some(id.to_owned()), message }
            }
            other => other,
        }
    }
}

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

struct Remedy<'a>(&'a Option<String>);

impl fmt::Display for Remedy<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(id) => write!(f, "; try again with request id {id}"),
            None => Ok(()),
        }
    }
}
