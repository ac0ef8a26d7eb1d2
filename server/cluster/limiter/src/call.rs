//! Describes a call for the feedback rules, in the same form whether a release or a report has brought its
//! outcome.

use crate::{
    limits::CallLabels,
    model::{CallId, CallOutcome, Label, LogVersion, Nanos, PermitId},
    permits::Permit,
    resource::ResourceState,
};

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
}

impl ReportedCall<'_> {
    /// Whether the call was permitted after an operator last defined or resumed the resource. The vendor's
    /// responses to earlier calls must not override the operator. Permit ids rise with each grant, so they
    /// show which came first.
    pub fn is_after_resource_change(&self, state: &ResourceState) -> bool {
        self.permit.is_none_or(|permit| permit.0 > state.ignore_reports_until)
    }

    /// Whether the call was also permitted after an operator last resumed its key.
    pub fn is_after_resource_and_key_change(&self, state: &ResourceState) -> bool {
        self.is_after_resource_change(state)
            && self.permit.is_none_or(|permit| permit > state.conditions.resumed_after(self.key))
    }
}
