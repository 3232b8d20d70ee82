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
use super::table::{self, Table, TableWriter};
use super::version::Version;
use super::{Schedule, TableOptions};
use crate::files::Files;
use crate::files::interrupted::exists;
use crate::{Family, ReclaimRule, StorageError};

/// A deleted range: from, to.
pub(super) type Erased = (Family, Bytes, Bytes);

/// See the module's documentation.
pub(super) struct Store<F: Files> {
    pub(super) files: F,
    pub(super) options: TableOptions,
    pub(super) rule: Option<ReclaimRule>,
    /// Locked for moments only, never while anything is read or written.
    version: RwLock<Arc<Version<F>>>,
    changing: Mutex<Changing<F>>,
    pub(super) cache: BlockCache,
    pub(super) buffers: BufferPool,
    /// Of indexes and filters.
    resident_bytes: AtomicU64,
    /// The number of the next table.
    next: AtomicU64,
    /// Whether writers are known to be idle.
    pub(super) writers_idle: AtomicBool,
    /// See [`crate::Engine::set_short_of_space`].
    pub(super) is_short_of_space: AtomicBool,
    pub(super) schedule: Schedule<F>,
    pub(super) counters: TableCounters,
}

/// What only whoever changes the version needs.
pub(super) struct Changing<F: Files> {
    has_log: bool,
    /// Ranges that were deleted since the compaction began that runs.
    pub(super) erased: Vec<Erased>,
    /// Tables that no version has any more, but readers may.
    gone: Vec<Arc<Table<F>>>,
    /// Files of tables that never came in force.
    discarded: Vec<u64>,
    /// Why nothing may be changed any more.
    failure: Option<StorageError>,
}

impl<F: Files> Changing<F> {
    /// Why nothing may be changed any more.
    pub(super) fn check(&self) -> Result<(), StorageError> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// From now on nothing may be changed: what is on disk is not known to be what is in force.
    pub(super) fn fail(&mut self, error: StorageError) {
        self.failure.get_or_insert(error);
    }

    /// A table is not to come in force.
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

/// What is counted since the start.
#[derive(Debug, Default)]
pub(super) struct TableCounters {
    pub(super) filter_hits: AtomicU64,
    pub(super) filter_false_hits: AtomicU64,
    pub(super) compacted_bytes: AtomicU64,
    pub(super) rule_panics: AtomicU64,
    pub(super) compaction_failures: AtomicU64,
    pub(super) stall_micros: AtomicU64,
    pub(super) stalled: AtomicU64,
    pub(super) corruptions: AtomicU64,
    pub(super) io: AtomicU64,
    pub(super) full: AtomicU64,
}

impl TableCounters {
    /// Counts tables that a filter has ruled out, and those that it has not and that had nothing.
    pub(super) fn note_filters(&self, hits: u64, false_hits: u64) {
        self.filter_hits.fetch_add(hits, Ordering::Relaxed);
        if false_hits > 0 {
            self.filter_false_hits.fetch_add(false_hits, Ordering::Relaxed);
        }
    }

    /// Counts what is told to a caller.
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
    /// Opens what is there, or begins anew where nothing is.
    pub(super) fn open(
        files: F,
        options: TableOptions,
        rule: Option<ReclaimRule>,
    ) -> Result<Self, StorageError> {
        // The last process may have died before it knew that the manifest's name was durable. With the tables gone that this
        // one does without, the one before it must not come back.
        files.sync()?;
        let current = manifest::read(&files)?;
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
                // What an end without warning has left of a flush or a compaction.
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
        let store = Self {
            files,
            options,
            rule,
            version: RwLock::new(Arc::new(current.version)),
            changing: Mutex::new(changing),
            cache,
            buffers: BufferPool::default(),
            resident_bytes: AtomicU64::new(0),
            next: AtomicU64::new(next),
            writers_idle: AtomicBool::new(false),
            is_short_of_space: AtomicBool::new(false),
            schedule: Schedule::default(),
            counters: TableCounters::default(),
        };
        store.leave_room();
        if !is_settled {
            store.change(&mut store.changing(), |_| {})?;
        }
        Ok(store)
    }

    /// What is in force now.
    pub(super) fn version(&self) -> Arc<Version<F>> {
        Arc::clone(&self.version.read())
    }

    pub(super) fn changing(&self) -> MutexGuard<'_, Changing<F>> {
        self.changing.lock()
    }

    /// Puts another version in force, durably, or leaves everything as it is.
    pub(super) fn change(
        &self,
        changing: &mut Changing<F>,
        edit: impl FnOnce(&mut Version<F>),
    ) -> Result<(), StorageError> {
        changing.check()?;
        let before = self.version();
        let mut version = (*before).clone();
        edit(&mut version);
        let about = About { next: self.next.load(Ordering::Relaxed), has_log: changing.has_log };
        match manifest::replace(&self.files, about, &version) {
            Ok(()) => {}
            Err(NotReplaced::Kept(error)) => return Err(error),
            Err(NotReplaced::Unknown(error)) => {
                changing.fail(error.clone());
                return Err(error);
            }
        }
        let named: BTreeSet<u64> = version.tables().map(|table| table.table.number).collect();
        let gone = before.tables().filter(|table| !named.contains(&table.table.number));
        changing.gone.extend(gone.map(|table| Arc::clone(&table.table)));
        *self.version.write() = Arc::new(version);
        self.leave_room();
        Ok(())
    }

    /// Counts indexes and filters, and leaves them room.
    fn leave_room(&self) {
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

    /// Makes a copy of what is in force, by links.
    pub(super) fn checkpoint(&self, directory: &Path) -> Result<(), StorageError> {
        if exists(directory) {
            let what = format!("copy to {}: it exists already", directory.display());
            return Err(StorageError::Io(what));
        }
        let copy = self.files.beside(directory)?;
        // As long as this is held, none of its tables go.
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

    /// Removes files that nobody reads any more. Not where it is not known what is in force on disk.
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
            // What stays is found and removed at the next start.
            drop(self.files.remove(&table::name(table.number)));
            table.release();
        }
        for number in discarded {
            drop(self.files.remove(&table::name(number)));
        }
    }

    /// Begins a table.
    pub(super) fn begin_table(&self) -> Result<TableWriter<F>, StorageError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        TableWriter::new(&self.files, number, self.options.block_bytes)
    }

    /// Ends a table; its file goes if that fails.
    pub(super) fn end_table(&self, writer: TableWriter<F>) -> Result<Table<F>, StorageError> {
        let number = writer.number();
        let table = writer.finish();
        if table.is_err() {
            self.changing().discard(number);
        }
        table
    }

    /// Deletes a range that is not empty in all that there is.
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
