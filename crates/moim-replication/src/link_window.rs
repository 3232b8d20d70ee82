//! Limits the bytes that a sender has on a link, by the time that replies take. Region queues, hints
//! and anti-entropy use it.
//!
//! The window doubles in each round trip while replies are quick, and grows slowly once they wait a
//! little. It halves when they wait longer. So the link is full, and pings still pass in time.
//!
//! A lost packet delays the replies behind it by a round trip, although the link has room. A full
//! link delays all replies. So the window halves only after two round trips without a timely reply,
//! or after a very late one.

/// The limits for one use of a window. Delays count from the quickest reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) bytes_min: u64,
    pub(crate) first_bytes: u64,
    /// The window doubles while replies have at most this delay.
    pub(crate) quick_ms: u64,
    /// A reply with a longer delay is late.
    pub(crate) late_ms: u64,
}

/// The limits for writes to another region.
pub(crate) const WRITES: Limits =
    Limits { bytes_min: 4 << 10, first_bytes: 32 << 10, quick_ms: 60, late_ms: 160 };

/// Between quick and late, a window grows by this part of itself in a round trip.
const SLOW_GROWTH_PART: u64 = 8;

/// It grows by at least this many bytes then, so that small windows catch up with large ones.
const STEP_BYTES: u64 = 2 << 10;

/// A window of this size has about a hundred packets, so on a lossy link nearly every reply waits
/// for a retransmission. Its replies may take a round trip longer.
const MANY_PACKETS_BYTES: u64 = 128 << 10;

/// The most time that a retransmission is assumed to take.
const RETRANSMISSION_MS_MAX: u64 = 300;

/// Lost packets rarely delay a reply by more than this many further round trips. A later reply shows a backlog on one
/// connection, even if the others still answer in time.
const LOSSES_MAX: u64 = 2;

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct Window {
    limits: Limits,
    limit_bytes: u64,
    used_bytes: u64,
    quickest_ms: Option<u64>,
    latest_ms: u64,
    /// Since when all replies have been late.
    late_mono_ms: Option<u64>,
    /// When the window last shrank. Earlier messages say nothing about its present size.
    shrunk_mono_ms: u64,
    /// When the window was last at least half full.
    busy_mono_ms: u64,
}

