//! A small sorted map in a vector without spare capacity. Most resources need only one entry, and a
//! `BTreeMap` would allocate room for eleven.

use std::borrow::Borrow;

use minicbor::{Decode, Decoder, Encode, Encoder};

/// A map with few entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SmallMap<K, V>(Vec<(K, V)>);

impl<K: Ord, V> SmallMap<K, V> {
    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&(K, V)>
    where
        K: Borrow<Q>,
    {
        self.position(key).ok().map(|index| &self.0[index])
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.position(key).ok().map(|index| &mut self.0[index].1)
    }

    pub(crate) fn or_default(&mut self, key: &K) -> &mut V
    where
        K: Clone,
        V: Default,
    {
        let index = self.position(key).unwrap_or_else(|index| {
            self.0.reserve_exact(1);
            self.0.insert(index, (key.clone(), V::default()));
            index
        });
        &mut self.0[index].1
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&K) -> bool) {
        self.0.retain(|(key, _)| keep(key));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.0.iter_mut().map(|(key, value)| (&*key, value))
    }

    fn position<Q: Ord + ?Sized>(&self, key: &Q) -> Result<usize, usize>
    where
        K: Borrow<Q>,
    {
        self.0.binary_search_by(|(other, _)| other.borrow().cmp(key))
    }
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        SmallMap(Vec::new())
    }
}

/// Encoded like any map.
impl<C, K: Encode<C>, V: Encode<C>> Encode<C> for SmallMap<K, V> {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut Encoder<W>,
        ctx: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.map(self.0.len() as u64)?;
        for (key, value) in &self.0 {
            key.encode(e, ctx)?;
            value.encode(e, ctx)?;
        }
        Ok(())
    }
}

impl<'b, C, K: Decode<'b, C> + Ord + Clone, V: Decode<'b, C> + Default> Decode<'b, C> for SmallMap<K, V> {
    fn decode(d: &mut Decoder<'b>, ctx: &mut C) -> Result<Self, minicbor::decode::Error> {
        let entries = d.map()?.ok_or_else(|| minicbor::decode::Error::message("a map without its length"))?;
        let mut map = SmallMap::default();
        for _ in 0..entries {
            let key = K::decode(d, ctx)?;
            *map.or_default(&key) = V::decode(d, ctx)?;
        }
        Ok(map)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_small_map_is_sorted_and_encoded_like_a_btree_map() {
        let mut map = SmallMap::<String, u8>::default();
        let mut model = BTreeMap::new();
        for (key, value) in [("b", 1), ("", 2), ("c", 3), ("b", 4)] {
            *map.or_default(&key.to_string()) = value;
            model.insert(key.to_string(), value);
        }
        assert!(map.iter().eq(model.iter()));
        assert_eq!(map.get("c"), Some(&("c".to_string(), 3)));
        assert_eq!(map.get_mut("d"), None);
        let bytes = minicbor::to_vec(&map).unwrap();
        assert_eq!(bytes, minicbor::to_vec(&model).unwrap());
        assert_eq!(minicbor::decode::<SmallMap<String, u8>>(&bytes).unwrap(), map);
        map.retain(|key| key != "b");
        assert!(map.iter_mut().map(|(key, _)| key.as_str()).eq(["", "c"]));
    }
}
