//! Encodes and decodes a node's load report, with its hottest keys and partitions.

use bytes::BufMut;
use moim_core::NamespaceId;
use moim_core::codec::{DecodeError, Put, Reader};

use super::exchange;
use crate::namespace::NAMESPACES_MAX;
use crate::status::heat::{
    Fitness, HeatReport, HotKey, KEY_BYTES_MAX, KEYS_MAX, PARTITIONS_MAX, Usage,
};

/// The most namespaces in a report: the named ones, the numbered ones, and the one that holds
/// scripts.
const REPORTED_NAMESPACES_MAX: usize = NAMESPACES_MAX + NamespaceId::NUMBERED as usize + 1;

pub(super) fn put(out: &mut Vec<u8>, report: &HeatReport) {
    let HeatReport { rate, replica_rate, p99_ms, shed_per_mille, usage, keys, partitions, fitness } =
        report;
    // Encode the latency plus one, so that 0 can mean none.
    let p99_ms = p99_ms.map_or(0, |ms| u64::from(ms) + 1);
    let Usage {
        keys: held,
        data_bytes,
        disk_available_bytes,
        disk_size_bytes,
        busy_per_mille,
        live_bytes,
    } = *usage;
    let figures = [
        *rate,
        *replica_rate,
        p99_ms,
        u64::from(*shed_per_mille),
        held,
        data_bytes,
        disk_available_bytes,
        disk_size_bytes,
        u64::from(busy_per_mille),
    ];
    for figure in figures {
        out.put_varint(figure);
    }
    debug_assert!(keys.len() <= KEYS_MAX, "list exceeds the length that peers accept");
    out.put_varint(keys.len() as u64);
    for HotKey { namespace, partition, fingerprint, key, key_bytes, rate } in keys {
        out.put_u32(namespace.0);
        out.put_u16(partition.get());
        out.put_u64(*fingerprint);
        out.put_length_prefixed(key);
        out.put_varint(*key_bytes);
        out.put_varint(*rate);
    }
    debug_assert!(partitions.len() <= PARTITIONS_MAX, "list exceeds the length that peers accept");
    out.put_varint(partitions.len() as u64);
    for (partition, rate) in partitions {
        out.put_u16(partition.get());
        out.put_varint(*rate);
    }
    out.put_varint(live_bytes);
    put_fitness(out, fitness);
}

fn put_fitness(out: &mut Vec<u8>, fitness: &Fitness) {
    let flags = u8::from(fitness.is_filled) | u8::from(fitness.has_vote) << 1;
    out.put_u8(flags | u8::from(fitness.lacks_group_votes) << 2);
    out.put_u8(fitness.disk_limit_percent);
    out.put_varint(fitness.queued_changes);
    let keys = &fitness.keys[..fitness.keys.len().min(REPORTED_NAMESPACES_MAX)];
    out.put_varint(keys.len() as u64);
    for (namespace, keys) in keys {
        out.put_u32(namespace.0);
        out.put_varint(*keys);
    }
}

fn fitness(reader: &mut Reader) -> Result<Fitness, DecodeError> {
    let (flags, disk_limit_percent) = (reader.u8("flags")?, reader.u8("disk limit")?);
    let queued_changes = reader.varint("queued changes")?;
    let count = reader.count("number of namespaces", REPORTED_NAMESPACES_MAX)?;
    let namespace = |_| Ok((NamespaceId(reader.u32("namespace")?), reader.varint("keys")?));
    let keys = (0..count).map(namespace).collect::<Result<_, DecodeError>>()?;
    let (is_filled, has_vote, lacks_group_votes) = (flags & 1 != 0, flags & 2 != 0, flags & 4 != 0);
    Ok(Fitness { is_filled, has_vote, lacks_group_votes, disk_limit_percent, queued_changes, keys })
}

pub(super) fn take(reader: &mut Reader) -> Result<HeatReport, DecodeError> {
    let small = |figure: u64| u32::try_from(figure).unwrap_or(u32::MAX);
    let (rate, replica_rate) = (reader.varint("rate")?, reader.varint("rate of its copies")?);
    let p99_ms = reader.varint("latency")?.checked_sub(1).map(small);
    let shed_per_mille = small(reader.varint("refused share")?);
    let mut usage = Usage {
        keys: reader.varint("keys")?,
        data_bytes: reader.varint("bytes")?,
        disk_available_bytes: reader.varint("room")?,
        disk_size_bytes: reader.varint("size of the disk")?,
        busy_per_mille: small(reader.varint("busy share")?),
        live_bytes: 0,
    };
    let count = reader.count("number of hot keys", KEYS_MAX)?;
    let keys = (0..count).map(|_| hot_key(reader)).collect::<Result<_, _>>()?;
    let count = reader.count("number of hot partitions", PARTITIONS_MAX)?;
    let partition =
        |reader: &mut Reader| Ok((exchange::partition(reader)?, reader.varint("rate")?));
    let partitions = (0..count).map(|_| partition(reader)).collect::<Result<_, DecodeError>>()?;
    usage.live_bytes = reader.varint("live bytes")?;
    let fitness = fitness(reader)?;
    Ok(HeatReport { rate, replica_rate, p99_ms, shed_per_mille, usage, keys, partitions, fitness })
}

fn hot_key(reader: &mut Reader) -> Result<HotKey, DecodeError> {
    let namespace = NamespaceId(reader.u32("namespace")?);
    let (partition, fingerprint) = (exchange::partition(reader)?, reader.u64("fingerprint")?);
    let key = reader.slice("key")?;
    if key.len() > KEY_BYTES_MAX {
        return Err(DecodeError::Invalid("hot key (too long)"));
    }
    let (key_bytes, rate) = (reader.varint("length of a key")?, reader.varint("rate")?);
    Ok(HotKey { namespace, partition, fingerprint, key, key_bytes, rate })
}
