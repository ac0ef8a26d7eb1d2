//! Checks that enough vendor calls had failed to justify each restriction. A call counts as evidence only if
//! the restriction covers it, and it was granted after an operator last edited or resumed the resource. The
//! time since then is the restriction's *epoch*, and the calls that it covers are its *group*.
//!
//! This is part of the guarantee S13 in `docs/reference/guarantees.md`.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::{
    CallId, CallOutcome, ClusterTime, Command, Label, PermitId, ReducedRate, Restriction,
};

use super::timeline::{LoggedRestriction, Timeline, covers_call, is_same_kind_and_group};
use crate::{
    check::{
        Verdict,
        call_log::{CallLog, GrantedCall},
        log_steps::steps,
    },
    history::History,
};

/// A pause needs this many different failed calls. A pause of more than one endpoint also needs this many
/// endpoints.
const FAILED_MIN: usize = 3;

/// A reduction of the rate or slots needs this many different refused calls before an accepted call, and as
/// many after it.
const REFUSED_MIN: usize = 2;

/// The outcome of a call, from a release or a report.
struct OutcomeReport<'a> {
    call: &'a GrantedCall<'a>,
    call_id: Option<CallId>,
    outcome: CallOutcome,
    is_release: bool,
    at: ClusterTime,
}

/// The grants in a restriction's group and epoch, and their outcomes up to the time of the leader's decision.
struct Evidence<'a> {
    granted: Vec<&'a GrantedCall<'a>>,
    reports: Vec<&'a OutcomeReport<'a>>,
    decided_at: ClusterTime,
}

pub(super) fn check(history: &History, log: &CallLog, timeline: &Timeline, verdict: &mut Verdict) {
    let reports = reports(history, log);
    for (position, logged) in timeline.restrictions.iter().enumerate() {
        let LoggedRestriction { restrict, step, .. } = logged;

        // Find the earlier restrictions of the same kind, group and epoch.
        let mut earlier: Vec<_> = timeline.restrictions[..position].iter().collect();
        earlier.retain(|candidate| {
            candidate.epoch_start == logged.epoch_start
                && is_same_kind_and_group(candidate.restrict, restrict)
        });
        let previous = earlier.last().copied();
        if let Some(previous) = previous
            && step.now.cluster < previous.restrict.until
        {
            count_replacement(previous, logged, history, verdict);
        }

        if let Err(violation) = check_restriction(logged, &earlier, log, &reports, verdict) {
            let steps = previous.into_iter().chain([logged]).map(|candidate| candidate.step.to_string());
            verdict.add_violation("S13", violation.to_owned(), steps.collect());
        }
    }
}

/// Counts, for coverage, how `logged` replaces a restriction that is still in force.
fn count_replacement(
    previous: &LoggedRestriction,
    logged: &LoggedRestriction,
    history: &History,
    verdict: &mut Verdict,
) {
    let LoggedRestriction { restrict, step, .. } = logged;
    let has_new_leader =
        history.term_at(previous.step.log_position.index) != history.term_at(step.log_position.index);
    let is_same_decision = decided_at(previous) == decided_at(logged);
    verdict
        .count("S13 restrictions taken over by a new leader", u64::from(has_new_leader && is_same_decision));
    verdict.count("S13 restrictions lifted", u64::from(restrict.until <= step.now.cluster));
}

/// Checks that the restriction is justified. `earlier` lists the preceding restrictions of the same kind,
/// group and epoch.
fn check_restriction(
    logged: &LoggedRestriction,
    earlier: &[&LoggedRestriction],
    log: &CallLog,
    reports: &[OutcomeReport],
    verdict: &mut Verdict,
) -> Result<(), &'static str> {
    let LoggedRestriction { restrict, step, .. } = logged;
    // A restriction that has already expired only lifts another, and needs no evidence.
    if restrict.until <= step.now.cluster {
        return Ok(());
    }

    let evidence = || Evidence::collect(logged, log, reports);
    match &restrict.restriction {
        // `OwnWaits` delays no request: it says that the vendor's waits concern only the refused call.
        Restriction::OwnWaits | Restriction::Tolerance(_) | Restriction::ConsumerTolerance(_) => Ok(()),
        // Only a single endpoint may be declared broken, but an empty operation covers all endpoints.
        Restriction::Pause(pause) if pause.is_broken && restrict.calls.operation.is_empty() => {
            Err("more than one endpoint counts as broken")
        }
        Restriction::Pause(_) => check_pause(logged, &evidence(), verdict),
        Restriction::Rate(rate) if is_spacing(logged) => check_spacing(rate, &evidence(), verdict),
        Restriction::Rate(_) | Restriction::Slots(_) => {
            // Relaxing or extending the last reduction keeps its decision time, and needs no new evidence. If
            // there is no earlier reduction, time zero takes its place.
            let last_reduction = earlier.iter().copied().rfind(|earlier| !is_spacing(earlier));
            let last_reduction = last_reduction.map(decided_at).unwrap_or_default();
            let is_new_reduction = last_reduction != decided_at(logged);
            if is_new_reduction && !evidence().has_refusals_around_an_accepted_call(last_reduction) {
                return Err("a reduction does not follow refusals, an accepted call, and further refusals");
            }
            check_reduction_size(logged, earlier, verdict)
        }
    }
}

