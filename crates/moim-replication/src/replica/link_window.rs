//! Limits the bytes that a sender has on the link to another region, by the time that replies take.
//!
//! The window doubles in each round trip while replies are quick. It grows slowly once they wait a
//! little, and halves when they wait longer. So the link is full, and pings still pass in time.

const BYTES_MIN: u64 = 4 << 10;
const FIRST_BYTES: u64 = 32 << 10;

/// The window doubles while replies take at most this much longer than the quickest one.
const QUICK_MS: u64 = 60;

/// The window halves if a reply takes this much longer than the quickest one.
const SLOW_MS: u64 = 160;

/// Between the two, it grows by this many bytes in a round trip.
const STEP_BYTES: u64 = 2 << 10;

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct Window {
    limit_bytes: u64,
    used_bytes: u64,
    quickest_ms: u64,
    latest_ms: u64,
    /// When the window last shrank. Earlier messages say nothing about its present size.
    shrunk_mono_ms: u64,
    /// When the window was last at least half full.
    busy_mono_ms: u64,
}

impl Window {
    pub(super) fn new() -> Self {
        Self {
            limit_bytes: FIRST_BYTES,
            used_bytes: 0,
            quickest_ms: u64::MAX,
            latest_ms: 0,
            shrunk_mono_ms: 0,
            busy_mono_ms: 0,
        }
    }

    /// Whether another message may leave. The last one may exceed the limit.
    pub(super) fn is_open(&self) -> bool {
        self.used_bytes < self.limit_bytes
    }

    /// The time that the latest reply took.
    pub(super) fn latest_ms(&self) -> u64 {
        self.latest_ms
    }

    pub(super) fn reserve(&mut self, bytes: u64, mono_ms: u64) {
        self.used_bytes += bytes;
        if self.used_bytes >= self.limit_bytes / 2 {
            self.busy_mono_ms = mono_ms;
        }
    }

    pub(super) fn release(&mut self, bytes: u64) {
        self.used_bytes -= bytes;
    }

    /// Adapts the window to the first reply to a message of this size.
    pub(super) fn on_reply(&mut self, bytes: u64, sent_ms: u64, mono_ms: u64, bytes_max: u64) {
        self.latest_ms = mono_ms - sent_ms;
        self.quickest_ms = self.quickest_ms.min(self.latest_ms);
        let waited_ms = self.latest_ms - self.quickest_ms;
        if sent_ms < self.shrunk_mono_ms {
            return;
        }
        if waited_ms > SLOW_MS {
            // The smallest window causes no such delay, so the route has become longer.
            if self.limit_bytes == BYTES_MIN {
                self.quickest_ms = self.latest_ms;
            }
            self.shrink(sent_ms, mono_ms);
        } else if self.busy_mono_ms >= sent_ms {
            let slowly = (STEP_BYTES * bytes).div_ceil(self.limit_bytes).min(STEP_BYTES);
            self.limit_bytes += if waited_ms <= QUICK_MS { bytes } else { slowly };
            self.limit_bytes = self.limit_bytes.min(bytes_max).max(BYTES_MIN);
        }
    }

    /// Halves the window because of a message that was sent at `sent_ms`, once in a round trip.
    pub(super) fn shrink(&mut self, sent_ms: u64, mono_ms: u64) {
        if sent_ms >= self.shrunk_mono_ms {
            self.limit_bytes = (self.limit_bytes.min(self.used_bytes) / 2).max(BYTES_MIN);
            self.shrunk_mono_ms = mono_ms;
        }
    }

    /// Forgets a large window, because the link may be narrower when it returns.
    pub(super) fn restart(&mut self) {
        self.limit_bytes = FIRST_BYTES;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MESSAGE_BYTES: u64 = 2_000;

    /// Keeps a window full for a minute. Returns the used percentage of the link and the longest
    /// round trip, both in the second half.
    fn saturate(bytes_per_ms: u64, trip_ms: impl Fn(u64) -> u64) -> (u64, u64) {
        let mut window = Window::new();
        let mut flights: VecDeque<(u64, u64)> = VecDeque::new();
        let mut free_us = 0;
        let mut trips = Vec::new();
        for now_ms in 0..60_000 {
            while let Some((sent_ms, _)) = flights.pop_front_if(|it| it.1 <= now_ms) {
                window.on_reply(MESSAGE_BYTES, sent_ms, now_ms, 4 << 20);
                window.release(MESSAGE_BYTES);
                trips.extend((now_ms >= 30_000).then_some(now_ms - sent_ms));
            }
            while window.is_open() {
                window.reserve(MESSAGE_BYTES, now_ms);
                free_us = (now_ms * 1_000).max(free_us) + MESSAGE_BYTES * 1_000 / bytes_per_ms;
                flights.push_back((now_ms, free_us / 1_000 + trip_ms(now_ms)));
            }
        }
        let percent = trips.len() as u64 * MESSAGE_BYTES * 100 / (30_000 * bytes_per_ms);
        (percent, trips.into_iter().max().unwrap())
    }

    #[test]
    fn the_window_fills_a_link_without_a_long_wait() {
        for bytes_per_ms in [50, 250, 2_000, 20_000] {
            let (percent, longest_ms) = saturate(bytes_per_ms, |_| 100);
            assert!(percent >= 95 && longest_ms <= 450, "{bytes_per_ms}: {percent}, {longest_ms}");
        }
    }

    #[test]
    fn the_window_recovers_when_the_route_becomes_longer() {
        let (percent, _) = saturate(2_000, |now_ms| if now_ms < 5_000 { 1 } else { 300 });
        assert!(percent >= 80, "{percent}");
    }
}
