//! Stores keys and values on disk behind one small trait, [`Engine`]. This crate knows nothing about nodes, objects or
//! rings.
//!
//! There are two engines. [`memory::MemoryEngine`] is the reference implementation and persists nothing.
//! [`lsm::LsmEngine`] combines a commit log and memory tables with the sorted tables of [`tables::TableEngine`].
//! [`salvage`] keeps the readable parts of a damaged engine.
//! [`format1`] reads the data of the first release, and [`faulty::FaultyEngine`] injects failures into any engine for
//! tests. One conformance suite (`tests/it/conformance.rs`) checks that all engines behave the same, including after a
//! kill.
//!
//! Invariants, which the trait leaves each engine free to implement in its own way:
//!
//! - Each batch is applied atomically, and batches are applied in the order given.
//! - Once [`Engine::apply`] with [`Durability::Synced`] returns, the batch and all earlier ones survive a power
//!   failure.
//! - A read sees every batch that was applied before it.
//! - A range whose end is not after its start is empty, not an error.

// The unit tests share a module with the integration tests.
#[cfg(test)]
extern crate self as moim_storage;
#[cfg(test)]
#[path = "../tests/it/listing.rs"]
mod test_listing;

mod crc;
pub mod excerpt;
pub mod faulty;
pub mod files;
pub mod format1;
mod gaps;
pub mod hash_table;
pub mod heap;
mod legacy;
mod log;
pub mod lsm;
pub mod memory;
mod memtable;
#[cfg(test)]
mod mutations;
mod page;
pub mod patch;
pub mod salvage;
pub mod splice;
pub mod summary;
pub mod tables;

use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use self::gaps::Gaps;
pub use self::page::{Page, PageLimit};
use self::summary::{DuePage, SummaryRule};

/// A separate keyspace within the engine. A batch may span several families.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// Objects.
    Data,
    /// Hints kept for other nodes.
    Hints,
    /// The node's own records: ring, clock bound.
    Meta,
    /// Digests and counts of the objects, which are updated together with them.
    Trees,
}

impl Family {
    /// All families.
    pub const ALL: [Self; 4] = [Self::Data, Self::Hints, Self::Meta, Self::Trees];

    /// The index in [`Family::ALL`].
    pub(crate) const fn index(self) -> usize {
        match self {
            Self::Data => 0,
            Self::Hints => 1,
            Self::Meta => 2,
            Self::Trees => 3,
        }
    }
}

/// One change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Sets a key.
    Put {
        /// The key's family.
        family: Family,
        /// The key.
        key: Bytes,
        /// The new value. The engine may keep a reference to it, so it should not be a small slice of a large buffer.
        value: Bytes,
    },
    /// Sets several keys.
    PutMany(PutMany),
    /// Removes a key if it exists.
    Delete {
        /// The key's family.
        family: Family,
        /// The key.
        key: Bytes,
    },
    /// Removes all keys from `from` up to but not including `to`.
    DeleteRange {
        /// The range's family.
        family: Family,
        /// The start of the range, inclusive.
        from: Bytes,
        /// The end of the range, exclusive.
        to: Bytes,
    },
}

/// Short keys and values of fixed sizes, in one allocation. A node writes as many counters as objects, and copying them
/// is cheaper than counting references to each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutMany {
    family: Family,
    key_bytes: usize,
    value_bytes: usize,
    entries: Bytes,
}

impl PutMany {
    /// `entries` holds alternating keys and values of the given sizes.
    ///
    /// # Panics
    ///
    /// If the key size is zero, or the last entry is incomplete.
    pub fn new(family: Family, (key_bytes, value_bytes): (usize, usize), entries: Bytes) -> Self {
        assert!(key_bytes > 0, "two keys without bytes are one");
        assert!(entries.len().is_multiple_of(key_bytes + value_bytes), "entries are whole");
        Self { family, key_bytes, value_bytes, entries }
    }

    /// The family of the keys.
    pub fn family(&self) -> Family {
        self.family
    }

    /// Bytes of all keys and values.
    pub fn bytes(&self) -> usize {
        self.entries.len()
    }

