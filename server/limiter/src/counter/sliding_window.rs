//! Sliding window: an amount in any window of a length.
//!
//! **Guarantee:** in *any* interval of length `period`, wherever it begins, at most `amount` arrives, wherever in
//! `[grant, grant + tolerance]` calls arrive.
//!
//! Time is divided into sub-buckets of `period / resolution`, rounded up. The kth, `[k·w, (k+1)·w)`, counts what is granted
//! in it until `(k+1)·w + period + tolerance`. *Proof.* Take any interval `[x, x + period]`, and of the calls that arrive in
//! it the last one granted, at g. It arrived at g or later, so `x ≥ g − period`; every other one arrived at x or later, so
//! it was granted at `g − period − tolerance` or later, in a sub-bucket that ends after that. Hence at g all of them
//! were still counted, and the grant at g made sure that their sum is at most the amount.
//!
//! A call that is known to have arrived by e, such as its end, counts until `e + period`: as if it had been granted at `e − tolerance`. The proof
//! holds for it, too: it arrived at x or later, hence `e ≥ x ≥ g − period`, and at g it still counted. That covers a call that came
//! after its tolerance as well, if its end is known while it counts.
//!
//! Sums are kept up as calls come; a sub-bucket that counts no more is dropped by a later call. It is kept for a quarter of the
//! period, as far as the memory for it is there anyway: what a vendor says it had left is compared with what was left here
//! then. Memory is bounded by `1.5 · resolution + 2` sub-buckets of 16 bytes, because the tolerance is less than half of the
//! period.

use std::collections::VecDeque;

use minicbor::{Decode, Encode};

use super::{
    debit::Place,
    kind::{Counter, Tolerant},
};
use crate::model::{ClusterTime, Nanos, SlidingWindow, Stamp};

/// The state of a sliding window.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SlidingWindowCounter {
    /// Oldest first.
    #[n(0)]
    sub_buckets: VecDeque<SubBucket>,
    /// Over all of them.
    #[n(1)]
    sum: u128,
    /// Sub-buckets that count no more are kept for a while.
    #[cbor(n(2), default, skip_if = "std::ops::Not::not")]
    remembers: bool,
}

/// What was granted in `[index · width, (index + 1) · width)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct SubBucket {
    #[n(0)]
    index: u64,
    /// At most the amount, besides settlements: 18 million of the largest would have to meet here to saturate it.
    #[n(1)]
    used: u64,
}

type Params<'a> = Tolerant<'a, SlidingWindow>;

impl Params<'_> {
    fn width_ns(&self) -> u64 {
        self.window.period.as_nanos().div_ceil(u64::from(self.window.resolution))
    }

    fn index_of(&self, at: ClusterTime) -> u64 {
        at.0 / self.width_ns()
    }

    /// How long a sub-bucket that counts no more can be kept without taking more memory than its limit is charged for.
    fn kept_for(&self) -> Nanos {
        Nanos((self.window.period.0 / 4).min((self.window.period.0 / 2).saturating_sub(self.tolerance.0)))
    }

    /// The moment from which a sub-bucket counts no more.
    fn counts_until(&self, index: u64) -> ClusterTime {
        let after = if crate::seeded_bug!("sub-bucket-too-few") { index } else { index.saturating_add(1) };
        let end = ClusterTime(after.saturating_mul(self.width_ns()));
        end + self.window.period + self.tolerance
    }
}

impl SlidingWindowCounter {
    fn counted(&self, params: Params<'_>, now: ClusterTime) -> u128 {
        let over = self.sub_buckets.iter().take_while(|sub| params.counts_until(sub.index) <= now);
        self.sum - over.map(|sub| u128::from(sub.used)).sum::<u128>()
    }

    /// Drops the sub-buckets that have not counted for so long.
    fn drop_passed(&mut self, params: Params<'_>, for_long: Nanos, now: ClusterTime) {
        let has_passed = |sub: &&SubBucket| params.counts_until(sub.index) + for_long <= now;
        while let Some(oldest) = self.sub_buckets.front().filter(has_passed) {
            self.sum -= u128::from(oldest.used);
            self.sub_buckets.pop_front();
        }
    }

    /// Makes room before a sub-bucket is added.
    fn drop_unneeded(&mut self, params: Params<'_>, now: ClusterTime) {
        self.drop_passed(params, if self.remembers { params.kept_for() } else { Nanos::ZERO }, now);
    }

    /// From now on, keeps for a while what counts no more.
    pub(super) fn remember(&mut self) {
        self.remembers = true;
    }

    /// What counted at `then`, and does not any more. Exact for as long ago as sub-buckets are kept.
    pub(super) fn came_back(&self, params: Params<'_>, then: ClusterTime, now: ClusterTime) -> u128 {
        let counted = |sub: &&SubBucket| params.counts_until(sub.index) <= now;
        let since = |sub: &&SubBucket| params.counts_until(sub.index) > then;
        self.sub_buckets.iter().take_while(counted).filter(since).map(|sub| u128::from(sub.used)).sum()
    }

    /// Whether a call that was granted `then` can still be compared with what was counted then.
    pub(super) fn remembers(&self, params: Params<'_>, then: ClusterTime, now: ClusterTime) -> bool {
        now.since(then) <= params.kept_for()
    }

    /// What is counted so far may arrive later by `late`, so it counts for longer.
    pub(super) fn count_longer(&mut self, params: Params<'_>, late: Nanos) {
        let later = late.0.div_ceil(params.width_ns());
        self.sub_buckets.iter_mut().for_each(|sub| sub.index = sub.index.saturating_add(later));
    }

