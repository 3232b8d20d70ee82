//! Lists the summaries of a key range: all of them, or only those that are due.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::block::{Block, HUGE_BYTES};
use super::cursor::{Reader, contradicts};
use super::filter::KeyHash;
use super::properties::split_summary;
use super::scan::TablesView;
use super::table::{Ahead, Part, Table};
use super::version::Levels;
use crate::files::Files;
use crate::lsm::{DueSearch, SummaryView};
use crate::page::PageBuilder;
use crate::summary::{DuePage, SummaryRule, has_come};
use crate::{Family, Page, PageLimit, Snapshot, StorageError, Visitor};

/// A search for due entries pauses after this many bytes. It first finishes a zone, so that the
/// next pass has less to read.
const SEARCH_BYTES: u64 = if cfg!(test) { 200 } else { 1 << 20 };

/// A snapshot of the tables that has summaries in place of values.
pub(super) struct ListingView<F: Files> {
    pub(super) tables: TablesView<F>,
    pub(super) rule: SummaryRule,
}

impl<F: Files> ListingView<F> {
    /// Returns the summary of an entry from either part of a table.
    fn summary<'a>(
        &self,
        part: Part,
        key: &[u8],
        stored: &'a [u8],
        buffer: &'a mut Vec<u8>,
    ) -> Result<&'a [u8], StorageError> {
        if part == Part::Summaries {
            return Ok(split_summary(stored).ok_or_else(contradicts)?.1);
        }
        buffer.clear();
        (self.rule.summarize)(key, stored, buffer);
        Ok(buffer)
    }

    fn sweep_ms(&self, part: Part, key: &[u8], stored: &[u8]) -> Result<u64, StorageError> {
        match part {
            Part::Values => Ok(self.rule.sweep_ms(key, stored)),
            Part::Summaries => Ok(split_summary(stored).ok_or_else(contradicts)?.0),
        }
    }
}

impl<F: Files> Snapshot for ListingView<F> {
    fn scan(
        &self,
        family: Family,
        range: Range<&[u8]>,
        limit: PageLimit,
    ) -> Result<Page, StorageError> {
        let mut page = PageBuilder::new(limit);
        let read_bytes = self.visit(family, range, &mut |key, summary| page.copy(key, summary))?;
        Ok(page.finish(read_bytes))
    }

    fn visit(
        &self,
        family: Family,
        range: Range<&[u8]>,
        visitor: &mut Visitor<'_>,
    ) -> Result<u64, StorageError> {
        if range.is_empty() {
            return Ok(0);
        }
        let reader = Reader::Listing { until: Bytes::copy_from_slice(range.end) };
        let mut merge = self.tables.merge(family, &range, &reader)?;
        let mut buffer = Vec::new();
        while let Some(((key, stored), (_, part))) = merge.item().zip(merge.source())
            && key < range.end
        {
            if let Some(stored) = stored
                && visitor(key, self.summary(part, key, stored, &mut buffer)?).is_break()
            {
                break;
            }
            merge.advance()?;
        }
        Ok(merge.traffic().read_bytes)
    }
}

impl<F: Files> SummaryView for ListingView<F> {
    fn due(&self, search: &DueSearch<'_>) -> Result<DuePage, StorageError> {
        let DueSearch { ref range, pause_at, now_ms, limit, is_overwritten } = *search;
        let reader = Reader::Due { until: Bytes::copy_from_slice(range.end), now_ms };
        let mut merge = self.tables.merge(Family::Data, range, &reader)?;
        let levels = self.tables.0.of(Family::Data);
        let mut newer = NewerTables::default();
        let mut page = PageBuilder::new(limit);
        let mut buffer = Vec::new();
        let mut seen_bytes = 0;
        // The entries after the range only complete the times of their zones.
        while let Some(((key, stored), (table, part))) = merge.item().zip(merge.source()) {
            let is_inside = key < range.end;
            let has_done_enough = seen_bytes + newer.ahead.traffic.read_bytes >= SEARCH_BYTES
                && merge.has_finished_zone();
            if pause_at.is_some_and(|pause_at| key >= pause_at) || (is_inside && has_done_enough) {
                break;
            }
            seen_bytes += (key.len() + stored.map_or(0, <[u8]>::len)) as u64;
            if let Some(stored) = stored {
                let sweep_ms = self.sweep_ms(part, key, stored)?;
                if !has_come(sweep_ms, now_ms) {
                    merge.keep_due(sweep_ms);
                } else if !is_overwritten(key) && !newer.hide(levels, table, key)? {
                    let summary = self.summary(part, key, stored, &mut buffer)?;
                    if is_inside && page.copy(key, summary).is_break() {
                        break;
                    }
                    merge.keep_due(sweep_ms);
                }
            }
            merge.advance()?;
        }
        let next = merge.item().map(|(key, _)| key).into_iter().chain(pause_at).min();
        let read_bytes = merge.traffic().plus(newer.ahead.traffic).read_bytes;
        let entries = page.finish(read_bytes).entries;
        Ok(DuePage { entries, next: next.map(Bytes::copy_from_slice), read_bytes })
    }
}

/// Looks ascending keys up in newer tables. The merge does not see their zones that are not due.
#[derive(Default)]
struct NewerTables {
    /// The last block of each table, with its number.
    blocks: BTreeMap<u64, (usize, Block)>,
    ahead: Ahead,
}

impl NewerTables {
    /// Whether a table that is newer than the table `number` has an entry for the key.
    fn hide<F: Files>(
        &mut self,
        levels: &Levels<F>,
        number: u64,
        key: &[u8],
    ) -> Result<bool, StorageError> {
        let hash = KeyHash::of(key);
        for newer in levels.holders(key).take_while(|it| it.table.number != number) {
            if newer.table.may_hold(hash)
                && !newer.erased.covers(key)
                && self.has_key(&newer.table, key)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn has_key<F: Files>(&mut self, table: &Table<F>, key: &[u8]) -> Result<bool, StorageError> {
        let part = table.listing_part();
        let index = table.index(part);
        let wanted = index.seek(key);
        let block = match self.blocks.remove(&table.number) {
            Some((number, block)) if number == wanted => block,
            _ => table.block_ahead(part, wanted..index.count(), &mut self.ahead, 0)?,
        };
        self.ahead.clear();
        let at = block.seek(key).ok_or_else(contradicts)?;
        let has_key =
            at < block.count() && block.key(block.entry(at).ok_or_else(contradicts)?) == key;
        if block.bytes() < HUGE_BYTES {
            self.blocks.insert(table.number, (wanted, block));
        }
        Ok(has_key)
    }
}
