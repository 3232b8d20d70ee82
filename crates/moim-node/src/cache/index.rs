//! From a key's hash to its place: eight bytes an entry and one cache line a look. What is found is a candidate: different
//! keys may share a hash, and whoever looks compares.

use moim_storage::hash_table::IncrementalHashTable;

/// Part of a key's hash: where the search begins, and what tells entries apart without looking at their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tag(pub(super) u32);

/// Places of entries, by the tags of their keys: a tag, and the place plus one.
#[derive(Debug, Default)]
pub(super) struct Index(IncrementalHashTable<u64>);

impl Index {
    /// Bytes an entry takes on average: cells are between three eighths and three quarters full.
    pub(super) const ENTRY_BYTES: usize = 2 * size_of::<u64>();

    /// The place with this tag for which `is_it` holds.
    pub(super) fn find(&self, tag: Tag, is_it: impl Fn(u32) -> bool) -> Option<u32> {
        self.0.find(home(tag), |cell, _| {
            let place = place_of(cell);
            (tag_of(cell) == tag && is_it(place)).then_some(place)
        })
    }

    /// This tag is about to be looked for.
    pub(super) fn prefetch(&self, tag: Tag) {
        self.0.prefetch(home(tag));
    }

    /// Adds a place that is not there.
    pub(super) fn insert(&mut self, tag: Tag, place: u32) {
        let widened = |cell, _| (home(tag_of(cell)), cell);
        self.0.insert(home(tag), |_| cell(tag, place), widened);
    }

    /// Removes a place that is there.
    pub(super) fn remove(&mut self, tag: Tag, place: u32) {
        let gone = cell(tag, place);
        self.0.remove(home(tag), |cell, _| cell == gone, |cell, _| home(tag_of(cell)));
    }
}

fn cell(Tag(tag): Tag, place: u32) -> u64 {
    u64::from(tag) << u32::BITS | (u64::from(place) + 1)
}

fn home(tag: Tag) -> usize {
    tag.0 as usize
}

fn tag_of(cell: u64) -> Tag {
    Tag((cell >> u32::BITS) as u32)
}

#[expect(clippy::cast_possible_truncation, reason = "the lower half")]
fn place_of(cell: u64) -> u32 {
    (cell as u32) - 1
}
