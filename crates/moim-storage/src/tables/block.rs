//! The format of a block, the unit in which a table is read.
//!
//! A block holds its entries in key order, then the offset of each entry (u32), then the number of entries (u32). An
//! entry consists of the key length, the value length plus one (0 for a deletion), the key and the value. Both lengths
//! are LEB128.
//!
//! On disk, a block is preceded by a CRC-32 and its uncompressed size (0 if it is not compressed). The checksum also
//! covers the table's number and the block's position, so a misplaced block is detected as corruption.

use std::borrow::Cow;

use bytes::Bytes;
use lz4_flex::block::{CompressTable, compress_into_with_table, get_maximum_output_size};
use lz4rip_decode::decompress_into;

use super::chunked;
use super::fields::{Fields, length, put_varint};
use super::index::compare;
use super::mutation::Mutation;
use crate::files::File;
use crate::{StorageError, crc};

/// Checksum and unpacked length.
const HEAD_BYTES: usize = 8;

/// A block is compressed only if that saves at least this fraction.
const SAVED_PART: usize = 8;

/// The most bytes that [`find`] reads at once.
const SEARCH_BYTES: usize = 8 << 10;

/// Writers do not copy a value of this size, and readers keep its block only while they use it.
pub(super) const HUGE_BYTES: usize = 2 << 20;

/// A table's number and an offset in it.
pub(super) type Origin = (u64, u64);

/// The origin of a block of summaries has this offset, plus the block's offset among the summaries.
pub(super) const SUMMARY_PLACE: u64 = 1 << 63;

/// After this many incompressible blocks in a row, a writer tries only one in this many.
const FAILURES_MAX: usize = 16;

/// A writer always tries to compress a block of this size, because a wrong guess wastes much space.
const ALWAYS_TRIED_BYTES: usize = 64 << 10;

/// An uncompressed block. With `Bytes`, clones share the content.
#[derive(Clone, Debug)]
pub(super) struct Block<C = Bytes> {
    content: C,
    /// The start of the list of entry offsets.
    places: usize,
    count: usize,
}

/// The positions of a key and its value in a block. A deletion has no value.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlockEntry {
    key: (usize, usize),
    value: Option<(usize, usize)>,
}

impl Block {
    /// Verifies and decompresses a stored block.
    pub(super) fn unpack(stored: &Bytes, origin: Origin) -> Result<Self, StorageError> {
        let (packed, bytes) = checked(stored, origin)?;
        let content = if bytes == 0 {
            stored.slice(HEAD_BYTES..)
        } else {
            let mut content = vec![0; bytes];
            unpack_exactly(packed, &mut content, origin)?;
            content.into()
        };
        Self::of(content).ok_or_else(|| damaged(origin, "a block is malformed"))
    }
}

/// Unpacks a block that has one flipped bit.
pub(super) fn corrected(mut stored: Vec<u8>, origin: Origin) -> Option<Block> {
    let (sum, covered) = stored.split_first_chunk_mut()?;
    let syndrome = u32::from_be_bytes(*sum) ^ checksum(origin, covered);
    crc::correct(covered, syndrome).then_some(())?;
    *sum = checksum(origin, covered).to_be_bytes();
    Block::unpack(&stored.into(), origin).ok()
}

/// Reads the block at a place without an index. It ends where its checksum matches. Returns it with its stored size.
pub(super) fn find(file: &impl File, origin: Origin) -> Option<(Block, u64)> {
    let (table, place) = origin;
    let sum = Fields(&file.read(place, 4).ok()?).u32()?;
    let mut hasher = crc32fast::Hasher::new();
    hasher.update([table, place].map(u64::to_be_bytes).as_flattened());
    let mut bytes = 4;
    loop {
        let more =
            file.read(place + bytes as u64, SEARCH_BYTES).ok().filter(|it| !it.is_empty())?;
        for byte in more {
            hasher.update(&[byte]);
            bytes += 1;
            if hasher.clone().finalize() == sum
                && let Ok(block) = Block::unpack(&file.read(place, bytes).ok()?.into(), origin)
            {
                return Some((block, bytes as u64));
            }
        }
    }
}

