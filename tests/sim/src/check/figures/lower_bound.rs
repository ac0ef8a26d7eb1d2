//! Checks that the limiter does not understate the remaining quota of a sliding window.
//!
//! For example, if a window allows 10 calls and only 3 can still count in it, a grant must show at least 7 as available.
//!
//! This is part of guarantee S13 in `docs/reference/guarantees.md`. The vendor reports the quota of the limit named `WINDOW`.
//! A report is *prompt* if it arrives within an eighth of the period after its grant.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::{
    CallOutcome, ClusterTime, Command, Label, LimitKind, LimitName, LimitUsage, LogVersion, Nanos, PermitId,
    ResourceName, Scope, SlidingWindow,
};

use super::quota::{Debit, apply_redefinition, is_prompt, max_time_in_window, reported_remaining};
use crate::{
    check::{
        Verdict,
        definitions::Definitions,
        late_calls::LateCalls,
        log_steps::{Step, steps},
        rates::settlements,
    },
    fleet::WINDOW,
    history::History,
};

/// A resource, one of its limits, and a scope value such as a key or a consumer.
type CounterId<'a> = (&'a ResourceName, &'a LimitName, Label);

/// Checks that each grant reports at least as much remaining quota as the known usage leaves. `shared_resource` names the resource,
/// if any, whose vendor account is also used outside Tollgate.
pub(super) fn check_unused_quota_is_available(
    history: &History,
    shared_resource: Option<&ResourceName>,
    verdict: &mut Verdict,
) {
    let settlements = settlements(history);
    let late_calls = LateCalls::from_history(history);
    let first_spike = first_latency_spike(history);
    // The resource whose workers call a simulated vendor, whether or not its account is shared.
    let vendor_resource = history.account.as_ref().map(|(resource, _)| resource);
    let exact_quotas =
        shared_resource.map(|resource| exact_vendor_quotas(history, resource)).unwrap_or_default();
    let mut definitions = Definitions::default();
    let mut redefined = BTreeSet::<&ResourceName>::new();
    let mut counters = BTreeMap::<CounterId, Vec<Debit>>::new();
    for step in steps(history) {
        redefined.extend(apply_redefinition(&mut definitions, &step));
        let Some((target, grant)) = step.new_grant() else { continue };
        let follows_latency_spike = vendor_resource == Some(target.resource)
            && first_spike.is_some_and(|permit| permit < grant.permit);
        if follows_latency_spike {
            continue;
        }
        let Some(resource) = definitions.get(target.resource) else { continue };
        // Budgets and redefinitions also affect the remaining quota, and this checker models neither.
        if !resource.budgets.is_empty() || redefined.contains(&resource.name) {
            continue;
        }
        for limit in &resource.limits {
            let LimitKind::SlidingWindow(window) = &limit.kind else { continue };
            let Some(usage) = grant.usage.iter().find(|usage| usage.limit == limit.name) else { continue };
            let Some(scope_value) = target.scope_value(limit) else { continue };

            // Add up the most that our own grants can still use of the window.
            let now = step.now.cluster;
            let time_in_window = max_time_in_window(window, resource.dispatch_tolerance);
            let debits = counters.entry((target.resource, &limit.name, scope_value)).or_default();
            // A call may report a higher cost than it acquired, and a late call may count from a time after its grant.
            let weight = settlements.greatest_weight(grant.permit, limit, target.weight(limit));
            debits.push(Debit { at: late_calls.counts_from(grant.permit, now, time_in_window), weight });
            let mut used = expire_and_sum(debits, now, time_in_window);

            // On a shared account, external use is known only right after an exact report.
            if shared_resource == Some(target.resource) {
                let Some(vendor_remaining) = exact_quotas.get(&grant.permit) else { continue };
                // The vendor's figure is comparable only with the resource-wide limit named `WINDOW`.
                if limit.name.as_str() != WINDOW || limit.scope != Scope::Resource {
                    continue;
                }
                used = used.max(window.amount.saturating_sub(*vendor_remaining) + weight);
            }
            check_available(usage, window, used, target.resource, &step, verdict);
        }
    }
}

/// Checks that the grant's `usage` shows all of the window as available, except for `used`.
fn check_available(
    usage: &LimitUsage,
    window: &SlidingWindow,
    used: u64,
    resource: &ResourceName,
    step: &Step,
    verdict: &mut Verdict,
) {
    verdict.count("S13 figures of windows", 1);
    let min_available = window.amount.cast_signed() - used.cast_signed();
    if usage.available < min_available {
        let message = format!(
            "limit {} of {resource}: {} remain, although at most {used} were used",
            usage.limit, usage.available
        );
        verdict.add_violation("S13", message, vec![step.to_string()]);
    }
}

/// Drops the debits that have left the window, and returns the weight of the rest.
fn expire_and_sum(debits: &mut Vec<Debit>, now: ClusterTime, time_in_window: Nanos) -> u64 {
    debits.retain(|debit| now < debit.at + time_in_window);
    debits.iter().map(|debit| debit.weight).sum()
}

/// The first permit whose call had a latency spike. That call stays in the vendor's window for longer than in ours, so it
/// looks like external use, and later grants on the account cannot be checked.
fn first_latency_spike(history: &History) -> Option<PermitId> {
    history.vendor_calls.iter().filter(|call| call.is_late).map(|call| call.permit).min()
}

/// Returns the reports that show external use exactly, keyed by the next permit that was granted. A report is exact if two
/// calls in a row each ran without overlapping another call, and promptly reported the quota.
fn exact_vendor_quotas(history: &History, resource: &ResourceName) -> BTreeMap<PermitId, u64> {
    let mut exact_quotas = BTreeMap::new();
    let mut definitions = Definitions::default();
    let mut permits = BTreeSet::new();
    let mut call_in_flight = None;
    let mut consecutive_reports = Vec::new();
    for step in steps(history) {
        definitions.apply(&step);
        let Some(period) =
            definitions.get(resource).and_then(|defined| defined.limits.first()?.kind.period())
        else {
            continue;
        };
        if let Some((target, grant)) = step.new_grant() {
            if target.resource == resource {
                let overlaps_previous_call = call_in_flight.is_some();
                if overlaps_previous_call {
                    consecutive_reports.clear();
                }
                if let [.., _previous, remaining] = consecutive_reports[..] {
                    exact_quotas.insert(grant.permit, remaining);
                }
                permits.insert(grant.permit);
                call_in_flight = Some((grant.permit, step.now.cluster));
            }
            continue;
        }

        // Otherwise, the step may report the outcome of one of these permits.
        let reported =
            if let Command::Report(report) = step.command { report.permit } else { step.ended_permit() };
        let Some(permit) = reported.filter(|permit| permits.contains(permit)) else { continue };
        // The limiter may know only a part of the external use that older log versions have debited, so no later report is exact.
        if step.log_version < LogVersion::EXTERNAL_USAGE_CAN_DECREASE {
            break;
        }
        let is_alone_and_prompt = call_in_flight.take().is_some_and(|(id, granted_at)| {
            id == permit && is_prompt(step.now.cluster.since(granted_at), period)
        });
        let is_served =
            matches!(step.command, Command::Release(release) if release.outcome == CallOutcome::Ok);
        match reported_remaining(&step) {
            Some((_, remaining)) if is_alone_and_prompt && is_served && remaining > 0 => {
                consecutive_reports.push(remaining)
            }
            _ => consecutive_reports.clear(),
        }
    }
    exact_quotas
}
