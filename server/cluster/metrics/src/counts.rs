//! Counts the leader's decisions and the calls to vendors, by resource. A resource's series last as long as
//! the resource. The instances of a template share the template's series.
//!
//! A series is one Prometheus counter with fixed label values.
//! `View::series_name` maps an instance to its template.

use std::collections::BTreeSet;

use foldhash::{HashMap, HashMapExt};
use tollgate_limiter::{
    CallOutcome, CommandOutcome, CommandResult, Denial, FailureCause, GivenUp, Label, LimitName, Limiter,
    Nanos, PermitId, ResourceName,
};
use tollgate_monitor::EndedVendorCall;
use tollgate_replica::{call::WorkReport, replica::CallSubject};

use crate::{
    Metrics,
    labels::{
        ConsumerLabels, DenialLabels, FailureLabels, OutcomeLabels, ResourceLabels, ResourceOutcomeLabels,
        ShadowLabels, WaitLabels, outcome_label, reason_label,
    },
    seconds,
    series::{CachedCount, SERIES_MAX},
};

/// The maximum number of permits whose calls were counted before their release. The oldest are forgotten
/// first.
const REPORTED_MAX: usize = 10_000;

/// The number of a request's main resource among its alternatives. The other alternatives are its fallbacks.
const MAIN_RESOURCE: u32 = 0;

/// Values of the `outcome` label of the `batch_records` metric.
const DONE: &str = "done";
const FAILED: &str = "failed";

/// Values of the `outcome` label of the `given_up_calls` metric.
const UNANSWERED: &str = "unanswered";
const LEASE_EXPIRED: &str = "lease_expired";

/// Caches the series of each resource: a lookup takes a lock and allocates a string.
pub(super) struct Counts {
    metrics: Metrics,
    by_resource: HashMap<ResourceName, ResourceCounts>,
    /// Permits whose vendor call was counted when it was reported, so that a later release does not count the
    /// call again.
    reported: BTreeSet<PermitId>,
}

/// The cached series of one resource. Each series is created on first use.
#[derive(Default)]
struct ResourceCounts {
    grants: CachedCount,
    waited: CachedCount,
    held: CachedCount,
    results_shared: CachedCount,
    queue_full: CachedCount,
    /// Searched linearly, because a resource has few combinations of limit and reason.
    denials: Vec<DenialCount>,
    vendor_calls: Vec<(CallOutcome, CachedCount)>,
    failures: HashMap<FailureCause, CachedCount>,
    by_consumer: HashMap<Label, CachedCount>,
    unknown_operations: CachedCount,
    unknown_operation_warning: WarningThrottle,
    uncounted_calls_warning: WarningThrottle,
}

struct DenialCount {
    limit: Option<LimitName>,
    reason: &'static str,
    count: CachedCount,
}

impl Counts {
    pub fn new(metrics: Metrics) -> Counts {
        Counts { metrics, by_resource: HashMap::new(), reported: BTreeSet::new() }
    }

    /// Counts the result of a command, and records how long the command waited.
    pub fn count_decision(
        &mut self,
        answer: &CommandResult,
        waited: Nanos,
        about: &CallSubject,
        limiter: &Limiter,
    ) {
        if !waited.is_zero() {
            self.observe_wait(wait_label(answer), waited);
        }
        let CallSubject::Acquire(acquire) = about else { return };
        // Count under the resource that decided.
        let series_name =
            |alternative| about.resource(alternative).map(|name| limiter.view().series_name(name));
        match answer {
            Ok(CommandOutcome::Granted(grant)) if grant.replayed => {
                // A retry has received its earlier permit again, which is not a new grant.
                self.metrics.replays.inc();
            }
            Ok(CommandOutcome::Granted(grant)) => {
                let Some(resource) = series_name(grant.alternative) else { return };
                self.count_grant(resource, waited, &acquire.consumer);
                for usage in grant.usage.iter().filter(|usage| usage.would_deny) {
                    self.metrics.shadow_excess.add(
                        ShadowLabels { resource: resource.to_string(), limit: usage.limit.to_string() },
                        1,
                    );
                }
            }
            Ok(CommandOutcome::Denied(denial)) => {
                let Some(resource) = series_name(denial.alternative) else { return };
                self.count_denial(resource, denial);
            }
            Ok(CommandOutcome::Shared(_)) => {
                let Some(resource) = series_name(MAIN_RESOURCE) else { return };
                let (metrics, counts) = self.counts_of(resource);
                metrics.results_shared.add_cached(
                    &mut counts.results_shared,
                    || ResourceLabels::new(resource),
                    1,
                );
            }
            _ => {}
        }
    }

    fn count_grant(&mut self, resource: &ResourceName, waited: Nanos, consumer: &Label) {
        let (metrics, counts) = self.counts_of(resource);
        metrics.grants.add_cached(&mut counts.grants, || ResourceLabels::new(resource), 1);
        metrics.waited_seconds.add_cached(
            &mut counts.waited,
            || ResourceLabels::new(resource),
            waited.as_nanos(),
        );
        // Add 0 to create the series now. Prometheus needs an earlier sample to see the first release as an
        // increase.
        metrics.held_seconds.add_cached(&mut counts.held, || ResourceLabels::new(resource), 0);
        counts.count_consumer_grant(metrics, resource, consumer);
    }

