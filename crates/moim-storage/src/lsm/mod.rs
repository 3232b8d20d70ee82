//! A log-structured merge engine: a commit log and memory tables on top of any implementation of sorted tables.
//!
//! A group of batches is appended to the log as one record and then applied to the active memory table. A full memory
//! table is *frozen* and then flushed: its live entries are written as a sorted *run* of new tables, and its log
//! segments are freed. Data that is overwritten or expires before the flush never reaches the tables. If keys are
//! overwritten faster than the memory table grows, it is not flushed at all, and the log is cleaned instead (`clean`).
//! The design follows O'Neil et al., *The Log-Structured Merge-Tree*, 1996, and has the same components as Bigtable and
//! `LevelDB`.
//!
//! Invariants:
//!
//! - A write goes to the log, then to the memory table, and is acknowledged last. Only data that is durable in the log
//!   is flushed. Replaying the log after a crash therefore restores the same state, however far a flush had got.
//! - A log segment is reused only after its data is durable in tables or in a later segment. Runs enter the tables in
//!   log order.
//! - Reads consult the active table, the frozen table and the sorted tables, in that order. A frozen table is dropped
//!   only after its run is in the tables.
//! - At most one table is frozen. Writers wait for its flush if the active table or the log is full too.
//! - The engine has no thread unless [`LsmEngine::start_flusher`] starts one. Without it, the write that finds a table
//!   full flushes it, and the engine is deterministic.
//!
//! A snapshot keeps a reference to the active table, and the next write copies the table's structure (but not its
//! values). Taking a snapshot is thus free, but writing while it exists is expensive. Scans need no snapshot.
//! A pin first freezes the active table, which avoids that copy unless a flush is running.

mod clean;
mod directory;
mod flush;
mod flush_trigger;
mod listing;
mod merge;
mod options;
mod stats;
mod tables;
mod view;

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};

pub use self::directory::DiskLsm;
pub use self::options::LsmOptions;
pub(crate) use self::tables::Taken;
pub use self::tables::{DueSearch, Run, SummaryView, Tables};

use self::flush::{Flusher, Flushing};
use self::view::EngineView;
use crate::excerpt::{self, ExcerptRule, Excerpts};
use crate::files::Files;
use crate::log::CommitLog;
use crate::memtable::{Lookup, Memtable};
use crate::patch::{self, PatchRule, Patches};
use crate::summary::{DuePage, SummaryRule};
use crate::{
    Batch, Cached, CompactionThrottle, CopyValue, Durability, Engine, EngineStats, Family, Gaps,
    Page, PageLimit, ReclaimRule, Snapshot, StorageError, Write,
};

/// A log-structured merge tree: a commit log and memory tables above sorted tables.
pub struct LsmEngine<F: Files, T: Tables> {
    inner: Arc<Inner<F, T>>,
    flusher: Option<Flusher>,
}

// The shared state. A panic cannot leave it inconsistent, because no code between two changes of a group can panic.
struct Inner<F: Files, T: Tables> {
    options: LsmOptions,
    rule: Option<ReclaimRule>,
    patch_rule: OnceLock<PatchRule>,
    /// Locked only by the holder of `writer`.
    excerpts: OnceLock<Mutex<Excerpts>>,
    /// Locked before `memtables`, never after.
    writer: Mutex<Writer<F>>,
    /// Notified when a flush or a cleaning is requested, and when a flush ends or is abandoned.
    turned: Condvar,
    memtables: RwLock<Memtables>,
    tables: T,
    /// The families of the frozen table that were flushed before the disk became full.
    taken: Taken,
    /// Held during a flush, a range drop, a reclaim pass and a checkpoint.
    changing: Mutex<()>,
    /// Serialises syncs, because the kernel reports a failed writeback to only one of two concurrent callers. Locked
    /// before `writer`.
    syncing: Mutex<()>,
    /// See [`Engine::set_short_of_space`].
    is_short_of_space: AtomicBool,
    counters: EngineCounters,
}

struct Writer<F: Files> {
    log: CommitLog<F>,
    flushing: Flushing,
}

struct Memtables {
    active: Arc<Memtable>,
    frozen: Option<Arc<Memtable>>,
    /// The tables that pins hold, each with its size.
    pinned: Vec<(Weak<Memtable>, usize)>,
}

impl Memtables {
    /// All memory tables, newest first.
    fn layers(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        std::iter::once(&self.active).chain(&self.frozen)
    }

    /// Looks a key up in the memory tables.
    fn find(&self, family: Family, key: &[u8]) -> Lookup {
        let mut known = self.layers().map(|table| table.get(family, key));
        known.find(|found| *found != Lookup::Unknown).unwrap_or(Lookup::Unknown)
    }
}

