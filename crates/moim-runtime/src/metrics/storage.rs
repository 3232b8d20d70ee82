//! The names and descriptions of the storage engine's metrics.

use std::time::Duration;

use moim_storage::EngineStats;

use super::{Metric, MetricKind, Sample, count};

/// The metrics of the storage engine.
pub fn of_engine(stats: &EngineStats) -> Vec<Metric> {
    let EngineStats {
        log_syncs,
        log_bytes,
        memtable_bytes,
        tables,
        tables_bytes,
        filter_hits,
        filter_false_hits,
        cache_bytes,
        keys_estimate,
        compaction_pending_bytes,
        background_errors,
        corruptions,
        io_errors,
        full_errors,
        ..
    } = *stats;
    let counter = Metric::counter;
    let gauge = |name, help, value| Metric::gauge(name, help, count(value));
    let mut metrics = vec![
        counter("moim_storage_log_syncs_total", "Syncs of the commit log.", log_syncs),
        counter("moim_storage_log_bytes_total", "Bytes written to the commit log.", log_bytes),
        gauge("moim_storage_memtable_bytes", "Bytes in memory tables.", memtable_bytes),
        gauge("moim_storage_tables", "Number of sorted tables (SSTables).", tables),
        gauge("moim_storage_tables_bytes", "Bytes of sorted tables (SSTables).", tables_bytes),
        counter(
            "moim_storage_filter_hits_total",
            "Table reads that a Bloom filter avoided.",
            filter_hits,
        ),
        counter(
            "moim_storage_filter_false_hits_total",
            "Table reads caused by a false positive of a Bloom filter.",
            filter_false_hits,
        ),
        gauge("moim_storage_block_cache_bytes", "Bytes of block cache in use.", cache_bytes),
        gauge("moim_storage_keys", "Estimated number of keys on disk.", keys_estimate),
        gauge(
            "moim_storage_compaction_pending_bytes",
            "Bytes waiting to be compacted.",
            compaction_pending_bytes,
        ),
        counter(
            "moim_storage_background_errors_total",
            "Errors in the background work of the storage engine.",
            background_errors,
        ),
        faults(corruptions, io_errors, full_errors),
    ];
    metrics.extend(of_compaction(stats));
    metrics
}

/// The metrics of flushes and compactions.
fn of_compaction(stats: &EngineStats) -> Vec<Metric> {
    let EngineStats {
        compaction_written_bytes,
        live_bytes,
        files_bytes,
        stall_micros,
        writes_stopped,
        ..
    } = *stats;
    let counter = Metric::counter;
    let gauge = |name, help, value| Metric::gauge(name, help, count(value));
    vec![
        counter(
            "moim_storage_compaction_written_bytes_total",
            "Bytes that flushes and compactions wrote.",
            compaction_written_bytes,
        ),
        gauge(
            "moim_storage_live_bytes",
            "Estimated bytes of live data in tables. The rest is overwritten or deleted data.",
            live_bytes,
        ),
        gauge(
            "moim_storage_files_bytes",
            "Bytes of all tables on disk, including obsolete ones that readers still hold open.",
            files_bytes,
        ),
        seconds(
            "moim_storage_stall_seconds_total",
            "Time that writers waited for flushes and compactions.",
            stall_micros,
        ),
        gauge(
            "moim_storage_writes_stopped",
            "1 while all writes wait for flushes and compactions.",
            writes_stopped,
        ),
    ]
}

/// A counter of seconds, from microseconds.
fn seconds(name: &'static str, help: &'static str, micros: u64) -> Metric {
    let spent = Duration::from_micros(micros).as_secs_f64();
    Metric { kind: MetricKind::Counter, ..Metric::gauge(name, help, spent) }
}

fn faults(corruptions: u64, io_errors: u64, full_errors: u64) -> Metric {
    let kinds = [("corruption", corruptions), ("io", io_errors), ("full", full_errors)];
    let sample = |(kind, so_far)| Sample::new(count(so_far)).label("kind", kind);
    Metric {
        name: "moim_storage_faults_total",
        help: "Failed reads and writes of the storage engine: a checksum mismatch, an I/O error, or a full disk.",
        kind: MetricKind::Counter,
        samples: kinds.map(sample).to_vec(),
    }
}