    fn count_denial(&mut self, resource: &ResourceName, denial: &Denial) {
        let limit = &denial.limit;
        let reason = reason_label(&denial.reason);
        let (metrics, counts) = self.counts_of(resource);
        let labels = || DenialLabels::new(resource, limit, reason);
        metrics.denials.add_cached(counts.denials_mut(limit, reason), labels, 1);
    }

    /// Counts a request that was refused because the waiting queue was full.
    pub fn count_queue_full(&mut self, resource: &ResourceName) {
        let (metrics, counts) = self.counts_of(resource);
        metrics.queue_full.add_cached(&mut counts.queue_full, || ResourceLabels::new(resource), 1);
    }

    /// Counts a call to a vendor once, whether it was reported, released, or both.
    pub fn count_call(&mut self, call: &EndedVendorCall, limiter: &Limiter) {
        let EndedVendorCall { resource, permit, outcome, cause, held_for } = call;
        let resource = limiter.view().series_name(resource);

        // Only a release has `held_for`. A report of the same call may have come before it.
        let is_release = held_for.is_some();
        let is_already_counted = match *permit {
            None => false,
            Some(permit) if is_release => self.reported.remove(&permit),
            // Skip the report of a cancelled call. The client still waits for the response, and its release
            // will have the outcome.
            Some(_) if *outcome == CallOutcome::Unknown => return,
            Some(permit) => self.remember_report(permit),
        };

        let (metrics, counts) = self.counts_of(resource);
        if let Some(held_for) = held_for {
            metrics.releases.get_or_create(&OutcomeLabels { outcome: outcome_label(*outcome) }).inc();
            metrics.hold_seconds.observe(seconds(*held_for));
            metrics.held_seconds.add_cached(
                &mut counts.held,
                || ResourceLabels::new(resource),
                held_for.as_nanos(),
            );
        }
        if is_already_counted {
            return;
        }
        if *outcome != CallOutcome::NotSent {
            let labels = || ResourceOutcomeLabels::new(resource, outcome_label(*outcome));
            metrics.vendor_calls.add_cached(counts.vendor_calls_mut(*outcome), labels, 1);
        }
        if let Some(cause) = *cause {
            metrics.vendor_failures.add_cached(
                counts.failures.entry(cause).or_default(),
                || FailureLabels::new(resource, cause),
                1,
            );
        }
    }

    /// Remembers that the permit's call is counted. Returns whether it had been reported before.
    fn remember_report(&mut self, permit: PermitId) -> bool {
        let is_first_report = self.reported.insert(permit);
        if self.reported.len() > REPORTED_MAX {
            self.reported.pop_first();
        }
        !is_first_report
    }

    /// Counts a call that got no response, or whose lease ended without a release.
    pub fn count_given_up(&mut self, resource: &ResourceName, how: GivenUp) {
        let outcome = match how {
            GivenUp::Unanswered => UNANSWERED,
            GivenUp::LeaseExpired => LEASE_EXPIRED,
        };
        let (metrics, _) = self.counts_of(resource);
        metrics.given_up_calls.add(ResourceOutcomeLabels::new(resource, outcome), 1);
    }

    /// Counts the dead letters (tasks that failed permanently) and batch records that a client reports.
    pub fn count_work(&mut self, work: &WorkReport, limiter: &Limiter) {
        let resource = limiter.view().series_name(&work.resource);
        // Register the resource, so that `forget` removes these series together with the resource's other
        // series.
        let (metrics, _) = self.counts_of(resource);
        metrics.dead_letters.add(ResourceLabels::new(resource), work.dead_letters);
        for (outcome, records) in [(DONE, work.batch_records_done), (FAILED, work.batch_records_failed)] {
            metrics.batch_records.add(ResourceOutcomeLabels::new(resource, outcome), records);
        }
    }

    /// Counts a call with an unknown operation. Returns whether a warning should be logged.
    pub fn count_unknown_operation(&mut self, resource: &ResourceName, now: Nanos) -> bool {
        let (metrics, counts) = self.counts_of(resource);
        metrics.unknown_operations.add_cached(
            &mut counts.unknown_operations,
            || ResourceLabels::new(resource),
            1,
        );
        counts.unknown_operation_warning.claim(now)
    }

    /// Returns whether to warn that calls state no amount for a limit's dimension, such as LLM tokens, and so
    /// escape that limit. If it returns true, it also records the warning, which suppresses further warnings
    /// for `WARNING_INTERVAL`.
    pub fn claim_uncounted_calls_warning(&mut self, resource: &ResourceName, now: Nanos) -> bool {
        let (_, counts) = self.counts_of(resource);
        counts.uncounted_calls_warning.claim(now)
    }

