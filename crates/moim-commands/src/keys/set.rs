//! The view of a set.

use std::ops::Range;

use bytes::Bytes;
use moim_core::object::Element;

super::collections::view! {
    /// Members, ranked by name.
    Set
}

impl Set {
    /// Whether the set has this member.
    pub fn contains(&self, member: &[u8]) -> bool {
        self.0.get(member).is_some()
    }

    /// Returns the member with this rank.
    pub fn at(&self, rank: usize) -> Option<&Bytes> {
        self.0.at(rank).map(Element::name)
    }

    /// Returns the rank of the first member that is not less than `member`.
    pub fn rank_from(&self, member: &[u8]) -> usize {
        self.0.rank_from(member)
    }

    /// Iterates over all members.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Bytes> + ExactSizeIterator + Clone {
        self.range(0..self.len())
    }

    /// Iterates over the members with these ranks.
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = &Bytes> + ExactSizeIterator + Clone {
        self.0.range(ranks).map(Element::name)
    }

    /// Adds a member, and returns whether it is new. Adding an existing member is not a change.
    pub fn insert(&mut self, member: Bytes) -> bool {
        !self.contains(&member) && self.0.put_member(member)
    }

    /// Like [`Self::insert`], but writes an existing member again.
    pub(crate) fn put(&mut self, member: Bytes) -> bool {
        self.0.put_member(member)
    }

    /// Removes a member, and returns whether it existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.0.remove(member).is_some()
    }

    /// Removes members, and returns the number of those that existed.
    pub fn remove_all<'a>(
        &mut self,
        names: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
    ) -> usize {
        self.0.remove_names(names)
    }

    /// Removes the members with these ranks, which must ascend and exist.
    pub fn remove_ranks(&mut self, ranks: &[usize]) {
        self.0.remove_ranks(ranks);
    }
}
