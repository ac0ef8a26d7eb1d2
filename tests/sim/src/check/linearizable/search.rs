//! Searches depth-first for a sequential order of concurrent operations on slots that explains all their
//! replies.
//!
//! A *configuration* is the set of operations that are done. It determines which slots are held, so the
//! search visits each configuration only once. The algorithm is from Wing and Gong ("Testing and verifying
//! concurrent objects", 1993) and Lowe ("Testing for linearizability", 2017).

use std::collections::{BTreeSet, HashSet};

use crate::history::OpId;

/// The search gives up after this many configurations.
const CONFIGURATIONS_MAX: usize = 20_000;

/// How an operation changes or observes the slots. Each variant holds a permit number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Takes a free slot.
    Take(u64),
    /// Frees the permit's slot, which is held.
    Free(u64),
    /// The permit was granted before.
    WasGranted(u64),
    /// The permit holds its slot.
    IsHeld(u64),
    /// The permit was granted earlier, and no longer holds its slot.
    IsFree(u64),
}

/// An operation between its invocation and its reply. Without a reply it may be done at any time, or never.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interval {
    pub op: OpId,
    pub from: u64,
    pub to: Option<u64>,
    pub effect: Effect,
}

/// The result of the search.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SearchResult {
    /// A valid order exists.
    Linearizable,
    /// No order exists. `blocked_operations` lists the operations that could not extend the longest valid
    /// prefix.
    NotLinearizable { blocked_operations: Vec<OpId> },
    /// There are too many configurations.
    GaveUp,
}

pub(super) struct Search {
    slots: usize,
    // Sorted by invocation time.
    intervals: Vec<Interval>,
    /// For each interval, whether it is part of the order so far.
    done: Vec<bool>,
    /// The permits that hold a slot now.
    held: BTreeSet<u64>,
    /// The permits that were granted so far.
    granted: BTreeSet<u64>,
    visited: HashSet<Vec<u64>>,
    /// The most operations that were done when the search got stuck.
    longest_prefix: usize,
    /// The operations that could not come next at that point.
    blocked_operations: Vec<OpId>,
}

impl Search {
    pub(super) fn new(slots: u32, mut intervals: Vec<Interval>) -> Search {
        intervals.sort_by_key(|interval| interval.from);
        Search {
            slots: slots as usize,
            done: vec![false; intervals.len()],
            intervals,
            held: BTreeSet::new(),
            granted: BTreeSet::new(),
            visited: HashSet::new(),
            longest_prefix: 0,
            blocked_operations: vec![],
        }
    }

    pub(super) fn run(mut self) -> SearchResult {
        // For each step: the chosen operation, and the alternatives that remain to be tried.
        let mut path: Vec<(usize, Vec<usize>)> = Vec::new();
        let mut choices = self.explore();
        loop {
            if self.are_all_replies_explained() {
                return SearchResult::Linearizable;
            }

            // Try the next choice, unless it leads to a configuration that was already visited.
            if let Some(next) = choices.pop() {
                self.perform(next);
                let is_new = self.visited.insert(self.configuration());
                if self.visited.len() > CONFIGURATIONS_MAX {
                    return SearchResult::GaveUp;
                }
                if is_new {
                    path.push((next, choices));
                    choices = self.explore();
                } else {
                    self.undo(next);
                }
                continue;
            }

            // No choice is left, so backtrack.
            let Some((last, untried)) = path.pop() else {
                return SearchResult::NotLinearizable { blocked_operations: self.blocked_operations };
            };
            self.undo(last);
            choices = untried;
        }
    }

    fn are_all_replies_explained(&self) -> bool {
        self.intervals.iter().zip(&self.done).all(|(interval, done)| *done || interval.to.is_none())
    }

    /// Returns the operations that can come next, with the earliest reply last. Records a dead end if there
    /// are none.
    fn explore(&mut self) -> Vec<usize> {
        let candidates = self.invoked_by_next_reply();
        let mut choices: Vec<_> =
            candidates.iter().copied().filter(|index| self.is_possible(*index)).collect();
        choices.sort_by_key(|index| std::cmp::Reverse(self.intervals[*index].to.unwrap_or(u64::MAX)));
        if choices.is_empty() {
            self.record_dead_end(&candidates);
        }
        choices
    }

    /// The remaining operations that began no later than the earliest remaining reply. All others must come
    /// after that reply.
    fn invoked_by_next_reply(&self) -> Vec<usize> {
        let remaining = || (0..self.intervals.len()).filter(|index| !self.done[*index]);
        let earliest_reply =
            remaining().filter_map(|index| self.intervals[index].to).min().unwrap_or(u64::MAX);
        remaining().take_while(|index| self.intervals[*index].from <= earliest_reply).collect()
    }

