//! The entries of a paged collection's index for scans.
//!
//! An entry is a field whose name starts with the element's kind and the hash that scans follow. A short name of the element
//! follows. A long one is the entry's value instead, so the branches of the index stay small and fit into memory.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::super::contents::{CURSOR_BITS, scan_hash};
use super::super::element::Body;
use super::super::tree::Tree;
use super::super::{Element, Kind};

/// The bytes of the kind and the hash.
const PREFIX_BYTES: usize = 7;

/// The longest name that is part of its entry's name. A second hash stands for a longer one.
const SHORT_BYTES_MAX: usize = 64;

/// Returns the entry for a field or member.
pub(crate) fn entry(element: &Element) -> Arc<Element> {
    let (name, kind) = (element.name(), element.kind().map_or(0, |kind| kind as u64));
    let prefix = &(kind << CURSOR_BITS | scan_hash(element)).to_be_bytes()[8 - PREFIX_BYTES..];
    let (name, value) = if name.len() <= SHORT_BYTES_MAX {
        ([prefix, name].concat(), Bytes::new())
    } else {
        let hash = xxhash_rust::xxh3::xxh3_128(name).to_be_bytes();
        ([prefix, &hash].concat(), Bytes::copy_from_slice(name))
    };
    Arc::new(Element::pending(Body::Field { name: name.into(), value, ordinal: 0, expires_ms: 0 }))
}

/// Returns the kind and the hash as one number.
pub(super) fn prefix(entry: &Element) -> u64 {
    entry.name().first_chunk::<PREFIX_BYTES>().map_or(0, |prefix| {
        let mut number = [0; 8];
        number[8 - PREFIX_BYTES..].copy_from_slice(prefix);
        u64::from_be_bytes(number)
    })
}

/// Returns the hash that scans follow.
pub(crate) fn hash(entry: &Element) -> u64 {
    prefix(entry) % (1 << CURSOR_BITS)
}

/// Returns the name of an entry's field or member.
pub(crate) fn name(entry: &Element) -> &[u8] {
    if entry.value().is_empty() {
        entry.name().get(PREFIX_BYTES..).unwrap_or_default()
    } else {
        entry.value()
    }
}

/// Returns the ranks of the entries for one kind.
pub(super) fn ranks_of(kind: Kind, index: &Tree) -> Range<usize> {
    let start_of = |kind: u64| index.partition_point(|it| prefix(it) >> CURSOR_BITS < kind);
    start_of(kind as u64)..start_of(kind as u64 + 1)
}
