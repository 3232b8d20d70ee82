//! [`Rate`]: measures how fast a counter grows.

use std::cell::Cell;
use std::time::Instant;

/// The shortest time over which a rate is taken, in milliseconds.
const WINDOW_MS: u64 = 100;

/// The rate at which a counter grows between two samples.
#[derive(Debug)]
pub(crate) struct Rate {
    /// The last sample's time, counter value and rate.
    taken: Cell<(Instant, u64, u64)>,
}

impl Rate {
    pub(crate) fn new() -> Self {
        Self { taken: Cell::new((Instant::now(), 0, 0)) }
    }

    /// Returns the growth of `count` per second since the last sample, which is at least a tenth of
    /// a second old.
    pub(crate) fn per_second(&self, count: u64) -> u64 {
        let (since, before, answered) = self.taken.get();
        let elapsed_ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
        if elapsed_ms < WINDOW_MS {
            return answered;
        }
        let rate = count.saturating_sub(before).saturating_mul(1_000) / elapsed_ms;
        self.taken.set((Instant::now(), count, rate));
        rate
    }
}
