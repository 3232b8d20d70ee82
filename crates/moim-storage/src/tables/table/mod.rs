//! One sorted table: an immutable file that is written once, in key order.
//!
//! The file holds the data blocks, then the index and filter, and then their length and checksum. Data blocks are read
//! on demand. The index and filter are read once and stay in memory, because they tell a lookup which block to read,
//! or, more often, that it need not read any.
//!
//! From disk format 6 on, a table of data also stores its `properties`.

mod writer;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

pub(super) use self::writer::TableWriter;

use super::block::{self, Block, SUMMARY_PLACE, room};
use super::fields::Fields;
use super::filter::{Filter, KeyHash};
use super::index::{BlockIndex, Extent};
use super::properties::Properties;
use crate::StorageError;
use crate::files::{File, Files};
use crate::summary::SummaryRule;

/// The start of a table's footer.
const MAGIC: &[u8] = b"MoimTab1";

/// Replaces [`MAGIC`] in a table that stores its properties.
const MAGIC_WITH_PROPERTIES: &[u8] = b"MoimTab2";

/// The number of entries follows the values, so that a salvage finds their end without an index.
const COUNT_BYTES: usize = size_of::<u64>();

/// The largest read of a check of the summaries.
const CHECK_BYTES: usize = 256 << 10;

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

