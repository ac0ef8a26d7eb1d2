//! Tracks an upstream's waiting calls: their arrival times for the metrics, and how many similar calls are in
//! the cluster's queue.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use tollgate_runtime::clock::BootInstant;

use crate::state::labels::Labels;

/// How long the health check remembers that a call was rejected for lack of a permit. After this time the
/// rejection is ignored, because an operator may have fixed its cause.
const DENIAL_COUNTS_FOR: Duration = Duration::from_secs(300);

#[derive(Default)]
pub struct Waiters(Mutex<State>);

#[derive(Default)]
struct State {
    last_sequence_number: u64,
    /// The arrival time and a unique sequence number of each waiting call.
    arrivals: BTreeSet<(Instant, u64)>,
    /// The number of this proxy's calls in the cluster's queue, by key.
    queued_by_key: HashMap<QueueKey, u64>,
    /// A granted permit clears this.
    last_denial: Option<DeniedCall>,
}

/// A call that was rejected because it could not get a permit in time.
#[derive(Clone, Copy)]
struct DeniedCall {
    at: BootInstant,
    /// How long it would have had to wait.
    permit_in: Duration,
}

/// Calls with equal keys wait for the same limits.
#[derive(Clone, PartialEq, Eq, Hash)]
struct QueueKey {
    resource: Arc<str>,
    labels: Labels,
    /// The call's endpoint, if the vendor has rate-limited that endpoint.
    limited_endpoint: Option<String>,
}

/// A guard that counts a call as waiting in the metrics until it is dropped.
pub struct WaitingGuard<'a> {
    arrival: (Instant, u64),
    waiters: &'a Waiters,
}

/// A guard that counts a call as being in the cluster's queue until it is dropped.
pub struct QueueGuard<'a> {
    /// How many calls from this proxy with the same permit parameters were already in the cluster's queue.
    pub ahead: u64,
    key: QueueKey,
    waiters: &'a Waiters,
}

/// A snapshot of an upstream's waiting calls.
pub struct Backlog {
    pub waiting: u64,
    pub longest_wait: Duration,
    /// The time until the last rejected call could get a permit. Zero if a permit has been granted since.
    pub blocked_for: Duration,
}

impl Waiters {
    /// Counts a call as waiting since `arrived`, until the returned guard is dropped.
    pub fn begin_wait(&self, arrived: Instant) -> WaitingGuard<'_> {
        let mut state = self.0.lock();
        state.last_sequence_number += 1;
        let arrival = (arrived, state.last_sequence_number);
        state.arrivals.insert(arrival);
        WaitingGuard { arrival, waiters: self }
    }

    /// Counts a call as being in the cluster's queue, until the returned guard is dropped. `limited_endpoint`
    /// is the call's endpoint if the vendor has rate-limited that endpoint.
    pub fn enter_queue(
        &self,
        resource: &Arc<str>,
        labels: &Labels,
        limited_endpoint: Option<&str>,
    ) -> QueueGuard<'_> {
        let limited_endpoint = limited_endpoint.map(str::to_owned);
        let key = QueueKey { resource: resource.clone(), labels: labels.clone(), limited_endpoint };
        let mut state = self.0.lock();
        let count = state.queued_by_key.entry(key.clone()).or_default();
        *count += 1;
        QueueGuard { ahead: *count - 1, key, waiters: self }
    }

    /// Records for the health check that a call was rejected, and would have had to wait for `permit_in` to
    /// get a permit.
    pub fn record_denial(&self, permit_in: Duration) {
        self.0.lock().last_denial = Some(DeniedCall { at: BootInstant::now(), permit_in });
    }

    /// Ends the effect of the last denial on the health check.
    pub fn forget_denial(&self) {
        self.0.lock().last_denial = None;
    }

    pub fn backlog(&self) -> Backlog {
        let state = self.0.lock();
        Backlog {
            waiting: state.arrivals.len() as u64,
            longest_wait: state.arrivals.first().map(|(arrived, _)| arrived.elapsed()).unwrap_or_default(),
            blocked_for: state
                .last_denial
                .filter(|denial| denial.at.elapsed() < DENIAL_COUNTS_FOR)
                .map(|denial| denial.permit_in.saturating_sub(denial.at.elapsed()))
                .unwrap_or_default(),
        }
    }
}

impl Drop for WaitingGuard<'_> {
    fn drop(&mut self) {
        self.waiters.0.lock().arrivals.remove(&self.arrival);
    }
}

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.waiters.0.lock();
        match state.queued_by_key.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(state.queued_by_key.remove(&self.key)),
        }
    }
}
