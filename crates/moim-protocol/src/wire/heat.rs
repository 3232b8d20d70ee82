//! The encoding of a node's load report, with its hottest keys and partitions.

use moim_core::NamespaceId;
use moim_core::codec::{DecodeError, Put, Reader};

use super::codec::{AtMost, Codec, Field, Usual, Varint};
use super::layout::structs;
use crate::namespace::NAMESPACES_MAX;
use crate::status::heat::{
    Fitness, HeatReport, HotKey, KEY_BYTES_MAX, KEYS_MAX, PARTITIONS_MAX, Usage,
};

/// The most namespaces in a report: the named ones, the numbered ones, and the one that holds
/// scripts.
const REPORTED_NAMESPACES_MAX: usize = NAMESPACES_MAX + NamespaceId::NUMBERED as usize + 1;

type KeyCounts = AtMost<REPORTED_NAMESPACES_MAX, (Usual, Varint)>;

structs! {
    HeatReport {
        rate: Varint,
        replica_rate: Varint,
        p99_ms: Latency,
        shed_per_mille: Saturating,
        held_keys: Varint,
        data_bytes: Varint,
        disk_available_bytes: Varint,
        disk_size_bytes: Varint,
        busy_per_mille: Saturating,
        keys: AtMost<KEYS_MAX>,
        partitions: AtMost<PARTITIONS_MAX, (Usual, Varint)>,
        live_bytes: Varint,
        fitness,
    } as {
        rate, replica_rate, p99_ms, shed_per_mille, keys, partitions, fitness,
        usage: Usage {
            keys: held_keys, data_bytes, disk_available_bytes, disk_size_bytes, busy_per_mille, live_bytes,
        },
    };
    HotKey { namespace, partition, fingerprint, key, key_bytes: Varint, rate: Varint }
        where |hot| hot.key.len() <= KEY_BYTES_MAX;
}

impl Field for Fitness {
    fn put(&self, out: &mut Vec<u8>) {
        let flags = u8::from(self.is_filled) | u8::from(self.has_vote) << 1;
        out.push(flags | u8::from(self.lacks_group_votes) << 2);
        out.push(self.disk_limit_percent);
        out.put_varint(self.queued_changes);
        let keys: Vec<_> = self.keys.iter().copied().take(REPORTED_NAMESPACES_MAX).collect();
        KeyCounts::put(out, &keys);
    }

    fn take(reader: &mut Reader, _: &'static str) -> Result<Self, DecodeError> {
        let flags = reader.u8("flags")?;
        Ok(Self {
            is_filled: flags & 1 != 0,
            has_vote: flags & 2 != 0,
            lacks_group_votes: flags & 4 != 0,
            disk_limit_percent: reader.u8("disk limit")?,
            queued_changes: reader.varint("queued changes")?,
            keys: KeyCounts::take(reader, "keys of namespaces")?,
        })
    }
}

/// A varint. The decoder reads a number that is too large as the maximum.
enum Saturating {}

impl Codec<u32> for Saturating {
    fn put(out: &mut Vec<u8>, value: &u32) {
        out.put_varint(u64::from(*value));
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<u32, DecodeError> {
        reader.varint(name).map(saturate)
    }
}

/// The latency plus one as a varint, so that 0 can mean none.
enum Latency {}

impl Codec<Option<u32>> for Latency {
    fn put(out: &mut Vec<u8>, latency_ms: &Option<u32>) {
        out.put_varint(latency_ms.map_or(0, |ms| u64::from(ms) + 1));
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Option<u32>, DecodeError> {
        Ok(reader.varint(name)?.checked_sub(1).map(saturate))
    }
}

fn saturate(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
