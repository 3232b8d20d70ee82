//! Reads key ranges from several tables as if they were one.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::merge;
use crate::memtable::Memtable;
use crate::{Family, Gaps, Page, PageLimit, Snapshot, StorageError};

/// The engine at one moment.
pub(super) struct EngineView {
    /// Newest first.
    layers: Vec<Arc<Memtable>>,
    tables: Box<dyn Snapshot>,
}

impl EngineView {
    pub(super) fn new(layers: Vec<Arc<Memtable>>, tables: Box<dyn Snapshot>) -> Self {
        Self { layers, tables }
    }
}

impl Snapshot for EngineView {
    fn scan(
        &self,
        family: Family,
        range: Range<&[u8]>,
        limit: PageLimit,
    ) -> Result<Page, StorageError> {
        first_page(range, |range| {
            let slices =
                self.layers.iter().map(|table| table.slice(family, &range, &Gaps::NONE, limit));
            merge::page(slices.collect(), &*self.tables, family, range, &Gaps::NONE, limit)
        })
    }
}

/// Calls `look` until it finds an entry or the range ends. `look` returns a page and the key that it has reached.
pub(super) fn first_page(
    range: Range<&[u8]>,
    mut look: impl FnMut(Range<Bytes>) -> Result<(Page, Bytes), StorageError>,
) -> Result<Page, StorageError> {
    let end = Bytes::copy_from_slice(range.end);
    let mut from = Bytes::copy_from_slice(range.start);
    let mut read_bytes = 0;
    while from < end {
        let (page, until) = look(from..end.clone())?;
        read_bytes += page.read_bytes;
        if !page.more || !page.entries.is_empty() {
            return Ok(Page { read_bytes, ..page });
        }
        // Nothing but deletions so far.
        from = until;
    }
    Ok(Page { read_bytes, ..Page::default() })
}
