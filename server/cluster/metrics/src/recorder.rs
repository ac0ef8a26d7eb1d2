//! Updates the metrics from the events that a replica reports.

use tollgate_limiter::{Label, Limiter, ResourceName, UncountedLimit};
use tollgate_replica::{
    call::{ReplicaError, Reply},
    observer::{Observation, Observer, Progress},
    replica::CallSubject,
};
use tollgate_runtime::clock;
use tracing::warn;

use crate::{Metrics, counts::Counts, seconds};

/// The [`Observer`] that updates [`Metrics`].
pub struct Recorder {
    metrics: Metrics,
    /// Counts decisions and vendor calls into `metrics`, and limits how often a warning is repeated.
    counts: Counts,
    // The limiter's totals at the previous tick.
    previous_leases_expired: u64,
    previous_circuits_opened: u64,
}

impl Recorder {
    /// A recorder for these metrics.
    pub fn new(metrics: Metrics) -> Recorder {
        Recorder {
            counts: Counts::new(metrics.clone()),
            metrics,
            previous_leases_expired: 0,
            previous_circuits_opened: 0,
        }
    }
}

impl Observer for Recorder {
    fn on_reply(&mut self, result: &Result<Reply, ReplicaError>, about: &CallSubject, limiter: &Limiter) {
        match result {
            Ok(Reply::Command { result: answer, waited }) => {
                self.counts.count_decision(answer, *waited, about, limiter)
            }
            Err(ReplicaError::QueueFull { .. }) => {
                // Count the rejection under the request's main resource (0), and not under a fallback
                // resource.
                let Some(resource) = about.resource(0) else { return };
                self.counts.count_queue_full(limiter.view().series_name(resource));
            }
            _ => {}
        }
    }

    fn observe(&mut self, observation: Observation, limiter: &Limiter) {
        let Recorder { metrics, counts, .. } = self;
        match observation {
            Observation::VendorCallsEnded(calls) => {
                for call in &calls {
                    counts.count_call(call, limiter);
                }
            }
            Observation::CallsGivenUp(calls) => {
                for (resource, how) in &calls {
                    counts.count_given_up(limiter.view().series_name(resource), *how);
                }
            }
            Observation::PermitsGivenBack(permits) => _ = metrics.grants_undelivered.inc_by(permits),
            Observation::PermitsReturnedLate(permits) => _ = metrics.late_permits.inc_by(permits),
            Observation::WorkersSilent { permits } => _ = metrics.silent_permits.inc_by(permits),
            Observation::WorkReported(work) => counts.count_work(&work, limiter),
            Observation::GaveUp { after } => counts.observe_wait("cancelled", after),
            Observation::Committed { commands, after } => {
                metrics.commands_per_entry.observe(commands as f64);
                metrics.commit_seconds.observe(seconds(after));
            }
            Observation::LogSynced { took, log_bytes } => {
                metrics.fsync_seconds.observe(seconds(took));
                metrics.log_bytes.set(gauge_value(log_bytes));
            }
            Observation::ResourceGone(resource) => counts.forget(&resource),
            Observation::Uncounted(uncounted) => {
                let series_name = limiter.view().series_name(&uncounted.resource);
                if counts.claim_uncounted_calls_warning(series_name, clock::monotonic()) {
                    let UncountedLimit { resource, limit, dimension } = *uncounted;
                    warn!(%resource, %limit, %dimension, "calls name no amount of a limit's dimension, so the limit counts nothing for them; see `tollgate resource why`");
                }
            }
            Observation::UnknownOperation(unknown) => {
                let should_warn = counts.count_unknown_operation(
                    limiter.view().series_name(&unknown.resource),
                    clock::monotonic(),
                );
                if should_warn {
                    log_unknown_operation(
                        &unknown.resource,
                        &unknown.operation,
                        unknown.meant.as_ref(),
                        unknown.is_corrected,
                    );
                }
            }
        }
    }

    fn on_tick(&mut self, progress: &Progress<'_>) {
        let Progress { status, totals, .. } = progress;
        let metrics = &self.metrics;
        metrics.term.set(gauge_value(status.term));
        metrics.is_leader.set(i64::from(status.leader == Some(status.id)));
        metrics.leader_id.set(gauge_value(status.leader.unwrap_or(0)));
        metrics.commit_index.set(gauge_value(status.commit_index));
        metrics.applied_index.set(gauge_value(status.applied_index));
        metrics.snapshot_index.set(gauge_value(progress.snapshot_index));
        metrics.resources.set(gauge_value(totals.resources));
        metrics.permits_live.set(gauge_value(totals.permits_live));
        metrics.permits_leased.set(gauge_value(totals.permits_leased));
        metrics.results.set(gauge_value(totals.results));
        metrics.result_bytes.set(gauge_value(totals.result_bytes));
        metrics.counter_bytes.set(gauge_value(totals.counter_bytes));
        metrics.disk_is_low.set(i64::from(status.disk_is_low));
        // Every node applies these events, but only the leader counts them, so that the sum over all nodes is
        // right.
        if progress.is_serving {
            metrics.leases_expired.inc_by(totals.leases_expired.saturating_sub(self.previous_leases_expired));
            metrics
                .circuits_opened
                .inc_by(totals.circuits_opened.saturating_sub(self.previous_circuits_opened));
        }
        self.previous_leases_expired = totals.leases_expired;
        self.previous_circuits_opened = totals.circuits_opened;
    }
}

/// Logs that a call named an operation that its resource does not know. `meant` is a known operation with a
/// similar name.
fn log_unknown_operation(
    resource: &ResourceName,
    operation: &Label,
    meant: Option<&Label>,
    is_corrected: bool,
) {
    let advice = match meant {
        Some(meant) if is_corrected => {
            return warn!(%resource, %operation, "a call names an operation in another letter case, so it counts as `{meant}`; if it is another operation, add it to the known_operations of the resource");
        }
        Some(meant) => format!("did you mean `{meant}`?"),
        None => "if it is right, add it to the known_operations of the resource".to_owned(),
    };
    warn!(%resource, %operation, "a call names an operation that the resource does not know, so no limit on operations counts it; {advice}");
}

fn gauge_value(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
