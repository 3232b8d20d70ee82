//! A hash table that grows incrementally. It uses open addressing with linear probing (Knuth, *The Art of Computer
//! Programming* 6.4) and is at most three quarters full.
//!
//! When the table becomes too small, each further insertion moves a few cells into a table of twice the size, as in
//! Redis. Moving them all at once would stall the caller on cache misses, for half a second with six million cells.
//! Cells move in index order, one run of occupied cells at a time, which has two benefits:
//!
//! - A lookup searches only one table: the new one if the key's home cell has moved, and the old one otherwise.
//! - The new table is filled at just two positions at a time, the two possible new homes of the cells being moved. The
//!   rest of its memory is still untouched and need not be mapped. The kernel zeroes 2 MiB pages on first touch, which
//!   would take another half second for all of a large table.
//!
//! A cell is a non-zero integer. The table's user defines its meaning, and may encode it differently for each table
//! size.

/// A hash table that grows in small steps.
#[derive(Clone, Debug)]
pub struct IncrementalHashTable<C> {
    /// The length is zero or a power of two. At least one cell is vacant.
    cells: Vec<C>,
    before: Option<Before<C>>,
    len: usize,
}

/// The old, smaller table during a resize.
#[derive(Clone, Debug)]
struct Before<C> {
    cells: Vec<C>,
    /// The cell where the migration began. It was vacant, so no probe sequence crosses it.
    start: usize,
    /// The number of migrated cells, counted from `start` with wrap-around. The next cell is vacant, so every entry
    /// whose home is among them has migrated too.
    moved: usize,
}

const CELLS_MIN: usize = 32;

/// Each insertion migrates this many cells, and then finishes the current run. The old table still receives entries
/// during the migration. With a step of two it would fill up completely; with this step it reaches 13/16.
const STEP_CELLS: usize = 16;

impl<C> Default for IncrementalHashTable<C> {
    fn default() -> Self {
        Self { cells: Vec::new(), before: None, len: 0 }
    }
}

impl<C: Copy + Default + PartialEq> IncrementalHashTable<C> {
    /// Probes the cells for this hash, and returns the first result of `pick`. `pick` also receives the size of the
    /// cell's table.
    pub fn find<P>(&self, hash: usize, pick: impl Fn(C, usize) -> Option<P>) -> Option<P> {
        let cells = self.cells_of(hash);
        let mask = cells.len().wrapping_sub(1);
        let mut at = hash & mask;
        loop {
            let cell = *cells.get(at)?;
            if cell == C::default() {
                return None;
            }
            if let Some(picked) = pick(cell, cells.len()) {
                return Some(picked);
            }
            at = (at + 1) & mask;
        }
    }

    /// Loads the first cell for this hash. No branch depends on the load, so the processor can overlap many of them.
    pub fn prefetch(&self, hash: usize) {
        let cells = self.cells_of(hash);
        std::hint::black_box(cells.get(hash & cells.len().wrapping_sub(1)).copied());
    }

    /// Inserts a new entry, whose cell is built for the size of its table. Given an existing cell and its table's size,
    /// `widened` returns its hash and its form in a table twice as large.
    pub fn insert(
        &mut self,
        hash: usize,
        cell: impl Fn(usize) -> C,
        widened: impl Fn(C, usize) -> (usize, C),
    ) {
        if 4 * (self.len + 1) > 3 * self.cells.len() {
            self.widen();
        }
        self.move_some(widened);
        let cells = self.table_of(hash);
        let cell = cell(cells.len());
        put(cells, hash, cell);
        self.len += 1;
    }

    /// Removes the cell with this hash for which `is_it` holds. `hash_of` returns the hashes of other cells.
    ///
    /// # Panics
    ///
    /// If there is no such cell.
    pub fn remove(
        &mut self,
        hash: usize,
        is_it: impl Fn(C, usize) -> bool,
        hash_of: impl Fn(C, usize) -> usize,
    ) {
        let cells = self.table_of(hash);
        let mask = cells.len() - 1;
        let mut gap = hash & mask;
        while !is_it(cells[gap], cells.len()) {
            assert!(cells[gap] != C::default(), "only what is there is taken out");
            gap = (gap + 1) & mask;
        }
        // Move up the later entries that the gap would hide from searches (Knuth, algorithm 6.4 R).
        let mut at = (gap + 1) & mask;
        while cells[at] != C::default() {
            let home = hash_of(cells[at], cells.len()) & mask;
            if at.wrapping_sub(home) & mask >= at.wrapping_sub(gap) & mask {
                cells[gap] = cells[at];
                gap = at;
            }
            at = (at + 1) & mask;
        }
        cells[gap] = C::default();
        self.len -= 1;
    }

    /// Cells in use.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the table has no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether a resize is in progress.
    pub fn is_moving(&self) -> bool {
        self.before.is_some()
    }

    /// Returns the table that holds this hash.
    fn cells_of(&self, hash: usize) -> &[C] {
        match &self.before {
            Some(before) if !before.has_moved(hash) => &before.cells,
            _ => &self.cells,
        }
    }

    /// Like [`Self::cells_of`], but mutable.
    fn table_of(&mut self, hash: usize) -> &mut [C] {
        match &mut self.before {
            Some(before) if !before.has_moved(hash) => &mut before.cells,
            _ => &mut self.cells,
        }
    }

    fn widen(&mut self) {
        assert!(self.before.is_none(), "all have moved by the time that as many have come");
        // The operating system supplies zeroed pages, so this touches no memory.
        let wider = vec![C::default(); (2 * self.cells.len()).max(CELLS_MIN)];
        let cells = std::mem::replace(&mut self.cells, wider);
        if let Some(start) = cells.iter().position(|cell| *cell == C::default()) {
            self.before = Some(Before { cells, start, moved: 0 });
        }
    }

