//! The encoding of the questions and answers of anti-entropy ([`crate::exchange`]).

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Reader};

use super::codec::{AtMost, Codec, Copied, Field, Nonzero, Padded, Rest, Usual};
use super::layout::{enums, structs};
use crate::exchange::{
    Answer, BulkChunk, ChunkOfEntries, ExchangeQuestion, SliceGroups, SliceSum, Span, Terms,
};

/// The maximum length of any list from a peer.
const LIST_MAX: usize = 1 << 17;

type Items = AtMost<LIST_MAX>;

/// Keys with their objects. Each object is copied, because it may outlive the rest of the frame.
type Objects = AtMost<LIST_MAX, (Usual, Copied)>;

enums! {
    ExchangeQuestion {
        1 => Spans(spans: Items),
        2 => Slices(slices: Items, partition) as (partition, slices),
        3 => Leaves(groups: Items, place) as (place, groups),
        4 => Entries(chunk),
        5 => Object { namespace, key, object: Rest },
        6 => Done(partition),
        7 => Begin,
        9 => EvictionTimes(first, last),
        10 => Bulk(bytes, chunk),
        11 => Size,
        12 => SizedEntries(bytes, chunk),
    }
    Answer {
        1 => Spans(differing: Items, filled: Nonzero, complete: RemainingTimes),
        2 => Slices(slices: Items),
        3 => Leaves(groups: Items),
        4 => Entries { objects: Objects, present: Copied, complete_below: Padded },
        5 => Object as (None),
        6 => Object(object: Rest) as (Some(object)),
        7 => Done,
        8 => Passed(passed_ms),
        9 => Begun(time),
        10 => Bulk { objects: Objects, next: RestIfAny },
        11 => EvictionTimes(times),
        12 => Size(bytes),
        13 => Receiving,
    }
}

structs! {
    Span { first, last, sum };
    SliceSum { namespace, slice, sum };
    SliceGroups { namespace, slice, groups };
    ChunkOfEntries { entries: Items, place, from_hash, below: Padded, slices: ItemsAfterZero };
    BulkChunk { last, empty, from: Rest };
}

impl Field for Terms {
    fn put(&self, out: &mut Vec<u8>) {
        self.ring.put(out);
        self.since.put(out);
        self.theirs.put(out);
        self.horizon_ms.put(out);
        let flags = [
            self.filled,
            self.namespace.is_some(),
            self.no_room,
            self.inherits,
            self.skips_receiving,
        ];
        out.push((0..).zip(flags).map(|(bit, flag)| u8::from(flag) << bit).sum());
        self.namespace.unwrap_or(NamespaceId(0)).put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        let ring = reader.u64("ring version")?;
        let (since, theirs) = Field::take(reader, "start of the comparison")?;
        let horizon_ms = reader.u64("horizon")?;
        let flags = reader.u8(name)?;
        let namespace = (flags & 2 != 0).then_some(NamespaceId::take(reader, "namespace")?);
        let (filled, no_room, inherits) = (flags & 1 != 0, flags & 4 != 0, flags & 8 != 0);
        let skips_receiving = flags & 16 != 0;
        Ok(Self {
            ring,
            since,
            theirs,
            horizon_ms,
            namespace,
            filled,
            no_room,
            inherits,
            skips_receiving,
        })
    }
}

/// A zero byte, which the decoder ignores, and then a list.
enum ItemsAfterZero {}

impl<T: Field> Codec<Vec<T>> for ItemsAfterZero {
    fn put(out: &mut Vec<u8>, items: &Vec<T>) {
        out.push(0);
        Items::put(out, items);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Vec<T>, DecodeError> {
        reader.u8(name)?;
        Items::take(reader, name)
    }
}

/// Times without a count, up to the end of the frame.
enum RemainingTimes {}

impl Codec<Vec<Hlc>> for RemainingTimes {
    fn put(out: &mut Vec<u8>, times: &Vec<Hlc>) {
        for time in times {
            time.put(out);
        }
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Vec<Hlc>, DecodeError> {
        let count = (reader.remaining() / size_of::<u64>()).min(LIST_MAX);
        (0..count).map(|_| Hlc::take(reader, name)).collect()
    }
}

/// The rest of the frame, or `None` if that is empty.
enum RestIfAny {}

impl Codec<Option<Bytes>> for RestIfAny {
    fn put(out: &mut Vec<u8>, value: &Option<Bytes>) {
        out.extend_from_slice(value.as_deref().unwrap_or_default());
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Option<Bytes>, DecodeError> {
        Ok(Some(Rest::take(reader, name)?).filter(|rest| !rest.is_empty()))
    }
}
