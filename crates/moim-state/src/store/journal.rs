//! Stores the cells and sizes that a batch has changed.
//!
//! The batch lists their new values in one row of a *journal*, which is much cheaper than rewriting
//! the row of each. A starting node reads the rows, and then applies the journal in order. A disk
//! from below feature level 4 has only the rows.
//!
//! The journal consists of *laps*. During a lap, the batches also rewrite the rows of all partitions, a few at a time. After
//! that the previous lap is not needed, and the next one overwrites it. The row of an empty cell or size is deleted at once.
//!
//! Invariant: after every batch, each cell and size has its current value in its last entry of the last two laps, or else in
//! its row.

use moim_core::ring::SLOTS;
use moim_protocol::keyspace::{self, JournalEnd, StoredJournal};
use moim_protocol::limits::Size;
use moim_storage::Write;

use super::Store;

/// A lap rewrites one row for this many bytes of entries, which are about 16 changes.
const BYTES_PER_ROW: usize = 192;

/// With many cells it rewrites them faster, so that it has about this part of the cache's size, and at most
/// `LAP_BYTES_MAX`. A starting node holds two laps in memory.
const CACHE_PART: u64 = 32;
const LAP_BYTES_MAX: usize = 32 << 20;

/// Small batches speed a lap up, so that it has at most this many batches, or one for each row that it rewrites.
const LAP_BATCHES: usize = 16_384;

/// Large values do so too, with this part of their bytes. The engine would otherwise copy the journal whenever it cleans its log.
const VALUE_PART: u64 = 32;

/// At a higher speed than this, the journal would gain nothing.
const BYTES_PER_ROW_MIN: usize = 32;

/// One batch rewrites no further partition after this many rows.
const BATCH_ROWS_MAX: usize = 4_096;

/// The rows that longer laps have left are deleted above this many bytes. Deleting a range makes the engine flush.
const LEFT_BYTES_MAX: usize = 1 << 20;

/// The state of the journal.
#[derive(Debug, Default)]
pub(super) struct Journal {
    end: JournalEnd,
    /// The bytes that the journal may grow by before the next partition is due.
    allowed_bytes: isize,
    /// The bytes that one rewritten row adds to that, and the fewest that a batch uses up.
    row_bytes: usize,
    batch_bytes_min: usize,
    /// The bytes that this run has added to the lap, and those of the longest lap that each side has on disk.
    lap_bytes: usize,
    side_bytes: [usize; 2],
    /// A deliberate bug.
    skips_rows: bool,
}

impl Store {
    /// Continues the journal that was loaded from disk.
    pub(crate) fn with_journal(mut self, stored: &StoredJournal, rewrites_rows: bool) -> Self {
        self.journal.end = stored.end().unwrap_or_default();
        self.journal.side_bytes = stored.side_bytes;
        self.journal.skips_rows = !rewrites_rows;
        self
    }

    /// Adds the changed cells and sizes to the batch.
    pub(super) fn write_cells_and_sizes(&mut self) {
        if !self.trees.has_changes() && !self.sizes.has_changes() {
            return;
        }
        let mut sizes = self.sizes.take_changes();
        let mut end = self.journal.end;
        if end.partition >= SLOTS {
            end = self.next_lap(end);
        }
        let cells = self.trees.changes();
        let changes = cells.len() + sizes.len();
        let mut entries = Vec::with_capacity(24 * changes);
        keyspace::put_journal_entries(&mut entries, cells, &sizes);
        let emptied = cells.iter().copied().filter(|(_, cell)| cell.is_empty()).collect();
        self.trees.forget_changes();
        self.write_all(keyspace::cell_writes(emptied));
        sizes.retain(|(.., size)| *size == Size::default());
        self.write_all(keyspace::size_writes(sizes));

        let for_values = usize::try_from(self.batch_bytes / VALUE_PART).unwrap_or(usize::MAX);
        let for_values = for_values.min(changes * self.journal.row_bytes);
        let used_bytes = entries.len().max(for_values).max(self.journal.batch_bytes_min);
        self.journal.allowed_bytes -= used_bytes.cast_signed();
        end.partition = self.rewrite_due_rows(end.partition);
        let row = end.write(&entries);
        self.journal.lap_bytes += row.bytes();
        self.write(row);
        self.journal.end = JournalEnd { rows: end.rows + 1, ..end };
    }

    fn next_lap(&mut self, end: JournalEnd) -> JournalEnd {
        let lap_bytes = std::mem::take(&mut self.journal.lap_bytes);
        // The removal of a large tree must not hurry many laps.
        self.journal.allowed_bytes = self.journal.allowed_bytes.max(0);
        let side_bytes = &mut self.journal.side_bytes[usize::from(end.side())];
        if *side_bytes > 2 * lap_bytes + LEFT_BYTES_MAX {
            *side_bytes = lap_bytes;
            self.write(end.trim());
        } else {
            *side_bytes = lap_bytes.max(*side_bytes);
        }
        JournalEnd { lap: end.lap + 1, rows: 0, partition: 0 }
    }

    /// Rewrites the rows of the partitions that are due, from `next` on. Returns the following partition.
    fn rewrite_due_rows(&mut self, mut next: u16) -> u16 {
        let mut batch_rows = 0;
        while self.journal.allowed_bytes < 0 && batch_rows < BATCH_ROWS_MAX {
            let Some(from) = keyspace::partition(next) else { return SLOTS };
            let candidates = [self.trees.next_partition(from), self.sizes.next_partition(from)];
            let Some(partition) = candidates.into_iter().flatten().min() else { return SLOTS };
            let cells = self.trees.cells_of(partition);
            let sizes = self.sizes.rows_of(partition);
            let rows = cells.len() + sizes.len();
            self.set_lap_speed();
            self.journal.allowed_bytes += (rows * self.journal.row_bytes).cast_signed();
            batch_rows += rows;
            if !self.journal.skips_rows {
                self.write_all(keyspace::cell_writes(cells));
                self.write_all(keyspace::size_writes(sizes));
            }
            next = partition.get() + 1;
        }
        next
    }

