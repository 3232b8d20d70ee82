//! Sorted tables of our own, beneath the log and memory tables of the `lsm` engine.
//!
//! Runs come one after the other, each newer than all before (`lsm`). So a table needs no log, no memory table and no numbers
//! of writes: newer is what lies further up (`version`), a view is a list of tables, and a range is deleted by a note at
//! each older table. (After O'Neil et al., *The Log-Structured Merge-Tree*, 1996, and `LevelDB`.)
//!
//! Invariants:
//! - A table is whole and durable before the manifest names it, and stays until the manifest has ceased to name it, durably,
//!   and nobody reads it any more.
//! - There is one manifest, replaced as a whole: no older one can come into force (`manifest`).
//! - Every byte that is read is covered by a checksum. Damage is told to whoever meets it, never answered with less.
//! - No clock and no chance; no thread unless one is started ([`TableEngine::start_compactor`]): without it compactions go on
//!   in [`TableEngine::step`], and where a run would have to wait for them.
//!
//! Whoever has the records of another store in order makes tables of them with [`TableEngine::load`].
//!
//! Left out: filters and indexes that do not fit in memory, which takes 30 bytes a block and ten bits a key.

mod block;
mod cache;
mod choose;
mod compact;
mod cursor;
mod fields;
mod filter;
mod index;
mod ingest;
mod lookup;
mod manifest;
mod mutation;
mod scan;
mod schedule;
mod stale;
mod stats;
mod store;
mod table;
mod version;

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

pub(crate) use self::manifest::NAME as MANIFEST;
#[cfg(test)]
pub(crate) use self::mutation::Mutation;

use self::scan::TablesView;
use self::schedule::{Compactor, Schedule};
use self::store::Store;
use crate::files::Files;
use crate::{
    Batch, Cached, CompactionThrottle, CopyValue, Durability, Engine, EngineStats, Family,
    ReclaimRule, Snapshot, StorageError,
};

/// Sizes of the tables. Start from [`TableOptions::default`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableOptions {
    /// Bytes of memory for blocks, indexes and filters together. Default 256 MiB.
    pub cache_bytes: u64,
    /// Bytes of a block, the unit of reading, caching and compressing. Default 4 KiB: a read unpacks little in vain.
    pub block_bytes: usize,
    /// Bytes of one table. Default 64 MiB.
    pub table_bytes: u64,
    /// How many tables a family lies in, roughly, at the most: of one that is larger they are larger. Each is an open file.
    /// Default 512.
    pub tables_max: u16,
    /// Bytes that a memory table brings at once. Default 256 MiB.
    pub run_bytes: u64,
}

impl Default for TableOptions {
    fn default() -> Self {
        Self {
            cache_bytes: 256 << 20,
            block_bytes: 4 << 10,
            table_bytes: 64 << 20,
            tables_max: 512,
            run_bytes: 256 << 20,
        }
    }
}

/// See the module's documentation.
pub struct TableEngine<F: Files> {
    // Dropped first: the thread uses what follows.
    compactor: Option<Compactor>,
    store: Arc<Store<F>>,
}

impl<F: Files + 'static> TableEngine<F> {
    /// Opens the tables in `files`, or begins anew where there are none. Compactions apply `rule`.
    pub fn open(
        files: F,
        options: TableOptions,
        rule: Option<ReclaimRule>,
    ) -> Result<Self, StorageError> {
        let store = Arc::new(Store::open(files, options, rule)?);
        Ok(Self { compactor: None, store })
    }

    /// From now on a thread of the tables' own compacts. Not for the simulator, which has one thread.
    pub fn start_compactor(&mut self) -> Result<(), StorageError> {
        self.compactor = Some(Compactor::start(&self.store)?);
        Ok(())
    }

    /// Compacts a little. Answers how many bytes it went through; `None` if there is nothing to do.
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

    /// Takes nothing but whole runs and ranges: there is no log here.
    fn apply(&self, batches: &[Batch], _: Durability) -> Result<(), StorageError> {
        if batches.iter().all(Vec::is_empty) {
            return Ok(());
        }
        Err(StorageError::Io("sorted tables take runs only: write to the engine above".to_owned()))
    }

    fn sync(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn Snapshot + '_> {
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
        // What the rule says is done where it is asked.
        Ok(())
    }

    fn throttle_compactions(&self, throttle: CompactionThrottle) {
        self.store.schedule.set_throttle(throttle);
    }

    fn stats(&self) -> EngineStats {
        stats::of(&self.store)
    }

    fn memory_bytes(&self) -> u64 {
        self.store.memory_bytes()
    }
}