    /// Remembers the blocked operations as evidence, unless an earlier dead end was deeper.
    fn record_dead_end(&mut self, blocked: &[usize]) {
        let prefix = self.done.iter().filter(|done| **done).count();
        if prefix >= self.longest_prefix {
            self.longest_prefix = prefix;
            self.blocked_operations = blocked.iter().map(|index| self.intervals[*index].op).collect();
        }
    }

    fn is_possible(&self, index: usize) -> bool {
        match self.intervals[index].effect {
            Effect::Take(permit) => self.held.len() < self.slots && !self.granted.contains(&permit),
            Effect::Free(permit) | Effect::IsHeld(permit) => self.held.contains(&permit),
            Effect::WasGranted(permit) => self.granted.contains(&permit),
            Effect::IsFree(permit) => self.granted.contains(&permit) && !self.held.contains(&permit),
        }
    }

    fn perform(&mut self, index: usize) {
        self.done[index] = true;
        match self.intervals[index].effect {
            Effect::Take(permit) => {
                self.held.insert(permit);
                self.granted.insert(permit);
            }
            Effect::Free(permit) => drop(self.held.remove(&permit)),
            Effect::WasGranted(_) | Effect::IsHeld(_) | Effect::IsFree(_) => {}
        }
    }

    fn undo(&mut self, index: usize) {
        self.done[index] = false;
        match self.intervals[index].effect {
            Effect::Take(permit) => {
                self.held.remove(&permit);
                self.granted.remove(&permit);
            }
            Effect::Free(permit) => drop(self.held.insert(permit)),
            Effect::WasGranted(_) | Effect::IsHeld(_) | Effect::IsFree(_) => {}
        }
    }

    /// Packs `done` into one bit per operation.
    fn configuration(&self) -> Vec<u64> {
        let word = |bits: &[bool]| bits.iter().fold(0, |word, bit| word << 1 | u64::from(*bit));
        self.done.chunks(64).map(word).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// An operation that is invoked at the start of `span`, and answered at its end.
    fn during(span: Range<u64>, effect: Effect) -> Interval {
        Interval { op: 0, from: span.start, to: Some(span.end), effect }
    }

    fn unanswered_from(from: u64, effect: Effect) -> Interval {
        Interval { op: 0, from, to: None, effect }
    }

    /// Numbers the operations from 0, and searches for a valid order.
    fn search_with_slots(slots: u32, intervals: &[Interval]) -> SearchResult {
        let numbered = (0..).zip(intervals).map(|(op, interval)| Interval { op, ..*interval });
        Search::new(slots, numbered.collect()).run()
    }

    #[test]
    fn the_linearizability_search_finds_a_valid_order_for_overlapping_operations() {
        let held_in_turn =
            [during(0..9, Effect::Take(2)), during(1..8, Effect::Free(1)), during(0..8, Effect::Take(1))];
        assert_eq!(search_with_slots(1, &held_in_turn), SearchResult::Linearizable);
    }

    #[test]
    fn the_search_finds_no_valid_order_for_two_holders_of_one_slot() {
        let two_holders = [during(0..1, Effect::Take(1)), during(2..3, Effect::Take(2))];
        assert_eq!(
            search_with_slots(1, &two_holders),
            SearchResult::NotLinearizable { blocked_operations: vec![1] }
        );
        assert_eq!(search_with_slots(2, &two_holders), SearchResult::Linearizable);
    }

    #[test]
    fn a_stale_read_is_linearizable_only_if_it_overlaps_the_release() {
        let stale =
            [during(0..1, Effect::Take(1)), during(2..3, Effect::Free(1)), during(4..5, Effect::IsHeld(1))];
        assert!(matches!(search_with_slots(1, &stale), SearchResult::NotLinearizable { .. }));

        let concurrent =
            [during(0..1, Effect::Take(1)), during(2..5, Effect::Free(1)), during(4..5, Effect::IsHeld(1))];
        assert_eq!(search_with_slots(1, &concurrent), SearchResult::Linearizable);
    }

    #[test]
    fn the_search_may_treat_an_unanswered_release_as_either_applied_or_lost() {
        for later in [Effect::Take(2), Effect::IsHeld(1)] {
            let lost =
                [during(0..1, Effect::Take(1)), unanswered_from(2, Effect::Free(1)), during(4..5, later)];
            assert_eq!(search_with_slots(1, &lost), SearchResult::Linearizable, "{later:?}");
        }

        // The release cannot be both applied and lost.
        let freed_then_held = [
            during(0..1, Effect::Take(1)),
            unanswered_from(2, Effect::Free(1)),
            during(4..5, Effect::IsFree(1)),
            during(6..7, Effect::IsHeld(1)),
        ];
        assert!(matches!(search_with_slots(1, &freed_then_held), SearchResult::NotLinearizable { .. }));
    }
}
