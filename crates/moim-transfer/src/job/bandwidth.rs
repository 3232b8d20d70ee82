//! Limits the average rate of a transfer.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The longest pause for which a transfer may catch up in a burst.
const BURST: Duration = Duration::from_millis(250);

/// The longest wait for one batch. It only keeps the arithmetic from overflowing.
const WAIT_MAX: Duration = Duration::from_hours(24);

/// A limit in bytes per second.
#[derive(Debug)]
pub(super) struct Bandwidth {
    bytes_per_second: NonZeroU64,
    /// The time at which the limit allows all bytes that were reserved so far.
    allowed_at: Mutex<Instant>,
}

impl Bandwidth {
    pub(super) fn new(bytes_per_second: NonZeroU64) -> Self {
        Self { bytes_per_second, allowed_at: Mutex::new(Instant::now()) }
    }

    /// Reserves bytes, and returns how long the caller must wait for them.
    pub(super) fn reserve(&self, bytes: u64, now: Instant) -> Duration {
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(self.bytes_per_second.get());
        let cost = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)).min(WAIT_MAX);
        let mut allowed_at = self.allowed_at.lock();
        *allowed_at = (*allowed_at).max(now.checked_sub(BURST).unwrap_or(now)) + cost;
        allowed_at.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_of_1000() -> (Bandwidth, Instant) {
        let bandwidth = Bandwidth::new(NonZeroU64::new(1_000).unwrap());
        let start = *bandwidth.allowed_at.lock();
        (bandwidth, start)
    }

    #[test]
    fn waits_add_up_to_the_limit() {
        let (bandwidth, start) = limit_of_1000();
        assert_eq!(bandwidth.reserve(500, start), Duration::from_millis(500));
        assert_eq!(bandwidth.reserve(2_000, start), Duration::from_millis(2_500));
        let later = start + Duration::from_millis(2_600);
        assert_eq!(bandwidth.reserve(1_000, later), Duration::from_millis(900));
    }

    #[test]
    fn a_long_pause_allows_only_a_short_burst() {
        let (bandwidth, start) = limit_of_1000();
        let later = start + Duration::from_hours(1);
        assert_eq!(bandwidth.reserve(1_000, later), Duration::from_millis(750));
    }

    #[test]
    fn a_huge_batch_does_not_overflow() {
        let (bandwidth, start) = limit_of_1000();
        assert_eq!(bandwidth.reserve(u64::MAX, start), WAIT_MAX);
    }
}
