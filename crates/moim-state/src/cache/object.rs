//! The form in which the cache stores an object.
//!
//! A last-writer-wins object is stored only as its encoded bytes. Unless it is small (`entry`), it shares them with the memory
//! table. Reading its fields from the start of those bytes is as fast as copying them. Siblings are stored decoded,
//! because decoding them takes several allocations. So is the head of a collection. That head takes more memory than a
//! counter or a small hash, so the cache *packs* all but the latest of those: it keeps only their bytes.
//!
//! The header of a large value is worth caching on its own. It takes a tenth of the memory, and it is all that a write
//! needs, or a read whose value comes from another replica.

use moim_core::object::{Header, OBJECT_BYTES_MAX};
use moim_protocol::stored::StoredObject;
use moim_storage::heap::{SHARED_BYTES, block_bytes};

/// A longer collection is not packed, because decoding it again would take too long. In bytes.
const PACKED_BYTES_MAX: usize = 1 << 10;

/// A cached object. See the module's documentation.
#[derive(Debug)]
pub(crate) enum CachedObject {
    /// The key does not exist.
    Nothing,
    /// The whole encoded object.
    Encoded(bytes::Bytes),
    /// Only the encoded header, and the length of the whole object. The value is on disk.
    Header(bytes::Bytes, u32),
    /// The decoded object, together with its bytes.
    Decoded(Box<StoredObject>),
    /// A small collection that is decoded again at its next use.
    Packed(bytes::Bytes),
}

impl CachedObject {
    #[inline]
    pub(crate) fn of(stored: Option<StoredObject>) -> Self {
        match stored {
            None => Self::Nothing,
            Some(stored) if is_plain(&stored) => {
                debug_assert_eq!(
                    Header::of(&stored.encoded),
                    Some(stored.header),
                    "the cached bytes must decode to the same header"
                );
                Self::Encoded(stored.encoded)
            }
            Some(stored) => Self::Decoded(Box::new(stored)),
        }
    }

    /// Returns the bytes of a decoded collection that can be packed.
    #[inline]
    pub(super) fn packable(&self) -> Option<&bytes::Bytes> {
        let Self::Decoded(stored) = self else { return None };
        let is_whole = matches!(&stored.header, Header::Collection(it) if !it.is_large());
        (is_whole && stored.encoded.len() <= PACKED_BYTES_MAX).then_some(&stored.encoded)
    }

    /// Whether this is the header of `whole`.
    pub(crate) fn is_header_of(&self, whole: &Self) -> bool {
        matches!((self, whole), (Self::Header(front, _), Self::Encoded(all)) if all.starts_with(front))
    }

    /// Whether this is an encoded object of at least `large_bytes`, whose value is worth evicting separately.
    #[inline]
    pub(crate) fn is_large(&self, large_bytes: usize) -> bool {
        matches!(self, Self::Encoded(encoded) if encoded.len() >= large_bytes)
    }

    /// Returns just the header if the value is large, and `None` otherwise.
    pub(crate) fn without_value(&self, large_bytes: usize) -> Option<Self> {
        let Self::Encoded(encoded) = self else { return None };
        let front = Header::front(encoded).filter(|_| self.is_large(large_bytes))?;
        Some(Self::Header(bytes::Bytes::copy_from_slice(front), u32::try_from(encoded.len()).ok()?))
    }

    /// Returns the whole object, or `None` if the key does not exist. Panics if only the header is cached.
    pub(crate) fn stored(&self) -> Option<StoredObject> {
        match self {
            Self::Nothing => None,
            Self::Header(..) => unreachable!("only the header is cached"),
            Self::Encoded(encoded) => {
                Some(StoredObject { header: header(encoded), encoded: encoded.clone() })
            }
            Self::Decoded(stored) => Some((**stored).clone()),
            Self::Packed(encoded) => Some(decode(encoded.clone())),
        }
    }

    pub(crate) fn header(&self) -> Option<Header> {
        match self {
            Self::Nothing => None,
            Self::Encoded(encoded) | Self::Header(encoded, _) => Some(header(encoded)),
            Self::Decoded(stored) => Some(stored.header.clone()),
            Self::Packed(encoded) => Some(decode(encoded.clone()).header),
        }
    }

    /// Returns the cached bytes.
    #[inline]
    pub(super) fn encoded(&self) -> &[u8] {
        match self {
            Self::Nothing => &[],
            Self::Encoded(encoded) | Self::Packed(encoded) | Self::Header(encoded, _) => encoded,
            Self::Decoded(stored) => &stored.encoded,
        }
    }

    /// Returns the heap memory that it takes in addition to its cache entry.
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Nothing => 0,
            Self::Encoded(encoded) | Self::Packed(encoded) => {
                block_bytes(encoded.len()) + SHARED_BYTES
            }
            Self::Header(front, _) => block_bytes(front.len()),
            Self::Decoded(stored) => {
                let decoded = size_of::<StoredObject>() + decoded_bytes(&stored.header);
                block_bytes(stored.encoded.len()) + SHARED_BYTES + decoded
            }
        }
    }
}

pub(super) fn decode(encoded: bytes::Bytes) -> StoredObject {
    StoredObject::decode(encoded).expect("the object was decoded before")
}

#[inline]
pub(super) fn header(encoded: &[u8]) -> Header {
    Header::of(encoded).expect("plain objects are of this kind, and were decoded before")
}

/// Whether the object can be cached as bytes alone. That excludes siblings, collections, and
/// objects too large to be decoded again.
fn is_plain(stored: &StoredObject) -> bool {
    matches!(stored.header, Header::Lww(_)) && stored.encoded.len() <= OBJECT_BYTES_MAX
}

/// Estimates the memory taken by decoded siblings: their versions, and their context pairs with ages. Of a
/// collection only the head is decoded.
fn decoded_bytes(header: &Header) -> usize {
    const VERSION_BYTES: usize = 96;
    const PAIR_BYTES: usize = 48;
    const HEAD_BYTES: usize = 384;
    const WRITER_BYTES: usize = 96;
    match header {
        Header::Lww(_) => 0,
        Header::Collection(collection) => HEAD_BYTES + WRITER_BYTES * collection.writers().count(),
        Header::Siblings(siblings) => {
            VERSION_BYTES * siblings.versions().len() + PAIR_BYTES * siblings.context().len()
        }
    }
}
