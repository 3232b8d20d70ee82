//! Builds one page of a scan by merging the memory tables with the sorted tables. Newer entries hide older ones.

use std::ops::Range;

use bytes::Bytes;

use crate::memtable::{Ranges, Slice};
use crate::{Family, Page, PageLimit, Snapshot, StorageError};

/// The merged entries of the memory tables at the start of a range.
struct Overlay {
    entries: Vec<(Bytes, Option<Bytes>)>,
    erased: Ranges,
    until: Bytes,
}

impl Overlay {
    /// `slices` must cover the same range, newest first.
    fn of(slices: Vec<Slice>, end: &Bytes) -> Self {
        let until = slices.iter().map(|slice| &slice.until).min().unwrap_or(end).clone();
        let mut slices = slices.into_iter();
        let newest = slices.next().unwrap_or_default();
        let mut overlay = Self { entries: newest.entries, erased: newest.erased, until };
        overlay.entries.retain(|(key, _)| *key < overlay.until);
        for older in slices {
            overlay.add(older);
        }
        overlay
    }

    fn add(&mut self, older: Slice) {
        let mut merged = Vec::with_capacity(self.entries.len() + older.entries.len());
        let mut newer = std::mem::take(&mut self.entries).into_iter().peekable();
        for (key, value) in older.entries {
            while let Some(entry) = newer.next_if(|(newer, _)| *newer < key) {
                merged.push(entry);
            }
            let is_hidden =
                newer.peek().is_some_and(|(newer, _)| *newer == key) || self.erased.covers(&key);
            if !is_hidden && key < self.until {
                merged.push((key, value));
            }
        }
        merged.extend(newer);
        self.entries = merged;
        self.erased.extend(older.erased);
    }
}

/// A page being filled.
struct PageBuilder {
    page: Page,
    bytes: usize,
    limit: PageLimit,
}

impl PageBuilder {
    /// Adds an entry. Returns false if the page is full.
    fn take(&mut self, key: Bytes, value: Bytes) -> bool {
        let entry_bytes = key.len() + value.len();
        if !self.limit.admits(self.page.entries.len(), self.bytes, entry_bytes) {
            self.page.more = true;
            return false;
        }
        self.bytes += entry_bytes;
        self.page.entries.push((key, value));
        true
    }
}

/// Returns one page of `range`, as far as the slices reach. If the page is empty but has `more`, the scan continues at
/// the returned key.
pub(super) fn page(
    slices: Vec<Slice>,
    tables: &dyn Snapshot,
    family: Family,
    range: Range<Bytes>,
    limit: PageLimit,
) -> Result<(Page, Bytes), StorageError> {
    let overlay = Overlay::of(slices, &range.end);
    let page = Page { entries: Vec::with_capacity(limit.room()), more: false };
    let mut builder = PageBuilder { page, bytes: 0, limit };
    let mut newer = overlay.entries.into_iter().peekable();
    let mut from = range.start;
    loop {
        let older = tables.scan(family, &from[..]..&overlay.until[..], limit)?;
        for (key, value) in older.entries {
            while let Some((key, value)) = newer.next_if(|(newer, _)| *newer < key) {
                if value.is_some_and(|value| !builder.take(key, value)) {
                    return Ok((builder.page, overlay.until));
                }
            }
            from = Bytes::copy_from_slice(&[&key[..], &[0]].concat());
            let is_hidden =
                newer.peek().is_some_and(|(newer, _)| *newer == key) || overlay.erased.covers(&key);
            if !is_hidden && !builder.take(key, value) {
                return Ok((builder.page, overlay.until));
            }
        }
        if !older.more {
            break;
        }
    }
    for (key, value) in newer {
        if value.is_some_and(|value| !builder.take(key, value)) {
            return Ok((builder.page, overlay.until));
        }
    }
    builder.page.more = overlay.until < range.end;
    Ok((builder.page, overlay.until))
}