/// Whether the restriction spaces calls evenly, without doubting the stated rate. That is no reduction.
fn is_spacing(logged: &LoggedRestriction) -> bool {
    matches!(&logged.restrict.restriction, Restriction::Rate(rate) if rate.rate < rate.estimate)
}

/// Checks that the vendor refused calls before they were spaced, and that they keep 97 % of their rate.
fn check_spacing(rate: &ReducedRate, evidence: &Evidence, verdict: &mut Verdict) -> Result<(), &'static str> {
    verdict.count("S13 spaced rates", 1);
    let mut refused = evidence.reports.clone();
    refused.retain(|report| report.outcome == CallOutcome::Throttled);
    if count_distinct_calls(&refused) < REFUSED_MIN {
        return Err("calls are spaced before several calls were refused");
    }
    if rate.rate + 1 < rate.full * 97 / 100 {
        return Err("spacing takes more than 3 % of the rate");
    }
    Ok(())
}

/// Checks that enough calls failed in a row to justify the pause.
fn check_pause(
    logged: &LoggedRestriction,
    evidence: &Evidence,
    verdict: &mut Verdict,
) -> Result<(), &'static str> {
    verdict.count("S13 pauses", 1);
    let failed = evidence.failures_since_last_served_call();
    if count_distinct_calls(&failed) < FAILED_MIN {
        return Err("calls are paused before three different calls have failed in a row");
    }
    // Pausing a whole key needs several failed endpoints, unless a failed call has no endpoint that could be
    // paused instead.
    let endpoints: BTreeSet<_> = failed.iter().map(|report| report.endpoint()).collect();
    let pauses_only_some_calls = logged.restrict.calls.is_narrow();
    let has_call_without_endpoint = endpoints.contains(&Label::default());
    if pauses_only_some_calls || has_call_without_endpoint {
        return Ok(());
    }
    verdict.count("S13 pauses that widen to the key", 1);
    if endpoints.len() < FAILED_MIN {
        return Err("a key is paused before three endpoints have failed in a row");
    }
    Ok(())
}

/// Checks that a reduction lowers the rate or slots by at most a third, unless it undoes an increase.
/// `earlier` lists the preceding restrictions.
fn check_reduction_size(
    logged: &LoggedRestriction,
    earlier: &[&LoggedRestriction],
    verdict: &mut Verdict,
) -> Result<(), &'static str> {
    let Capacity { reduced, full } = capacity(logged);
    let is_rate = matches!(logged.restrict.restriction, Restriction::Rate(_));
    verdict.count(if is_rate { "S13 reduced rates" } else { "S13 reduced slots" }, 1);
    // The earlier restriction counts if it was in force when the leader decided on this one.
    let previous = earlier.last().filter(|candidate| decided_at(logged) < candidate.restrict.until);
    let before = previous.map_or(full, |candidate| capacity(candidate).reduced.min(full));
    let mut lowest_valid = if is_rate { two_thirds_of_rate(before) } else { two_thirds_of_slots(before) };
    if let Some(previous) = previous {
        // The leader may also return to any level that it has allowed since the last reduction.
        let since_reduction =
            earlier.iter().filter(|candidate| decided_at(candidate) == decided_at(previous));
        lowest_valid =
            since_reduction.map(|candidate| capacity(candidate).reduced).fold(lowest_valid, u64::min);
    }
    if reduced < lowest_valid {
        return Err("one step reduces the rate or the slots by more than a third");
    }
    Ok(())
}

/// Rounds down, with a margin of 1.
fn two_thirds_of_rate(rate: u64) -> u64 {
    (rate * 2 / 3).saturating_sub(1)
}

/// Rounds to the nearest whole slot.
fn two_thirds_of_slots(slots: u64) -> u64 {
    (slots * 4 + 3) / 6
}

/// A rate or a number of slots, with and without a restriction.
struct Capacity {
    reduced: u64,
    full: u64,
}

fn capacity(logged: &LoggedRestriction) -> Capacity {
    match &logged.restrict.restriction {
        Restriction::Rate(rate) => Capacity { reduced: rate.rate, full: rate.full },
        Restriction::Slots(slots) => Capacity { reduced: slots.slots.into(), full: slots.full.into() },
        Restriction::Pause(_)
        | Restriction::OwnWaits
        | Restriction::Tolerance(_)
        | Restriction::ConsumerTolerance(_) => Capacity { reduced: 0, full: 0 },
    }
}

/// When the leader decided on the restriction, which is when the last failure behind it was reported. A
/// command that only relaxes or extends a reduction keeps this time, so equal times mean the same decision.
fn decided_at(logged: &LoggedRestriction) -> ClusterTime {
    let now = logged.step.now.cluster;
    match &logged.restrict.restriction {
        Restriction::Pause(pause) => pause.observed.at.min(now),
        Restriction::Rate(reduced) => reduced.observed.at.min(now),
        Restriction::Slots(reduced) => reduced.observed.at.min(now),
        Restriction::OwnWaits | Restriction::Tolerance(_) | Restriction::ConsumerTolerance(_) => now,
    }
}

