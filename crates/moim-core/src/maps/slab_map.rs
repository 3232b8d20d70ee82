//! [`SlabMap`]: an ordered map whose B-tree does not depend on the type of its values.

use std::borrow::Borrow;
use std::collections::{BTreeMap, btree_map};
use std::ops::{Index, RangeBounds};
use std::{fmt, vec};

use super::slab::Slab;

/// An ordered map of any size. All such maps with one key type share the code of `BTreeMap<K, u32>`.
///
/// The map returns memory when three quarters of its slots are vacant. That moves all remaining
/// values, which adds constant time to each removal on average.
#[derive(Clone)]
pub struct SlabMap<K, V> {
    /// The position of each key's value. Every value has exactly one key.
    index: BTreeMap<K, u32>,
    pub(super) slab: Slab<V>,
}

impl<K, V> SlabMap<K, V> {
    /// Creates an empty map without allocating.
    pub const fn new() -> Self {
        Self { index: BTreeMap::new(), slab: Slab::new() }
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.index.len()
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    /// Removes all entries, and frees their memory.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// The entries in key order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { index: self.index.iter(), slab: &self.slab }
    }

    /// The keys in order.
    pub fn keys(&self) -> btree_map::Keys<'_, K, u32> {
        self.index.keys()
    }

    /// The values in key order.
    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.index.values().map(|&at| self.slab.get(at))
    }

    /// Returns the values in key order.
    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    fn compact_if_sparse(&mut self) {
        if self.slab.is_sparse(self.index.len()) {
            self.slab.compact(&mut self.index.values_mut());
        }
    }
}

impl<K: Ord, V> SlabMap<K, V> {
    /// Whether the map has this key.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.index.contains_key(key)
    }

    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.index.get(key).map(|&at| self.slab.get(at))
    }

    /// The mutable value of a key.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.index.get(key).map(|&at| self.slab.get_mut(at))
    }

    /// The entries in a range of keys, in order.
    pub fn range(&self, keys: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        self.index.range(keys).map(|(key, &at)| (key, self.slab.get(at)))
    }

    /// Sets the value of a key, and returns its previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let previous = self.index.insert(key, self.slab.insert(value))?;
        Some(self.slab.remove(previous))
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let value = self.slab.remove(self.index.remove(key)?);
        self.compact_if_sparse();
        Some(value)
    }

    /// Keeps the entries for which `keep` returns true. It is called in key order.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        let slab = &mut self.slab;
        retain_positions(&mut self.index, &mut |key, at| {
            let is_kept = keep(key, slab.get_mut(at));
            if !is_kept {
                slab.remove(at);
            }
            is_kept
        });
        self.compact_if_sparse();
    }

    /// Removes the entries for which `is_removed` returns true, and returns them in key order.
    pub fn remove_if(
        &mut self,
        mut is_removed: impl FnMut(&K, &mut V) -> bool,
    ) -> vec::IntoIter<(K, V)>
    where
        K: Clone,
    {
        let mut removed = Vec::new();
        let slab = &mut self.slab;
        retain_positions(&mut self.index, &mut |key, at| {
            let is_kept = !is_removed(key, slab.get_mut(at));
            if !is_kept {
                removed.push((key.clone(), slab.remove(at)));
            }
            is_kept
        });
        self.compact_if_sparse();
        removed.into_iter()
    }

    /// Looks up a key once, to change or to insert its value.
    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { position: self.index.entry(key), slab: &mut self.slab }
    }
}

/// Takes a trait object, so that the walk through the tree is compiled once for each key type.
#[inline]
fn retain_positions<K: Ord>(index: &mut BTreeMap<K, u32>, keep: &mut dyn FnMut(&K, u32) -> bool) {
    if !index.is_empty() {
        index.retain(|key, at| keep(key, *at));
    }
}

/// The place of a key in a [`SlabMap`], with or without a value.
pub struct Entry<'a, K, V> {
    position: btree_map::Entry<'a, K, u32>,
    slab: &'a mut Slab<V>,
}

impl<'a, K: Ord, V> Entry<'a, K, V> {
    /// Returns the value. If there is none, inserts the result of `make` first.
    pub fn or_insert_with(self, make: impl FnOnce() -> V) -> &'a mut V {
        let at = *self.position.or_insert_with(|| self.slab.insert(make()));
        self.slab.get_mut(at)
    }

    /// Returns the value. If there is none, inserts `value` first.
    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    /// Returns the value. If there is none, inserts the default first.
    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

/// The entries of a [`SlabMap`] in key order.
pub struct Iter<'a, K, V> {
    index: btree_map::Iter<'a, K, u32>,
    slab: &'a Slab<V>,
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        self.index.next().map(|(key, &at)| (key, self.slab.get(at)))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.index.size_hint()
    }
}

/// The entries of a consumed [`SlabMap`] in key order.
pub struct IntoIter<K, V> {
    index: btree_map::IntoIter<K, u32>,
    slab: Slab<V>,
}

impl<K, V> Iterator for IntoIter<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<Self::Item> {
        self.index.next().map(|(key, at)| (key, self.slab.remove(at)))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.index.size_hint()
    }
}

impl<K, V> Default for SlabMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SlabMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for SlabMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map has the key")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SlabMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SlabMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K, V> IntoIterator for SlabMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> Self::IntoIter {
        IntoIter { index: self.index.into_iter(), slab: self.slab }
    }
}

impl<'a, K, V> IntoIterator for &'a SlabMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}
