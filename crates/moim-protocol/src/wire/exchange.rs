//! Encodes and decodes the questions and answers of anti-entropy ([`crate::exchange`]).

use bytes::{BufMut, Bytes};
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::merkle::{GROUPS, Place, Slice};
use moim_core::ring::Partition;

use crate::exchange::{
    Answer, BulkChunk, ChunkOfEntries, ExchangeQuestion, SliceGroups, SliceSum, Span, Terms,
};
use crate::keyspace;

/// The maximum length of any list from a peer.
const LIST_MAX: usize = 1 << 17;

pub(super) fn put_terms(out: &mut Vec<u8>, terms: &Terms) {
    out.put_u64(terms.ring);
    out.put_u64(terms.since.as_u64());
    out.put_u64(terms.theirs.as_u64());
    out.put_u64(terms.horizon_ms);
    let flags = [terms.filled, terms.namespace.is_some(), terms.no_room, terms.inherits];
    out.put_u8((0..).zip(flags).map(|(bit, flag)| u8::from(flag) << bit).sum());
    out.put_u32(terms.namespace.map_or(0, |namespace| namespace.0));
}

pub(super) fn terms(reader: &mut Reader) -> Result<Terms, DecodeError> {
    let ring = reader.u64("ring version")?;
    let since = Hlc::from_u64(reader.u64("start of the comparison")?);
    let theirs = Hlc::from_u64(reader.u64("start of the comparison")?);
    let horizon_ms = reader.u64("horizon")?;
    let flags = reader.u8("terms")?;
    let namespace = NamespaceId(reader.u32("namespace")?);
    let namespace = (flags & 2 != 0).then_some(namespace);
    let (filled, no_room, inherits) = (flags & 1 != 0, flags & 4 != 0, flags & 8 != 0);
    Ok(Terms { ring, since, theirs, horizon_ms, namespace, filled, no_room, inherits })
}

pub(super) fn put_ask(out: &mut Vec<u8>, ask: &ExchangeQuestion) {
    match ask {
        ExchangeQuestion::Spans(spans) => {
            put_list(out, 1, spans, |out, span| {
                out.put_u16(span.first.get());
                out.put_u16(span.last.get());
                out.put_u64(span.sum);
            });
        }
        ExchangeQuestion::Slices(partition, slices) => {
            put_list(out, 2, slices, |out, known| {
                put_slice(out, known.namespace, known.slice);
                out.put_u64(known.sum);
            });
            out.put_u16(partition.get());
        }
        ExchangeQuestion::Leaves(place, groups) => {
            put_list(out, 3, groups, |out, (group, sums)| {
                out.put_u8(*group);
                put_sums(out, sums);
            });
            put_place(out, *place);
        }
        ExchangeQuestion::Entries(chunk) => {
            put_list(out, 4, &chunk.entries, |out, &entry| out.put_u64(entry));
            put_place(out, chunk.place);
            out.put_u32(chunk.from_hash);
            put_bound(out, chunk.below);
            put_list(out, 0, &chunk.slices, |out, slice| {
                out.put_u64(slice.end_ms());
                out.put_u8(slice.class());
            });
        }
        ExchangeQuestion::Object { namespace, key, object } => {
            out.put_u8(5);
            out.put_u32(namespace.0);
            out.put_length_prefixed(key);
            out.put_slice(object);
        }
        ExchangeQuestion::Done(partition) => {
            out.put_u8(6);
            out.put_u16(partition.get());
        }
        ExchangeQuestion::Begin => out.put_u8(7),
        ExchangeQuestion::EvictionTimes(first, last) => {
            out.put_u8(9);
            out.put_u16(first.get());
            out.put_u16(last.get());
        }
        ExchangeQuestion::Bulk(chunk) => {
            out.put_u8(8);
            out.put_u16(chunk.last.get());
            chunk.empty.iter().for_each(|&word| out.put_u64(word));
            out.put_slice(&chunk.from);
        }
    }
}

