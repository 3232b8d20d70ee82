//! Reads key ranges from the tables, one page at a time.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::cursor::{Cursor, Merge, Reader};
use super::version::Version;
use crate::files::Files;
use crate::page::PageBuilder;
use crate::{Family, Page, PageLimit, Snapshot, StorageError, Visitor};

/// A snapshot of the tables, which keeps their files alive.
pub(super) struct TablesView<F: Files>(pub(super) Arc<Version<F>>);

impl<F: Files> Snapshot for TablesView<F> {
    fn scan(
        &self,
        family: Family,
        range: Range<&[u8]>,
        limit: PageLimit,
    ) -> Result<Page, StorageError> {
        let mut page = PageBuilder::new(limit);
        let read_bytes = self.visit(family, range, &mut |key, value| page.copy(key, value))?;
        Ok(page.finish(read_bytes))
    }

    fn visit(
        &self,
        family: Family,
        range: Range<&[u8]>,
        visitor: &mut Visitor<'_>,
    ) -> Result<u64, StorageError> {
        if range.start >= range.end {
            return Ok(0);
        }
        let reader = Reader::Scan { until: Bytes::copy_from_slice(range.end) };
        let mut merge = self.merge(family, &range, &reader)?;
        while let Some((key, value)) = merge.item().filter(|(key, _)| *key < range.end) {
            if value.is_some_and(|value| visitor(key, value).is_break()) {
                break;
            }
            merge.advance()?;
        }
        Ok(merge.traffic().read_bytes)
    }
}

impl<F: Files> TablesView<F> {
    /// Opens a cursor in each run that overlaps a non-empty range.
    pub(super) fn merge(
        &self,
        family: Family,
        range: &Range<&[u8]>,
        reader: &Reader,
    ) -> Result<Merge<F>, StorageError> {
        let mut cursors = Vec::new();
        let levels = self.0.of(family);
        for (number, level) in levels.0.iter().enumerate() {
            let runs = levels.runs().filter(|_| number == 0);
            let together = (number > 0).then_some(0..level.len());
            for run in runs.chain(together) {
                let tables = &level[run.clone()];
                let start = tables.partition_point(|table| &table.last()[..] < range.start);
                let end = tables.partition_point(|table| &table.first[..] < range.end);
                if start < end {
                    let tables = run.start + start..run.start + end;
                    let level = Arc::clone(level);
                    cursors.push(Cursor::new(level, tables, range.start, reader.clone())?);
                }
            }
        }
        Merge::new(cursors)
    }
}
