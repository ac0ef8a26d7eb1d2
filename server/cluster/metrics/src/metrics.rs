//! Declares the metrics of a replica. Only the leader counts decisions.

use prometheus_client::metrics::{
    counter::Counter,
    family::Family,
    gauge::Gauge,
    histogram::{Histogram, exponential_buckets},
};

use crate::{
    declare_metrics,
    labels::{
        ConsumerLabels, DenialLabels, FailureLabels, OutcomeLabels, ResourceLabels, ResourceOutcomeLabels,
        ShadowLabels, WaitLabels,
    },
    series::Series,
};

declare_metrics! {
    /// All metrics of a replica.
    pub struct Metrics {
        /// Permits granted, not counting permits returned again to a retry.
        grants: Series<ResourceLabels>,
        /// Permits granted, by consumer.
        consumer_grants: Series<ConsumerLabels>,
        /// Total time that granted requests spent waiting for their permits.
        waited_seconds: Series<ResourceLabels> = Series::of_durations(),
        /// Retries that received the permit already granted to an earlier attempt.
        replays: Counter,
        /// Requests that received the result of another request's call instead of a permit.
        results_shared: Series<ResourceLabels>,
        /// Permits that a shadow limit would have held back.
        shadow_excess: Series<ShadowLabels>,
        /// Requests denied, by reason and by the limit that caused the denial.
        denials: Series<DenialLabels>,
        /// Wait time of requests that were not decided immediately, by outcome.
        wait_seconds: Family<WaitLabels, Histogram> = Family::new_with_constructor(wait_histogram),
        /// Requests refused because the waiting queue was full.
        queue_full: Series<ResourceLabels>,
        /// Calls that named an operation that is unknown to the resource or looks misspelt.
        unknown_operations: Series<ResourceLabels>,
        /// Permits given back because the client disconnected before it received them.
        grants_undelivered: Counter,
        /// Permits of calls that count as unanswered because their worker stopped sending heartbeats.
        silent_permits: Counter,
        /// Permits that came back unused after more than half of their dispatch tolerance.
        late_permits: Counter,
        /// Permits released by clients, by outcome of the vendor call.
        releases: Family<OutcomeLabels, Counter>,
        /// Vendor calls that clients reported, by outcome.
        vendor_calls: Series<ResourceOutcomeLabels>,
        /// Vendor calls that failed because of the vendor, the network or the credential, by cause: an HTTP
        /// status, timeout or no_status.
        vendor_failures: Series<FailureLabels>,
        /// Calls that were given up, by outcome: unanswered, or lease_expired if no release came.
        given_up_calls: Series<ResourceOutcomeLabels>,
        /// Tasks that failed permanently, as reported to this node by clients.
        dead_letters: Series<ResourceLabels>,
        /// Records sent to vendors in batches, as reported to this node by clients, by outcome.
        batch_records: Series<ResourceOutcomeLabels>,
        /// Total time that released permits were held, from grant to release.
        held_seconds: Series<ResourceLabels> = Series::of_durations(),
        /// Time from the grant of a permit to its release.
        hold_seconds: Histogram = wait_histogram(),
        /// Permit leases that expired.
        leases_expired: Counter,
        /// Times that a circuit breaker opened, including after a failed probe.
        circuits_opened: Counter,
        /// Time from proposing a Raft log entry to applying it, on the leader.
        commit_seconds: Histogram = latency_histogram(),
        /// Duration of one write and fsync of the Raft log.
        fsync_seconds: Histogram = latency_histogram(),
        /// Number of commands in each Raft log entry.
        commands_per_entry: Histogram = Histogram::new(exponential_buckets(1.0, 2.0, 13)),
        /// Current Raft term.
        term: Gauge,
        /// 1 if this node is the leader, otherwise 0.
        is_leader: Gauge,
        /// Node id of the leader, or 0 if no leader is known.
        leader_id: Gauge,
        /// Index of the last Raft log entry that is known to be committed.
        commit_index: Gauge,
        /// Index of the last Raft log entry that this node applied.
        applied_index: Gauge,
        /// Size of the Raft log on disk.
        log_bytes: Gauge,
        /// Index of the last Raft log entry that the latest snapshot covers.
        snapshot_index: Gauge,
        /// Number of resources, including templates and their instances.
        resources: Gauge,
        /// Permits that hold slots or can still be settled.
        permits_live: Gauge,
        /// Live permits that have a lease.
        permits_leased: Gauge,
        /// Call results stored for requests with a coalesce key.
        results: Gauge,
        /// Approximate memory used by the call results stored for requests with a coalesce key.
        result_bytes: Gauge,
        /// Maximum memory that the counters of all limits can grow to.
        counter_bytes: Gauge,
        /// 1 while the free disk space of this node is below storage.disk_reserve.
        disk_is_low: Gauge,
    }
}

/// A histogram from 0.1 ms to 13 s.
pub fn latency_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.000_1, 2.0, 18))
}

/// A histogram from 1 ms to 70 minutes.
fn wait_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 2.0, 23))
}
