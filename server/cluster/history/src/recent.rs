//! Counts the failed vendor calls of the last five minutes for every resource. The [`History`] is not enough for this, because it
//! has separate counts only for the busiest resources.
//!
//! Most failures are counted from the changes of a log entry, in `record`. A rejected credential can also arrive in two steps:
//! `record_report` remembers it for the permit, and `record_release` counts it unless a later response has replaced it.
//!
//! This is not replicated: each node counts what it applies. Only resources with a recent failure take memory.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::{
    CallChange, CallOutcome, ClusterTime, FailureCause, Nanos, PermitId, Release, ResourceName,
};

use super::{History, Period};

/// Failures are counted in the same steps (time buckets of 30 s) as the history's last hour.
const RESOLUTION: Period = Period::Hour;

/// The number of steps in the five minutes for which a failure counts as recent.
const STEPS: u64 = Nanos::from_secs(5 * 60).0 / RESOLUTION.step().0;

/// The maximum size of `RecentFailures::pending_rejections`. The oldest permit is evicted first.
const PENDING_REJECTIONS_MAX: usize = 1_000;

/// The number of failed calls by the name of their cause. Failures whose cause this node does not know are under `other`.
type FailuresByCause = BTreeMap<String, u64>;

/// A ring buffer with the failures of the last [`STEPS`] time steps.
#[derive(Debug, Default)]
struct Ring([StepCount; STEPS as usize]);

#[derive(Debug, Default)]
struct StepCount {
    step: u64,
    count: u64,
}

impl Ring {
    fn add_one(&mut self, step: u64) {
        let slot = &mut self.0[(step % STEPS) as usize];
        // Reuse a slot that still holds the count of an earlier round of the ring.
        if slot.step != step {
            *slot = StepCount { step, count: 0 };
        }
        slot.count += 1;
    }

    /// The number of failures in the five minutes that end with `current_step`.
    fn recent_total(&self, current_step: u64) -> u64 {
        self.0.iter().filter(|slot| slot.step + STEPS > current_step).map(|slot| slot.count).sum()
    }
}

/// The calls that failed because of the vendor, the network or the credential, by resource.
#[derive(Debug, Default)]
pub struct RecentFailures {
    by_resource: BTreeMap<ResourceName, BTreeMap<FailureCause, Ring>>,
    /// The resources whose vendor has served a call after their last failure.
    served_since_failure: BTreeSet<ResourceName>,
    /// The permits for which a report has blamed the credential. Such a call counts when its permit is released.
    pending_rejections: BTreeMap<PermitId, FailureCause>,
    /// The step in which causes without recent failures were last removed.
    last_cleanup_step: u64,
}

impl RecentFailures {
    /// Whether no failures are stored, including credential failures that are not counted yet.
    pub fn is_empty(&self) -> bool {
        self.by_resource.is_empty() && self.pending_rejections.is_empty()
    }

    /// Handles a feedback report, which describes a response without releasing the permit. A rejected credential is only
    /// remembered here and counted at the release, because a later report for the permit can replace it.
    pub fn record_report(
        &mut self,
        resource: &ResourceName,
        permit: Option<PermitId>,
        outcome: CallOutcome,
        cause: Option<FailureCause>,
    ) {
        self.record_if_recovered(resource, outcome);
        let Some(permit) = permit else { return };
        match cause {
            Some(cause @ FailureCause::Credential(_)) => self.pending_rejections.insert(permit, cause),
            _ => self.pending_rejections.remove(&permit),
        };
        if self.pending_rejections.len() > PENDING_REJECTIONS_MAX {
            self.pending_rejections.pop_first();
        }
    }

    /// Notes a release. If it carries no response of the vendor, the last report for its permit says how the call ended.
    pub fn record_release(&mut self, resource: &ResourceName, release: &Release, now: ClusterTime) {
        match self.pending_rejections.remove(&release.permit) {
            Some(cause) if release.answer.is_none() => self.add_failure(resource, cause, now),
            _ => self.record_if_recovered(resource, release.outcome),
        }
    }

