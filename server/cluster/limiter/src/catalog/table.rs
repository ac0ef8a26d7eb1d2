//! The table of all resources, by name.
//!
//! With many resources, consecutive requests rarely use the same one, and a tree lookup by name would miss
//! the CPU cache at every level. So states are stored in buckets by the hash of their name
//! (`collections/linear_hashing.rs`). Iteration and encoding follow a separate sorted set of names, so
//! hashes never affect the output.
//!
//! Each bucket is sorted by hash and name. Even if an attacker makes all names fall into one bucket, a lookup
//! is a binary search. Only the first change after a clone is slow, because it copies the bucket.

use std::{hash::BuildHasher, hint::black_box};

use foldhash::quality::FixedState;
use minicbor::{Decode, Decoder, Encode, Encoder};
use smallvec::SmallVec;
use triomphe::Arc;

use super::READ_AHEAD;
use crate::{
    collections::{CowMap, Shared, bucket_of},
    model::ResourceName,
    resource::ResourceState,
};

/// The average number of resources per bucket: small enough that a bucket is cheap to copy, large enough that
/// the table has few buckets.
const BUCKET_MEAN: usize = 32;

/// One bucket of the hash table: resources with the hashes of their names, sorted by hash and then by name.
/// `Shared` is a copy-on-write `Arc`. A state has its name in `effective`, the definition by which it grants
/// permits.
type Bucket = Vec<(u64, Shared<ResourceState>)>;

/// A copy-on-write hash table of resources. Clones share unchanged buckets.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resources {
    names: CowMap<ResourceName, ()>,
    buckets: Vec<Arc<Bucket>>,
}

/// Hashes a resource name. The hash is the same in every process, but nothing relies on that.
fn hash(name: &ResourceName) -> u64 {
    FixedState::default().hash_one(name)
}

/// The position of a resource in the table. It is valid until a resource is added or removed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ResourcePosition {
    bucket: usize,
    /// The index within the bucket.
    at: usize,
}

impl Resources {
    pub(crate) fn len(&self) -> usize {
        self.names.len()
    }

    pub(crate) fn find(&self, name: &ResourceName) -> Option<ResourcePosition> {
        self.search(hash(name), name)?.ok()
    }

    /// Guesses the state of each named resource from the hash of its name, for prefetching. It does not
    /// compare the names, because reading them would cause the cache misses that prefetching is meant to
    /// avoid.
    pub(super) fn likely_states(&self, names: &[&ResourceName]) -> SmallVec<&ResourceState, READ_AHEAD> {
        let mut buckets = SmallVec::<_, READ_AHEAD>::new();
        for name in names {
            let hash = hash(name);
            if let Some(index) = bucket_of(hash, self.buckets.len()) {
                buckets.push((hash, &self.buckets[index]));
            }
        }
        for (_, bucket) in &buckets {
            // Load the bucket into the CPU cache. Four entries share a cache line, so reading every fourth
            // entry is enough.
            for (hash, _) in bucket.iter().step_by(4) {
                black_box(*hash);
            }
        }

        let mut states = SmallVec::new();
        for (hash, bucket) in &buckets {
            let index = bucket.partition_point(|(other, _)| other < hash);
            if let Some((_, state)) = bucket.get(index) {
                states.push(&**state);
            }
        }
        states
    }

    /// The resource at a position that `find` returned.
    pub(crate) fn at(&self, position: ResourcePosition) -> &ResourceState {
        &self.buckets[position.bucket][position.at].1
    }

    /// Mutable version of [`at`](Self::at).
    pub(crate) fn at_mut(&mut self, position: ResourcePosition) -> &mut ResourceState {
        &mut Arc::make_mut(&mut self.buckets[position.bucket])[position.at].1
    }

    pub(crate) fn get(&self, name: &ResourceName) -> Option<&ResourceState> {
        self.find(name).map(|position| self.at(position))
    }

    pub(crate) fn get_mut(&mut self, name: &ResourceName) -> Option<&mut ResourceState> {
        self.find(name).map(|position| self.at_mut(position))
    }

