//! Cursors that iterate over tables in key order.
//!
//! A cursor reads ahead and bypasses the block cache, so that blocks that a scan or compaction reads once do not evict
//! the blocks that clients' reads need.
//!
//! A scan does not know how much each run will add to its page. So its cursors start with one block,
//! and read ahead in proportion to the bytes that they have used. They skip deleted ranges, and stop
//! at the end of the scan's range.
//!
//! A merge has a cursor for each run. A cursor that waits at a huge value therefore keeps only the key, and reads the block
//! again when the merge reaches it.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::block::{Block, BlockEntry, HUGE_BYTES};
use super::table::{Ahead, Part, Traffic};
use super::version::{Level, TableRef};
use super::zones::{ZoneWalk, zone_blocks};
use crate::StorageError;
use crate::files::Files;

/// A key and its value, or `None` for a deletion.
pub(super) type Item<'a> = (&'a [u8], Option<&'a [u8]>);

/// The largest read-ahead of a cursor.
const AHEAD_BYTES_MAX: usize = 256 << 10;

/// A scan reads ahead by this fraction of the bytes that it has used. It wastes half of that on average.
const AHEAD_PART: u64 = 4;

/// The purpose of a cursor.
#[derive(Clone, Debug)]
pub(super) enum Reader {
    /// It reads its tables to their end.
    Compaction,
    /// It may stop at any entry, and needs no key from `until` on.
    Scan { until: Bytes },
    /// Like a scan, but it reads the summaries of the tables that have them.
    Listing { until: Bytes },
    /// Like a listing, but it reads only the zones that are due. It finishes its last zone.
    Due { until: Bytes, now_ms: u64 },
}

/// Iterates over consecutive tables.
pub(super) struct Cursor<F: Files> {
    level: Level<F>,
    /// The unread tables of the level, starting with the current one.
    tables: Range<usize>,
    /// The current block and entry, each with its number.
    block: Option<(Block, usize)>,
    entry: Option<(BlockEntry, usize)>,
    /// Replaces an unloaded block. It has the current key, which is the block's last, and the block's number.
    unloaded: Option<(Vec<u8>, usize)>,
    ahead: Ahead,
    reader: Reader,
    /// The reader needs only this many blocks of the current table.
    blocks_end: usize,
    /// The part of the current table that it reads.
    part: Part,
    walk: Option<ZoneWalk>,
}

impl<F: Files> Cursor<F> {
    /// Creates a cursor at the first entry at or after `from`.
    pub(super) fn new(
        level: Level<F>,
        tables: Range<usize>,
        from: &[u8],
        reader: Reader,
    ) -> Result<Self, StorageError> {
        let walk = match reader {
            Reader::Due { now_ms, .. } => Some(ZoneWalk::new(now_ms)),
            _ => None,
        };
        let mut cursor = Self {
            level,
            tables,
            block: None,
            entry: None,
            unloaded: None,
            ahead: Ahead::default(),
            reader,
            blocks_end: 0,
            part: Part::Values,
            walk,
        };
        let number = cursor.enter(from);
        cursor.load(number)?;
        if let Some((block, at)) = &cursor.block {
            let number = block.seek(from).ok_or_else(contradicts)?;
            let is_inside_zone = (number > 0 || !at.is_multiple_of(zone_blocks(cursor.part)))
                && cursor.table().is_some_and(|table| from > &table.first[..]);
            if is_inside_zone && let Some(walk) = &mut cursor.walk {
                walk.note_partial();
            }
            cursor.settle(number)?;
        }
        cursor.unload_if_huge();
        Ok(cursor)
    }

    fn table(&self) -> Option<&TableRef<F>> {
        self.level[self.tables.clone()].first()
    }

