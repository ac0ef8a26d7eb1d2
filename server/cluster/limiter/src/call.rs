//! Describes a call to a vendor in the words that all topics share: its labels, and its reported outcome.

use crate::{
    model::{
        Acquire, CallId, CallOutcome, CallScope, Label, LogVersion, Nanos, PermitId, Resource, Scope,
        VendorAnswer,
    },
    permits::Permit,
};

/// The operation, key, consumer, subject and endpoint of a call, which select limits and their counters.
#[derive(Clone, Copy)]
pub(crate) struct CallLabels<'a> {
    pub operation: &'a Label,
    pub key: &'a Label,
    pub consumer: &'a Label,
    pub subject: &'a Label,
    /// The endpoint only determines which calls wait after the vendor refuses a call. It does not select
    /// limits.
    pub endpoint: &'a Label,
}

impl<'a> CallLabels<'a> {
    /// The labels of a granted permit.
    pub(crate) fn from_permit(permit: &'a Permit) -> CallLabels<'a> {
        CallLabels {
            operation: &permit.operation,
            key: &permit.key,
            consumer: &permit.consumer,
            subject: &permit.subject,
            endpoint: &permit.endpoint,
        }
    }

    /// The labels of a request, if it were granted with the API key `key`.
    pub(crate) fn from_request(acquire: &'a Acquire, key: &'a Label) -> CallLabels<'a> {
        CallLabels {
            operation: &acquire.operation,
            key,
            consumer: &acquire.consumer,
            subject: &acquire.subject,
            endpoint: &acquire.endpoint,
        }
    }

    /// Sets the endpoint to `endpoint`, which comes from a feedback report, unless it is already set. A
    /// permit may lack an endpoint, for example if it covers many calls.
    pub(crate) fn or_endpoint(self, endpoint: &'a Label) -> CallLabels<'a> {
        if self.endpoint.is_empty() { CallLabels { endpoint, ..self } } else { self }
    }

    /// The operation, or the endpoint if the call has no operation.
    pub(crate) fn operation_or_endpoint(&self) -> &'a Label {
        if self.operation.is_empty() { self.endpoint } else { self.operation }
    }

    /// The narrowest group of calls that this call belongs to: those with the same key, operation (or
    /// endpoint), consumer and subject.
    pub(crate) fn scope(&self) -> CallScope {
        CallScope {
            key: self.key.clone(),
            operation: self.operation_or_endpoint().clone(),
            consumer: self.consumer.clone(),
            subject: self.subject.clone(),
        }
    }

    /// The endpoint, or the operation if the call has no endpoint.
    pub(crate) fn endpoint_or_operation(&self) -> &'a Label {
        if self.endpoint.is_empty() { self.operation } else { self.endpoint }
    }

    /// The key, consumer or subject that selects the limit's counter, if the call names it.
    pub(crate) fn scope_value(&self, scope: Scope) -> Option<Label> {
        let value = match scope {
            Scope::Resource => return Some(Label::default()),
            Scope::Key => self.key,
            Scope::Consumer => self.consumer,
            Scope::Subject => self.subject,
        };
        (!value.is_empty()).then(|| value.clone())
    }
}

/// A call whose outcome is being reported.
#[derive(Clone, Copy)]
pub(crate) struct ReportedCall<'a> {
    /// The key that the call used. Empty if the report is about the whole resource.
    pub key: &'a Label,
    /// The id of the call's permit, if the report names a permit.
    pub permit: Option<PermitId>,
    pub outcome: CallOutcome,
    /// The outcome was reported before, and must not be counted again.
    pub was_reported: bool,
    /// The log version. It selects how the report is applied where Tollgate versions differ.
    pub log_version: LogVersion,
    /// The permit's record, if it is still stored.
    pub stored_permit: Option<&'a Permit>,
    /// The client's upper bound on the time from the grant until the call reached the vendor.
    pub arrived_within: Option<Nanos>,
    /// The call's operation, key, consumer, subject and endpoint. If the permit is no longer stored they come
    /// from the report, and an empty value means unknown.
    pub caller: CallLabels<'a>,
    /// Identifies the call across its retries.
    pub id: Option<CallId>,
    /// The call's cost, which a retry would take from the retry budget.
    pub cost: u64,
    /// The vendor's response, if there was one and the client has passed it on.
    pub answer: Option<&'a VendorAnswer>,
    /// The last permit that was granted before this report.
    pub newest_permit: PermitId,
    /// The call's resource is an instance of a template.
    pub is_at_instance: bool,
}

/// The keys that the request may use: the key that it names, or else all keys of the resource.
pub(crate) fn candidates<'a>(resource: &'a Resource, acquire: &'a Acquire) -> &'a [Label] {
    if acquire.key.is_empty() && !resource.keys.is_empty() {
        &resource.keys
    } else {
        // A resource without keys has the empty key as its only candidate.
        std::slice::from_ref(&acquire.key)
    }
}
