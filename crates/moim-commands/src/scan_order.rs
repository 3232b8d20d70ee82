//! Divides a listing into the pages of a script's `SCAN`.
//!
//! A key's position is a hash of its name, and a cursor is the position of the next key. So a
//! cursor stays valid in later scripts and on other nodes, whichever keys are deleted meanwhile.

use std::ops::Range;

use bytes::Bytes;

use crate::KeyQuery;

/// The cursors of scripts. They lie above those of a connection's `SCAN`, which has another order.
/// They have 14 digits, so Lua prints them exactly.
pub const SCRIPT_CURSORS: Range<u64> = (4 << 44)..(5 << 44);

/// The size of a page without `COUNT`. Lua can `unpack` about 8,000 values.
pub(crate) const PAGE_KEYS_DEFAULT: usize = 1_000;

/// Each script lists all matches again, so small pages grow until a scan has this many.
const PAGES_WANTED: usize = 256;

/// The matches of a query, sorted by position.
#[derive(Debug)]
pub(crate) struct ScanOrder {
    pub(crate) query: KeyQuery,
    keys: Vec<(u64, Bytes)>,
}

impl ScanOrder {
    pub(crate) fn new(query: KeyQuery, keys: Vec<Bytes>) -> Self {
        let Range { start, end } = SCRIPT_CURSORS;
        let place = |key: Bytes| (start + moim_core::fingerprint(&key) % (end - start), key);
        let mut keys: Vec<_> = keys.into_iter().map(place).collect();
        keys.sort_unstable();
        Self { query, keys }
    }

    /// Returns the next cursor and a page. Keys with the same position share a page.
    pub(crate) fn page(&self, cursor: u64, count: usize) -> (u64, Vec<Bytes>) {
        let count = count.max((self.keys.len() / PAGES_WANTED).clamp(1, PAGE_KEYS_DEFAULT));
        let rest = &self.keys[self.keys.partition_point(|it| it.0 < cursor)..];
        let last = rest.get(count - 1).map_or(u64::MAX, |it| it.0);
        let (page, later) = rest.split_at(rest.partition_point(|it| it.0 <= last));
        (later.first().map_or(0, |it| it.0), page.iter().map(|it| it.1.clone()).collect())
    }
}
