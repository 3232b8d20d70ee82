//! One sorted table: an immutable file that is written once, in key order.
//!
//! The file holds the data blocks, then the index and filter, and then their length and checksum. Data blocks are read
//! on demand. The index and filter are read once and stay in memory, because they tell a lookup which block to read,
//! or, more often, that it need not read any.

mod writer;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use bytes::Bytes;

pub(super) use self::writer::TableWriter;

use super::block::{self, Block, room};
use super::fields::Fields;
use super::filter::{Filter, KeyHash};
use super::index::{BlockIndex, Extent};
use crate::StorageError;
use crate::files::{File, Files};

/// The start of a table's footer.
const MAGIC: &[u8] = b"MoimTab1";

/// [`MAGIC`], length and checksum of index and filter.
const TAIL_BYTES: usize = 16;

/// The file name of a table.
pub(super) fn name(number: u64) -> String {
    format!("{number:08}.table")
}

/// Parses a table's number from its file name.
pub(super) fn number(name: &str) -> Option<u64> {
    name.strip_suffix(".table")?.parse().ok()
}

/// An immutable sorted table.
pub(super) struct Table<F: Files> {
    /// Numbers are never reused.
    pub(super) number: u64,
    /// Bytes of its file.
    pub(super) bytes: u64,
    pub(super) first: Bytes,
    pub(super) last: Bytes,
    /// The number of entries, including deletions.
    pub(super) entries: u64,
    pub(super) deletions: u64,
    index: BlockIndex,
    filter: Filter,
    file: Arc<F::File>,
    /// The estimated percentage that has expired.
    expired: AtomicU8,
    /// Whether any block was ever cached. If not, reads skip the block cache.
    was_cached: AtomicBool,
}

impl<F: Files> Table<F> {
    /// Opens an existing table.
    pub(super) fn open(files: &F, number: u64, bytes: u64) -> Result<Self, StorageError> {
        let damaged = |what| StorageError::Corruption(format!("{}: {what}", name(number)));
        let file = files.open(&name(number))?;
        let tail_at = bytes.checked_sub(TAIL_BYTES as u64);
        let tail_at = tail_at.ok_or_else(|| damaged("it is too short for a table"))?;
        let tail = file.read(tail_at, TAIL_BYTES)?;
        let mut tail = Fields(&tail);
        let (Some(MAGIC), Some(about_bytes), Some(sum)) =
            (tail.take(MAGIC.len()), tail.u32(), tail.u32())
        else {
            return Err(damaged("its end is cut off or damaged"));
        };
        let about_at = tail_at.checked_sub(about_bytes.into());
        let about_at = about_at.ok_or_else(|| damaged("its end is damaged"))?;
        let about = file.read(about_at, about_bytes as usize)?;
        if checksum(number, &about) != sum {
            return Err(damaged("its index does not match its checksum"));
        }
        let table = Self::read(&about, number, bytes, file);
        table.ok_or_else(|| damaged("its index is malformed"))
    }

    fn read(about: &[u8], number: u64, bytes: u64, file: Arc<F::File>) -> Option<Self> {
        let mut fields = Fields(about);
        let (entries, deletions) = (fields.u64()?, fields.u64()?);
        let first = Bytes::copy_from_slice(fields.text()?);
        let last = Bytes::copy_from_slice(fields.text()?);
        let index = BlockIndex::read_plain(&mut fields)?;
        let filter = Filter::read(fields.0)?;
        let (expired, was_cached) = Default::default();
        Some(Self {
            number,
            bytes,
            first,
            last,
            entries,
            deletions,
            index,
            filter,
            file,
            expired,
            was_cached,
        })
    }

    /// The estimated percentage that has expired.
    pub(super) fn expired(&self) -> u8 {
        self.expired.load(Ordering::Relaxed)
    }

    pub(super) fn note_expired(&self, hundredths: u8) {
        debug_assert!(hundredths <= 100, "more than there is");
        self.expired.store(hundredths, Ordering::Relaxed);
    }

    pub(super) fn was_cached(&self) -> bool {
        self.was_cached.load(Ordering::Relaxed)
    }

    pub(super) fn note_cached(&self) {
        self.was_cached.store(true, Ordering::Relaxed);
    }

    /// Frees the space of a removed table that has no readers.
    pub(super) fn release(&self) {
        self.file.release();
    }

    /// The size in memory, without cached blocks.
    pub(super) fn memory_bytes(&self) -> u64 {
        (size_of::<Self>() + self.index.bytes() + self.filter.bytes().len()) as u64
    }

    /// Whether the table may hold a key. There are no false negatives.
    pub(super) fn may_hold(&self, key: KeyHash) -> bool {
        self.filter.may_hold(key)
    }

    /// Prefetches for [`Self::may_hold`].
    pub(super) fn prefetch_filter(&self, key: KeyHash) {
        self.filter.prefetch(key);
    }

    /// Prefetches for [`Self::seek`].
    pub(super) fn prefetch_index(&self, key: &[u8]) {
        self.index.prefetch(key);
    }

    /// The only block that may hold a key.
    pub(super) fn seek(&self, key: &[u8]) -> usize {
        self.index.seek(key)
    }

