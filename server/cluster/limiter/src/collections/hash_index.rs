//! An index of permits by the hash of their request id.
//!
//! Request ids are random, so a lookup in a tree of a million ids would miss the CPU cache at every level.
//! This index uses hash buckets instead ([`super::linear_hashing`]). Each bucket is a sorted map, so lookups
//! stay as fast as in a tree even if an attacker makes all ids fall into one bucket. Only the insertion that
//! splits that bucket is slow.

use std::hint::black_box;

use super::{CowMap, bucket_of};
use crate::{catalog::READ_AHEAD, model::PermitId};

/// The average number of permits per bucket. It is half the capacity of a `CowMap` chunk.
const BUCKET_MEAN: usize = 32;

/// A sorted set of `(hash, permit)`.
type Bucket = CowMap<(u64, PermitId), ()>;

/// A copy-on-write hash table from the hashes of request ids to permit ids.
#[derive(Clone, Debug, Default)]
pub(crate) struct HashIndex {
    buckets: Vec<Bucket>,
    len: usize,
}

impl HashIndex {
    /// Calls `visit` for the permits with that hash, and returns the first result that is not `None`.
    pub fn find_map<T>(&self, hash: u64, mut visit: impl FnMut(PermitId) -> Option<T>) -> Option<T> {
        let bucket = &self.buckets[bucket_of(hash, self.buckets.len())?];
        // Start just before the first entry with this hash. That skips nothing, because no permit has the
        // id 0.
        let before = (hash, PermitId(0));
        let following = bucket.iter_after(Some(&before)).map(|(key, ())| *key);
        following.take_while(|(other, _)| *other == hash).find_map(|(_, permit)| visit(permit))
    }

    /// Loads the buckets of up to [`READ_AHEAD`] hashes into the CPU cache. Returns the number of hashes
    /// prefetched.
    pub fn prefetch(&self, hashes: impl Iterator<Item = u64>) -> usize {
        let mut bucket_indexes = [0; READ_AHEAD];
        let mut count = 0;
        for (bucket_index, hash) in bucket_indexes.iter_mut().zip(hashes) {
            let Some(bucket) = bucket_of(hash, self.buckets.len()) else { break };
            *bucket_index = bucket;
            count += 1;
        }

        // Load the start of every bucket before the rest of any bucket, so that the cache misses overlap.
        for &bucket in &bucket_indexes[..count] {
            black_box(self.buckets[bucket].first());
        }
        for &bucket in &bucket_indexes[..count] {
            self.buckets[bucket].prefetch();
        }
        count
    }

    pub fn insert(&mut self, hash: u64, permit: PermitId) {
        if self.len >= self.buckets.len() * BUCKET_MEAN {
            self.add_bucket();
        }
        if let Some(bucket) = self.bucket_mut(hash) {
            let is_new = bucket.insert((hash, permit), ()).is_none();
            self.len += usize::from(is_new);
        }
    }

    pub fn remove(&mut self, hash: u64, permit: PermitId) {
        let Some(bucket) = self.bucket_mut(hash) else { return };
        let was_there = bucket.remove(&(hash, permit)).is_some();
        // Free an empty bucket's memory: after a peak there may be thousands of them.
        if bucket.is_empty() {
            *bucket = Bucket::new();
        }
        self.len -= usize::from(was_there);
    }

    /// Drops the index step by step, and calls `pause` after every few entries.
    pub fn drop_incrementally(self, pause: &mut impl FnMut()) {
        for bucket in self.buckets {
            bucket.drop_incrementally(pause);
        }
    }

    fn bucket_mut(&mut self, hash: u64) -> Option<&mut Bucket> {
        let bucket = bucket_of(hash, self.buckets.len())?;
        self.buckets.get_mut(bucket)
    }

    /// Adds a bucket by splitting one existing bucket.
    fn add_bucket(&mut self) {
        let old_count = self.buckets.len();
        let new_index = old_count;
        let mut bucket = Bucket::with_room();
        // All hashes that belong in the new bucket are in one old bucket. `new_index` is itself such a hash,
        // so it leads there.
        if let Some(split_index) = bucket_of(new_index as u64, old_count) {
            let split = &mut self.buckets[split_index];
            let mut moved = Vec::with_capacity(split.len());
            let must_move = |(hash, _): &(u64, PermitId)| bucket_of(*hash, old_count + 1) == Some(new_index);
            moved.extend(split.iter().map(|(key, ())| *key).filter(must_move));
            for key in moved {
                split.remove(&key);
                bucket.insert(key, ());
            }
        }
        self.buckets.push(bucket);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    impl HashIndex {
        pub(crate) fn len(&self) -> usize {
            assert_eq!(self.len, self.buckets.iter().map(CowMap::len).sum::<usize>());
            self.len
        }

        fn all(&self, hash: u64) -> Vec<PermitId> {
            let mut all = Vec::new();
            self.find_map(hash, |permit| {
                all.push(permit);
                None::<()>
            });
            all
        }
    }

    fn permits(model: &BTreeSet<(u64, u64)>, hash: u64) -> Vec<PermitId> {
        model.range((hash, 0)..=(hash, u64::MAX)).map(|(_, permit)| PermitId(*permit)).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

        /// Hashes that differ only in high bits fall into one bucket, as an attacker could choose them.
        #[test]
        fn the_index_behaves_like_a_sorted_set_and_its_clones_are_independent(
            changes in prop::collection::vec((0u64..300, 1u64..4, any::<bool>()), 0..1500),
            shift in prop::sample::select(vec![0, 50]),
            copy_at in 0usize..1500,
        ) {
            let mut index = HashIndex::default();
            let mut model = BTreeSet::new();
            let mut copy = (index.clone(), model.clone());
            for (step, (number, permit, insert)) in changes.into_iter().enumerate() {
                if step == copy_at {
                    copy = (index.clone(), model.clone());
                }
                let hash = number << shift;
                if insert {
                    index.insert(hash, PermitId(permit));
                    model.insert((hash, permit));
                } else {
                    index.remove(hash, PermitId(permit));
                    model.remove(&(hash, permit));
                }
                prop_assert_eq!(index.all(hash), permits(&model, hash));
            }
            for (index, model) in [(index, model), copy] {
                prop_assert_eq!(index.len(), model.len());
                let hashes = || (0..300).map(|number| number << shift);
                for hash in hashes() {
                    prop_assert_eq!(index.all(hash), permits(&model, hash));
                }
                prop_assert_eq!(index.prefetch(hashes()), if index.buckets.is_empty() { 0 } else { READ_AHEAD });
                let buckets = index.buckets.iter().filter(|bucket| !bucket.is_empty()).count();
                let mut pauses = 0;
                index.drop_incrementally(&mut || pauses += 1);
                prop_assert!(pauses >= buckets);
            }
        }
    }
}
