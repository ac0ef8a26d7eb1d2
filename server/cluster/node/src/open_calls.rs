//! Tracks a stream's calls in flight by id, and limits their number.
//!
//! A client's stream has such a table, and so does each end of the stream between a follower and the leader.
//! Requests that may wait in the queue have a separate limit, so that they cannot crowd out the releases that
//! would free their slots.

use foldhash::HashMap;

/// Stores a `T` for each call in flight, such as its cancellation handle or its reply channel.
pub struct OpenCalls<T> {
    /// If two calls share an id, the map holds the later call, but both count against the limit.
    by_id: HashMap<u64, Entry<T>>,
    /// Counts the calls that the leader decides at once, such as releases.
    immediate: CallLimit,
    /// Counts the permit requests that may wait in the queue.
    waiting: CallLimit,
}

struct Entry<T> {
    value: T,
    may_wait: bool,
}

struct CallLimit {
    open: usize,
    max: usize,
}

impl<T> OpenCalls<T> {
    /// Creates an empty table with separate limits for calls that are decided at once and for calls that may
    /// wait.
    pub fn new(immediate_max: usize, waiting_max: usize) -> OpenCalls<T> {
        OpenCalls {
            by_id: HashMap::default(),
            immediate: CallLimit { open: 0, max: immediate_max },
            waiting: CallLimit { open: 0, max: waiting_max },
        }
    }

    /// Counts a call against the limit on calls in flight, before it is inserted. Returns `false` if the
    /// limit has been reached.
    pub fn admit(&mut self, may_wait: bool) -> bool {
        let limit = self.limit(may_wait);
        if limit.open >= limit.max {
            return false;
        }
        limit.open += 1;
        true
    }

    /// Stores a call that `admit` has already counted.
    pub fn insert(&mut self, id: u64, may_wait: bool, value: T) {
        self.by_id.insert(id, Entry { value, may_wait });
    }

    /// Removes the call with this id and returns its value, if the call is in flight.
    pub fn remove(&mut self, id: u64) -> Option<T> {
        let Entry { value, may_wait } = self.by_id.remove(&id)?;
        self.limit(may_wait).open -= 1;
        Some(value)
    }

    /// Removes a call whose reply has arrived, and lowers the count of calls in flight. The count is lowered
    /// even if `id` is no longer in the map, which can happen when two calls use the same id.
    pub fn finish(&mut self, id: u64, may_wait: bool) {
        self.by_id.remove(&id);
        self.limit(may_wait).open -= 1;
    }

    /// Removes and returns all calls.
    pub fn drain(&mut self) -> impl Iterator<Item = (u64, T)> + use<T> {
        self.immediate.open = 0;
        self.waiting.open = 0;
        std::mem::take(&mut self.by_id).into_iter().map(|(id, entry)| (id, entry.value))
    }

    /// Returns how many more calls can be admitted. Calls that may wait in the queue have a separate limit,
    /// and are not counted.
    pub fn room(&self) -> usize {
        self.immediate.max - self.immediate.open
    }

    /// Whether no call is open.
    pub fn is_empty(&self) -> bool {
        self.immediate.open + self.waiting.open == 0
    }

    fn limit(&mut self, may_wait: bool) -> &mut CallLimit {
        if may_wait { &mut self.waiting } else { &mut self.immediate }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAY_WAIT: bool = true;
    const IMMEDIATE: bool = false;

    #[test]
    fn calls_that_may_queue_and_calls_that_may_not_have_separate_in_flight_limits() {
        let (immediate_max, waiting_max) = (1, 2);
        let mut open = OpenCalls::<()>::new(immediate_max, waiting_max);
        assert!(open.admit(MAY_WAIT));
        assert!(open.admit(MAY_WAIT));
        assert!(!open.admit(MAY_WAIT));

        assert!(open.admit(IMMEDIATE));
        assert!(!open.admit(IMMEDIATE));
    }

    #[test]
    fn a_call_that_reuses_an_id_replaces_the_stored_value_but_both_calls_count_as_in_flight() {
        let mut open = OpenCalls::new(2, 0);
        for value in ["first", "second"] {
            assert!(open.admit(IMMEDIATE));
            open.insert(7, IMMEDIATE, value);
        }
        assert_eq!(open.room(), 0);
        assert_eq!(open.remove(7), Some("second"));
        assert_eq!(open.remove(7), None);
        open.finish(7, IMMEDIATE);
        assert!(open.is_empty());
    }
}