    /// Migrates the next cells of the old table, if there is one.
    fn move_some(&mut self, widened: impl Fn(C, usize) -> (usize, C)) {
        let Some(before) = &mut self.before else { return };
        let (count, mask) = (before.cells.len(), before.cells.len() - 1);
        // Compute the hashes first, so that the cache misses for their keys overlap.
        let mut next = [(0, C::default()); STEP_CELLS];
        for (ahead, next) in next.iter_mut().enumerate() {
            let cell = before.cells[(before.start + before.moved + ahead) & mask];
            if cell != C::default() {
                *next = widened(cell, count);
            }
        }
        let mut looked = 0;
        loop {
            let at = (before.start + before.moved) & mask;
            let cell = before.cells[at];
            let is_vacant = cell == C::default();
            if is_vacant && (looked >= STEP_CELLS || before.moved >= count) {
                break;
            }
            if !is_vacant {
                let known = next.get(looked).copied();
                let (hash, cell) = known.unwrap_or_else(|| widened(cell, count));
                before.cells[at] = C::default();
                put(&mut self.cells, hash, cell);
            }
            before.moved += 1;
            looked += 1;
        }
        if before.moved >= count {
            self.before = None;
        }
    }
}

impl<C> Before<C> {
    fn has_moved(&self, hash: usize) -> bool {
        let mask = self.cells.len() - 1;
        (hash & mask).wrapping_sub(self.start) & mask < self.moved
    }
}

fn put<C: Copy + Default + PartialEq>(cells: &mut [C], hash: usize, cell: C) {
    let mask = cells.len() - 1;
    let mut at = hash & mask;
    while cells[at] != C::default() {
        at = (at + 1) & mask;
    }
    cells[at] = cell;
}

#[cfg(test)]
mod tests {
    use super::*;

    use std::collections::BTreeMap;

    use proptest::prelude::*;

    /// The table under test and a reference model.
    #[derive(Default)]
    struct Pair {
        table: IncrementalHashTable<u64>,
        model: BTreeMap<u32, u32>,
    }

    impl Pair {
        fn toggle(&mut self, name: u32, hash: u32) {
            let hash_of = |cell: u64, _| (cell >> 32) as usize;
            if let Some(hash) = self.model.remove(&name) {
                let sought = cell(hash, name);
                self.table.remove(hash as usize, |cell, _| cell == sought, hash_of);
            } else {
                self.model.insert(name, hash);
                let widened = |cell, cells| (hash_of(cell, cells), cell);
                self.table.insert(hash as usize, |_| cell(hash, name), widened);
            }
        }

        fn find(&self, name: u32, hash: u32) -> Option<u64> {
            self.table.find(hash as usize, |found, _| (found == cell(hash, name)).then_some(found))
        }

        fn check(&self) {
            assert_eq!(self.table.len(), self.model.len());
            assert_eq!(self.table.is_empty(), self.model.is_empty());
            for (&name, &hash) in &self.model {
                assert_eq!(self.find(name, hash), Some(cell(hash, name)));
            }
        }
    }

    fn cell(hash: u32, name: u32) -> u64 {
        u64::from(hash) << 32 | u64::from(name)
    }

    fn scattered(number: u32) -> u32 {
        number.wrapping_mul(0x9e37_79b9)
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        /// Uses few distinct hashes, so that runs grow long, wrap around and close up, also during resizes.
        #[test]
        fn it_is_a_map_however_hashes_collide(
            begun in 0_u32..200,
            steps in prop::collection::vec((1_u32..60, 0_u32..7, any::<bool>()), 1..400),
        ) {
            let mut pair = Pair::default();
            (1_000..1_000 + begun).for_each(|name| pair.toggle(name, scattered(name)));
            for (name, home, is_spread) in steps {
                let hash = if is_spread { scattered(home) } else { home.wrapping_sub(3) };
                pair.toggle(name, hash);
                pair.check();
                for absent in (1..60).filter(|name| !pair.model.contains_key(name)) {
                    prop_assert_eq!(pair.find(absent, hash), None);
                }
            }
        }
    }

    #[test]
    fn it_grows_a_few_cells_at_a_time_and_touches_the_new_table_in_order() {
        let mut pair = Pair::default();
        let (mut moving, mut longest) = (0, 0);
        for name in 1..50_000 {
            let before = pair.table.before.as_ref().map_or(0, |before| before.moved);
            pair.toggle(name, scattered(scattered(name) >> 7));
            if let Some(Before { cells, start, moved }) = &pair.table.before {
                moving += 1;
                longest = longest.max(moved.saturating_sub(before));
                // No entry lies beyond the runs at these two positions.
                let count = cells.len();
                let used = |from: usize| {
                    let at = |ahead| pair.table.cells[(from + ahead) & (2 * count - 1)];
                    (0..count).rev().find(|&ahead| at(ahead) != 0).unwrap_or(0)
                };
                if moving % 64 == 0 && *moved < count / 2 {
                    assert!(used(*start).max(used(start + count)) <= moved + 200);
                }
            }
            if name % 3 == 0 {
                let (name, hash) = (name / 2, pair.model.get(&(name / 2)).copied());
                let hash = hash.unwrap_or_else(|| scattered(scattered(name) >> 7));
                pair.toggle(name, hash);
                pair.toggle(name, hash);
            }
        }
        pair.check();
        assert!(moving > 2_000, "{moving} insertions met two tables");
        assert!(longest < 16 + 500, "one insertion moved {longest} cells");
        assert!(4 * pair.table.len() <= 3 * pair.table.cells.len());
    }
}
