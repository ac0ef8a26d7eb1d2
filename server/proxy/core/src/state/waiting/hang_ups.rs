//! Infers each caller's timeout from how long its calls wait before they hang up (disconnect).
//!
//! Several calls that hang up after the same duration suggest a timeout. If they hang up at the same moment,
//! their process may have been stopped instead. So only hang-ups at different moments *confirm* a timeout,
//! and the confirmation expires. A call that stays connected for longer than the timeout disproves it.

use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hash, Hasher},
    num::NonZeroUsize,
    time::Duration,
};

use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::watch;
use tollgate_runtime::clock::BootInstant;

/// A hang-up sooner than this is treated as a cancellation, not as a timeout.
const TIMEOUT_MIN: Duration = Duration::from_millis(250);

/// A caller's timeout is inferred once this many of its calls have disconnected after a similar wait. They
/// must also be at least half of its recent disconnects.
const SIMILAR_MIN: usize = 3;

/// How many of a caller's disconnects are remembered.
const RECENT_MAX: usize = 16;

/// Two disconnects at least this far apart confirm a caller's inferred timeout, because a single event such
/// as a stopped process cannot explain both.
const CONFIRMING_GAP: Duration = Duration::from_millis(500);

/// How long after a caller's last disconnect its inferred timeout counts as confirmed, and how long it is
/// remembered at all.
const CONFIRMED_FOR: Duration = Duration::from_secs(60);
const REMEMBERED_FOR: Duration = Duration::from_secs(600);

const CALLERS_MAX: NonZeroUsize = NonZeroUsize::new(1_000).expect("it is not 0");

/// Identifies a caller by a hash of its consumer and user agent.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Caller(u64);

/// The recent disconnects and the inferred timeout of each caller.
pub struct HangUps(Mutex<LruCache<Caller, CallerHistory>>);

#[derive(Default)]
struct CallerHistory {
    /// The recent calls on which the caller disconnected before it had a response, oldest first.
    recent: VecDeque<HangUp>,
    estimate: Option<TimeoutEstimate>,
    /// Wakes the caller's waiting calls when the timeout that the proxy has inferred for the caller becomes
    /// shorter.
    shortened: watch::Sender<()>,
}

#[derive(Clone, Copy)]
struct HangUp {
    at: BootInstant,
    /// How long the call had waited.
    after: Duration,
}

#[derive(Clone, Copy)]
struct TimeoutEstimate {
    timeout: Duration,
    last_hang_up: BootInstant,
    is_confirmed: bool,
}

impl Caller {
    pub fn new(consumer: &str, user_agent: &str) -> Caller {
        let mut hasher = DefaultHasher::new();
        (consumer, user_agent).hash(&mut hasher);
        Caller(hasher.finish())
    }
}

impl Default for HangUps {
    fn default() -> HangUps {
        HangUps(Mutex::new(LruCache::sparse(CALLERS_MAX)))
    }
}

impl HangUps {
    /// Records that a caller disconnected before it had a response. `after` is the time since its call
    /// arrived.
    pub fn hung_up(&self, caller: Caller, after: Duration) {
        if after < TIMEOUT_MIN {
            return;
        }
        let mut histories = self.0.lock();
        let now = BootInstant::now();
        let history = histories.get_or_insert_mut(caller, CallerHistory::default);
        history.remember(now, after);
        history.infer_timeout(now, after);
    }

    /// Records that a caller is still connected `after` this long. Forgets hang-ups and an inferred timeout
    /// that are clearly shorter.
    pub fn record_still_connected(&self, caller: Caller, after: Duration) {
        if after < TIMEOUT_MIN {
            return;
        }
        let mut histories = self.0.lock();
        let Some(history) = histories.peek_mut(&caller) else { return };
        history.recent.retain(|hang_up| after < longest_similar(hang_up.after));
        history.estimate.take_if(|estimate| after >= longest_similar(estimate.timeout));
    }

    /// The caller's timeout as inferred from its disconnects, even if later disconnects have not confirmed
    /// it.
    pub fn timeout(&self, caller: Caller) -> Option<Duration> {
        self.estimate(caller).map(|estimate| estimate.timeout)
    }

    /// The shortest wait after which the caller has recently hung up. That may be its timeout.
    pub fn shortest(&self, caller: Caller) -> Option<Duration> {
        let histories = self.0.lock();
        let recent =
            histories.peek(&caller)?.recent.iter().filter(|hang_up| hang_up.at.elapsed() < REMEMBERED_FOR);
        recent.map(|hang_up| hang_up.after).min()
    }

    pub fn confirmed_timeout(&self, caller: Caller) -> Option<Duration> {
        let is_confirmed = |estimate: &TimeoutEstimate| {
            estimate.is_confirmed && estimate.last_hang_up.elapsed() < CONFIRMED_FOR
        };
        self.estimate(caller).filter(is_confirmed).map(|estimate| estimate.timeout)
    }

    /// Returns a receiver that is notified when a timeout is first inferred for the caller, or becomes
    /// shorter.
    pub fn changes(&self, caller: Caller) -> watch::Receiver<()> {
        self.0.lock().get_or_insert_mut(caller, CallerHistory::default).shortened.subscribe()
    }

    fn estimate(&self, caller: Caller) -> Option<TimeoutEstimate> {
        self.0.lock().get(&caller)?.current()
    }
}

