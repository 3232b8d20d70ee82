//! The encodings of numbers, bytes, lists and optional values, from which `layout` builds messages.

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;

use bytes::Bytes;
use moim_core::codec::{DecodeError, Put, Reader};

/// The usual encoding of a type.
pub(super) trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);

    /// Decodes a value. An error refers to it as `name`.
    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError>;
}

/// An enum whose encoding begins with a tag.
pub(super) trait Variants: Sized {
    /// Decodes the fields that follow `tag`. Returns `None` if the tag is unknown.
    fn take_variant(tag: u8, reader: &mut Reader) -> Result<Option<Self>, DecodeError>;
}

/// One of several encodings of `T`. A codec is only a name, and has no values.
pub(super) trait Codec<T> {
    fn put(out: &mut Vec<u8>, value: &T);

    /// Decodes a value. An error refers to it as `name`.
    fn take(reader: &mut Reader, name: &'static str) -> Result<T, DecodeError>;
}

/// The codec that selects a type's [`Field`] encoding.
pub(super) enum Usual {}

impl<T: Field> Codec<T> for Usual {
    fn put(out: &mut Vec<u8>, value: &T) {
        value.put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<T, DecodeError> {
        T::take(reader, name)
    }
}

/// An integer is big-endian, and as wide as its type.
macro_rules! integers {
    ($($type:ident),*) => {$(
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_be_bytes());
            }

            fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
                reader.$type(name)
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, u128);

/// A LEB128 integer.
pub(super) enum Varint {}

impl Codec<u64> for Varint {
    fn put(out: &mut Vec<u8>, value: &u64) {
        out.put_varint(*value);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<u64, DecodeError> {
        reader.varint(name)
    }
}

/// The byte 0 or 1. Any other value is invalid.
impl Field for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        Ok(reader.count(name, 1)? == 1)
    }
}

/// A boolean for which every byte except 0 means true.
pub(super) enum Nonzero {}

impl Codec<bool> for Nonzero {
    fn put(out: &mut Vec<u8>, value: &bool) {
        value.put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<bool, DecodeError> {
        Ok(reader.u8(name)? != 0)
    }
}

/// A length and the bytes. The decoded value shares the frame's allocation.
impl Field for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_length_prefixed(self);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        reader.slice(name)
    }
}

impl Field for String {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_length_prefixed(self.as_bytes());
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        reader.text(name)
    }
}

/// A length and the bytes. The decoded value has its own allocation, so it does not keep the frame in memory.
pub(super) enum Copied {}

