//! Wraps a storage engine, and registers the calls that a healthy disk finishes promptly. A scan is not among them,
//! because it may pass any number of deleted keys.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use moim_storage::summary::{DuePage, SummaryRule};
use moim_storage::{
    Batch, Cached, CompactionThrottle, CopyValue, Durability, Engine, EngineStats, Family, Gaps,
    Page, PageLimit, Snapshot, StorageError,
};

use super::DiskWatch;
use super::calls::{Call, TICK};
use super::files::EngineFiles;

pub(super) struct WatchedEngine {
    pub(super) inner: Arc<dyn Engine>,
    pub(super) watch: Arc<DiskWatch>,
    /// Dropped after the engine, so that the watch also covers its closing.
    pub(super) files: Arc<EngineFiles>,
}

impl WatchedEngine {
    fn write(
        &self,
        call: Call,
        durability: Durability,
        write: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        // The page cache of a hung disk still accepts writes, and the node would acknowledge them.
        while durability == Durability::Written && self.watch.hang.lock().is_some() {
            std::thread::sleep(TICK);
        }
        let _call = self.watch.calls.begin(call);
        write()?;
        self.watch.has_written.store(true, Ordering::Relaxed);
        if durability == Durability::Synced {
            self.files
                .check_log()
                .inspect_err(|why| self.watch.fail(why.clone()))
                .map_err(StorageError::Io)?;
        }
        Ok(())
    }
}

impl Engine for WatchedEngine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let _call = self.watch.calls.begin(Call::Read);
        self.inner.get(family, key)
    }

    fn apply(&self, batches: &[Batch], durability: Durability) -> Result<(), StorageError> {
        self.write(Call::Write, durability, || self.inner.apply(batches, durability))
    }

    fn exchange(&self, batches: &mut [Batch], durability: Durability) -> Result<(), StorageError> {
        self.write(Call::Write, durability, || self.inner.exchange(batches, durability))
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.write(Call::Sync, Durability::Synced, || self.inner.sync())
    }

    /// Returns the last statistics while an earlier call waits for a lock that a hung write holds.
    fn stats(&self) -> EngineStats {
        if self.watch.calls.age(Call::Stats) > TICK {
            return self.watch.stats.lock().0;
        }
        let _call = self.watch.calls.begin(Call::Stats);
        let stats = self.inner.stats();
        let mut latest = self.watch.stats.lock();
        *latest = (stats, latest.1 + 1);
        stats
    }

    fn get_cached(&self, family: Family, key: &[u8]) -> Result<Cached, StorageError> {
        self.inner.get_cached(family, key)
    }

    fn get_many_cached(
        &self,
        family: Family,
        keys: &[&[u8]],
        copy: CopyValue,
    ) -> Vec<Result<Cached, StorageError>> {
        self.inner.get_many_cached(family, keys, copy)
    }

    fn scan(
        &self,
        family: Family,
        range: Range<&[u8]>,
        limit: PageLimit,
    ) -> Result<Page, StorageError> {
        self.inner.scan(family, range, limit)
    }

    fn summaries(
        &self,
        rule: SummaryRule,
        range: Range<&[u8]>,
        gaps: &Gaps,
        limit: PageLimit,
    ) -> Result<Page, StorageError> {
        self.inner.summaries(rule, range, gaps, limit)
    }

    fn due(
        &self,
        rule: SummaryRule,
        range: Range<&[u8]>,
        now_ms: u64,
        limit: PageLimit,
    ) -> Result<DuePage, StorageError> {
        self.inner.due(rule, range, now_ms, limit)
    }

    fn snapshot(&self) -> Box<dyn Snapshot> {
        self.inner.snapshot()
    }

    fn pin(&self) -> Box<dyn Snapshot> {
        self.inner.pin()
    }

    fn drop_range(&self, family: Family, range: Range<&[u8]>) -> Result<(), StorageError> {
        self.inner.drop_range(family, range)
    }

    fn checkpoint(&self, directory: &Path) -> Result<(), StorageError> {
        self.inner.checkpoint(directory)
    }

    fn reclaim(&self, entries_max: usize) -> Result<(), StorageError> {
        self.inner.reclaim(entries_max)
    }

    fn throttle_compactions(&self, throttle: CompactionThrottle) {
        self.inner.throttle_compactions(throttle);
    }

    fn allow_patches(&self, rule: moim_storage::patch::PatchRule) {
        self.inner.allow_patches(rule);
    }

    fn allow_excerpts(&self, rule: moim_storage::excerpt::ExcerptRule) {
        self.inner.allow_excerpts(rule);
    }

    fn allow_summaries(&self) {
        self.inner.allow_summaries();
    }

    fn check_summaries(&self, range: Range<&[u8]>) -> Result<u64, StorageError> {
        self.inner.check_summaries(range)
    }

    fn set_reclaim_time(&self, now_ms: u64) {
        self.inner.set_reclaim_time(now_ms);
    }

    fn favor_space(&self, is_favored: bool) {
        self.inner.favor_space(is_favored);
    }

    fn set_short_of_space(&self, is_short: bool) {
        self.inner.set_short_of_space(is_short);
    }

    fn memory_bytes(&self) -> u64 {
        self.inner.memory_bytes()
    }

    fn shared_bytes(&self) -> u64 {
        self.inner.shared_bytes()
    }
}
