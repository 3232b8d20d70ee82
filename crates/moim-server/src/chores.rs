//! Background tasks that run beside a node for as long as it serves.

use std::sync::Arc;
use std::time::Duration;

use moim_protocol::{Input, NodeApi};
use moim_runtime::config::Memory;
use moim_runtime::disk::{CompactionLimiter, JUDGE_EVERY};
use moim_runtime::handle::NodeHandle;
use moim_runtime::log_limit::LogLimit;
use moim_runtime::shards::Shard;
use moim_storage::Engine;
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::directory::Notes;
use super::engine::PassedTime;
use super::process_size;

/// How often it is looked whether the node has become ready.
const LOOK: Duration = Duration::from_millis(10);

/// How often a memory engine is asked to give expired values back.
const RECLAIM_EVERY: Duration = Duration::from_millis(100);

/// Each pass examines this fraction of the entries, so that all are seen within a minute. It
/// examines them in limited batches.
const RECLAIM_PART: u64 = 600;
const RECLAIM_ENTRIES: u16 = 500;

/// How often it is looked whether other servers have joined.
const NOTE_EVERY: Duration = Duration::from_millis(500);

/// The interval at which the engine is told the time that most clocks have passed.
const PASS_EVERY: Duration = Duration::from_millis(500);

/// The interval at which the memory of the tables is compared with its budget.
const BALANCE_EVERY: Duration = Duration::from_secs(2);

/// The interval at which the size of the process is compared with its budget.
const RETURN_EVERY: Duration = Duration::from_millis(250);

/// After freed memory was returned, the next check waits this many times as long as that took.
const RETURN_PAUSE_FACTOR: u32 = 20;

/// Lets the engine reclaim expired values. Ends with the runtime.
pub(super) async fn pass_time(handle: NodeHandle, engine: Arc<dyn Engine>, passed: PassedTime) {
    loop {
        handle.view(|node| passed.set(node.passed_ms(), node.options().max_clock_skew_ms));
        engine.set_reclaim_time(passed.get());
        sleep(PASS_EVERY).await;
    }
}

/// A memory engine has no threads that would do it.
pub(super) async fn reclaim(engine: Arc<dyn Engine>) {
    let mut log = LogLimit::default();
    loop {
        sleep(RECLAIM_EVERY).await;
        let entries = engine.stats().keys_estimate / RECLAIM_PART + 1;
        // Clients are served in between.
        for _ in 0..entries.div_ceil(RECLAIM_ENTRIES.into()) {
            if let Err(error) = engine.reclaim(RECLAIM_ENTRIES.into())
                && log.admits("reclaim", "failed")
            {
                error!("failed to reclaim expired values: {error}");
            }
            tokio::task::yield_now().await;
        }
    }
}

/// Records that other servers hold copies of the data, as soon as one joins. A cluster of one may
/// grow.
pub(super) async fn note_others(handle: NodeHandle, shards: usize, notes: Notes) {
    let members = |node: &dyn NodeApi| node.record().map_or(0, |record| record.members.len());
    while handle.view(members) <= shards {
        sleep(NOTE_EVERY).await;
    }
    let noted = tokio::task::spawn_blocking(move || notes.was_member()).await;
    if let Ok(Err(error)) = noted {
        warn!("failed to record that other servers hold replicas: {error}");
    }
}

/// Lets compactions yield to clients. Ends with the runtime.
pub(super) async fn judge_compactions(
    handle: NodeHandle,
    engine: Arc<dyn Engine>,
    compaction: Arc<CompactionLimiter>,
) {
    loop {
        sleep(JUDGE_EVERY).await;
        let engine = Arc::clone(&engine);
        // Gathering them may wait for a sync, and clients would wait with it.
        let Ok(stats) = tokio::task::spawn_blocking(move || engine.stats()).await else { return };
        compaction.judge(&handle.view(NodeApi::rate_limiter), stats.log_bytes);
    }
}

/// Shrinks the node's cache while the tables or the Merkle trees take more than their shares, because indexes cannot be evicted.
/// The cache also shrinks by its shard's part of the excess of the whole process, up to half.
pub(super) async fn balance_memory(
    handle: NodeHandle,
    engine: Arc<dyn Engine>,
    memory: Memory,
    shards: u64,
) {
    let mut reported_bytes = 0;
    loop {
        sleep(BALANCE_EVERY).await;
        let engine = Arc::clone(&engine);
        let Ok(stats) = tokio::task::spawn_blocking(move || engine.stats()).await else { return };
        let process_bytes = (process_size::excess_bytes() / shards).min(memory.objects_bytes / 2);
        let tree_bytes = handle.view(|node| node.stats().tree_bytes);
        let excess_bytes = stats.cache_bytes.saturating_sub(memory.tables_bytes())
            + tree_bytes.saturating_sub(memory.trees_bytes())
            + process_bytes;
        if std::mem::replace(&mut reported_bytes, excess_bytes).max(excess_bytes) > 0 {
            handle.input(Input::EngineExcess(excess_bytes));
        }
    }
}

/// Returns freed memory to the system while the process is larger than `budget_bytes`. Ends with the runtime.
pub(super) async fn return_memory(budget_bytes: u64) {
    loop {
        sleep(RETURN_EVERY).await;
        let size_bytes = moim_runtime::metrics::memory_bytes();
        moim_alloc::pack_blocks(size_bytes > process_size::size_bytes_max(budget_bytes));
        if size_bytes > budget_bytes {
            let began = std::time::Instant::now();
            moim_alloc::return_freed();
            // The time grows with the heap, and clients wait meanwhile.
            sleep(began.elapsed() * RETURN_PAUSE_FACTOR).await;
        }
    }
}

/// Says once that the node serves.
pub(super) async fn announce(name: String, handle: NodeHandle, shard: Shard) {
    while handle.view(|node| node.readiness().is_err()) {
        sleep(LOOK).await;
    }
    shard.set_joining(false);
    let info = handle.view(|node| node.info().clone());
    let members = handle.view(|node| node.record().map_or(0, |record| record.members.len()));
    info!(
        node = %info.member.node,
        cluster = name,
        members,
        redis = info.redis_address,
        redis_cluster = info.cluster_address,
        http = info.http_address,
        peer = info.peer_address,
        "serving"
    );
}
