//! Encodes and decodes the fields that peer messages and stored records have in common.

use bytes::BufMut;
use moim_core::NodeId;
use moim_core::clock::Actor;
use moim_core::clock::Dot;
use moim_core::clock::Epoch;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::object::Stamp;

/// From this size on, each copy of a message matters for the memory budget.
pub(crate) const LARGE_BYTES: usize = 1 << 20;

/// Decodes a boolean.
pub fn flag(reader: &mut Reader) -> Result<bool, DecodeError> {
    Ok(reader.count("flag", 1)? == 1)
}

/// Encodes a flag, and then the value if there is one.
pub fn put_option<T>(out: &mut Vec<u8>, value: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    out.put_u8(value.is_some().into());
    if let Some(value) = value {
        put(out, value);
    }
}

/// Decodes the output of [`put_option`].
pub fn option<T>(
    reader: &mut Reader,
    take: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    flag(reader)?.then(|| take(reader)).transpose()
}

/// A list reserves room for at most this many items before they have been decoded.
const RESERVED_ITEMS_MAX: usize = 64;

/// Decodes the output of [`put_list`].
pub fn list<T>(
    reader: &mut Reader,
    take: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.count("length of a list", reader.remaining())?;
    let mut items = Vec::with_capacity(count.min(RESERVED_ITEMS_MAX));
    for _ in 0..count {
        items.push(take(reader)?);
    }
    Ok(items)
}

/// Encodes a count, and then the items.
pub fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    out.put_varint(items.len() as u64);
    for item in items {
        put(out, item);
    }
}

/// Encodes a time and a dot.
pub fn put_stamp(out: &mut Vec<u8>, stamp: Stamp) {
    out.put_u64(stamp.written.as_u64());
    put_dot(out, stamp.dot);
}

/// Decodes the output of [`put_stamp`].
pub fn stamp(reader: &mut Reader) -> Result<Stamp, DecodeError> {
    Ok(Stamp { written: time(reader)?, dot: dot(reader)? })
}

/// Reads a time that later ones can follow without an overflow.
pub fn time(reader: &mut Reader) -> Result<Hlc, DecodeError> {
    Some(reader.u64("time")?)
        .filter(|&it| it < 1 << 62)
        .map(Hlc::from_u64)
        .ok_or(DecodeError::Invalid("time"))
}

pub(crate) fn put_dot(out: &mut Vec<u8>, Dot { actor: Actor { node, epoch }, counter }: Dot) {
    out.put_u64(node.0);
    out.put_u64(epoch.run);
    out.put_u32(epoch.serial);
    out.put_u64(counter);
}

pub(crate) fn dot(reader: &mut Reader) -> Result<Dot, DecodeError> {
    let node = NodeId(reader.u64("dot node")?);
    let epoch = Epoch { run: reader.u64("dot epoch")?, serial: reader.u32("dot epoch")? };
    Ok(Dot { actor: Actor { node, epoch }, counter: reader.u64("dot counter")? })
}
