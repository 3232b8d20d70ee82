//! The view of a hash.

use std::ops::Range;

use bytes::Bytes;
use moim_core::object::{Amount, Element};

super::collections::view! {
    /// Fields and their values, ranked by name.
    Hash
}

/// The largest hash that keeps the order of insertion. This is the default of Redis's `hash-max-listpack-entries`.
const ORDERED_FIELDS_MAX: usize = 512;

fn pair(field: &Element) -> (&Bytes, &Bytes) {
    (field.name(), field.value())
}

impl Hash {
    /// Returns the view of contents that are a hash.
    pub(crate) fn of(contents: &crate::Contents) -> Self {
        Self(contents.clone())
    }

    /// Returns the value of a field.
    pub fn get(&self, name: &[u8]) -> Option<&Bytes> {
        self.0.get(name).map(Element::value)
    }

    /// Returns the name and value of the field with this rank.
    pub fn at(&self, rank: usize) -> Option<(&Bytes, &Bytes)> {
        self.0.at(rank).map(pair)
    }

    /// Returns the rank of the first field whose name is not less than `name`.
    pub fn rank_from(&self, name: &[u8]) -> usize {
        self.0.rank_from(name)
    }

    /// Iterates over all names and values. As in Redis, a small hash lists its fields in the order in which they were
    /// first set.
    pub fn iter(
        &self,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, &Bytes)> + ExactSizeIterator + Clone {
        let mut fields: Vec<&Element> = self.0.range(0..self.len()).collect();
        if fields.len() <= ORDERED_FIELDS_MAX {
            fields.sort_by_key(|field| field.ordinal());
        }
        fields.into_iter().map(pair)
    }

    /// Iterates over the names and values with these ranks.
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, &Bytes)> + ExactSizeIterator + Clone {
        self.0.range(ranks).map(pair)
    }

    /// Sets a field, and returns whether it is new.
    pub fn insert(&mut self, name: Bytes, value: Bytes) -> bool {
        self.0.put_field(name, value, None)
    }

    /// Sets a field to `sum`, which the caller has computed by adding `amount`. Concurrent additions add up.
    pub fn add(&mut self, name: Bytes, sum: Bytes, amount: Amount) {
        self.0.put_field(name, sum, Some(amount));
    }

    /// Removes a field, and returns whether it existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.0.remove(name).is_some()
    }
}
