//! Tells the log and the status when compaction limits the speed of writes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use moim_api::doctor::COMPACTION_WAIT_PERCENT_MAX;
use moim_runtime::handle::NodeHandle;
use moim_storage::Engine;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

/// The time over which the waits are averaged.
const WINDOW: Duration = Duration::from_secs(10);

/// The shortest time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_mins(5);

/// Measures the share of time in which writes wait for compactions. Ends with the runtime.
pub(super) async fn watch(handle: NodeHandle, engine: Arc<dyn Engine>) {
    let mut previous_micros = 0;
    let mut warned_at: Option<Instant> = None;
    loop {
        let began = Instant::now();
        sleep(WINDOW).await;
        let engine = Arc::clone(&engine);
        let Ok(stats) = spawn_blocking(move || engine.stats()).await else { return };
        let waited_micros = stats.compaction_wait_micros.saturating_sub(previous_micros);
        previous_micros = stats.compaction_wait_micros;
        let percent = u128::from(waited_micros) * 100 / began.elapsed().as_micros().max(1);
        // The engine counts a wait when it ends, so it can have begun in an earlier window.
        let percent = u64::try_from(percent).map_or(100, |percent| percent.min(100));
        handle.shared().compaction_wait_percent.set(percent);
        if percent > COMPACTION_WAIT_PERCENT_MAX
            && warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
        {
            warned_at = Some(Instant::now());
            warn!(
                pending_bytes = stats.compaction_pending_bytes,
                "compaction limits writes: they wait {percent} % of the time"
            );
        }
    }
}
