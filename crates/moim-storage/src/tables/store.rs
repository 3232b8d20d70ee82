//! The state that readers, flushes and compactions share: the current set of tables, and the procedure for replacing
//! it.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::cache::BlockCache;
use super::lookup::BufferPool;
use super::manifest::{self, About, Current, NotReplaced};
use super::mutation::Mutation;
use super::properties::PropertyOptions;
use super::table::{self, Table, TableWriter};
use super::version::Version;
use super::{Schedule, TableOptions};
use crate::files::Files;
use crate::files::interrupted::exists;
use crate::{Family, ReclaimRule, StorageError};

/// A deleted range: from, to.
pub(super) type Erased = (Family, Bytes, Bytes);

/// The state that readers, flushes and compactions share.
pub(super) struct Store<F: Files> {
    pub(super) files: F,
    pub(super) options: TableOptions,
    pub(super) rule: Option<ReclaimRule>,
    /// Locked only briefly, and never during I/O.
    version: RwLock<Arc<Version<F>>>,
    changing: Mutex<Changing<F>>,
    pub(super) cache: BlockCache,
    pub(super) buffers: BufferPool,
    /// The size of all indexes and filters.
    resident_bytes: AtomicU64,
    /// The number of the next table.
    next: AtomicU64,
    /// The value of `next` in the durable manifest. Each manifest has a higher one than the last.
    generation: AtomicU64,
    /// Whether writers are known to be idle.
    pub(super) writers_idle: AtomicBool,
    /// See [`crate::Engine::set_short_of_space`].
    pub(super) is_short_of_space: AtomicBool,
    /// See [`crate::Engine::favor_space`].
    pub(super) favors_space: AtomicBool,
    /// See [`crate::Engine::allow_summaries`].
    pub(super) stores_properties: AtomicBool,
    /// See [`crate::Engine::set_reclaim_time`].
    pub(super) reclaim_ms: AtomicU64,
    /// The numbers of the tables of data that have no histogram yet.
    pub(super) unsampled: Mutex<Vec<u64>>,
    /// The free space of the disk at the last flush, or 0 if it is unknown.
    pub(super) available_bytes: AtomicU64,
    pub(super) schedule: Schedule<F>,
    pub(super) counters: TableCounters,
}

/// The state that is needed only for changing the version.
pub(super) struct Changing<F: Files> {
    has_log: bool,
    /// The ranges deleted since the running compaction began.
    pub(super) erased: Vec<Erased>,
    /// Tables that have left the current version but may still have readers.
    gone: Vec<Arc<Table<F>>>,
    /// The numbers of tables that were written but never installed.
    discarded: Vec<u64>,
    /// The error that has stopped all changes.
    failure: Option<StorageError>,
}

impl<F: Files> Changing<F> {
    /// Returns the error that has stopped all changes, if any.
    pub(super) fn check(&self) -> Result<(), StorageError> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Stops all changes, because the state on disk may differ from the current version.
    pub(super) fn fail(&mut self, error: StorageError) {
        self.failure.get_or_insert(error);
    }

    /// Marks an uninstalled table for removal.
    pub(super) fn discard(&mut self, number: u64) {
        self.discarded.push(number);
    }

    /// Bytes of files that only readers still hold.
    pub(super) fn gone_bytes(&self) -> u64 {
        self.gone.iter().map(|table| table.bytes).sum()
    }

    pub(super) fn has_log(&self) -> bool {
        self.has_log
    }

    pub(super) fn note_log(&mut self) {
        self.has_log = true;
    }
}

/// Counters since the start.
#[derive(Debug, Default)]
pub(super) struct TableCounters {
    pub(super) filter_hits: AtomicU64,
    pub(super) filter_false_hits: AtomicU64,
    pub(super) compacted_bytes: AtomicU64,
    pub(super) retired_tables: AtomicU64,
    pub(super) rule_panics: AtomicU64,
    pub(super) compaction_failures: AtomicU64,
    pub(super) stall_micros: AtomicU64,
    pub(super) stalled: AtomicU64,
    pub(super) corruptions: AtomicU64,
    pub(super) io: AtomicU64,
    pub(super) full: AtomicU64,
}

