//! Moim's sorted tables (`SSTables`), which lie beneath the commit log and memory tables of the `lsm` engine.
//!
//! The `lsm` engine delivers sorted runs one at a time, each newer than all earlier ones. The tables therefore need no
//! log, memory table or sequence numbers of their own. Data in a higher level is newer (`version`), a consistent view
//! is just a list of tables, and a range is deleted by recording it on each older table. The design follows O'Neil et
//! al., *The Log-Structured Merge-Tree*, 1996, and `LevelDB`.
//!
//! Invariants:
//!
//! - A table is complete and durable before the manifest lists it. It is removed only after a durable manifest has
//!   dropped it and no reader is using it.
//! - There is only one manifest, which is replaced atomically, so an older one can never take effect (`manifest`).
//! - Every byte that is read is covered by a checksum. Corruption is reported as an error, never hidden by returning
//!   less data.
//! - The tables use no clock or randomness, and no thread unless [`TableEngine::start_compactor`] starts one. Without
//!   that thread, compactions advance in [`TableEngine::step`] and whenever a new run would have to wait for them.
//!
//! [`TableEngine::load`] builds tables from the sorted records of another store.
//!
//! All filters and indexes must fit in memory. They take about six bytes for each block, and ten
//! bits for each key.

mod block;
mod cache;
mod choose;
mod chunked;
mod compact;
mod cursor;
mod fields;
mod filter;
mod garbage;
mod index;
mod ingest;
mod listing;
mod lookup;
mod manifest;
mod mutation;
mod pacing;
mod properties;
mod salvage;
mod scan;
mod schedule;
mod stats;
mod store;
mod table;
mod version;
mod zones;

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

pub(crate) use self::manifest::{NAME as MANIFEST, check_generation};
#[cfg(test)]
pub(crate) use self::mutation::Mutation;
pub(crate) use self::salvage::salvage;

use self::scan::TablesView;
use self::schedule::{Compactor, Schedule};
use self::store::Store;
use crate::files::Files;
use crate::summary::SummaryRule;
use crate::{
    Batch, Cached, CompactionThrottle, CopyValue, Durability, Engine, EngineStats, Family,
    ReclaimRule, Snapshot, StorageError,
};

/// Sizes of the tables. Start from [`TableOptions::default`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableOptions {
    /// Bytes of memory for blocks, indexes and filters together. Default 256 MiB.
    pub cache_bytes: u64,
    /// Bytes of a block, the unit of reading, caching and compressing. The default of 4 KiB keeps point reads cheap.
    pub block_bytes: usize,
    /// Bytes of one table. Default 64 MiB.
    pub table_bytes: u64,
    /// The approximate limit on the tables of a family, each of which is an open file. A larger family gets larger
    /// tables. Default 512.
    pub tables_max: u16,
    /// The expected size of a flush. Default 256 MiB.
    pub run_bytes: u64,
    /// Describes the values of [`Family::Data`]. Without a rule, listings read all values, and
    /// expired data alone causes no compaction.
    pub summary_rule: Option<SummaryRule>,
}

impl Default for TableOptions {
    fn default() -> Self {
        Self {
            cache_bytes: 256 << 20,
            block_bytes: 4 << 10,
            table_bytes: 64 << 20,
            tables_max: 512,
            run_bytes: 256 << 20,
            summary_rule: None,
        }
    }
}

/// Sorted tables with levelled compaction.
pub struct TableEngine<F: Files> {
    // Dropped first, because the thread uses the other fields.
    compactor: Option<Compactor>,
    store: Arc<Store<F>>,
}

impl<F: Files + 'static> TableEngine<F> {
    /// Opens or creates the tables in `files`. Compactions apply `rule`.
    pub fn open(
        files: F,
        options: TableOptions,
        rule: Option<ReclaimRule>,
    ) -> Result<Self, StorageError> {
        let store = Arc::new(Store::open(files, options, rule)?);
        Ok(Self { compactor: None, store })
    }

    /// Starts a compaction thread. The single-threaded simulator does not call this.
    pub fn start_compactor(&mut self) -> Result<(), StorageError> {
        self.compactor = Some(Compactor::start(&self.store)?);
        Ok(())
    }

    /// Runs one compaction step. Returns the bytes processed, or `None` if there is nothing to do.
    pub fn step(&self) -> Result<Option<u64>, StorageError> {
        self.store.step()
    }

    /// Whether a commit log belongs to these tables.
    pub fn has_log(&self) -> bool {
        self.store.changing().has_log()
    }

    /// Notes that a commit log belongs to these tables, durably.
    pub fn note_log(&self) -> Result<(), StorageError> {
        let mut changing = self.store.changing();
        changing.note_log();
        self.store.change(&mut changing, |_| {})
    }
}

impl<F: Files + 'static> Engine for TableEngine<F> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.store.find(family, key, true)? {
            Cached::Known(value) => Ok(value),
            Cached::NeedsDisk => unreachable!("it may wait for the disk"),
        }
    }

    fn get_cached(&self, family: Family, key: &[u8]) -> Result<Cached, StorageError> {
        self.store.find(family, key, false)
    }

    fn get_many_cached(
        &self,
        family: Family,
        keys: &[&[u8]],
        copy: CopyValue,
    ) -> Vec<Result<Cached, StorageError>> {
        self.store.find_many(family, keys, copy)
    }

    /// The tables have no log, so they accept only whole runs and ranges.
    fn apply(&self, batches: &[Batch], _: Durability) -> Result<(), StorageError> {
        if batches.iter().all(Vec::is_empty) {
            return Ok(());
        }
        Err(StorageError::Io("sorted tables take runs only: write to the engine above".to_owned()))
    }

    fn sync(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn Snapshot> {
        Box::new(TablesView(self.store.version()))
    }

    fn drop_range(&self, family: Family, range: Range<&[u8]>) -> Result<(), StorageError> {
        if range.start >= range.end {
            return Ok(());
        }
        let (from, to) = (Bytes::copy_from_slice(range.start), Bytes::copy_from_slice(range.end));
        self.store.counters.noted(self.store.erase(family, &from, &to))?;
        self.store.schedule.want();
        Ok(())
    }

    fn checkpoint(&self, directory: &Path) -> Result<(), StorageError> {
        self.store.checkpoint(directory)
    }

    fn reclaim(&self, _: usize) -> Result<(), StorageError> {
        // Compactions already apply the rule.
        Ok(())
    }

    fn throttle_compactions(&self, throttle: CompactionThrottle) {
        self.store.schedule.set_throttle(throttle);
    }

    fn set_short_of_space(&self, is_short: bool) {
        if self.store.is_short_of_space.swap(is_short, Ordering::Relaxed) != is_short {
            self.store.schedule.want();
        }
    }

    fn favor_space(&self, is_favored: bool) {
        self.store.favors_space.store(is_favored, Ordering::Relaxed);
    }

    fn set_reclaim_time(&self, now_ms: u64) {
        self.store.reclaim_ms.store(now_ms, Ordering::Relaxed);
    }

    fn allow_summaries(&self) {
        self.store.stores_properties.store(true, Ordering::Relaxed);
    }

    fn check_summaries(&self, range: Range<&[u8]>) -> Result<u64, StorageError> {
        let version = self.store.version();
        let tables = version.of(Family::Data).tables();
        let met = tables.filter(|it| it.meets(range.start, range.end));
        self.store.counters.noted(met.map(|it| it.table.check_summaries(&range)).sum())
    }

    fn stats(&self) -> EngineStats {
        stats::of(&self.store)
    }

    fn memory_bytes(&self) -> u64 {
        self.store.memory_bytes()
    }
}