/// The counters that neither the log nor the tables keep.
#[derive(Default)]
struct EngineCounters {
    flushed_bytes: AtomicU64,
    stall_micros: AtomicU64,
    stalled: AtomicU64,
    rule_panics: AtomicU64,
    flush_failures: AtomicU64,
    io: AtomicU64,
    full: AtomicU64,
}

impl<F: Files, T: Tables> LsmEngine<F, T> {
    /// Opens the engine over `tables`, and replays the log in `files`. Flushes apply `rule`.
    pub fn open(
        files: F,
        tables: T,
        options: LsmOptions,
        rule: Option<ReclaimRule>,
    ) -> Result<Self, StorageError> {
        let mut active = Memtable::new(options.hash_seed);
        let (mut has_bases, mut flushing) = (true, Flushing::default());
        let log = CommitLog::open(files, options.log(), |mut batch| {
            let base_of = |key: &[u8]| Ok(active.fresh_value(Family::Data, key));
            let source_of =
                |key: &[u8]| Ok(active.fresh_value(Family::Meta, key).map(Bytes::copy_from_slice));
            has_bases &=
                patch::expand(&mut batch, &mut flushing.patched_bytes, base_of) == Ok(true);
            has_bases &= excerpt::expand(&mut batch, source_of) == Ok(true);
            for write in &batch {
                active.apply(write);
            }
        })?;
        if !has_bases {
            return Err(StorageError::Corruption(patch::LOST_BASE.to_owned()));
        }
        let inner = Inner {
            options,
            rule,
            patch_rule: OnceLock::new(),
            excerpts: OnceLock::new(),
            writer: Mutex::new(Writer { log, flushing }),
            turned: Condvar::new(),
            memtables: RwLock::new(Memtables {
                active: Arc::new(active),
                frozen: None,
                pinned: Vec::new(),
            }),
            tables,
            taken: Taken::default(),
            changing: Mutex::default(),
            syncing: Mutex::default(),
            is_short_of_space: AtomicBool::new(false),
            counters: EngineCounters::default(),
        };
        Ok(Self { inner: Arc::new(inner), flusher: None })
    }

    /// The tables.
    pub fn tables(&self) -> &T {
        &self.inner.tables
    }

    /// Flushes the memory tables and waits until that is done.
    pub fn flush(&self) -> Result<(), StorageError> {
        self.inner.flush()
    }

    /// Flushes the memory tables and compacts all tables, to free space at once. This may take minutes.
    pub fn compact(&self) -> Result<(), StorageError> {
        self.flush()?;
        let _alone = self.inner.changing.lock();
        self.inner.tables.compact()
    }
}

impl<F: Files, T: Tables> Drop for LsmEngine<F, T> {
    fn drop(&mut self) {
        self.inner.writer.lock().flushing.close();
        self.inner.turned.notify_all();
        drop(self.flusher.take());
        // If the mark cannot be written, the next start recovers as after a crash.
        drop(self.inner.writer.lock().log.close());
    }
}

impl<F: Files, T: Tables> Inner<F, T> {
    /// Looks a key up in the memory tables, and releases their lock before the caller reads sorted tables.
    fn find(&self, family: Family, key: &[u8]) -> Lookup {
        self.memtables.read().find(family, key)
    }

    /// Like [`Self::find`] for many keys.
    fn find_many(&self, family: Family, keys: &[&[u8]]) -> Vec<Lookup> {
        let memtables = self.memtables.read();
        memtables.layers().for_each(|table| table.prefetch_keys(family, keys));
        keys.iter().map(|key| memtables.find(family, key)).collect()
    }

    /// Appends a group to the log and applies it to the memory table. The group's values are swapped for those that
    /// they replace.
    fn log_and_apply(
        &self,
        batches: &mut [Batch],
        durability: Durability,
    ) -> Result<(), StorageError> {
        // The active table cannot be switched while the log is locked.
        let mut writer = self.with_room(batches)?;
        let mut patches = self.patches_of(batches, &mut writer.flushing.patched_bytes);
        patches.swap(batches);
        let appended = writer.log.append(batches, durability);
        patches.swap(batches);
        appended?;
        self.memtables.read().active.prefetch(batches);
        let mut memtables = self.memtables.write();
        let active = Arc::make_mut(&mut memtables.active);
        let before = active.bytes();
        batches.iter_mut().flatten().for_each(|write| active.exchange(write));
        let grown_bytes = active.bytes().saturating_sub(before);
        drop(memtables);
        let is_done = durability == Durability::Written || writer.log.is_synced();
        // Do not sync under the writer's lock. Another thread may be syncing, and only one of the two would see a
        // failed write.
        drop(writer);
        // A write that only replaces entries of the memory table adds no work for compactions.
        if grown_bytes > 0 {
            self.tables.pace(grown_bytes as u64);
        }
        if is_done { Ok(()) } else { self.sync() }
    }

