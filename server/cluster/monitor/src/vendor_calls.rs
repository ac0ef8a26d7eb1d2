//! Extracts the outcomes of vendor calls from applied log entries, for the metrics.
//!
//! A client states an outcome when it releases a permit, or in a separate report. A release does not name its
//! resource, so that is looked up in the [`ReleaseCache`].

use tollgate_history::ReleaseCache;
use tollgate_limiter::{
    AdvertisedLimit, CallEventKind, CallOutcome, Command, CommandOutcome, CommandResult, Events,
    FailureCause, GivenUp, Nanos, PermitId, ResourceName,
};

use crate::Monitor;

/// A call to a vendor that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndedVendorCall {
    /// The resource of the call.
    pub resource: ResourceName,
    /// The permit used for the call, if known.
    pub permit: Option<PermitId>,
    /// The outcome of the call.
    pub outcome: CallOutcome,
    /// Why the call failed, if the vendor, the network or the credential caused the failure.
    pub cause: Option<FailureCause>,
    /// How long the permit was held. `None` if the call was reported without releasing its permit.
    pub held_for: Option<Nanos>,
}

/// The vendor calls and the returned permits of one log entry.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct EntryCalls {
    /// The calls whose outcomes the entry reports.
    pub ended: Vec<EndedVendorCall>,
    /// The number of permits that were given back, because they never reached their clients.
    pub given_back: u64,
    /// The number of permits that clients have returned as too old to use.
    pub returned_late: u64,
    /// The resources of the calls that were given up.
    pub given_up: Vec<(ResourceName, GivenUp)>,
}

impl Monitor {
    /// Records the vendor calls and the leases that have ended in the log entry that was just applied, and
    /// returns the calls for the metrics. `releases` must already include the entry.
    pub fn record_entry(
        &mut self,
        commands: &[Command],
        events: &Events,
        releases: &ReleaseCache,
    ) -> EntryCalls {
        let mut calls = EntryCalls::default();
        for (command, result) in commands.iter().zip(&events.results) {
            if let (Command::GiveBack(_), Ok(CommandOutcome::Released(..))) = (command, result) {
                calls.given_back += 1;
            }
            let Some(call) = ended_call(releases, command, result) else { continue };
            if let Some(holder) = call.permit.and_then(|permit| releases.holder(permit)) {
                self.delays.record_call(&call, &holder.consumer);
            }
            if let Some(limit) = advertised_limit(command) {
                self.delays.record_advertised_limit(&call.resource, limit);
            }
            calls.ended.push(call);
        }
        for event in &events.call_events {
            if let CallEventKind::ReturnedLate(age) = event.kind {
                self.delays.record_late_permit(&event.resource, &event.labels.consumer, age);
                calls.returned_late += 1;
            }
        }
        for change in &events.calls {
            calls.given_up.extend(change.given_up.map(|how| (change.resource.clone(), how)));
        }
        for lease in &events.expired_leases {
            self.delays.record_expired_lease(lease);
        }
        calls
    }
}

/// Returns the vendor call whose outcome a successful release or feedback report describes, or `None` for
/// other commands.
fn ended_call(releases: &ReleaseCache, command: &Command, result: &CommandResult) -> Option<EndedVendorCall> {
    match (command, result) {
        (Command::Release(release), Ok(CommandOutcome::Released(held_for, _))) => Some(EndedVendorCall {
            resource: releases.holder(release.permit)?.resource.clone(),
            permit: Some(release.permit),
            outcome: release.outcome,
            cause: FailureCause::of(release.outcome, release.answer.as_deref()),
            held_for: Some(*held_for),
        }),
        // Skip a report for a released permit, because the release has already reported the call's outcome.
        (Command::Report(report), Ok(CommandOutcome::Reported(..)))
            if report.permit.is_none_or(|permit| !releases.contains(permit)) =>
        {
            Some(EndedVendorCall {
                resource: report.resource.clone(),
                permit: report.permit,
                outcome: report.outcome,
                cause: FailureCause::of(report.outcome, Some(&report.answer)),
                held_for: None,
            })
        }
        _ => None,
    }
}

fn advertised_limit(command: &Command) -> Option<AdvertisedLimit> {
    match command {
        Command::Release(release) => release.answer.as_ref()?.advertised_limit,
        Command::Report(report) => report.answer.advertised_limit,
        _ => None,
    }
}
