//! Decides how many requests of a queue wait for a permit at a time.
//!
//! Only about as many wait as were granted in the last two seconds. That is enough to use the whole rate.
//! More requests would wait longer, and the cluster's queue lets a request that has waited long go before
//! more urgent ones. If the cluster is far away, more requests must be on their way. The quickest grant shows
//! that *delay*.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use tokio::time::Instant;
use tollgate_store::CallId;

/// The bounds on the number of waiting requests. The upper one applies again for each `DELAY_STEP` of delay.
const WAITING_MIN: usize = 2;
pub const WAITING_MAX: usize = 64;
const DELAY_STEP: Duration = Duration::from_millis(250);

/// Within those bounds, the number follows the permits that were granted in this time plus `DELAYS_IN_WINDOW`
/// delays. The window must span several delays for the number to grow quickly.
const GRANT_WINDOW: Duration = Duration::from_secs(2);
const DELAYS_IN_WINDOW: u32 = 3;

/// A grant that takes longer has waited for a limit.
const DELAY_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct WaitingRequests {
    /// When each request began to wait, under the id of its first call.
    began_at: HashMap<CallId, Instant>,
    /// When the latest permits were granted.
    grant_times: VecDeque<Instant>,
    delay: Option<Duration>,
}

impl WaitingRequests {
    pub fn count(&self) -> usize {
        self.began_at.len()
    }

    pub fn insert(&mut self, id: CallId, now: Instant) {
        self.began_at.insert(id, now);
    }

    pub fn remove(&mut self, id: CallId) {
        self.began_at.remove(&id);
    }

    /// Removes a request that has got its permit.
    pub fn record_grant(&mut self, id: CallId, now: Instant) {
        if let Some(began_at) = self.began_at.remove(&id) {
            self.delay = Some(self.delay.unwrap_or(DELAY_MAX).min(now - began_at));
        }
        self.grant_times.truncate(self.count_max());
        self.grant_times.push_front(now);
    }

    /// How many more requests may begin to wait.
    pub fn room(&self, now: Instant) -> usize {
        let window = GRANT_WINDOW + DELAYS_IN_WINDOW * self.delay.unwrap_or_default();
        let recent_grants = self.grant_times.partition_point(|at| now - *at < window);
        (recent_grants + 1).clamp(WAITING_MIN, self.count_max()).saturating_sub(self.count())
    }

    fn count_max(&self) -> usize {
        WAITING_MAX * (1 + self.delay.unwrap_or_default().div_duration_f64(DELAY_STEP) as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of requests that may wait after eight rounds, in each of which all requests get their
    /// permits after `delay`.
    fn room_after_rounds(delay: Duration) -> usize {
        let mut waiting = WaitingRequests::default();
        let mut now = Instant::now();
        for _ in 0..8 {
            let ids: Vec<CallId> =
                (0..waiting.room(now)).map(|number| format!("call_{number:028x}").parse().unwrap()).collect();
            ids.iter().for_each(|id| waiting.insert(*id, now));
            now += delay;
            ids.iter().for_each(|id| waiting.record_grant(*id, now));
        }
        waiting.room(now)
    }

    #[test]
    fn more_requests_wait_if_the_cluster_is_far_away() {
        assert_eq!(room_after_rounds(Duration::from_millis(5)), WAITING_MAX);
        assert!(room_after_rounds(Duration::from_millis(2_400)) > 4 * WAITING_MAX);
    }
}
