//! The pages in which a scan returns its entries.

use std::ops::ControlFlow;

use bytes::Bytes;

/// One page of a scan.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// Entries in the order of their keys.
    pub entries: Vec<(Bytes, Bytes)>,
    /// Whether the range may hold more after the last entry.
    pub more: bool,
    /// The bytes that the scan has read from files, including those of overwritten and deleted
    /// entries. Background work should pay its rate limiter for them.
    pub read_bytes: u64,
}

/// Pages are equal if they have the same content, whatever they have cost.
impl PartialEq for Page {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries && self.more == other.more
    }
}

impl Eq for Page {}

/// The limits of a page. The first one reached ends the page, but the first entry is always included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimit {
    /// Entries.
    pub entries_max: usize,
    /// Bytes of keys and values together.
    pub bytes_max: usize,
}

impl PageLimit {
    /// The initial capacity of a page. A growing vector would pass through many size classes, and the allocator keeps
    /// half a megabyte for each class in each thread.
    pub(crate) fn room(self) -> usize {
        self.entries_max.min(1 << 10)
    }

    /// Whether a page that holds `entries` with `bytes` may take one more of `next_bytes`.
    pub(crate) const fn admits(self, entries: usize, bytes: usize, next_bytes: usize) -> bool {
        entries == 0 || (entries < self.entries_max && bytes + next_bytes <= self.bytes_max)
    }
}

/// A page that is being filled.
pub(crate) struct PageBuilder {
    page: Page,
    bytes: usize,
    limit: PageLimit,
}

impl PageBuilder {
    pub(crate) fn new(limit: PageLimit) -> Self {
        let page = Page { entries: Vec::with_capacity(limit.room()), more: false, read_bytes: 0 };
        Self { page, bytes: 0, limit }
    }

    /// Adds an entry, or breaks if the page is full.
    pub(crate) fn share(&mut self, key: Bytes, value: Bytes) -> ControlFlow<()> {
        self.reserve(key.len() + value.len())?;
        self.page.entries.push((key, value));
        ControlFlow::Continue(())
    }

    /// Adds a copy of an entry, or breaks if the page is full.
    pub(crate) fn copy(&mut self, key: &[u8], value: &[u8]) -> ControlFlow<()> {
        self.reserve(key.len() + value.len())?;
        self.page.entries.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        ControlFlow::Continue(())
    }

    fn reserve(&mut self, entry_bytes: usize) -> ControlFlow<()> {
        if !self.limit.admits(self.page.entries.len(), self.bytes, entry_bytes) {
            self.page.more = true;
            return ControlFlow::Break(());
        }
        self.bytes += entry_bytes;
        ControlFlow::Continue(())
    }

    /// Whether the page has rejected an entry.
    pub(crate) fn is_full(&self) -> bool {
        self.page.more
    }

    pub(crate) fn finish(self, read_bytes: u64) -> Page {
        Page { read_bytes, ..self.page }
    }
}