    /// The caller must lock the writer, so that the mark does not move before the patches are in the log.
    fn patches_of(&self, batches: &[Batch], patched_bytes: &mut u64) -> Patches {
        let mut excerpts = self.excerpts.get().map(Mutex::lock);
        let memtables = self.memtables.read();
        let base_of = |key: &[u8]| memtables.active.fresh_value(Family::Data, key);
        let had_part = |key: &[u8], place: Range<usize>, part: &[u8]| {
            memtables.active.fresh_value(Family::Meta, key).and_then(|it| it.get(place))
                == Some(part)
        };
        let patches = Patches::of(batches, |write| {
            let excerpt = excerpts.as_mut().and_then(|it| it.excerpt_for(write, had_part));
            excerpt.or_else(|| {
                let patch = patch::patch_for(write, *self.patch_rule.get()?, base_of)?;
                *patched_bytes += patch::replay_bytes(write);
                Some(patch)
            })
        });
        if let Some(excerpts) = &mut excerpts {
            excerpts.end_record();
        }
        patches
    }

    /// Makes all earlier records durable without blocking appends.
    fn sync(&self) -> Result<(), StorageError> {
        let _alone = self.syncing.lock();
        let unsynced = self.writer.lock().log.unsynced()?;
        let outcome = unsynced.sync();
        self.writer.lock().log.note_synced(&unsynced, outcome)
    }

    fn drop_range(&self, family: Family, range: Range<&[u8]>) -> Result<(), StorageError> {
        let (from, to) = (Bytes::copy_from_slice(range.start), Bytes::copy_from_slice(range.end));
        // This hides the range for good. It also hides entries that a frozen table has yet to flush, and deletes them
        // when the active table is flushed.
        self.log_and_apply(
            &mut [vec![Write::DeleteRange { family, from, to }]],
            Durability::Synced,
        )?;
        let _alone = self.changing.lock();
        self.tables.drop_range(family, range)
    }

    fn checkpoint(&self, directory: &Path) -> Result<(), StorageError> {
        self.flush()?;
        let _alone = self.changing.lock();
        let writer = self.writer.lock();
        // A later flush may have failed and left only a part of its memory table in the tables.
        writer.flushing.check()?;
        self.tables.checkpoint(directory)?;
        writer.log.create_beside(directory)
    }

    /// Counts an error before it is returned.
    fn counted<O>(&self, outcome: Result<O, StorageError>) -> Result<O, StorageError> {
        match &outcome {
            Err(StorageError::Full(_)) => self.counters.full.fetch_add(1, Ordering::Relaxed),
            Err(StorageError::Io(_)) => self.counters.io.fetch_add(1, Ordering::Relaxed),
            _ => 0,
        };
        outcome
    }
}

