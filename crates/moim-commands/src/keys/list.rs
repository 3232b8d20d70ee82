//! The view of a list.

use std::ops::Range;

use bytes::Bytes;
use moim_core::object::Element;

super::collections::view! {
    /// Items, ranked from the left.
    List
}

impl List {
    /// Returns the item with this rank.
    pub fn at(&self, rank: usize) -> Option<&Bytes> {
        self.0.at(rank).map(Element::value)
    }

    /// Iterates over all items.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Bytes> + ExactSizeIterator + Clone {
        self.range(0..self.len())
    }

    /// Iterates over the items with these ranks.
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = &Bytes> + ExactSizeIterator + Clone {
        self.0.range(ranks).map(Element::value)
    }

    /// Adds an item at the left end.
    pub fn push_front(&mut self, item: Bytes) {
        self.insert(0, item);
    }

    /// Adds an item at the right end.
    pub fn push_back(&mut self, item: Bytes) {
        self.insert(self.len(), item);
    }

    /// Inserts an item so that it has this rank. The rank must not exceed the length.
    pub fn insert(&mut self, rank: usize, item: Bytes) {
        self.0.insert_item(rank, item);
    }

    /// Replaces the item with this rank. Returns whether there is such an item.
    pub fn set(&mut self, rank: usize, item: Bytes) -> bool {
        self.0.replace_item(rank, item)
    }

    /// Removes and returns the item at the left end.
    pub fn pop_front(&mut self) -> Option<Bytes> {
        self.remove(0)
    }

    /// Removes and returns the item at the right end.
    pub fn pop_back(&mut self) -> Option<Bytes> {
        self.remove(self.len().checked_sub(1)?)
    }

    /// Removes and returns the item with this rank.
    pub fn remove(&mut self, rank: usize) -> Option<Bytes> {
        self.0.remove_at(rank).map(|item| item.value().clone())
    }

    /// Removes the items with these ranks.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        self.0.remove_range(ranks);
    }

    /// Removes the items with these ranks, which must ascend and exist.
    pub fn remove_ranks(&mut self, ranks: &[usize]) {
        self.0.remove_ranks(ranks);
    }
}