impl CallerHistory {
    /// Adds a hang-up, and forgets the oldest ones.
    fn remember(&mut self, now: BootInstant, after: Duration) {
        self.recent.retain(|hang_up| now - hang_up.at < REMEMBERED_FOR);
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(HangUp { at: now, after });
    }

    /// Updates the estimate if enough recent calls have hung up after a wait that is similar to `after`.
    fn infer_timeout(&mut self, now: BootInstant, after: Duration) {
        let is_similar = |other: &&HangUp| are_similar(other.after, after);
        let similar = || self.recent.iter().filter(is_similar);
        let half_of_recent = self.recent.len().div_ceil(2);
        if similar().count() < SIMILAR_MIN.max(half_of_recent) {
            return;
        }

        // Enough calls have hung up after a similar wait, so take the shortest of those waits as the timeout.
        let timeout = similar().map(|hang_up| hang_up.after).fold(after, Duration::min);
        let previous = self.current();
        let are_spread_out = similar().any(|hang_up| now - hang_up.at >= CONFIRMING_GAP);
        // A burst of hang-ups pushes the older ones out of `recent`. That must not undo the confirmation that
        // they gave.
        let stays_confirmed = previous
            .is_some_and(|previous| previous.is_confirmed && now - previous.last_hang_up < CONFIRMING_GAP);
        let is_confirmed = are_spread_out || stays_confirmed;
        self.estimate = Some(TimeoutEstimate { timeout, last_hang_up: now, is_confirmed });
        if previous.is_none_or(|previous| timeout < previous.timeout) {
            self.shortened.send_replace(());
        }
    }

    fn current(&self) -> Option<TimeoutEstimate> {
        self.estimate.filter(|estimate| estimate.last_hang_up.elapsed() < REMEMBERED_FOR)
    }
}

/// Whether two waits are close enough to have been ended by the same timeout.
fn are_similar(one: Duration, other: Duration) -> bool {
    one.max(other) <= longest_similar(one.min(other))
}

/// Adds a margin to a caller's estimated `timeout`. A disconnect within the result still counts as caused by
/// that timeout. The margin is needed because requests take varying times to reach the proxy.
pub fn longest_similar(timeout: Duration) -> Duration {
    timeout + timeout / 20 + Duration::from_millis(200)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// Simulates one hang-up for each wait time in `millis`, at intervals of `apart`.
    async fn after_hang_ups(millis: &[u64], apart: Duration) -> (HangUps, Caller) {
        let hang_ups = HangUps::default();
        let caller = Caller::new("import", "curl");
        for millis in millis {
            advance(apart).await;
            hang_ups.hung_up(caller, Duration::from_millis(*millis));
        }
        (hang_ups, caller)
    }

    #[tokio::test(start_paused = true)]
    async fn a_callers_timeout_is_inferred_only_from_three_disconnects_after_similar_waits() {
        // The first two cases have too few waits. In the third they differ too much, and in the fourth they
        // are too short.
        for millis in [&[5_000][..], &[5_000, 5_000], &[1_000, 3_000, 5_000, 9_000], &[100, 100, 100]] {
            let (hang_ups, caller) = after_hang_ups(millis, CONFIRMING_GAP).await;
            assert_eq!(hang_ups.timeout(caller), None, "{millis:?}");
        }
        let (hang_ups, caller) = after_hang_ups(&[5_020, 900, 5_000, 5_100], CONFIRMING_GAP).await;
        assert_eq!(hang_ups.confirmed_timeout(caller), Some(TIMEOUT));
        // It does not apply to another user agent or consumer.
        assert_eq!(hang_ups.timeout(Caller::new("import", "zapier")), None);
        assert_eq!(hang_ups.timeout(Caller::new("sync", "curl")), None);
    }

    #[tokio::test(start_paused = true)]
    async fn simultaneous_disconnects_do_not_confirm_an_inferred_client_timeout() {
        let (hang_ups, caller) = after_hang_ups(&[5_000; 50], Duration::from_millis(1)).await;
        assert_eq!(hang_ups.timeout(caller), Some(TIMEOUT));
        assert_eq!(hang_ups.confirmed_timeout(caller), None);
        advance(CONFIRMING_GAP).await;
        for _ in 0..50 {
            hang_ups.hung_up(caller, TIMEOUT);
        }
        assert_eq!(hang_ups.confirmed_timeout(caller), Some(TIMEOUT));
    }

    #[tokio::test(start_paused = true)]
    async fn an_inferred_client_timeout_is_discarded_when_it_is_stale_or_the_client_waits_longer() {
        let (hang_ups, caller) = after_hang_ups(&[5_000; 3], CONFIRMING_GAP).await;
        advance(CONFIRMED_FOR).await;
        assert_eq!(hang_ups.timeout(caller), Some(TIMEOUT));
        assert_eq!(hang_ups.confirmed_timeout(caller), None);
        advance(REMEMBERED_FOR).await;
        assert_eq!(hang_ups.timeout(caller), None);

        let (hang_ups, caller) = after_hang_ups(&[5_000; 3], CONFIRMING_GAP).await;
        hang_ups.record_still_connected(caller, TIMEOUT);
        assert_eq!(hang_ups.timeout(caller), Some(TIMEOUT));
        // A longer wait also erases the earlier hang-ups, so one more does not bring the timeout back.
        hang_ups.record_still_connected(caller, 2 * TIMEOUT);
        hang_ups.hung_up(caller, TIMEOUT);
        assert_eq!(hang_ups.timeout(caller), None);
    }
}
