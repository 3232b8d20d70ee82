//! The state that all long commands share: progress, a bandwidth limit and Ctrl-C.

mod bandwidth;
mod interrupt;
mod progress;

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Instant;

use self::bandwidth::Bandwidth;
pub use self::interrupt::Interrupt;
pub use self::progress::Progress;
use crate::Result;

/// One run of a long command. Clones share their state, so several threads can work on one job.
///
/// The default job is silent, has no bandwidth limit and ignores signals.
#[derive(Clone, Debug, Default)]
pub struct Job {
    /// Tells whether the operator has asked the command to stop.
    pub interrupt: Interrupt,
    /// Shows the command's progress.
    pub progress: Progress,
    bandwidth: Option<Arc<Bandwidth>>,
}

impl Job {
    /// A job that transfers at most `bytes_per_second`.
    pub fn new(
        interrupt: Interrupt,
        progress: Progress,
        bytes_per_second: Option<NonZeroU64>,
    ) -> Self {
        let bandwidth = bytes_per_second.map(|rate| Arc::new(Bandwidth::new(rate)));
        Self { interrupt, progress, bandwidth }
    }

    /// Counts a transferred batch in the progress, and then applies [`Self::throttle`].
    pub fn advance(&self, keys: u64, bytes: u64) -> Result<()> {
        self.progress.add(keys, bytes);
        self.throttle(bytes)
    }

    /// Waits until the bandwidth limit allows these bytes. Fails if the job is interrupted.
    pub fn throttle(&self, bytes: u64) -> Result<()> {
        match &self.bandwidth {
            Some(bandwidth) => self.interrupt.sleep(bandwidth.reserve(bytes, Instant::now())),
            None => self.interrupt.check(),
        }
    }
}