/// One of a table's two sequences of blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Values,
    Summaries,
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
    pub(super) properties: Properties,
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
        let (Some(magic @ (MAGIC | MAGIC_WITH_PROPERTIES)), Some(about_bytes), Some(sum)) =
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
        let table = Self::read(magic, &about, number, bytes, file);
        table.ok_or_else(|| damaged("its index is malformed"))
    }

    fn read(
        magic: &[u8],
        about: &[u8],
        number: u64,
        bytes: u64,
        file: Arc<F::File>,
    ) -> Option<Self> {
        let mut fields = Fields(about);
        let (entries, deletions) = (fields.u64()?, fields.u64()?);
        let first = Bytes::copy_from_slice(fields.text()?);
        let last = Bytes::copy_from_slice(fields.text()?);
        let (properties, index) = if magic == MAGIC {
            let index = BlockIndex::read_plain(&mut fields)?;
            (Properties::unknown(index.count()), index)
        } else {
            let index = BlockIndex::read_packed(&mut fields)?;
            (Properties::read(&mut fields, index.count())?, index)
        };
        let filter = Filter::read(fields.0)?;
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
            properties,
            was_cached: AtomicBool::new(false),
        })
    }

    /// Drops the stored properties unless they come from this rule.
    pub(super) fn for_rule(mut self, rule: Option<SummaryRule>) -> Self {
        if self.properties.stored_version != rule.map(|rule| rule.version) {
            self.properties = Properties::unknown(self.blocks());
        }
        self
    }

    /// The percentage that the reclaim rule would free at a time.
    pub(super) fn expired(&self, now_ms: u64) -> u8 {
        self.properties.garbage.get().map_or(0, |garbage| garbage.percent_at(now_ms))
    }

    /// The cheapest part that has all keys.
    pub(super) fn listing_part(&self) -> Part {
        if self.properties.summaries.is_some() { Part::Summaries } else { Part::Values }
    }

    /// The index of a part that the table has.
    pub(super) fn index(&self, part: Part) -> &BlockIndex {
        match &self.properties.summaries {
            Some(summaries) if part == Part::Summaries => &summaries.index,
            _ => &self.index,
        }
    }

    /// Verifies the blocks of summaries that end within a range. Returns the bytes read.
    pub(super) fn check_summaries(&self, range: &Range<&[u8]>) -> Result<u64, StorageError> {
        let Some(summaries) = &self.properties.summaries else { return Ok(0) };
        let index = &summaries.index;
        let block_of =
            |key: &[u8]| if key > &self.last[..] { index.count() } else { index.seek(key) };
        let blocks = block_of(range.start)..block_of(range.end);
        let mut ahead = Ahead::default();
        if blocks.contains(&0) {
            let place = summaries.start.saturating_sub(COUNT_BYTES as u64);
            ahead.traffic.read_bytes += COUNT_BYTES as u64;
            if self.file.read(place, COUNT_BYTES)? != self.entries.to_be_bytes() {
                let what = format!("{}: its number of entries is damaged", name(self.number));
                return Err(StorageError::Corruption(what));
            }
        }
        for number in blocks.clone() {
            self.block_ahead(Part::Summaries, number..blocks.end, &mut ahead, CHECK_BYTES)?;
        }
        Ok(ahead.traffic.read_bytes)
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
        (size_of::<Self>()
            + self.index.bytes()
            + self.filter.bytes().len()
            + self.properties.bytes()) as u64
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
        let start =
            |part, key| self.extent(part, self.index(part).seek(key)).map_or(0, |it| it.place);
        let place = |key| match self.listing_part() {
            Part::Values => start(Part::Values, key),
            Part::Summaries => start(Part::Values, key) + start(Part::Summaries, key),
        };
        let end = if to > &self.last[..] { self.bytes } else { place(to) };
        end.saturating_sub(if from <= &self.first[..] { 0 } else { place(from) })
    }

    /// Reads a block.
    pub(super) fn block<'read>(
        &self,
        number: usize,
        buffers: &'read mut Buffers,
    ) -> Result<Block<&'read [u8]>, StorageError> {
        let Extent { place, bytes } = self.extent(Part::Values, number)?;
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
        let Extent { place, bytes } = self.extent(Part::Values, number)?;
        let stored = room(&mut buffers.stored, bytes);
        if !self.file.read_cached(place, stored) {
            return Ok(None);
        }
        Block::unpack_into(&mut buffers.unpacked, stored, (self.number, place)).map(Some)
    }

    /// Reads a block that may be damaged. Returns it unless it is lost, and whether a bit had to be corrected.
    pub(super) fn salvage_block(&self, number: usize) -> Option<(Block, bool)> {
        let Extent { place, bytes } = self.extent(Part::Values, number).ok()?;
        let (stored, origin) =
            (Bytes::from(self.file.read(place, bytes).ok()?), (self.number, place));
        match Block::unpack(&stored, origin) {
            Ok(block) => Some((block, false)),
            Err(_damaged) => Some((block::corrected(stored.to_vec(), origin)?, true)),
        }
    }

    fn extent(&self, part: Part, number: usize) -> Result<Extent, StorageError> {
        self.index(part).extents(number).next().ok_or_else(|| {
            StorageError::Corruption(format!("{}: its index is inconsistent", name(self.number)))
        })
    }

    /// Returns the first of `blocks` from the read-ahead buffer. On a miss, it also reads as many of
    /// the other blocks as fit into `ahead_bytes`.
    pub(super) fn block_ahead(
        &self,
        part: Part,
        blocks: Range<usize>,
        ahead: &mut Ahead,
        ahead_bytes: usize,
    ) -> Result<Block, StorageError> {
        let (start, origin) = match &self.properties.summaries {
            Some(summaries) if part == Part::Summaries => (summaries.start, SUMMARY_PLACE),
            _ => (0, 0),
        };
        let wanted = self.extent(part, blocks.start)?;
        if ahead.get(wanted).is_none() {
            let mut span = wanted;
            for next in self.index(part).extents(blocks.start).take(blocks.len()).skip(1) {
                if next.place != span.end() || span.bytes + next.bytes > ahead_bytes {
                    break;
                }
                span.bytes += next.bytes;
            }
            // A large buffer is freed before the next one is allocated.
            ahead.clear();
            ahead.bytes = self.file.read(start + span.place, span.bytes)?.into();
            ahead.place = span.place;
            ahead.traffic.read_bytes += span.bytes as u64;
        }
        ahead.traffic.used_bytes += wanted.bytes as u64;
        // If the file is truncated, the checksum reports that.
        let stored = ahead.get(wanted).unwrap_or_else(|| ahead.bytes.clone());
        Block::unpack(&stored, (self.number, origin + wanted.place))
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