impl<'content> Block<&'content [u8]> {
    /// Verifies a block and decompresses it into a reusable buffer. An uncompressed block is not copied.
    pub(super) fn unpack_into(
        buffer: &'content mut Vec<u8>,
        stored: &'content [u8],
        origin: Origin,
    ) -> Result<Self, StorageError> {
        let (packed, bytes) = checked(stored, origin)?;
        let content = if bytes == 0 {
            packed
        } else {
            let content = room(buffer, bytes);
            unpack_exactly(packed, content, origin)?;
            content
        };
        Self::of(content).ok_or_else(|| damaged(origin, "a block is malformed"))
    }
}

/// Returns `bytes` of scratch space from a buffer that only grows.
pub(super) fn room(buffer: &mut Vec<u8>, bytes: usize) -> &mut [u8] {
    if buffer.len() < bytes {
        buffer.resize(bytes, 0);
    }
    &mut buffer[..bytes]
}

/// Overwrites all of `content`, so that no earlier data remains.
fn unpack_exactly(packed: &[u8], content: &mut [u8], origin: Origin) -> Result<(), StorageError> {
    let is_whole = decompress_into(packed, content).is_ok_and(|bytes| bytes == content.len());
    if is_whole { Ok(()) } else { Err(damaged(origin, "a block cannot be unpacked")) }
}

fn damaged(origin: Origin, what: &str) -> StorageError {
    let (table, place) = origin;
    StorageError::Corruption(match place.checked_sub(SUMMARY_PLACE) {
        Some(place) => format!("table {table}, at {place} of its summaries: {what}"),
        None => format!("table {table}, at {place}: {what}"),
    })
}

/// Verifies a block's checksum. Returns its body and its uncompressed size.
fn checked(stored: &[u8], origin: Origin) -> Result<(&[u8], usize), StorageError> {
    let mut fields = Fields(stored);
    let (Some(sum), Some(bytes)) = (fields.u32(), fields.u32()) else {
        return Err(damaged(origin, "a block is cut off"));
    };
    if checksum(origin, &stored[4..]) != sum && !Mutation::BlockUnchecked.is_on() {
        return Err(damaged(origin, "a block does not match its checksum"));
    }
    Ok((fields.0, bytes as usize))
}

impl<C: AsRef<[u8]>> Block<C> {
    fn of(content: C) -> Option<Self> {
        let bytes = content.as_ref();
        let end = bytes.len().checked_sub(4)?;
        let count = Fields(&bytes[end..]).u32()? as usize;
        let places = end.checked_sub(count.checked_mul(4)?)?;
        (count > 0).then_some(Self { content, places, count })
    }

    /// Returns an owned copy.
    pub(super) fn to_shared(&self) -> Block {
        let Self { places, count, .. } = *self;
        Block { content: Bytes::copy_from_slice(self.content.as_ref()), places, count }
    }

    /// The number of entries, which is at least one.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// The size in memory.
    pub(super) fn bytes(&self) -> usize {
        self.content.as_ref().len()
    }

    /// Returns an entry by its number, or `None` if the block is malformed. After a valid checksum, only faulty memory
    /// can cause that.
    pub(super) fn entry(&self, number: usize) -> Option<BlockEntry> {
        let place = self.places + 4 * number;
        let start = Fields(self.content.as_ref().get(place..place + 4)?).u32()? as usize;
        let (key_bytes, start) = self.varint(start)?;
        let (value_bytes, key) = self.varint(start)?;
        let value = key.checked_add(key_bytes)?;
        let end = value.checked_add(value_bytes.saturating_sub(1))?;
        let is_whole = end <= self.places;
        is_whole.then_some(BlockEntry {
            key: (key, value),
            value: (value_bytes > 0).then_some((value, end)),
        })
    }

    fn varint(&self, mut at: usize) -> Option<(usize, usize)> {
        let (mut number, mut shift) = (0, 0);
        loop {
            let byte = *self.content.as_ref().get(at)?;
            at += 1;
            number |= usize::from(byte & 0x7f).checked_shl(shift)?;
            if byte < 0x80 {
                return Some((number, at));
            }
            shift += 7;
        }
    }

    pub(super) fn key(&self, entry: BlockEntry) -> &[u8] {
        &self.content.as_ref()[entry.key.0..entry.key.1]
    }