impl TableCounters {
    /// Counts the tables that filters have ruled out, and the false positives.
    pub(super) fn note_filters(&self, hits: u64, false_hits: u64) {
        self.filter_hits.fetch_add(hits, Ordering::Relaxed);
        if false_hits > 0 {
            self.filter_false_hits.fetch_add(false_hits, Ordering::Relaxed);
        }
    }

    /// Counts an error before it is returned.
    pub(super) fn noted<O>(&self, outcome: Result<O, StorageError>) -> Result<O, StorageError> {
        let counter = match &outcome {
            Ok(_) => None,
            Err(StorageError::Corruption(_)) => Some(&self.corruptions),
            Err(StorageError::Full(_)) => Some(&self.full),
            Err(StorageError::Io(_) | StorageError::Locked(_)) => Some(&self.io),
        };
        if let Some(counter) = counter {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        outcome
    }
}

impl<F: Files> Store<F> {
    /// Opens or creates the store.
    pub(super) fn open(
        files: F,
        options: TableOptions,
        rule: Option<ReclaimRule>,
    ) -> Result<Self, StorageError> {
        // The previous process may have died before the manifest's rename was durable. Sync before removing unlisted
        // tables, which the older manifest would need.
        files.sync()?;
        let current = manifest::read(&files, options.summary_rule)?;
        let is_settled = current.as_ref().is_some_and(|current| current.is_whole);
        let current = current.unwrap_or_else(|| Current {
            about: About { next: 1, has_log: false },
            version: Version::default(),
            is_whole: false,
        });
        let named: BTreeSet<u64> =
            current.version.tables().map(|table| table.table.number).collect();
        let mut next = current.about.next;
        for name in files.list()? {
            let Some(number) = table::number(&name) else { continue };
            next = next.max(number + 1);
            if !named.contains(&number) {
                // A crash during a flush or a compaction has left this file.
                files.remove(&name)?;
            }
        }
        let cache = BlockCache::new(options.cache_bytes, options.block_bytes);
        let changing = Changing {
            has_log: current.about.has_log,
            erased: Vec::new(),
            gone: Vec::new(),
            discarded: Vec::new(),
            failure: None,
        };
        let data = || current.version.of(Family::Data).tables().map(|it| &it.table);
        // An earlier run was allowed to store them, and compactions begin before the caller can ask.
        let stores_properties = data().any(|it| it.properties.stored_version.is_some());
        let unsampled = data().filter(|it| it.properties.garbage.get().is_none());
        let unsampled = Mutex::new(unsampled.map(|it| it.number).collect());
        let store = Self {
            schedule: Schedule::new(options.run_bytes),
            files,
            options,
            rule,
            version: RwLock::new(Arc::new(current.version)),
            changing: Mutex::new(changing),
            cache,
            buffers: BufferPool::default(),
            resident_bytes: AtomicU64::new(0),
            next: AtomicU64::new(next),
            generation: AtomicU64::new(current.about.next),
            writers_idle: AtomicBool::new(false),
            available_bytes: AtomicU64::new(0),
            is_short_of_space: AtomicBool::new(false),
            favors_space: AtomicBool::new(false),
            stores_properties: AtomicBool::new(stores_properties),
            reclaim_ms: AtomicU64::new(0),
            unsampled,
            counters: TableCounters::default(),
        };
        store.note_version();
        if !is_settled {
            store.change(&mut store.changing(), |_| {})?;
        }
        Ok(store)
    }

    /// The current version.
    pub(super) fn version(&self) -> Arc<Version<F>> {
        Arc::clone(&self.version.read())
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub(super) fn changing(&self) -> MutexGuard<'_, Changing<F>> {
        self.changing.lock()
    }

    /// Installs a new version atomically and durably.
    pub(super) fn change(
        &self,
        changing: &mut Changing<F>,
        edit: impl FnOnce(&mut Version<F>),
    ) -> Result<(), StorageError> {
        changing.check()?;
        let before = self.version();
        let mut version = (*before).clone();
        edit(&mut version);
        let least = self.generation() + 1;
        let next = self.next.fetch_max(least, Ordering::Relaxed).max(least);
        match manifest::replace(&self.files, About { next, has_log: changing.has_log }, &version) {
            Ok(()) => self.generation.store(next, Ordering::Release),
            Err(NotReplaced::Kept(error)) => return Err(error),
            Err(NotReplaced::Unknown(error)) => {
                changing.fail(error.clone());
                return Err(error);
            }
        }
        let named: BTreeSet<u64> = version.tables().map(|table| table.table.number).collect();
        let gone = before.tables().filter(|table| !named.contains(&table.table.number));
        let earlier = changing.gone.len();
        changing.gone.extend(gone.map(|table| Arc::clone(&table.table)));
        let retired = (changing.gone.len() - earlier) as u64;
        *self.version.write() = Arc::new(version);
        self.counters.retired_tables.fetch_add(retired, Ordering::Release);
        self.note_version();
        Ok(())
    }

