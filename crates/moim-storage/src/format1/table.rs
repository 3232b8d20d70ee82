//! Reads one RocksDB table: the footer leads to the index, and the index to the data blocks.
//!
//! Data blocks are contiguous from the start of the file, and the index lists each of them. A gap between blocks, or
//! fewer entries than the table declares, is therefore reported as corruption, which block checksums alone would miss.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::block::{Blocks, Entries, Handle, TRAILER_BYTES, checksum};
use super::manifest::TableFile;
use super::parse::Parser;
use super::place::{DeletedRange, Place};
use super::{damage, table_name};
use crate::StorageError;
use crate::files::{File, Files};

const FOOTER_BYTES: usize = 53;
/// The position of the footer's checksum in the footer.
const FOOTER_CHECKSUM: usize = 5;
/// `checksum kind (1) | this (4) | checksum (4) | seal (4) | bytes of the list of parts (4) | zeros (24) | version (4) |
/// magic (8)`.
const FOOTER_MAGIC: u32 = 0x007a_003e;
const XXH3: u8 = 4;
const VERSION: u32 = 7;
const MAGIC: u64 = 0x88e2_41b7_85f4_cff7;

const INDEX: &[u8] = b"rocksdb.index";
const PROPERTIES: &[u8] = b"rocksdb.properties";
const DELETED_RANGES: &[u8] = b"rocksdb.range_del";
const DICTIONARY: &[u8] = b"rocksdb.compression_dict";

const ENTRIES: &[u8] = b"rocksdb.num.entries";
const RANGES: &[u8] = b"rocksdb.num.range-deletions";
/// The property that marks an ingested external table.
const TAKEN_OVER: &[u8] = b"rocksdb.external_sst_file.version";

const DELETION: u8 = 0;
const VALUE: u8 = 1;
const RANGE_DELETION: u8 = 15;

/// A version of a key; `None` is a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) place: Place,
    pub(super) value: Option<Bytes>,
}

/// An open table, read from its beginning to its end.
pub(super) struct Table<F> {
    blocks: Blocks<F>,
    /// The unread blocks, in reverse order.
    index: Vec<Handle>,
    entries: Entries,
    /// The number of unread entries.
    left: u64,
    /// The global sequence number, which overrides those of the entries.
    sequence: Option<u64>,
    ranges: Vec<DeletedRange>,
}

impl<F: File> Table<F> {
    pub(super) fn open<D: Files<File = F>>(
        files: &D,
        table: &TableFile,
    ) -> Result<Self, StorageError> {
        let name = table_name(table.number);
        let file = files.open(&name)?;
        let bytes = file.bytes()?;
        let Some(end) = bytes.checked_sub(FOOTER_BYTES as u64).filter(|_| bytes == table.bytes)
        else {
            let what = format!("it has {bytes} bytes and not {}", table.bytes);
            return Err(damage(&name, &what));
        };
        let (blocks, parts) = footer(name, file, end)?;
        let parts = pairs(&blocks, parts)?;
        let part = |name: &[u8]| parts.get(name).and_then(|part| Handle::take(&mut Parser(part)));
        let (Some(index), Some(properties)) = (part(INDEX), part(PROPERTIES)) else {
            return Err(damage(&blocks.name, "it has no index or no properties"));
        };
        if parts.contains_key(DICTIONARY) {
            return Err(damage(&blocks.name, "it has a dictionary, which Moim never used"));
        }
        let properties = pairs(&blocks, properties)?;
        let count = |name: &[u8]| properties.get(name).and_then(|count| Parser(count).varint());
        let ranges = count(RANGES).unwrap_or_default();
        let left = count(ENTRIES).and_then(|entries| entries.checked_sub(ranges));
        let left = left.ok_or_else(|| damage(&blocks.name, "it does not say how much it holds"))?;
        let sequence = properties.contains_key(TAKEN_OVER).then_some(table.sequence_max);
        let index = handles(&blocks, index)?;
        let entries = Entries::default();
        let mut opened = Self { blocks, index, entries, left, sequence, ranges: Vec::new() };
        if let Some(handle) = part(DELETED_RANGES) {
            opened.read_ranges(handle, table)?;
        }
        if opened.ranges.len() as u64 != ranges {
            return Err(damage(&opened.blocks.name, "it lacks deleted ranges"));
        }
        Ok(opened)
    }

    /// Takes the table's deleted ranges.
    pub(super) fn take_ranges(&mut self) -> Vec<DeletedRange> {
        std::mem::take(&mut self.ranges)
    }

