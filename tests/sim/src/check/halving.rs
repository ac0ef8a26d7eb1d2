//! Checks guarantee S13 of `docs/reference/guarantees.md` before log version 4: if the vendor refuses a call
//! (HTTP 429) without saying when to retry, the limiter lowers the rate of grants to no less than half of the
//! current rate.
//!
//! A load is all calls that use one API key. Its *pace* is the lowered rate, which denials state.
//!
//! Only the first refusal of a recently started load is checked, until the next refusal.

use std::collections::BTreeMap;

use tollgate_limiter::{
    CallOutcome, ClusterTime, DenialReason, Label, LogVersion, Nanos, PermitId, ResourceName, VendorAnswer,
};

use super::{
    Verdict,
    call_log::denials_before_log_version_6,
    log_steps::{Step, steps},
};
use crate::history::History;

/// Up to this age, the limiter has no average rate for a load, so the rate is simply its grants divided by
/// its age.
const YOUNG_LOAD_AGE: Nanos = Nanos::from_secs(9);

/// Rates are computed over at least this duration, even if the load began more recently.
const SHORTEST_RATE_INTERVAL: Nanos = Nanos::from_secs(1);

const MILLIONTHS_PER_UNIT: u128 = 1_000_000;
const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// The calls that have used one API key so far, except calls that were never sent.
struct Load<'a> {
    began_at: ClusterTime,
    granted: u64,
    first_refusal: Option<Refusal<'a>>,
}

impl Load<'_> {
    /// Half of the load's rate at a refusal, in millionths per second. `None` if the limiter follows another
    /// rule.
    fn half_rate_if_checkable(&self, step: &Step, answer: &VendorAnswer) -> Option<u64> {
        let age = step.now.cluster.since(self.began_at).max(SHORTEST_RATE_INTERVAL);
        let log_version_halves = step.log_version < LogVersion::SLOWDOWN_TO_ACCEPTED_RATE;
        let is_checkable = log_version_halves && answer.wait.is_none() && age <= YOUNG_LOAD_AGE;
        if !is_checkable {
            return None;
        }
        let rate = u128::from(self.granted) * MILLIONTHS_PER_UNIT * NANOS_PER_SECOND / u128::from(age.0);
        Some((rate / 2) as u64)
    }
}

struct Refusal<'a> {
    /// Half of the load's rate at the refusal, in millionths per second.
    half_rate: u64,
    /// The newest permit at the refusal.
    newest_permit: PermitId,
    step: Step<'a>,
    /// When the first refusal of a newer permit was applied.
    next_refusal_at: Option<Nanos>,
}

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let Some((resource, _)) = &history.account else { return };
    let Some(loads) = checkable_loads(history, resource) else { return };
    // The refusal must predate log version 4, but its pace is checked until the controller takes over in
    // version 6.
    for denied in denials_before_log_version_6(history, &history.operations(), resource) {
        // `calls: None` means that the pace applies to all calls with the key.
        let DenialReason::Paced { key, pace, calls: None } = denied.reason else { continue };
        let Some(refusal) = loads.get(key).and_then(|load| load.first_refusal.as_ref()) else { continue };
        let was_refused_again = refusal.next_refusal_at.is_some_and(|at| at <= denied.at);
        if was_refused_again {
            continue;
        }
        verdict.count("S13 paces soon after the load began", 1);
        if pace.rate < refusal.half_rate {
            let message = format!(
                "{} millionths a second are granted, half of the load was {}",
                pace.rate, refusal.half_rate
            );
            verdict.add_violation(
                "S13",
                message,
                vec![refusal.step.to_string(), format!("{:?}", denied.operation)],
            );
        }
    }
}

/// The loads of the resource's keys. Returns `None` if the first refusal of any load cannot be checked.
fn checkable_loads<'a>(
    history: &'a History,
    resource: &ResourceName,
) -> Option<BTreeMap<&'a Label, Load<'a>>> {
    let mut loads = BTreeMap::<&Label, Load>::new();
    let mut calls = BTreeMap::<PermitId, (&Label, u64)>::new();
    let mut newest_permit = PermitId(0);
    for step in steps(history) {
        let now = step.now.cluster;
        if let Some((target, grant)) = step.new_grant() {
            newest_permit = grant.permit;
            if target.resource == resource {
                let cost = step.acquire().map_or(0, |acquire| acquire.cost);
                calls.insert(grant.permit, (&grant.key, cost));
                let new_load = || Load { began_at: now, granted: 0, first_refusal: None };
                loads.entry(&grant.key).or_insert_with(new_load).granted += cost;
            }
        }

        if step.was_not_sent()
            && let Some((key, cost)) = step.ended_permit().and_then(|id| calls.get(&id))
        {
            subtract_unsent_call(&mut loads, key, *cost);
        }

        // Record the load's first refusal, and the time of the next.
        let Some((permit, answer)) = refused_call(&step) else { continue };
        let Some(load) = calls.get(&permit).and_then(|(key, _)| loads.get_mut(key)) else { continue };
        match &mut load.first_refusal {
            None => {
                let half_rate = load.half_rate_if_checkable(&step, answer)?;
                load.first_refusal = Some(Refusal { half_rate, newest_permit, step, next_refusal_at: None });
            }
            // Calls that were already granted at the first refusal say nothing about the new pace.
            Some(first) if first.next_refusal_at.is_none() && permit > first.newest_permit => {
                let entry_index = step.log_position.index;
                let applied = history.applied.iter().find(|applied| applied.entry.index == entry_index);
                first.next_refusal_at = applied.map(|applied| applied.at);
            }
            Some(_) => {}
        }
    }
    Some(loads)
}

/// Takes a call that was never sent out of its load, unless the load was already refused. Forgets a load that
/// becomes empty.
fn subtract_unsent_call(loads: &mut BTreeMap<&Label, Load>, key: &Label, cost: u64) {
    let Some(load) = loads.get_mut(key) else { return };
    if load.first_refusal.is_some() {
        return;
    }
    load.granted -= cost;
    if load.granted == 0 {
        loads.remove(key);
    }
}

/// The call that the vendor has refused, and its answer.
fn refused_call<'a>(step: &Step<'a>) -> Option<(PermitId, &'a VendorAnswer)> {
    let call = step.reported_call().filter(|call| call.outcome == CallOutcome::Throttled)?;
    Some((call.permit, call.answer?))
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{Command, Release};

    use super::{super::history_builder::*, *};

    /// Makes four calls a second for three seconds. The last call is refused, and the pace is then `rate`, in
    /// millionths of a call per second.
    fn refused_then_paced_at(rate: u64) -> HistoryBuilder {
        let mut run = HistoryBuilder::with_vendor_account_and_version(LogVersion(3));
        for permit in 1..=12 {
            run.log_at_ms(permit * 250, acquire(&permit.to_string()), granted(permit));
        }
        let release = Release {
            answer: Some(Box::default()),
            ..Release::with_outcome(PermitId(12), CallOutcome::Throttled)
        };
        run.log_at_ms(3_250, Command::Release(release), released());

        run.unlogged_call_ms(3_300..3_310, acquire("later"), denied_by_pace(rate, None));
        run
    }

    #[test]
    fn lowering_the_rate_by_more_than_half_after_one_refusal_is_a_violation() {
        // Half of four calls per second is 2,000,000 millionths.
        refused_then_paced_at(2_000_000).passes(check);
        refused_then_paced_at(600_000).violates("S13", check);
    }
}
