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

/// The size of a first page without `COUNT`.
pub(crate) const PAGE_KEYS_DEFAULT: usize = 1_000;

/// Each script lists all matches again, so pages must be few. Lua can `unpack` about 8,000 values.
const FULL_PAGE_KEYS: usize = 6_000;

/// A script may delete the first page repeatedly, so that page has at least this part of the keys.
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
    /// Only the first page of a large listing is smaller than a full page.
    pub(crate) fn page(&self, cursor: u64, count: usize) -> (u64, Vec<Bytes>) {
        let count_min = if cursor == 0 && self.keys.len() > FULL_PAGE_KEYS {
            (self.keys.len() / PAGES_WANTED).min(PAGE_KEYS_DEFAULT)
        } else {
            FULL_PAGE_KEYS
        };
        let count = count.max(count_min);
        let rest = &self.keys[self.keys.partition_point(|it| it.0 < cursor)..];
        let last = rest.get(count - 1).map_or(u64::MAX, |it| it.0);
        let (page, later) = rest.split_at(rest.partition_point(|it| it.0 <= last));
        (later.first().map_or(0, |it| it.0), page.iter().map(|it| it.1.clone()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page_sizes(keys: u32, count: usize) -> Vec<usize> {
        let query = KeyQuery { pattern: Bytes::from_static(b"*"), only: None };
        let keys = (0..keys).map(|it| Bytes::from(it.to_string())).collect();
        let order = ScanOrder::new(query, keys);
        let mut sizes = Vec::new();
        let mut cursor = 0;
        loop {
            let (next, page) = order.page(cursor, count);
            sizes.push(page.len());
            if next == 0 {
                return sizes;
            }
            cursor = next;
        }
    }

    #[test]
    fn a_scan_has_few_pages_and_lua_can_unpack_each() {
        assert_eq!(page_sizes(0, 10), [0]);
        assert_eq!(page_sizes(6_000, 10), [6_000]);
        assert_eq!(page_sizes(9_000, 100), [100, 6_000, 2_900]);
        assert_eq!(page_sizes(9_000, 10_000), [9_000]);
    }
}
