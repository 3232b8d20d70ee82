//! An engine wrapper that fails on demand, for testing code that has to handle disk errors.
//!
//! Like a real engine, it fails before changing anything, so a rejected batch leaves no trace.

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::summary::{DuePage, SummaryRule};
use crate::{
    Batch, Cached, CompactionThrottle, Durability, Engine, EngineStats, Family, Gaps, Page,
    PageLimit, Snapshot, StorageError,
};

/// Wraps an engine and injects faults. It never answers a read from memory.
#[derive(Debug)]
pub struct FaultyEngine<E> {
    inner: E,
    writes: Mutex<Option<StorageError>>,
    reads: Mutex<Option<StorageError>>,
    applies: AtomicU64,
    batches: AtomicU64,
}

impl<E: Engine> FaultyEngine<E> {
    /// Wraps `inner`, with no fault set.
    pub fn new(inner: E) -> Self {
        let (writes, reads) = (Mutex::default(), Mutex::default());
        let (applies, batches) = (AtomicU64::new(0), AtomicU64::new(0));
        Self { inner, writes, reads, applies, batches }
    }

    /// Makes every later write and sync fail with `fault`. `None` ends the fault.
    pub fn fail_writes(&self, fault: Option<StorageError>) {
        set(&self.writes, fault);
    }

    /// Makes every later read fail with `fault`. `None` ends the fault.
    pub fn fail_reads(&self, fault: Option<StorageError>) {
        set(&self.reads, fault);
    }

    /// The number of groups submitted so far, including rejected ones.
    pub fn applies(&self) -> u64 {
        self.applies.load(Ordering::SeqCst)
    }

    /// Batches applied so far.
    pub fn batches(&self) -> u64 {
        self.batches.load(Ordering::SeqCst)
    }
}

fn set(fault: &Mutex<Option<StorageError>>, to: Option<StorageError>) {
    *fault.lock() = to;
}

fn check(fault: &Mutex<Option<StorageError>>) -> Result<(), StorageError> {
    fault.lock().clone().map_or(Ok(()), Err)
}

impl<E: Engine> Engine for FaultyEngine<E> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        check(&self.reads)?;
        self.inner.get(family, key)
    }

    fn get_cached(&self, _family: Family, _key: &[u8]) -> Result<Cached, StorageError> {
        Ok(Cached::NeedsDisk)
    }

    fn scan(
        &self,
        family: Family,
        range: Range<&[u8]>,
        limit: PageLimit,
    ) -> Result<Page, StorageError> {
        check(&self.reads)?;
        self.inner.scan(family, range, limit)
    }

    fn apply(&self, batches: &[Batch], durability: Durability) -> Result<(), StorageError> {
        self.applies.fetch_add(1, Ordering::SeqCst);
        check(&self.writes)?;
        self.inner.apply(batches, durability)?;
        self.batches.fetch_add(batches.len() as u64, Ordering::SeqCst);
        Ok(())
    }

    fn sync(&self) -> Result<(), StorageError> {
        check(&self.writes)?;
        self.inner.sync()
    }

    fn summaries(
        &self,
        rule: SummaryRule,
        range: Range<&[u8]>,
        gaps: &Gaps,
        limit: PageLimit,
    ) -> Result<Page, StorageError> {
        check(&self.reads)?;
        self.inner.summaries(rule, range, gaps, limit)
    }

    fn due(
        &self,
        rule: SummaryRule,
        range: Range<&[u8]>,
        now_ms: u64,
        limit: PageLimit,
    ) -> Result<DuePage, StorageError> {
        check(&self.reads)?;
        self.inner.due(rule, range, now_ms, limit)
    }

    fn snapshot(&self) -> Box<dyn Snapshot> {
        self.inner.snapshot()
    }

    fn pin(&self) -> Box<dyn Snapshot> {
        self.inner.pin()
    }

    fn drop_range(&self, family: Family, range: Range<&[u8]>) -> Result<(), StorageError> {
        check(&self.writes)?;
        self.inner.drop_range(family, range)
    }

    fn checkpoint(&self, directory: &Path) -> Result<(), StorageError> {
        check(&self.writes)?;
        self.inner.checkpoint(directory)
    }

    fn reclaim(&self, entries_max: usize) -> Result<(), StorageError> {
        check(&self.writes)?;
        self.inner.reclaim(entries_max)
    }

    fn throttle_compactions(&self, throttle: CompactionThrottle) {
        self.inner.throttle_compactions(throttle);
    }

    fn allow_patches(&self, rule: crate::patch::PatchRule) {
        self.inner.allow_patches(rule);
    }

    fn allow_excerpts(&self, rule: crate::excerpt::ExcerptRule) {
        self.inner.allow_excerpts(rule);
    }

    fn allow_summaries(&self) {
        self.inner.allow_summaries();
    }

    fn check_summaries(&self, range: Range<&[u8]>) -> Result<u64, StorageError> {
        check(&self.reads)?;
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

    fn stats(&self) -> EngineStats {
        self.inner.stats()
    }
}
