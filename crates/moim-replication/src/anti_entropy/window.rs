//! Divides the window of an exchange into chunks and tasks, in a bulk transfer as well as in a
//! comparison.
//!
//! The [window](crate::link_window) starts at one chunk. It fills a link with a long delay, but builds
//! no backlog in front of a slow link or disk. After a failure it starts again at one chunk.
//!
//! Many exchanges share the link between two regions, and one chunk for each can take seconds
//! there. A *remote* window therefore has a much lower minimum, and its chunks shrink with it.

use super::{CHUNK_BYTES, LARGE_CHUNK_BYTES, SMALL_CHUNK_BYTES};
use crate::link_window::{self, Limits, WRITES};

/// The largest window. One bulk chunk arrives while the node stores the previous one.
const BYTES_MAX: u64 = 2 * LARGE_CHUNK_BYTES;

const LOCAL: Limits =
    Limits { bytes_min: CHUNK_BYTES, first_bytes: CHUNK_BYTES, quick_ms: 200, late_ms: 200 };

/// Repair yields the link to the writes, so it tolerates slightly less delay.
const REMOTE: Limits =
    Limits { first_bytes: WRITES.bytes_min, quick_ms: 50, late_ms: 150, ..WRITES };

/// The window of one exchange.
#[derive(Debug)]
pub(super) struct Window {
    pub(super) link: link_window::Window,
    chunk_bytes_min: u64,
    /// The least that a task counts for.
    task_bytes_min: u64,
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
        let (limits, chunk_bytes_min, task_bytes_min) = if is_remote {
            (REMOTE, SMALL_CHUNK_BYTES, 256)
        } else {
            (LOCAL, CHUNK_BYTES, 1 << 10)
        };
        Self { link: link_window::Window::new(limits), chunk_bytes_min, task_bytes_min }
    }

    /// Returns the bytes of objects in one chunk of a comparison.
    pub(super) fn chunk_bytes(&self) -> u64 {
        (self.link.limit_bytes() / 4).clamp(self.chunk_bytes_min, CHUNK_BYTES)
    }

    /// Returns the bytes of objects that a task may ask for. Its reservation was only an estimate.
    pub(super) fn answer_bytes(&self, task: Reservation) -> u64 {
        (task.reserved_bytes * 3 / 2).clamp(self.chunk_bytes_min, self.chunk_bytes())
    }

    /// Returns the bytes of objects in one chunk of a bulk transfer.
    pub(super) fn bulk_bytes(&self) -> u64 {
        (self.link.limit_bytes() / 2).clamp(self.chunk_bytes_min, LARGE_CHUNK_BYTES)
    }

    pub(super) fn task_bytes_min(&self) -> u64 {
        self.task_bytes_min
    }

    pub(super) fn reserve(&mut self, bytes: u64, mono_ms: u64) -> Reservation {
        self.link.reserve(bytes, mono_ms);
        Reservation { reserved_bytes: bytes, used_bytes: 0, slowest_ms: 0 }
    }

    /// Releases the bytes of a finished task. The window stays small enough for the limiter's
    /// `bytes_per_second`, because tasks pay only when they end.
    pub(super) fn finish(&mut self, task: Reservation, bytes_per_second: u64, mono_ms: u64) {
        let bytes = task.used_bytes.max(self.task_bytes_min).min(task.reserved_bytes);
        let paced_bytes = bytes_per_second.saturating_mul(self.link.timely_ms()) / 1_000;
        self.link.adapt(bytes, mono_ms - task.slowest_ms, mono_ms, paced_bytes.min(BYTES_MAX));
        self.link.release(task.reserved_bytes);
    }

    /// Releases the bytes of a failed task.
    pub(super) fn fail(&mut self, task: Reservation) {
        self.link.restart();
        self.link.release(task.reserved_bytes);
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
        window.link.note_round_trip(100);
        let mut tasks = VecDeque::new();
        let mut now_ms = 0;
        let mut free_us = 0;
        for _ in 0..2_000 {
            while window.link.admits(TASK_BYTES) {
                free_us =
                    free_us.max(now_ms * 1_000) + TASK_BYTES * 1_000_000 / link_bytes_per_second;
                let end_ms = free_us / 1_000 + 100;
                let task = window.reserve(TASK_BYTES, now_ms);
                let slowest_ms = end_ms - now_ms;
                tasks.push_back((
                    Reservation { used_bytes: TASK_BYTES, slowest_ms, ..task },
                    end_ms,
                ));
            }
            let (task, end_ms) = tasks.pop_front().unwrap();
            now_ms = end_ms;
            window.finish(task, limiter_bytes_per_second, now_ms);
        }
        window.link.limit_bytes()
    }

    #[test]
    fn the_window_follows_the_link_and_the_rate_limiter() {
        assert_eq!(settled_bytes(1 << 30, 1 << 30), BYTES_MAX);
        assert_eq!(settled_bytes(1 << 30, 1_000_000), 400_000);
        assert_eq!(settled_bytes(250_000, 1 << 30), CHUNK_BYTES);
        let bytes = settled_bytes(2_000_000, 1 << 30);
        assert!((200_000..1_300_000).contains(&bytes), "{bytes}");
    }
}