pub(super) fn ask(mut reader: Reader) -> Result<ExchangeQuestion, DecodeError> {
    let reader = &mut reader;
    Ok(match reader.u8("question")? {
        1 => ExchangeQuestion::Spans(list(reader, |reader| {
            let (first, last) = (partition(reader)?, partition(reader)?);
            Ok(Span { first, last, sum: reader.u64("sum")? })
        })?),
        2 => {
            let slices = list(reader, |reader| {
                let (namespace, slice) = slice_of(reader)?;
                Ok(SliceSum { namespace, slice, sum: reader.u64("sum")? })
            })?;
            ExchangeQuestion::Slices(partition(reader)?, slices)
        }
        3 => {
            let groups = list(reader, |reader| Ok((reader.u8("group")?, sums(reader)?)))?;
            ExchangeQuestion::Leaves(place(reader)?, groups)
        }
        4 => {
            let entries = list(reader, |reader| reader.u64("entry"))?;
            let place = place(reader)?;
            let (from_hash, below) = (reader.u32("hash")?, bound(reader)?);
            reader.u8("slices")?;
            let slices = list(reader, slice)?;
            ExchangeQuestion::Entries(ChunkOfEntries { place, slices, from_hash, below, entries })
        }
        5 => {
            let namespace = NamespaceId(reader.u32("namespace")?);
            let key = reader.slice("key")?;
            let object = reader.take("object", reader.remaining())?;
            ExchangeQuestion::Object { namespace, key, object }
        }
        6 => ExchangeQuestion::Done(partition(reader)?),
        7 => ExchangeQuestion::Begin,
        8 => {
            let (last, mut empty) = (partition(reader)?, [0; 4]);
            for word in &mut empty {
                *word = reader.u64("empty partitions")?;
            }
            let from = reader.take("persisted key", reader.remaining())?;
            ExchangeQuestion::Bulk(BulkChunk { from, last, empty })
        }
        9 => ExchangeQuestion::EvictionTimes(partition(reader)?, partition(reader)?),
        _ => return Err(DecodeError::Invalid("question")),
    })
}

pub(super) fn put_answer(out: &mut Vec<u8>, answer: &Answer) {
    match answer {
        Answer::Spans(differ, filled, complete) => {
            put_list(out, 1, differ, |out, &at| out.put_u16(at));
            out.put_u8(u8::from(*filled));
            for until in complete {
                out.put_u64(until.as_u64());
            }
        }
        Answer::Slices(slices) => put_list(out, 2, slices, |out, own| {
            put_slice(out, own.namespace, own.slice);
            put_sums(out, &own.groups);
        }),
        Answer::Leaves(groups) => put_list(out, 3, groups, |out, &(group, leaves)| {
            out.put_u8(group);
            out.put_u16(leaves);
        }),
        Answer::Entries { present, objects, complete_below } => {
            put_list(out, 4, objects, |out, (key, object)| {
                out.put_length_prefixed(key);
                out.put_length_prefixed(object);
            });
            out.put_length_prefixed(present);
            put_bound(out, *complete_below);
        }
        Answer::Object(None) => out.put_u8(5),
        Answer::Object(Some(object)) => {
            out.put_u8(6);
            out.put_slice(object);
        }
        Answer::Bulk { objects, next } => {
            put_list(out, 10, objects, |out, (key, object)| {
                out.put_length_prefixed(key);
                out.put_length_prefixed(object);
            });
            out.put_slice(next.as_deref().unwrap_or_default());
        }
        Answer::Done => out.put_u8(7),
        Answer::EvictionTimes(times) => {
            out.put_u8(11);
            super::limits::put_times(out, times);
        }
        Answer::Passed(passed_ms) => {
            out.put_u8(8);
            out.put_u64(*passed_ms);
        }
        Answer::Begun(at) => {
            out.put_u8(9);
            out.put_u64(at.as_u64());
        }
    }
}

