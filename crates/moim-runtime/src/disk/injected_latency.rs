//! Makes the disk artificially slow, for experiments that show which requests wait for it.
//!
//! The delays are added around the engine, in the threads that would wait for a real disk. The rest of the server
//! cannot tell the difference.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The longest delay, in milliseconds: a node must be able to stop meanwhile.
pub(crate) const DELAY_MS_MAX: u64 = 10_000;

/// The injected delays, in milliseconds. Both start at zero.
#[derive(Debug, Default)]
pub struct InjectedLatency {
    read_ms: AtomicU64,
    commit_ms: AtomicU64,
}

impl InjectedLatency {
    /// Sets the added latency of each disk read and each group commit.
    pub fn set(&self, read_ms: u64, commit_ms: u64) {
        self.read_ms.store(read_ms.min(DELAY_MS_MAX), Ordering::Relaxed);
        self.commit_ms.store(commit_ms.min(DELAY_MS_MAX), Ordering::Relaxed);
    }

    pub(super) fn before_read(&self) {
        wait(&self.read_ms);
    }

    pub(super) fn before_commit(&self) {
        wait(&self.commit_ms);
    }
}

fn wait(delay_ms: &AtomicU64) {
    let ms = delay_ms.load(Ordering::Relaxed);
    if ms > 0 {
        std::thread::sleep(Duration::from_millis(ms));
    }
}
