//! The figures of each namespace, and the messages with which nodes enforce size limits.

use std::ops::RangeInclusive;

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::clock::{Dot, Hlc};
use moim_core::merkle::Place;
use moim_core::object::{Content, Header, ItemMeta, Version};
use moim_core::ring::Partition;

pub use moim_commands::Fullness;

/// The bytes that each key counts towards `max_bytes` in addition to its name and value.
pub const KEY_OVERHEAD_BYTES: u64 = 64;

/// The counters of one namespace. They start at zero with the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Clients' requests for keys.
    pub requests: u64,
    /// Keys that were read and found.
    pub hits: u64,
    /// Keys that were read and not found.
    pub misses: u64,
    /// Live keys that were chosen for eviction.
    pub evictions: u64,
    /// Writes that were rejected because the namespace was full.
    pub rejections: u64,
}

impl Traffic {
    /// Adds the counters.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            requests: self.requests.saturating_add(other.requests),
            hits: self.hits.saturating_add(other.hits),
            misses: self.misses.saturating_add(other.misses),
            evictions: self.evictions.saturating_add(other.evictions),
            rejections: self.rejections.saturating_add(other.rejections),
        }
    }
}

/// The figures of one namespace, as a node knows them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NamespaceUsage {
    /// The keys in one copy of the whole namespace.
    pub keys: u64,
    /// The bytes of that copy, as `max_bytes` counts them.
    pub bytes: u64,
    /// Whether the owners have reported fewer partitions than the namespace has. `keys` and `bytes` can then be far too low.
    pub is_partial: bool,
    /// The sum of the counters of all reachable nodes.
    pub cluster: Traffic,
    /// This node's counters.
    pub own: Traffic,
    /// The bytes on this node, including tombstones and the headers of expired values.
    pub stored_bytes: u64,
    /// The mean time from the last write to the eviction, for the latest keys that this node has chosen.
    pub evicted_age_ms: u64,
}

/// One node's part of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsageReport {
    /// The number of partitions that the next two fields cover. It is 0 while the node is being refilled.
    pub partitions: u64,
    /// The keys in those partitions.
    pub keys: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The node's counters.
    pub traffic: Traffic,
}

/// An owner's record of the evictions in one tree. No field ever decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EvictionTime {
    /// A key that the owner lacks counts as a tombstone with this timestamp.
    pub until: Hlc,
    /// Every object up to this time counts as evicted, because a lost disk may have had its successor.
    pub cleared: Hlc,
    /// An object up to `until` counts as evicted if it expires by this Unix millisecond, because a refill has not
    /// compared it.
    pub horizon_ms: u64,
}

impl EvictionTime {
    /// The record of a tree that has evicted up to this time.
    pub fn at(until: Hlc) -> Self {
        Self { until, ..Self::default() }
    }

    /// The later value of each field.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        Self {
            until: self.until.max(other.until).max(other.cleared),
            cleared: self.cleared.max(other.cleared),
            horizon_ms: self.horizon_ms.max(other.horizon_ms),
        }
    }

    /// Whether the implied tombstone stands in for a stored object. It does so for every older tombstone. Merkle trees
    /// do not count those, so a refill could not find that the source has evicted a later value.
    #[inline]
    pub fn hides(self, object: &Header) -> bool {
        let (has_value, expires_ms) = match object {
            Header::Lww(version) => (version.value().is_some(), version.expires_ms),
            Header::Collection(it) => (it.kind().is_some(), it.expires_ms()),
            Header::Siblings(_) => return false,
        };
        latest_time(object) <= self.hidden_until(has_value, expires_ms)
    }

    /// The latest write that is hidden, if it has this content and deadline.
    #[inline]
    pub(crate) fn hidden_until(self, has_value: bool, expires_ms: u64) -> Hlc {
        let is_dead = !has_value || (1..=self.horizon_ms).contains(&expires_ms);
        if is_dead { self.until } else { self.cleared }
    }
}

/// The earliest eviction time whose tombstone outranks all writes of an object.
#[inline]
pub fn latest_time(object: &Header) -> Hlc {
    object.written().max(object.base().map_or(Hlc::ZERO, |base| base.written))
}

/// The tombstone that an eviction time implies.
pub fn tombstone<V>(until: Hlc) -> Version<V> {
    Version {
        written: until,
        dot: Dot::LAST,
        created_ms: until.millis(),
        expires_ms: 0,
        content: Content::Deleted,
        base: None,
        item: ItemMeta::NONE,
    }
}

/// Whether an object is the tombstone of an eviction.
#[inline]
pub fn is_eviction(object: &Header) -> bool {
    matches!(object, Header::Lww(version) if version.is_eviction())
}

/// The result of one page that an evictor has examined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvictedPage {
    /// The tree.
    pub place: Place,
    /// The evictor's eviction time before the page.
    pub previous: Hlc,
    /// Its eviction time after the page.
    pub until: Hlc,
    /// The key hashes that the hand has passed.
    pub hashes: RangeInclusive<u32>,
    /// The victims.
    pub keys: Vec<Bytes>,
}

/// A message about size limits. None has an answer or a retry, and safety depends on none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LimitMessage {
    /// The sender's part of each namespace.
    Usage(Vec<(NamespaceId, UsageReport)>),
    /// Whether the sender may lack keys, so that other owners should evict in its place.
    Behind(bool),
    /// The partitions and hashes of keys that clients have read.
    Hits(NamespaceId, Vec<(Partition, u32)>),
    /// The receiver should evict the same keys as the sender.
    Evicted(EvictedPage),
    /// A hash of the sender's eviction times in the trees that both nodes own.
    TimesDigest(NamespaceId, u64),
    /// Those times. A node sends them if its own digest differs.
    Times(Vec<(Place, EvictionTime)>),
}

/// Returns `value * part / whole`, saturating, or 0 if `whole` is 0.
pub fn scaled(value: u64, part: u64, whole: u64) -> u64 {
    let scaled = (u128::from(value) * u128::from(part)).checked_div(u128::from(whole));
    u64::try_from(scaled.unwrap_or(0)).unwrap_or(u64::MAX)
}

/// A number of values and their bytes, or a difference of those.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The number of values.
    pub keys: i64,
    /// Their bytes.
    pub bytes: i64,
    /// The part of `bytes` that stays on disk after the values have expired.
    pub lasting_bytes: i64,
}

impl Size {
    /// The sum of two sizes.
    #[inline]
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            keys: self.keys.wrapping_add(other.keys),
            bytes: self.bytes.wrapping_add(other.bytes),
            lasting_bytes: self.lasting_bytes.wrapping_add(other.lasting_bytes),
        }
    }

    /// The difference that removes this size.
    #[inline]
    #[must_use]
    pub fn negative(self) -> Self {
        Self {
            keys: self.keys.wrapping_neg(),
            bytes: self.bytes.wrapping_neg(),
            lasting_bytes: self.lasting_bytes.wrapping_neg(),
        }
    }

    /// The size that remains after the values have expired.
    #[inline]
    #[must_use]
    pub fn expired(self) -> Self {
        Self { bytes: self.lasting_bytes, ..Self::default() }
    }
}
