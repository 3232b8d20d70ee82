//! Reads the wall clock and the monotonic clock to give a node its [`Now`], once per turn.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use moim_protocol::Now;
use tokio::time::Instant;

/// Both clocks of a node. The monotonic one counts from the server's start.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: Instant,
}

impl Clock {
    /// Starts the monotonic clock.
    pub fn start() -> Self {
        Self { origin: Instant::now() }
    }

    /// Reads both clocks.
    pub fn now(self) -> Now {
        Now { mono_ms: millis(self.origin.elapsed()), wall_ms: wall_ms() }
    }

    /// The monotonic clock at its full resolution.
    pub(crate) fn uptime(self) -> Duration {
        self.origin.elapsed()
    }

    /// Converts a time of the monotonic clock to the runtime's `Instant`.
    pub(crate) fn instant(self, mono_ms: u64) -> Instant {
        self.origin + Duration::from_millis(mono_ms)
    }
}

/// The largest shift that an experiment may ask for: 365 days, in milliseconds.
pub const SHIFT_MS_MAX: u64 = 365 * 86_400_000;

/// The milliseconds that are added to the machine's wall clock. Only experiments set this.
static SHIFT_MS: AtomicI64 = AtomicI64::new(0);

thread_local! {
    /// The time that the wall clock shows on this thread, if a test has stopped it.
    static STOPPED_AT_MS: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Stops this thread's wall clock at a Unix time, for a test. `None` lets the clock run again.
pub fn stop_at(wall_ms: Option<u64>) {
    STOPPED_AT_MS.set(wall_ms);
}

/// Makes the wall clock of this process wrong by this many milliseconds.
pub fn shift(by_ms: i64) {
    SHIFT_MS.store(by_ms, Ordering::Relaxed);
}

/// The wall clock in Unix milliseconds. It is 0 for a clock set before 1970, which the node then
/// does not trust.
pub fn wall_ms() -> u64 {
    wall_micros() / 1_000
}

/// The same in microseconds.
pub fn wall_micros() -> u64 {
    if let Some(wall_ms) = STOPPED_AT_MS.get() {
        return wall_ms * 1_000;
    }
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let micros = since.map_or(0, |since| u64::try_from(since.as_micros()).unwrap_or(u64::MAX));
    micros.saturating_add_signed(SHIFT_MS.load(Ordering::Relaxed) * 1_000)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
