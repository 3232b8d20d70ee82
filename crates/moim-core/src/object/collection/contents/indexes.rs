//! The second orders of a collection's elements: by score, and by the hash that a scan follows.
//!
//! An index is built at its first use. Clones of the contents share it, and changes keep it up to date.

use std::ops::Range;
use std::sync::Arc;

use super::super::stream::owner_key;
use super::super::tree::Tree;
use super::{Contents, Element, Elements, Kind};

/// The bits of a scan's cursor. Some clients parse a cursor as a double, which holds 53 bits.
const CURSOR_BITS: u32 = 52;

/// An element, after its position in a scan.
pub(super) type Scanned = (u64, Arc<Element>);

impl Contents {
    /// Iterates over the members of a sorted set that have these ranks in the order of scores.
    pub fn range_by_score(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = &Element> + ExactSizeIterator + Clone {
        self.score_index().range(ranks).map(Arc::as_ref)
    }

    /// Returns the number of leading members, in the order of scores, for which `is_before` holds.
    pub fn partition_by_score(&self, mut is_before: impl FnMut(&Element) -> bool) -> usize {
        self.score_index().partition_point(|element| is_before(element))
    }

    /// Returns the rank of a member in the order of scores.
    pub fn rank_by_score(&self, name: &[u8]) -> Option<usize> {
        self.get(name).map(|member| score_rank(self.score_index(), member))
    }

    pub(super) fn score_index(&self) -> &Elements {
        self.by_score.get_or_init(|| {
            let indexed = self.elements.iter().filter(|element| element.is_indexed());
            if self.kind == Kind::Stream {
                let mut pending: Vec<_> = indexed.map(|it| (owner_key(it), it)).collect();
                pending.sort_by_key(|(owner, _)| *owner);
                return pending
                    .into_iter()
                    .map(|(_, it)| Arc::clone(it))
                    .collect::<Vec<_>>()
                    .into();
            }
            // The elements are in the order of names, so a stable sort compares only numbers.
            let mut members: Vec<_> = indexed.map(|it| (sort_key(it), Arc::clone(it))).collect();
            members.sort_by_key(|(key, _)| *key);
            members.into_iter().map(|(_, member)| member).collect::<Vec<_>>().into()
        })
    }

    /// Whether [`Self::scan`] has its index. Otherwise its next call takes O(n log n).
    pub fn has_scan_index(&self) -> bool {
        self.by_hash.get().is_some()
    }

    /// Returns the next cursor, and the `count` fields or members from `cursor` on. The last cursor is 0.
    ///
    /// A cursor is a hash of a name, so it stays valid when the collection changes. Elements with the same hash are on the
    /// same page.
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Vec<&Element>) {
        let index = self.by_hash.get_or_init(|| {
            let mut all: Vec<_> = self.elements.iter().map(scanned).collect();
            all.sort_by_key(|(hash, _)| *hash);
            all.into()
        });
        let start = index.partition_point(|(hash, _)| *hash < cursor);
        let last = index.get(start.saturating_add(count.saturating_sub(1)));
        let end = index.partition_point(|(hash, _)| last.is_none_or(|(last, _)| hash <= last));
        let page = index.range(start..end).map(|(_, element)| element.as_ref());
        (index.get(end).map_or(0, |(hash, _)| *hash), page.collect())
    }

    /// Updates the index of scans after one element has changed.
    pub(super) fn update_scan_index(
        &mut self,
        old: Option<&Arc<Element>>,
        new: Option<&Arc<Element>>,
    ) {
        let Some(index) = Arc::make_mut(&mut self.by_hash).get_mut() else { return };
        if let Some(old) = old {
            index.remove(scan_rank(index, old));
        }
        if let Some(new) = new {
            index.insert(scan_rank(index, new), scanned(new));
        }
    }
}

pub(super) fn score_rank(index: &Elements, member: &Element) -> usize {
    index.partition_point(|other| other.score_order(member).is_lt())
}

/// Returns a number that sorts like the score of a member, or like the deadline of a field.
fn sort_key(element: &Element) -> u64 {
    if element.kind() == Some(Kind::Hash) {
        return element.expires_ms();
    }
    // Adding zero turns -0 into 0.
    let bits = (element.score() + 0.0).to_bits();
    if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }
}

fn scan_hash(element: &Element) -> u64 {
    crate::fingerprint(element.name()) >> (u64::BITS - CURSOR_BITS)
}

fn scanned(element: &Arc<Element>) -> Scanned {
    (scan_hash(element), Arc::clone(element))
}

fn scan_rank(index: &Tree<Scanned>, element: &Element) -> usize {
    let own = (scan_hash(element), element.name());
    index.partition_point(|(hash, other)| *hash < own.0 || (*hash == own.0 && other.name() < own.1))
}
