//! The cache's hash index, which maps a key's hash to the position of its entry. It takes eight bytes per entry, and a
//! lookup touches one cache line. Different keys can share a hash, so the caller must compare the key.

use moim_storage::hash_table::IncrementalHashTable;

/// Part of a key's hash. It determines where probing starts, and tells most entries apart without reading their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tag(pub(super) u32);

/// Maps tags to entry positions. Each cell holds a tag and the position plus one.
#[derive(Debug, Default)]
pub(super) struct Index(IncrementalHashTable<u64>);

impl Index {
    /// The average size per entry, given that the table is between three eighths and three quarters full.
    pub(super) const ENTRY_BYTES: usize = 2 * size_of::<u64>();

    /// Returns the position with this tag for which `is_it` returns true.
    pub(super) fn find(&self, tag: Tag, is_it: impl Fn(u32) -> bool) -> Option<u32> {
        self.0.find(home(tag), |cell, _| {
            let place = place_of(cell);
            (tag_of(cell) == tag && is_it(place)).then_some(place)
        })
    }

    /// Prefetches the cell where a lookup of this tag starts.
    #[inline]
    pub(super) fn prefetch(&self, tag: Tag) {
        self.0.prefetch(home(tag));
    }

    /// Adds a position, which must not be in the index yet.
    pub(super) fn insert(&mut self, tag: Tag, place: u32) {
        let widened = |cell, _| (home(tag_of(cell)), cell);
        self.0.insert(home(tag), |_| cell(tag, place), widened);
    }

    /// Removes a position, which must be in the index.
    pub(super) fn remove(&mut self, tag: Tag, place: u32) {
        let gone = cell(tag, place);
        self.0.remove(home(tag), |cell, _| cell == gone, |cell, _| home(tag_of(cell)));
    }
}

fn cell(Tag(tag): Tag, place: u32) -> u64 {
    u64::from(tag) << u32::BITS | (u64::from(place) + 1)
}

#[inline]
fn home(tag: Tag) -> usize {
    tag.0 as usize
}

#[inline]
fn tag_of(cell: u64) -> Tag {
    Tag((cell >> u32::BITS) as u32)
}

#[expect(clippy::cast_possible_truncation, reason = "the lower half")]
#[inline]
fn place_of(cell: u64) -> u32 {
    (cell as u32) - 1
}
