//! Limits the keys that one request reads at once, so that the values in flight fit into memory.
//!
//! A value's size is unknown before the read. The first reads therefore assume the largest value that the node has seen
//! recently. The window then grows quickly if the request's own values are smaller.

/// The first reads assume values of at least this many bytes.
const ASSUMED_BYTES_MIN: u64 = 32 << 10;

/// Each finished read allows this many reads in flight.
const GROWTH: u64 = 16;

/// The sizes that one request has read so far.
#[derive(Debug, Default)]
pub struct ReadWindow {
    reads: u64,
    largest_bytes: u64,
}

impl ReadWindow {
    /// Records a finished read.
    #[inline]
    pub fn note(&mut self, bytes: usize) {
        self.reads += 1;
        self.largest_bytes = self.largest_bytes.max(bytes as u64);
    }

    /// The number of reads that fit into `room_bytes`, and at least one. `assumed_bytes` is the node's largest recent value.
    #[inline]
    pub fn keys(&self, room_bytes: u64, assumed_bytes: usize) -> usize {
        let first = room_bytes / ASSUMED_BYTES_MIN.max(assumed_bytes as u64);
        let keys = first.max(self.reads * GROWTH).min(room_bytes / self.largest_bytes.max(1));
        usize::try_from(keys.max(1)).unwrap_or(usize::MAX)
    }
}
