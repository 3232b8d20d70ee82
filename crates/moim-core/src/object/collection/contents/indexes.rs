//! The second orders of a collection's elements: by score, and by the hash that a scan follows.
//!
//! An index is built at its first use. Clones of the contents share it, and changes keep it up to date.

use std::ops::Range;
use std::sync::Arc;

use super::super::stream::owner_key;

use super::super::paged::scan_index;
use super::super::tree::{Edit, Role};
use super::{Contents, Element, Elements, Kind, find};

/// The bits of a scan's cursor. Some clients parse a cursor as a double, which holds 53 bits.
pub(crate) const CURSOR_BITS: u32 = 52;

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

    pub(crate) fn score_index(&self) -> &Elements {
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
            let mut all: Vec<_> = self.elements.iter().cloned().collect();
            all.sort_by_cached_key(|element| scan_hash(element));
            all.into()
        });
        let scan_hash = if self.is_paged() { scan_index::hash } else { scan_hash };
        let start = index.partition_point(|it| scan_hash(it) < cursor);
        let last = index.get(start.saturating_add(count.saturating_sub(1))).map(|it| scan_hash(it));
        let end =
            last.map_or(index.len(), |last| index.partition_point(|it| scan_hash(it) <= last));
        let page = index.range(start..end).filter_map(|it| {
            if self.is_paged() { self.get(scan_index::name(it)) } else { Some(it.as_ref()) }
        });
        (index.get(end).map_or(0, |it| scan_hash(it)), page.collect())
    }

    /// Updates the index of scans after one element has changed.
    pub(super) fn update_scan_index(
        &mut self,
        old: Option<&Arc<Element>>,
        new: Option<&Arc<Element>>,
    ) {
        // The index of a paged collection has only names, and a scan skips those that were removed.
        if self.is_paged() && (old.is_some() || !new.is_some_and(|it| it.is_scanned())) {
            return;
        }
        let changes = self.change_count();
        let Some(index) = Arc::make_mut(&mut self.by_hash).get_mut() else { return };
        if let Some(old) = old {
            index.remove(scan_rank(index, old));
        }
        let Some(new) = new else { return };
        if self.origin.is_none() {
            return index.insert(scan_rank(index, new), Arc::clone(new));
        }
        let entry = scan_index::entry(new);
        // Without such names, the index cannot have the new one, and need not be read.
        if index.len() < self.elements.len() || find(index, entry.key()).1.is_none() {
            add_entry(index, entry, changes);
        }
    }
}

/// Adds a new entry to an index of paged contents that have this many changes.
pub(super) fn add_entry(index: &mut Elements, entry: Arc<Element>, changes: usize) {
    if index.prefers_batch(changes) {
        index.add_later(entry, Role::Index);
    } else {
        index.edit_index(&Edit::adding(entry), 1);
    }
}

pub(super) fn score_rank(index: &Elements, member: &Element) -> usize {
    index.partition_point(|other| other.score_order(member).is_lt())
}

/// Returns a number that sorts like the score of a member, or like the deadline of a field.
pub(crate) fn sort_key(element: &Element) -> u64 {
    if element.kind() == Some(Kind::Hash) {
        return element.expires_ms();
    }
    // Adding zero turns -0 into 0.
    let bits = (element.score() + 0.0).to_bits();
    if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }
}

pub(crate) fn scan_hash(element: &Element) -> u64 {
    crate::fingerprint(element.name()) >> (u64::BITS - CURSOR_BITS)
}

fn scan_rank(index: &Elements, element: &Element) -> usize {
    let own = (scan_hash(element), element.name());
    index.partition_point(|other| (scan_hash(other), other.name()) < own)
}
