//! Reports to the node the resource usage that only the server can measure: the size of its data,
//! the free disk space, and the load of its thread.

use std::sync::Arc;
use std::time::{Duration, Instant};

use moim_protocol::Input;
use moim_protocol::status::heat::Usage;
use moim_runtime::handle::NodeHandle;
use moim_storage::Engine;
use tokio::time::sleep;

use super::space::SpaceReading;

/// The interval between reports. The checks before a ring change rely on recent disk figures.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The shortest period over which the thread's load is measured.
const LOAD_PERIOD: Duration = Duration::from_secs(2);

/// Reports until the runtime ends. It must run on the node's thread, which it measures.
pub(super) async fn watch(handle: NodeHandle, engine: Arc<dyn Engine>, space: SpaceReading) {
    let mut last = (Instant::now(), busy_ns());
    let mut busy_per_mille = 0;
    loop {
        sleep(REPORT_INTERVAL).await;
        let engine = Arc::clone(&engine);
        // Collecting the statistics may block.
        let Ok(stats) = tokio::task::spawn_blocking(move || engine.stats()).await else { return };
        if last.0.elapsed() >= LOAD_PERIOD {
            let next = (Instant::now(), busy_ns());
            let passed_ns = next.0.duration_since(last.0).as_nanos();
            busy_per_mille = per_mille(next.1.saturating_sub(last.1), passed_ns);
            last = next;
        }
        let (disk_available_bytes, disk_size_bytes) = space.space();
        let keys = handle.view(moim_protocol::NodeApi::stored_keys).unwrap_or(stats.keys_estimate);
        handle.input(Input::Usage(Usage {
            keys,
            data_bytes: stats.tables_bytes,
            live_bytes: stats.live_bytes + stats.memtable_bytes,
            disk_available_bytes,
            disk_size_bytes,
            busy_per_mille,
        }));
    }
}

fn per_mille(busy_ns: u64, passed_ns: u128) -> u32 {
    let share = u128::from(busy_ns) * 1_000 / passed_ns.max(1);
    u32::try_from(share).unwrap_or(u32::MAX).min(1_000)
}

/// Returns how long this thread has run or waited for a CPU, in nanoseconds. Returns 0 if Linux does not report it.
fn busy_ns() -> u64 {
    std::fs::read_to_string("/proc/thread-self/schedstat").map_or(0, |text| sum_of_two(&text))
}

fn sum_of_two(text: &str) -> u64 {
    text.split_whitespace().take(2).filter_map(|field| field.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_is_busy_while_it_runs_or_waits_for_a_processor() {
        assert_eq!(sum_of_two("300 200 7\n"), 500);
        assert_eq!(sum_of_two(""), 0);
        assert_eq!((per_mille(500, 2_000), per_mille(9, 3), per_mille(9, 0)), (250, 1_000, 1_000));
    }
}