    /// Counts `amount` in the sub-bucket, or in the youngest if that is younger still.
    fn count(&mut self, index: u64, amount: u64) -> u64 {
        if self.sub_buckets.back().is_none_or(|youngest| youngest.index < index) {
            self.sub_buckets.push_back(SubBucket { index, used: 0 });
        }
        let youngest = self.sub_buckets.len() - 1;
        self.grow(youngest, amount);
        self.sub_buckets[youngest].index
    }

    /// The call that was counted at `place` weighs `amount`, and had arrived `by` then. If it still counts, it does for a period from then.
    pub(super) fn note_end(
        &mut self,
        params: Params<'_>,
        place: Place,
        amount: u64,
        by: ClusterTime,
        now: ClusterTime,
    ) {
        let Place::Sliding { width_ns, index } = place else { return };
        self.drop_unneeded(params, now);
        let counts = width_ns == params.width_ns() && now < params.counts_until(index);
        let Some(position) = self.position(index).filter(|_| counts) else { return };
        // Older sub-buckets would count no more either, and take memory.
        let index = params.index_of(by.max(now - params.window.period) - params.tolerance);
        let moved = self.sub_buckets[position].used.min(amount);
        self.sub_buckets[position].used -= moved;
        self.sum -= u128::from(moved);
        let position = match self.sub_buckets.binary_search_by_key(&index, |sub| sub.index) {
            Ok(position) => position,
            Err(position) => {
                self.sub_buckets.insert(position, SubBucket { index, used: 0 });
                position
            }
        };
        self.grow(position, moved);
    }

    fn grow(&mut self, position: usize, amount: u64) {
        let sub = &mut self.sub_buckets[position];
        let before = sub.used;
        sub.used = before.saturating_add(amount);
        self.sum += u128::from(sub.used - before);
    }

    fn position(&self, index: u64) -> Option<usize> {
        self.sub_buckets.binary_search_by_key(&index, |sub| sub.index).ok()
    }
}

impl Counter for SlidingWindowCounter {
    type Params<'a> = Params<'a>;

    fn fresh(_: Params<'_>, _: Stamp) -> Self {
        SlidingWindowCounter::default()
    }

    fn earliest(&self, params: Params<'_>, amount: u64, from: Stamp) -> Stamp {
        let fits = |counted: u128| counted + u128::from(amount) <= u128::from(params.window.amount);
        let (mut counted, mut at) = (self.sum, from.cluster);
        for sub in &self.sub_buckets {
            let until = params.counts_until(sub.index);
            if until > at && fits(counted) {
                break;
            }
            counted -= u128::from(sub.used);
            at = at.max(until);
        }
        from.after(at.since(from.cluster))
    }

    fn debit(&mut self, params: Params<'_>, amount: u64, now: Stamp) -> Place {
        self.drop_unneeded(params, now.cluster);
        let index = self.count(params.index_of(now.cluster), amount);
        Place::Sliding { width_ns: params.width_ns(), index }
    }

    fn refund(&mut self, params: Params<'_>, place: Place, surplus: u64, _: Stamp) {
        let Place::Sliding { width_ns, index } = place else { return };
        // After the width of the sub-buckets changed, nobody knows which one holds it.
        let Some(position) = self.position(index).filter(|_| width_ns == params.width_ns()) else { return };
        let sub = &mut self.sub_buckets[position];
        let given = sub.used.min(surplus);
        sub.used -= given;
        self.sum -= u128::from(given);
    }

    fn debit_extra(&mut self, params: Params<'_>, place: Place, extra: u64, now: Stamp) -> Place {
        match place {
            Place::Sliding { width_ns, index } if width_ns == params.width_ns() => {
                if let Some(position) = self.position(index) {
                    self.grow(position, extra);
                }
                place
            }
            _ => self.debit(params, extra, now),
        }
    }

    fn available(&self, params: Params<'_>, now: Stamp) -> i128 {
        i128::from(params.window.amount) - self.used(params, now).cast_signed()
    }

    fn used(&self, params: Params<'_>, now: Stamp) -> u128 {
        self.counted(params, now.cluster)
    }

    fn fresh_in(&self, params: Params<'_>, now: Stamp) -> Nanos {
        let youngest = self.sub_buckets.iter().rev().find(|sub| sub.used > 0);
        youngest.map_or(Nanos::ZERO, |sub| params.counts_until(sub.index).since(now.cluster))
    }

    /// What is counted stays counted. If the width of the sub-buckets changes, it moves to the sub-bucket of the last moment
    /// at which it can have been granted.
    fn carry(&self, old: Params<'_>, new: Params<'_>, now: Stamp) -> Self {
        let mut counted = self.clone();
        counted.drop_passed(old, Nanos::ZERO, now.cluster);
        if old.width_ns() == new.width_ns() {
            return counted;
        }
        let mut carried = SlidingWindowCounter { remembers: self.remembers, ..Self::default() };
        for sub in counted.sub_buckets {
            let last = sub.index.saturating_add(1).saturating_mul(old.width_ns()) - 1;
            carried.count(new.index_of(ClusterTime(last).min(now.cluster)), sub.used);
        }
        carried
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_ends_take_no_more_memory_than_grants() {
        let window = SlidingWindow { amount: 1_000, period: Nanos::from_secs(100), resolution: 100 };
        let params = Tolerant { window: &window, tolerance: Nanos::from_secs(1) };
        let at = |second| Stamp::default().after(Nanos::from_secs(second));
        let mut counter = SlidingWindowCounter::default();
        let places: Vec<_> = (10..110).map(|second| counter.debit(params, 1, at(second))).collect();
        for (place, second) in places.into_iter().zip(110..) {
            counter.note_end(params, place, 1, at(second).cluster, at(second).cluster);
        }
        assert_eq!(counter.used(params, at(209)), 100);
        assert!(counter.sub_buckets.len() <= 152, "{}", counter.sub_buckets.len());
    }
}
