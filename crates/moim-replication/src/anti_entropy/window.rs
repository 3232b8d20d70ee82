//! Limits the bytes that an exchange has in flight, in a bulk transfer as well as in a comparison.
//!
//! The window starts at one chunk. It doubles in each round trip while the answers are quick, and
//! shrinks when they wait in a queue. It thus fills a link with a long delay, but builds no backlog
//! in front of a slow link or disk. After a failure it starts again at one chunk.
//!
//! Many exchanges share the link between two regions, and one chunk for each can take seconds
//! there. A *remote* window therefore has a much lower minimum, and its chunks shrink with it.

use super::{CHUNK_BYTES, LARGE_CHUNK_BYTES, SMALL_CHUNK_BYTES};

/// The largest window. One bulk chunk arrives while the node stores the previous one.
const BYTES_MAX: u64 = 2 * LARGE_CHUNK_BYTES;

/// The limits for one kind of link.
#[derive(Clone, Copy, Debug)]
struct Limits {
    window_bytes_min: u64,
    chunk_bytes_min: u64,
    /// The least that a task counts for.
    task_bytes_min: u64,
    /// The window shrinks if an answer takes this much longer than the quickest one.
    queue_ms: u64,
    /// From this extra time on, the window grows by only an eighth in each round trip.
    slow_growth_ms: u64,
}

const LOCAL: Limits = Limits {
    window_bytes_min: CHUNK_BYTES,
    chunk_bytes_min: CHUNK_BYTES,
    task_bytes_min: 1 << 10,
    queue_ms: 200,
    slow_growth_ms: 200,
};

const REMOTE: Limits = Limits {
    window_bytes_min: 2 * SMALL_CHUNK_BYTES,
    chunk_bytes_min: SMALL_CHUNK_BYTES,
    task_bytes_min: 256,
    queue_ms: 150,
    slow_growth_ms: 50,
};

/// The window of one exchange.
#[derive(Debug)]
pub(super) struct Window {
    limits: Limits,
    limit_bytes: u64,
    reserved_bytes: u64,
    /// The time of the peer's quickest answer.
    round_trip_ms: Option<u64>,
}

/// The part of the window that one task holds, and the task's actual costs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reservation {
    reserved_bytes: u64,
    pub(super) used_bytes: u64,
    /// The time of the task's slowest answer.
    pub(super) slowest_ms: u64,
}

impl Window {
    pub(super) fn new(is_remote: bool) -> Self {
        let limits = if is_remote { REMOTE } else { LOCAL };
        Self {
            limits,
            limit_bytes: limits.window_bytes_min,
            reserved_bytes: 0,
            round_trip_ms: None,
        }
    }

    /// Continues at the size that an earlier exchange on the same link has reached.
    pub(super) fn resume_at(&mut self, bytes: u64) {
        self.limit_bytes = self.limit_bytes.max(bytes);
    }

    /// Returns the bytes of objects in one chunk of a comparison.
    pub(super) fn chunk_bytes(&self) -> u64 {
        (self.limit_bytes / 4).clamp(self.limits.chunk_bytes_min, CHUNK_BYTES)
    }

    /// Returns the bytes of objects that a task may ask for. Its reservation was only an estimate.
    pub(super) fn answer_bytes(&self, task: Reservation) -> u64 {
        (task.reserved_bytes * 3 / 2).clamp(self.limits.chunk_bytes_min, self.chunk_bytes())
    }

    /// Returns the bytes of objects in one chunk of a bulk transfer.
    pub(super) fn bulk_bytes(&self) -> u64 {
        (self.limit_bytes / 2).clamp(self.limits.chunk_bytes_min, LARGE_CHUNK_BYTES)
    }

    pub(super) fn task_bytes_min(&self) -> u64 {
        self.limits.task_bytes_min
    }

    pub(super) fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    /// Whether a task of this size may start. An empty window admits any task.
    pub(super) fn admits(&self, bytes: u64) -> bool {
        self.reserved_bytes == 0 || self.reserved_bytes + bytes <= self.limit_bytes
    }

    pub(super) fn reserve(&mut self, bytes: u64) -> Reservation {
        self.reserved_bytes += bytes;
        Reservation { reserved_bytes: bytes, used_bytes: 0, slowest_ms: 0 }
    }

    pub(super) fn note_round_trip(&mut self, ms: u64) {
        self.round_trip_ms = Some(self.round_trip_ms.map_or(ms, |known| known.min(ms)));
    }

    /// Releases the bytes of a finished task. The window stays small enough for the limiter's
    /// `bytes_per_second`, because tasks pay only when they end.
    pub(super) fn finish(&mut self, task: Reservation, bytes_per_second: u64) {
        let quickest_ms = self.round_trip_ms.unwrap_or(0);
        let tolerated_ms = quickest_ms + self.limits.queue_ms;
        if task.slowest_ms > tolerated_ms {
            self.limit_bytes = self.limit_bytes.saturating_sub(task.reserved_bytes / 2);
        } else if self.reserved_bytes >= self.limit_bytes / 2 {
            let bytes = task.used_bytes.max(self.task_bytes_min()).min(task.reserved_bytes);
            let is_queued = task.slowest_ms > quickest_ms + self.limits.slow_growth_ms;
            self.limit_bytes += if is_queued { bytes / 8 } else { bytes };
        }
        let paced_bytes = bytes_per_second.saturating_mul(tolerated_ms) / 1_000;
        self.limit_bytes =
            self.limit_bytes.min(paced_bytes).clamp(self.limits.window_bytes_min, BYTES_MAX);
        self.reserved_bytes -= task.reserved_bytes;
    }

    /// Releases the bytes of a failed task.
    pub(super) fn fail(&mut self, task: Reservation) {
        self.limit_bytes = self.limits.window_bytes_min;
        self.reserved_bytes -= task.reserved_bytes;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const TASK_BYTES: u64 = 16 << 10;

    /// Returns the size at which a full window settles on a link with a round trip of 100 ms.
    fn settled_bytes(link_bytes_per_second: u64, limiter_bytes_per_second: u64) -> u64 {
        let mut window = Window::new(false);
        window.note_round_trip(100);
        let mut tasks = VecDeque::new();
        for _ in 0..2_000 {
            while window.admits(TASK_BYTES) {
                let slowest_ms = (window.reserved_bytes * 1_000 / link_bytes_per_second).max(100);
                let task = window.reserve(TASK_BYTES);
                tasks.push_back(Reservation { used_bytes: TASK_BYTES, slowest_ms, ..task });
            }
            window.finish(tasks.pop_front().unwrap(), limiter_bytes_per_second);
        }
        window.limit_bytes()
    }

    #[test]
    fn the_window_follows_the_link_and_the_rate_limiter() {
        assert_eq!(settled_bytes(1 << 30, 1 << 30), BYTES_MAX);
        assert_eq!(settled_bytes(1 << 30, 1_000_000), 300_000);
        assert_eq!(settled_bytes(250_000, 1 << 30), CHUNK_BYTES);
        let bytes = settled_bytes(2_000_000, 1 << 30);
        assert!((200_000..1_300_000).contains(&bytes), "{bytes}");
    }
}
