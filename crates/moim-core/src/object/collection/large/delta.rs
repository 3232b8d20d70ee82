//! A *delta* is the difference that one write makes to a large collection. It follows the stub of the new state.
//!
//! It names the earlier state by its digest, and the removed elements by their ranks in that state. It therefore applies
//! only to exactly that state.

use std::ops::Range;

use bytes::{BufMut, Bytes};

use super::super::Collection;
use super::assembly::{decode_list, put_list};
use super::{Assembly, Size};
use crate::NodeId;
use crate::codec::{DecodeError, Put, Reader};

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
        let (old, new) = (before.map(Self::elements).unwrap_or_default(), self.elements());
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
        encoded.put_u8(before.is_some().into());
        if let Some(before) = before {
            encoded.put_u128(before.digest());
        }
        put_ranks(&mut encoded, changes.removed);
        put_list(&mut encoded, &self.0.head, changes.added);
        (large, encoded.into())
    }

    /// Applies the delta that arrived with this stub. `find` returns the state with a digest. The result is `None` if
    /// there is no delta, if `find` has no such state, or if the delta is invalid.
    pub fn apply_delta(&self, find: impl FnOnce(u128) -> Option<Self>) -> Option<Assembly> {
        let mut reader = Reader::new(self.large()?.delta.clone());
        let before = match reader.count("delta flag", 1).ok()? {
            0 => None,
            _ => Some(find(reader.u128("digest before a delta").ok()?)?),
        };
        let mut assembly = Assembly::new(self, before.as_ref());
        assembly.add_changes(reader).ok().map(|()| assembly)
    }
}

impl Assembly {
    fn add_changes(&mut self, mut reader: Reader) -> Result<(), DecodeError> {
        let (mut end, mut ranks) = (0, Vec::new());
        for _ in 0..reader.varint("number of removed ranges")? {
            let start = end + reader.count("kept elements", self.elements.len() - end)?;
            end = start + reader.count("removed elements", self.elements.len() - start)?;
            ranks.push(start..end);
        }
        self.remove_ranges(ranks);
        decode_list(reader, &self.head)?.into_iter().try_for_each(|element| self.insert(element))
    }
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
