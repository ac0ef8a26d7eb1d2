//! Events about vendor calls, which the limiter emits as it applies log entries. The controller on the Raft
//! leader reads them to decide when to slow or pause calls. Events are not replicated, so they can change
//! without a new log version.

use super::{
    CallId, CallScope, ClusterTime, Epoch, FeedbackRules, Label, LimitName, Nanos, PermitId, ResourceName,
};

/// A grant, or the outcome of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallEvent {
    /// The resource that is called.
    pub resource: ResourceName,
    /// Counts the resource's edits and resumes up to the event. A restriction from an earlier epoch does not
    /// take effect.
    pub epoch: Epoch,
    /// The call's permit. `None` if a worker has reported an outcome without naming a permit.
    pub permit: Option<PermitId>,
    /// When the permit was granted, or the time of the event if that is unknown.
    pub granted_at: ClusterTime,
    /// The call's key, operation, consumer and subject.
    pub labels: CallScope,
    /// The call's endpoint, or its operation if it names no endpoint.
    pub endpoint: Label,
    /// The call's cost.
    pub cost: u64,
    /// What has happened.
    pub kind: CallEventKind,
}

/// The steps in the life of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallEventKind {
    /// The call has got its permit.
    Granted,
    /// The call was never sent, or its outcome is unknown.
    Inconclusive,
    /// The call was never sent, and its permit came back at this age, which is too old to use.
    ReturnedLate(Nanos),
    /// The vendor has served the call, or has rejected it as invalid.
    Served,
    /// The vendor has served the call at an unknown time, because the report names no permit that is still
    /// stored.
    ServedEarlier,
    /// The vendor has refused the call, or has failed.
    Failed(Box<CallFailure>),
}

/// The first report of a call's failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallFailure {
    /// How the call failed.
    pub kind: FailureKind,
    /// The id that the tries of the call share.
    pub call_id: Option<CallId>,
    /// The widest group of calls that the failure can concern, by the vendor's response, its preset and the
    /// limits.
    pub group: CallScope,
    /// The wait that the vendor has stated.
    pub wait: Option<Nanos>,
    /// The usage of the enforced limits that count the call's cost or give it a slot. Leaves out concurrency
    /// limits that calls outside `group` use too.
    pub limits: Vec<LimitUse>,
    /// The resource's rules for reacting to the vendor's responses.
    pub feedback: FeedbackRules,
    /// Whether the resource has a circuit breaker.
    pub has_breaker: bool,
}

/// The kinds of failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The vendor refused the call because of a limit.
    Refused,
    /// The vendor responded with 503. That is a refusal at some vendors, and an error at others.
    Unavailable,
    /// The vendor responded with another server error, or not in time.
    Error,
}

/// How full a limit's counter was when a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitUse {
    /// The limit's name.
    pub limit: LimitName,
    /// The key, consumer or subject that selects the counter.
    pub scope_value: Label,
    /// The limit's amount in each period, or its number of slots.
    pub amount: u64,
    /// `None` for a concurrency limit.
    pub period: Option<Nanos>,
    /// The amount in use. For a concurrency limit, the slots of other calls.
    pub used: u64,
    /// Whether the vendor's response names this limit as exhausted.
    pub is_named: bool,
    /// The labels by which the limit selects or separates calls. Empty if it counts all calls of a key
    /// together.
    pub labels: Vec<super::CallLabel>,
}
