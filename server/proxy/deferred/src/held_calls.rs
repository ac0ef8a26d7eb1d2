//! Notices that the hold of an endpoint has ended early, as after `tollgate resource resume`.
//!
//! A queue skips the calls to a held endpoint, and gives each a delay. The next attempt of such a call is a
//! *recheck*. Once a recheck reaches the vendor and finishes, the queue cancels the other calls' delays.

use std::{collections::HashSet, time::Duration};

use tollgate_store::{CallId, CallQueue, ReadyCall};

use crate::{pauses::is_limit, progress::Progress};

const DELAY_MIN: Duration = Duration::from_secs(2);

/// Each waiting call adds this much to the mean delay, so a queue makes about four rechecks a second.
const DELAY_PER_CALL: Duration = Duration::from_millis(250);

/// The delay of a skipped call, among this number of waiting calls. It is random, so that some calls are
/// always due soon.
pub fn recheck_delay(waiting: i64) -> Duration {
    DELAY_MIN + DELAY_PER_CALL.mul_f64(waiting.max(0) as f64 * rand::random_range(0.0..2.0))
}

/// Tracks the rechecks of one claimed queue.
pub struct HeldCalls {
    /// In an overflow queue, one call's permit says nothing about the calls of other subjects.
    is_overflow_queue: bool,
    may_have_skipped_calls: bool,
    /// The rechecks that have started and not ended.
    rechecks: HashSet<CallId>,
}

impl HeldCalls {
    pub fn of(queue: &CallQueue) -> HeldCalls {
        HeldCalls {
            is_overflow_queue: queue.is_overflow_queue,
            may_have_skipped_calls: is_limit(&queue.problem),
            rechecks: HashSet::new(),
        }
    }

    pub fn record_start(&mut self, call: &ReadyCall) {
        // The delay of a call that was sent before may be its own backoff.
        if call.was_delayed && call.attempts == 0 && !self.is_overflow_queue {
            self.rechecks.insert(call.id);
        }
    }

    /// Records how a request has ended. Returns whether that shows the end of a hold.
    pub fn record_end(&mut self, id: CallId, progress: &Progress) -> bool {
        let is_recheck = self.rechecks.remove(&id);
        match progress {
            Progress::Skipped(_) => {
                self.may_have_skipped_calls = true;
                false
            }
            Progress::Advanced if is_recheck => std::mem::take(&mut self.may_have_skipped_calls),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_calls_of_a_large_backlog_are_due_soon_and_most_are_not() {
        let delays = (0..5_000).map(|_| recheck_delay(5_000));
        let due_soon = delays.filter(|delay| *delay < Duration::from_secs(30)).count();
        assert!((1..500).contains(&due_soon), "{due_soon}");
    }
}