    /// Begins to read the current table. Returns its first block that may hold a key from `from` on.
    fn enter(&mut self, from: &[u8]) -> usize {
        self.ahead.clear();
        let Some(table) = self.level[self.tables.clone()].first() else { return 0 };
        self.part = match self.reader {
            Reader::Compaction | Reader::Scan { .. } => Part::Values,
            Reader::Listing { .. } | Reader::Due { .. } => table.table.listing_part(),
        };
        let index = table.table.index(self.part);
        self.blocks_end = match &self.reader {
            Reader::Scan { until } | Reader::Listing { until } if until <= table.last() => {
                index.seek(until) + 1
            }
            Reader::Due { until, .. } if until <= table.last() => {
                (index.seek(until) + 1).next_multiple_of(zone_blocks(self.part)).min(index.count())
            }
            _ => index.count(),
        };
        let from = from.max(&table.first);
        self.block_of(table, table.erased.end_of(from).map_or(from, |end| &end[..]))
    }

    /// Returns the block of the current table at which the keys from `key` on begin.
    fn block_of(&self, table: &TableRef<F>, key: &[u8]) -> usize {
        if key > &table.last()[..] {
            self.blocks_end
        } else {
            table.table.index(self.part).seek(key)
        }
    }

    fn ahead_bytes(&self) -> usize {
        let share = usize::try_from(self.ahead.traffic.used_bytes / AHEAD_PART);
        match (&self.reader, share) {
            (Reader::Compaction, _) | (_, Err(_)) => AHEAD_BYTES_MAX,
            (_, Ok(share)) => share.min(AHEAD_BYTES_MAX),
        }
    }

    fn key(&self) -> Option<&[u8]> {
        match &self.unloaded {
            Some((key, _)) => Some(key),
            None => self.item().map(|(key, _)| key),
        }
    }

    fn unload_if_huge(&mut self) {
        if let (Some((block, at)), Some((entry, number))) = (&self.block, self.entry)
            && block.bytes() >= HUGE_BYTES
            && number + 1 == block.count()
        {
            self.unloaded = Some((block.key(entry).to_vec(), *at));
            self.block = None;
            self.ahead.clear();
        }
    }

    fn reload(&mut self) -> Result<(), StorageError> {
        self.unloaded.take().map_or(Ok(()), |(_, at)| self.load(at))
    }

    /// The current entry; none at the end or while its block is unloaded.
    fn item(&self) -> Option<Item<'_>> {
        let ((block, _), (entry, _)) = (self.block.as_ref()?, self.entry?);
        Some((block.key(entry), block.value(entry)))
    }

    fn advance(&mut self) -> Result<(), StorageError> {
        if let Some((_, at)) = self.unloaded.take() {
            self.load(at + 1)?;
            return self.settle(0);
        }
        match self.entry {
            None => Ok(()),
            Some((_, number)) => self.settle(number + 1),
        }
    }

    /// Moves to this entry of the current block, or to the next entry outside the deleted ranges.
    fn settle(&mut self, mut number: usize) -> Result<(), StorageError> {
        loop {
            let (Some(table), Some((block, at))) = (self.table(), &self.block) else {
                self.entry = None;
                return Ok(());
            };
            if number == block.count() {
                let next = at + 1;
                self.load(next)?;
                number = 0;
                continue;
            }
            let entry = block.entry(number).ok_or_else(contradicts)?;
            let Some(end) = table.erased.end_of(block.key(entry)) else {
                self.entry = Some((entry, number));
                return Ok(());
            };
            let later = self.block_of(table, end);
            if later > *at {
                self.load(later)?;
                number = 0;
            } else {
                number = block.seek(end).ok_or_else(contradicts)?.max(number + 1);
            }
        }
    }

    /// Loads a block of the current table. At the table's end, it continues with the next table.
    fn load(&mut self, mut number: usize) -> Result<(), StorageError> {
        self.block = None;
        while let Some(table) = self.level[self.tables.clone()].first() {
            let mut blocks = number..self.blocks_end;
            if let Some(walk) = &mut self.walk {
                blocks = walk.next(&table.table.properties.zones, blocks);
            }
            if !blocks.is_empty() {
                let ahead_bytes = self.ahead_bytes();
                let first = blocks.start;
                let read =
                    || table.table.block_ahead(self.part, blocks, &mut self.ahead, ahead_bytes);
                let block = match (&self.reader, &table.table.properties.summaries) {
                    (Reader::Listing { .. }, Some(summaries)) => {
                        summaries.cached_or(first, read)?
                    }
                    _ => read()?,
                };
                self.block = Some((block, first));
                break;
            }
            self.tables.start += 1;
            // If only this cursor holds the list, free each table once it has been read.
            if let Some(level) = Arc::get_mut(&mut self.level) {
                drop(level.drain(..self.tables.start));
                self.tables = 0..self.tables.len();
            }
            number = self.enter(b"");
        }
        Ok(())
    }
}