    /// Adds the resource to `served_since_failure` if the call has succeeded after recent failures.
    fn record_if_recovered(&mut self, resource: &ResourceName, outcome: CallOutcome) {
        if outcome == CallOutcome::Ok && self.by_resource.contains_key(resource) {
            self.served_since_failure.insert(resource.clone());
        }
    }

    /// The resources whose vendor has served a call after their last recent failure.
    pub fn served_since_failure(&self) -> &BTreeSet<ResourceName> {
        &self.served_since_failure
    }

    /// Counts the failures among an entry's changes.
    pub fn record(&mut self, now: ClusterTime, changes: &[CallChange]) {
        let step = RESOLUTION.step_at(now);
        if self.last_cleanup_step != step {
            self.last_cleanup_step = step;
            self.forget_old_failures(step);
        }
        for change in changes {
            if let Some(cause) = change.cause {
                self.add_failure(&change.resource, cause, now);
            }
        }
    }

    /// Removes the causes and the resources that have no recent failures at `step`.
    fn forget_old_failures(&mut self, step: u64) {
        self.by_resource.retain(|_, by_cause| {
            by_cause.retain(|_, ring| ring.recent_total(step) > 0);
            !by_cause.is_empty()
        });
        self.served_since_failure.retain(|name| self.by_resource.contains_key(name));
    }

    fn add_failure(&mut self, resource: &ResourceName, cause: FailureCause, now: ClusterTime) {
        self.served_since_failure.remove(resource);
        let step = RESOLUTION.step_at(now);
        let ring = self.by_resource.entry(resource.clone()).or_default().entry(cause).or_default();
        ring.add_one(step);
    }

    /// The failures of a resource in the last five minutes, by cause.
    ///
    /// A node that has started from a snapshot has missed earlier failures. They are taken from `history`, with the cause
    /// `other`.
    pub fn for_resource(&self, name: &ResourceName, history: &History, now: ClusterTime) -> FailuresByCause {
        let step = RESOLUTION.step_at(now);
        let counted = self.by_resource.get(name).into_iter().flatten();
        let mut failures = FailuresByCause::new();
        for (cause, ring) in counted {
            *failures.entry(cause.to_string()).or_default() += ring.recent_total(step);
        }

        let in_history = recent_total_in_history(history, name, now);
        let missed_by_this_node = in_history.saturating_sub(failures.values().sum());
        failures.insert("other".to_owned(), missed_by_this_node);
        failures.retain(|_, count| *count > 0);
        failures
    }

    /// How many of a resource's recent failures were caused by the credential.
    pub fn rejected(&self, name: &ResourceName, now: ClusterTime) -> u64 {
        let counted = self.by_resource.get(name).into_iter().flatten();
        let rejected = counted.filter(|(cause, _)| matches!(cause, FailureCause::Credential(_)));
        rejected.map(|(_, ring)| ring.recent_total(RESOLUTION.step_at(now))).sum()
    }

    /// The failures of all resources that have any.
    pub fn for_all_resources(
        &self,
        history: &History,
        now: ClusterTime,
    ) -> BTreeMap<ResourceName, FailuresByCause> {
        let names = self.by_resource.keys().chain(history.resources.iter().map(|(name, _)| name));
        let failures = names.map(|name| (name.clone(), self.for_resource(name, history, now)));
        failures.filter(|(_, failures)| !failures.is_empty()).collect()
    }
}

/// The recent server errors and timeouts of a resource according to `history`. Zero for a template and its instances, because the
/// history stores only their sum.
fn recent_total_in_history(history: &History, name: &ResourceName, now: ClusterTime) -> u64 {
    if name.is_template() {
        return 0;
    }
    let Some(resource) = history.resources.get(name) else { return 0 };
    let server_errors = resource.server_errors.sum_of_last(RESOLUTION, STEPS, now);
    let timeouts = resource.timeouts.sum_of_last(RESOLUTION, STEPS, now);
    server_errors.saturating_add(timeouts)
}