    /// Adds a resource, or replaces and returns the one of that name.
    pub(super) fn insert(&mut self, state: Shared<ResourceState>) -> Option<Shared<ResourceState>> {
        let name = state.definition().name.clone();
        let hash = hash(&name);
        if self.len() >= self.buckets.len() * BUCKET_MEAN {
            self.add_bucket();
        }
        match self.search(hash, &name) {
            Some(Ok(ResourcePosition { bucket, at })) => {
                Some(std::mem::replace(&mut Arc::make_mut(&mut self.buckets[bucket])[at].1, state))
            }
            Some(Err(ResourcePosition { bucket, at })) => {
                Arc::make_mut(&mut self.buckets[bucket]).insert(at, (hash, state));
                self.names.insert(name, ());
                None
            }
            None => unreachable!("a bucket was added before"),
        }
    }

    pub(super) fn remove(&mut self, name: &ResourceName) -> Option<Shared<ResourceState>> {
        let ResourcePosition { bucket, at } = self.find(name)?;
        self.names.remove(name);
        Some(Arc::make_mut(&mut self.buckets[bucket]).remove(at).1)
    }

    /// The names that sort after `name`, in order, or all names if `name` is `None`.
    pub(crate) fn names_after(&self, name: Option<&ResourceName>) -> impl Iterator<Item = &ResourceName> {
        self.names.iter_after(name).map(|(name, ())| name)
    }

    /// Iterates over the resources in name order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &ResourceState> {
        self.names_after(None).filter_map(|name| self.get(name))
    }

    /// Drops the resources step by step, and calls `pause` after every few.
    pub(crate) fn drop_incrementally(self, pause: &mut impl FnMut()) {
        self.names.drop_incrementally(pause);
        for bucket in self.buckets {
            drop(bucket);
            pause();
        }
    }

    /// Returns `Ok` with the position of the name, or `Err` with the position at which to insert it. `None`
    /// if there are no buckets yet.
    fn search(&self, hash: u64, name: &ResourceName) -> Option<Result<ResourcePosition, ResourcePosition>> {
        let bucket = bucket_of(hash, self.buckets.len())?;
        let compare = |(other, state): &(u64, Shared<ResourceState>)| {
            other.cmp(&hash).then_with(|| state.definition().name.cmp(name))
        };
        let found = self.buckets[bucket].binary_search_by(compare);
        Some(found.map(|at| ResourcePosition { bucket, at }).map_err(|at| ResourcePosition { bucket, at }))
    }

    /// Adds a bucket by splitting one existing bucket.
    fn add_bucket(&mut self) {
        let old_count = self.buckets.len();
        let new_index = old_count;
        let mut bucket = Bucket::new();
        // All hashes that belong in the new bucket are in one old bucket. `new_index` is itself such a hash,
        // so it leads there.
        if let Some(split) = bucket_of(new_index as u64, old_count) {
            let must_move = |(hash, _): &mut (u64, _)| bucket_of(*hash, old_count + 1) == Some(new_index);
            bucket.extend(Arc::make_mut(&mut self.buckets[split]).extract_if(.., must_move));
        }
        self.buckets.push(Arc::new(bucket));
    }

    /// A table with only this resource, on which commands can be tried out.
    pub(crate) fn of(state: ResourceState) -> Resources {
        let mut resources = Resources::default();
        resources.insert(Shared::new(state));
        resources
    }
}

/// Compares only the resources. Equal tables may be divided into buckets differently, depending on their
/// history.
impl PartialEq for Resources {
    fn eq(&self, other: &Self) -> bool {
        self.names == other.names && self.iter().eq(other.iter())
    }
}

impl Eq for Resources {}

/// Encodes the table as a map from resource names to their states, sorted by name.
impl<C> Encode<C> for Resources {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut Encoder<W>,
        ctx: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.map(self.len() as u64)?;
        for state in self.iter() {
            state.definition().name.encode(e, ctx)?;
            state.encode(e, ctx)?;
        }
        Ok(())
    }
}

