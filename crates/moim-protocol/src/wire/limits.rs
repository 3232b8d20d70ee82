//! Encodes and decodes the messages about size limits and eviction.

use bytes::BufMut;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::merkle::Place;

use super::exchange::{partition, place, put_place};
use crate::limits::{EvictedPage, EvictionTime, LimitMessage, Traffic, UsageReport};

pub(super) fn put(out: &mut Vec<u8>, message: &LimitMessage) {
    out.put_u8(super::kind::LIMITS);
    match message {
        LimitMessage::Usage(reports) => {
            out.put_u8(0);
            put_list(out, reports, put_report);
        }
        LimitMessage::Behind(is_behind) => out.put_slice(&[1, u8::from(*is_behind)]),
        LimitMessage::Hits(namespace, hits) => {
            out.put_u8(2);
            out.put_u32(namespace.0);
            put_list(out, hits, |out, (partition, hash)| {
                out.put_u16(partition.get());
                out.put_u32(*hash);
            });
        }
        LimitMessage::Evicted(page) => {
            out.put_u8(3);
            put_place(out, page.place);
            out.put_u64(page.previous.as_u64());
            out.put_u64(page.until.as_u64());
            out.put_u32(*page.hashes.start());
            out.put_u32(*page.hashes.end());
            put_list(out, &page.keys, |out, key| out.put_length_prefixed(key));
        }
        LimitMessage::TimesDigest(namespace, digest) => {
            out.put_u8(4);
            out.put_u32(namespace.0);
            out.put_u64(*digest);
        }
        LimitMessage::Times(times) => {
            out.put_u8(5);
            put_times(out, times);
        }
    }
}

pub(super) fn take(reader: &mut Reader) -> Result<LimitMessage, DecodeError> {
    Ok(match reader.u8("kind")? {
        0 => LimitMessage::Usage(list(reader, report)?),
        1 => LimitMessage::Behind(reader.u8("behind")? != 0),
        2 => LimitMessage::Hits(
            namespace(reader)?,
            list(reader, |it| Ok((partition(it)?, it.u32("hash")?)))?,
        ),
        3 => LimitMessage::Evicted(EvictedPage {
            place: place(reader)?,
            previous: time(reader)?,
            until: time(reader)?,
            hashes: reader.u32("first hash")?..=reader.u32("last hash")?,
            keys: list(reader, |it| it.slice("key"))?,
        }),
        4 => LimitMessage::TimesDigest(namespace(reader)?, reader.u64("digest")?),
        5 => LimitMessage::Times(times(reader)?),
        _ => return Err(DecodeError::Invalid("kind")),
    })
}

fn put_report(out: &mut Vec<u8>, (namespace, report): &(NamespaceId, UsageReport)) {
    let UsageReport { partitions, keys, bytes, traffic } = *report;
    let Traffic { requests, hits, misses, evictions, rejections } = traffic;
    out.put_u32(namespace.0);
    for number in [partitions, keys, bytes, requests, hits, misses, evictions, rejections] {
        out.put_varint(number);
    }
}

fn report(reader: &mut Reader) -> Result<(NamespaceId, UsageReport), DecodeError> {
    let (namespace, mut numbers) = (namespace(reader)?, [0; 8]);
    for number in &mut numbers {
        *number = reader.varint("figure")?;
    }
    let [partitions, keys, bytes, requests, hits, misses, evictions, rejections] = numbers;
    let traffic = Traffic { requests, hits, misses, evictions, rejections };
    Ok((namespace, UsageReport { partitions, keys, bytes, traffic }))
}

pub(super) fn put_times(out: &mut Vec<u8>, times: &[(Place, EvictionTime)]) {
    put_list(out, times, |out, (place, time)| {
        put_place(out, *place);
        out.put_u64(time.until.as_u64());
        out.put_u64(time.cleared.as_u64());
        out.put_varint(time.horizon_ms);
    });
}

pub(super) fn times(reader: &mut Reader) -> Result<Vec<(Place, EvictionTime)>, DecodeError> {
    list(reader, |reader| {
        let (place, until, cleared) = (place(reader)?, time(reader)?, time(reader)?);
        if cleared > until {
            return Err(DecodeError::Invalid("eviction time"));
        }
        Ok((place, EvictionTime { until, cleared, horizon_ms: reader.varint("horizon")? }))
    })
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    out.put_varint(items.len() as u64);
    for item in items {
        put(out, item);
    }
}

fn list<T>(
    reader: &mut Reader,
    take: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..reader.count("number of items", reader.remaining())?).map(|_| take(reader)).collect()
}

fn namespace(reader: &mut Reader) -> Result<NamespaceId, DecodeError> {
    reader.u32("namespace").map(NamespaceId)
}

fn time(reader: &mut Reader) -> Result<Hlc, DecodeError> {
    reader.u64("eviction time").map(Hlc::from_u64)
}
