//! A copy-on-write sorted map: clones share all unchanged entries.
//!
//! A snapshot is encoded in the background from a clone of the state while grants continue. So neither the
//! clone nor the first change after it may be slow. Entries are stored in sorted chunks behind `Arc`. A clone
//! copies one pointer per chunk (about 20,000 for a million entries), and a later change copies at most one
//! chunk.
//!
//! Most maps are small, such as the counters of a limit or the permits of a resource. They allocate only a
//! single chunk.
//!
//! Many maps have keys that increase with time, so they insert at the end and remove at the front. Both are
//! cheap in a deque of chunks. Inserting a chunk in the middle moves pointers, which takes a few microseconds
//! with a million entries, once per 32 insertions.
//!
//! **Invariant:** the first chunk is empty only if the whole map is, and later chunks are never empty. All
//! keys of a later chunk lie between its bound, inclusive, and the next chunk's bound, exclusive. All keys of
//! the first chunk lie below all bounds.
//!
//! Measured gain, with a million integer keys: inserting at the end and removing at the front, as the
//! benchmark `acquire_remembered` does, takes 23 ns, against 196 ns with `imbl::OrdMap` and 84 ns with
//! `BTreeMap`. Both take twice the memory. A clone takes 0.5 ms, against 43 ms for `BTreeMap`.

use std::{collections::VecDeque, hint::black_box};

use minicbor::{Decode, Decoder, Encode, Encoder};
use triomphe::Arc;

/// The maximum number of entries in a chunk: small enough that a chunk is cheap to copy, large enough that a
/// map has few chunks.
const CHUNK_MAX: usize = 64;

const CACHE_LINE_BYTES: usize = 64;

/// A deque, because maps with increasing keys insert at the end and remove at the front.
type Chunk<K, V> = VecDeque<(K, V)>;

/// A sorted map that is cheap to clone, because clones share unchanged chunks of entries.
#[derive(Clone, Debug)]
pub(crate) struct CowMap<K, V> {
    /// The first chunk. `None` until the first insertion.
    first: Option<Arc<Chunk<K, V>>>,
    /// The remaining chunks. `None` until the map first outgrows one chunk.
    later: Option<Box<LaterChunks<K, V>>>,
    len: usize,
}

/// The chunks after the first, each with the lower bound of its keys, in key order.
#[derive(Clone, Debug)]
struct LaterChunks<K, V> {
    chunks: VecDeque<(K, Arc<Chunk<K, V>>)>,
    /// An empty chunk kept for reuse, so that inserting at the end and removing at the front does not
    /// allocate.
    spare: Option<Arc<Chunk<K, V>>>,
}

impl<K, V> Default for CowMap<K, V> {
    fn default() -> Self {
        CowMap::new()
    }
}

impl<K, V> Default for LaterChunks<K, V> {
    fn default() -> Self {
        LaterChunks { chunks: VecDeque::new(), spare: None }
    }
}

impl<K, V> CowMap<K, V> {
    pub(crate) const fn new() -> Self {
        CowMap { first: None, later: None, len: 0 }
    }