impl<F: Files, T: Tables> Engine for LsmEngine<F, T> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.inner.find(family, key) {
            Lookup::Known(value) => Ok(value),
            Lookup::Unknown => self.inner.tables.get(family, key),
        }
    }

    fn get_cached(&self, family: Family, key: &[u8]) -> Result<Cached, StorageError> {
        match self.inner.find(family, key) {
            Lookup::Known(value) => Ok(Cached::Known(value)),
            Lookup::Unknown => self.inner.tables.get_cached(family, key),
        }
    }

    fn get_many_cached(
        &self,
        family: Family,
        keys: &[&[u8]],
        copy: CopyValue,
    ) -> Vec<Result<Cached, StorageError>> {
        let lookups = self.inner.find_many(family, keys);
        let unknown = keys.iter().zip(&lookups).filter(|(_, found)| **found == Lookup::Unknown);
        let unknown: Vec<_> = unknown.map(|(key, _)| *key).collect();
        let mut below = self.inner.tables.get_many_cached(family, &unknown, copy).into_iter();
        let answer = |lookup| match lookup {
            Lookup::Known(value) => Ok(Cached::Known(value)),
            Lookup::Unknown => below.next().expect("the tables answer for each key"),
        };
        lookups.into_iter().map(answer).collect()
    }

    // Avoids a snapshot, which would make the next write copy the active table.
    fn scan(
        &self,
        family: Family,
        range: Range<&[u8]>,
        limit: PageLimit,
    ) -> Result<Page, StorageError> {
        view::first_page(range, |range| {
            let memtables = self.inner.memtables.read();
            let slices =
                memtables.layers().map(|table| table.slice(family, &range, &Gaps::NONE, limit));
            let slices = slices.collect();
            let tables = self.inner.tables.snapshot();
            drop(memtables);
            merge::page(slices, &*tables, family, range, &Gaps::NONE, limit)
        })
    }

    fn summaries(
        &self,
        rule: SummaryRule,
        range: Range<&[u8]>,
        gaps: &Gaps,
        limit: PageLimit,
    ) -> Result<Page, StorageError> {
        listing::summaries(self, rule, range, gaps, limit)
    }

    fn due(
        &self,
        rule: SummaryRule,
        range: Range<&[u8]>,
        now_ms: u64,
        limit: PageLimit,
    ) -> Result<DuePage, StorageError> {
        listing::due(self, rule, range, now_ms, limit)
    }

    fn apply(&self, batches: &[Batch], durability: Durability) -> Result<(), StorageError> {
        self.exchange(&mut batches.to_vec(), durability)
    }

    fn exchange(&self, batches: &mut [Batch], durability: Durability) -> Result<(), StorageError> {
        self.inner.counted(match (is_nothing(batches), durability) {
            (true, Durability::Synced) => self.inner.sync(),
            (true, Durability::Written) => Ok(()),
            (false, _) => self.inner.log_and_apply(batches, durability),
        })
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.inner.counted(self.inner.sync())
    }

    fn snapshot(&self) -> Box<dyn Snapshot> {
        let memtables = self.inner.memtables.read();
        let layers = memtables.layers().map(Arc::clone).collect();
        Box::new(EngineView::new(layers, self.inner.tables.snapshot()))
    }

    fn pin(&self) -> Box<dyn Snapshot> {
        self.inner.freeze(&mut self.inner.writer.lock(), flush::Stay::Brief);
        let mut memtables = self.inner.memtables.write();
        let layers: Vec<_> = memtables.layers().map(Arc::clone).collect();
        memtables.pinned.retain(|(table, _)| table.strong_count() > 0);
        memtables.pinned.extend(layers.iter().map(|it| (Arc::downgrade(it), it.bytes())));
        Box::new(EngineView::new(layers, self.inner.tables.snapshot()))
    }

    fn drop_range(&self, family: Family, range: Range<&[u8]>) -> Result<(), StorageError> {
        if range.start >= range.end {
            return Ok(());
        }
        self.inner.counted(self.inner.drop_range(family, range))
    }

    fn checkpoint(&self, directory: &Path) -> Result<(), StorageError> {
        self.inner.checkpoint(directory)
    }

    fn reclaim(&self, entries_max: usize) -> Result<(), StorageError> {
        // A pass replaces only entries that are older than the memory tables, because flushes wait for it.
        let _alone = self.inner.changing.lock();
        self.inner.tables.reclaim(entries_max)
    }

    fn throttle_compactions(&self, throttle: CompactionThrottle) {
        self.inner.tables.throttle_compactions(throttle);
    }

    fn allow_patches(&self, rule: PatchRule) {
        self.inner.patch_rule.get_or_init(|| rule);
    }

    fn allow_excerpts(&self, rule: ExcerptRule) {
        self.inner.excerpts.get_or_init(|| Mutex::new(Excerpts::new(rule)));
    }

    fn allow_summaries(&self) {
        self.inner.tables.allow_summaries();
    }

    fn check_summaries(&self, range: Range<&[u8]>) -> Result<u64, StorageError> {
        self.inner.tables.check_summaries(range)
    }

    fn set_reclaim_time(&self, now_ms: u64) {
        self.inner.tables.set_reclaim_time(now_ms);
    }

    fn favor_space(&self, is_favored: bool) {
        self.inner.tables.favor_space(is_favored);
    }

    fn set_short_of_space(&self, is_short: bool) {
        self.inner.is_short_of_space.store(is_short, Ordering::Relaxed);
        self.inner.tables.set_short_of_space(is_short);
    }

    fn stats(&self) -> EngineStats {
        stats::of(&self.inner)
    }

    fn memory_bytes(&self) -> u64 {
        let memtables = self.inner.memtables.read();
        let own: usize = memtables.layers().map(|table| table.bytes()).sum();
        let is_retired = |table: &Weak<Memtable>| {
            table.strong_count() > 0
                && memtables.layers().all(|it| Arc::as_ptr(it) != table.as_ptr())
        };
        let pinned: usize =
            memtables.pinned.iter().filter(|it| is_retired(&it.0)).map(|it| it.1).sum();
        (own + pinned) as u64 + self.inner.tables.memory_bytes()
    }

    fn shared_bytes(&self) -> u64 {
        let memtables = self.inner.memtables.read();
        memtables.layers().map(|table| (table.bytes() - table.alone_bytes()) as u64).sum()
    }
}

fn is_nothing(batches: &[Batch]) -> bool {
    batches.iter().all(Vec::is_empty)
}
