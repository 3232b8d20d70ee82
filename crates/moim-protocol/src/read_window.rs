//! Limits the keys that one request reads at once, so that the values in flight fit into memory.
//!
//! A value's size is unknown before the read. The first reads therefore assume the largest value that the node has seen
//! recently. The window then grows quickly if the request's own values are smaller.
//!
//! Large values that follow many small ones can exceed the window.

/// The first reads assume values of at least this many bytes.
const ASSUMED_BYTES_MIN: u64 = 32 << 10;

/// Each finished read allows this many reads in flight.
const GROWTH: u64 = 16;

/// The sizes that one request has read so far.
#[derive(Debug, Default)]
pub struct ReadWindow {
    reads: u64,
    total_bytes: u64,
    /// The largest size. It shrinks by an eighth with each smaller value.
    largest_bytes: u64,
}

impl ReadWindow {
    /// Records a finished read.
    #[inline]
    pub fn note(&mut self, bytes: usize) {
        self.reads += 1;
        self.total_bytes += bytes as u64;
        self.largest_bytes = (self.largest_bytes - self.largest_bytes / 8).max(bytes as u64);
    }

    /// The number of reads that fit into `room_bytes`, and at least one. `assumed_bytes` is the node's largest recent value.
    #[inline]
    pub fn keys(&self, room_bytes: u64, assumed_bytes: usize) -> usize {
        let first = room_bytes / ASSUMED_BYTES_MIN.max(assumed_bytes as u64);
        let expected_bytes = self.largest_bytes.max(self.total_bytes / self.reads.max(1));
        let keys = first.max(self.reads * GROWTH).min(room_bytes / expected_bytes.max(1));
        usize::try_from(keys.max(1)).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The windows in which a request with a room of 8 MiB reads values of these sizes.
    fn windows(mut sizes: &[usize]) -> Vec<usize> {
        let assumed_bytes = sizes[0];
        let mut window = ReadWindow::default();
        let mut counts = Vec::new();
        while !sizes.is_empty() {
            let count = window.keys(8 << 20, assumed_bytes).min(sizes.len());
            for &bytes in &sizes[..count] {
                window.note(bytes);
            }
            sizes = &sizes[count..];
            counts.push(count);
        }
        counts
    }

    #[test]
    fn the_window_stays_small_only_while_the_values_are_large() {
        assert_eq!(windows(&[1 << 20; 80]), [8; 10]);
        let mut sizes = vec![100; 5_000];
        sizes[0] = 6 << 20;
        assert!(windows(&sizes).len() < 20, "{:?}", windows(&sizes));
    }
}