    /// Creates an empty map with one chunk preallocated.
    pub(crate) fn with_room() -> Self {
        CowMap { first: Some(Arc::new(Chunk::with_capacity(CHUNK_MAX))), ..CowMap::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Drops the map chunk by chunk, and calls `pause` after each one.
    pub(crate) fn drop_incrementally(self, pause: &mut impl FnMut()) {
        if let Some(chunk) = self.first {
            drop(chunk);
            pause();
        }
        let Some(later) = self.later else { return };
        for (_, chunk) in later.chunks {
            drop(chunk);
            pause();
        }
    }

    pub(crate) fn first(&self) -> Option<(&K, &V)> {
        self.first.as_ref()?.front().map(|(key, value)| (key, value))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.iter_from(0, 0)
    }

    /// Loads the first chunk, which is all of a small map, into the CPU cache. Unlike the reads of a binary
    /// search, these reads are independent and can overlap.
    pub(crate) fn prefetch(&self)
    where
        K: Copy,
    {
        let Some(chunk) = self.first.as_deref() else { return };
        let entries_per_line = (CACHE_LINE_BYTES / size_of::<(K, V)>()).max(1);
        // Read one key in each cache line. `black_box` keeps the compiler from removing the unused reads.
        for (key, _) in chunk.iter().step_by(entries_per_line).chain(chunk.back()) {
            black_box(*key);
        }
    }

    /// Iterates from position `entry` of chunk number `chunk`. Written as a loop because nested iterator
    /// adapters are slow to compile for every map type.
    fn iter_from(&self, mut chunk: usize, mut entry: usize) -> impl Iterator<Item = (&K, &V)> {
        std::iter::from_fn(move || {
            loop {
                if let Some((key, value)) = self.chunk(chunk)?.get(entry) {
                    entry += 1;
                    return Some((key, value));
                }
                chunk += 1;
                entry = 0;
            }
        })
    }

    /// The chunk with this number, where 0 is `self.first`.
    fn chunk(&self, number: usize) -> Option<&Chunk<K, V>> {
        match number.checked_sub(1) {
            None => self.first.as_deref(),
            Some(index) => self.later.as_ref()?.chunks.get(index).map(|(_, chunk)| &**chunk),
        }
    }
}

impl<K: Ord + Clone, V: Clone> CowMap<K, V> {
    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let chunk = self.chunk(self.chunk_number_of(key))?;
        let index = position(chunk, key).ok()?;
        Some(&chunk[index].1)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let chunk = self.existing_chunk_mut(key)?;
        let index = position(chunk, key).ok()?;
        Some(&mut Arc::make_mut(chunk)[index].1)
    }

    /// Inserts an entry, and returns the key's previous value.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let chunk = self.chunk_mut(&key);
        let index = match position(chunk, &key) {
            Ok(index) => return Some(std::mem::replace(&mut Arc::make_mut(chunk)[index].1, value)),
            Err(index) => index,
        };
        let entries = Arc::make_mut(chunk);
        if entries.len() < CHUNK_MAX {
            // Many maps only ever hold one entry, such as the counter of a resource-wide limit, so allocate
            // no more.
            if entries.is_empty() {
                entries.reserve_exact(1);
            }
            entries.insert(index, (key, value));
        } else if index == CHUNK_MAX {
            // Start a new chunk instead of splitting, so that increasing keys (permit ids, times) fill their
            // chunks completely.
            self.later.get_or_insert_default().add_chunk_with_entry((key, value));
        } else {
            // Split the full chunk in half, and insert into the half to which the key belongs.
            let mut upper = entries.split_off(CHUNK_MAX / 2);
            match index.checked_sub(CHUNK_MAX / 2) {
                Some(index) => upper.insert(index, (key, value)),
                None => entries.insert(index, (key, value)),
            }
            let bound = upper[0].0.clone();
            self.later.get_or_insert_default().add(bound, Arc::new(upper));
        }
        self.len += 1;
        None
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let chunk = self.existing_chunk_mut(key)?;
        let index = position(chunk, key).ok()?;
        let entries = Arc::make_mut(chunk);
        let (_, value) = entries.remove(index)?;
        if entries.is_empty() {
            self.drop_chunk(key);
        }
        self.len -= 1;
        Some(value)
    }

    /// Returns a copy with `change` applied to each value. The copy has the same chunks, so no keys are
    /// compared.
    pub(crate) fn map_values(&self, mut change: impl FnMut(&K, &V) -> V) -> Self {
        let mut map_chunk = |chunk: &Chunk<K, V>| {
            Arc::new(
                chunk.iter().map(|(key, value)| (key.clone(), change(key, value))).collect::<Chunk<K, V>>(),
            )
        };
        let first = self.first.as_deref().map(&mut map_chunk);
        let later = self.later.as_ref().map(|later| {
            let chunks =
                later.chunks.iter().map(|(bound, chunk)| (bound.clone(), map_chunk(chunk))).collect();
            Box::new(LaterChunks { chunks, spare: None })
        });
        CowMap { first, later, len: self.len }
    }

    /// The entries whose key is greater than `key`, or all entries if `key` is `None`.
    pub(crate) fn iter_after<'a>(
        &'a self,
        key: Option<&K>,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
        let Some(key) = key else { return self.iter_from(0, 0) };
        let chunk = self.chunk_number_of(key);
        let skipped =
            self.chunk(chunk).map_or(0, |entries| entries.partition_point(|(other, _)| other <= key));
        self.iter_from(chunk, skipped)
    }

    /// The number of the key's chunk among all chunks, where 0 is `self.first`.
    fn chunk_number_of(&self, key: &K) -> usize {
        self.index_in_later(key).map_or(0, |index| index + 1)
    }

    /// The index in `later` of the key's chunk, or `None` if the key belongs to the first chunk.
    fn index_in_later(&self, key: &K) -> Option<usize> {
        let later = self.later.as_ref()?;
        if is_within_first_chunk(self.first.as_ref(), key) {
            return None;
        }
        later.index_of(key)
    }

    /// The chunk that the key belongs to.
    fn chunk_mut(&mut self, key: &K) -> &mut Arc<Chunk<K, V>> {
        match (self.index_in_later(key), &mut self.later) {
            (Some(index), Some(later)) => &mut later.chunks[index].1,
            _ => self.first.get_or_insert_default(),
        }
    }

    /// Like `chunk_mut`, but returns `None` for an empty map, without allocating or reading a chunk.
    fn existing_chunk_mut(&mut self, key: &K) -> Option<&mut Arc<Chunk<K, V>>> {
        (self.len > 0).then(|| self.chunk_mut(key))
    }

    /// Drops the emptied chunk that held `key`. The map's only chunk is kept, so that repeatedly adding and
    /// removing an entry does not allocate.
    fn drop_chunk(&mut self, key: &K) {
        let index = self.index_in_later(key);
        let Some(later) = &mut self.later else { return };
        if let Some(index) = index {
            later.spare = later.chunks.remove(index).map(|(_, chunk)| chunk);
        } else if let Some((_, next)) = later.chunks.pop_front() {
            // The first chunk was emptied, so the next one takes its place.
            later.spare = self.first.replace(next);
        }
    }
}

