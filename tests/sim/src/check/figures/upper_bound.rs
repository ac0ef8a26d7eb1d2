//! Checks that the limiter does not overstate the remaining quota of an account that other programs also use.
//!
//! For example, if the vendor reports that 2 calls remain, the next grant should show at most 1 as available,
//! plus the calls that have left the window since. The limiter may ignore one such report, but not two in a
//! row.
//!
//! This is part of guarantee S13 in `docs/reference/guarantees.md`. The vendor reports the quota of the limit
//! named `WINDOW`. A report is *prompt* if it arrives within an eighth of the period after its grant.

use std::collections::BTreeMap;

use tollgate_limiter::{ClusterTime, Command, LimitKind, Nanos, PermitId, ResourceName, SlidingWindow};

use super::quota::{Debit, apply_redefinition, is_prompt, max_time_in_window, reported_remaining};
use crate::{
    check::{
        Verdict,
        definitions::Definitions,
        late_calls::LateCalls,
        log_steps::{Step, steps},
    },
    fleet::WINDOW,
    history::History,
};

/// Checks that no two reports in a row are ignored. Covers one period from the first report, before any
/// external use expires.
pub(super) fn check_vendor_quota_is_adopted(
    history: &History,
    resource: &ResourceName,
    verdict: &mut Verdict,
) {
    let mut definitions = Definitions::default();
    let late_calls = LateCalls::from_history(history);
    let mut adoption = Adoption::default();
    for step in steps(history) {
        if apply_redefinition(&mut definitions, &step) == Some(resource) {
            return;
        }
        let Some(definition) = definitions.get(resource) else { continue };
        let LimitKind::SlidingWindow(window) = &definition.limits[0].kind else { return };
        let now = step.now.cluster;
        if adoption.first_report_at.is_some_and(|at| at + window.period <= now) {
            return;
        }
        let Some((target, grant)) = step.new_grant().filter(|(target, _)| target.resource == resource) else {
            adoption.record_call_outcome(step, window.period);
            continue;
        };

        // A grant shows whether the limiter has adopted the last report.
        let weight = target.weight(&definition.limits[0]);
        adoption.granted.insert(grant.permit, Debit { at: now, weight });
        let Some(report) = adoption.pending_report.take() else { continue };
        let Some(usage) = grant.usage.iter().find(|usage| usage.limit.as_str() == WINDOW) else { continue };
        verdict.count("S13 figures of shared accounts", 1);
        let freed_since_report =
            report.quota_freed_by(now, &adoption.granted, &late_calls, window, definition.dispatch_tolerance);
        let max_if_adopted = (report.remaining + freed_since_report).cast_signed() - weight.cast_signed();
        let is_ignored = usage.available > max_if_adopted;
        if is_ignored && let Some(before) = adoption.ignored_report {
            let message = format!("{} remain, although the vendor has twice reported fewer", usage.available);
            let evidence = [before, report.step, step].map(|step| step.to_string());
            return verdict.add_violation("S13", message, evidence.to_vec());
        }
        adoption.ignored_report = is_ignored.then_some(report.step);
    }
}

/// Tracks the grants and the vendor's reports of a shared account along the log.
#[derive(Default)]
struct Adoption<'a> {
    granted: BTreeMap<PermitId, Debit>,
    /// The number of the newest permit whose call has reported the quota.
    newest_reported_permit: u64,
    first_report_at: Option<ClusterTime>,
    /// The report whose effect the next grant will show.
    pending_report: Option<QuotaReport<'a>>,
    /// The previous report, if the limiter ignored it.
    ignored_report: Option<Step<'a>>,
}

impl<'a> Adoption<'a> {
    /// Updates the pending report, if the step reports the vendor's quota or returns an unused permit.
    fn record_call_outcome(&mut self, step: Step<'a>, period: Nanos) {
        if let Some((permit, remaining)) = reported_remaining(&step)
            && let Some(debit) = self.granted.get(&permit)
        {
            let report = QuotaReport { remaining, granted_at: debit.at, step };
            self.record_report(permit, report, period);
        } else if step.was_not_sent() {
            // An unused permit is refunded, which hides the effect of the last report.
            self.pending_report = None;
        }
    }

    /// Keeps the report for the next grant, if it comes promptly, with the release of the newest reported
    /// permit.
    fn record_report(&mut self, permit: PermitId, report: QuotaReport<'a>, period: Nanos) {
        let now = report.step.now.cluster;
        self.first_report_at.get_or_insert(now);
        let is_checkable = permit.0 > self.newest_reported_permit
            && matches!(report.step.command, Command::Release(_))
            && is_prompt(now.since(report.granted_at), period);
        self.newest_reported_permit = self.newest_reported_permit.max(permit.0);

        // Two ignored reports are not consecutive if a report between them could not be checked.
        let replaces_unchecked_report = self.pending_report.is_some();
        if replaces_unchecked_report || !is_checkable {
            self.ignored_report = None;
        }
        self.pending_report = is_checkable.then_some(report);
    }
}

/// The remaining quota that the vendor reported in response to one call.
struct QuotaReport<'a> {
    remaining: u64,
    granted_at: ClusterTime,
    step: Step<'a>,
}

impl QuotaReport<'_> {
    /// Returns the weight of our own calls that this report may include, but that may have left the window by
    /// `now`.
    fn quota_freed_by(
        &self,
        now: ClusterTime,
        granted: &BTreeMap<PermitId, Debit>,
        late_calls: &LateCalls,
        window: &SlidingWindow,
        tolerance: Nanos,
    ) -> u64 {
        let time_in_window = max_time_in_window(window, tolerance);
        let mut freed = 0;
        for (permit, debit) in granted {
            let may_have_expired = debit.at + window.period <= now;
            // A late call may count from a time after its grant, and so stay in the window for longer.
            let may_be_in_report =
                late_calls.counts_from(*permit, debit.at, time_in_window) + time_in_window > self.granted_at;
            if may_have_expired && may_be_in_report {
                freed += debit.weight;
            }
        }
        freed
    }
}
