//! Statistics of the LSM engine, which cover its log, its memory tables and the sorted tables.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Inner;
use super::tables::Tables;
use crate::files::Files;
use crate::{EngineStats, Family};

pub(super) fn of<F: Files, T: Tables>(inner: &Inner<F, T>) -> EngineStats {
    let counter = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let counters = &inner.counters;
    let mut stats = inner.tables.stats();
    {
        let writer = inner.writer.lock();
        stats.log_syncs += writer.log.syncs();
        stats.log_bytes += writer.log.written_bytes();
        stats.log_live_bytes = writer.log.live_bytes();
        let has_failed = writer.log.check().is_err() || writer.flushing.check().is_err();
        stats.writes_stopped |= u64::from(has_failed);
    }
    for table in inner.memtables.read().layers() {
        stats.memtable_bytes += table.bytes() as u64;
        stats.keys_estimate += table.len(Family::Data) as u64;
    }
    stats.writes_stopped |= u64::from(counter(&counters.stalled) > 0);
    stats.stall_micros += counter(&counters.stall_micros);
    stats.compaction_written_bytes += counter(&counters.flushed_bytes);
    stats.background_errors += counter(&counters.rule_panics) + counter(&counters.flush_failures);
    stats.io_errors += counter(&counters.io);
    stats.full_errors += counter(&counters.full);
    stats
}