    pub(super) fn next(&mut self) -> Result<Option<Version>, StorageError> {
        while self.entries.is_empty() {
            let Some(handle) = self.index.pop() else {
                let is_whole = self.left == 0;
                return is_whole.then_some(None).ok_or_else(|| self.damaged("it lacks entries"));
            };
            self.entries = open(&self.blocks, handle)?;
        }
        let (place, value) = self.entry()?;
        let value = match place.kind() {
            VALUE => Some(value),
            DELETION => None,
            _ => return Err(self.damaged("it has an entry of a kind that Moim never wrote")),
        };
        let left = self.left.checked_sub(1);
        self.left = left.ok_or_else(|| self.damaged("it has more entries than it says"))?;
        Ok(Some(Version { place, value }))
    }

    fn entry(&mut self) -> Result<(Place, Bytes), StorageError> {
        let entry = self.entries.take();
        let entry = entry.and_then(|(key, value)| Some((Place::parse(key)?, value)));
        let (mut place, value) = entry.ok_or_else(|| self.damaged("it has a broken entry"))?;
        if let Some(sequence) = self.sequence {
            place.trailer = sequence << 8 | u64::from(place.kind());
        }
        Ok((place, value))
    }

    fn read_ranges(&mut self, handle: Handle, table: &TableFile) -> Result<(), StorageError> {
        self.entries = open(&self.blocks, handle)?;
        while !self.entries.is_empty() {
            let (from, to) = self.entry()?;
            if from.kind() != RANGE_DELETION {
                return Err(self.damaged("it has a deleted range of another kind"));
            }
            let sequence = from.sequence();
            let range = DeletedRange::new(from.key, to, sequence);
            self.ranges.push(range.within(&table.smallest, &table.largest));
        }
        Ok(())
    }

    fn damaged(&self, what: &str) -> StorageError {
        damage(&self.blocks.name, what)
    }
}

/// Returns the table's blocks and the position of its meta index.
fn footer<F: File>(
    name: String,
    file: Arc<F>,
    offset: u64,
) -> Result<(Blocks<F>, Handle), StorageError> {
    let mut footer = file.read(offset, FOOTER_BYTES)?;
    let parsed = (|| {
        let mut fields = Parser(&footer);
        let (kind, magic) = (fields.byte()?, fields.u32()?);
        let (stored, seal, parts) = (fields.u32()?, fields.u32()?, fields.u32()?);
        fields.bytes(24)?;
        let is_known = (kind, magic) == (XXH3, FOOTER_MAGIC)
            && (fields.u32()?, fields.u64()?) == (VERSION, MAGIC);
        is_known.then_some((stored, seal, u64::from(parts)))
    })();
    let Some((stored, seal, parts)) = parsed else {
        return Err(damage(&name, "its end is not that of a table that Moim had written"));
    };
    footer[FOOTER_CHECKSUM..][..4].fill(0);
    let start = offset.checked_sub(parts + TRAILER_BYTES);
    match start.filter(|_| stored == checksum(&footer, seal, offset)) {
        Some(start) => {
            let blocks = Blocks { name, file, bytes: offset, seal };
            Ok((blocks, Handle { offset: start, bytes: parts }))
        }
        None => Err(damage(&name, "its end does not match its checksum")),
    }
}

fn open<F: File>(blocks: &Blocks<F>, handle: Handle) -> Result<Entries, StorageError> {
    let entries = Entries::of(blocks.read(handle)?);
    entries.ok_or_else(|| broken(blocks, handle))
}

/// All entries of a small block.
fn pairs<F: File>(
    blocks: &Blocks<F>,
    handle: Handle,
) -> Result<BTreeMap<Vec<u8>, Bytes>, StorageError> {
    let mut entries = open(blocks, handle)?;
    let mut pairs = BTreeMap::new();
    while !entries.is_empty() {
        let (key, value) = entries.take().ok_or_else(|| broken(blocks, handle))?;
        pairs.insert(key.to_vec(), value);
    }
    Ok(pairs)
}

/// Returns the data blocks, in reverse order.
fn handles<F: File>(blocks: &Blocks<F>, index: Handle) -> Result<Vec<Handle>, StorageError> {
    let handles = open(blocks, index)?.handles();
    let mut handles = handles.ok_or_else(|| broken(blocks, index))?;
    let mut end = 0;
    for handle in &handles {
        if handle.offset != end {
            return Err(damage(&blocks.name, &format!("its index leaves out the block at {end}")));
        }
        end = handle.offset.saturating_add(handle.bytes).saturating_add(TRAILER_BYTES);
    }
    handles.reverse();
    Ok(handles)
}

fn broken<F>(blocks: &Blocks<F>, handle: Handle) -> StorageError {
    damage(&blocks.name, &format!("the block at {} cannot be read", handle.offset))
}
