//! Checks that only several refusals lower the pace, and only to about the rate that the vendor accepted.
//! This is a part of guarantee S13, for log versions 4 and 5. [`halving`](super::halving) checks the earlier
//! versions.
//!
//! Lowering the pace takes at least four refused permits. Three of them must be independent, which means that
//! they are not retries of a call that had already failed.
//!
//! The check does not repeat the limiter's estimate of the accepted rate. It takes the lowest rate that any
//! measurement could have found, and requires 85 % of that. If the vendor accepted 2 calls a second, a pace
//! of 1.9 passes, and a pace of 1 fails.
//!
//! `docs/reference/guarantees.md` defines S13. The checked code is in
//! `server/cluster/limiter/src/state/legacy/`.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::{
    CallOutcome, CallScope, ClusterTime, DenialReason, Label, LimitKind, LogVersion, Nanos, PaceCause,
    PaceStatus, ResourceName,
};

use super::{
    Verdict,
    call_log::{
        CallLog, DeniedRequest, Response, action as operation_or_endpoint, denials_before_log_version_6,
    },
    log_steps::{first_definition, steps},
};
use crate::{fleet::Account, history::History};

const REFUSALS_MIN: usize = 4;
const INDEPENDENT_MIN: usize = 3;

/// The rate is checked until a key has this many refusals: four to set the pace, and three (`SEVERAL` in
/// `backoff.rs`) for each of two further cuts.
const CHECKED_REFUSALS_MAX: usize = 10;

/// Each of those three steps keeps 95 % of the rate (`LEVEL_PERCENT` in `backoff.rs`), and 0.95³ is just over
/// 85 %.
const PERCENT_OF_ACCEPTED_RATE_MIN: u64 = 85;

/// Rates are in millionths of a call per second, so two calls per second are 2,000,000.
const MILLIONTHS_PER_CALL: u128 = 1_000_000;
const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// The limiter counts calls per interval (`load.rs`), so a measurement does not start exactly one window ago.
/// The check allows it to miss the oldest eighth of the window.
const MISSED_WINDOW_DIVISOR: u64 = 8;

/// The first report that the vendor refused the call of a permit.
struct Refusal<'a> {
    response: &'a Response<'a>,
    /// The permit was granted after the same call had last failed.
    is_retry: bool,
}

/// Checks each request that was denied because refusals had lowered the pace.
pub fn check(history: &History, verdict: &mut Verdict) {
    let Some((resource, account)) = &history.account else { return };
    let log = CallLog::from_history(history, resource);
    let refusals = first_refusals(&log);

    // A run can upgrade its log version midway. A refusal before version 4 may have halved the pace, so
    // nothing can be checked. A grant before version 4 is missing from the limiter's measurement, so only the
    // number of refusals can be checked.
    if refusals.iter().any(|refusal| uses_halving(refusal.response.step.log_version)) {
        return;
    }
    let has_unmeasured_calls = log.calls.iter().any(|call| uses_halving(call.step.log_version));
    let rate_window = if has_unmeasured_calls { None } else { constant_window(history, resource, account) };

    let retries = refusals.iter().filter(|refusal| refusal.is_retry).count();
    verdict.count("S13 refusals of retries", retries as u64);

    for denied in denials_before_log_version_6(history, &history.operations(), resource) {
        let DenialReason::Paced { key, pace, calls } = denied.reason else { continue };
        if pace.cause != Some(PaceCause::Refusals) {
            continue;
        }
        let is_evidence =
            |refusal: &&Refusal| refusal.response.call.key == key && refusal.response.applied_at <= denied.at;
        let evidence: Vec<_> = refusals.iter().filter(is_evidence).collect();
        check_enough_refusals(&denied, &evidence, verdict);
        if let Some(window) = rate_window
            && evidence.len() <= CHECKED_REFUSALS_MAX
        {
            let accepted = AcceptedCalls::from_history(history, &log, key, calls.as_deref());
            let accepted_rate = accepted.lowest_rate_at_refusals(window, &evidence);
            check_pace_is_near_accepted_rate(&denied, pace, accepted_rate, verdict);
        }
    }
}

