//! An ordered map for a few entries.
//!
//! A `BTreeMap` allocates space for eleven entries. The maps of a credential usually have one.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Index;
use std::{iter, mem, slice};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A sorted slice of entries. Its methods and its encoding are those of a `BTreeMap`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SmallMap<K, V>(Box<[(K, V)]>);

#[allow(missing_docs, reason = "as in BTreeMap")]
impl<K: Ord, V> SmallMap<K, V> {
    pub fn get<Q: Eq + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let entry = self.0.iter().find(|(k, _)| k.borrow() == key);
        entry.map(|(_, value)| value)
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let entry = self.0.iter_mut().find(|(k, _)| k == key);
        entry.map(|(_, value)| value)
    }

    pub fn contains_key<Q: Eq + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> + Clone {
        self.into_iter()
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> + Clone {
        self.0.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.0.iter().map(|(_, value)| value)
    }

    pub fn retain(&mut self, keep: impl Fn(&K, &V) -> bool) {
        let entries = mem::take(&mut self.0).into_iter();
        self.0 = entries.filter(|(key, value)| keep(key, value)).collect();
    }
}

impl<K, V> From<BTreeMap<K, V>> for SmallMap<K, V> {
    fn from(map: BTreeMap<K, V>) -> Self {
        // `collect` would allocate space for four entries first.
        let mut entries = Vec::with_capacity(map.len());
        entries.extend(map);
        Self(entries.into())
    }
}

impl<K: Ord, V> From<SmallMap<K, V>> for BTreeMap<K, V> {
    fn from(map: SmallMap<K, V>) -> Self {
        map.0.into_iter().collect()
    }
}

impl<K: Ord, V> Extend<(K, V)> for SmallMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        let mut map = BTreeMap::from_iter(mem::take(&mut self.0));
        map.extend(entries);
        *self = map.into();
    }
}

impl<'a, K, V> IntoIterator for &'a SmallMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = iter::Map<slice::Iter<'a, (K, V)>, fn(&(K, V)) -> (&K, &V)>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter().map(|(key, value)| (key, value))
    }
}

impl<K: Ord + Borrow<Q>, Q: Eq + ?Sized, V> Index<&Q> for SmallMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the key is in the map")
    }
}

impl<K: Serialize, V: Serialize> Serialize for SmallMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Deserialize<'de> for SmallMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::{decode, encode};

    #[test]
    fn a_changed_map_has_the_same_bytes_as_a_btree_map() {
        let mut tree = BTreeMap::from([(2, 20), (4, 40), (6, 60)]);
        let mut small = SmallMap::from(tree.clone());
        tree.extend([(4, 41), (1, 10)]);
        small.extend([(4, 41), (1, 10)]);
        tree.retain(|key, _| *key != 2);
        small.retain(|key, _| *key != 2);
        assert_eq!(encode(&small), encode(&tree));
        assert_eq!(decode(&encode(&tree)), Ok(small));
    }
}
