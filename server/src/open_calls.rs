//! The calls of one stream that have no reply yet, by the ids that the stream gives them, in bounded numbers.
//!
//! A client's stream and both ends of the stream between a follower and the leader each have one such table. Requests that may
//! wait in the queue are counted apart from other calls, so that they cannot keep out the releases that they wait for.

use foldhash::HashMap;

/// Holds a `T` for each open call: what cancels it, or where its reply goes.
pub struct OpenCalls<T> {
    /// If an id is used twice at a time, this has the later call. Both count.
    by_id: HashMap<u64, (T, bool)>,
    immediate: Count,
    waiting: Count,
}

struct Count {
    open: usize,
    max: usize,
}

impl<T> OpenCalls<T> {
    /// An empty table with room for so many calls that are decided at once, and so many that may wait.
    pub fn new(immediate_max: usize, waiting_max: usize) -> OpenCalls<T> {
        let count = |max| Count { open: 0, max };
        OpenCalls { by_id: HashMap::default(), immediate: count(immediate_max), waiting: count(waiting_max) }
    }

    /// Counts a call that is about to be inserted. Returns `false` if there is no room for it.
    pub fn admit(&mut self, may_wait: bool) -> bool {
        let count = self.count(may_wait);
        let has_room = count.open < count.max;
        count.open += usize::from(has_room);
        has_room
    }

    /// Adds a call that was admitted.
    pub fn insert(&mut self, id: u64, may_wait: bool, value: T) {
        self.by_id.insert(id, (value, may_wait));
    }

    /// Ends the call with this id, if one is open.
    pub fn remove(&mut self, id: u64) -> Option<T> {
        let (value, may_wait) = self.by_id.remove(&id)?;
        self.count(may_wait).open -= 1;
        Some(value)
    }

    /// Ends a call that has its reply, even if a later call has taken its id.
    pub fn finish(&mut self, id: u64, may_wait: bool) {
        self.by_id.remove(&id);
        self.count(may_wait).open -= 1;
    }

    /// Ends all calls.
    pub fn drain(&mut self) -> impl Iterator<Item = (u64, T)> + use<T> {
        (self.immediate.open, self.waiting.open) = (0, 0);
        std::mem::take(&mut self.by_id).into_iter().map(|(id, (value, _))| (id, value))
    }

    /// How many more calls that do not wait have room.
    pub fn room(&self) -> usize {
        self.immediate.max - self.immediate.open
    }

    /// Whether no call is open.
    pub fn is_empty(&self) -> bool {
        self.immediate.open + self.waiting.open == 0
    }

    fn count(&mut self, may_wait: bool) -> &mut Count {
        if may_wait { &mut self.waiting } else { &mut self.immediate }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_requests_keep_no_other_call_out() {
        let mut open = OpenCalls::<()>::new(1, 2);
        assert_eq!(
            [true, true, true, false, false].map(|waits| open.admit(waits)),
            [true, true, false, true, false]
        );
    }

    #[test]
    fn an_id_that_is_used_twice_counts_twice() {
        let mut open = OpenCalls::new(2, 0);
        for value in ["first", "second"] {
            assert!(open.admit(false));
            open.insert(7, false, value);
        }
        assert_eq!((open.room(), open.remove(7), open.remove(7)), (0, Some("second"), None));
        open.finish(7, false);
        assert!(open.is_empty());
    }
}