    /// Updates the backlog, and subtracts the indexes and filters from the block cache's budget.
    fn note_version(&self) {
        self.schedule.note_backlog(self.backlog());
        let bytes = self.version().tables().map(|table| table.table.memory_bytes()).sum();
        self.resident_bytes.store(bytes, Ordering::Relaxed);
        self.cache.leave(bytes);
    }

    /// Bytes in memory.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.cache.bytes() + self.resident_bytes.load(Ordering::Relaxed)
    }

    /// Whether writers wait, or cannot write any more.
    pub(super) fn is_stopped(&self) -> bool {
        self.counters.stalled.load(Ordering::Relaxed) > 0 || self.changing().check().is_err()
    }

    /// Copies the current version with hard links.
    pub(super) fn checkpoint(&self, directory: &Path) -> Result<(), StorageError> {
        if exists(directory) {
            let what = format!("copy to {}: it exists already", directory.display());
            return Err(StorageError::Io(what));
        }
        let copy = self.files.beside(directory)?;
        // Holding the version keeps its tables from being removed.
        let version = self.version();
        for table in version.tables() {
            self.files.link(&table::name(table.table.number), &copy)?;
        }
        let about =
            About { next: self.next.load(Ordering::Relaxed), has_log: self.changing().has_log };
        manifest::replace(&copy, about, &version).map_err(|error| match error {
            NotReplaced::Kept(error) | NotReplaced::Unknown(error) => error,
        })
    }

    /// Removes the files that have no readers left. Does nothing if the state on disk is unknown.
    pub(super) fn sweep(&self) {
        let mut changing = self.changing();
        if changing.check().is_err() {
            return;
        }
        let is_read = |table: &Arc<Table<F>>| {
            Arc::strong_count(table) > 1 && !Mutation::RemovedUnderReaders.is_on()
        };
        let gone: Vec<_> = changing.gone.extract_if(.., |table| !is_read(table)).collect();
        let discarded = std::mem::take(&mut changing.discarded);
        drop(changing);
        for table in gone {
            self.cache.forget(table.number, table.blocks());
            // If this fails, the next start removes the file.
            drop(self.files.remove(&table::name(table.number)));
            table.release();
            self.schedule.with_pacer(|pacer| pacer.note_deletion(table.bytes));
        }
        for number in discarded {
            drop(self.files.remove(&table::name(number)));
        }
    }

    /// Begins a table. See [`PropertyOptions::kept_at_ms`].
    pub(super) fn begin_table(
        &self,
        family: Family,
        kept_at_ms: Option<u64>,
    ) -> Result<TableWriter<F>, StorageError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let writer = TableWriter::new(&self.files, number, self.options.block_bytes)?;
        let rule = if family == Family::Data { self.options.summary_rule } else { None };
        let is_stored = self.stores_properties.load(Ordering::Relaxed);
        Ok(writer.with_properties(rule.map(|rule| PropertyOptions { rule, is_stored, kept_at_ms })))
    }

    /// Finishes a table. After a failure, its file is removed.
    pub(super) fn end_table(&self, writer: TableWriter<F>) -> Result<Table<F>, StorageError> {
        let number = writer.number();
        let table = writer.finish();
        if table.is_err() {
            self.changing().discard(number);
        }
        table
    }

    /// Deletes a non-empty range from all tables.
    pub(super) fn erase(
        &self,
        family: Family,
        from: &Bytes,
        to: &Bytes,
    ) -> Result<(), StorageError> {
        let mut changing = self.changing();
        self.change(&mut changing, |version| {
            version.edit(family, |levels| levels.without(&[(from, to)]));
        })?;
        changing.erased.push((family, from.clone(), to.clone()));
        drop(changing);
        self.sweep();
        Ok(())
    }
}