    pub(super) fn value(&self, entry: BlockEntry) -> Option<&[u8]> {
        entry.value.map(|(from, to)| &self.content.as_ref()[from..to])
    }

    /// The number of the first entry whose key is not below this one.
    pub(super) fn seek(&self, key: &[u8]) -> Option<usize> {
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = usize::midpoint(low, high);
            if compare(self.key(self.entry(middle)?), key).is_lt() {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Some(low)
    }
}

fn checksum((table, place): Origin, stored: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update([table, place].map(u64::to_be_bytes).as_flattened());
    hasher.update(stored);
    hasher.finalize()
}

/// A block that is being filled.
#[derive(Default)]
pub(super) struct BlockBuilder {
    content: Vec<u8>,
    places: Vec<u32>,
    packer: Packer,
}

impl BlockBuilder {
    /// Adds an entry whose key is above all others.
    pub(super) fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.places.push(length(self.content.len()));
        put_varint(&mut self.content, key.len() as u64);
        put_varint(&mut self.content, value.map_or(0, |value| value.len() as u64 + 1));
        let value = value.unwrap_or_default();
        // The block's last bytes must not double the buffer of a large value.
        self.content.reserve(key.len() + value.len() + 4 * (self.places.len() + 1));
        self.content.extend_from_slice(key);
        self.content.extend_from_slice(value);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Bytes so far.
    pub(super) fn bytes(&self) -> usize {
        self.content.len() + 4 * self.places.len()
    }

    /// Appends the block in its stored form, compressed if that saves enough, and starts the next block.
    pub(super) fn finish(&mut self, origin: Origin, out: &mut Vec<u8>) {
        let count = length(self.places.len());
        self.content.extend(self.places.drain(..).flat_map(u32::to_be_bytes));
        self.content.extend(count.to_be_bytes());
        let start = out.len();
        out.extend([0; HEAD_BYTES]);
        if self.packer.pack(&self.content, out) {
            let bytes = length(self.content.len());
            out[start + 4..start + HEAD_BYTES].copy_from_slice(&bytes.to_be_bytes());
        } else {
            out.extend_from_slice(&self.content);
        }
        let sum = checksum(origin, &out[start + 4..]);
        out[start..start + 4].copy_from_slice(&sum.to_be_bytes());
        self.content.clear();
    }
}

/// Returns a stored block with one entry, in three parts. Only a compressed copy of the value is made.
pub(super) fn with_huge_value<'value>(
    key: &[u8],
    value: &'value [u8],
    origin: Origin,
) -> [Cow<'value, [u8]>; 3] {
    let mut start = Vec::new();
    put_varint(&mut start, key.len() as u64);
    put_varint(&mut start, value.len() as u64 + 1);
    start.extend_from_slice(key);
    let mut back = [0, 1].map(u32::to_be_bytes).concat();
    let bytes = start.len() + value.len() + back.len();
    let mut front = vec![0; HEAD_BYTES];
    let packed = chunked::compress(&[&start[..], value, &back[..]], bytes - bytes / SAVED_PART);
    let middle: Cow<'value, [u8]> = if let Some(packed) = packed {
        front[4..].copy_from_slice(&length(bytes).to_be_bytes());
        back.clear();
        Cow::Owned(packed)
    } else {
        front.extend(start);
        Cow::Borrowed(value)
    };
    let mut hasher = crc32fast::Hasher::new_with_initial(checksum(origin, &front[4..]));
    hasher.update(&middle);
    hasher.update(&back);
    front[..4].copy_from_slice(&hasher.finalize().to_be_bytes());
    [Cow::Owned(front), middle, Cow::Owned(back)]
}

/// Compresses one block after the other, with one allocation for all.
struct Packer {
    table: CompressTable,
    /// The number of blocks since the last compressed one.
    failures: usize,
}

impl Default for Packer {
    fn default() -> Self {
        Self { table: CompressTable::small(), failures: 0 }
    }
}

