//! Keeps the size of the process near its memory budget.
//!
//! A burst of large values can free a hundred megabytes between two runs of `chores::return_memory`, or within one turn of
//! a node. A separate thread therefore watches the size of the process, and returns freed memory to the system.
//!
//! The memory of large requests comes on top of full caches. If the process stays too large, the caches shrink for a while.

use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use moim_runtime::config::{EngineKind, NodeConfig};
use moim_runtime::metrics::cpu_time;
use moim_runtime::platform::read_sizes;
use tracing::warn;

/// From this budget on, the allocator keeps freed memory for seconds, which saves page faults.
/// A few bursts of large values then add 20 to 30 MiB to the process, which would break a smaller budget.
const FREED_KEPT_LONG_FROM_BYTES: u64 = 256 << 20;

/// How long freed memory is kept if the budget is smaller, or if the process is too large.
const FREED_KEPT_BRIEFLY: Duration = Duration::from_millis(10);

/// The process is too large if it exceeds its budget by this part.
const EXCESS_PART: u64 = 8;

/// The fastest growth of the process that the thread expects.
const GROWTH_BYTES_PER_MS: u64 = 2 << 20;

/// While the process uses less CPU time than the first, it is checked only at the interval of the second. Each check reads
/// a file of the kernel.
const IDLE_CPU: Duration = Duration::from_millis(2);
const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// How long the caches stay smaller, so that they leave room for the next large request.
const EXCESS_KEPT: Duration = Duration::from_secs(100);

static EXCESS_BYTES: AtomicU64 = AtomicU64::new(0);

/// Returns the memory that the caches of all shards together must give up.
pub(super) fn excess_bytes() -> u64 {
    EXCESS_BYTES.load(Ordering::Relaxed)
}

/// The size above which a process is too large for its budget.
pub(super) fn size_bytes_max(budget_bytes: u64) -> u64 {
    budget_bytes.saturating_add(budget_bytes / EXCESS_PART)
}

/// Applies a server's budget to the allocator of this process.
pub(super) fn limit(server: &NodeConfig) {
    static WATCHER: Once = Once::new();
    let budget_bytes = server.memory_bytes;
    if budget_bytes < FREED_KEPT_LONG_FROM_BYTES {
        moim_alloc::keep_freed_for(FREED_KEPT_BRIEFLY);
    }
    // The memory engine keeps its data outside the budget.
    if server.engine == EngineKind::Memory {
        return;
    }
    WATCHER.call_once(|| {
        let thread = std::thread::Builder::new().name("moim-memory".to_owned());
        if let Err(error) = thread.spawn(move || watch(budget_bytes)) {
            warn!(%error, "failed to start a thread: large values may take this process above its memory budget");
        }
    });
}

/// Returns freed memory to the system whenever the process is too large, and publishes the remaining excess.
///
/// A short delay in the allocator is not enough. The allocator checks it only when it frees a page, and a step that loads
/// large values frees none.
fn watch(budget_bytes: u64) -> ! {
    let mut excess = Excess { budget_bytes, bytes: 0, until: Instant::now() };
    let is_small = budget_bytes < FREED_KEPT_LONG_FROM_BYTES;
    // The program's file would take most of a small cache, and the kernel can evict it.
    let measure = || {
        let [all, program] =
            read_sizes("/proc/self/status", ["VmRSS:", "RssFile:"]).unwrap_or([0; 2]);
        all.saturating_sub(if is_small { program } else { 0 })
    };
    loop {
        let mut size_bytes = measure();
        if size_bytes > size_bytes_max(budget_bytes) {
            moim_alloc::return_freed();
            size_bytes = measure();
        }
        EXCESS_BYTES.store(excess.update(size_bytes, Instant::now()), Ordering::Relaxed);
        let room_bytes = size_bytes_max(budget_bytes).saturating_sub(size_bytes);
        let (began, began_cpu) = (Instant::now(), cpu_time());
        std::thread::sleep(pause(room_bytes));
        while is_idle(began.elapsed(), cpu_time().saturating_sub(began_cpu)) {
            std::thread::sleep(pause(room_bytes));
        }
    }
}

/// Whether the next check can wait, because the process has used too little CPU time to grow since the last one.
fn is_idle(elapsed: Duration, cpu: Duration) -> bool {
    cpu < IDLE_CPU && elapsed < IDLE_PAUSE
}

/// The largest recent excess over the budget.
struct Excess {
    budget_bytes: u64,
    bytes: u64,
    until: Instant,
}

impl Excess {
    /// Records the size of the process, and returns the excess.
    fn update(&mut self, size_bytes: u64, now: Instant) -> u64 {
        if size_bytes > size_bytes_max(self.budget_bytes) {
            self.bytes = self.bytes.max(size_bytes - self.budget_bytes);
            self.until = now + EXCESS_KEPT;
        } else if now >= self.until {
            self.bytes = 0;
        }
        self.bytes
    }
}

/// Returns the time until the next check, if the process may still grow by `room_bytes`.
fn pause(room_bytes: u64) -> Duration {
    Duration::from_millis(room_bytes / GROWTH_BYTES_PER_MS).max(FREED_KEPT_BRIEFLY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_shrink_only_for_a_while_after_the_process_was_too_large() {
        let start = Instant::now();
        let mut excess = Excess { budget_bytes: 800, bytes: 0, until: start };
        for (second, size_bytes, expected) in
            [(0, 900, 0), (1, 1_000, 200), (2, 950, 200), (101, 500, 200), (102, 900, 0)]
        {
            assert_eq!(excess.update(size_bytes, start + Duration::from_secs(second)), expected);
        }
    }

    #[test]
    fn an_idle_process_is_checked_once_a_second() {
        let waits = |ms, cpu_ms| is_idle(Duration::from_millis(ms), Duration::from_millis(cpu_ms));
        assert_eq!([waits(990, 1), waits(1_000, 0), waits(10, 2)], [true, false, false]);
    }

    #[test]
    fn checks_are_more_frequent_near_the_limit() {
        assert_eq!([1 << 30, 100 << 20, 0].map(|bytes| pause(bytes).as_millis()), [512, 50, 10]);
    }
}