    fn set_lap_speed(&mut self) {
        let lap_bytes = usize::try_from(self.bytes_max / CACHE_PART).unwrap_or(usize::MAX);
        let cells = self.trees.cells().max(1);
        let row_bytes =
            (lap_bytes.min(LAP_BYTES_MAX) / cells).clamp(BYTES_PER_ROW_MIN, BYTES_PER_ROW);
        self.journal.row_bytes = row_bytes;
        self.journal.batch_bytes_min = row_bytes * cells.min(LAP_BATCHES) / LAP_BATCHES;
    }

    fn write_all(&mut self, writes: Vec<Write>) {
        for write in writes {
            self.write(write);
        }
    }
}

#[cfg(test)]
mod tests {
    use moim_core::NamespaceId;
    use moim_protocol::api::{BatchId, Effect};
    use moim_protocol::keyspace::{SizeRow, StoredTrees};
    use moim_protocol::options::Options;
    use moim_protocol::status::NodeStats;
    use moim_protocol::stored::StoredObject;
    use moim_protocol::target::Target;
    use moim_storage::memory::MemoryEngine;
    use moim_storage::{Durability, Engine, Family, PageLimit};

    use super::super::cost::stored;
    use super::*;

    fn restart(disk: &MemoryEngine, rewrites_rows: bool) -> Store {
        let limit = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
        let rows = disk.scan(Family::Trees, &b""[..]..&keyspace::TREES_END, limit).unwrap().entries;
        assert!(rows.len() < 800, "the journal keeps growing");
        let mut trees = StoredTrees::default();
        trees.add(&rows).unwrap();
        trees.replay_journal().unwrap();
        Store::new(1, &Options::DEFAULT, BatchId(0))
            .with_limits(&trees.limits)
            .with_journal(&trees.journal, rewrites_rows)
            .with_trees(trees.into_trees())
    }

    fn sizes(store: &Store) -> Vec<SizeRow> {
        let partitions = (0..3).filter_map(keyspace::partition);
        let mut rows: Vec<_> = partitions.flat_map(|it| store.sizes.rows_of(it)).collect();
        rows.sort_by_key(|row| (row.0, row.1));
        rows
    }

    /// Writes, deletes, drops and expires keys. Returns whether a restart after each batch finds the right cells and sizes.
    fn survives_crashes(rewrites_rows: bool) -> bool {
        let disk = MemoryEngine::new(None);
        let mut store = restart(&disk, rewrites_rows);
        store.start_counting();
        for step in 1..1_200_u16 {
            // Half of the keys change rarely, so that only their rows keep them.
            let number = if step % 300 < 12 { step % 12 } else { step % 6 };
            let partition = keyspace::partition(number % 3).unwrap();
            let target =
                Target::new(NamespaceId((number / 4).into()), &number.to_be_bytes(), partition);
            let key = &target.data_key;
            let object = stored(u64::from(step) * 2_000, step % 5 == 0);
            store.pass_slices(object.header.written().millis());
            if !store.knows(key) {
                let held = disk.get(Family::Data, key).unwrap();
                store.note_loaded(key, held.map(|it| StoredObject::decode(it).unwrap()), true);
            }
            match step {
                _ if step % 97 == 0 => store.drop_places([target.place()].into()),
                _ if step % 7 == 0 => _ = store.remove(key),
                _ => _ = store.put(key.clone(), object),
            }
            // The disk begins without a journal, as version 0.4.0 has left it.
            if step < 20 {
                let cells = store.trees.take_changes();
                store.write_all(keyspace::cell_writes(cells));
                let sizes = store.sizes.take_changes();
                store.write_all(keyspace::size_writes(sizes));
            }
            let mut effects = Vec::new();
            store.commit(0, &mut effects, &mut NodeStats::default());
            if let Some(Effect::Commit(_, batch)) = effects.pop() {
                disk.apply(&[batch], Durability::Synced).unwrap();
            }
            let mut restarted = restart(&disk, rewrites_rows);
            restarted.pass_slices(store.trees.passed_ms());
            if restarted.trees != store.trees || sizes(&restarted) != sizes(&store) {
                return false;
            }
            if step % 173 == 0 {
                store = restarted;
            }
        }
        assert!(store.journal.end.lap > 4);
        true
    }

    #[test]
    fn a_lap_of_single_writes_has_about_one_batch_for_each_cell() {
        let mut store = Store::new(1, &Options::DEFAULT, BatchId(0));
        for number in 0..4 * u64::from(SLOTS) {
            let partition = u16::try_from(number).ok().and_then(keyspace::partition);
            let partition = partition.or_else(|| keyspace::partition(0)).unwrap();
            let key = Target::new(NamespaceId(0), b"key", partition).data_key;
            if !store.knows(&key) {
                store.note_loaded(&key, None, true);
            }
            let short = StoredObject::decode(stored(number, false).encoded.slice(..60));
            store.put(key, short.unwrap());
            store.commit(0, &mut Vec::new(), &mut NodeStats::default());
            assert!(store.journal.end.rows < 2 * u32::from(SLOTS));
        }
    }

    #[test]
    fn cells_and_sizes_survive_a_crash_after_any_batch() {
        assert!(survives_crashes(true));
        assert!(!survives_crashes(false));
    }
}
