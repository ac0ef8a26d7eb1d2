//! The counters of one limit, by scope value or by a compound key that
//! includes the scope value.

use minicbor::{Decode, Encode};

use crate::{collections::CowMap, model::Label};

/// The number of counters checked for idleness on each insertion. It is more than one so that cleanup
/// outpaces growth.
const SWEPT_PER_INSERTION: usize = 2;

/// The number of counters checked for idleness when the table is full. It is bounded so that one request
/// cannot stall all others by scanning a million counters. The next request continues the scan.
const SWEPT_WHEN_FULL: usize = 256;

/// One counter per active scope value. A resource-wide limit has a single
/// counter, under the empty value.
///
/// A counter is idle if it is indistinguishable from a new one. Idle counters are dropped when others are
/// added, and a missing counter is treated as new.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Scoped<C: Clone, K: Ord + Clone + Default = Label> {
    #[n(0)]
    counters: CowMap<K, C>,
    /// The map key of the last counter that was checked for idleness. The next check continues after it.
    #[n(1)]
    last_swept: K,
}

impl<C: Clone, K: Ord + Clone + Default> Default for Scoped<C, K> {
    fn default() -> Self {
        Scoped::from_counter(None)
    }
}

impl<C: Clone, K: Ord + Clone + Default> Scoped<C, K> {
    /// Creates a table that holds only `counter`, as for a resource-wide limit, or an empty table for `None`.
    pub(super) fn from_counter(counter: Option<C>) -> Self {
        let counters = counter.map(|counter| (K::default(), counter)).into_iter().collect();
        Scoped { counters, last_swept: K::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.counters.len()
    }

    pub(crate) fn get(&self, scope_value: &K) -> Option<&C> {
        self.counters.get(scope_value)
    }

    pub(crate) fn get_mut(&mut self, scope_value: &K) -> Option<&mut C> {
        self.counters.get_mut(scope_value)
    }

    pub(crate) fn get_or_insert(&mut self, scope_value: &K, fresh: impl FnOnce() -> C) -> &mut C {
        if !self.counters.contains_key(scope_value) {
            self.counters.insert(scope_value.clone(), fresh());
        }
        self.counters.get_mut(scope_value).expect("it was there, or was inserted just now")
    }

    pub(crate) fn insert(&mut self, scope_value: K, counter: C) {
        self.counters.insert(scope_value, counter);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &C)> {
        self.counters.iter()
    }

    /// Returns a copy with `change` applied to each counter.
    pub(super) fn map_each(&self, change: impl FnMut(&K, &C) -> C) -> Self {
        Scoped { counters: self.counters.map_values(change), last_swept: self.last_swept.clone() }
    }

    /// Whether this key, consumer or subject has a counter, or there is room for one after dropping some idle
    /// counters.
    pub(crate) fn make_room_for(&mut self, scope_value: &K, max: u32, is_idle: impl Fn(&C) -> bool) -> bool {
        if self.counters.contains_key(scope_value) {
            return true;
        }
        let max = max as usize;
        self.sweep(SWEPT_PER_INSERTION, &is_idle);
        if self.counters.len() >= max {
            self.sweep(SWEPT_WHEN_FULL, &is_idle);
        }
        self.counters.len() < max
    }

    /// Checks the next `max` counters in round-robin order, and drops those that are idle. Returns the number
    /// checked.
    pub(crate) fn sweep(&mut self, max: usize, is_idle: impl Fn(&C) -> bool) -> usize {
        let after_last = self.counters.iter_after(Some(&self.last_swept));
        let from_start = self.counters.iter().take_while(|(scope_value, _)| **scope_value <= self.last_swept);
        let batch: Vec<_> = after_last
            .chain(from_start)
            .take(max)
            .map(|(scope_value, counter)| (scope_value.clone(), is_idle(counter)))
            .collect();
        let checked = batch.len();
        for (scope_value, can_drop) in batch {
            if can_drop {
                self.counters.remove(&scope_value);
            }
            self.last_swept = scope_value;
        }
        checked
    }
}