/// Whether the log version halves the rate at a refusal, instead of following the accepted rate.
fn uses_halving(log_version: LogVersion) -> bool {
    log_version < LogVersion::SLOWDOWN_TO_ACCEPTED_RATE
}

/// Returns the period over which to measure the accepted rate, if the run has a `Strict` account. That
/// account defines a single sliding window, of which the vendor allows half, and neither the definition nor
/// the vendor's limit ever changes.
fn constant_window(history: &History, resource: &ResourceName, account: &Account) -> Option<Nanos> {
    if *account != Account::Strict {
        return None;
    }
    let definition = first_definition(history, resource)?;
    let only_limit = &definition.limits[0];
    match &only_limit.kind {
        LimitKind::SlidingWindow(window) => Some(window.period),
        _ => None,
    }
}

/// Returns one refusal per permit, and marks the refusals of retries.
fn first_refusals<'a>(log: &'a CallLog<'a>) -> Vec<Refusal<'a>> {
    let mut refused_permits = BTreeSet::new();
    // By call id: the newest permit that existed when the call was last refused. A higher permit id was
    // granted later.
    let mut newest_permit_at_refusal = BTreeMap::new();
    let mut refusals = Vec::new();
    for response in &log.responses {
        let Response { call, call_id, outcome, .. } = *response;
        if outcome == CallOutcome::Ok {
            newest_permit_at_refusal.remove(&call_id);
        } else if outcome == CallOutcome::Throttled {
            let is_first_report = refused_permits.insert(call.permit);
            if !is_first_report {
                continue;
            }
            let previous = newest_permit_at_refusal.insert(call_id, response.newest_permit);
            let is_retry =
                call_id.is_some() && previous.is_some_and(|newest_permit| call.permit > newest_permit);
            refusals.push(Refusal { response, is_retry });
        }
    }
    refusals
}

fn check_enough_refusals(denied: &DeniedRequest, refusals: &[&Refusal], verdict: &mut Verdict) {
    verdict.count("S13 paces after bursts of refusals", 1);
    let independent = refusals.iter().filter(|refusal| !refusal.is_retry).count();
    if refusals.len() < REFUSALS_MIN || independent < INDEPENDENT_MIN {
        let message = format!(
            "the pace is lowered after {} refusals, {independent} of them independent",
            refusals.len()
        );
        let steps = refusals.iter().map(|refusal| refusal.response.step.to_string());
        verdict.add_violation("S13", message, steps.chain([format!("{:?}", denied.operation)]).collect());
    }
}

fn check_pace_is_near_accepted_rate(
    denied: &DeniedRequest,
    pace: &PaceStatus,
    accepted: u64,
    verdict: &mut Verdict,
) {
    verdict.count("S13 paces compared with the accepted rate", u64::from(accepted > 0));
    if pace.rate < accepted * PERCENT_OF_ACCEPTED_RATE_MIN / 100 {
        let message =
            format!("the pace is {} millionths a second, but the vendor accepted {accepted}", pace.rate);
        verdict.add_violation("S13", message, vec![format!("{:?}", denied.operation)]);
    }
}

/// The grant times of the calls to which a pace applies, without the calls that were refused or never sent.
struct AcceptedCalls {
    granted_at: Vec<ClusterTime>,
    /// The first grant for the key, accepted or not.
    load_began: ClusterTime,
}

impl AcceptedCalls {
    fn from_history(
        history: &History,
        log: &CallLog,
        key: &Label,
        scope: Option<&CallScope>,
    ) -> AcceptedCalls {
        let unsent = steps(history).filter(|step| step.was_not_sent()).filter_map(|step| step.ended_permit());
        let failed: BTreeSet<_> = log.refusals().map(|refusal| refusal.call.permit).chain(unsent).collect();
        let calls_with_key = || log.calls.iter().filter(|call| call.key == key);
        let accepted = calls_with_key().filter(|call| {
            !failed.contains(&call.permit)
                && scope.is_none_or(|scope| {
                    scope.operation == *operation_or_endpoint(call.acquire, call.step.log_version)
                })
        });
        AcceptedCalls {
            granted_at: accepted.map(|call| call.at()).collect(),
            load_began: calls_with_key().next().map(|call| call.at()).unwrap_or_default(),
        }
    }

