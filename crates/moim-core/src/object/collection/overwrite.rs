//! Merges concurrent blocks of a large bitmap, bit by bit.
//!
//! A union keeps the bits that both sides have set, but would bring cleared bits back. So a block lists its recent
//! *overwrites*: the ranges of bits that commands have cleared or assigned. Within such a range, only the blocks that
//! include the latest overwrite count. A later write drops an overwrite from the list once all owners have it.

use std::ops::Range;

use bytes::Bytes;

use super::element::WriteId;
use super::sum::{Moment, Sum, moment};
use super::{Bitmap, union};
use crate::clock::Hlc;

/// The most overwrites that a stored block lists. Beyond this, the write counts as an overwrite of the whole block. There is
/// room for one overwrite of each byte.
const LISTED_MAX: usize = Bitmap::BLOCK_BYTES;

/// The same limit for a write that keeps no history for merges.
const LISTED_WITHOUT_HISTORY_MAX: usize = 32;

/// The bytes that an overwrite counts against limits.
pub(super) const BYTES: u64 = 20;

pub(super) const BLOCK_BITS: usize = 8 * Bitmap::BLOCK_BYTES;

/// The bits of a block from `start` to before `end`, and the write that has given them their values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Overwrite {
    pub(super) write: Moment,
    pub(super) start: usize,
    pub(super) end: usize,
}

impl Overwrite {
    /// Replaces these bits of `block` with the union of the `sources`.
    pub(super) fn apply(self, block: &mut [u8], sources: &[&Bytes]) {
        for (at, byte) in
            block.iter_mut().enumerate().take(self.end.div_ceil(8)).skip(self.start / 8)
        {
            let (skipped_high, skipped_low) =
                (self.start.saturating_sub(8 * at), (8 * at + 8).saturating_sub(self.end));
            let mask = (u8::MAX >> skipped_high) & (u8::MAX << skipped_low);
            let new = sources.iter().filter_map(|it| it.get(at)).fold(0, |all, it| all | it);
            *byte = (*byte & !mask) | (new & mask);
        }
    }
}

impl Sum {
    /// Records that the pending write has assigned these bits.
    pub(super) fn add_overwrite(&mut self, mut bits: Range<usize>) {
        let write = moment(WriteId::pending());
        if let Some(last) = self
            .overwrites
            .last()
            .filter(|it| it.write == write && it.start <= bits.end && bits.start <= it.end)
        {
            bits = last.start.min(bits.start)..last.end.max(bits.end);
        }
        if self.overwrites.iter().filter(|it| it.write == write).count() > LISTED_MAX {
            bits = 0..BLOCK_BITS;
        }
        self.overwrites.retain(|it| it.start < bits.start || bits.end < it.end);
        self.overwrites.push(Overwrite { write, start: bits.start, end: bits.end });
    }

    /// Gives the pending overwrites to this write.
    pub(super) fn date_overwrites(&mut self, write: Moment) {
        for overwrite in self.overwrites.iter_mut().filter(|it| it.write.0 > write.0) {
            overwrite.write = write;
        }
    }

    /// Prepares the overwrites for storage with the write `id`. All owners have the writes up to `stable`.
    pub(super) fn settle_overwrites(&mut self, id: WriteId, stable: Hlc, has_history: bool) {
        self.date_overwrites(moment(id));
        for dropped in self.overwrites.extract_if(.., |it| it.write.0 <= stable) {
            self.folded = self.folded.max(dropped.write.0);
        }
        let listed_max = if has_history { LISTED_MAX } else { LISTED_WITHOUT_HISTORY_MAX };
        if self.overwrites.len() > listed_max {
            self.overwrites = vec![Overwrite { write: moment(id), start: 0, end: BLOCK_BITS }];
        }
    }

    fn includes(&self, overwrite: &Overwrite) -> bool {
        overwrite.write.0 <= self.folded || self.overwrites.contains(overwrite)
    }
}

/// Merges concurrent blocks that have the same origin. Returns the bytes and the overwrites of the result.
pub(super) fn merge(blocks: &[(&Bytes, Option<&Sum>)]) -> (Bytes, Vec<Overwrite>) {
    let mut overwrites: Vec<_> =
        blocks.iter().filter_map(|&(_, sum)| sum).flat_map(|it| it.overwrites.clone()).collect();
    overwrites.sort_unstable();
    overwrites.dedup();
    let mut merged = Vec::from(union::of_bitmaps(blocks.iter().map(|&(bytes, _)| bytes)));
    for overwrite in &overwrites {
        let sources = blocks.iter().filter(|(_, sum)| sum.is_some_and(|it| it.includes(overwrite)));
        overwrite.apply(&mut merged, &sources.map(|&(bytes, _)| bytes).collect::<Vec<_>>());
    }
    (merged.into(), overwrites)
}