impl<K: Ord + Clone, V: Clone> LaterChunks<K, V> {
    fn add_chunk_with_entry(&mut self, entry: (K, V)) {
        let bound = entry.0.clone();
        let mut chunk = self.spare.take().unwrap_or_else(|| Arc::new(Chunk::with_capacity(CHUNK_MAX)));
        Arc::make_mut(&mut chunk).push_back(entry);
        self.add(bound, chunk);
    }

    fn add(&mut self, bound: K, chunk: Arc<Chunk<K, V>>) {
        let index = self.index_of(&bound).map_or(0, |before| before + 1);
        self.chunks.insert(index, (bound, chunk));
    }

    /// The index of the chunk that would hold `key`: the last chunk whose lower bound is at most `key`. The
    /// final chunk is checked first, because many maps have keys that increase with time.
    fn index_of(&self, key: &K) -> Option<usize> {
        match self.chunks.back() {
            Some((bound, _)) if bound <= key => Some(self.chunks.len() - 1),
            _ => self.chunks.partition_point(|(bound, _)| bound <= key).checked_sub(1),
        }
    }
}

/// A fast check that the key belongs to the first chunk: it is not greater than the chunk's last key.
fn is_within_first_chunk<K: Ord, V>(first: Option<&Arc<Chunk<K, V>>>, key: &K) -> bool {
    first.and_then(|first| first.back()).is_some_and(|(last, _)| key <= last)
}

/// Where a key is, or would be inserted. Keys that rise with time are inserted at the end and removed at the
/// front, so both ends are checked first.
fn position<K: Ord, V>(chunk: &Chunk<K, V>, key: &K) -> Result<usize, usize> {
    if chunk.back().is_none_or(|(last, _)| last < key) {
        return Err(chunk.len());
    }
    if chunk.front().is_some_and(|(first, _)| first == key) {
        return Ok(0);
    }
    chunk.binary_search_by(|(other, _)| other.cmp(key))
}

/// Compares only the entries. Equal maps may be divided into chunks differently, depending on their history.
impl<K: PartialEq, V: PartialEq> PartialEq for CowMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for CowMap<K, V> {}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for CowMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = CowMap::default();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

impl<C, K: Encode<C>, V: Encode<C>> Encode<C> for CowMap<K, V> {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut Encoder<W>,
        ctx: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.map(self.len as u64)?;
        for (key, value) in self.iter() {
            key.encode(e, ctx)?;
            value.encode(e, ctx)?;
        }
        Ok(())
    }
}

impl<'b, C, K: Decode<'b, C> + Ord + Clone, V: Decode<'b, C> + Clone> Decode<'b, C> for CowMap<K, V> {
    fn decode(d: &mut Decoder<'b>, ctx: &mut C) -> Result<Self, minicbor::decode::Error> {
        let entries = d.map()?.ok_or_else(|| minicbor::decode::Error::message("a map without its length"))?;
        (0..entries).map(|_| Ok((K::decode(d, ctx)?, V::decode(d, ctx)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn looking_for_a_key_in_an_empty_map_allocates_nothing() {
        let mut map = CowMap::<u8, u8>::new();
        assert_eq!(map.remove(&1), None);
        assert_eq!(map.get_mut(&1), None);
        assert!(map.first.is_none());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_cow_map_behaves_like_a_btree_map_and_its_clones_are_independent(
            changes in prop::collection::vec((0u16..400, any::<bool>()), 0..1500),
            copy_at in 0usize..1500,
        ) {
            let mut map = CowMap::default();
            let mut model = BTreeMap::new();
            let mut copy = (map.clone(), model.clone());
            for (step, (key, insert)) in changes.into_iter().enumerate() {
                if step == copy_at {
                    copy = (map.clone(), model.clone());
                }
                if insert {
                    prop_assert_eq!(map.insert(key, step), model.insert(key, step));
                } else {
                    prop_assert_eq!(map.remove(&key), model.remove(&key));
                }
                prop_assert_eq!(map.get(&key), model.get(&key));
                prop_assert_eq!(map.first(), model.first_key_value());
            }
            for (map, model) in [(map, model), copy] {
                prop_assert_eq!(map.len(), model.len());
                prop_assert!(map.iter().eq(model.iter()));
                prop_assert!(map.iter_after(Some(&200)).eq(model.range(201..)));
                let mapped = map.map_values(|key, value| usize::from(*key) + value);
                prop_assert_eq!(mapped.iter().count(), model.len());
                for (key, value) in &model {
                    prop_assert_eq!(mapped.get(key), Some(&(usize::from(*key) + value)));
                }
                let decoded: CowMap<u16, usize> = minicbor::decode(&minicbor::to_vec(&map).unwrap()).unwrap();
                prop_assert_eq!(decoded, map.clone());
                let chunks = map.len().div_ceil(CHUNK_MAX);
                let mut pauses = 0;
                map.drop_incrementally(&mut || pauses += 1);
                prop_assert!(pauses >= chunks);
            }
        }
    }
}
