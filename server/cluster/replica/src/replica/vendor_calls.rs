//! Extracts the outcomes of vendor calls from applied log entries, for the metrics.
//!
//! A client states an outcome when it releases a permit, or in a separate report. A release does not name its resource, so that
//! is looked up in `self.releases`, the cache of recently released permits.

use tollgate_limiter::{AdvertisedLimit, Command, CommandOutcome, CommandResult, FailureCause};

use super::{
    super::{entry::Entry, observer::Observation},
    EndedVendorCall, Replica,
};

impl<C> Replica<C> {
    /// Reports to monitoring which vendor calls ended in this log entry, and how many undelivered permits the entry gave back.
    /// The entry's releases must already be recorded in `self.releases`.
    pub(super) fn report_vendor_calls(&mut self, entry: &Entry, results: &[CommandResult]) {
        let mut given_back = 0;
        let mut ended = Vec::new();
        for (command, result) in entry.commands.iter().zip(results) {
            if let (Command::GiveBack(_), Ok(CommandOutcome::Released(..))) = (command, result) {
                given_back += 1;
            }
            if let Some(call) = self.ended_call(command, result) {
                // Add the duration of the call to the statistics on how long the vendor takes.
                self.delays.record_call(&call);
                if let Some(limit) = advertised_limit(command) {
                    self.delays.record_advertised_limit(&call.resource, limit);
                }
                ended.push(call);
            }
        }

        if given_back > 0 {
            self.observe(Observation::PermitsGivenBack(given_back));
        }
        if !ended.is_empty() {
            self.observe(Observation::VendorCallsEnded(ended));
        }
    }

    /// Returns the vendor call whose outcome a successful release or feedback report describes, or `None` for other commands.
    fn ended_call(&self, command: &Command, result: &CommandResult) -> Option<EndedVendorCall> {
        match (command, result) {
            (Command::Release(release), Ok(CommandOutcome::Released(held_for, _))) => Some(EndedVendorCall {
                resource: self.releases.holder(release.permit)?.resource.clone(),
                permit: Some(release.permit),
                outcome: release.outcome,
                cause: FailureCause::of(release.outcome, release.answer.as_deref()),
                held_for: Some(*held_for),
            }),
            // Skip a report for a released permit, because the release has already reported the call's outcome.
            (Command::Report(report), Ok(CommandOutcome::Reported(..)))
                if report.permit.is_none_or(|permit| !self.releases.contains(permit)) =>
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
}

fn advertised_limit(command: &Command) -> Option<AdvertisedLimit> {
    match command {
        Command::Release(release) => release.answer.as_ref()?.advertised_limit,
        Command::Report(report) => report.answer.advertised_limit,
        _ => None,
    }
}
