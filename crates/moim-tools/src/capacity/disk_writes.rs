//! The bytes that one node writes to its disk, if clients overwrite uniformly chosen keys with incompressible values.
//!
//! `bench/sessions/fitting.py` fits the same formulas.

use super::figures::price;
use super::memory::cached_bytes;
use super::model::{DISK_BYTES_BESIDES, Workload};

/// A sync writes at least one block.
const BLOCK_BYTES: f64 = 4_096.0;

/// The size of a key and its value in the loads of the fit.
const FITTED_PAIR_BYTES: f64 = 2_000.0;

/// The flushes between two compactions. They double if the disk has room for `AMPLE_MEMTABLES` more memory tables.
const FLUSHES: f64 = 4.0;
const AMPLE_MEMTABLES: f64 = 256.0;

/// Data of more runs than this has several levels. Compactions then write each byte `LEVELS_FACTOR` times the natural
/// logarithm of the runs. The engine's test `rewritten_data_is_compacted_few_times` counts that for 80 runs.
const ONE_LEVEL_RUNS: f64 = 32.0;
const LEVELS_FACTOR: f64 = 1.6;

/// Data that fits in one run is never flushed. This limit leaves an allowance for cleaning the log instead.
const RUN_SHARE_MAX: f64 = 0.9;

/// The writes of one node in a second.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskWrites {
    pub(super) syncs: f64,
    /// The records of the commit log.
    pub(super) log_bytes: f64,
    /// The commit log in whole blocks, flushes and compactions.
    pub(super) all_bytes: f64,
}

impl DiskWrites {
    /// The node holds `keys`, and stores `writes` of them each second.
    pub(super) fn of(
        workload: &Workload,
        writes: f64,
        keys: f64,
        memtable_bytes: f64,
        free_bytes: f64,
    ) -> Self {
        let Workload { pair_bytes, is_hash, .. } = *workload;
        let kind = if is_hash { "hash" } else { "string" };
        let [besides_bytes, sync_us, run_memtables] =
            ["log_besides_bytes", "sync_us", "run_memtables"]
                .map(|name| price(&format!("{kind}_{name}")));
        let syncs = writes / (1.0 + writes * sync_us / 1e6);
        let log_bytes = writes * (pair_bytes + besides_bytes);
        let padded_bytes =
            (log_bytes + syncs * price("sync_padding_bytes")).max(syncs * BLOCK_BYTES);
        let size = cached_bytes(pair_bytes, is_hash) / cached_bytes(FITTED_PAIR_BYTES, is_hash);
        let runs = keys * size * FITTED_PAIR_BYTES / (run_memtables * memtable_bytes);
        let flushes =
            if free_bytes > AMPLE_MEMTABLES * memtable_bytes { 2.0 * FLUSHES } else { FLUSHES };
        let table_bytes = writes * (pair_bytes + DISK_BYTES_BESIDES) * table_writes(runs, flushes);
        Self { syncs, log_bytes, all_bytes: padded_bytes + table_bytes }
    }
}

/// How often flushes and compactions write each byte, if a node's data is as large as this many flushed runs.
fn table_writes(runs: f64, flushes: f64) -> f64 {
    let share = runs.recip().min(RUN_SHARE_MAX);
    // A key that is written twice between two flushes is flushed once.
    let flushed = share / -(-share).ln_1p();
    let compacted = (share * flushes).recip().min(LEVELS_FACTOR * runs.max(ONE_LEVEL_RUNS).ln());
    flushed * (1.0 + compacted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_data_is_compacted_more_often() {
        let writes = [0.0, 2.0, 16.0, 160.0].map(|runs| format!("{:.1}", table_writes(runs, 8.0)));
        assert_eq!(writes, ["0.4", "0.9", "2.9", "9.1"]);
    }
}
