//! The history of the last hour, day and week: calls to vendors, failures, waiting requests, and who used the
//! quota.
//!
//! The history is replicated state, like the limiter: a function of the log, without clocks or I/O. It is the
//! same on every node and survives a change of leader. Snapshots contain it. The digest (the checksum that
//! replicas compare) omits it, because no decision depends on it.
//!
//! Its memory is bounded: the busiest resources and consumers have their own figures, and all others are
//! summed ([`busiest`]). The instances of a template are summed under the template's name, so that they
//! cannot crowd out other resources.
//!
//! Requests wait only on the leader, so the leader writes the lengths of its queues to the log
//! ([`QueueLength`]). Decision 25 in `docs/internals/decisions.md` gives the reasons.
//!
//! The [`audit`] log and the [`Tally`] are replicated in the same way. [`QuotaUsers`] and the
//! [`ReleaseCache`] also follow from the log, but snapshots omit them.

pub mod audit;
mod busiest;
mod quota_users;
mod release_cache;
mod series;
mod tally;
mod view;

use minicbor::{Decode, Encode};
use tollgate_limiter::{
    CallChange, CallOutcome, ClusterTime, GivenUp, Label, LogVersion, Nanos, ResourceName,
};

use self::{
    busiest::{Busiest, Stats, Use},
    series::Series,
};
pub use self::{
    quota_users::QuotaUsers,
    release_cache::ReleaseCache,
    series::Period,
    tally::Tally,
    view::{ConsumerView, HistoryView, ResourceView},
};

/// How often the log records the lengths of the queues, while requests wait.
pub const QUEUES_RECORDED_EVERY: Nanos = Nanos::from_secs(10);

/// A queue adds only its peak to the activity of a step, so each of the step's samples counts for a part.
const SAMPLES_PER_STEP: u64 = Period::Hour.step().0 / QUEUES_RECORDED_EVERY.0;

/// How many requests wait for a resource, at the leader.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct QueueLength {
    /// The resource.
    #[n(0)]
    pub resource: ResourceName,
    /// The number of waiting requests.
    #[n(1)]
    pub waiting: u64,
}

/// The history. Cloning is cheap: the copies share what neither has changed since.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct History {
    #[n(0)]
    resources: Busiest<ResourceName, ResourceHistory>,
    /// When the log last recorded the lengths of the queues.
    #[n(1)]
    queues_recorded_at: ClusterTime,
}

/// The history of one resource.
#[derive(Clone, Debug, Default, Encode, Decode)]
struct ResourceHistory {
    #[n(0)]
    calls: Series,
    #[n(1)]
    throttled: Series,
    #[n(2)]
    client_errors: Series,
    #[n(3)]
    server_errors: Series,
    #[n(4)]
    timeouts: Series,
    /// The highest number of requests that waited at the same time.
    #[n(5)]
    waiting: Series,
    /// The cost of calls, by consumer.
    #[n(6)]
    consumers: Busiest<Label, Series>,
    #[cbor(n(7), default, skip_if = "Series::is_unused")]
    unanswered: Series,
    #[cbor(n(8), default, skip_if = "Series::is_unused")]
    expired_leases: Series,
}

impl History {
    /// Whether nothing has been recorded.
    pub fn is_empty(&self) -> bool {
        self.resources.is_empty()
    }

    /// Whether the log is due to record the lengths of the queues.
    pub fn is_queue_sample_due(&self, now: ClusterTime) -> bool {
        now.since(self.queues_recorded_at) >= QUEUES_RECORDED_EVERY
    }