    /// The number of keys.
    pub fn count(&self) -> usize {
        self.entries.len() / (self.key_bytes + self.value_bytes)
    }

    /// Keys and values, in their order.
    pub fn entries(&self) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
        let entries = self.entries.chunks_exact(self.key_bytes + self.value_bytes);
        entries.map(|entry| entry.split_at(self.key_bytes))
    }
}

impl Write {
    /// Bytes of its keys and values.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Put { key, value, .. } => key.len() + value.len(),
            Self::PutMany(puts) => puts.bytes(),
            Self::Delete { key, .. } => key.len(),
            Self::DeleteRange { from, to, .. } => from.len() + to.len(),
        }
    }

    /// How many keys or ranges it changes.
    pub fn count(&self) -> usize {
        if let Self::PutMany(puts) = self { puts.count() } else { 1 }
    }
}

/// Changes that happen together or not at all.
pub type Batch = Vec<Write>;

/// The point at which a batch counts as stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// After an fsync. The batch survives a power loss.
    Synced,
    /// Once the operating system has it. The batch survives a crash of the process.
    Written,
}

/// The result of a read that must not wait for the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cached {
    /// The value, or `None` if the key does not exist.
    Known(Option<Bytes>),
    /// The caller must use [`Engine::get`], which may block.
    NeedsDisk,
}

/// Copies a value for the result of a read, so that the caller controls the allocation.
pub type CopyValue = fn(&[u8]) -> Bytes;

/// The decision of a [`ReclaimRule`] about an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reclaim {
    /// Keep the entry.
    Keep,
    /// Remove the entry.
    Remove,
    /// Replace its value with these bytes.
    Replace(Vec<u8>),
}

/// A compaction filter for [`Family::Data`], called with a key and its value. It must not panic, and may depend only on
/// its arguments and the time. The engine may call it from any thread, on any entry, any number of times.
pub type ReclaimRule = Arc<dyn Fn(&[u8], &[u8]) -> Reclaim + Send + Sync>;

/// Given the bytes that a compaction has just processed, returns how long it should pause. Several of the engine's
/// threads may call it at once.
pub type CompactionThrottle = Arc<dyn Fn(u64) -> Duration + Send + Sync>;

/// The failure of an engine operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// Data on disk is damaged. [`salvage::salvage`] keeps the rest.
    #[error("data on disk is damaged: {0}")]
    Corruption(String),
    /// The disk is full. Reads still work.
    #[error("the disk is full: {0}")]
    Full(String),
    /// Any other fault of the disk or the operating system.
    #[error("the disk failed: {0}")]
    Io(String),
    /// Another process has the directory open.
    #[error("another process uses this directory: {0}")]
    Locked(String),
}

/// See [`Engine::get_many_cached`].
pub const COPIED_BYTES_MAX: usize = 2 << 20;

/// An engine's statistics for metrics. Fields that do not apply to it are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineStats {
    /// Syncs of the commit log since the start.
    pub log_syncs: u64,
    /// Bytes written to the commit log since the start.
    pub log_bytes: u64,
    /// Bytes in the live segments of the commit log now, without their unused space.
    pub log_live_bytes: u64,
    /// Bytes in memory tables now.
    pub memtable_bytes: u64,
    /// Sorted-string tables now.
    pub tables: u64,
    /// Tables that were replaced or dropped since the start. Each counts before its file is removed.
    pub retired_tables: u64,
    /// Bytes of tables now.
    pub tables_bytes: u64,
    /// Table reads that Bloom filters have avoided since the start.
    pub filter_hits: u64,
    /// False positives of Bloom filters since the start.
    pub filter_false_hits: u64,
    /// Bytes of block cache in use now.
    pub cache_bytes: u64,
    /// The part of `cache_bytes` that consists of indexes and filters. It cannot be evicted.
    pub index_bytes: u64,
    /// The estimated number of keys.
    pub keys_estimate: u64,
    /// Bytes waiting to be compacted now.
    pub compaction_pending_bytes: u64,
    /// Bytes that compactions and flushes have written since the start.
    pub compaction_written_bytes: u64,
    /// The estimated size of the tables after a full compaction.
    pub live_bytes: u64,
    /// Bytes of all tables on disk now, including those that only readers or snapshots still hold.
    pub files_bytes: u64,
    /// Microseconds that writers were made to wait for flushes and compactions since the start.
    pub stall_micros: u64,
    /// The part of `stall_micros` that compactions have caused.
    pub compaction_wait_micros: u64,
    /// 1 while all writes must wait, 0 otherwise.
    pub writes_stopped: u64,
    /// Reads and writes since the start that found a wrong checksum or inconsistent files.
    pub corruptions: u64,
    /// Reads and writes since the start that failed with an error of the operating system.
    pub io_errors: u64,
    /// Writes since the start that failed because the disk was full.
    pub full_errors: u64,
    /// Faults in the background since the start.
    pub background_errors: u64,
}

