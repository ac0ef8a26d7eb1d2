//! The one table that maps errors to gRPC statuses. The reasons are part of the public API: they are listed
//! in `docs/reference/errors.md`.

use std::{collections::HashMap, fmt, time::Duration};

use tollgate_definitions::message::{Invalid, duration};
use tollgate_limiter::{CommandError, Nanos, Pause, RestoreError, Violation};
use tollgate_presentation::text::duration::human;
use tollgate_proto::v1;
use tollgate_replica::{
    backup::ExportError,
    call::{FullQueue, MemberRefusal, ReplicaError},
    handle::OVERLOADED_RETRY_AFTER,
};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, FieldViolation, QuotaViolation, StatusExt};

/// The domain of every `ErrorInfo`.
pub const DOMAIN: &str = "tollgate";

/// The key of a gRPC `ErrorInfo` metadata entry that says what a rejected field conflicts with. The entry's
/// value is `fields` (other fields of the request) or `resource` (the resource's definition).
pub const CONFLICTS_WITH: &str = "conflicts_with";

const RESOURCE_NOT_FOUND: &str = "RESOURCE_NOT_FOUND";

/// Size limits of one error: the number of invalid fields listed, and the bytes of each text. Errors are sent
/// in headers, of which clients accept 8 KiB.
const VIOLATIONS_MAX: usize = 8;
const TEXT_BYTES_MAX: usize = 256;
const MESSAGE_BYTES_MAX: usize = 1024;

/// Why a call failed. It becomes a gRPC status for a whole RPC, or a [`v1::CallError`] for one call in a
/// batch or stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError {
    code: Code,
    /// The machine-readable reason, such as `NO_LEADER`.
    reason: &'static str,
    /// The human-readable message.
    message: String,
    detail: Detail,
}

/// Structured details of a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Detail {
    None,
    /// The invalid fields.
    Fields(Vec<Violation>),
    /// The field that conflicts with the resource's current definition.
    Conflict(Violation),
    /// How long the client should wait before it retries.
    RetryAfter(Nanos),
    /// The name of the exceeded quota, such as `leases` or `tokens`.
    Quota(String),
    /// The name of the queue that is full, and how long the client should wait before it retries.
    Queue(String, Nanos),
    /// The name of the resource that was not found, if it is one of the request's fallback resources.
    MissingFallback(String),
}

impl ApiError {
    fn new(code: Code, reason: &'static str, problem: impl fmt::Display) -> ApiError {
        ApiError { code, reason, message: problem.to_string(), detail: Detail::None }
    }

    fn overloaded(problem: impl fmt::Display) -> ApiError {
        ApiError::new(Code::ResourceExhausted, "OVERLOADED", problem)
            .with_detail(Detail::RetryAfter(OVERLOADED_RETRY_AFTER))
    }

    fn with_detail(self, detail: Detail) -> ApiError {
        ApiError { detail, ..self }
    }

    /// Prefixes the message of a `NOT_FOUND` error with the name of the missing item. Leaves other errors
    /// unchanged.
    pub fn with_missing_name(mut self, name: &str) -> ApiError {
        if self.code == Code::NotFound {
            self.message = format!("{}: {}", clip(name), self.message);
        }
        self
    }

    /// Returns the name of the missing resource, or `None` if this is not a "resource not found" error.
    /// `requested` is the request's main resource. It is returned unless the error is about one of the
    /// request's fallback resources.
    pub fn missing_resource<'a>(&'a self, requested: &'a str) -> Option<&'a str> {
        match &self.detail {
            Detail::MissingFallback(fallback) => Some(fallback),
            _ if self.reason == RESOURCE_NOT_FOUND => Some(requested),
            _ => None,
        }
    }

    /// Appends a "did you mean" suggestion with this name to the message.
    pub fn with_suggestion(mut self, name: &str) -> ApiError {
        self.message += &format!("; did you mean `{name}`?");
        self
    }

    /// Logs and creates the error for a reply whose type does not match the call. The cause is a version
    /// mismatch or a bug.
    pub fn mismatch(reply: &impl fmt::Debug) -> ApiError {
        tracing::error!(?reply, "the type of a reply does not match its call");
        ApiError::new(Code::Internal, "INTERNAL", "the cluster's reply does not match the call")
    }

