//! The rate limiter for compactions. It lets them yield to clients, but never stops them.
//!
//! Twice a second, a node checks whether its clients wait longer than usual (`moim_node::rate_limiter`). If they do, it
//! halves the rate of compactions. The rate stays high enough to keep up with writes, and never falls below
//! [`RATE_MIN`]. Otherwise the node raises the rate by a quarter.
//!
//! While there are no requests, compactions run at full speed, and the limiter remembers the last rate. The engine also
//! ignores the limit when the backlog is so large that writes would soon stall.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use moim_node::rate_limiter::RateLimiterView;

use crate::metrics::{Metric, count};

/// Bytes a second that one compaction may always go through: enough for some 5 MB a second of new data, each rewritten
/// three times on its way down.
const RATE_MIN: u64 = 16 << 20;

/// Bytes to go through for each that is written: what is new is rewritten some three times on its way down, and where everything
/// expires sooner or later, four times as much as that is written anew without what has. Slower, the disk would fill with it: at
/// seven by a third more than lives, where eight take a fifth. The rest is for disks that stall for long.
const BYTES_PER_WRITTEN: u64 = 10;

/// How often compactions learn how clients fare: as often as the node judges it.
pub(crate) const JUDGE_EVERY: Duration = Duration::from_millis(1_000 / JUDGEMENTS_PER_SECOND);
const JUDGEMENTS_PER_SECOND: u64 = 2;

/// How fast is written is an average of about so many judgements.
const JUDGEMENTS: u64 = 16;

/// Without pauses it would be about as fast.
const RATE_MAX: u64 = 256 << 20;

/// The part by which the rate rises.
const RISE: u64 = 4;

/// After a large value, too, a compaction soon looks up again: at whether writers wait for it, and whether it is to end.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// So much of the time by which steps were held up is made up for. What takes longer cannot be told from having nothing to do.
const BEHIND_MICROS_MAX: u64 = 1_000_000 / JUDGEMENTS_PER_SECOND;

/// No step has been made that the next would follow.
const NOT_DUE: u64 = u64::MAX;

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct CompactionLimiter {
    /// What clients bear, as far as is known.
    limit: AtomicU64,
    /// Nobody asks for anything.
    is_free: AtomicBool,
    /// Something was compacted since the last judgement.
    is_at_work: AtomicBool,
    /// Bytes that were written until the last judgement.
    written: AtomicU64,
    /// Bytes that are written between two judgements, on average.
    written_each: AtomicU64,
    begun: Instant,
    /// When a compaction may go on after what it has gone through, in microseconds since `begun`.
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
    /// How long a compaction that has gone through so many bytes since it last rested is to rest now.
    pub(crate) fn pause(&self, bytes: u64) -> Duration {
        self.pause_at(bytes, u64::try_from(self.begun.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    /// What its work took counts as rest: where many want the processor, or the disk stalls, it would fall behind.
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

    /// Looks at how clients fare, and how much has been written since the start.
    pub(crate) fn judge(&self, limiter: &RateLimiterView, written: u64) {
        let new = written.saturating_sub(self.written.swap(written, Ordering::Relaxed));
        let each = self.written_each.load(Ordering::Relaxed);
        self.written_each.store(each - each / JUDGEMENTS + new / JUDGEMENTS, Ordering::Relaxed);
        let was_at_work = self.is_at_work.swap(false, Ordering::Relaxed);
        let was_free = self.is_free.load(Ordering::Relaxed);
        let suffers = limiter.is_suffered_by_clients();
        self.is_free.store(suffers.is_none(), Ordering::Relaxed);
        // What was done while nobody asked says nothing of what clients bear, and rest is not made up for.
        if !was_at_work || was_free {
            return self.due_micros.store(NOT_DUE, Ordering::Relaxed);
        }
        let Some(suffers) = suffers else { return };
        let limit = self.limit.load(Ordering::Relaxed);
        let rate = if suffers { limit / 2 } else { limit + limit / RISE };
        self.limit.store(rate.clamp(RATE_MIN, RATE_MAX), Ordering::Relaxed);
    }

    pub(crate) fn metric(&self) -> Metric {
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

    /// What it takes to keep up with what is written.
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

    /// Compacts without end for so many judgements, in each of which clients fare like this.
    fn run(limiter: &CompactionLimiter, judgements: usize, p99_ms: Option<u32>) {
        for _ in 0..judgements {
            let _pause = limiter.pause(1);
            limiter.judge(&view(p99_ms), 0);
        }
    }

    /// How long steps and their rests take together, of which the floor allows 64 a second, and whose work takes so long.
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
        // Steps that take 4 ms each, 64 for a second at the floor, below which it never goes.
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
    fn what_clients_bear_is_remembered_while_nobody_asks() {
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
    fn it_keeps_up_with_what_is_written() {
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
    fn who_rests_is_not_judged() {
        let limiter = CompactionLimiter::default();
        run(&limiter, 3, Some(5));
        let limit = limiter.rate();
        for p99_ms in [5, 50, 50, 5] {
            limiter.judge(&view(Some(p99_ms)), 0);
        }
        assert_eq!(limiter.rate(), limit);
    }
}
