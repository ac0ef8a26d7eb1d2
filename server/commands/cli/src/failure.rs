//! The failure of a command: a message that says what to do, and an exit code for scripts.

use std::{process::ExitCode, time::Duration};

use serde_json::{Value, json};
use tokio_rustls::rustls;
use tollgate_client::Error;
use tollgate_definitions::json::seconds;
use tollgate_proxy_api::InvalidCall;

/// The conflict reasons that map to the gRPC status `ABORTED`.
const ABORTED: [&str; 2] = ["STALE_GENERATION", "RESTORE_INTERRUPTED"];

/// Why a command failed.
#[derive(Debug)]
pub struct Failure {
    code: Code,
    message: String,
    advice: Option<&'static str>,
    /// The client's error, if that is the cause.
    source: Option<Box<Error>>,
    /// The call that the proxy has refused, if that is the cause.
    pub(crate) invalid_call: Option<InvalidCall>,
}

/// The exit codes by which scripts distinguish failures; the help of `tollgate` lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// Any failure without a more specific code.
    Error = 1,
    /// Nothing was changed: correct the request.
    Usage = 2,
    /// The permit was denied: retry later.
    Denied = 3,
    /// No node can respond, or the outcome is unknown: retry.
    Unavailable = 4,
    /// The named resource, permit or member does not exist.
    NotFound = 5,
    /// The current state is in conflict with the command: for example, the resource exists already.
    Conflict = 6,
}

impl Failure {
    /// A failure with exit code 1.
    pub fn new(message: impl Into<String>) -> Failure {
        Failure::with_code(Code::Error, message)
    }

    /// A failure with another exit code.
    pub fn with_code(code: Code, message: impl Into<String>) -> Failure {
        Failure { code, message: message.into(), advice: None, source: None, invalid_call: None }
    }

    /// Prefixes the message with the name of the item that failed, unless the message already starts with
    /// that name.
    pub fn about(mut self, name: &str) -> Failure {
        if !self.message.starts_with(name) {
            self.message = format!("{name} {}", self.message);
        }
        self
    }

    /// Adds advice on what the user can do next.
    pub fn advise(mut self, advice: &'static str) -> Failure {
        self.advice = Some(advice);
        self
    }

    /// The exit code.
    pub fn code(&self) -> Code {
        self.code
    }

    /// The message, without the advice.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// What the user can do about the failure.
    pub(crate) fn advice(&self) -> Option<&str> {
        self.advice
    }

    /// The failure in the error format of the HTTP API.
    pub(crate) fn to_json(&self) -> Value {
        let violations = match self.source.as_deref() {
            Some(Error::Invalid { violations, .. }) => &violations[..],
            _ => &[],
        };
        let fields = violations
            .iter()
            .map(|violation| json!({ "field": violation.field, "problem": violation.description }));
        let error = json!({
            "code": self.status_name(),
            "reason": self.source.as_ref().and_then(|error| error.reason()),
            "message": self.message,
            "fields": fields.collect::<Vec<_>>(),
            "retry_after_seconds": self.retry_after().map(seconds),
            "hint": self.advice,
            "exit_code": self.code as u8,
        });
        json!({ "error": error })
    }

    fn retry_after(&self) -> Option<Duration> {
        match self.source.as_deref() {
            Some(Error::Overloaded { retry_after, .. } | Error::QueueFull { retry_after, .. }) => {
                Some(*retry_after)
            }
            Some(Error::Denied(denial)) => denial.retry_after,
            _ => None,
        }
    }

    /// The name of the gRPC status that the failure has, or would have.
    fn status_name(&self) -> &'static str {
        match (self.source.as_deref(), self.code) {
            (Some(Error::Other(status)), _) => match status.code() {
                tonic::Code::Unauthenticated => "UNAUTHENTICATED",
                tonic::Code::PermissionDenied => "PERMISSION_DENIED",
                tonic::Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
                tonic::Code::Unimplemented => "UNIMPLEMENTED",
                _ => "UNKNOWN",
            },
            (Some(Error::Overloaded { .. } | Error::QueueFull { .. }), _) | (_, Code::Denied) => {
                "RESOURCE_EXHAUSTED"
            }
            (Some(Error::Conflict { reason, .. }), _)
                if reason.ends_with("_EXISTS") || reason == "REQUEST_ID_REUSED" =>
            {
                "ALREADY_EXISTS"
            }
            (Some(Error::Conflict { reason, .. }), _) if ABORTED.contains(&reason.as_str()) => "ABORTED",
            (_, Code::Conflict) => "FAILED_PRECONDITION",
            (_, Code::Usage) => "INVALID_ARGUMENT",
            (_, Code::Unavailable) => "UNAVAILABLE",
            (_, Code::NotFound) => "NOT_FOUND",
            (_, Code::Error) => "UNKNOWN",
        }
    }
}