/// Receives the keys and values of [`Snapshot::visit`], and decides whether the visit continues.
pub type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// A view of an engine at one moment. It keeps old versions in memory and on disk.
pub trait Snapshot: Send + Sync {
    /// One page of `range` of `family`.
    fn scan(
        &self,
        family: Family,
        range: Range<&[u8]>,
        limit: PageLimit,
    ) -> Result<Page, StorageError>;

    /// Passes the entries of `range` to `visitor` in order, until it breaks. Returns the bytes read
    /// from files. Unlike a scan, the caller need not know in advance how many entries it needs.
    fn visit(
        &self,
        family: Family,
        range: Range<&[u8]>,
        visitor: &mut Visitor<'_>,
    ) -> Result<u64, StorageError> {
        let limit = PageLimit { entries_max: 64, bytes_max: COPIED_BYTES_MAX };
        let mut from = range.start.to_vec();
        let mut read_bytes = 0;
        loop {
            let page = self.scan(family, &from[..]..range.end, limit)?;
            read_bytes += page.read_bytes;
            let flow = page.entries.iter().try_for_each(|(key, value)| visitor(key, value));
            match page.entries.last() {
                Some((last, _)) if page.more && flow.is_continue() => {
                    from = [&last[..], &[0]].concat();
                }
                _ => return Ok(read_bytes),
            }
        }
    }
}

/// A persistent ordered map. All calls may block except [`Engine::get_cached`] and [`Engine::get_many_cached`].
pub trait Engine: Send + Sync {
    /// The value of a key.
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Returns the value of a key if that needs no disk access.
    fn get_cached(&self, family: Family, key: &[u8]) -> Result<Cached, StorageError>;

    /// Like [`Self::get_cached`] for many keys, with the results in the same order. The engine may overlap the lookups'
    /// cache misses. It uses `copy` for values that it cannot share. Once it has copied [`COPIED_BYTES_MAX`], it may return
    /// [`Cached::NeedsDisk`] for the remaining keys.
    fn get_many_cached(
        &self,
        family: Family,
        keys: &[&[u8]],
        _copy: CopyValue,
    ) -> Vec<Result<Cached, StorageError>> {
        keys.iter().map(|key| self.get_cached(family, key)).collect()
    }

    /// One page of `range`, in the order of keys.
    fn scan(
        &self,
        family: Family,
        range: Range<&[u8]>,
        limit: PageLimit,
    ) -> Result<Page, StorageError> {
        self.snapshot().scan(family, range, limit)
    }

    /// Like [`Self::scan`] of [`Family::Data`], but returns the summary of each value, and skips the gaps.
    fn summaries(
        &self,
        rule: SummaryRule,
        range: Range<&[u8]>,
        gaps: &Gaps,
        limit: PageLimit,
    ) -> Result<Page, StorageError> {
        summary::scan_summaries(self, rule, range, gaps, limit)
    }

    /// Returns the summaries in `range` whose [sweep time](summary::Due::sweep_ms) is at most
    /// `now_ms`. The work of a call is bounded. The page is not a snapshot: during concurrent
    /// writes or flushes, it may miss a new entry or include an overwritten one.
    ///
    /// Passes that begin at the empty key soon stop reading the ranges in which nothing is due.
    fn due(
        &self,
        rule: SummaryRule,
        range: Range<&[u8]>,
        now_ms: u64,
        limit: PageLimit,
    ) -> Result<DuePage, StorageError> {
        summary::scan_due(self, rule, range, now_ms, limit)
    }

