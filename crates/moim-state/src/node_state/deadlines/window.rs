//! The earliest deadline rows, kept in memory.
//!
//! Invariant: the window holds exactly the rows that sort before its end. A page from disk may lack the writes that are
//! not durable yet. So a refill first waits until earlier writes are durable, and applies the later ones to its page.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use moim_core::maps::SlabMap;
use moim_protocol::api::{BatchId, ListedPage, ReadId};
use moim_protocol::keyspace;

/// The memory that a row takes in addition to its bytes.
const ROW_OVERHEAD_BYTES: usize = 80;

#[derive(Debug)]
pub(super) struct Window {
    rows: BTreeSet<Bytes>,
    bytes: usize,
    bytes_max: usize,
    /// The rows from this key on are only on disk. It is `None` if all rows are in memory.
    end: Option<Bytes>,
    refill: Option<Refill>,
}

#[derive(Debug)]
struct Refill {
    /// The last batch with writes that `changes` lacks.
    batch: BatchId,
    read: Option<ReadId>,
    /// The rows beyond the window that were added (true) or removed (false) since the refill began.
    changes: SlabMap<Bytes, bool>,
}

impl Window {
    pub(super) fn new(has_stored_rows: bool, bytes_max: usize) -> Self {
        let end = has_stored_rows.then(|| keyspace::deadline_row(0, &[]));
        Self { rows: BTreeSet::new(), bytes: 0, bytes_max, end, refill: None }
    }

    /// Whether there is no row in memory or on disk.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.end.is_none()
    }

    /// A key that sorts no later than any row in memory or on disk.
    pub(super) fn start(&self) -> Option<&Bytes> {
        self.rows.first().or(self.end.as_ref())
    }

    /// The rows after `start`, or all rows without a start.
    pub(super) fn rows_after(
        &self,
        start: Option<&Bytes>,
    ) -> impl Iterator<Item = &Bytes> + use<'_> {
        self.rows
            .range::<Bytes, _>((start.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }

    /// Whether a row exists, or `None` if only the disk knows.
    pub(super) fn has(&self, row: &Bytes) -> Option<bool> {
        self.covers(row).then(|| self.rows.contains(row))
    }

    fn covers(&self, row: &Bytes) -> bool {
        self.end.as_ref().is_none_or(|end| row < end)
    }

    /// Records that a row was added or removed.
    pub(super) fn note(&mut self, row: Bytes, exists: bool) {
        let bytes = row.len() + ROW_OVERHEAD_BYTES;
        if !self.covers(&row) {
            if let Some(refill) = &mut self.refill {
                refill.changes.insert(row, exists);
            }
        } else if exists && self.rows.insert(row.clone()) {
            self.bytes += bytes;
        } else if !exists && self.rows.remove(&row) {
            self.bytes -= bytes;
        }
        while self.bytes > self.bytes_max
            && self.rows.len() > 1
            && let Some(last) = self.rows.pop_last()
        {
            self.bytes -= last.len() + ROW_OVERHEAD_BYTES;
            (self.end, self.refill) = (Some(last), None);
        }
    }

    /// Continues to refill a window that is half empty. Returns the key from which to read a page now.
    pub(super) fn next_chunk(&mut self, last: BatchId, durable: BatchId) -> Option<Bytes> {
        let end = self.end.as_ref().filter(|_| self.bytes <= self.bytes_max / 2)?;
        let new = || Refill { batch: last, read: None, changes: SlabMap::new() };
        let refill = self.refill.get_or_insert_with(new);
        (refill.read.is_none() && refill.batch <= durable).then(|| end.clone())
    }

    pub(super) fn note_read(&mut self, id: ReadId) {
        if let Some(refill) = &mut self.refill {
            refill.read = Some(id);
        }
    }

    pub(super) fn awaits(&self, id: ReadId) -> bool {
        self.refill.as_ref().is_some_and(|refill| refill.read == Some(id))
    }

    /// Ends the refill with its page, or with `None` if the read has failed.
    pub(super) fn on_page(&mut self, page: Option<&ListedPage>) {
        let (Some(refill), Some(page)) = (self.refill.take(), page) else { return };
        let last = page.entries.last().filter(|_| page.more);
        self.end = last.map(|(row, _)| keyspace::after(row));
        let mut rows = refill.changes;
        for (row, _) in &page.entries {
            // A copy does not keep the whole page alive.
            rows.entry(Bytes::copy_from_slice(row)).or_insert(true);
        }
        for (row, exists) in rows {
            self.note(row, exists);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The page shows the disk as it was at some time after the refill began.
        #[test]
        fn the_window_holds_the_earliest_rows(steps: Vec<(u8, u8)>) {
            let row = |number: u8| keyspace::deadline_row(u64::from(number % 24), b"k");
            let mut window = Window::new(false, 6 * (row(0).len() + ROW_OVERHEAD_BYTES));
            let (mut all, mut page) = (BTreeSet::new(), None);
            for (action, number) in steps {
                match action % 6 {
                    0 | 1 => {
                        all.insert(row(number));
                        window.note(row(number), true);
                    }
                    2 | 3 => {
                        let removed = all.iter().next().filter(|_| action % 6 == 2).cloned();
                        let removed = removed.unwrap_or_else(|| row(number));
                        all.remove(&removed);
                        window.note(removed, false);
                    }
                    4 => if let Some(from) = window.next_chunk(BatchId(0), BatchId(0)) {
                        window.note_read(ReadId(1));
                        let mut rest = all.range(from..).map(|row| (row.clone(), Bytes::new()));
                        let entries = rest.by_ref().take(4).collect();
                        page = Some(ListedPage::new(entries, rest.next().is_some()));
                    },
                    _ => window.on_page(page.take().as_ref()),
                }
                prop_assert!(window.rows_after(None).eq(all.iter().filter(|row| window.covers(row))));
                prop_assert!(window.bytes <= window.bytes_max);
            }
        }
    }
}