pub(super) fn contradicts() -> StorageError {
    StorageError::Corruption("a block of a table is inconsistent".to_owned())
}

/// Merges several cursors, and returns only the newest entry of each key.
pub(super) struct Merge<F: Files> {
    /// Newest first; none is at its end.
    cursors: Vec<Cursor<F>>,
    /// The cursors that are at the smallest key.
    least: Vec<usize>,
    /// The traffic of the cursors that have ended.
    ended: Traffic,
}

impl<F: Files> Merge<F> {
    pub(super) fn new(cursors: Vec<Cursor<F>>) -> Result<Self, StorageError> {
        let mut merge = Self { cursors, least: Vec::new(), ended: Traffic::default() };
        merge.settle()?;
        Ok(merge)
    }

    pub(super) fn item(&self) -> Option<Item<'_>> {
        self.cursors[*self.least.first()?].item()
    }

    /// The number of the table that has the current item, and the part that the item comes from.
    pub(super) fn source(&self) -> Option<(u64, Part)> {
        let cursor = &self.cursors[*self.least.first()?];
        Some((cursor.table()?.table.number, cursor.part))
    }

    /// Keeps the zone of the current item due from `sweep_ms` on.
    pub(super) fn keep_due(&mut self, sweep_ms: u64) {
        if let Some(&first) = self.least.first()
            && let Some(walk) = &mut self.cursors[first].walk
        {
            walk.note_entry(sweep_ms);
        }
    }

    /// Whether any of the remaining cursors has seen a whole zone.
    pub(super) fn has_finished_zone(&self) -> bool {
        self.cursors.iter().flat_map(|cursor| &cursor.walk).any(|walk| walk.has_finished_zone)
    }

    /// The traffic of all cursors so far.
    pub(super) fn traffic(&self) -> Traffic {
        self.cursors.iter().map(|cursor| cursor.ahead.traffic).fold(self.ended, Traffic::plus)
    }

    pub(super) fn advance(&mut self) -> Result<(), StorageError> {
        for at in &self.least {
            self.cursors[*at].advance()?;
            if self.least.len() > 1 {
                self.cursors[*at].unload_if_huge();
            }
        }
        self.settle()
    }

    fn settle(&mut self) -> Result<(), StorageError> {
        for cursor in self.cursors.extract_if(.., |cursor| cursor.entry.is_none()) {
            self.ended = self.ended.plus(cursor.ahead.traffic);
        }
        self.least.clear();
        let mut least: &[u8] = &[];
        for (at, cursor) in self.cursors.iter().enumerate() {
            let Some(key) = cursor.key() else { continue };
            if self.least.is_empty() || key < least {
                self.least.clear();
                self.least.push(at);
                least = key;
            } else if key == least {
                self.least.push(at);
            }
        }
        let Some(&first) = self.least.first() else { return Ok(()) };
        for (at, cursor) in self.cursors.iter_mut().enumerate() {
            if at != first {
                cursor.unload_if_huge();
            }
        }
        self.cursors[first].reload()
    }
}
