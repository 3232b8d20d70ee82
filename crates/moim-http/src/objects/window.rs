//! Plans the chunks that one step reads at once in a cluster with several data centres.
//!
//! Every chunk takes a round trip, because another data centre may have a later write. So a step
//! reads many partitions, or many pieces of a large one. Their sizes are estimated from the chunks
//! so far, which are a random sample of the keys. The window grows only with that sample.

use moim_core::ring::Partition;
use moim_protocol::objects::{Chunk, Summary};

/// The bytes that a step aims for, and those of each chunk.
const WINDOW_BYTES: u64 = 4 << 20;
const CHUNK_BYTES: u64 = 1 << 20;

/// The most keys of a step, and of each chunk.
const WINDOW_KEYS_MAX: u64 = 16_384;
const CHUNK_KEYS_MAX: u16 = 2_048;

/// The most chunks of a step. A replica accepts about four times as many.
const WINDOW_CHUNKS_MAX: u64 = 256;

/// A step reads at most this many chunks for each chunk in the sample.
const GROWTH: u64 = 4;

/// The fewest keys of a piece. Smaller pieces would mostly overlap.
const PIECE_KEYS_MIN: u16 = 64;

/// The number of hashes in a partition.
const HASHES: u64 = 1 << 32;

/// A chunk that a step reads. It can begin before the end of the previous one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Piece {
    pub(super) partition: Partition,
    pub(super) from_hash: u32,
    pub(super) limit: u16,
    /// Its estimated size.
    pub(super) bytes: u64,
}

/// The totals of the recent chunks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    chunks: u64,
    /// The values that the survey has counted in their ranges.
    values: u64,
    /// The keys that they have listed, which include deleted and hinted ones.
    keys: u64,
    bytes: u64,
}

impl Sample {
    pub(super) fn add(&mut self, summary: &Summary, from_hash: u32, chunk: &Chunk) {
        if self.chunks >= 4 * WINDOW_CHUNKS_MAX {
            for total in [&mut self.chunks, &mut self.values, &mut self.keys, &mut self.bytes] {
                *total /= 2;
            }
        }
        let hashes = chunk.next_hash.map_or(HASHES, u64::from).saturating_sub(from_hash.into());
        self.chunks += 1;
        self.values += share(summary.values, hashes);
        self.keys += chunk.listed_keys;
        self.bytes += chunk.listed_bytes;
    }

    /// Plans a step of about `wanted_bytes` that begins at a hash of the first partition.
    pub(super) fn plan<'a>(
        &self,
        ahead: impl Iterator<Item = &'a Summary>,
        mut from_hash: u32,
        wanted_bytes: u64,
    ) -> Vec<Piece> {
        let key_bytes = self.bytes.checked_div(self.keys).unwrap_or(CHUNK_BYTES).max(1);
        let keys_max = (wanted_bytes.min(WINDOW_BYTES) / key_bytes).min(WINDOW_KEYS_MAX);
        let chunks_max = (GROWTH * self.chunks).clamp(1, WINDOW_CHUNKS_MAX);
        let limit = (CHUNK_BYTES / key_bytes).max(PIECE_KEYS_MIN.into()).min(keys_max).max(1);
        let limit = u16::try_from(limit).unwrap_or(u16::MAX).min(CHUNK_KEYS_MAX);
        let mut pieces = Vec::new();
        let mut planned = 0;
        for summary in ahead {
            let all = self.keys_of(summary);
            loop {
                let left = if all == 0 { 0 } else { share(all, HASHES - u64::from(from_hash)) };
                let keys = left.min(limit.into());
                planned += keys;
                if pieces.len() as u64 >= chunks_max || (planned > keys_max && !pieces.is_empty()) {
                    return pieces;
                }
                let bytes = keys * key_bytes;
                pieces.push(Piece { partition: summary.partition, from_hash, limit, bytes });
                if limit < PIECE_KEYS_MIN {
                    break;
                }
                // Pieces overlap by three standard deviations, because a gap ends the step.
                let stride = u64::from(limit - 3 * limit.isqrt()) * HASHES / all.max(1);
                let Ok(next) = u32::try_from(u64::from(from_hash) + stride) else { break };
                from_hash = next;
            }
            from_hash = 0;
        }
        pieces
    }

    /// The estimated number of keys that the chunks of a partition list.
    fn keys_of(&self, summary: &Summary) -> u64 {
        if summary.is_empty() {
            return 0;
        }
        let values = summary.values.max(1);
        values.max(values.saturating_mul(self.keys) / self.values.max(1))
    }
}

/// The number of a partition's keys in so many hashes. It is at least 1.
fn share(keys: u64, hashes: u64) -> u64 {
    (keys.saturating_mul(hashes) / HASHES).max(1)
}

#[cfg(test)]
mod tests {
    use moim_core::ring::PartitionCount;
    use moim_protocol::objects::Coverage;

    use super::*;

    /// Plans a step over equal partitions, after `chunks` of them have been read.
    fn plan(chunks: u64, values: u64, key_bytes: u64) -> Vec<Piece> {
        let coverage = Coverage::default();
        let summary = |partition| Summary { partition, values, fingerprint: None, coverage };
        let ahead: Vec<_> = PartitionCount::DEFAULT.all().map(summary).collect();
        let keys = chunks * values;
        Sample { chunks, values: keys, keys, bytes: keys * key_bytes }.plan(
            ahead.iter(),
            0,
            u64::MAX,
        )
    }

    #[test]
    fn the_window_grows_with_the_sample() {
        assert_eq!([0, 1, 5, 25, 125].map(|it| plan(it, 2, 2_048).len()), [1, 4, 20, 100, 256]);
    }

    #[test]
    fn the_window_is_filled_but_not_exceeded_for_any_size_of_partitions() {
        for values in [10, 100, 1_000, 1_000_000] {
            for key_bytes in [2 << 10, 50 << 10, 1 << 20] {
                let bytes: u64 = plan(500, values, key_bytes).iter().map(|it| it.bytes).sum();
                assert!((WINDOW_BYTES / 2..=WINDOW_BYTES).contains(&bytes), "{values} {key_bytes}");
            }
        }
    }
}
