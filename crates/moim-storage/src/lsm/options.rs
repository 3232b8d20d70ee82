//! Configuration of the LSM engine.

use std::time::Duration;

use crate::files::blocks::BLOCK_BYTES;
use crate::log::LogOptions;

const MIB: usize = 1 << 20;

/// Sizes of an engine's log and memory tables, and their seed. Start from [`LsmOptions::default`] or
/// [`LsmOptions::for_memtable`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LsmOptions {
    /// The size at which a memory table is flushed, including the overhead of its entries. Default 256 MiB. Values that
    /// the caller also holds do not count, up to one and a half times this size. There can be one active table and one
    /// being flushed; beyond that, writers wait.
    pub memtable_bytes: usize,
    /// Bytes of a segment of the commit log. Default 64 MiB.
    pub segment_bytes: u64,
    /// The total size of the segments in use at which writers wait. After each quarter of it, the log is cleaned of
    /// overwritten entries, or the memory table is flushed if too few were overwritten. Default 1 GiB, which takes
    /// about 2 s to replay. At least four segments.
    pub log_bytes_max: u64,
    /// The seed for the key hashes in memory tables and for the log's checksums. The default of 0 is deterministic. A
    /// server must use a random seed, so that clients cannot craft colliding keys or values that look like log records.
    pub hash_seed: u64,
    /// After this long with few writes, the flusher ([`super::LsmEngine::start_flusher`]) flushes the memory table and
    /// deletes the log's segments. An idle store is then small and starts quickly. Default five minutes. Syncs cost 50%
    /// more in new segments, so choose a time longer than the usual pauses.
    pub idle_after: Duration,
}

const IDLE_AFTER: Duration = Duration::from_mins(5);

impl Default for LsmOptions {
    fn default() -> Self {
        Self {
            memtable_bytes: 256 * MIB,
            segment_bytes: 64 * MIB as u64,
            log_bytes_max: 1024 * MIB as u64,
            hash_seed: 0,
            idle_after: IDLE_AFTER,
        }
    }
}

impl LsmOptions {
    /// Returns options for a memory table of this size. The log holds eight times as much, so it grows by two tables
    /// between cleanings. By then most frequently written entries have been overwritten, even in the largest table. The
    /// price is disk space and replay time.
    #[must_use]
    pub fn for_memtable(memtable_bytes: usize) -> Self {
        let log_bytes_max = 8 * memtable_bytes as u64;
        let segment_bytes = (log_bytes_max / 32).clamp(64 << 10, 64 * MIB as u64);
        Self { memtable_bytes, segment_bytes, log_bytes_max, hash_seed: 0, idle_after: IDLE_AFTER }
    }

    /// The size at which a table is flushed even if its values are shared. The log needs room for writes during the
    /// flush, and the other holders may drop the values at any time.
    pub(super) fn whole_bytes(&self) -> usize {
        self.memtable_bytes.saturating_mul(5) / 2
    }

    pub(super) fn log(&self) -> LogOptions {
        let segment_bytes = self.segment_bytes.next_multiple_of(BLOCK_BYTES as u64);
        let log_bytes_max = self.log_bytes_max.max(4 * segment_bytes);
        LogOptions { segment_bytes, log_bytes_max, seed: self.hash_seed }
    }
}
