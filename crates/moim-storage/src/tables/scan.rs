//! Reads key ranges from the tables, one page at a time.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::cursor::{Cursor, Merge};
use super::version::Version;
use crate::files::Files;
use crate::{Family, Page, PageLimit, Snapshot, StorageError};

/// The assumed size of an entry, for estimating the size of a page.
const ENTRY_BYTES: usize = 2 << 10;

/// The largest read-ahead for one table.
const AHEAD_BYTES_MAX: usize = 256 << 10;

/// A snapshot of the tables, which keeps their files alive.
pub(super) struct TablesView<F: Files>(pub(super) Arc<Version<F>>);

impl<F: Files> Snapshot for TablesView<F> {
    fn scan(
        &self,
        family: Family,
        range: Range<&[u8]>,
        limit: PageLimit,
    ) -> Result<Page, StorageError> {
        let mut page = Page::default();
        if range.start >= range.end {
            return Ok(page);
        }
        let mut merge = self.merge(family, &range, limit)?;
        let mut bytes = 0;
        while let Some((key, value)) = merge.item().filter(|(key, _)| *key < range.end) {
            if let Some(value) = value {
                let entry_bytes = key.len() + value.len();
                if !limit.admits(page.entries.len(), bytes, entry_bytes) {
                    page.more = true;
                    break;
                }
                bytes += entry_bytes;
                page.entries.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            }
            merge.advance()?;
        }
        Ok(page)
    }
}

impl<F: Files> TablesView<F> {
    fn merge(
        &self,
        family: Family,
        range: &Range<&[u8]>,
        limit: PageLimit,
    ) -> Result<Merge<F>, StorageError> {
        // Each page starts a new read, so read-ahead beyond the page is wasted.
        let page_bytes = limit.entries_max.saturating_mul(ENTRY_BYTES).min(limit.bytes_max);
        let ahead_bytes = page_bytes.min(AHEAD_BYTES_MAX);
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
                    let how = (range.start, ahead_bytes);
                    cursors.push(Cursor::new(Arc::clone(level), tables, how)?);
                }
            }
        }
        Merge::new(cursors)
    }
}
