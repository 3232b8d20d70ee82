//! A memory table's range deletions, which hide keys in all older tables.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

/// Disjoint key ranges, as a map from start to end.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ranges(BTreeMap<Bytes, Bytes>);

impl Ranges {
    /// Adds a range that is not empty.
    pub(crate) fn add(&mut self, mut from: Bytes, mut to: Bytes) {
        // Merge with every range that touches the new one, starting with the last that begins before it.
        if let Some((start, end)) = self.0.range::<Bytes, _>(..=&from).next_back()
            && *end >= from
        {
            to = to.max(end.clone());
            from = start.clone();
        }
        let touched: Vec<Bytes> =
            self.0.range::<Bytes, _>(&from..=&to).map(|(start, _)| start.clone()).collect();
        for start in touched {
            if let Some(end) = self.0.remove(&start) {
                to = to.max(end);
            }
        }
        self.0.insert(from, to);
    }

    /// All ranges, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.0.iter()
    }

    /// Whether there are no ranges.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a range contains the key.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.end_of(key).is_some()
    }

    /// Returns the end of the range that contains the key.
    pub(crate) fn end_of(&self, key: &[u8]) -> Option<&Bytes> {
        let until_key = (Bound::Unbounded, Bound::Included(key));
        let (_, end) = self.0.range::<[u8], _>(until_key).next_back()?;
        (key < &end[..]).then_some(end)
    }

    /// Adds all ranges of `other`.
    pub(crate) fn extend(&mut self, other: Self) {
        for (from, to) in other.0 {
            self.add(from, to);
        }
    }

    /// Returns the ranges that overlap `from..to`, unclipped.
    pub(super) fn within(&self, from: &Bytes, to: &Bytes) -> Self {
        let mut within = Self::default();
        let before = self.0.range::<Bytes, _>(..from).next_back().filter(|(_, end)| *end > from);
        let inside = if from < to { Some(self.0.range::<Bytes, _>(from..to)) } else { None };
        for (start, end) in before.into_iter().chain(inside.into_iter().flatten()) {
            within.0.insert(start.clone(), end.clone());
        }
        within
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_that_touch_become_one() {
        let mut ranges = Ranges::default();
        for (from, to) in [("b", "d"), ("f", "h"), ("x", "z"), ("d", "e"), ("a", "g"), ("c", "d")] {
            ranges.add(from.into(), to.into());
        }
        let all: Vec<_> = ranges.0.iter().map(|(from, to)| (&from[..], &to[..])).collect();
        assert_eq!(all, [(&b"a"[..], &b"h"[..]), (b"x", b"z")]);
        assert!(ranges.covers(b"a") && ranges.covers(b"gz") && !ranges.covers(b"h"));
    }
}
