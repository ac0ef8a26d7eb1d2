//! The one table from what a node or the network says to what this client does about it.

use std::{collections::HashMap, error, iter, time::Duration};

use tollgate_proto::v1;
use tonic::{Code, ConnectError, Status};
use tonic_types::{ErrorDetails, FieldViolation, StatusExt};

use crate::{
    duration::from_wire,
    environment::{AUTHORITIES_VARIABLE, NODES_VARIABLE, TOKEN_FILE_VARIABLE, TOKEN_VARIABLE},
    error::{Error, Violation},
};

/// A failed try, whether it is a status of its own or one error among many in a batch.
#[derive(Clone)]
pub(crate) struct Fault {
    status: Status,
    reason: String,
    violations: Vec<Violation>,
    retry_after: Option<Duration>,
    /// What the node said, or why it could not be reached.
    message: String,
    /// No connection could be made, so nothing was sent.
    is_unconnected: bool,
    mistake: Option<Mistake>,
    /// All nodes fail for mistakes.
    is_hopeless: bool,
}

/// An error that a retry cannot fix: the user has to change the program's configuration.
#[derive(Clone, Copy)]
struct Mistake {
    /// The environment variable to correct.
    variable: &'static str,
    cure: &'static str,
}

/// What to do about it.
pub(crate) enum Verdict {
    /// Nothing was changed; another try, after this wait if there is one, may succeed.
    Unsent(Option<Duration>),
    /// It may have taken effect: only a call that is safe to repeat is tried again.
    Unknown,
    /// Another try would end in the same way.
    Final,
}

impl Fault {
    /// What the node at `address` said, or what kept this client from hearing it.
    pub(crate) fn of_node(address: &str, status: Status) -> Fault {
        let details = status.get_error_details();
        let wrong_fields = details.bad_request().into_iter().flat_map(|bad| &bad.field_violations);
        let violation = |wrong: &FieldViolation| Violation {
            field: wrong.field.clone(),
            description: wrong.description.clone(),
        };
        let reason = details.error_info().map(|info| info.reason.clone()).unwrap_or_default();
        let mistake = if reason.is_empty() { mistake(&status) } else { None };
        let foreign = || mistake.map(|_| NOT_A_NODE.to_owned());
        let connect_error = connect_error(&status).or_else(foreign);
        Fault {
            is_unconnected: connect_error.is_some(),
            message: match connect_error {
                Some(cause) => format!("cannot connect to {address}: {cause}"),
                None => status.message().to_owned(),
            },
            violations: wrong_fields.map(violation).collect(),
            retry_after: details.retry_info().and_then(|retry| retry.retry_delay),
            mistake,
            is_hopeless: false,
            reason,
            status,
        }
    }

    /// No node has ever answered this client, so its address may be wrong. Another service may answer that knows nothing of Tollgate's calls.
    pub(crate) fn is_first_contact(&mut self) {
        if !self.is_spoken() && self.status.code() == Code::Unimplemented {
            (self.mistake, self.is_hopeless) = (Some(NO_NODE), true);
        } else if !self.is_spoken() && self.mistake.is_none() && !self.message.contains(NODES_VARIABLE) {
            self.message += &format!(" ({NODES_VARIABLE} says where nodes are)");
        }
    }

    /// Whether the node can never answer until somebody corrects something.
    pub(crate) fn is_mistake(&self) -> bool {
        self.mistake.is_some()
    }

    /// There is no other node to ask, either.
    pub(crate) fn give_up(&mut self) {
        self.is_hopeless = true;
    }

    /// Whether a node said it, not what lies between.
    pub(crate) fn is_spoken(&self) -> bool {
        !self.reason.is_empty()
    }

    /// Whether the node has nobody to ask: no other call would fare better there.
    pub(crate) fn is_without_leader(&self) -> bool {
        self.reason == "NO_LEADER"
    }

    /// Whether there is no sign of anybody who could decide.
    pub(crate) fn is_silence(&self) -> bool {
        !self.is_spoken() || self.is_without_leader()
    }

    pub(crate) fn verdict(&self) -> Verdict {
        match (self.reason.as_str(), self.status.code()) {
            ("NO_LEADER" | "SHUTTING_DOWN" | "STORAGE_FULL", _) => Verdict::Unsent(None),
            ("OVERLOADED" | "QUEUE_FULL", _) => Verdict::Unsent(self.retry_after),
            ("OUTCOME_UNKNOWN", _) => Verdict::Unknown,
            // Without a reason it is not the server that speaks, but what lies between: a connection that was refused
            // or that broke, or a deadline. Code by code as tonic and hyper translate those.
            ("", _) if self.is_hopeless => Verdict::Final,
            ("", _) if self.is_unconnected => Verdict::Unsent(None),
            // HTTP/2's ENHANCE_YOUR_CALM ended the connection, and with it calls that had nothing to do with it.
            ("", Code::ResourceExhausted) if error::Error::source(&self.status).is_some() => Verdict::Unknown,
            (
                "",
                Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Internal | Code::Unknown,
            ) => Verdict::Unknown,
            _ => Verdict::Final,
        }
    }