impl<'b, C> Decode<'b, C> for Resources {
    fn decode(d: &mut Decoder<'b>, ctx: &mut C) -> Result<Self, minicbor::decode::Error> {
        let malformed = minicbor::decode::Error::message;
        let mut resources = Resources::default();
        for _ in 0..d.map()?.ok_or_else(|| malformed("a map without its length"))? {
            let name = ResourceName::decode(d, ctx)?;
            let state = Shared::<ResourceState>::decode(d, ctx)?;
            if state.definition().name != name {
                return Err(malformed("a resource under the name of another"));
            }
            resources.insert(state);
        }
        Ok(resources)
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, ops::Bound};

    use proptest::prelude::*;

    use super::*;
    use crate::{
        limits::Limits,
        model::{Resource, Stamp},
    };

    // The kinds of random change. Any other number inserts a resource.
    const REMOVE: u8 = 0;
    const UPDATE: u8 = 1;

    fn name(number: u16) -> ResourceName {
        ResourceName::new(&format!("acme-{number}")).unwrap()
    }

    fn state(number: u16, generation: u64) -> Shared<ResourceState> {
        let limits = Limits::new(Resource::new(name(number), vec![]), generation, Stamp::default());
        Shared::new(ResourceState::new(limits))
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn the_resource_table_behaves_like_a_btree_map_and_its_clones_are_independent(
            changes in prop::collection::vec((0u16..300, 0u8..3), 0..900),
            copy_at in 0usize..900,
        ) {
            let mut resources = Resources::default();
            let mut model = BTreeMap::new();
            let mut copy = (resources.clone(), model.clone());
            for (step, (number, change)) in changes.into_iter().enumerate() {
                if step == copy_at {
                    copy = (resources.clone(), model.clone());
                }
                let generation = step as u64;
                let name = name(number);
                match change {
                    REMOVE => {
                        let removed = resources.remove(&name).map(|state| state.limits.generation());
                        prop_assert_eq!(removed, model.remove(&name));
                    }
                    UPDATE => {
                        if let Some(stored) = resources.get_mut(&name) {
                            stored.clone_from(&state(number, generation));
                            model.insert(name.clone(), generation);
                        }
                    }
                    _ => {
                        resources.insert(state(number, generation));
                        model.insert(name.clone(), generation);
                    }
                }
                prop_assert_eq!(resources.get(&name).map(|state| state.limits.generation()), model.get(&name).copied());
            }
            for (resources, model) in [(resources, model), copy] {
                prop_assert_eq!(resources.len(), model.len());
                let all = resources.iter().map(|state| (state.definition().name.clone(), state.limits.generation()));
                prop_assert!(all.eq(model.clone()));
                let cursor = name(2);
                let after = (Bound::Excluded(name(2)), Bound::Unbounded);
                prop_assert!(resources.names_after(Some(&cursor)).eq(model.range(after).map(|(name, _)| name)));
                // Prefetching has no result. It only must not panic, even for a name that may be missing.
                resources.prefetch(model.keys().take(READ_AHEAD).chain([&cursor]));
                let states = resources.iter().map(|state| (state.definition().name.clone(), state));
                let bytes = minicbor::to_vec(&resources).unwrap();
                prop_assert_eq!(&bytes, &minicbor::to_vec(states.collect::<BTreeMap<_, _>>()).unwrap());
                prop_assert_eq!(minicbor::decode::<Resources>(&bytes).unwrap(), resources.clone());
                let buckets = resources.buckets.len();
                let mut pauses = 0;
                resources.drop_incrementally(&mut || pauses += 1);
                prop_assert!(pauses >= buckets);
            }
        }
    }

    #[test]
    fn resources_whose_names_have_the_same_hash_are_each_found_by_name() {
        let mut resources = Resources::default();
        // `insert` would hash the names itself, so fill the bucket by hand.
        let same_hash = 7;
        resources.buckets.push(Arc::new(Bucket::new()));
        for number in 0..100 {
            let position = resources
                .search(same_hash, &name(number))
                .expect("there is a bucket")
                .expect_err("the name is new");
            Arc::make_mut(&mut resources.buckets[0])
                .insert(position.at, (same_hash, state(number, number.into())));
        }
        for number in 0..100 {
            let position = resources
                .search(same_hash, &name(number))
                .expect("there is a bucket")
                .expect("the name is stored");
            assert_eq!(resources.at(position).limits.generation(), u64::from(number));
        }
    }
}
