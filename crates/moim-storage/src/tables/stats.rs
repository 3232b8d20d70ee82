//! Statistics of the sorted tables.

use std::sync::atomic::{AtomicU64, Ordering};

use super::choose;
use super::store::Store;
use crate::files::Files;
use crate::{EngineStats, Family};

pub(super) fn of<F: Files>(store: &Store<F>) -> EngineStats {
    let counters = &store.counters;
    let counter = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    // In this order, no table of the version counts as retired.
    let retired_tables = counters.retired_tables.load(Ordering::Acquire);
    let version = store.version();
    let mut stats = EngineStats {
        retired_tables,
        filter_hits: counter(&counters.filter_hits),
        filter_false_hits: counter(&counters.filter_false_hits),
        cache_bytes: store.memory_bytes(),
        compaction_written_bytes: counter(&counters.compacted_bytes),
        stall_micros: counter(&counters.stall_micros),
        compaction_wait_micros: counter(&counters.stall_micros),
        writes_stopped: u64::from(store.is_stopped()),
        corruptions: counter(&counters.corruptions),
        io_errors: counter(&counters.io),
        full_errors: counter(&counters.full),
        background_errors: counter(&counters.rule_panics) + counter(&counters.compaction_failures),
        ..EngineStats::default()
    };
    for family in Family::ALL {
        let levels = version.of(family);
        stats.live_bytes += choose::live_bytes(levels);
        stats.compaction_pending_bytes +=
            choose::pending_bytes(levels, store.limits(family, levels));
    }
    for table in version.tables() {
        stats.tables += 1;
        stats.index_bytes += table.table.memory_bytes();
        stats.tables_bytes += table.table.bytes;
    }
    for table in version.of(Family::Data).tables() {
        let table = &table.table;
        stats.keys_estimate += table.entries.saturating_sub(2 * table.deletions);
    }
    stats.files_bytes = stats.tables_bytes + store.changing().gone_bytes();
    stats
}
