//! A *delta* is the difference that one write makes to a large collection. It follows the stub of the new state.
//!
//! It names the earlier state by its digest, and the removed elements by their ranks in that state. It therefore applies
//! only to exactly that state. The delta of a [rename](super::super::rename) applies to a state of the old key.
//!
//! A *mergeable* delta also has the earlier head, and names the removed elements. It applies to
//! every copy that has seen the earlier state (see `changes`).

use std::ops::Range;

use bytes::{BufMut, Bytes};

use super::super::Collection;
use super::super::head::Head;
use super::super::tree::Changes;
use super::assembly::{decode_list, put_list};
use super::changes::{NamedChanges, encode_names};
use super::{Assembly, Size};
use crate::NodeId;
use crate::codec::{DecodeError, Put, Reader};

/// The first byte of a delta.
const NEW: u8 = 0;
const CHANGED: u8 = 1;
const RENAMED: u8 = 2;
const MERGEABLE: u8 = 3;

/// A mergeable delta names at most this many removed ranges.
const NAMED_RANGES_MAX: usize = 4_096;

impl Collection {
    /// Returns an equal, large collection whose elements `node` supplies, and its stub followed by the delta from
    /// `before`. Without `before`, the delta has all elements. A delta that adds more than `bytes_max` is left out.
    ///
    /// If this collection was made from `before`, this takes O(log n) for each changed element.
    pub fn large_after(
        &self,
        before: Option<&Self>,
        node: NodeId,
        bytes_max: u64,
    ) -> (Self, Bytes) {
        self.with_delta(before, node, bytes_max, false)
    }

    /// Like [`Self::large_after`], but the delta is mergeable unless its removals are too many.
    pub fn mergeable_after(&self, before: &Self, node: NodeId, bytes_max: u64) -> (Self, Bytes) {
        self.with_delta(Some(before), node, bytes_max, true)
    }

    fn with_delta(
        &self,
        before: Option<&Self>,
        node: NodeId,
        bytes_max: u64,
        is_mergeable: bool,
    ) -> (Self, Bytes) {
        if let Some(delta) = self.paged().and_then(|it| it.rename_delta.as_ref()) {
            let large = self.to_large(node);
            let encoded = [&large.encode()[..], delta].concat();
            return (large, encoded.into());
        }
        let (old, new) = (before.map_or_default(Self::elements), self.elements());
        let changes = old.changes_to(&new);
        let added_bytes: u64 = changes.added.iter().map(|it| it.bytes()).sum();
        let bytes = if self.is_paged() || before.is_some_and(Self::is_paged) {
            self.size().bytes
        } else {
            let removed_bytes: u64 = old.ranked(&changes.removed).map(|(_, it)| it.bytes()).sum();
            before.map_or(0, |before| before.size().bytes) + added_bytes - removed_bytes
        };
        let large = self.with_size(Size { elements: new.len() as u64, bytes }, node);
        let stub = large.encode();
        if added_bytes > bytes_max {
            return (large, stub);
        }
        let mut encoded = Vec::with_capacity(stub.len() + 64);
        encoded.put_slice(&stub);
        if let Some(before) = before {
            let names = (is_mergeable && changes.removed.len() <= NAMED_RANGES_MAX)
                .then(|| encode_names(before, &self.0.head, &changes.removed))
                .filter(|names| names.len() as u64 <= bytes_max - added_bytes);
            encoded.put_u8(if names.is_some() { MERGEABLE } else { CHANGED });
            encoded.put_u128(before.digest());
            if let Some(names) = names {
                encoded.put_length_prefixed(&names);
            }
        } else {
            encoded.put_u8(NEW);
        }
        put_ranks(&mut encoded, changes.removed);
        put_list(&mut encoded, &self.0.head, changes.added);
        (large, encoded.into())
    }

    /// Whether it is the result of renaming a paged collection, and has not been stored.
    pub fn is_renamed(&self) -> bool {
        self.large().is_some_and(|large| large.delta.first() == Some(&RENAMED))
            || self.base_version().is_some_and(|base| base.is_renamed)
    }

    /// Returns the digest of the state to which this stub's delta applies.
    pub fn digest_before_delta(&self) -> Option<u128> {
        let [CHANGED..=MERGEABLE, rest @ ..] = &self.large()?.delta[..] else { return None };
        rest.first_chunk().copied().map(u128::from_be_bytes)
    }