    /// Returns the metrics and the cached series of a resource, creating its cache entry if needed.
    fn counts_of(&mut self, resource: &ResourceName) -> (&Metrics, &mut ResourceCounts) {
        if !self.by_resource.contains_key(resource) {
            self.by_resource.insert(resource.clone(), ResourceCounts::default());
        }
        let counts = self.by_resource.get_mut(resource).expect("it was inserted if it was missing");
        (&self.metrics, counts)
    }

    /// Removes the series of a removed resource, so that resources that come and go do not accumulate.
    pub fn forget(&mut self, resource: &ResourceName) {
        let Some(counts) = self.by_resource.remove(resource) else { return };
        let metrics = &self.metrics;
        let resource_labels = ResourceLabels::new(resource);

        for series in [
            &metrics.grants,
            &metrics.waited_seconds,
            &metrics.held_seconds,
            &metrics.results_shared,
            &metrics.queue_full,
            &metrics.unknown_operations,
            &metrics.dead_letters,
        ] {
            series.remove(&resource_labels);
        }
        for DenialCount { limit, reason, .. } in counts.denials {
            metrics.denials.remove(&DenialLabels::new(resource, &limit, reason));
        }
        for (outcome, _) in counts.vendor_calls {
            metrics.vendor_calls.remove(&ResourceOutcomeLabels::new(resource, outcome_label(outcome)));
        }
        for cause in counts.failures.keys() {
            metrics.vendor_failures.remove(&FailureLabels::new(resource, *cause));
        }
        for outcome in [DONE, FAILED] {
            metrics.batch_records.remove(&ResourceOutcomeLabels::new(resource, outcome));
        }
        for outcome in [UNANSWERED, LEASE_EXPIRED] {
            metrics.given_up_calls.remove(&ResourceOutcomeLabels::new(resource, outcome));
        }
        for consumer in counts.by_consumer.keys() {
            metrics.consumer_grants.remove(&ConsumerLabels::new(resource, consumer));
        }
    }

    /// Records the duration of a wait that has ended.
    pub fn observe_wait(&self, outcome: &'static str, waited: Nanos) {
        self.metrics.wait_seconds.get_or_create(&WaitLabels { outcome }).observe(seconds(waited));
    }
}

impl ResourceCounts {
    fn count_consumer_grant(&mut self, metrics: &Metrics, resource: &ResourceName, consumer: &Label) {
        // A series that has been evicted must be looked up again.
        if let Some(cached) = self.by_consumer.get(consumer)
            && cached.try_add(1)
        {
            return;
        }
        let count = metrics.consumer_grants.add(ConsumerLabels::new(resource, consumer), 1);
        // Cache the series, unless there was no room for it and the consumer was counted in the shared
        // overflow series. If the cache is full, first drop the entries whose series were evicted.
        if count.exists() {
            if self.by_consumer.len() >= SERIES_MAX {
                self.by_consumer.retain(|_, count| count.exists());
            }
            self.by_consumer.insert(consumer.clone(), count);
        }
    }

    /// The cached series of the denials with this limit and reason, added if it is missing.
    fn denials_mut(&mut self, limit: &Option<LimitName>, reason: &'static str) -> &mut CachedCount {
        let position = self.denials.iter().position(|known| known.limit == *limit && known.reason == reason);
        let index = position.unwrap_or_else(|| {
            self.denials.push(DenialCount { limit: limit.clone(), reason, count: CachedCount::default() });
            self.denials.len() - 1
        });
        &mut self.denials[index].count
    }

    /// The cached series of the vendor calls with this outcome, added if it is missing.
    fn vendor_calls_mut(&mut self, outcome: CallOutcome) -> &mut CachedCount {
        let position = self.vendor_calls.iter().position(|(known, _)| *known == outcome);
        let index = position.unwrap_or_else(|| {
            self.vendor_calls.push((outcome, CachedCount::default()));
            self.vendor_calls.len() - 1
        });
        &mut self.vendor_calls[index].1
    }
}

/// The minimum interval between warnings of one kind about one resource. A misspelt operation, for example,
/// may be called a thousand times a second.
const WARNING_INTERVAL: Nanos = Nanos::from_secs(60);

/// Allows one warning in each `WARNING_INTERVAL`.
#[derive(Default)]
struct WarningThrottle {
    logged_at: Option<Nanos>,
}

impl WarningThrottle {
    /// Returns whether the caller may warn now. If so, starts the next interval.
    fn claim(&mut self, now: Nanos) -> bool {
        let is_due = self.logged_at.is_none_or(|last| now.saturating_sub(last) >= WARNING_INTERVAL);
        if is_due {
            self.logged_at = Some(now);
        }
        is_due
    }
}

fn wait_label(answer: &CommandResult) -> &'static str {
    match answer {
        Ok(CommandOutcome::Denied(_)) => "denied",
        Ok(CommandOutcome::Shared(_)) => "shared",
        Ok(_) => "granted",
        Err(_) => "rejected",
    }
}

#[cfg(test)]
mod tests;
