//! Prefetches permits for frequent calls whose limits have plenty of room.
//!
//! A permit costs a disk write on a quorum of nodes, which takes longer than everything else that the proxy
//! does. So frequent calls with the same labels (operation, consumer, subject, key, priority and cost) share
//! one permit, which is debited before any of them is sent. Prefetching stops when the calls slow down, a
//! limit has no room, or the vendor fails. Each call then gets its own permit again, and waits for it in the
//! cluster's queue.

use std::{num::NonZeroUsize, time::Duration};

use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;
use tollgate_client::Prefetch;

use crate::state::labels::Labels;

/// Permits are prefetched only while at least this many calls arrive in each [`ROUND`].
const CALLS_MIN: u32 = 50;
const ROUND: Duration = Duration::from_millis(500);

const GROUPS_MAX: NonZeroUsize = NonZeroUsize::new(64).expect("it is not 0");

/// How long calls to an endpoint keep away from prefetched permits after the cluster's pause of that endpoint
/// has ended.
///
/// During this time each call requests its own permit, so a denial shows the proxy if the endpoint is still
/// throttled.
const EXCLUDED_FOR: Duration = Duration::from_secs(5);

/// A longer pause of an endpoint is treated as if it had this length.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// The prefetched permits of one resource.
pub struct PrefetchPool(Mutex<State>);

struct State {
    by_labels: LruCache<Labels, CallGroup>,
    /// For each endpoint that the cluster may be pausing or throttling, the time until which its calls must
    /// not use prefetched permits.
    excluded: LruCache<String, Instant>,
}

/// The calls that have the same labels.
struct CallGroup {
    /// When the current counting interval of length [`ROUND`] began. `calls` counts the calls since then.
    round_began: Instant,
    calls: u32,
    /// `None` while the calls are only counted, to see whether they are frequent.
    prefetch: Option<Prefetch>,
    /// The id of the most recent prefetched permit whose feedback has been sent to the cluster. Further
    /// successful calls under that permit send no feedback. Empty before the first feedback.
    reported_permit_id: String,
}

impl Default for PrefetchPool {
    fn default() -> PrefetchPool {
        PrefetchPool(Mutex::new(State {
            by_labels: LruCache::sparse(GROUPS_MAX),
            excluded: LruCache::sparse(GROUPS_MAX),
        }))
    }
}

impl PrefetchPool {
    /// Counts a call to see whether its kind is frequent. Returns the prefetched permits that it may use, if
    /// there are any.
    pub fn count_call(&self, labels: &Labels, endpoint: &str) -> Option<Prefetch> {
        let mut state = self.0.lock();
        let now = Instant::now();
        if state.excluded.peek(endpoint).is_some_and(|until| now < *until) {
            return None;
        }
        let group = state.by_labels.get_mut(labels)?;
        if now - group.round_began > ROUND {
            let had_round_without_calls = now - group.round_began > 2 * ROUND;
            let has_slowed_down = group.calls < CALLS_MIN || had_round_without_calls;
            if has_slowed_down {
                group.prefetch = None;
            }
            group.round_began = now;
            group.calls = 0;
        }
        group.calls = group.calls.saturating_add(1);
        group.prefetch.clone()
    }

    /// Starts to prefetch permits for calls with these labels, if such calls are frequent. For new labels, it
    /// only creates the group in which `count_call` then counts the calls.
    pub fn start_if_frequent(&self, labels: &Labels, prefetch: impl FnOnce() -> Option<Prefetch>) {
        let mut state = self.0.lock();
        let now = Instant::now();
        let fresh =
            || CallGroup { round_began: now, calls: 1, prefetch: None, reported_permit_id: String::new() };
        let group = state.by_labels.get_or_insert_mut(labels.clone(), fresh);
        if group.calls >= CALLS_MIN && group.prefetch.is_none() {
            group.prefetch = prefetch();
        }
    }

    /// Marks the prefetched permit `permit_id` as reported, and returns whether it was unreported until now.
    /// Of the calls that share a permit, only the first success and all failures are reported to the cluster.
    pub fn claim_report(&self, labels: &Labels, permit_id: &str) -> bool {
        let mut state = self.0.lock();
        let Some(group) = state.by_labels.peek_mut(labels) else { return false };
        if group.reported_permit_id == permit_id {
            return false;
        }
        permit_id.clone_into(&mut group.reported_permit_id);
        true
    }

    /// Stops prefetching permits for calls with these labels. Unused permits are returned to the cluster.
    pub fn stop(&self, labels: &Labels) {
        self.0.lock().by_labels.pop(labels);
    }

    /// Stops calls to `endpoint` from using prefetched permits, because the cluster has paused or throttled
    /// that endpoint. Prefetched permits are valid for any endpoint, so these calls would otherwise bypass
    /// the pause. `wait` is the rest of the pause, if known.
    pub fn exclude_endpoint(&self, endpoint: &str, wait: Option<Duration>) {
        let until = Instant::now() + wait.unwrap_or_default().min(PAUSE_MAX) + EXCLUDED_FOR;
        let mut state = self.0.lock();
        let excluded = state.excluded.get_or_insert_mut_ref(endpoint, || until);
        *excluded = until.max(*excluded);
    }
}