pub(super) fn answer(reader: &mut Reader) -> Result<Answer, DecodeError> {
    Ok(match reader.u8("answer")? {
        1 => {
            let differ = list(reader, |reader| reader.u16("span"))?;
            let filled = reader.u8("filled")? != 0;
            let times = 0..(reader.remaining() / size_of::<u64>()).min(LIST_MAX);
            let complete = times.map(|_| reader.u64("complete time").map(Hlc::from_u64));
            Answer::Spans(differ, filled, complete.collect::<Result<_, _>>()?)
        }
        2 => Answer::Slices(list(reader, |reader| {
            let (namespace, slice) = slice_of(reader)?;
            Ok(SliceGroups { namespace, slice, groups: sums(reader)? })
        })?),
        3 => {
            Answer::Leaves(list(reader, |reader| Ok((reader.u8("group")?, reader.u16("leaves")?)))?)
        }
        4 => {
            let objects = list(reader, one_of_many)?;
            let present = reader.slice("present entries")?.to_vec();
            Answer::Entries { present, objects, complete_below: bound(reader)? }
        }
        5 => Answer::Object(None),
        6 => Answer::Object(Some(reader.take("object", reader.remaining())?)),
        7 => Answer::Done,
        10 => {
            let objects = list(reader, one_of_many)?;
            let next = reader.take("persisted key", reader.remaining())?;
            Answer::Bulk { objects, next: (!next.is_empty()).then_some(next) }
        }
        8 => Answer::Passed(reader.u64("passed slices")?),
        9 => Answer::Begun(Hlc::from_u64(reader.u64("start of the comparison")?)),
        11 => Answer::EvictionTimes(super::limits::times(reader)?),
        _ => return Err(DecodeError::Invalid("answer")),
    })
}

fn put_list<T>(out: &mut Vec<u8>, tag: u8, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    out.put_u8(tag);
    out.put_varint(items.len() as u64);
    for item in items {
        put(out, item);
    }
}

fn list<T>(
    reader: &mut Reader,
    take: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.count("number of items", LIST_MAX)?;
    let mut items = Vec::with_capacity(count.min(1_024));
    for _ in 0..count {
        items.push(take(reader)?);
    }
    Ok(items)
}

/// Decodes a key and its object from a list. The object gets its own allocation, because it may
/// outlive the rest of the frame.
fn one_of_many(reader: &mut Reader) -> Result<(Bytes, Bytes), DecodeError> {
    Ok((reader.slice("key")?, Bytes::copy_from_slice(&reader.slice("object")?)))
}

pub(super) fn put_place(out: &mut Vec<u8>, place: Place) {
    out.put_u16(place.partition.get());
    out.put_u32(place.namespace.0);
}

pub(super) fn place(reader: &mut Reader) -> Result<Place, DecodeError> {
    let partition = partition(reader)?;
    Ok(Place { partition, namespace: NamespaceId(reader.u32("namespace")?) })
}

/// Decodes a partition number that is valid in the largest cluster. The node checks it against its
/// own ring.
pub(super) fn partition(reader: &mut Reader) -> Result<Partition, DecodeError> {
    let number = reader.u16("partition")?;
    keyspace::partition(number).ok_or(DecodeError::Invalid("partition"))
}

fn put_slice(out: &mut Vec<u8>, namespace: NamespaceId, slice: Slice) {
    out.put_u32(namespace.0);
    out.put_u64(slice.end_ms());
    out.put_u8(slice.class());
}

fn slice_of(reader: &mut Reader) -> Result<(NamespaceId, Slice), DecodeError> {
    let namespace = NamespaceId(reader.u32("namespace")?);
    Ok((namespace, slice(reader)?))
}

pub(super) fn slice(reader: &mut Reader) -> Result<Slice, DecodeError> {
    let (end_ms, class) = (reader.u64("slice end")?, reader.u8("slice class")?);
    Slice::from_parts(end_ms, class).ok_or(DecodeError::Invalid("slice"))
}

fn put_sums(out: &mut Vec<u8>, sums: &[u64; GROUPS]) {
    for &sum in sums {
        out.put_u64(sum);
    }
}

fn sums(reader: &mut Reader) -> Result<[u64; GROUPS], DecodeError> {
    let mut sums = [0; GROUPS];
    for sum in &mut sums {
        *sum = reader.u64("sum")?;
    }
    Ok(sums)
}

fn put_bound(out: &mut Vec<u8>, bound: Option<u32>) {
    out.put_u8(u8::from(bound.is_some()));
    out.put_u32(bound.unwrap_or(0));
}

fn bound(reader: &mut Reader) -> Result<Option<u32>, DecodeError> {
    let bounded = reader.u8("end of hashes")? != 0;
    let below = reader.u32("end of hashes")?;
    Ok(bounded.then_some(below))
}
