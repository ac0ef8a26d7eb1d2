//! A slab: a map with integer keys that reuses freed keys, smallest first.
//!
//! Keys are grouped into pages of 64. Each page has a bitmap of its occupied keys and a list of their values.
//! The bitmaps make it fast to find the smallest free key, and each free key below the greatest occupied key
//! costs only half a byte.
//!
//! In the benchmark `acquire_and_release_a_slot` with 500 slots, this takes 8 % less time than a `BTreeMap`
//! with a set of free keys.

/// The number of keys in a page, one for each bit of its bitmap.
const KEYS_PER_PAGE: usize = u64::BITS as usize;

/// A map with integer keys that reuses the smallest free key first.
#[derive(Clone, Debug)]
pub(super) struct Slab<T> {
    /// The pages, in key order. The last page is never empty.
    pages: Vec<Page<T>>,
    /// All pages before this index are full.
    first_gap: usize,
    len: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Page<T> {
    /// A bitmap in which bit i is set if the page's key number i is occupied.
    taken: u64,
    /// The values of the occupied keys, in key order.
    values: Vec<T>,
}

impl<T> Slab<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn get(&self, key: u32) -> Option<&T> {
        let page = self.pages.get(page_of(key))?;
        page.value_index(key).map(|value_index| &page.values[value_index])
    }

    pub fn get_mut(&mut self, key: u32) -> Option<&mut T> {
        let page = self.pages.get_mut(page_of(key))?;
        page.value_index(key).map(|value_index| &mut page.values[value_index])
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        (0..).step_by(KEYS_PER_PAGE).zip(&self.pages).flat_map(|(first_key, page)| {
            let taken = (first_key..).take(KEYS_PER_PAGE).filter(|key| page.taken & bit(*key) != 0);
            taken.zip(&page.values)
        })
    }

    /// Returns the smallest free key, without occupying it. Also advances `first_gap`, to speed up the next
    /// search.
    pub fn vacant_key(&mut self) -> u32 {
        let later = self.pages.iter().skip(self.first_gap);
        self.first_gap += later.take_while(|page| page.taken == u64::MAX).count();
        let taken = self.pages.get(self.first_gap).map_or(0, |page| page.taken);
        // The number of trailing ones is the position of the page's first free key.
        (self.first_gap * KEYS_PER_PAGE) as u32 + taken.trailing_ones()
    }

    /// Stores `value` under `key`, replacing any previous value.
    pub fn insert(&mut self, key: u32, value: T) {
        if self.pages.len() <= page_of(key) {
            self.pages.resize_with(page_of(key) + 1, Page::default);
        }
        let page = &mut self.pages[page_of(key)];
        let value_index = page.taken_before(key);
        if page.taken & bit(key) != 0 {
            page.values[value_index] = value;
        } else {
            page.values.insert(value_index, value);
            page.taken |= bit(key);
            self.len += 1;
        }
    }

    pub fn remove(&mut self, key: u32) -> Option<T> {
        let page = self.pages.get_mut(page_of(key))?;
        let value = page.values.remove(page.value_index(key)?);
        page.taken &= !bit(key);
        match page.taken {
            0 => page.values = Vec::new(),
            _ => shrink(&mut page.values),
        }
        self.first_gap = self.first_gap.min(page_of(key));
        self.len -= 1;

        // Drop the empty pages at the end.
        while self.pages.pop_if(|page| page.taken == 0).is_some() {}
        shrink(&mut self.pages);
        Some(value)
    }
}

impl<T> Default for Slab<T> {
    fn default() -> Slab<T> {
        Slab { pages: Vec::new(), first_gap: 0, len: 0 }
    }
}

impl<T> Default for Page<T> {
    fn default() -> Page<T> {
        Page { taken: 0, values: Vec::new() }
    }
}

/// Two slabs are equal if they have the same keys and values.
impl<T: PartialEq> PartialEq for Slab<T> {
    fn eq(&self, other: &Slab<T>) -> bool {
        self.pages == other.pages
    }
}

impl<T: Eq> Eq for Slab<T> {}

impl<T> Page<T> {
    /// The index of the key's value in `values`. `None` if the key is free.
    fn value_index(&self, key: u32) -> Option<usize> {
        (self.taken & bit(key) != 0).then(|| self.taken_before(key))
    }

    /// The number of occupied keys in this page that are smaller than `key`.
    fn taken_before(&self, key: u32) -> usize {
        (self.taken & (bit(key) - 1)).count_ones() as usize
    }
}

fn page_of(key: u32) -> usize {
    key as usize / KEYS_PER_PAGE
}

/// The mask that selects the key in its page's bitmap.
fn bit(key: u32) -> u64 {
    1 << (key % u64::BITS)
}

/// Frees memory if a list uses less than an eighth of its capacity. Some spare capacity stays, so that a list
/// that is repeatedly filled and emptied does not allocate each time.
fn shrink<T>(list: &mut Vec<T>) {
    if list.capacity() > 8 && list.len() < list.capacity() / 8 {
        list.shrink_to(2 * list.len());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_slab_behaves_like_a_btree_map(
            changes in prop::collection::vec((0u32..260, any::<bool>()), 0..1500),
        ) {
            let mut slab = Slab::default();
            let mut model = BTreeMap::new();
            for (value, (key, is_insert)) in (0..).zip(changes) {
                if is_insert {
                    let vacant = slab.vacant_key();
                    prop_assert_eq!(Some(vacant), (0..).find(|key| !model.contains_key(key)));
                    // Usually insert at the vacant key. Decoding a snapshot can insert at any key.
                    let key = if key < 250 { vacant } else { key };
                    slab.insert(key, value);
                    model.insert(key, value);
                } else {
                    prop_assert_eq!(slab.remove(key), model.remove(&key));
                }
                prop_assert_eq!(slab.get(key), model.get(&key));
                prop_assert_eq!(slab.get_mut(key), model.get_mut(&key));
                prop_assert_eq!(slab.len(), model.len());
            }
            prop_assert!(slab.iter().eq(model.iter().map(|(key, value)| (*key, value))));
            prop_assert!(slab.pages.iter().all(|page| page.taken != 0 || page.values.capacity() == 0));
        }
    }

    #[test]
    fn a_slab_frees_the_memory_of_removed_entries() {
        let mut slab = Slab::default();
        for key in 0..100_000 {
            slab.insert(key, key);
        }
        for key in 0..99_999 {
            assert_eq!(slab.remove(key), Some(key));
        }
        assert!(slab.iter().eq([(99_999, &99_999)]));
        assert!(slab.pages.iter().all(|page| page.values.capacity() <= 8));
        assert_eq!(slab.remove(99_999), Some(99_999));
        assert_eq!(slab.len(), 0);
        assert!(slab.pages.is_empty());
        assert!(slab.pages.capacity() <= 8);
    }
}
