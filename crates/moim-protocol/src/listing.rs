//! The request for a page of keys, and the page.
//!
//! Keys are listed by partition, and then by [their hash](crate::keyspace::key_hash). A page never
//! splits keys with the same hash.

use bytes::Bytes;
use moim_core::ring::Partition;

/// The most keys in a page, whatever the request says. It bounds the length of a turn and the size
/// of a frame.
pub const PAGE_KEYS_MAX: u16 = 8_192;

/// The smallest page size. All keys with the same hash must fit into one page, or some would be
/// skipped.
pub const PAGE_KEYS_MIN: u16 = 16;

/// A place in the order of the keys: a partition and a hash.
pub type PagePosition = (Partition, u32);

/// The keys that a page may contain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The position of the first key.
    pub from: PagePosition,
    /// The further partitions, in ascending order. In a consistent
    /// namespace, the page ends before them.
    pub further: Vec<Partition>,
    /// The page need not contain the keys that lack this prefix.
    pub prefix: Bytes,
    /// The approximate number of keys to examine, including deleted ones.
    pub limit: u16,
}

impl KeyRange {
    /// The keys of one partition.
    pub fn of(from: PagePosition, limit: u16) -> Self {
        Self { from, further: Vec::new(), prefix: Bytes::new(), limit }
    }

    /// All partitions of the range, in ascending order.
    pub fn partitions(&self) -> impl Iterator<Item = Partition> {
        std::iter::once(self.from.0).chain(self.further.iter().copied())
    }

    /// The last partition of the range.
    pub fn last(&self) -> Partition {
        self.further.last().copied().unwrap_or(self.from.0)
    }

    /// The limit, within the allowed page sizes.
    pub fn keys_max(&self) -> usize {
        self.limit.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX).into()
    }
}

/// A page of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeysPage {
    /// Live keys, in order.
    pub keys: Vec<Bytes>,
    /// An estimate of the live keys that were left out because of the prefix.
    pub omitted: usize,
    /// The start of the next page, or `None` at the end of the range.
    pub next: Option<PagePosition>,
}