    /// Converts the failure into the gRPC status of a whole RPC.
    pub fn into_status(self) -> Status {
        let mut details = ErrorDetails::with_error_info(self.reason, DOMAIN, HashMap::new());
        match self.detail {
            Detail::None | Detail::MissingFallback(_) => {}
            Detail::Conflict(violation) => {
                details.set_error_info(self.reason, DOMAIN, conflicts_with("resource"));
                details.add_bad_request_violation(clip(&violation.field), clip(&violation.problem));
            }
            Detail::Fields(violations) => {
                // A contradiction is a value that may be valid by itself, but not together with the other
                // fields.
                if violations.iter().all(|violation| violation.is_contradiction) {
                    details.set_error_info(self.reason, DOMAIN, conflicts_with("fields"));
                }
                let listed = violations.iter().take(VIOLATIONS_MAX);
                let fields = listed
                    .map(|violation| FieldViolation::new(clip(&violation.field), clip(&violation.problem)));
                details.set_bad_request(fields.collect::<Vec<_>>());
            }
            Detail::RetryAfter(delay) => {
                details.set_retry_info(Some(Duration::from_nanos(jittered(delay).0)));
            }
            Detail::Queue(subject, delay) => {
                details.set_retry_info(Some(Duration::from_nanos(jittered(delay).0)));
                details.set_quota_failure(vec![QuotaViolation::new(clip(&subject), clip(&self.message))]);
            }
            Detail::Quota(subject) => {
                details.set_quota_failure(vec![QuotaViolation::new(subject, clip(&self.message))]);
            }
        }
        Status::with_error_details(self.code, clip_to(&self.message, MESSAGE_BYTES_MAX), details)
    }

    /// Converts the failure into the error of one call in a batch or stream.
    pub fn into_call_error(self) -> v1::CallError {
        let (field, retry_after) = match self.detail {
            Detail::Fields(violations) => (violations.first().map(|violation| clip(&violation.field)), None),
            Detail::Conflict(violation) => (Some(clip(&violation.field)), None),
            Detail::RetryAfter(delay) | Detail::Queue(_, delay) => (None, Some(duration(jittered(delay)))),
            Detail::None | Detail::MissingFallback(_) | Detail::Quota(_) => (None, None),
        };
        v1::CallError {
            code: self.code.into(),
            message: clip_to(&self.message, MESSAGE_BYTES_MAX),
            reason: self.reason.to_owned(),
            field: field.unwrap_or_default(),
            retry_after,
        }
    }

    /// The error for a permit request on a connection or stream that already has `max` requests waiting in
    /// the queue. More waiting requests would leave no room for the client's other calls, such as releases.
    pub fn too_many_waiting(place: &str, max: usize) -> ApiError {
        let problem = format_args!(
            "this {place} already has the maximum of {max} waiting requests: wait for some to finish, or open another {place}"
        );
        ApiError::overloaded(problem)
    }

    /// The error for a call for which the [memory budget](crate::memory_budget) has no room.
    pub fn no_memory_for_call() -> ApiError {
        ApiError::overloaded("this node has too many calls in progress")
    }

    /// The error for a token that has so many connections to this node that it could lock out other callers.
    pub fn too_many_connections() -> ApiError {
        let problem = "this token already uses as many connections as this node has left for other tokens: reuse connections, or use another \
                       node";
        ApiError::overloaded(problem)
    }

    /// The error for a batched request that is still queued when the batch's response must be sent. The
    /// response cannot wait longer, because the permits already granted to the batch's other requests would
    /// expire.
    pub fn others_were_granted() -> ApiError {
        let problem = "other requests in this batch were granted and cannot wait for this one: send it again with waited_for";
        ApiError::overloaded(problem)
    }

    /// The error for a request about deferred calls (vendor calls that a proxy has stored) that no running
    /// proxy has reported.
    pub fn no_proxy() -> ApiError {
        let problem = "no running proxy has reported such deferred calls for this resource";
        ApiError::new(Code::FailedPrecondition, "NO_PROXY", problem)
    }

    /// The error for a caller without a valid token or certificate.
    pub fn unauthenticated(problem: &str) -> ApiError {
        ApiError::new(Code::Unauthenticated, UNAUTHENTICATED, problem)
    }

    /// The error for a read that arrives while the maximum number of large responses is in flight.
    pub fn too_many_large_responses(max: usize) -> ApiError {
        let problem = format_args!(
            "{max} reads are waiting for a leader, or for clients to take their responses: see `tollgate cluster status`, and try again"
        );
        ApiError::overloaded(problem)
    }

    /// The gRPC status code.
    pub fn code(&self) -> Code {
        self.code
    }

    /// Whether this is [`ReplicaError::NoLeader`].
    pub fn is_no_leader(&self) -> bool {
        self.reason == NO_LEADER
    }
}

const UNAUTHENTICATED: &str = "UNAUTHENTICATED";
const NO_LEADER: &str = "NO_LEADER";
const OUTCOME_UNKNOWN: &str = "OUTCOME_UNKNOWN";

fn conflicts_with(what: &str) -> HashMap<String, String> {
    HashMap::from([(CONFLICTS_WITH.to_owned(), what.to_owned())])
}