    /// Records the calls, failures and corrections of one log entry. `series_name` returns the name under
    /// which a resource is counted: its own, or its template's.
    pub fn record_calls<'a>(
        &mut self,
        now: ClusterTime,
        version: LogVersion,
        changes: &'a [CallChange],
        series_name: impl Fn(&'a ResourceName) -> &'a ResourceName,
    ) {
        for change in changes {
            let given_up = change.given_up.filter(|_| version >= LogVersion::HISTORY_COUNTS_GIVEN_UP_CALLS);
            let has_failed = change.failure.is_some() || given_up.is_some();
            if change.calls == 0 && change.cost == 0 && !has_failed {
                continue;
            }
            let name = series_name(&change.resource);
            // Count at the time of the grant, so that a refund, whose amounts are negative, cancels its own
            // call.
            let at = change.granted_at;
            // Only a call or a failure can earn the resource a place. For a correction of an earlier call, a
            // new entry would have nothing to correct and might evict another resource.
            if change.calls > 0 || has_failed {
                let amount = change.calls.max(1).unsigned_abs();
                self.resources.offer(name, Use { at, amount }, now, version);
            }
            let resource = self.resources.entry_at(name, at);
            resource.calls.add(at, change.calls);

            // A consumer may state most of its cost only at the release.
            let has_extra_cost = change.cost > 0 && version >= LogVersion::HISTORY_NAMES_NEWCOMERS;
            if change.calls > 0 || has_extra_cost {
                let amount = change.cost.max(0).unsigned_abs();
                resource.consumers.offer(&change.consumer, Use { at, amount }, now, version);
            }
            resource.consumers.entry_at(&change.consumer, at).add(at, change.cost);
            if let Some(series) = change.failure.and_then(|outcome| resource.failure_series(outcome)) {
                series.add(now, 1);
            }
            match given_up {
                Some(GivenUp::Unanswered) => resource.unanswered.add(now, 1),
                Some(GivenUp::LeaseExpired) => resource.expired_leases.add(now, 1),
                None => {}
            }
        }
    }

    /// Records how many requests wait at the leader.
    pub fn record_queues(&mut self, now: ClusterTime, version: LogVersion, queues: &[QueueLength]) {
        // Older log versions added all names before they recorded any queue.
        let offers_all_first = version < LogVersion::HISTORY_NAMES_NEWCOMERS;
        if offers_all_first {
            for queue in queues {
                self.resources.offer(&queue.resource, Use { at: now, amount: 0 }, now, version);
            }
        }

        let mut waiting_at_others = 0;
        for QueueLength { resource, waiting } in queues {
            if !offers_all_first {
                self.resources.offer(
                    resource,
                    Use { at: now, amount: waiting / SAMPLES_PER_STEP },
                    now,
                    version,
                );
            }
            match self.resources.get_mut(resource) {
                Some(history) => history.waiting.raise_to(now, *waiting),
                None => waiting_at_others += waiting,
            }
        }
        if waiting_at_others > 0 {
            self.resources.others_mut().waiting.raise_to(now, waiting_at_others);
        }
        if !queues.is_empty() {
            self.queues_recorded_at = now;
        }
    }
}

impl ResourceHistory {
    /// The series that counts this outcome, or `None` if the outcome is not a failure.
    fn failure_series(&mut self, outcome: CallOutcome) -> Option<&mut Series> {
        match outcome {
            CallOutcome::Throttled => Some(&mut self.throttled),
            CallOutcome::ClientError => Some(&mut self.client_errors),
            CallOutcome::ServerError => Some(&mut self.server_errors),
            CallOutcome::Timeout => Some(&mut self.timeouts),
            CallOutcome::Ok | CallOutcome::NotSent | CallOutcome::Unknown => None,
        }
    }
}

impl Stats for ResourceHistory {
    const STEADY_PLACES: usize = 128;
    const NEWCOMER_PLACES: usize = 16;

    fn activity_in_last(&self, period: Period, steps: u64, now: ClusterTime) -> u64 {
        let calls = self.calls.sum_of_last(period, steps, now);
        calls.saturating_add(self.waiting.sum_of_last(period, steps, now))
    }

    fn merge(&mut self, other: &ResourceHistory, now: ClusterTime, version: LogVersion) {
        let ResourceHistory {
            calls,
            throttled,
            client_errors,
            server_errors,
            timeouts,
            waiting,
            consumers,
            unanswered,
            expired_leases,
        } = other;
        self.calls.merge(calls, now, version);
        self.throttled.merge(throttled, now, version);
        self.client_errors.merge(client_errors, now, version);
        self.server_errors.merge(server_errors, now, version);
        self.timeouts.merge(timeouts, now, version);
        self.unanswered.merge(unanswered, now, version);
        self.expired_leases.merge(expired_leases, now, version);
        // Two peaks need not coincide, so their sum could overstate the queue.
        let sums_peaks = version < LogVersion::HISTORY_NAMES_NEWCOMERS;
        self.waiting.combine(waiting, if sums_peaks { u64::saturating_add } else { u64::max });
        self.consumers.merge(consumers, now, version);
    }
}