    /// Applies `batches` in order as one group, with at most one sync. After [`StorageError::Full`], nothing is applied
    /// and the group may be retried. After any other error the outcome is unknown, and neither the group nor the sync
    /// may be retried.
    fn apply(&self, batches: &[Batch], durability: Durability) -> Result<(), StorageError>;

    /// Like [`Self::apply`], but on success the engine may swap the batches' values for the values that they replaced.
    /// The caller can then free those on the thread that allocated them, which is fastest. After
    /// [`StorageError::Full`], the batches are unchanged.
    fn exchange(&self, batches: &mut [Batch], durability: Durability) -> Result<(), StorageError> {
        self.apply(batches, durability)
    }

    /// Makes everything applied so far durable.
    fn sync(&self) -> Result<(), StorageError>;

    /// A view that later batches do not change.
    fn snapshot(&self) -> Box<dyn Snapshot>;

    /// A snapshot that may live long. It does not slow later writes, and [`Self::memory_bytes`] includes its memory.
    fn pin(&self) -> Box<dyn Snapshot> {
        self.snapshot()
    }

    /// Removes a range durably and frees its space soon. For much data this is cheaper than [`Write::DeleteRange`]. The
    /// range must not be written meanwhile.
    fn drop_range(&self, family: Family, range: Range<&[u8]>) -> Result<(), StorageError>;

    /// Copies the current state to `directory`, which must not exist yet. Uses hard links if possible.
    fn checkpoint(&self, directory: &Path) -> Result<(), StorageError>;

    /// Applies the reclaim rule to up to `entries_max` entries. Call it periodically, because not every engine has
    /// compactions.
    fn reclaim(&self, entries_max: usize) -> Result<(), StorageError>;

    /// Makes compactions pause as `throttle` says, unless their backlog would soon stall writers. Only the first call
    /// has an effect. An engine without compactions ignores it.
    fn throttle_compactions(&self, throttle: CompactionThrottle) {
        drop(throttle);
    }

    /// Tells the engine whether its disk is short of space. While it is, the engine frees the space of deleted and
    /// overwritten data promptly, even if that takes much more compaction work than usual.
    fn set_short_of_space(&self, _is_short: bool) {}

    /// Lets the commit log store [patches](patch), which disk formats below 8 do not have. Only the first call has an effect.
    fn allow_patches(&self, _rule: patch::PatchRule) {}

    /// Lets the commit log store [excerpts](excerpt), which disk formats below 6 do not have. Only
    /// the first call has an effect.
    fn allow_excerpts(&self, _rule: excerpt::ExcerptRule) {}

    /// Lets new tables store the results of their [`SummaryRule`], which disk formats below 6 do
    /// not have. This cannot be undone.
    fn allow_summaries(&self) {}

    /// Verifies the stored summaries of a range, which a scan does not read. Returns the bytes read.
    /// Consecutive ranges read each block once.
    fn check_summaries(&self, _range: Range<&[u8]>) -> Result<u64, StorageError> {
        Ok(0)
    }

    /// Tells the engine a time that the clock of its [`ReclaimRule`] has reached. The engine then
    /// rewrites the tables in which enough bytes are [due](summary::Due::reclaim_ms). Never blocks.
    fn set_reclaim_time(&self, _now_ms: u64) {}

    /// Tells the engine whether its disk will soon be short of space. Compactions then free expired
    /// data earlier, and write up to twice as much.
    fn favor_space(&self, _is_favored: bool) {}

    /// Stats for metrics.
    fn stats(&self) -> EngineStats;

    /// The memory that the engine uses of its budget, or 0 if it does not track that. Never blocks.
    fn memory_bytes(&self) -> u64 {
        0
    }

    /// An estimate of the part of [`Self::memory_bytes`] that consists of values which the caller also holds.
    fn shared_bytes(&self) -> u64 {
        0
    }
}