    /// What the node said, or why it could not be reached.
    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    /// The error that the caller gets if this try is the last. `certain`: no try so far can have taken effect.
    pub(crate) fn into_error(self, certain: bool) -> Error {
        let message = self.message.clone();
        match self.verdict() {
            Verdict::Final => self.into_final_error(),
            _ if !certain => Error::OutcomeUnknown { request_id: None, message },
            Verdict::Unsent(Some(retry_after)) if self.reason == "QUEUE_FULL" => {
                Error::QueueFull { retry_after, message }
            }
            Verdict::Unsent(Some(retry_after)) => Error::Overloaded { retry_after, message },
            Verdict::Unsent(None) | Verdict::Unknown => Error::Unavailable { reason: self.reason, message },
        }
    }

    fn into_final_error(self) -> Error {
        if let Some(Mistake { variable, cure }) = self.mistake {
            return Error::invalid(variable, format!("{}: {cure}", self.message));
        }
        let Fault { status, reason, violations, message, .. } = self;
        match status.code() {
            Code::InvalidArgument => Error::Invalid { message, violations },
            Code::NotFound => Error::NotFound { reason, message },
            Code::FailedPrecondition if reason == "PERMIT_ENDED" => Error::PermitEnded { message },
            Code::FailedPrecondition | Code::AlreadyExists | Code::Aborted => {
                Error::Conflict { reason, message }
            }
            Code::Unauthenticated if !message.contains(TOKEN_VARIABLE) => {
                let message = format!("{message}: correct {TOKEN_VARIABLE} or {TOKEN_FILE_VARIABLE}");
                let (code, details, metadata) = (status.code(), status.details(), status.metadata());
                let named = Status::with_details_and_metadata(
                    code,
                    message,
                    details.to_vec().into(),
                    metadata.clone(),
                );
                Error::Other(Box::new(named))
            }
            _ => Error::Other(Box::new(status)),
        }
    }
}

impl From<v1::CallError> for Fault {
    fn from(error: v1::CallError) -> Fault {
        let message = error.message.clone();
        let violation = Violation { field: error.field, description: message.clone() };
        // As if it had come by itself.
        let details = ErrorDetails::with_error_info(&error.reason, "tollgate", HashMap::new());
        Fault {
            status: Status::with_error_details(Code::from_i32(error.code), error.message, details),
            reason: error.reason,
            violations: if violation.field.is_empty() { Vec::new() } else { vec![violation] },
            retry_after: error.retry_after.map(from_wire),
            message,
            is_unconnected: false,
            mistake: None,
            is_hopeless: false,
        }
    }
}

/// Why no connection could be made, so that nothing was sent; none if there was one.
fn connect_error(status: &Status) -> Option<String> {
    let mut causes = causes(status);
    causes.find(|cause| cause.is::<ConnectError>())?;
    // The last cause is the system's: connection refused, no such host.
    Some(causes.last().map_or_else(|| status.message().to_owned(), ToString::to_string))
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn error::Error + 'static)> {
    iter::successors(error::Error::source(status), |cause| cause.source())
}

/// What the errors of TLS and HTTP/2 say when a program is configured wrongly. Their texts are all that there is of them.
const MISTAKES: [(&str, Mistake); 9] = [
    ("INADEQUATE_SECURITY", at(NODES_VARIABLE, "the node speaks TLS: let its address begin with https://")),
    (
        "InvalidContentType",
        at(NODES_VARIABLE, "the node does not speak TLS: let its address begin with http://"),
    ),
    ("NotValidForName", at(NODES_VARIABLE, "give a name or an address that is in the node's certificate")),
    (
        "invalid peer certificate",
        at(AUTHORITIES_VARIABLE, "name the file with the authority of the nodes' certificates"),
    ),
    ("frame with invalid size", NO_NODE),
    ("invalid compression flag", NO_NODE),
    (
        "as a node does (407",
        at("HTTP_PROXY", "give the proxy's name and password, as in http://name:password@host:port"),
    ),
    (NOT_A_NODE, NO_NODE),
    (
        STREAM_NEEDS_HTTP2,
        at(NODES_VARIABLE, "give addresses that HTTP/2 reaches, or await the requests without a stream"),
    ),
];

/// A proxy or another service has refused a call.
pub(super) const NOT_A_NODE: &str = "it does not answer as a node does";

pub(super) const STREAM_NEEDS_HTTP2: &str = "a stream needs HTTP/2, and only HTTP/1.1 reaches this node";

const NO_NODE: Mistake = at(NODES_VARIABLE, "give the nodes' ports for clients, 7600 by default");

const fn at(variable: &'static str, cure: &'static str) -> Mistake {
    Mistake { variable, cure }
}

/// What is configured wrongly, if that is why nobody has answered.
fn mistake(status: &Status) -> Option<Mistake> {
    let causes = causes(status).map(|cause| format!("{cause} {cause:?}"));
    let texts: Vec<_> = causes.chain([status.message().to_owned()]).collect();
    let is_in = |text: &str| texts.iter().any(|cause| cause.contains(text));
    MISTAKES.into_iter().find(|(text, _)| is_in(text)).map(|(_, mistake)| mistake)
}
