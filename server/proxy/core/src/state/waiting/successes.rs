//! Helps to decide whether a call that the vendor has refused is worth retrying.
//!
//! If the vendor accepts other calls to the same endpoint but keeps refusing this call, the call itself is
//! probably wrong, and waiting does not help. Calls are only compared within one *subject*, which is the
//! vendor's user on whose behalf they are made.

use std::num::NonZeroUsize;

use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;

const ENDPOINTS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("it is not 0");

/// The send time of the latest successful call, for each watched pair of endpoint and subject. `None` until a
/// call succeeds.
pub struct Successes(Mutex<LruCache<CallGroup, Option<Instant>>>);

/// Calls that probably share all their limits.
#[derive(PartialEq, Eq, Hash)]
struct CallGroup {
    endpoint: String,
    subject: String,
}

impl Default for Successes {
    fn default() -> Successes {
        Successes(Mutex::new(LruCache::sparse(ENDPOINTS_MAX)))
    }
}

impl CallGroup {
    fn new(endpoint: &str, subject: &str) -> CallGroup {
        CallGroup { endpoint: endpoint.to_owned(), subject: subject.to_owned() }
    }
}

impl Successes {
    /// Records the success of a call that was sent at `sent_at`. Does nothing unless `watch_and_check_since`
    /// has started to watch the endpoint.
    pub fn record(&self, endpoint: &str, subject: &str, sent_at: Instant) {
        let mut watched = self.0.lock();
        // Usually nothing is watched. Checking that first saves allocating the key.
        if !watched.is_empty()
            && let Some(last) = watched.peek_mut(&CallGroup::new(endpoint, subject))
        {
            // Responses can arrive out of order, so keep the later time. `None` is less than any time.
            *last = Some(sent_at).max(*last);
        }
    }

    /// Whether a call that was sent after `refused_at` has succeeded.
    ///
    /// As a side effect, this starts to watch the endpoint and subject. Earlier successes were not recorded,
    /// so the first answer is false.
    pub fn watch_and_check_since(&self, endpoint: &str, subject: &str, refused_at: Instant) -> bool {
        let last = *self.0.lock().get_or_insert(CallGroup::new(endpoint, subject), || None);
        last.is_some_and(|sent_at| sent_at > refused_at)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_time_of_the_last_successful_call_is_tracked_per_endpoint_and_subject() {
        let successes = Successes::default();
        let refused_at = Instant::now();
        let later = refused_at + Duration::from_secs(1);
        // The first question starts the watch.
        assert!(!successes.watch_and_check_since("GET /mail", "ann", refused_at));
        successes.record("GET /mail", "ann", refused_at);
        successes.record("GET /mail", "bob", later);
        successes.record("GET /files", "ann", later);
        assert!(!successes.watch_and_check_since("GET /mail", "ann", refused_at));
        successes.record("GET /mail", "ann", later);
        assert!(successes.watch_and_check_since("GET /mail", "ann", refused_at));
    }
}