impl Packer {
    /// Appends the compressed `content` if that saves enough. Returns whether it did.
    fn pack(&mut self, content: &[u8], out: &mut Vec<u8>) -> bool {
        let is_tried = self.failures < FAILURES_MAX
            || self.failures.is_multiple_of(FAILURES_MAX)
            || content.len() >= ALWAYS_TRIED_BYTES;
        self.failures += 1;
        if !is_tried {
            return false;
        }
        let start = out.len();
        out.resize(start + get_maximum_output_size(content.len()), 0);
        let packed = compress_into_with_table(content, &mut out[start..], &mut self.table);
        let worth = content.len() - content.len() / SAVED_PART;
        match packed {
            Ok(bytes) if bytes < worth => {
                out.truncate(start + bytes);
                self.failures = 0;
                true
            }
            _ => {
                out.truncate(start);
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const ORIGIN: Origin = (7, 4_096);

    /// Prefers short lengths, because the decompressor has a special path for each.
    fn span() -> impl Strategy<Value = usize> {
        prop_oneof![4 => 0..40_usize, 2 => 40..300_usize, 1 => 300..3_000_usize]
    }

    /// Generates LZ4 sequences: literals followed by a match, which may overlap itself.
    fn value() -> impl Strategy<Value = Vec<u8>> {
        let new = span().prop_flat_map(|bytes| vec(any::<u8>(), bytes / 4));
        vec((new, span(), span()), 0..24).prop_map(|sequences| {
            let mut value = vec![0];
            for (new, back, repeated) in sequences {
                value.extend(new);
                let from = value.len() - 1 - back % value.len();
                for at in from..from + repeated {
                    value.push(value[at]);
                }
            }
            value
        })
    }

    fn stored(values: &[Vec<u8>]) -> Vec<u8> {
        let (mut builder, mut stored) = (BlockBuilder::default(), Vec::new());
        for (key, value) in (0_u8..).zip(values) {
            builder.add(&[key], Some(value));
        }
        builder.finish(ORIGIN, &mut stored);
        stored
    }

    fn values_of<C: AsRef<[u8]>>(block: &Block<C>) -> Vec<Vec<u8>> {
        let value = |number| block.value(block.entry(number).unwrap()).unwrap().to_vec();
        (0..block.count()).map(value).collect()
    }

    proptest! {
        #[test]
        fn a_block_that_is_packed_in_chunks_round_trips(parts in vec(value(), 1..4)) {
            let whole = parts.concat();
            let stored = with_huge_value(b"key", &whole, ORIGIN).concat();
            prop_assert_eq!(values_of(&Block::unpack(&stored.into(), ORIGIN).unwrap()), vec![whole]);
        }

        /// Different libraries compress and decompress, and the checksum covers only the compressed bytes.
        #[test]
        fn a_packed_block_round_trips(values in vec(value(), 1..4)) {
            let (stored, mut used) = (stored(&values), vec![0xaa; 8 << 10]);
            let in_buffer = Block::unpack_into(&mut used, &stored, ORIGIN).unwrap();
            prop_assert_eq!(&values_of(&in_buffer), &values);
            prop_assert_eq!(values_of(&Block::unpack(&stored.into(), ORIGIN).unwrap()), values);
        }
    }

    #[test]
    fn compression_pauses_after_incompressible_blocks_and_resumes() {
        let mut packer = Packer::default();
        let mut pack = |content: &[u8]| packer.pack(content, &mut Vec::new());
        assert!((0..=FAILURES_MAX).all(|_| !pack(b"no match")));
        assert_eq!((0..100).position(|_| pack(&[0; 500])), Some(FAILURES_MAX - 1));
        assert!(!pack(b"no match") && pack(&[0; 500]));
    }

    #[test]
    fn a_block_of_another_length_than_it_says_is_damaged() {
        let right = stored(&[vec![7; 500]]);
        let (_, bytes) = checked(&right, ORIGIN).unwrap();
        for said in [bytes - 1, bytes + 1] {
            let mut stored = right.clone();
            stored[4..HEAD_BYTES].copy_from_slice(&length(said).to_be_bytes());
            let sum = checksum(ORIGIN, &stored[4..]);
            stored[..4].copy_from_slice(&sum.to_be_bytes());
            let in_buffer = Block::unpack_into(&mut Vec::new(), &stored, ORIGIN).unwrap_err();
            let shared = Block::unpack(&stored.into(), ORIGIN).unwrap_err();
            for error in [in_buffer, shared] {
                assert!(error.to_string().contains("cannot be unpacked"), "{said}: {error}");
            }
        }
    }
}
