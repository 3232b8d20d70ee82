//! The view of a sorted set.

use std::ops::Range;

use bytes::Bytes;
use moim_core::object::Element;

super::collections::view! {
    /// Members and their scores, ranked by score and then by name. A score is never NaN.
    SortedSet
}

fn pair(member: &Element) -> (&Bytes, f64) {
    (member.name(), member.score())
}

impl SortedSet {
    /// Returns the score of a member.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.0.get(member).map(Element::score)
    }

    /// Returns the rank of a member.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        self.0.rank_by_score(member)
    }

    /// Returns the member and score with this rank.
    pub fn at(&self, rank: usize) -> Option<(&Bytes, f64)> {
        self.range(rank..self.len()).next()
    }

    /// Returns the number of leading members for which `is_before` holds. This is a binary search, so the result is
    /// meaningful only if `is_before` holds for no later member.
    pub fn partition_point(&self, mut is_before: impl FnMut(&[u8], f64) -> bool) -> usize {
        self.0.partition_by_score(|member| is_before(member.name(), member.score()))
    }

    /// Iterates over all members and scores.
    pub fn iter(
        &self,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, f64)> + ExactSizeIterator + Clone {
        self.range(0..self.len())
    }

    /// Iterates over the members and scores with these ranks.
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, f64)> + ExactSizeIterator + Clone {
        self.0.range_by_score(ranks).map(pair)
    }

    /// Iterates over all members and scores in the order of names.
    pub fn by_name(
        &self,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, f64)> + ExactSizeIterator + Clone {
        self.0.range(0..self.len()).map(pair)
    }

    /// Sets the score of a member, and returns its old score.
    pub fn insert(&mut self, member: Bytes, score: f64) -> Option<f64> {
        self.0.put_score(member, score, None)
    }

    /// Sets a score to `sum`, which the caller has computed by adding `amount`. Concurrent additions add up.
    pub fn add(&mut self, member: Bytes, sum: f64, amount: f64) {
        self.0.put_score(member, sum, Some(amount));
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

    /// Removes the members with these ranks.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        self.0.remove_by_score(ranks);
    }
}