impl<T: AsRef<[u8]> + From<Vec<u8>>> Codec<T> for Copied {
    fn put(out: &mut Vec<u8>, value: &T) {
        out.put_length_prefixed(value.as_ref());
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<T, DecodeError> {
        Ok(reader.slice(name)?.to_vec().into())
    }
}

/// Bytes without a length, up to the end of the frame.
pub(super) enum Rest {}

impl Codec<Bytes> for Rest {
    fn put(out: &mut Vec<u8>, value: &Bytes) {
        out.extend_from_slice(value);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Bytes, DecodeError> {
        reader.take(name, reader.remaining())
    }
}

/// A boolean with the codec `B`. If it is true, the value follows with the codec `C`.
pub(super) struct Optional<C, B = Usual>(PhantomData<(C, B)>);

impl<T, C: Codec<T>, B: Codec<bool>> Codec<Option<T>> for Optional<C, B> {
    fn put(out: &mut Vec<u8>, value: &Option<T>) {
        B::put(out, &value.is_some());
        if let Some(value) = value {
            C::put(out, value);
        }
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Option<T>, DecodeError> {
        if B::take(reader, name)? { Ok(Some(C::take(reader, name)?)) } else { Ok(None) }
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        <Optional<Usual>>::put(out, self);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        <Optional<Usual>>::take(reader, name)
    }
}

/// An optional number of constant size: a [`Nonzero`] flag, and then the number or 0.
pub(super) enum Padded {}

impl Codec<Option<u32>> for Padded {
    fn put(out: &mut Vec<u8>, value: &Option<u32>) {
        value.is_some().put(out);
        value.unwrap_or(0).put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Option<u32>, DecodeError> {
        Ok(Nonzero::take(reader, name)?.then_some(reader.u32(name)?))
    }
}

/// A count of at most `MAX`, and then the items with the codec `C`.
pub(super) struct AtMost<const MAX: usize, C = Usual>(PhantomData<C>);

/// A list whose count is limited only by the number of bytes that follow it.
pub(super) type List<C = Usual> = AtMost<FRAME_LIMITED, C>;

const FRAME_LIMITED: usize = usize::MAX;

/// The most items for which a decoder reserves memory before it has read them (INV-9).
const RESERVED_ITEMS_MAX: usize = 1_024;

fn put_count(out: &mut Vec<u8>, count: usize, max: usize) {
    debug_assert!(count <= max, "list exceeds the length that peers accept");
    out.put_varint(count as u64);
}

impl<const MAX: usize, T, C: Codec<T>> Codec<Vec<T>> for AtMost<MAX, C> {
    fn put(out: &mut Vec<u8>, items: &Vec<T>) {
        put_count(out, items.len(), MAX);
        for item in items {
            C::put(out, item);
        }
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Vec<T>, DecodeError> {
        let max = if MAX == FRAME_LIMITED { reader.remaining() } else { MAX };
        let count = reader.count(name, max)?;
        let mut items = Vec::with_capacity(count.min(RESERVED_ITEMS_MAX));
        for _ in 0..count {
            items.push(C::take(reader, name)?);
        }
        Ok(items)
    }
}

impl<const MAX: usize, T: Field + Ord> Codec<BTreeSet<T>> for AtMost<MAX> {
    fn put(out: &mut Vec<u8>, items: &BTreeSet<T>) {
        put_count(out, items.len(), MAX);
        for item in items {
            item.put(out);
        }
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<BTreeSet<T>, DecodeError> {
        <Self as Codec<Vec<T>>>::take(reader, name).map(BTreeSet::from_iter)
    }
}

impl<const MAX: usize, K: Field + Ord, V: Field> Codec<BTreeMap<K, V>> for AtMost<MAX> {
    fn put(out: &mut Vec<u8>, entries: &BTreeMap<K, V>) {
        put_count(out, entries.len(), MAX);
        for (key, value) in entries {
            key.put(out);
            value.put(out);
        }
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<BTreeMap<K, V>, DecodeError> {
        <Self as Codec<Vec<(K, V)>>>::take(reader, name).map(BTreeMap::from_iter)
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        <List>::put(out, self);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        <List>::take(reader, name)
    }
}

/// An array has no count.
impl<T: Field + Copy + Default, const LENGTH: usize> Field for [T; LENGTH] {
    fn put(&self, out: &mut Vec<u8>) {
        for item in self {
            item.put(out);
        }
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        let mut items = [T::default(); LENGTH];
        for item in &mut items {
            *item = T::take(reader, name)?;
        }
        Ok(items)
    }
}

impl<T: Field> Field for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put(self, out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        T::take(reader, name).map(Self::new)
    }
}

impl<T: Field, U: Field> Field for (T, U) {
    fn put(&self, out: &mut Vec<u8>) {
        <(Usual, Usual) as Codec<_>>::put(out, self);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        <(Usual, Usual) as Codec<_>>::take(reader, name)
    }
}

/// A tuple of codecs encodes a tuple of values.
impl<T, U, A: Codec<T>, B: Codec<U>> Codec<(T, U)> for (A, B) {
    fn put(out: &mut Vec<u8>, (first, second): &(T, U)) {
        A::put(out, first);
        B::put(out, second);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<(T, U), DecodeError> {
        Ok((A::take(reader, name)?, B::take(reader, name)?))
    }
}

impl<T, U, V, A: Codec<T>, B: Codec<U>, C: Codec<V>> Codec<(T, U, V)> for (A, B, C) {
    fn put(out: &mut Vec<u8>, (first, second, third): &(T, U, V)) {
        A::put(out, first);
        B::put(out, second);
        C::put(out, third);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<(T, U, V), DecodeError> {
        Ok((A::take(reader, name)?, B::take(reader, name)?, C::take(reader, name)?))
    }
}