impl From<Code> for ExitCode {
    fn from(code: Code) -> ExitCode {
        ExitCode::from(code as u8)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let (code, advice) = match &error {
            Error::Denied(_) => (Code::Denied, None),
            Error::Invalid { .. } => (Code::Usage, None),
            Error::NotFound { reason, .. } => (Code::NotFound, advice_if_not_found(reason)),
            Error::PermitEnded { .. } | Error::Unusable(_) => (Code::Conflict, None),
            Error::Conflict { reason, .. } => (Code::Conflict, advice_on_conflict(reason)),
            Error::Overloaded { .. } => {
                (Code::Unavailable, Some("Nothing was changed. Try again, with fewer calls at once."))
            }
            Error::QueueFull { .. } => {
                (Code::Unavailable, Some("Nothing was changed. Try again when fewer requests are waiting."))
            }
            Error::Unavailable { reason, message } => {
                (Code::Unavailable, Some(advice_if_unavailable(reason, message)))
            }
            Error::OutcomeUnknown { request_id: Some(_), .. } => {
                (Code::Unavailable, Some("It may have taken effect: try again with --request-id, as above."))
            }
            Error::OutcomeUnknown { .. } => {
                (Code::Unavailable, Some("It may have taken effect: check before you try again."))
            }
            Error::Other(status) if status.code() == tonic::Code::Unauthenticated => (
                Code::Error,
                Some("Set TOLLGATE_TOKEN, or pass a token file with TOLLGATE_TOKEN_FILE or --token-file."),
            ),
            _ => (Code::Error, None),
        };
        Failure {
            code,
            message: error.to_string(),
            advice,
            source: Some(Box::new(error)),
            invalid_call: None,
        }
    }
}

fn advice_if_unavailable(reason: &str, message: &str) -> &'static str {
    match reason {
        "" if quotes_unknown_issuer(message) => {
            "Nothing was changed. Pass the CA certificate of the nodes with TOLLGATE_CA or --ca."
        }
        "NO_LEADER" => "Nothing was changed. `tollgate cluster status` shows which nodes can be reached.",
        "OUTCOME_UNKNOWN" => "Give it more time: --timeout 1m.",
        "STORAGE_FULL" => {
            "Nothing was changed. Free space on the leader's disk; `tollgate cluster status` shows the leader."
        }
        _ => {
            "Nothing was changed. Check that the cluster is running, and that --nodes (TOLLGATE_NODES) is correct."
        }
    }
}

/// Whether the message quotes the error of rustls for an unknown CA. A failed handshake has no reason code,
/// because no node has responded, and `Error::Unavailable` keeps its cause only as text.
fn quotes_unknown_issuer(message: &str) -> bool {
    message.contains(&rustls::Error::from(rustls::CertificateError::UnknownIssuer).to_string())
}

fn advice_if_not_found(reason: &str) -> Option<&'static str> {
    match reason {
        "RESOURCE_NOT_FOUND" => Some("`tollgate resource list` shows all resources."),
        "TOKEN_NOT_FOUND" => Some("`tollgate token list` shows all tokens."),
        "MEMBER_NOT_FOUND" => Some("`tollgate cluster status` shows the members."),
        _ => None,
    }
}

fn advice_on_conflict(reason: &str) -> Option<&'static str> {
    match reason {
        "STALE_GENERATION" => {
            Some("The resource has changed since you read it. Read it again before you retry.")
        }
        "REQUEST_ID_REUSED" => Some("Use a new --request-id for each different request."),
        "PAUSED_FOR_LONGER" => Some("Nothing was changed. To shorten that pause on purpose, add --replace."),
        "QUORUM_LOST" => {
            Some("Nothing was changed. `tollgate cluster status` shows which nodes can be reached.")
        }
        "CLUSTER_NOT_EMPTY" => {
            Some("Nothing was changed. Found a new cluster, or check --nodes (TOLLGATE_NODES).")
        }
        "CHANGE_IN_PROGRESS" => Some("`tollgate cluster status` shows when the other change is done."),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_issuer_leads_to_the_advice_to_pass_the_ca() {
        let advice = |cause| advice_if_unavailable("", &format!("cannot connect to node1:7600: {cause}"));
        assert!(advice("invalid peer certificate: UnknownIssuer").contains("--ca"));
        assert!(!advice("connection refused").contains("--ca"));
    }
}
