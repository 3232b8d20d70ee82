//! A cache of decompressed blocks. The tables' indexes and filters count towards its memory budget.

use foldhash::fast::FixedState;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};

use super::block::Block;
use super::table::Table;
use crate::files::Files;

/// The number of separately locked shards.
const SHARDS: usize = 16;

/// The memory overhead of a cached block.
const BLOCK_OVERHEAD_BYTES: u64 = 128;

/// Blocks get at least this fraction of the budget, however large the indexes and filters are.
const BLOCKS_PART_MIN: u64 = 4;

/// A table and one of its blocks.
type BlockKey = (u64, usize);

#[derive(Clone, Debug)]
struct Weight;

impl Weighter<BlockKey, Block> for Weight {
    fn weight(&self, _: &BlockKey, block: &Block) -> u64 {
        block.bytes() as u64 + BLOCK_OVERHEAD_BYTES
    }
}

/// A cache of uncompressed blocks.
pub(super) struct BlockCache {
    blocks: Cache<BlockKey, Block, Weight, FixedState>,
    bytes_max: u64,
}

impl BlockCache {
    /// Creates a cache of `bytes_max` for blocks of about `block_bytes`.
    pub(super) fn new(bytes_max: u64, block_bytes: usize) -> Self {
        let blocks = usize::try_from(bytes_max).unwrap_or(usize::MAX) / block_bytes.max(1);
        let options = OptionsBuilder::new()
            .estimated_items_capacity(blocks.max(SHARDS))
            .weight_capacity(bytes_max)
            .shards(SHARDS)
            .build()
            .expect("all that it needs is given");
        // A fixed seed makes evictions deterministic.
        let hashes = FixedState::with_seed(0);
        let blocks = Cache::with_options(options, Weight, hashes, DefaultLifecycle::default());
        Self { blocks, bytes_max }
    }

    pub(super) fn get<F: Files>(&self, table: &Table<F>, block: usize) -> Option<Block> {
        table.was_cached().then(|| self.blocks.get(&(table.number, block)))?
    }

    pub(super) fn insert<F: Files>(&self, table: &Table<F>, number: usize, block: Block) {
        table.note_cached();
        self.blocks.insert((table.number, number), block);
    }

    /// Evicts the blocks of a removed table.
    pub(super) fn forget(&self, table: u64, blocks: usize) {
        for number in 0..blocks {
            self.blocks.remove(&(table, number));
        }
    }

    /// Reserves `bytes` of the budget for indexes and filters.
    pub(super) fn leave(&self, bytes: u64) {
        let left = self.bytes_max.saturating_sub(bytes).max(self.bytes_max / BLOCKS_PART_MIN);
        if left != self.blocks.capacity() {
            self.blocks.set_capacity(left);
        }
    }

    /// Bytes of blocks now.
    pub(super) fn bytes(&self) -> u64 {
        self.blocks.weight()
    }
}