    /// Whether this stub has arrived with a mergeable delta.
    pub fn has_mergeable_delta(&self) -> bool {
        self.large().is_some_and(|large| large.delta.first() == Some(&MERGEABLE))
    }

    /// Returns the join of `copy` and this stub's state, whose elements `node` then supplies.
    ///
    /// Returns `None` without a valid mergeable delta, or if the copy has not seen the delta's base.
    /// It also declines a removal that is too large for one turn, and a result that cannot be large.
    pub fn merge_delta(&self, copy: &Self, node: NodeId) -> Option<Self> {
        if !self.has_mergeable_delta() {
            return None;
        }
        let reader = Reader::new(self.large()?.delta.slice(1..));
        decode_mergeable(reader, &self.0.head).ok()?.merge(copy, self, node)
    }

    /// Applies the delta that arrived with this stub. `find` returns the state with a digest. The result is `None` if
    /// there is no delta, if `find` has no such state, or if the delta is invalid.
    pub fn apply_delta(&self, find: impl FnOnce(u128) -> Option<Self>) -> Option<Assembly> {
        let mut reader = Reader::new(self.large()?.delta.clone());
        let form = reader.u8("delta flag").ok().filter(|form| *form <= MERGEABLE)?;
        let before = match form {
            NEW => None,
            _ => Some(find(reader.u128("digest before a delta").ok()?)?),
        };
        if form == MERGEABLE {
            reader.slice("names in a delta").ok()?;
        }
        let mut assembly = Assembly::new(self, before.as_ref());
        let ranges = || reader.clone().count("number of removed ranges", usize::MAX).unwrap_or(0);
        if let Some(old) = before.as_ref().and_then(Self::paged)
            && old.is_large_removal(&old.elements, self.size().elements.try_into().ok()?, ranges)
        {
            let (mut assembly, reader) = (assembly.clone(), reader.clone());
            let apply = move || {
                assembly.add_changes(reader, form).ok()?;
                // The tree keeps its summaries, so the caller need not compute them.
                assembly.elements.summary();
                Some(assembly)
            };
            if let Some(applied) = old.next.get(&old.lineage().base, self.digest(), apply) {
                return applied;
            }
        }
        assembly.add_changes(reader, form).ok().map(|()| assembly)
    }
}

impl Assembly {
    fn add_changes(&mut self, mut reader: Reader, form: u8) -> Result<(), DecodeError> {
        let (mut end, mut ranks) = (0, Vec::new());
        for _ in 0..reader.varint("number of removed ranges")? {
            let start = end + reader.count("kept elements", self.elements.len() - end)?;
            end = start + reader.count("removed elements", self.elements.len() - start)?;
            ranks.push(start..end);
        }
        let added = decode_list(reader, &self.head)?;
        if form == RENAMED {
            return self.rename(ranks, added);
        }
        self.remove_ranges(ranks);
        self.insert_written(added)
    }
}

fn decode_mergeable(mut reader: Reader, head: &Head) -> Result<NamedChanges, DecodeError> {
    let digest = reader.u128("digest before a delta")?;
    let names = reader.slice("names in a delta")?;
    for _ in 0..reader.varint("number of removed ranges")? {
        reader.varint("kept elements")?;
        reader.varint("removed elements")?;
    }
    NamedChanges::decode(names, head, digest, decode_list(reader, head)?)
}

/// Encodes the delta of a rename. `source` is the digest of the old key's state.
pub(in crate::object::collection) fn rename_delta(
    source: u128,
    changes: Changes<'_>,
    head: &Head,
) -> Bytes {
    let mut encoded = vec![RENAMED];
    encoded.put_u128(source);
    put_ranks(&mut encoded, changes.removed);
    put_list(&mut encoded, head, changes.added);
    encoded.into()
}

/// Writes ascending ranges of ranks: for each, the distance from the previous range and its length.
fn put_ranks(bytes: &mut Vec<u8>, ranges: Vec<Range<usize>>) {
    bytes.put_varint(ranges.len() as u64);
    let mut end = 0;
    for range in ranges {
        bytes.put_varint((range.start - end) as u64);
        bytes.put_varint(range.len() as u64);
        end = range.end;
    }
}