impl From<Invalid> for ApiError {
    fn from(Invalid(violations): Invalid) -> ApiError {
        let texts: Vec<String> =
            violations.iter().take(VIOLATIONS_MAX).map(|violation| clip(&violation.to_string())).collect();
        ApiError::new(Code::InvalidArgument, "INVALID_FIELD", texts.join("; "))
            .with_detail(Detail::Fields(violations))
    }
}

impl From<ReplicaError> for ApiError {
    fn from(refusal: ReplicaError) -> ApiError {
        let failure = |code, reason| ApiError::new(code, reason, &refusal);
        match refusal {
            // The router itself retries after `NotLeader`. So if that error gets here, no leader was found.
            ReplicaError::NotLeader { .. } | ReplicaError::NoLeader => failure(Code::Unavailable, NO_LEADER),
            // Clients know from this reason that the call had no effect, and that another node may serve it.
            ReplicaError::Stalled => failure(Code::Unavailable, NO_LEADER),
            ReplicaError::Overloaded { retry_after } => {
                failure(Code::ResourceExhausted, "OVERLOADED").with_detail(Detail::RetryAfter(retry_after))
            }
            ReplicaError::OutcomeUnknown | ReplicaError::LateAttempt => {
                failure(Code::Unavailable, OUTCOME_UNKNOWN)
            }
            ReplicaError::ShuttingDown => failure(Code::Unavailable, "SHUTTING_DOWN"),
            ReplicaError::StorageFull => failure(Code::Unavailable, "STORAGE_FULL"),
            ReplicaError::NotAllUpgraded { .. } => failure(Code::FailedPrecondition, "NOT_ALL_UPGRADED"),
            ReplicaError::DeadlineExceeded | ReplicaError::NoAnswer => {
                failure(Code::DeadlineExceeded, OUTCOME_UNKNOWN)
            }
            ReplicaError::NodeRequiresTokens { .. } => {
                failure(Code::FailedPrecondition, "NODE_REQUIRES_TOKENS")
            }
            ReplicaError::TokenEnded => failure(Code::Unauthenticated, UNAUTHENTICATED),
            ReplicaError::NotPermitted { .. } => failure(Code::PermissionDenied, "NOT_PERMITTED"),
            ReplicaError::QueueFull { ref queue, retry_after, .. } => {
                let subject = match queue {
                    FullQueue::Resource(name) => format!("resource:{name}"),
                    FullQueue::Consumer(name) => format!("consumer:{name}"),
                    FullQueue::Cluster => "cluster".to_owned(),
                    FullQueue::Token => "token".to_owned(),
                };
                failure(Code::ResourceExhausted, "QUEUE_FULL")
                    .with_detail(Detail::Queue(subject, retry_after))
            }
        }
    }
}

impl From<CommandError> for ApiError {
    fn from(rejection: CommandError) -> ApiError {
        let failure = |code, reason| ApiError::new(code, reason, &rejection);
        match &rejection {
            CommandError::ResourceNotFound => failure(Code::NotFound, RESOURCE_NOT_FOUND),
            CommandError::AlternativeNotFound { resource, .. } => failure(Code::NotFound, RESOURCE_NOT_FOUND)
                .with_detail(Detail::MissingFallback(resource.to_string())),
            CommandError::ResourceExists => failure(Code::AlreadyExists, "RESOURCE_EXISTS"),
            CommandError::StaleGeneration { .. } => failure(Code::Aborted, "STALE_GENERATION"),
            CommandError::TooManyResources { .. } => failure(Code::ResourceExhausted, "TOO_MANY_RESOURCES")
                .with_detail(Detail::Quota("resources".to_owned())),
            CommandError::InstanceInUse(_) => failure(Code::FailedPrecondition, "INSTANCE_IN_USE"),
            CommandError::PausedForLonger(pause) => {
                let problem = format_args!("it is already paused {}, and {rejection}", describe_pause(pause));
                ApiError::new(Code::FailedPrecondition, "PAUSED_FOR_LONGER", problem)
            }
            CommandError::TooManyInstances { template, .. } => {
                failure(Code::ResourceExhausted, "TOO_MANY_INSTANCES")
                    .with_detail(Detail::Quota(format!("template:{template}")))
            }
            CommandError::TooManyScopeValues { limit, .. } => {
                failure(Code::ResourceExhausted, "TOO_MANY_SCOPE_VALUES")
                    .with_detail(Detail::Quota(format!("limit:{limit}")))
            }
            CommandError::TooManyCoalescedCalls { .. } => {
                failure(Code::ResourceExhausted, "TOO_MANY_COALESCED_CALLS")
                    .with_detail(Detail::Quota("coalesced_calls".to_owned()))
            }
            CommandError::TooManyLeases { .. } => failure(Code::ResourceExhausted, "TOO_MANY_LEASES")
                .with_detail(Detail::Quota("leases".to_owned())),
            CommandError::TooManyCounters { .. } => failure(Code::ResourceExhausted, "TOO_MANY_COUNTERS")
                .with_detail(Detail::Quota("counters".to_owned())),
            CommandError::Invalid(violation) => {
                ApiError::new(Code::InvalidArgument, "INVALID_FIELD", clip(&violation.to_string()))
                    .with_detail(Detail::Conflict(violation.clone()))
            }
            CommandError::RequestIdReused => failure(Code::AlreadyExists, "REQUEST_ID_REUSED"),
            CommandError::PermitNotFound => failure(Code::NotFound, "PERMIT_NOT_FOUND"),
            CommandError::PermitEnded => failure(Code::FailedPrecondition, "PERMIT_ENDED"),
            CommandError::PermitWithoutLease => failure(Code::FailedPrecondition, "PERMIT_WITHOUT_LEASE"),
            CommandError::Restore(RestoreError::NotEmpty(_)) => {
                failure(Code::FailedPrecondition, "CLUSTER_NOT_EMPTY")
            }
            CommandError::Restore(RestoreError::Interrupted) => failure(Code::Aborted, "RESTORE_INTERRUPTED"),
            CommandError::Restore(RestoreError::Unusable(_)) => {
                Invalid::field("data", rejection.to_string()).into()
            }
            CommandError::TokenExists => failure(Code::AlreadyExists, "TOKEN_EXISTS"),
            CommandError::TokenNotFound => failure(Code::NotFound, "TOKEN_NOT_FOUND"),
            CommandError::TooManyTokens { .. } => failure(Code::ResourceExhausted, "TOO_MANY_TOKENS")
                .with_detail(Detail::Quota("tokens".to_owned())),
            CommandError::TokenQuotaExceeded { of, .. } => {
                failure(Code::ResourceExhausted, "TOKEN_QUOTA_EXCEEDED")
                    .with_detail(Detail::Quota(format!("token:{of}")))
            }
            CommandError::KeyDisabled => failure(Code::FailedPrecondition, "KEY_DISABLED"),
        }
    }
}

