//! Checks S14 at the vendor: each call that runs there has a slot. So no call starts while as many others run
//! as the limit has slots, and no grant shows more free slots than the running calls leave.
//!
//! A running call is left out only where the guarantee ends: its worker is gone and it is longer than every
//! served call, or a worker has cancelled it and gone on working. The calls are shorter than their leases.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::{CallOutcome, ClusterTime, Command, LogVersion, Nanos, PermitId};

use super::{
    Verdict,
    drift::shortest_real_time,
    log_steps::{Step, first_definition, steps},
    occupancy::only_concurrency_limit,
};
use crate::history::{History, RunningCall};

/// What the log has shown of the calls so far.
#[derive(Default)]
struct Calls {
    all: BTreeMap<PermitId, RunningCall>,
    granted_at: BTreeMap<PermitId, ClusterTime>,
    /// The granted calls that must count for as long as they run.
    counted: BTreeSet<PermitId>,
    were_silent: BTreeSet<PermitId>,
    cancelled: BTreeSet<PermitId>,
    longest_served: Nanos,
}

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let Some((name, _)) = history.account.as_ref() else { return };
    if history.running_calls.is_empty() {
        return;
    }
    let Some((_, limit)) = first_definition(history, name).and_then(only_concurrency_limit) else { return };
    let all = history.running_calls.iter().map(|call| (call.permit, *call)).collect();
    let mut calls = Calls { all, ..Calls::default() };
    for step in steps(history).filter(|step| step.result.is_ok()) {
        let grant = step.new_grant_for(name);
        let Some((grant, &call)) = grant.zip(grant.and_then(|grant| calls.all.get(&grant.permit))) else {
            calls.follow(&step, history.drift_ppm, verdict);
            continue;
        };
        let earlier = calls.counted.iter().map(|permit| calls.all[permit]);
        let running: Vec<_> =
            earlier.filter(|other| other.began_at + other.duration > call.began_at).collect();
        let free = grant.usage.first().map_or(0, |usage| usage.available.max(0) as usize);
        if running.len() + free >= limit.slots as usize {
            let message = format!(
                "{call:?} leaves {free} slots free while {} other calls run at the vendor",
                running.len()
            );
            verdict.add_violation("S14", message, running.iter().map(|call| format!("{call:?}")).collect());
        }
        calls.granted_at.insert(call.permit, step.now.cluster);
        calls.counted.insert(call.permit);
    }
}

impl Calls {
    /// Takes in a successful command that may concern a granted call.
    fn follow(&mut self, step: &Step, drift_ppm: u64, verdict: &mut Verdict) {
        let permit = match step.command {
            Command::MarkSilent(permit) | Command::MarkAlive(permit) => *permit,
            Command::Release(release) => release.permit,
            _ => return,
        };
        let Some(&granted_at) = self.granted_at.get(&permit) else { return };
        let has_guarantee = step.log_version >= LogVersion::SLOTS_OUTLAST_THEIR_WORKER;
        match step.command {
            Command::MarkSilent(_) => {
                self.were_silent.insert(permit);
                self.lose_worker(permit, verdict);
            }
            Command::Release(release) if release.unanswered => {
                self.cancelled.insert(permit);
                self.lose_worker(permit, verdict);
            }
            Command::MarkAlive(_) if self.cancelled.contains(&permit) => {
                self.counted.remove(&permit);
            }
            Command::MarkAlive(_) if has_guarantee => {
                self.counted.insert(permit);
            }
            Command::Release(release)
                if has_guarantee
                    && release.outcome == CallOutcome::Ok
                    && !self.were_silent.contains(&permit) =>
            {
                // Cluster time stands still during an outage, so it may show less than the call took.
                let measured = shortest_real_time(step.now.cluster.since(granted_at), drift_ppm);
                self.longest_served = self.longest_served.max(measured.min(self.all[&permit].duration));
            }
            _ => {}
        }
    }

    fn lose_worker(&mut self, permit: PermitId, verdict: &mut Verdict) {
        if self.all[&permit].duration <= self.longest_served {
            verdict.count("S14 calls that outlast their worker", 1);
        } else {
            self.counted.remove(&permit);
        }
    }
}
