//! Helpers for a group of batches that are committed together: its size, whether it must be synced, and releasing it
//! afterwards.

use moim_node::keyspace::META_BATCH;
use moim_storage::{Batch, Family, Write};

use crate::buffer_pool;

/// Keeps the memory of values for those to come.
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

/// Whether a write must survive the machine before it counts, however durable others are: identity, records, the
/// generation and the clock's bound. The batch's number is no promise, it says how much has survived.
pub(super) fn is_vital(write: &Write) -> bool {
    match write {
        Write::Put { family, key, .. } | Write::Delete { family, key } => {
            *family == Family::Meta && key != META_BATCH
        }
        Write::PutMany(puts) => puts.family() == Family::Meta,
        Write::DeleteRange { family, .. } => *family == Family::Meta,
    }
}
