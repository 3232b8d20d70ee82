//! A buffer for a value that has not been given a version yet.

use std::fmt;

use bytes::{Bytes, BytesMut};

use super::encoding::{KIND_ITEM, LWW_HEADER_BYTES, put_lww_header};
use super::{Content, Header, ItemMeta, Object, Version};

/// A value with space reserved in front for an object header, so that it can become an encoded last-writer-wins object
/// without being copied. If the value has an [`ItemMeta`], the header's kind and that data are already filled in.
#[derive(Clone, PartialEq, Eq)]
pub struct Draft(BytesMut);

impl Draft {
    /// Copies a value into a new buffer.
    pub fn new(value: &[u8]) -> Self {
        Self::new_in(BytesMut::with_capacity(Self::bytes_for(value)), value)
    }

    /// Copies a value into `buffer`, which lets callers reuse memory. The buffer must be empty, and grows if its
    /// capacity is less than [`Self::bytes_for`].
    pub fn new_in(mut buffer: BytesMut, value: &[u8]) -> Self {
        assert!(buffer.is_empty(), "the buffer must be empty");
        buffer.reserve(Self::bytes_for(value));
        buffer.resize(LWW_HEADER_BYTES, 0);
        buffer.extend_from_slice(value);
        Self(buffer)
    }

    /// Copies a value with its Memcached flags into a new buffer. A `siblings` namespace ignores the flags.
    pub fn with_item(value: &[u8], item: ItemMeta) -> Self {
        if item == ItemMeta::NONE {
            return Self::new(value);
        }
        let buffer = BytesMut::with_capacity(Self::bytes_for(value) + ItemMeta::BYTES);
        let Self(mut bytes) = Self::new_in(buffer, &item.0);
        bytes[1] = KIND_ITEM;
        bytes.extend_from_slice(value);
        Self(bytes)
    }

    /// Returns the value's Memcached flags and nonce.
    pub fn item(&self) -> ItemMeta {
        let bytes = self.0[LWW_HEADER_BYTES..self.value_at()].try_into();
        bytes.map_or(ItemMeta::NONE, ItemMeta)
    }

    fn value_at(&self) -> usize {
        LWW_HEADER_BYTES + if self.0[1] == KIND_ITEM { ItemMeta::BYTES } else { 0 }
    }

    /// Returns the size of the value plus the reserved space.
    pub fn bytes_for(value: &[u8]) -> usize {
        LWW_HEADER_BYTES + value.len()
    }

    /// Returns the value.
    pub fn value(&self) -> &[u8] {
        &self.0[self.value_at()..]
    }

    /// Returns the value without copying it. The reserved space stays allocated as long as the value does.
    pub fn into_value(self) -> Bytes {
        let value_at = self.value_at();
        self.0.freeze().slice(value_at..)
    }

    /// Encodes `version` with this value as its content, and returns the object's header and bytes. The version's own
    /// content and item are ignored. It must not be a revision, because revisions have a longer header.
    pub fn into_object(self, mut version: Version<()>) -> (Header, Bytes) {
        assert!(!version.is_revision(), "a draft has no room for a revision's base");
        version.item = self.item();
        let Self(mut bytes) = self;
        version.content = Content::Value(());
        let mut header = &mut bytes[..LWW_HEADER_BYTES];
        put_lww_header(&mut header, &version);
        (Object::Lww(version), bytes.freeze())
    }
}

impl fmt::Debug for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value().fmt(f)
    }
}

impl From<Bytes> for Draft {
    fn from(value: Bytes) -> Self {
        Self::new(&value)
    }
}

impl From<&str> for Draft {
    fn from(value: &str) -> Self {
        Self::new(value.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;
    use crate::clock::{Actor, Dot, Epoch, Hlc};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_draft_encodes_like_an_ordinary_value(
            value in proptest::collection::vec(any::<u8>(), 0..100),
            (written, counter, created_ms, expires_ms) in (any::<u64>(), 1_u64..1 << 53, any::<u64>(), any::<u64>()),
        ) {
            let actor = Actor { node: NodeId(written), epoch: Epoch { run: created_ms, serial: 7 } };
            let content = Content::Value(Bytes::copy_from_slice(&value));
            let dot = Dot { actor, counter };
            let written = Hlc::from_u64(written);
            let version = Version { written, dot, created_ms, expires_ms, content, base: None, item: ItemMeta::NONE };
            let object = Object::Lww(version);
            let content = Content::Deleted;
            let blank = Version { written, dot, created_ms, expires_ms, content, base: None, item: ItemMeta::NONE };
            let (header, encoded) = Draft::new(&value).into_object(blank);
            prop_assert_eq!(Some(header), Header::of(&encoded));
            prop_assert_eq!(&encoded, &object.encode());
            prop_assert_eq!(Object::decode(encoded), Ok(object));
            prop_assert_eq!(Draft::new(&value).into_value(), value);
        }
    }
}
