//! An object at rest: what memory keeps of a key between two uses.
//!
//! A last-writer-wins object is kept as its bytes alone, the same allocation that the log and the memory table refer to:
//! its fields are read off the front of them in no more time than copying them takes. Siblings, which take several
//! allocations to decode, are kept decoded.
//!
//! The header of a large value is worth keeping without it. It takes a tenth of the room, and is all that a write has to
//! know, and a read whose value another replica tells.

use moim_core::object::{Header, OBJECT_BYTES_MAX};
use moim_storage::heap::{SHARED_BYTES, block_bytes};

use crate::stored::Stored;

/// See the module's documentation.
#[derive(Debug)]
pub(crate) enum CachedObject {
    /// There is no such key.
    Nothing,
    /// As bytes.
    Encoded(bytes::Bytes),
    /// The front of its bytes. The value is on disk alone.
    Header(bytes::Bytes),
    /// As it was.
    Decoded(Box<Stored>),
}

impl CachedObject {
    pub(crate) fn of(stored: Option<Stored>) -> Self {
        match stored {
            None => Self::Nothing,
            Some(stored) if is_plain(&stored) => {
                debug_assert_eq!(
                    Header::of(&stored.encoded),
                    Some(stored.header),
                    "what is kept as bytes is read again"
                );
                Self::Encoded(stored.encoded)
            }
            Some(stored) => Self::Decoded(Box::new(stored)),
        }
    }

    /// Whether its value has to be read from disk, should it be asked for.
    pub(crate) fn is_header(&self) -> bool {
        matches!(self, Self::Header(_))
    }

    /// Whether it is the front of another.
    pub(crate) fn is_header_of(&self, whole: &Self) -> bool {
        matches!((self, whole), (Self::Header(front), Self::Encoded(all)) if all.starts_with(front))
    }

    /// Whether it has a value without which it takes much less: one of so many bytes.
    pub(crate) fn is_large(&self, large_bytes: usize) -> bool {
        matches!(self, Self::Encoded(encoded) if encoded.len() >= large_bytes)
    }

    /// The same without its value, if that is large.
    pub(crate) fn without_value(&self, large_bytes: usize) -> Option<Self> {
        let Self::Encoded(encoded) = self else { return None };
        let front = Header::front(encoded).filter(|_| self.is_large(large_bytes))?;
        Some(Self::Header(bytes::Bytes::copy_from_slice(front)))
    }

    /// All of it. It has to be here.
    pub(crate) fn stored(&self) -> Option<Stored> {
        match self {
            Self::Nothing => None,
            Self::Header(_) => unreachable!("a value is taken for one that is in memory"),
            Self::Encoded(encoded) => {
                Some(Stored { header: header(encoded), encoded: encoded.clone() })
            }
            Self::Decoded(stored) => Some((**stored).clone()),
        }
    }

    pub(crate) fn header(&self) -> Option<Header> {
        match self {
            Self::Nothing => None,
            Self::Encoded(encoded) | Self::Header(encoded) => Some(header(encoded)),
            Self::Decoded(stored) => Some(stored.header.clone()),
        }
    }

    /// What it takes in memory beside its place in the table.
    pub(crate) fn heap_bytes(&self) -> u64 {
        let bytes = match self {
            Self::Nothing => 0,
            Self::Encoded(encoded) => block_bytes(encoded.len()) + SHARED_BYTES,
            Self::Header(front) => block_bytes(front.len()),
            Self::Decoded(stored) => {
                let decoded = size_of::<Stored>() + decoded_bytes(&stored.header);
                block_bytes(stored.encoded.len()) + SHARED_BYTES + decoded
            }
        };
        bytes as u64
    }
}

fn header(encoded: &[u8]) -> Header {
    Header::of(encoded).expect("plain objects are of this kind, and were decoded before")
}

/// Whether its bytes alone will do. Not for what is longer than may be read back.
fn is_plain(stored: &Stored) -> bool {
    matches!(stored.header, Header::Lww(_)) && stored.encoded.len() <= OBJECT_BYTES_MAX
}

/// Versions, and the pairs of their context with their ages, roughly.
fn decoded_bytes(header: &Header) -> usize {
    const VERSION_BYTES: usize = 96;
    const PAIR_BYTES: usize = 48;
    match header {
        Header::Lww(_) => 0,
        Header::Siblings(siblings) => {
            VERSION_BYTES * siblings.versions().len() + PAIR_BYTES * siblings.context().len()
        }
    }
}
