//! Removes the Merkle cells and the sizes that a salvage computes again from the objects.

use bytes::Bytes;
use moim_protocol::keyspace::{self, StoredTrees};
use moim_storage::{Durability, Engine, Family, StorageError, Write};

use super::scope::Scope;
use super::{PAGE, all_partitions, scan};

/// The state from which a pass continues.
pub(super) struct Cleared {
    /// It is the whole disk if the stored cells could not be decoded.
    pub(super) scope: Scope,
    /// The time up to which expiry slices have been dropped.
    pub(super) passed_ms: u64,
    /// Whether the pass must store the sizes of its scope. Otherwise the node counts all sizes.
    pub(super) keeps_sizes: bool,
}

/// Removes the cells and sizes of a scope. The journal mixes all partitions, so this deletes all
/// rows and writes those of the other partitions again.
pub(super) fn clear(engine: &dyn Engine, scope: Scope) -> Result<Cleared, StorageError> {
    let family = Family::Trees;
    let apply = |batch| engine.apply(&[batch], Durability::Written);
    let stored = if scope.is_whole_disk() { None } else { load(engine)? };
    let passed = engine.get(family, keyspace::TREES_PASSED)?;
    let passed_ms = passed.and_then(|it| it.first_chunk().copied()).map_or(0, u64::from_be_bytes);
    let (from, to) = derived_range();
    let mut batch = vec![Write::DeleteRange { family, from, to }];
    batch.extend(keyspace::passed_writes(passed_ms));
    apply(batch)?;
    let Some(mut stored) = stored else {
        return Ok(Cleared { scope: Scope::WHOLE_DISK, passed_ms, keeps_sizes: false });
    };
    let mut limits = std::mem::take(&mut stored.limits);
    if let Some(position) = limits.counted {
        apply(vec![keyspace::counted_write(position)])?;
        limits.sizes.retain(|(place, ..)| !scope.contains(place.partition));
        for rows in limits.sizes.chunks(PAGE.entries_max) {
            apply(keyspace::size_writes(rows.to_vec()))?;
        }
    }
    let trees = stored.into_trees();
    let mut cells = Vec::new();
    for partition in all_partitions().filter(|&partition| !scope.contains(partition)) {
        cells.extend(trees.cells_of(partition));
        if cells.len() >= PAGE.entries_max {
            apply(keyspace::cell_writes(std::mem::take(&mut cells)))?;
        }
    }
    apply(keyspace::cell_writes(cells))?;
    Ok(Cleared { scope, passed_ms, keeps_sizes: limits.counted.is_some() })
}

/// Reads the cells and sizes as a starting node does. Returns `None` if they cannot be decoded.
fn load(engine: &dyn Engine) -> Result<Option<StoredTrees>, StorageError> {
    let mut stored = StoredTrees::default();
    let mut is_valid = true;
    scan(engine, Family::Trees, derived_range(), |page| {
        is_valid &= stored.add(&page).is_ok();
        Ok(())
    })?;
    Ok((is_valid && stored.replay_journal().is_ok()).then_some(stored))
}

fn derived_range() -> (Bytes, Bytes) {
    (Bytes::new(), Bytes::from_static(keyspace::DERIVED_END))
}
