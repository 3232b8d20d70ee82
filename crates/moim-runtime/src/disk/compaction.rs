//! The rate limiter for compactions. It lets them yield to clients, but never stops them.
//!
//! Twice a second, a node checks whether its clients wait longer than usual (`moim_state::rate_limiter`). If they do, it
//! halves the rate of compactions. The rate stays high enough to keep up with writes, and never falls below
//! [`RATE_MIN`]. Otherwise the node raises the rate by a quarter.
//!
//! While there are no requests, compactions run at full speed, and the limiter remembers the last rate. The engine also
//! ignores the limit when the backlog is so large that writes would soon stall.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use moim_protocol::status::background::RateLimiterView;

use crate::metrics::{Metric, count};

/// The minimum rate of a compaction, in bytes per second. It supports about 5 MB of new data a
/// second, rewritten three times.
const RATE_MIN: u64 = 16 << 20;

/// The bytes to compact for each byte written. New data is rewritten about three times on its way
/// through the levels. If all data expires, dropping it rewrites the data about four more times. At
/// a factor of seven, expired data adds a third to the disk usage, and at eight a fifth. The rest
/// is a margin for long disk stalls.
const BYTES_PER_WRITTEN: u64 = 10;

/// How often the compaction rate is adjusted. The node evaluates its clients' latency at the same interval.
pub const JUDGE_EVERY: Duration = Duration::from_millis(1_000 / JUDGEMENTS_PER_SECOND);
const JUDGEMENTS_PER_SECOND: u64 = 2;

/// The write rate is averaged over about this many adjustments.
const JUDGEMENTS: u64 = 16;

/// The maximum rate, which is about the speed of an unthrottled compaction.
const RATE_MAX: u64 = 256 << 20;

/// Each increase adds `1 / RISE` of the current rate.
const RISE: u64 = 4;

/// The longest pause, even after a large value. A compaction must soon notice waiting writers or a
/// shutdown.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The longest delay that compaction steps catch up on. A longer one cannot be distinguished from
/// idleness.
const BEHIND_MICROS_MAX: u64 = 1_000_000 / JUDGEMENTS_PER_SECOND;

/// The value of `due_micros` when no earlier step delays the next one.
const NOT_DUE: u64 = u64::MAX;

/// See the module's documentation.
#[derive(Debug)]
pub struct CompactionLimiter {
    /// The highest rate that clients are known to tolerate.
    limit: AtomicU64,
    /// Whether there are no client requests.
    is_free: AtomicBool,
    /// Something was compacted since the last judgement.
    is_at_work: AtomicBool,
    /// Bytes that were written until the last judgement.
    written: AtomicU64,
    /// Bytes that are written between two judgements, on average.
    written_each: AtomicU64,
    begun: Instant,
    /// The time at which a compaction may continue, in microseconds since `begun`.
    due_micros: AtomicU64,
}

impl Default for CompactionLimiter {
    fn default() -> Self {
        Self {
            limit: AtomicU64::new(RATE_MIN),
            is_free: AtomicBool::new(true),
            is_at_work: AtomicBool::new(false),
            written: AtomicU64::new(0),
            written_each: AtomicU64::new(0),
            begun: Instant::now(),
            due_micros: AtomicU64::new(NOT_DUE),
        }
    }
}

