//! A copy-on-write sorted map: copies share what neither has changed since.
//!
//! A snapshot is encoded in the background from a copy of the state while grants go on, so copying must not stop them,
//! and neither may the first change after it. The entries lie in sorted chunks behind `Arc`: a copy costs one pointer
//! a chunk (a million entries: some 20,000 pointers), and a change afterwards copies one chunk at most.
//!
//! Most maps are small: the counters of a limit, the permits of a resource. They are one chunk, and nothing beside it.
//!
//! Many keys rise with time: they are inserted at the end and removed at the front, which costs a queue of chunks nothing. A
//! new chunk between others moves some of their pointers: a few microseconds in a map of a million entries, for 32 of them.
//!
//! **Invariant:** the first chunk is empty only if the whole map is, later ones never are. All keys of a later chunk lie
//! between its bound, inclusive, and the bound of the next, exclusive; all keys of the first lie below all bounds.
//!
//! Measured gain, with a million integer keys: inserting at the end and removing at the front, as the benchmark
//! `acquire_remembered` does, takes 23 ns, against 196 ns with `imbl::OrdMap` and 84 ns with `BTreeMap`. Both take twice the memory.
//! A copy takes 0.5 ms, against 43 ms for `BTreeMap`.

use std::{collections::VecDeque, hint::black_box, sync::Arc};

use minicbor::{Decode, Decoder, Encode, Encoder};

/// Entries in a chunk: few enough that copying one is unnoticeable, enough that a copy of the map has few pointers.
const CHUNK_MAX: usize = 64;

const CACHE_LINE_BYTES: usize = 64;

/// A queue, because entries whose keys rise with time are inserted at its end and removed at its front.
type Chunk<K, V> = VecDeque<(K, V)>;

/// See the module's documentation.
#[derive(Clone, Debug)]
pub(crate) struct CowMap<K, V> {
    /// Absent until something is inserted.
    first: Option<Arc<Chunk<K, V>>>,
    /// Absent until there was more than one chunk.
    later: Option<Box<Later<K, V>>>,
    len: usize,
}

/// The chunks after the first, in the order of their bounds.
#[derive(Clone, Debug)]
struct Later<K, V> {
    chunks: VecDeque<(K, Arc<Chunk<K, V>>)>,
    /// An emptied chunk for the next one: inserting at the end and removing at the front need not allocate.
    spare: Option<Arc<Chunk<K, V>>>,
}

impl<K, V> Default for CowMap<K, V> {
    fn default() -> Self {
        CowMap::new()
    }
}

impl<K, V> Default for Later<K, V> {
    fn default() -> Self {
        Later { chunks: VecDeque::new(), spare: None }
    }
}

impl<K, V> CowMap<K, V> {
    pub(crate) const fn new() -> Self {
        CowMap { first: None, later: None, len: 0 }
    }