impl Window {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            limit_bytes: limits.first_bytes,
            used_bytes: 0,
            quickest_ms: None,
            latest_ms: 0,
            late_mono_ms: None,
            shrunk_mono_ms: 0,
            busy_mono_ms: 0,
        }
    }

    pub(crate) fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    /// Whether another message may leave. The last one may exceed the limit.
    pub(crate) fn is_open(&self) -> bool {
        self.used_bytes < self.limit_bytes
    }

    /// Whether this many bytes fit. An empty window admits any number.
    pub(crate) fn admits(&self, bytes: u64) -> bool {
        self.used_bytes == 0 || self.used_bytes + bytes <= self.limit_bytes
    }

    /// The time that the latest reply took.
    pub(crate) fn latest_ms(&self) -> u64 {
        self.latest_ms
    }

    /// The longest time that a reply may take without being late.
    pub(crate) fn timely_ms(&self) -> u64 {
        let quickest_ms = self.quickest_ms.unwrap_or(0);
        let has_many_packets = self.limit_bytes >= MANY_PACKETS_BYTES;
        let loss_ms = if has_many_packets { quickest_ms.min(RETRANSMISSION_MS_MAX) } else { 0 };
        quickest_ms + self.limits.late_ms.max(loss_ms + self.limits.quick_ms)
    }

    pub(crate) fn reserve(&mut self, bytes: u64, mono_ms: u64) {
        self.used_bytes += bytes;
        if self.used_bytes >= self.limit_bytes / 2 {
            self.busy_mono_ms = mono_ms;
        }
    }

    pub(crate) fn release(&mut self, bytes: u64) {
        self.used_bytes -= bytes;
    }

    pub(crate) fn note_round_trip(&mut self, ms: u64) {
        self.latest_ms = ms;
        self.quickest_ms = Some(self.quickest_ms.map_or(ms, |known| known.min(ms)));
    }

    /// Handles the first reply to a message of this size.
    pub(crate) fn on_reply(&mut self, bytes: u64, sent_ms: u64, mono_ms: u64, bytes_max: u64) {
        let is_smallest =
            self.limit_bytes == self.limits.bytes_min && sent_ms >= self.shrunk_mono_ms;
        // The smallest window causes no lasting delay, so the route has become longer.
        if is_smallest && self.is_congested(mono_ms) {
            self.quickest_ms = None;
        }
        self.note_round_trip(mono_ms - sent_ms);
        self.adapt(bytes, sent_ms, mono_ms, bytes_max);
    }

    /// Adapts the window to work of this size, which has waited for a reply since `sent_ms`.
    pub(crate) fn adapt(&mut self, bytes: u64, sent_ms: u64, mono_ms: u64, bytes_max: u64) {
        if sent_ms < self.shrunk_mono_ms {
            return;
        }
        let took_ms = mono_ms - sent_ms;
        if took_ms > self.timely_ms() {
            self.late_mono_ms.get_or_insert(mono_ms);
            let explained_ms = self.timely_ms() + LOSSES_MAX * self.quickest_ms.unwrap_or(0);
            if self.is_congested(mono_ms) || took_ms > explained_ms {
                self.shrink(sent_ms, mono_ms);
            }
        } else {
            self.late_mono_ms = None;
            if self.busy_mono_ms >= sent_ms || self.used_bytes >= self.limit_bytes / 2 {
                self.limit_bytes += self.growth_bytes(bytes, took_ms);
            }
        }
        self.limit_bytes = self.limit_bytes.min(bytes_max).max(self.limits.bytes_min);
    }

    fn growth_bytes(&self, bytes: u64, took_ms: u64) -> u64 {
        if took_ms <= self.quickest_ms.unwrap_or(0) + self.limits.quick_ms {
            return bytes;
        }
        let step_bytes = (STEP_BYTES * bytes).div_ceil(self.limit_bytes).min(STEP_BYTES);
        step_bytes.max(bytes / SLOW_GROWTH_PART)
    }

    /// Whether the replies have been late for longer than a lost packet explains.
    fn is_congested(&self, mono_ms: u64) -> bool {
        let patience_ms = 2 * self.quickest_ms.unwrap_or(0);
        self.late_mono_ms.is_some_and(|since_ms| mono_ms >= since_ms + patience_ms)
    }

    /// Halves the window because of a message that was sent at `sent_ms`, once in a round trip.
    pub(crate) fn shrink(&mut self, sent_ms: u64, mono_ms: u64) {
        if sent_ms >= self.shrunk_mono_ms {
            self.limit_bytes =
                (self.limit_bytes.min(self.used_bytes) / 2).max(self.limits.bytes_min);
            self.shrunk_mono_ms = mono_ms;
        }
    }

    /// Continues at the size that an earlier window on the same link has reached.
    pub(crate) fn resume_at(&mut self, bytes: u64) {
        self.limit_bytes = self.limit_bytes.max(bytes);
    }

    /// Forgets a large window, because the link may be narrower after a failure.
    pub(crate) fn restart(&mut self) {
        self.limit_bytes = self.limits.first_bytes;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MESSAGE_BYTES: u64 = 1_500;

    /// Keeps a window full for a minute. One in `lost_of` messages is lost, and holds up the later
    /// ones until it is retransmitted. Returns the used percentage of the link and the longest round
    /// trip, both in the second half.
    fn saturate(bytes_per_ms: u64, lost_of: u64, trip_ms: impl Fn(u64) -> u64) -> (u64, u64) {
        let mut window = Window::new(WRITES);
        let mut flights: VecDeque<(u64, u64)> = VecDeque::new();
        let mut free_us = 0;
        let mut random = 1_u64;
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
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let is_lost = (random >> 33) % lost_of == 1;
                let loss_ms = if is_lost { trip_ms(now_ms) * 5 / 4 } else { 0 };
                flights.push_back((now_ms, free_us / 1_000 + trip_ms(now_ms) + loss_ms));
            }
        }
        let percent = trips.len() as u64 * MESSAGE_BYTES * 100 / (30_000 * bytes_per_ms);
        (percent, trips.into_iter().max().unwrap())
    }

    #[test]
    fn the_window_fills_a_link_without_a_long_wait() {
        for bytes_per_ms in [50, 250, 2_000, 20_000] {
            let (percent, longest_ms) = saturate(bytes_per_ms, 1, |_| 100);
            assert!(percent >= 95 && longest_ms <= 450, "{bytes_per_ms}: {percent}, {longest_ms}");
        }
    }

    #[test]
    fn lost_packets_do_not_shrink_the_window() {
        for bytes_per_ms in [50, 250, 2_000, 5_000] {
            for (trip_ms, lost_of) in [(100, 100), (200, 100), (300, 100), (300, 300), (300, 1_000)]
            {
                let (percent, _) = saturate(bytes_per_ms, lost_of, |_| trip_ms);
                assert!(percent >= 80, "{bytes_per_ms}, {trip_ms}, {lost_of}: {percent}");
            }
        }
    }

    #[test]
    fn the_window_recovers_when_the_route_becomes_longer() {
        let (percent, _) = saturate(2_000, 1, |now_ms| if now_ms < 5_000 { 1 } else { 300 });
        assert!(percent >= 80, "{percent}");
    }
}
