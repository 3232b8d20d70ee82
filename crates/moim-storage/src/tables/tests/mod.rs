//! Tests of the sorted tables on their own: every byte is checksummed, space is reclaimed, and a full disk loses no
//! data. `crate::mutations` tests the whole engine, with crashes at every point.

mod bits;
mod overload;
mod pace;
mod rules;
mod summaries;

use std::sync::atomic::AtomicU64;

use super::*;
use crate::Write;
use crate::files::memory::MemoryFiles;
use crate::lsm::{Run, Tables as _, Taken};
use crate::memtable::Memtable;
use crate::summary::Due;

/// Uses tiny sizes, so that a few entries fill tables and levels.
fn options() -> TableOptions {
    TableOptions {
        cache_bytes: 64 << 10,
        block_bytes: 40,
        table_bytes: 300,
        tables_max: 512,
        run_bytes: 75,
        summary_rule: None,
    }
}

/// A rule without summaries.
const fn expiry_rule(due: fn(&[u8], &[u8]) -> Due) -> SummaryRule {
    SummaryRule { version: 1, summarize: |_, _, _| {}, due }
}

/// The times of an entry that is removed as a whole.
const fn expires_at(reclaim_ms: u64) -> Due {
    Due { reclaim_ms, reclaim_bytes: usize::MAX, ..Due::NEVER }
}

fn open(files: &MemoryFiles) -> TableEngine<MemoryFiles> {
    TableEngine::open(files.clone(), options(), None).unwrap()
}

/// Ingests entries as a flush does.
fn bring<F: Files + 'static>(
    tables: &TableEngine<F>,
    writes: &[Write],
) -> Result<u64, StorageError> {
    let mut table = Memtable::new(0);
    for write in writes {
        table.apply(write);
    }
    let (table, rule, rule_panics) = (&table, None, &AtomicU64::new(0));
    let (yield_disk, is_given_up, taken) = (&|| (), &|| false, &Taken::default());
    tables.ingest(&Run { table, rule, rule_panics, yield_disk, is_given_up, taken })
}

fn put(key: u64, value: impl Into<Vec<u8>>) -> Write {
    let (key, value) = (key.to_be_bytes().to_vec().into(), value.into().into());
    Write::Put { family: Family::Data, key, value }
}

/// Compacts until there is nothing left to do.
fn settle(tables: &TableEngine<MemoryFiles>) {
    for _ in 0..10_000 {
        if tables.step().unwrap().is_none() {
            return;
        }
    }
    panic!("compactions do not come to an end");
}
