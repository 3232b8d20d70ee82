//! Divides a listing into the pages of a script's `SCAN`.
//!
//! A key's position follows from its name, and a cursor is the position of the next key. So a
//! cursor stays valid in later scripts and on other nodes, whichever keys are deleted meanwhile.
//!
//! Scripts and connections share one order, [`KeyOrder`]. Its cursors have at most 14 digits, so Lua prints them exactly.

use bytes::Bytes;
use moim_core::ring::{Partition, PartitionCount, Slot};

use crate::KeyQuery;

/// The size of a first page without `COUNT`.
pub(crate) const PAGE_KEYS_DEFAULT: usize = 1_000;

/// Scripts may expect this many matches in one page. Lua can `unpack` about 8,000 values.
pub(crate) const FULL_PAGE_KEYS: usize = 6_000;

/// A script may delete the first page repeatedly, so that page has at least this part of the keys.
const PAGES_WANTED: u64 = 256;

/// The order in which a namespace's keys are listed: by partition, and then by a hash of the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyOrder {
    /// The partitions of the cluster.
    pub partitions: PartitionCount,
    /// The slot of all keys, if they share one.
    pub only_slot: Option<Slot>,
}

impl KeyOrder {
    /// The cursor of a partition and a hash.
    pub fn cursor((partition, hash): (Partition, u32)) -> u64 {
        u64::from(partition.get()) << 32 | u64::from(hash)
    }

    /// The partition of a key.
    pub fn partition_of(self, key: &[u8]) -> Partition {
        self.partitions.of(self.only_slot.unwrap_or_else(|| Slot::of_key(key)))
    }

    /// The cursor at which a key is listed.
    pub fn cursor_of(self, key: &[u8]) -> u64 {
        Self::cursor((self.partition_of(key), 0)) | moim_core::fingerprint(key) >> 32
    }

    /// Estimates all matches from the number of those between two cursors.
    fn extrapolate(self, matches: u64, first: u64, cursor: u64) -> u64 {
        // Keys with one hash tag share a partition.
        let (covered, all) = if first >> 32 == cursor >> 32 {
            (cursor & u64::from(u32::MAX), 1 << 32)
        } else {
            (cursor, u64::from(self.partitions.get()) << 32)
        };
        let estimate = u128::from(matches) * u128::from(all) / u128::from(covered.max(1));
        u64::try_from(estimate).unwrap_or(u64::MAX)
    }
}

/// The part of a [`KeyOrder`] that a listing covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The order of the keys.
    pub order: KeyOrder,
    /// The cursor at which the listing begins.
    pub from: u64,
    /// The cursor of the first key that is not listed, or 0 if no key remains.
    pub next: u64,
}

/// The matches of a query, sorted by position.
#[derive(Debug)]
pub(crate) struct ScanOrder {
    pub(crate) query: KeyQuery,
    extent: Extent,
    keys: Vec<(u64, Bytes)>,
}

impl ScanOrder {
    pub(crate) fn new(query: KeyQuery, extent: Extent, keys: Vec<Bytes>) -> Self {
        let place = |key: Bytes| (extent.order.cursor_of(&key), key);
        let mut keys: Vec<_> = keys.into_iter().map(place).collect();
        // The script may have written keys beyond the listing.
        keys.retain(|(at, _)| extent.next == 0 || *at < extent.next);
        keys.sort_unstable();
        Self { query, extent, keys }
    }

    /// Returns the next cursor and a page, or `None` if the listing does not cover the page and
    /// the match after it. Keys with the same position share a page. Only the first page of a
    /// large listing is smaller than a full page.
    pub(crate) fn page(&self, cursor: u64, count: usize) -> Option<(u64, Vec<Bytes>)> {
        if cursor < self.extent.from {
            return None;
        }
        let unfinished = (self.extent.next != 0).then_some(self.extent);
        let count_min = if cursor == 0 && self.keys.len() > FULL_PAGE_KEYS {
            let listed = self.keys.len() as u64;
            let all = unfinished
                .map_or(listed, |it| it.order.extrapolate(listed, self.keys[0].0, it.next));
            usize::try_from(all / PAGES_WANTED).unwrap_or(usize::MAX).min(PAGE_KEYS_DEFAULT)
        } else {
            FULL_PAGE_KEYS
        };
        let count = count.max(count_min);
        let rest = &self.keys[self.keys.partition_point(|it| it.0 < cursor)..];
        let last = rest.get(count - 1).map_or(u64::MAX, |it| it.0);
        let (page, later) = rest.split_at(rest.partition_point(|it| it.0 <= last));
        if later.is_empty() && unfinished.is_some() {
            return None;
        }
        Some((later.first().map_or(0, |it| it.0), page.iter().map(|it| it.1.clone()).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDER: KeyOrder = KeyOrder { partitions: PartitionCount::DEFAULT, only_slot: None };

    fn scan_order(keys: u32, extent: Extent) -> ScanOrder {
        let query = KeyQuery { pattern: Bytes::from_static(b"*"), only: None };
        ScanOrder::new(query, extent, (0..keys).map(|it| Bytes::from(it.to_string())).collect())
    }

    fn page_sizes(order: &ScanOrder, count: usize) -> Vec<usize> {
        let mut sizes = Vec::new();
        let mut cursor = 0;
        loop {
            let (next, page) = order.page(cursor, count).unwrap();
            sizes.push(page.len());
            if next == 0 {
                return sizes;
            }
            cursor = next;
        }
    }

    #[test]
    fn a_scan_has_few_pages_and_lua_can_unpack_each() {
        let extent = Extent { order: ORDER, from: 0, next: 0 };
        let sizes = |keys, count| page_sizes(&scan_order(keys, extent), count);
        assert_eq!(sizes(0, 10), [0]);
        assert_eq!(sizes(6_000, 10), [6_000]);
        assert_eq!(sizes(9_000, 100), [100, 6_000, 2_900]);
        assert_eq!(sizes(9_000, 10_000), [9_000]);
    }

    #[test]
    fn the_first_page_grows_with_the_keys_of_one_hash_tag() {
        let quarter = (ORDER.cursor_of(b"{a}") >> 32 << 32) + (1 << 30);
        let query = KeyQuery { pattern: Bytes::from_static(b"*"), only: None };
        let keys = (0..40_000).map(|it| Bytes::from(format!("{{a}}{it}"))).collect();
        let order = ScanOrder::new(query, Extent { order: ORDER, from: 0, next: quarter }, keys);
        assert!(order.page(0, 10).unwrap().1.len().abs_diff(40_000 / 256) < 10);
    }

    #[test]
    fn a_partial_listing_serves_only_the_pages_that_it_covers() {
        let quarter = 1_024 << 32;
        let order = scan_order(40_000, Extent { order: ORDER, from: 0, next: quarter });
        let (second, page) = order.page(0, 10).unwrap();
        assert!(page.len().abs_diff(40_000 / 256) < 10, "{}", page.len());
        let (third, page) = order.page(second, 10).unwrap();
        assert_eq!(page.len(), 6_000);
        assert_eq!(order.page(third, 10), None);
        let order = scan_order(40_000, Extent { order: ORDER, from: third, next: 0 });
        assert_eq!(order.page(second, 10), None);
        assert!(order.page(third, 10).is_some());
    }
}
