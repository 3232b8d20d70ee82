//! One key or function library on its way from a source to the cluster.

use std::fmt;

use moim_api::record::{Bytes, KeyRecord};
use moim_commands::Content;
use moim_commands::payload::DumpError;

use super::large::LargeValue;
use super::packed::Packed;
use crate::text;
use crate::value::{self, VALUE_BYTES_MAX};

/// A key or a function library, and where it comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The database or namespace. It is empty if a row names none, and for a library.
    pub(crate) namespace: String,
    /// The place in a file.
    pub(crate) place: Option<Place>,
    pub(crate) item: Item,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Item {
    /// A key to write or to delete.
    Record(KeyRecord),
    /// A collection that is read in pieces.
    Large(LargeValue),
    /// A key whose deadline has passed.
    Expired(Bytes),
    /// A key that cannot be imported.
    Unsupported { key: Bytes, reason: &'static str, detail: String },
    /// The code of a function library.
    Library(Bytes),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Line(u64),
    Offset(u64),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, "line {line}"),
            Self::Offset(offset) => write!(f, "offset {offset}"),
        }
    }
}

impl Item {
    /// The reason for a key that the source does not show. The import knows nothing about its value.
    pub(super) const UNREADABLE: &str = "not readable for the source's user";

    /// A key with one value, without the parts that have expired.
    pub(super) fn of(key: Bytes, content: Content, expires_ms: u64, now_ms: u64) -> Self {
        let content = value::without_expired_fields(content, now_ms);
        let Some(content) = content.filter(|_| !value::has_expired(expires_ms, now_ms)) else {
            return Self::Expired(key);
        };
        let bytes = value::encode(&content);
        Self::of_record(KeyRecord::new(key, value::type_of(&content), bytes, expires_ms))
    }

    /// A large collection, unless it has expired or cannot be divided into pieces.
    pub(super) fn of_packed(
        key: Bytes,
        packed: Packed,
        expires_ms: u64,
        now_ms: u64,
    ) -> Result<Self, DumpError> {
        if value::has_expired(expires_ms, now_ms) {
            return Ok(Self::Expired(key));
        }
        match LargeValue::new(key.clone(), packed, expires_ms) {
            Err(DumpError::TooLong) => Ok(Self::too_large(key)),
            result => result.map(Self::Large),
        }
    }

    /// A record, unless it is too large to be sent.
    pub(super) fn of_record(record: KeyRecord) -> Self {
        if record.bytes() > VALUE_BYTES_MAX {
            Self::too_large(record.key)
        } else {
            Self::Record(record)
        }
    }

    pub(super) fn too_large(key: Bytes) -> Self {
        let limit = text::bytes(VALUE_BYTES_MAX as u64);
        let detail = format!("the value has more than {limit}; split it over several keys");
        Self::Unsupported { key, reason: "too large", detail }
    }

    pub(super) fn of_unsupported_type(key: Bytes, detail: String) -> Self {
        Self::Unsupported { key, reason: "unsupported type", detail }
    }

    pub(super) fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Record(KeyRecord { key, .. })
            | Self::Large(LargeValue { record: KeyRecord { key, .. }, .. })
            | Self::Expired(key)
            | Self::Unsupported { key, .. } => Some(key),
            Self::Library(_) => None,
        }
    }

    /// Like [`Self::bytes`], but with the elements of a large collection.
    pub(super) fn source_bytes(&self) -> usize {
        if let Self::Large(value) = self { value.bytes } else { self.bytes() }
    }

    /// The bytes that are sent to the cluster. A large collection counts its parts later.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Record(record) | Self::Large(LargeValue { record, .. }) => record.bytes(),
            Self::Expired(key) | Self::Unsupported { key, .. } => key.len(),
            Self::Library(code) => code.len(),
        }
    }
}

/// Identifies a key among those of all namespaces. No id is the start of another, so ids that are followed by more
/// bytes still sort next to each other. The ids of one namespace also sort together.
pub(crate) fn id(namespace: &str, key: &[u8]) -> Vec<u8> {
    let mut id = Vec::with_capacity(namespace.len() + key.len() + 40);
    for part in [namespace.as_bytes(), key] {
        id.extend(u32::try_from(part.len()).expect("keys have less than 4 GiB").to_be_bytes());
        id.extend(part);
    }
    id
}

/// Splits bytes that begin with an [`id`] into the namespace, the key and the rest.
pub(crate) fn split_id(bytes: &[u8]) -> Option<(&str, &[u8], &[u8])> {
    fn part(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        let (length, rest) = bytes.split_first_chunk()?;
        rest.split_at_checked(u32::from_be_bytes(*length) as usize)
    }
    let (namespace, rest) = part(bytes)?;
    let (key, rest) = part(rest)?;
    Some((str::from_utf8(namespace).ok()?, key, rest))
}
