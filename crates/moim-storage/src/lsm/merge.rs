//! Builds one page of a scan by merging the memory tables with the sorted tables. Newer entries hide older ones.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use crate::memtable::{Ranges, Slice};
use crate::page::PageBuilder;
use crate::{Family, Gaps, Page, PageLimit, Snapshot, StorageError};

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

/// Returns one page of `range` without the gaps, as far as the slices reach. If the page is empty but has `more`, the scan continues at
/// the returned key.
pub(super) fn page(
    slices: Vec<Slice>,
    tables: &dyn Snapshot,
    family: Family,
    range: Range<Bytes>,
    gaps: &Gaps,
    limit: PageLimit,
) -> Result<(Page, Bytes), StorageError> {
    let overlay = Overlay::of(slices, &range.end);
    let mut builder = PageBuilder::new(limit);
    let mut newer = overlay.entries.into_iter().peekable();
    let mut read_bytes = 0;
    // The visit of the tables restarts after each range that a memory table has deleted, and after each gap that has keys.
    let mut next = Some(overlay.erased.end_of(&range.start).unwrap_or(&range.start));
    while let Some(from) = next.take() {
        read_bytes += tables.visit(family, &from[..]..&overlay.until[..], &mut |key, value| {
            let mut is_hidden = false;
            while let Some((newer_key, newer_value)) = newer.next_if(|(it, _)| &it[..] <= key) {
                is_hidden = newer_key == key;
                if let Some(newer_value) = newer_value {
                    builder.share(newer_key, newer_value)?;
                }
            }
            next = overlay.erased.end_of(key).or_else(|| gaps.end_of(key));
            match next {
                Some(_) => ControlFlow::Break(()),
                None if is_hidden => ControlFlow::Continue(()),
                None => builder.copy(key, value),
            }
        })?;
    }
    for (key, value) in newer {
        if builder.is_full() || value.is_some_and(|value| builder.share(key, value).is_break()) {
            break;
        }
    }
    let mut page = builder.finish(read_bytes);
    page.more |= overlay.until < range.end;
    Ok((page, overlay.until))
}
