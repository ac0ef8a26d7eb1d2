//! Updates to the statistics of vendor calls.

use std::fmt;

use minicbor::{Decode, Encode};

use super::{
    CallGroup, CallId, CallOutcome, ClusterTime, Label, LimitName, PermitId, ResourceName, VendorAnswer,
};

/// How a command changes the statistics of a vendor call: the call was permitted, its cost was corrected, it
/// was never sent, or it ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallChange {
    /// The resource that is called.
    pub resource: ResourceName,
    /// The consumer that makes the call. May be empty.
    pub consumer: Label,
    /// The call's endpoint, or else its operation. May be empty.
    pub endpoint: Label,
    /// The call's permit, if the command names it.
    pub permit: Option<PermitId>,
    /// Identifies the call across its retries. A grant has it only if it is for a retry.
    pub call_id: Option<CallId>,
    /// When the call was permitted.
    pub granted_at: ClusterTime,
    /// The change in the number of calls: 1 for a permitted call, or more for several in a row; -1 for a call
    /// that was never sent; otherwise 0.
    pub calls: i64,
    /// The change in the call's recorded cost.
    pub cost: i64,
    /// The call's outcome, if this command is the first to report that the call failed.
    pub failure: Option<CallOutcome>,
    /// How the call has ended, if this command says so.
    pub result: Option<CallEnd>,
    /// Set if the call was given up just now.
    pub given_up: Option<GivenUp>,
}

/// How a call was given up. The vendor may still be working on such a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GivenUp {
    /// Its release says that it got no complete response.
    Unanswered,
    /// Its lease has ended without a release.
    LeaseExpired,
}

/// How a call has ended that the vendor has not throttled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallEnd {
    /// `None` for a success.
    pub error: Option<CallError>,
    /// False for a release without the vendor's response, which leaves an earlier report for its permit in
    /// force.
    pub has_response: bool,
}

impl CallEnd {
    /// `None` if the call was throttled or not sent, or if its outcome is unknown.
    pub fn of(outcome: CallOutcome, answer: Option<&VendorAnswer>) -> Option<CallEnd> {
        let error = match (outcome, FailureCause::of(outcome, answer)) {
            (_, Some(cause)) => Some(CallError::Failure(cause)),
            (CallOutcome::ClientError, None) => {
                Some(CallError::Client(answer.map_or(0, |answer| answer.status)))
            }
            (CallOutcome::Ok, None) => None,
            _ => return None,
        };
        Some(CallEnd { error, has_response: answer.is_some() })
    }
}

/// Why a call has not succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum CallError {
    /// The vendor, the network or the credential is to blame.
    #[n(0)]
    Failure(#[n(0)] FailureCause),
    /// The call itself is to blame, as with 400 or 404. The value is the HTTP status, or 0 if none was
    /// reported.
    #[n(1)]
    Client(#[n(0)] u16),
}

impl CallError {
    /// Whether the call counts as failed.
    pub fn is_failure(self) -> bool {
        matches!(self, CallError::Failure(_))
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::Failure(cause) => cause.fmt(f),
            CallError::Client(0) => FailureCause::NoStatus.fmt(f),
            CallError::Client(status) => status.fmt(f),
        }
    }
}

/// How a command changes a consumer's use of a quota: a limit of a whole resource for a day or longer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaChange {
    /// The resource and its limit.
    pub quota: (ResourceName, LimitName),
    /// The consumer that makes the call. May be empty.
    pub consumer: Label,
    /// When the call was permitted.
    pub granted_at: ClusterTime,
    /// The change, in the limit's own unit.
    pub amount: i64,
}

/// Why a call has failed, if the vendor, the network or the credential is to blame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum FailureCause {
    /// The vendor has responded with this HTTP status.
    #[n(0)]
    Status(#[n(0)] u16),
    /// The vendor has rejected the credential with this HTTP status, or 0 if no status was reported.
    #[n(1)]
    Credential(#[n(0)] u16),
    /// The call timed out.
    #[n(2)]
    Timeout,
    /// The caller has reported a failure without a status, as it does if the connection is refused.
    #[n(3)]
    NoStatus,
    /// The caller gave up after the vendor's response was overdue.
    #[n(4)]
    HungUp,
    /// The call was not sent, because its Tollgate token has expired.
    #[n(5)]
    TokenExpired,
}

/// Calls that have failed at a proxy without a response. Only the tally counts them, so they delay no other
/// call.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LostCalls {
    /// The resource or instance that was called.
    #[n(0)]
    pub resource: ResourceName,
    /// The calls' consumer and endpoint.
    #[n(1)]
    pub group: CallGroup,
    /// `HungUp` or `TokenExpired`.
    #[n(2)]
    pub cause: FailureCause,
    /// The number of calls.
    #[n(3)]
    pub calls: u32,
}

impl LostCalls {
    /// The most entries in one report of a proxy.
    pub const PER_REPORT_MAX: usize = 200;
}

impl FailureCause {
    /// Classifies a failure. Returns `None` if the call succeeded, was throttled, or was an invalid request.
    pub fn of(outcome: CallOutcome, answer: Option<&VendorAnswer>) -> Option<FailureCause> {
        let status = answer.map_or(0, |answer| answer.status);
        let is_credential_rejected =
            answer.is_some_and(|answer| answer.rejects_key || answer.blames_credential);
        let by_status = if status == 0 { FailureCause::NoStatus } else { FailureCause::Status(status) };
        match outcome {
            CallOutcome::Timeout => Some(FailureCause::Timeout),
            CallOutcome::ServerError => Some(by_status),
            CallOutcome::ClientError if is_credential_rejected => Some(FailureCause::Credential(status)),
            _ => None,
        }
    }
}

impl fmt::Display for FailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FailureCause::NoStatus | FailureCause::Credential(0) => f.write_str("no_status"),
            FailureCause::Status(status) | FailureCause::Credential(status) => status.fmt(f),
            FailureCause::Timeout => f.write_str("timeout"),
            FailureCause::HungUp => f.write_str("hung_up"),
            FailureCause::TokenExpired => f.write_str("token_expired"),
        }
    }
}
