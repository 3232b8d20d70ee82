//! Reads the machine's clocks for a node's turn, and gives the front ends the node's corrected time.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use moim_protocol::api::{Correction, Now};
use tokio::time::Instant;

/// The clocks are read again if that took longer.
const READING_TIME_MAX: Duration = Duration::from_millis(10);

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

    /// Reads both clocks of the machine.
    pub fn now(self) -> Now {
        let (mono_ms, wall_us) = self.read();
        Now { mono_ms, wall_ms: wall_us / 1_000 }
    }

    /// Returns the monotonic clock in milliseconds, and the wall clock in Unix microseconds.
    fn read(self) -> (u64, u64) {
        let mut before = self.uptime();
        loop {
            let (wall_us, after) = (machine_micros(), self.uptime());
            // A thread that is preempted between the readings would see a jump of the wall clock.
            if after.saturating_sub(before) < READING_TIME_MAX {
                return (millis(after), wall_us);
            }
            before = self.uptime();
        }
    }

    /// The time of the node that runs on this thread.
    pub(crate) fn node_now(self) -> Now {
        let machine = self.now();
        NODE.get().map_or(machine, |(_, correction)| correction.apply(machine))
    }

    /// Stores the correction of the node that runs on this thread, after a turn.
    pub(crate) fn set_correction(self, correction: Correction) {
        let before_ms = NODE.replace(Some((self, correction))).map_or(0, |(_, it)| it.offset_ms);
        match (before_ms, correction.offset_ms) {
            (0, 0) => {}
            (0, offset_ms) => tracing::warn!(
                ahead_ms = offset_ms.saturating_neg(),
                "this machine's clock is wrong or has jumped, so the node uses the time of the \
                 other servers; see docs/runbooks/wrong-clock.md"
            ),
            (_, 0) => tracing::info!("the node uses this machine's clock again"),
            _ => {}
        }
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
    /// The clock and the correction of the node on this thread.
    static NODE: Cell<Option<(Clock, Correction)>> = const { Cell::new(None) };
}

/// Stops this thread's wall clock at a Unix time, for a test. `None` lets the clock run again.
pub fn stop_at(wall_ms: Option<u64>) {
    STOPPED_AT_MS.set(wall_ms);
}

/// Makes the wall clock of this process wrong by this many milliseconds.
pub fn shift(by_ms: i64) {
    SHIFT_MS.store(by_ms, Ordering::Relaxed);
}

/// The time of the node that runs on this thread, in Unix microseconds.
pub fn wall_micros() -> u64 {
    let Some((clock, correction)) = NODE.get() else { return machine_micros() };
    let (mono_ms, micros) = clock.read();
    let offset_ms = correction.offset_ms_at(Now { mono_ms, wall_ms: micros / 1_000 });
    micros.saturating_add_signed(offset_ms.saturating_mul(1_000))
}

/// The machine's wall clock, in Unix milliseconds. It is 0 for a clock set before 1970.
pub fn machine_ms() -> u64 {
    machine_micros() / 1_000
}

fn machine_micros() -> u64 {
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
