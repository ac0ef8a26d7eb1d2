//! Decides how often to try the *unsendable* calls of a queue, which cannot get a permit until a route or a
//! limit is repaired.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;
use tollgate_store::CallId;

/// The delay is short, because a new write of the call's chain waits for the call's next attempt.
const DELAY_MIN: Duration = Duration::from_secs(2);

/// Each further call adds to the delay, so that these attempts leave time for the queue's other calls.
const DELAY_PER_CALL: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(30);

/// After this many unsendable calls in a row, the queue stops looking for other calls.
pub const UNSENDABLE_MAX: usize = 1_000;

#[derive(Default)]
pub struct UnsendableCalls {
    tried_at: HashMap<CallId, Instant>,
}

impl UnsendableCalls {
    /// Records an attempt, and returns the delay before the next one.
    pub fn record(&mut self, id: CallId, now: Instant) -> Duration {
        self.tried_at.retain(|_, tried_at| now < *tried_at + 2 * DELAY_MAX);
        if self.tried_at.len() < UNSENDABLE_MAX {
            self.tried_at.insert(id, now);
        }
        DELAY_MAX.min(DELAY_MIN + DELAY_PER_CALL * self.tried_at.len() as u32)
    }

    pub fn last_tried_at(&self) -> Option<Instant> {
        self.tried_at.values().copied().max()
    }
}
