//! [`Rate`]: measures how fast a counter grows.

use std::cell::Cell;
use std::time::Instant;

/// The shortest time over which a rate is taken, in milliseconds.
const WINDOW_MS: u64 = 100;

/// The growth of a counter between two looks at it.
#[derive(Debug)]
pub(crate) struct Rate {
    /// When it was last taken, what the counter stood at, and what was answered.
    taken: Cell<(Instant, u64, u64)>,
}

impl Rate {
    pub(crate) fn new() -> Self {
        Self { taken: Cell::new((Instant::now(), 0, 0)) }
    }

    /// How much `count` has grown in a second since this was last asked, a tenth of a second ago or more.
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