    /// How many blocks it has.
    pub(super) fn blocks(&self) -> usize {
        self.index.count()
    }

    /// About how many bytes it has in a range of keys.
    pub(super) fn bytes_within(&self, from: &[u8], to: &[u8]) -> u64 {
        let place = |key| self.extent(self.index.seek(key)).map_or(0, |extent| extent.place);
        let end = if to > &self.last[..] { self.bytes } else { place(to) };
        end.saturating_sub(if from <= &self.first[..] { 0 } else { place(from) })
    }

    /// Reads a block.
    pub(super) fn block<'read>(
        &self,
        number: usize,
        buffers: &'read mut Buffers,
    ) -> Result<Block<&'read [u8]>, StorageError> {
        let Extent { place, bytes } = self.extent(number)?;
        // A large buffer is freed before the next one is allocated.
        drop(std::mem::take(&mut buffers.stored));
        buffers.stored = self.file.read(place, bytes)?;
        Block::unpack_into(&mut buffers.unpacked, &buffers.stored, (self.number, place))
    }

    /// Reads a block only if it is in the page cache.
    pub(super) fn block_at_once<'read>(
        &self,
        number: usize,
        buffers: &'read mut Buffers,
    ) -> Result<Option<Block<&'read [u8]>>, StorageError> {
        let Extent { place, bytes } = self.extent(number)?;
        let stored = room(&mut buffers.stored, bytes);
        if !self.file.read_cached(place, stored) {
            return Ok(None);
        }
        Block::unpack_into(&mut buffers.unpacked, stored, (self.number, place)).map(Some)
    }

    /// Reads a block that may be damaged. Returns it unless it is lost, and whether a bit had to be corrected.
    pub(super) fn salvage_block(&self, number: usize) -> Option<(Block, bool)> {
        let Extent { place, bytes } = self.extent(number).ok()?;
        let (stored, origin) =
            (Bytes::from(self.file.read(place, bytes).ok()?), (self.number, place));
        match Block::unpack(&stored, origin) {
            Ok(block) => Some((block, false)),
            Err(_damaged) => Some((block::corrected(stored.to_vec(), origin)?, true)),
        }
    }

    fn extent(&self, number: usize) -> Result<Extent, StorageError> {
        self.index.extents(number).next().ok_or_else(|| {
            StorageError::Corruption(format!("{}: its index is inconsistent", name(self.number)))
        })
    }

    /// Returns the first of `blocks` from the read-ahead buffer. On a miss, it also reads as many of
    /// the other blocks as fit into `ahead_bytes`.
    pub(super) fn block_ahead(
        &self,
        blocks: Range<usize>,
        ahead: &mut Ahead,
        ahead_bytes: usize,
    ) -> Result<Block, StorageError> {
        let wanted = self.extent(blocks.start)?;
        if ahead.get(wanted).is_none() {
            let mut span = wanted;
            for next in self.index.extents(blocks.start).take(blocks.len()).skip(1) {
                if next.place != span.end() || span.bytes + next.bytes > ahead_bytes {
                    break;
                }
                span.bytes += next.bytes;
            }
            // A large buffer is freed before the next one is allocated.
            ahead.clear();
            ahead.bytes = self.file.read(span.place, span.bytes)?.into();
            ahead.place = span.place;
            ahead.traffic.read_bytes += span.bytes as u64;
        }
        ahead.traffic.used_bytes += wanted.bytes as u64;
        // If the file is truncated, the checksum reports that.
        let stored = ahead.get(wanted).unwrap_or_else(|| ahead.bytes.clone());
        Block::unpack(&stored, (self.number, wanted.place))
    }
}

/// Reusable buffers for reading and decompressing a block.
#[derive(Debug, Default)]
pub(super) struct Buffers {
    stored: Vec<u8>,
    unpacked: Vec<u8>,
}

impl Buffers {
    /// The size in memory.
    pub(super) fn bytes(&self) -> usize {
        self.stored.capacity() + self.unpacked.capacity()
    }
}

/// A read-ahead buffer.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    place: u64,
    bytes: Bytes,
    pub(super) traffic: Traffic,
}

impl Ahead {
    /// Frees the buffer. The next block may then come from another table.
    pub(super) fn clear(&mut self) {
        self.bytes = Bytes::new();
    }

    fn get(&self, block: Extent) -> Option<Bytes> {
        let from = usize::try_from(block.place.checked_sub(self.place)?).ok()?;
        let to = from.checked_add(block.bytes)?;
        (to <= self.bytes.len()).then(|| self.bytes.slice(from..to))
    }
}

/// The bytes that a reader has taken from table files.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub(super) read_bytes: u64,
    /// The part of `read_bytes` in the blocks that the reader has reached.
    pub(super) used_bytes: u64,
}

impl Traffic {
    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            read_bytes: self.read_bytes + other.read_bytes,
            used_bytes: self.used_bytes + other.used_bytes,
        }
    }
}

fn checksum(number: u64, about: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&number.to_be_bytes());
    hasher.update(about);
    hasher.finalize()
}
