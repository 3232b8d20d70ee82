//! A hash index from a key to the position of its entry. It uses four bytes per entry and no pointers, so it fits in
//! the CPU's L2 cache and a lookup misses the cache only for the entry itself.
//!
//! A cell holds the position plus one, and fills its remaining bits with part of the hash. Lookups therefore rarely
//! touch the entries of other keys.

use crate::hash_table::IncrementalHashTable;

/// A hash index from keys to positions.
#[derive(Clone, Debug, Default)]
pub(super) struct Index(IncrementalHashTable<u32>);

impl Index {
    /// Returns the position of the key with this hash. `is_it` checks whether a position holds the wanted key.
    pub(super) fn find(&self, hash: u64, is_it: impl Fn(u32) -> bool) -> Option<u32> {
        self.0.find(home(hash), |cell, cells| {
            let position = position(cell, cells);
            (tag(cell, cells) == tag_of(hash, cells) && is_it(position)).then_some(position)
        })
    }

    /// Returns the likely position of the key with this hash, for prefetching.
    pub(super) fn guess(&self, hash: u64) -> Option<u32> {
        self.find(hash, |_| true)
    }

    /// Prefetches the cell for this hash.
    pub(super) fn prefetch(&self, hash: u64) {
        self.0.prefetch(home(hash));
    }

    /// Adds a new key. `hash_of` returns the hash of the key at a position.
    pub(super) fn add(&mut self, hash: u64, position: u32, hash_of: impl Fn(u32) -> u64) {
        let widened = |cell, cells| {
            let position = self::position(cell, cells);
            let hash = hash_of(position);
            (home(hash), self::cell(hash, position, 2 * cells))
        };
        self.0.insert(home(hash), |cells| cell(hash, position, cells), widened);
    }

    /// Removes an existing key.
    pub(super) fn remove(&mut self, hash: u64, position: u32, hash_of: impl Fn(u32) -> u64) {
        let is_it = |other, cells| other == cell(hash, position, cells);
        self.0.remove(home(hash), is_it, |cell, cells| home(hash_of(self::position(cell, cells))));
    }
}

/// The mask of the position bits in a cell. A table always has more cells than positions.
fn positions(cells: usize) -> u32 {
    u32::try_from(cells - 1).expect("memory ends long before")
}

fn cell(hash: u64, position: u32, cells: usize) -> u32 {
    assert!(position < positions(cells), "positions that were given back are given again");
    tag_of(hash, cells) | (position + 1)
}

fn position(cell: u32, cells: usize) -> u32 {
    (cell & positions(cells)) - 1
}

fn tag(cell: u32, cells: usize) -> u32 {
    cell & !positions(cells)
}

fn tag_of(hash: u64, cells: usize) -> u32 {
    u32::try_from(hash >> u32::BITS).unwrap_or(0) & !positions(cells)
}

fn home(hash: u64) -> usize {
    usize::try_from(hash).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        /// Uses few distinct hashes, so that removals open gaps in runs, also in runs that wrap around.
        #[test]
        fn only_present_keys_are_found(
            steps in prop::collection::vec((any::<bool>(), 0..20_usize, 0..6_u64), 1..300)
        ) {
            let mut index = Index::default();
            let mut hashes: Vec<Option<u64>> = vec![None; 20];
            for (add, at, hash) in steps {
                let position = u32::try_from(at).unwrap();
                let hash = hash << 32 | (30 + hash);
                match (hashes[at], add) {
                    (None, true) => {
                        let before = hashes.clone();
                        index.add(hash, position, |at| before[at as usize].unwrap());
                        hashes[at] = Some(hash);
                    }
                    (Some(hash), false) => {
                        let before = hashes.clone();
                        index.remove(hash, position, |at| before[at as usize].unwrap());
                        hashes[at] = None;
                    }
                    _ => {}
                }
                for (at, hash) in hashes.iter().enumerate() {
                    let at = u32::try_from(at).unwrap();
                    for sought in 0..6 {
                        let sought = sought << 32 | (30 + sought);
                        let is_it = |position| position == at && *hash == Some(sought);
                        let found = index.find(sought, is_it);
                        prop_assert_eq!(found.is_some(), *hash == Some(sought));
                    }
                }
            }
        }
    }
}
