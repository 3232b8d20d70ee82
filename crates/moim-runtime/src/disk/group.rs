//! Helpers for a group of batches that are committed together: its size, whether it must be synced, and releasing it
//! afterwards.

use moim_protocol::keyspace::is_always_synced;
use moim_storage::{Batch, Family, Write};

use crate::buffer_pool;

/// Drops the batches, and returns their value buffers to the pool.
pub(super) fn free(batches: impl Iterator<Item = Batch>) {
    for write in batches.flatten() {
        if let Write::Put { value, .. } = write {
            buffer_pool::give_back(value);
        }
    }
}

pub(super) fn batch_bytes(batch: &Batch) -> usize {
    batch.iter().map(Write::bytes).sum()
}

/// Whether a write is synced whatever the configured durability: the identity, records, promises, the generation and the
/// clock's bound.
pub(super) fn is_vital(write: &Write) -> bool {
    match write {
        Write::Put { family, key, .. } | Write::Delete { family, key } => {
            *family == Family::Meta && is_always_synced(key)
        }
        Write::PutMany(puts) => puts.family() == Family::Meta,
        Write::DeleteRange { family, .. } => *family == Family::Meta,
    }
}
