//! Storage for a family's memory table entries. Each entry fills one CPU cache line and never changes position.
//!
//! Entries are allocated in chunks, so a growing table is never copied.
//!
//! Each entry has a bit that says whether it is *stale*, meaning that its key has not been written since the log's last
//! cleaning mark. A table's bits are stored together in a few kilobytes. Updating one therefore rarely misses the CPU
//! cache, and stale entries can be found without touching the others.

use super::key::Key;
use super::value::Value;

/// The size of a piece. It matches an allocator size class and leaves room for alignment.
const PIECE_BYTES: usize = 64 << 10;

/// Entries in one piece.
const PIECE_ENTRIES: usize = PIECE_BYTES / size_of::<Entry>() - 1;

/// A key with its value or deletion.
#[derive(Clone, Debug)]
#[repr(align(64))]
pub(super) struct Entry {
    pub(super) key: Key,
    pub(super) value: Value,
}

/// The entries of one family, addressed by position.
#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    pieces: Vec<Vec<Entry>>,
    /// The positions that can be reused.
    free: Vec<u32>,
    /// The number of positions ever allocated.
    given: usize,
    /// One bit for each position that was allocated before the mark.
    stale: Vec<u64>,
}

/// Bits of a word of [`Entries::stale`].
const WORD_BITS: usize = u64::BITS as usize;

impl Entries {
    pub(super) fn len(&self) -> usize {
        self.given - self.free.len()
    }

    /// The number of positions ever allocated.
    pub(super) fn given(&self) -> usize {
        self.given
    }

    /// Returns the entry at every `step`-th position.
    pub(super) fn every(&self, step: usize) -> impl Iterator<Item = &Entry> {
        let of_piece = |at: usize| self.pieces[at / PIECE_ENTRIES].get(at % PIECE_ENTRIES);
        (0..self.given).step_by(step).filter_map(of_piece)
    }

    pub(super) fn get(&self, position: u32) -> &Entry {
        let position = position as usize;
        &self.pieces[position / PIECE_ENTRIES][position % PIECE_ENTRIES]
    }

    fn get_mut(&mut self, position: u32) -> &mut Entry {
        let position = position as usize;
        &mut self.pieces[position / PIECE_ENTRIES][position % PIECE_ENTRIES]
    }

    /// Replaces an entry's value. Returns the old value and whether the entry was stale.
    pub(super) fn replace(&mut self, position: u32, value: Value) -> (Value, bool) {
        let was_stale = self.refresh(position);
        (std::mem::replace(&mut self.get_mut(position).value, value), was_stale)
    }

    pub(super) fn is_stale(&self, position: u32) -> bool {
        let word = self.stale.get(position as usize / WORD_BITS);
        word.is_some_and(|word| word & (1 << (position as usize % WORD_BITS)) != 0)
    }

    /// Marks an entry as fresh. Returns whether it was stale.
    pub(super) fn refresh(&mut self, position: u32) -> bool {
        let (word, bit) = (position as usize / WORD_BITS, 1 << (position as usize % WORD_BITS));
        let Some(word) = self.stale.get_mut(word) else { return false };
        let was_stale = *word & bit != 0;
        *word &= !bit;
        was_stale
    }

    /// Marks all current entries as stale.
    pub(super) fn mark(&mut self) {
        self.stale.clear();
        self.stale.resize(self.given / WORD_BITS, u64::MAX);
        self.stale.push((1 << (self.given % WORD_BITS)) - 1);
        for at in 0..self.free.len() {
            self.refresh(self.free[at]);
        }
    }

    /// Returns the first stale position at or after `from`.
    pub(super) fn next_stale(&self, from: u32) -> Option<u32> {
        let (first, bit) = (from as usize / WORD_BITS, from as usize % WORD_BITS);
        let rest = self.stale.get(first..)?.iter().enumerate();
        let mut words = rest.map(|(at, word)| match at {
            0 => (first, *word & (u64::MAX << bit)),
            _ => (first + at, *word),
        });
        let (at, word) = words.find(|(_, word)| *word != 0)?;
        u32::try_from(at * WORD_BITS + word.trailing_zeros() as usize).ok()
    }

    /// Adds an entry and returns its position.
    pub(super) fn add(&mut self, entry: Entry) -> u32 {
        if let Some(position) = self.free.pop() {
            *self.get_mut(position) = entry;
            return position;
        }
        match self.pieces.last_mut() {
            Some(piece) if piece.len() < PIECE_ENTRIES => piece.push(entry),
            // Start small, because some families are rarely used.
            None => self.pieces.push(vec![entry]),
            Some(_) => {
                let mut piece = Vec::with_capacity(PIECE_ENTRIES);
                piece.push(entry);
                self.pieces.push(piece);
            }
        }
        self.given += 1;
        u32::try_from(self.given - 1).expect("memory ends long before")
    }

    /// Frees a position. Returns its entry and whether that was stale.
    pub(super) fn remove(&mut self, position: u32) -> (Entry, bool) {
        self.free.push(position);
        let was_stale = self.refresh(position);
        (std::mem::replace(self.get_mut(position), Entry::nothing()), was_stale)
    }
}

impl Entry {
    /// The placeholder for a free position.
    fn nothing() -> Self {
        Self { key: Key::new(&super::key::Sought::new(&[])), value: Value::NONE }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_untouched_entries_are_stale() {
        for count in [0, 1, 63, 64, 65, 200_u32] {
            let mut entries = Entries::default();
            (0..count).for_each(|at| assert_eq!(entries.add(Entry::nothing()), at));
            let stale = |entries: &Entries| {
                let next = |from: &u32| entries.next_stale(from + 1);
                std::iter::successors(entries.next_stale(0), next).collect::<Vec<_>>()
            };
            assert_eq!(stale(&entries), [0; 0], "nothing was marked yet");
            if count > 2 {
                entries.remove(2);
            }
            entries.mark();
            let all: Vec<_> = (0..count).filter(|at| *at != 2).collect();
            assert_eq!(stale(&entries), all);
            entries.add(Entry::nothing());
            entries.add(Entry::nothing());
            assert_eq!(stale(&entries), all, "what is new is not stale");
            for at in all.iter().step_by(2) {
                assert!(entries.refresh(*at));
                assert!(!entries.refresh(*at));
            }
            let left: Vec<_> = all.into_iter().skip(1).step_by(2).collect();
            assert_eq!(stale(&entries), left);
        }
    }

    #[test]
    fn an_entry_fits_in_a_line() {
        assert_eq!(size_of::<Entry>(), 64);
    }
}
