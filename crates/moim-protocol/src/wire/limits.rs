//! The encoding of the messages about size limits and eviction.

use std::ops::RangeInclusive;

use moim_core::codec::{DecodeError, Reader};

use super::codec::{Field, Nonzero, Varint};
use super::layout::{enums, structs};
use crate::limits::{EvictedPage, EvictionTime, LimitMessage, Traffic, UsageReport};

enums! {
    LimitMessage {
        0 => Usage(reports),
        1 => Behind(is_behind: Nonzero),
        2 => Hits(namespace, hits),
        3 => Evicted(page),
        4 => TimesDigest(namespace, digest),
        5 => Times(times),
    }
}

structs! {
    UsageReport { partitions: Varint, keys: Varint, bytes: Varint, traffic };
    Traffic { requests: Varint, hits: Varint, misses: Varint, evictions: Varint, rejections: Varint };
    EvictedPage { place, previous, until, hashes, keys };
    EvictionTime { until, cleared, horizon_ms: Varint } where |time| time.cleared <= time.until;
}

impl Field for RangeInclusive<u32> {
    fn put(&self, out: &mut Vec<u8>) {
        self.start().put(out);
        self.end().put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        Ok(reader.u32(name)?..=reader.u32(name)?)
    }
}
