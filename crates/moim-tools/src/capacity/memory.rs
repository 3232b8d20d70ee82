//! How much memory a copy takes in the cache and in the indexes, and how a server divides its budget.

use moim_runtime::config::{Memory, NodeConfig};

/// The header that is stored in the same allocation as the value.
const HEADER_BYTES: f64 = 54.0;

/// The cache's entry and the reference count.
const ENTRY_BYTES: f64 = 168.0;

/// A string of up to this size shares one block with its key. Its entry takes `SHORT_ENTRY_BYTES`.
const SHORT_BYTES_MAX: f64 = 256.0;
const SHORT_ENTRY_BYTES: f64 = 56.0;

/// The decoded head of a hash.
const HASH_BYTES: f64 = 600.0;

/// The commit log takes as much as this many memory tables.
const LOG_MEMTABLES: f64 = 8.0;

/// A table keeps a filter entry in memory for each key, and an index entry for each block.
const FILTER_BYTES: f64 = 1.25;
const INDEX_ENTRY_BYTES: f64 = 7.5;
const BLOCK_BYTES: f64 = 4_096.0;

/// Indexes displace up to these shares of the cached blocks, and then of the cached objects.
const BLOCKS_DISPLACED: f64 = 0.75;
const OBJECTS_DISPLACED: f64 = 0.875;

/// The memory of the index and the filter for one copy on disk. A large string is one block.
pub(super) fn index_bytes(copy_bytes: f64, is_hash: bool) -> f64 {
    let blocks = copy_bytes / BLOCK_BYTES;
    FILTER_BYTES + INDEX_ENTRY_BYTES * if is_hash { blocks } else { blocks.min(1.0) }
}

/// The memory of a server's Merkle trees, if it has this share of the partitions and all keys have
/// the same lifetime. A tree has at most 256 cells of 20 bytes, in about a dozen slices of 120 bytes.
pub(super) fn tree_bytes(copies: f64, share: f64) -> f64 {
    let trees = 4_096.0 * share;
    (copies * 140.0).min(copies * 20.0 + trees * 12.0 * 120.0).min(trees * 5_300.0)
}

/// The memory of one cached copy. The allocator has four sizes for each doubling.
pub(super) fn cached_bytes(pair_bytes: f64, is_hash: bool) -> f64 {
    let bytes = pair_bytes + HEADER_BYTES;
    let step = (bytes.log2().ceil() - 3.0).exp2().max(16.0);
    if !is_hash && bytes <= SHORT_BYTES_MAX {
        return (bytes / step).ceil() * step + SHORT_ENTRY_BYTES;
    }
    (bytes / step).ceil() * step + ENTRY_BYTES + if is_hash { HASH_BYTES } else { 0.0 }
}

/// The sizes that follow from a server's `node.memory_bytes`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    pub(super) total: f64,
    /// The memory that the indexes leave for cached objects.
    pub(super) cache: f64,
    /// Whether the indexes fit, and stay below the half at which `moim doctor` warns.
    pub(super) holds_indexes: bool,
    pub(super) log: f64,
    /// The memory table of one shard.
    pub(super) memtable: f64,
}

impl Budget {
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "positive estimates"
    )]
    pub(super) fn of(total: f64, shards: f64, index_bytes: f64) -> Self {
        let node = NodeConfig { memory_bytes: (total / shards) as u64, ..NodeConfig::default() };
        let memory = Memory::of(&node);
        let memtable = memory.memtable_bytes as f64;
        let objects = memory.objects_bytes as f64 * shards;
        let index_share = memory.tables_bytes() as f64 * shards * BLOCKS_DISPLACED;
        let excess = (index_bytes - index_share).max(0.0);
        Self {
            total,
            cache: objects - excess.min(objects * OBJECTS_DISPLACED),
            holds_indexes: excess <= objects * OBJECTS_DISPLACED && index_bytes < total / 2.0,
            log: memtable * LOG_MEMTABLES * shards,
            memtable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_takes_what_a_server_reports() {
        assert_eq!(
            (cached_bytes(2_000.0, false), cached_bytes(1_900.0, false)),
            (2_728.0, 2_216.0)
        );
    }
}