    /// The lowest accepted rate at any refusal that may have set the pace, that is, from the fourth refusal
    /// on.
    fn lowest_rate_at_refusals(&self, window: Nanos, refusals: &[&Refusal]) -> u64 {
        let candidates = refusals.iter().skip(REFUSALS_MIN - 1);
        candidates.map(|refusal| self.lowest_rate(window, refusal.response.at())).min().unwrap_or(0)
    }

    /// The lowest rate that a measurement over one window or more before `end` can find.
    fn lowest_rate(&self, window: Nanos, end: ClusterTime) -> u64 {
        let latest_start = end - Nanos(window.0 - window.0 / MISSED_WINDOW_DIVISOR);
        let mut lowest = self.rate_between(latest_start, end, window);
        for start in self.granted_at.iter().copied().chain([self.load_began]) {
            if start < latest_start {
                lowest = lowest.min(self.rate_between(start, end, window));
            }
        }
        lowest
    }

    /// The rate of the calls between `start` and `end`, averaged over at least one window.
    fn rate_between(&self, start: ClusterTime, end: ClusterTime, window: Nanos) -> u64 {
        let calls = self.granted_at.iter().filter(|at| start < **at && **at < end).count() as u128;
        let duration = end.since(start).max(window);
        (calls * MILLIONTHS_PER_CALL * NANOS_PER_SECOND / u128::from(duration.0)) as u64
    }
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{SlidingWindow, VendorAnswer};

    use super::{super::history_builder::*, *};

    /// Two calls per second, in millionths.
    const ACCEPTED_RATE: u64 = 2_000_000;
    const NEAR_ACCEPTED_RATE: u64 = ACCEPTED_RATE * 95 / 100;

    /// The vendor accepts eight calls within a window of four seconds, and then refuses the calls with these
    /// ids. A later request is denied because grants are paced at `rate`.
    fn paced_after_refusing(call_ids: &[u64], rate: u64) -> HistoryBuilder {
        let window = SlidingWindow::new(16, Nanos::from_secs(4), 10);
        let mut run = HistoryBuilder::with_log_version(
            LogVersion(5),
            resource_with_limit(LimitKind::SlidingWindow(window)),
        );
        run.history.account = Some((resource_name(), Account::Strict));
        for permit in 1..=8 {
            run.log_at_ms(permit * 100, acquire(&permit.to_string()), granted(permit));
        }
        for (permit, call_id) in (9..).zip(call_ids) {
            run.log_at_ms(permit * 100, acquire(&permit.to_string()), granted(permit));
            run.log_at_ms(
                permit * 100 + 50,
                release_as_refused(permit, *call_id, VendorAnswer::default()),
                released(),
            );
        }

        run.unlogged_call_ms(3_000..3_010, acquire("later"), denied_by_pace(rate, Some(PaceCause::Refusals)));
        run
    }

    #[test]
    fn lowering_the_rate_requires_four_refusals() {
        paced_after_refusing(&[1, 2, 3, 4], NEAR_ACCEPTED_RATE).passes(check);
        paced_after_refusing(&[1, 2, 3], NEAR_ACCEPTED_RATE).violates("S13", check);
    }

    #[test]
    fn lowering_the_rate_requires_refusals_of_three_different_calls() {
        // A repeated id is a retry of the same call.
        paced_after_refusing(&[1, 2, 3, 3], NEAR_ACCEPTED_RATE).passes(check);
        paced_after_refusing(&[1, 1, 1, 2, 2, 2], NEAR_ACCEPTED_RATE).violates("S13", check);
    }

    #[test]
    fn throttling_to_half_of_the_rate_that_the_vendor_accepted_is_a_violation() {
        paced_after_refusing(&[1, 2, 3, 4], ACCEPTED_RATE / 2).violates("S13", check);
    }
}