    /// An empty one with room for a whole chunk.
    pub(crate) fn with_room() -> Self {
        CowMap { first: Some(Arc::new(Chunk::with_capacity(CHUNK_MAX))), ..CowMap::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Drops the map chunk by chunk, and calls `pause` after each one.
    pub(crate) fn drop_incrementally(self, pause: &mut impl FnMut()) {
        let later = self.later.map(|later| later.chunks).unwrap_or_default();
        for chunk in self.first.into_iter().chain(later.into_iter().map(|(_, chunk)| chunk)) {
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

    /// Prefetches the first chunk, which is all of a small map. Unlike the reads of a search, these do not depend on each other.
    pub(crate) fn prefetch(&self)
    where
        K: Copy,
    {
        let Some(chunk) = self.first.as_deref() else { return };
        let per_line = (CACHE_LINE_BYTES / size_of::<(K, V)>()).max(1);
        chunk.iter().step_by(per_line).chain(chunk.back()).for_each(|(key, _)| _ = black_box(*key));
    }

    /// From this entry of this chunk on. Written out, since adapters around adapters take the compiler long for every map.
    fn iter_from(&self, mut chunk: usize, mut entry: usize) -> impl Iterator<Item = (&K, &V)> {
        std::iter::from_fn(move || {
            loop {
                if let Some((key, value)) = self.chunk(chunk)?.get(entry) {
                    entry += 1;
                    return Some((key, value));
                }
                (chunk, entry) = (chunk + 1, 0);
            }
        })
    }

    /// 0 is the first.
    fn chunk(&self, at: usize) -> Option<&Chunk<K, V>> {
        match at.checked_sub(1) {
            None => self.first.as_deref(),
            Some(at) => self.later.as_ref()?.chunks.get(at).map(|(_, chunk)| &**chunk),
        }
    }
}

impl<K: Ord + Clone, V: Clone> CowMap<K, V> {
    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let chunk = self.chunk(self.place(key).map_or(0, |at| at + 1))?;
        let at = position(chunk, key).ok()?;
        Some(&chunk[at].1)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let chunk = self.existing_chunk_mut(key)?;
        let at = position(chunk, key).ok()?;
        Some(&mut Arc::make_mut(chunk)[at].1)
    }

    /// Returns the value that it replaces, if any.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let chunk = self.chunk_mut(&key);
        let at = match position(chunk, &key) {
            Ok(at) => return Some(std::mem::replace(&mut Arc::make_mut(chunk)[at].1, value)),
            Err(at) => at,
        };
        let entries = Arc::make_mut(chunk);
        if entries.len() < CHUNK_MAX {
            // The counter of a limit of the whole resource stays alone.
            if entries.is_empty() {
                entries.reserve_exact(1);
            }
            entries.insert(at, (key, value));
        } else if at == CHUNK_MAX {
            // Keys that only ever rise (permit ids, times) leave full chunks behind, not half-full ones.
            self.later.get_or_insert_default().add_alone((key, value));
        } else {
            let mut upper = entries.split_off(CHUNK_MAX / 2);
            match at.checked_sub(CHUNK_MAX / 2) {
                Some(at) => upper.insert(at, (key, value)),
                None => entries.insert(at, (key, value)),
            }
            self.later.get_or_insert_default().add(upper[0].0.clone(), Arc::new(upper));
        }
        self.len += 1;
        None
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let chunk = self.existing_chunk_mut(key)?;
        let at = position(chunk, key).ok()?;
        let entries = Arc::make_mut(chunk);
        let (_, value) = entries.remove(at)?;
        if entries.is_empty() {
            self.drop_chunk(key);
        }
        self.len -= 1;
        Some(value)
    }

    /// The entries whose key is greater than `key`; all without one.
    pub(crate) fn iter_after(&self, key: Option<&K>) -> impl Iterator<Item = (&K, &V)> {
        let chunk = key.and_then(|key| self.place(key)).map_or(0, |at| at + 1);
        let passed = key.zip(self.chunk(chunk));
        let passed = passed.map_or(0, |(key, chunk)| chunk.partition_point(|(other, _)| other <= key));
        self.iter_from(chunk, passed)
    }

    /// Which of the later chunks the key belongs to, if it belongs to one.
    fn place(&self, key: &K) -> Option<usize> {
        self.later.as_ref().filter(|_| !is_within(self.first.as_ref(), key))?.place(key)
    }

    /// The chunk that the key belongs to.
    fn chunk_mut(&mut self, key: &K) -> &mut Arc<Chunk<K, V>> {
        match (self.place(key), &mut self.later) {
            (Some(at), Some(later)) => &mut later.chunks[at].1,
            _ => self.first.get_or_insert_default(),
        }
    }

    /// The same, but an empty map allocates nothing and reads no chunk.
    fn existing_chunk_mut(&mut self, key: &K) -> Option<&mut Arc<Chunk<K, V>>> {
        (self.len > 0).then(|| self.chunk_mut(key))
    }

    /// Drops the chunk that the key belonged to. The first chunk stays if no other can replace it, so that an entry which is
    /// added and removed over and over need not allocate.
    fn drop_chunk(&mut self, key: &K) {
        let at = self.place(key);
        let Some(later) = &mut self.later else { return };
        if let Some(at) = at {
            later.spare = later.chunks.remove(at).map(|(_, chunk)| chunk);
        } else if let Some((_, next)) = later.chunks.pop_front() {
            later.spare = self.first.replace(next);
        }
    }
}

impl<K: Ord + Clone, V: Clone> Later<K, V> {
    /// Adds a chunk of one entry.
    fn add_alone(&mut self, entry: (K, V)) {
        let bound = entry.0.clone();
        let mut chunk = self.spare.take().unwrap_or_else(|| Arc::new(Chunk::with_capacity(CHUNK_MAX)));
        Arc::make_mut(&mut chunk).push_back(entry);
        self.add(bound, chunk);
    }

    fn add(&mut self, bound: K, chunk: Arc<Chunk<K, V>>) {
        let at = self.place(&bound).map_or(0, |before| before + 1);
        self.chunks.insert(at, (bound, chunk));
    }

    /// The last chunk whose bound is not above the key. Keys that rise with time belong to the very last.
    fn place(&self, key: &K) -> Option<usize> {
        match self.chunks.back() {
            Some((bound, _)) if bound <= key => Some(self.chunks.len() - 1),
            _ => self.chunks.partition_point(|(bound, _)| bound <= key).checked_sub(1),
        }
    }
}

/// Whether the key certainly belongs to the first chunk, by its last entry alone.
fn is_within<K: Ord, V>(first: Option<&Arc<Chunk<K, V>>>, key: &K) -> bool {
    first.and_then(|first| first.back()).is_some_and(|(last, _)| key <= last)
}

/// Where a key is, or would be inserted. Keys that rise with time are inserted at the end and removed at the front, so both
/// ends are checked first.
fn position<K: Ord, V>(chunk: &Chunk<K, V>, key: &K) -> Result<usize, usize> {
    if chunk.back().is_none_or(|(last, _)| last < key) {
        return Err(chunk.len());
    }
    if chunk.front().is_some_and(|(first, _)| first == key) {
        return Ok(0);
    }
    chunk.binary_search_by(|(other, _)| other.cmp(key))
}

/// Equal when the entries are: how they are divided into chunks depends on the history and means nothing.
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
        fn behaves_as_a_b_tree_map_and_copies_do_not_notice_changes(
            changes in prop::collection::vec((0u16..400, any::<bool>()), 0..1500),
            copy_at in 0usize..1500,
        ) {
            let (mut map, mut model) = (CowMap::default(), BTreeMap::new());
            let mut copy = (map.clone(), model.clone());
            for (step, (key, insert)) in changes.into_iter().enumerate() {
                if step == copy_at {
                    copy = (map.clone(), model.clone());
                }
                match insert {
                    true => prop_assert_eq!(map.insert(key, step), model.insert(key, step)),
                    false => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
                prop_assert_eq!(map.get(&key), model.get(&key));
                prop_assert_eq!(map.first(), model.first_key_value());
            }
            for (map, model) in [(map, model), copy] {
                prop_assert_eq!(map.len(), model.len());
                prop_assert!(map.iter().eq(model.iter()));
                prop_assert!(map.iter_after(Some(&200)).eq(model.range(201..)));
                let decoded: CowMap<u16, usize> = minicbor::decode(&minicbor::to_vec(&map).unwrap()).unwrap();
                prop_assert_eq!(decoded, map.clone());
                let (chunks, mut pauses) = (map.len().div_ceil(CHUNK_MAX), 0);
                map.drop_incrementally(&mut || pauses += 1);
                prop_assert!(pauses >= chunks);
            }
        }
    }
}
