//! Reads, verifies, decompresses and parses the blocks of a RocksDB table.
//!
//! Each block is followed by its compression type (1 byte) and a checksum of both (4 bytes). The checksum also mixes in
//! a number specific to the table and the block's offset, so a block from another table or another position fails the
//! check.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::damage;
use super::parse::Parser;
use crate::StorageError;
use crate::files::File;

/// The size of the trailer after each block.
pub(super) const TRAILER_BYTES: u64 = 5;

const PLAIN: u8 = 0;
const LZ4: u8 = 4;
/// An upper bound on LZ4's compression ratio.
const LZ4_RATIO_MAX: usize = 255;

/// The factor that mixes the last byte into the checksum of the other bytes.
const LAST_BYTE_FACTOR: u32 = 0x6b90_83d9;

/// The position and size of a block, without its trailer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Handle {
    pub(super) offset: u64,
    pub(super) bytes: u64,
}

impl Handle {
    pub(super) fn take(fields: &mut Parser<'_>) -> Option<Self> {
        Some(Self { offset: fields.varint()?, bytes: fields.varint()? })
    }
}

/// The blocks of a table.
pub(super) struct Blocks<F> {
    pub(super) name: String,
    pub(super) file: Arc<F>,
    /// Bytes of the file before its footer.
    pub(super) bytes: u64,
    /// The table's salt for checksums.
    pub(super) seal: u32,
}

impl<F: File> Blocks<F> {
    pub(super) fn read(&self, handle: Handle) -> Result<Bytes, StorageError> {
        let Handle { offset, bytes } = handle;
        let broken = |what| damage(&self.name, &format!("the block at {offset} {what}"));
        let whole = bytes
            .checked_add(TRAILER_BYTES)
            .filter(|bytes| offset.checked_add(*bytes).is_some_and(|end| end <= self.bytes));
        let whole = whole.and_then(|whole| usize::try_from(whole).ok());
        let whole = whole.ok_or_else(|| broken("does not lie within the file"))?;
        let mut block = self.file.read(offset, whole)?;
        let split = whole - 4;
        if block.len() < whole {
            return Err(broken("is cut off"));
        }
        let stored = Parser(&block[split..]).u32();
        if stored != Some(checksum(&block[..split], self.seal, offset)) {
            return Err(broken("does not match its checksum"));
        }
        block.truncate(split);
        match block.pop() {
            Some(PLAIN) => Ok(block.into()),
            Some(LZ4) => unpack(&block).ok_or_else(|| broken("cannot be unpacked")),
            _ => Err(broken("is compressed in a way that Moim never used")),
        }
    }
}

/// The checksum of bytes that lie at `offset` of a table.
pub(super) fn checksum(bytes: &[u8], seal: u32, offset: u64) -> u32 {
    let Some((last, rest)) = bytes.split_last() else { return 0 };
    let sum = low(xxh3_64(rest)) ^ u32::from(*last).wrapping_mul(LAST_BYTE_FACTOR);
    sum.wrapping_add(seal ^ low(offset).wrapping_add(low(offset >> 32)))
}

#[expect(clippy::cast_possible_truncation, reason = "the lower half is what is wanted")]
const fn low(number: u64) -> u32 {
    number as u32
}

fn unpack(block: &[u8]) -> Option<Bytes> {
    let mut packed = Parser(block);
    let bytes = usize::try_from(packed.varint()?).ok()?;
    if bytes / LZ4_RATIO_MAX > packed.0.len() {
        return None;
    }
    let block = lz4_flex::block::decompress(packed.0, bytes).ok()?;
    (block.len() == bytes).then(|| block.into())
}

/// The entries of a block. Each key omits the prefix that it shares with the previous key.
#[derive(Debug, Default)]
pub(super) struct Entries {
    block: Bytes,
    at: usize,
    /// Where the entries end.
    end: usize,
    key: Vec<u8>,
}

impl Entries {
    /// The entries are followed by the restart points, of four bytes each, and by their count.
    pub(super) fn of(block: Bytes) -> Option<Self> {
        let split = block.len().checked_sub(4)?;
        let places = usize::try_from(Parser(&block[split..]).u32()?).ok()?;
        let end = split.checked_sub(places.checked_mul(4)?)?;
        Some(Self { block, at: 0, end, key: Vec::new() })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.at == self.end
    }

    /// Returns the next key and value, or `None` if they cannot be parsed.
    pub(super) fn take(&mut self) -> Option<(&[u8], Bytes)> {
        let mut entry = Parser(&self.block[self.at..self.end]);
        let (shared, own, value) = (entry.varint()?, entry.varint()?, entry.varint()?);
        let shared = usize::try_from(shared).ok().filter(|shared| *shared <= self.key.len())?;
        let (own, value) = (entry.bytes(own)?, entry.bytes(value)?);
        self.key.truncate(shared);
        self.key.extend_from_slice(own);
        let value = self.block.slice_ref(value);
        self.at = self.end - entry.0.len();
        Some((&self.key, value))
    }

    /// Returns the blocks that an index lists. An index stores whole keys, and values without a length.
    pub(super) fn handles(self) -> Option<Vec<Handle>> {
        let mut entries = Parser(&self.block[..self.end]);
        let mut handles = Vec::new();
        while !entries.is_empty() {
            let (shared, own) = (entries.varint()?, entries.varint()?);
            entries.bytes(own).filter(|_| shared == 0)?;
            handles.push(Handle::take(&mut entries)?);
        }
        Some(handles)
    }
}