impl From<ExportError> for ApiError {
    fn from(error: ExportError) -> ApiError {
        match error {
            ExportError::NoState => ApiError::new(Code::FailedPrecondition, "NO_STATE", error),
            _ => ApiError::new(Code::Internal, "INTERNAL", error),
        }
    }
}

impl From<MemberRefusal> for ApiError {
    fn from(refusal: MemberRefusal) -> ApiError {
        let failure = |code, reason| ApiError::new(code, reason, &refusal);
        match refusal {
            MemberRefusal::Exists(_) => failure(Code::AlreadyExists, "MEMBER_EXISTS"),
            MemberRefusal::IdWasRemoved(_) => failure(Code::FailedPrecondition, "MEMBER_REMOVED"),
            MemberRefusal::NotFound(_) => failure(Code::NotFound, "MEMBER_NOT_FOUND"),
            MemberRefusal::ChangeInProgress => failure(Code::FailedPrecondition, "CHANGE_IN_PROGRESS"),
            MemberRefusal::LastVoter(_) => failure(Code::FailedPrecondition, "LAST_VOTER"),
            MemberRefusal::NotAVoter(_) => failure(Code::FailedPrecondition, "NOT_A_VOTER"),
            MemberRefusal::TransferFailed(_, Some(_)) => {
                failure(Code::FailedPrecondition, "CANNOT_TAKE_OVER")
            }
            MemberRefusal::TransferFailed(_, None) => failure(Code::Unavailable, "TRANSFER_TIMED_OUT"),
            MemberRefusal::WipedData(_) => failure(Code::FailedPrecondition, "WIPED_DATA"),
            MemberRefusal::QuorumLost { .. } => failure(Code::FailedPrecondition, "QUORUM_LOST"),
        }
    }
}

/// The end and the reason of a pause, such as `for another 5m (maintenance)`.
fn describe_pause(Pause { left, reason }: &Pause) -> String {
    let end = match left {
        Some(left) => format!("for another {}", human(Duration::from_nanos(left.0))),
        None => "until it is resumed".to_owned(),
    };
    if reason.is_empty() { end } else { format!("{end} ({reason})") }
}

/// Returns a random duration from `delay` to twice `delay`, so that clients that were refused together do not
/// retry together.
fn jittered(delay: Nanos) -> Nanos {
    delay + Nanos(rand::random_range(0..=delay.0))
}

fn clip(text: &str) -> String {
    clip_to(text, TEXT_BYTES_MAX)
}

/// Truncates `text` to at most `max` bytes, at a character boundary. Appends an ellipsis if anything was cut.
fn clip_to(text: &str, max: usize) -> String {
    if text.len() <= max {
        return text.to_owned();
    }
    let end = (0..=max).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
    format!("{}…", &text[..end])
}