impl CompactionLimiter {
    /// Returns the pause for a compaction that has processed `bytes` since its last pause.
    pub(crate) fn pause(&self, bytes: u64) -> Duration {
        self.pause_at(bytes, u64::try_from(self.begun.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    /// The time spent working counts towards the pause. Otherwise compaction would fall behind on a
    /// busy CPU or a stalling disk.
    fn pause_at(&self, bytes: u64, now_micros: u64) -> Duration {
        self.is_at_work.store(true, Ordering::Relaxed);
        if self.is_free.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }
        let began = self.due_micros.load(Ordering::Relaxed);
        let began = began.clamp(now_micros.saturating_sub(BEHIND_MICROS_MAX), now_micros);
        let due = began + bytes.saturating_mul(1_000_000) / self.rate();
        self.due_micros.store(due, Ordering::Relaxed);
        Duration::from_micros(due.saturating_sub(now_micros)).min(PAUSE_MAX)
    }

    /// Adjusts the rate to the clients' latency and the write rate. `written` counts the bytes written since the start.
    pub fn judge(&self, limiter: &RateLimiterView, written: u64) {
        let new = written.saturating_sub(self.written.swap(written, Ordering::Relaxed));
        let each = self.written_each.load(Ordering::Relaxed);
        self.written_each.store(each - each / JUDGEMENTS + new / JUDGEMENTS, Ordering::Relaxed);
        let was_at_work = self.is_at_work.swap(false, Ordering::Relaxed);
        let was_free = self.is_free.load(Ordering::Relaxed);
        let suffers = limiter.is_suffered_by_clients();
        self.is_free.store(suffers.is_none(), Ordering::Relaxed);
        // A period without requests does not show which rate clients tolerate. Idle time earns no
        // credit.
        if !was_at_work || was_free {
            return self.due_micros.store(NOT_DUE, Ordering::Relaxed);
        }
        let Some(suffers) = suffers else { return };
        let limit = self.limit.load(Ordering::Relaxed);
        let rate = if suffers { limit / 2 } else { limit + limit / RISE };
        self.limit.store(rate.clamp(RATE_MIN, RATE_MAX), Ordering::Relaxed);
    }

    /// Returns the current rate as a metric.
    pub fn metric(&self) -> Metric {
        Metric::gauge(
            "moim_compaction_rate_bytes",
            "Current rate limit of compactions, in bytes per second.",
            count(self.rate()),
        )
    }

    fn rate(&self) -> u64 {
        if self.is_free.load(Ordering::Relaxed) {
            RATE_MAX
        } else {
            self.limit.load(Ordering::Relaxed).max(self.rate_needed())
        }
    }

    /// Returns the rate that keeps up with the writes.
    fn rate_needed(&self) -> u64 {
        let written = self.written_each.load(Ordering::Relaxed) * JUDGEMENTS_PER_SECOND;
        written.saturating_mul(BYTES_PER_WRITTEN).min(RATE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(p99_ms: Option<u32>) -> RateLimiterView {
        RateLimiterView {
            rate_bytes_per_second: 0,
            p99_ms,
            quiet_p99_ms: Some(5),
            shares: Default::default(),
        }
    }

    /// Compacts continuously for `judgements` periods, with this client latency in each.
    fn run(limiter: &CompactionLimiter, judgements: usize, p99_ms: Option<u32>) {
        for _ in 0..judgements {
            let _pause = limiter.pause(1);
            limiter.judge(&view(p99_ms), 0);
        }
    }

    /// Returns the total time of steps and pauses. `work` has each step's duration. The minimum
    /// rate allows 64 steps a second.
    fn steps(limiter: &CompactionLimiter, from: u64, work: impl IntoIterator<Item = u64>) -> u64 {
        let step = |now: u64, work: u64| {
            let pause = limiter.pause_at(RATE_MIN / 64, now + work);
            now + work + u64::try_from(pause.as_micros()).expect("short")
        };
        work.into_iter().fold(from, step) - from
    }

    #[test]
    fn it_rises_while_clients_are_well_and_yields_when_they_suffer() {
        let limiter = CompactionLimiter::default();
        assert_eq!(limiter.pause(1 << 20), Duration::ZERO, "nobody asks");
        run(&limiter, 2, Some(5));
        assert_eq!(
            limiter.pause_at(RATE_MIN / 64, 0).as_micros(),
            12_500,
            "a quarter faster than the floor"
        );
        run(&limiter, 20, Some(5));
        assert_eq!(limiter.rate(), RATE_MAX);
        run(&limiter, 1, Some(9));
        assert_eq!(limiter.rate(), RATE_MAX / 2);
        run(&limiter, 20, Some(9));
        assert_eq!(limiter.pause_at(RATE_MIN, 1_000_000), PAUSE_MAX, "a large value");
        // Each step takes 4 ms. The minimum rate allows 64 of them a second.
        let micros = steps(&limiter, 1_500_000, [4_000; 640]);
        assert!((9_900_000..10_100_000).contains(&micros), "{micros}");
    }

    #[test]
    fn a_stall_of_the_disk_is_made_up_for() {
        let limiter = CompactionLimiter::default();
        run(&limiter, 3, Some(50));
        let stalling = (0..640).map(|step| if step % 64 == 1 { 300_000 } else { 4_000 });
        let micros = steps(&limiter, 0, stalling);
        assert!((9_900_000..10_100_000).contains(&micros), "{micros}");
    }

    #[test]
    fn rest_is_not_made_up_for() {
        let limiter = CompactionLimiter::default();
        run(&limiter, 3, Some(50));
        limiter.judge(&view(Some(50)), 0);
        let micros = steps(&limiter, 60_000_000, [4_000; 64]);
        assert!((990_000..1_010_000).contains(&micros), "{micros}");
    }

    #[test]
    fn the_tolerated_rate_is_remembered_while_clients_are_idle() {
        let limiter = CompactionLimiter::default();
        run(&limiter, 3, Some(5));
        let limit = limiter.rate();
        run(&limiter, 30, None);
        assert_eq!(limiter.rate(), RATE_MAX);
        // The window in which they came back, and one that was begun before.
        run(&limiter, 1, Some(50));
        assert_eq!(limiter.rate(), limit);
    }

    #[test]
    fn compaction_keeps_up_with_writes() {
        let limiter = CompactionLimiter::default();
        for judgement in 0..120 {
            let _pause = limiter.pause(1);
            limiter.judge(&view(Some(50)), judgement * (5 << 20));
        }
        let rate = limiter.rate() >> 20;
        assert!((94..=100).contains(&rate), "{rate} MiB/s for 10 MiB/s of writes");
        run(&limiter, 200, Some(50));
        assert_eq!(limiter.rate(), RATE_MIN);
    }

    #[test]
    fn the_limit_is_not_adjusted_while_compaction_is_idle() {
        let limiter = CompactionLimiter::default();
        run(&limiter, 3, Some(5));
        let limit = limiter.rate();
        for p99_ms in [5, 50, 50, 5] {
            limiter.judge(&view(Some(p99_ms)), 0);
        }
        assert_eq!(limiter.rate(), limit);
    }
}