/// Returns the outcomes of all calls in `log`. A failure that is reported again is left out.
fn reports<'a>(history: &'a History, log: &'a CallLog<'a>) -> Vec<OutcomeReport<'a>> {
    let calls: BTreeMap<_, _> = log.calls.iter().map(|call| (call.permit, call)).collect();
    let mut failed = BTreeSet::new();
    let mut reports = Vec::new();
    for step in steps(history).filter(|step| step.result.is_ok()) {
        let (permit, outcome, call_id) = match step.command {
            Command::Release(release) => (Some(release.permit), release.outcome, release.call_id),
            Command::Report(report) => (report.permit, report.outcome, report.call_id),
            _ => continue,
        };
        let Some(&call) = permit.and_then(|permit| calls.get(&permit)) else { continue };
        let is_release = matches!(step.command, Command::Release(_));
        let reported = OutcomeReport { call, call_id, outcome, is_release, at: step.now.cluster };
        if reported.has_failed() {
            let is_first_failure = failed.insert(call.permit);
            if !is_first_failure {
                continue;
            }
        }
        reports.push(reported);
    }
    reports
}

/// The attempts of one call count once. An attempt without a call id is a call of its own.
fn count_distinct_calls(reports: &[&OutcomeReport]) -> usize {
    let call_ids: BTreeSet<_> = reports.iter().filter_map(|report| report.call_id).collect();
    call_ids.len() + reports.iter().filter(|report| report.call_id.is_none()).count()
}

impl<'a> Evidence<'a> {
    fn collect(
        logged: &LoggedRestriction,
        log: &'a CallLog<'a>,
        reports: &'a [OutcomeReport<'a>],
    ) -> Evidence<'a> {
        let decided_at = decided_at(logged);
        let is_evidence = |call: &GrantedCall| {
            call.step.log_position > logged.epoch_start && covers_call(&logged.restrict.calls, call)
        };
        Evidence {
            granted: log.calls.iter().filter(|call| is_evidence(call)).collect(),
            reports: reports
                .iter()
                .filter(|report| report.at <= decided_at && is_evidence(report.call))
                .collect(),
            decided_at,
        }
    }

    /// The failures that were reported since the grant of the last call that the vendor served.
    fn failures_since_last_served_call(&self) -> Vec<&'a OutcomeReport<'a>> {
        let served = self
            .reports
            .iter()
            .filter(|report| report.is_release && report.is_served() && report.at < self.decided_at);
        let last_served = served.map(|report| report.call.at()).max().unwrap_or_default();
        self.reports
            .iter()
            .copied()
            .filter(|report| report.has_failed() && report.at >= last_served)
            .collect()
    }

    /// Whether the vendor has refused calls, then accepted a call, and then refused calls again. The accepted
    /// call must also follow the last reduction.
    fn has_refusals_around_an_accepted_call(&self, last_reduction: ClusterTime) -> bool {
        let mut refused = self.reports.clone();
        refused.retain(|report| report.outcome == CallOutcome::Throttled);
        // Find the refusal with which enough different calls had been refused for the first time.
        let Some(count) =
            (1..=refused.len()).find(|count| count_distinct_calls(&refused[..*count]) >= REFUSED_MIN)
        else {
            return false;
        };
        let refused_at = refused[count - 1].at.max(last_reduction);
        let Some(accepted_at) = self.accepted_times().filter(|at| *at > refused_at).min() else {
            return false;
        };
        refused.retain(|report| report.at >= accepted_at);
        count_distinct_calls(&refused) >= REFUSED_MIN
    }

    /// The times of the calls that may count as accepted. Callers need not report successes, so a call
    /// without an outcome counts. A success that is reported after the release counts from its report,
    /// because the cluster has forgotten the grant.
    fn accepted_times(&self) -> impl Iterator<Item = ClusterTime> {
        let not_served =
            self.reports.iter().filter(|report| !report.is_served() && report.at < self.decided_at);
        let not_served: BTreeSet<PermitId> = not_served.map(|report| report.call.permit).collect();
        let granted = self.granted.iter().filter(move |call| !not_served.contains(&call.permit));
        let reported = self.reports.iter().filter(|report| report.is_served() && !report.is_release);
        granted.map(|call| call.at()).chain(reported.map(|report| report.at))
    }
}

impl OutcomeReport<'_> {
    fn is_served(&self) -> bool {
        matches!(self.outcome, CallOutcome::Ok | CallOutcome::ClientError)
    }

    fn has_failed(&self) -> bool {
        matches!(self.outcome, CallOutcome::Throttled | CallOutcome::ServerError | CallOutcome::Timeout)
    }

    fn endpoint(&self) -> &Label {
        self.call.endpoint()
    }
}
