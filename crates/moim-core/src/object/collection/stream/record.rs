//! The records of a stream. Each is one element with a name and a value, and the first byte of the
//! name is the record's type. `docs/internals/disk-format.md` describes the layouts.

use std::cmp::Ordering;

use bytes::Bytes;

use super::StreamId;
use crate::codec::Reader;
use crate::object::Element;

/// The one record with the stream's counters.
pub(super) const STATE: u8 = 0;
pub(super) const ENTRY: u8 = 1;
/// The existence of a group, and the id at which it was created or last set.
pub(super) const GROUP: u8 = 2;
/// How far a group has read.
pub(super) const CURSOR: u8 = 3;
pub(super) const CONSUMER: u8 = 4;
pub(super) const PENDING: u8 = 5;

const ID_BYTES: usize = 16;

/// The value of a pending entry has two numbers before the consumer's name.
pub(super) const OWNER_OFFSET: usize = 16;

/// The name of a consumer or pending entry has its type and a length before the group's name.
const GROUP_OFFSET: usize = 5;

/// Returns the name of an entry, a group or a cursor.
pub(super) fn name(kind: u8, rest: &[u8]) -> Vec<u8> {
    [&[kind], rest].concat()
}

/// Returns the name of a consumer or a pending entry.
pub(super) fn name_in_group(kind: u8, group: &[u8], rest: &[u8]) -> Vec<u8> {
    let length = u32::try_from(group.len()).expect("an argument has less than 4 GiB");
    [&[kind], &length.to_be_bytes()[..], group, rest].concat()
}

/// Splits the name of a consumer or a pending entry into its group and the rest.
pub(super) fn split_group(name: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = u32::from_be_bytes(*name.get(1..)?.first_chunk()?);
    name[GROUP_OFFSET..].split_at_checked(length as usize)
}

/// Returns the id with which the name of an entry or a pending entry ends.
pub(super) fn id_of(record: &Element) -> StreamId {
    StreamId::from_bytes(*record.name().last_chunk().expect("the record was validated"))
}

pub(super) fn pack<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    numbers.map(u64::to_be_bytes).as_flattened().to_vec()
}

/// Returns the numbers with which a record's value begins.
pub(super) fn unpack<const N: usize>(record: &Element) -> [u64; N] {
    let (numbers, _) = record.value().as_chunks();
    std::array::from_fn(|at| u64::from_be_bytes(numbers[at]))
}

/// Returns `None` for the number that stands for it.
pub(super) fn optional(number: u64) -> Option<u64> {
    Some(number).filter(|&number| number != u64::MAX)
}

/// Whether a decoded record has the layout of its type (INV-9).
pub(in crate::object::collection) fn is_valid(name: &[u8], value: &Bytes) -> bool {
    match name {
        [STATE] => value.len() == 48,
        [ENTRY, id @ ..] => id.len() == ID_BYTES && has_pairs(value),
        [GROUP, ..] => value.len() == ID_BYTES,
        [CURSOR, ..] => value.len() == 32,
        [CONSUMER, ..] => split_group(name).is_some() && value.len() == 16,
        [PENDING, ..] => {
            split_group(name).is_some_and(|(_, id)| id.len() == ID_BYTES)
                && value.len() >= OWNER_OFFSET
        }
        _ => false,
    }
}

fn has_pairs(value: &Bytes) -> bool {
    let mut reader = Reader::new(value.clone());
    while reader.slice("field").and_then(|_| reader.slice("value")).is_ok() {
        if reader.remaining() == 0 {
            return true;
        }
    }
    false
}

/// Whether a record is a pending entry. Those are also indexed in [`owner_order`].
pub(in crate::object::collection) fn is_pending(record: &Element) -> bool {
    record.name().first() == Some(&PENDING)
}

/// Orders pending entries by group, then by consumer, then by id.
pub(in crate::object::collection) fn owner_order(a: &Element, b: &Element) -> Ordering {
    owner_key(a).cmp(&owner_key(b))
}

pub(in crate::object::collection) fn owner_key(pending: &Element) -> (&[u8], &[u8], StreamId) {
    let name = pending.name();
    (&name[GROUP_OFFSET..name.len() - ID_BYTES], &pending.value()[OWNER_OFFSET..], id_of(pending))
}

/// Returns a valid value for the separator of a record. That of an entry is one empty field.
pub(in crate::object::collection) fn separator_value(record: &Element) -> Bytes {
    if record.name()[0] == ENTRY {
        Bytes::from_static(&[0, 0])
    } else {
        Bytes::copy_from_slice(record.value())
    }
}
