//! Large collections, whose elements are stored and sent apart from their head.
//!
//! The encoded form of a large collection is a *stub*: its head, its type, its size, and the node that can supply the
//! elements. A decoded stub has no elements. It can still be compared with other objects, because equal heads mean
//! equal elements. An [`Assembly`] restores the elements from one of three sources:
//!
//! | file | source |
//! |---|---|
//! | `delta` | the state before a write, and the changes of that write |
//! | `page` | pages from another node, which leave out the elements that the receiver has |
//! | `rows` | one row on disk for each element |
//!
//! `changes` merges a delta into a copy with concurrent writes.
//! `damaged` merges copies that may have lost rows.

mod assembly;
mod changes;
mod damaged;
mod delta;
mod page;
mod rows;
#[cfg(test)]
mod tests;

pub use assembly::Assembly;
pub(super) use assembly::allows;
pub use damaged::{DamagedCopies, MergeProgress};
pub(super) use delta::rename_delta;
pub use page::PageResult;
pub use rows::{AddedRow, Row, RowChanges, RowName};
pub(super) use rows::{ROW_FORMAT, RowCodec, SequenceEncoder};

use std::sync::{Arc, Weak};

use bytes::{BufMut, Bytes};

use super::element::WriteId;
use super::field_expiry::FieldDeadlines;
use super::head::Head;
use super::{Collection, Kind, Outline, State, Storage};
use crate::NodeId;
use crate::codec::{DecodeError, Put, Reader};

/// The types that can be large. A stub names its type by the position in this list.
const KINDS: [Kind; 6] =
    [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List, Kind::Stream, Kind::Bitmap];

/// A stub adds this to its type if the rows are pages. It is written from feature level 3 on.
const PAGED: usize = 8;

/// The approximate memory that a decoded element takes in addition to its bytes.
const DECODED_ELEMENT_BYTES: u64 = 200;

/// The size of a collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The number of elements.
    pub elements: u64,
    /// The bytes of their names and values, and about 12 more for each element.
    pub bytes: u64,
}

impl Size {
    /// Returns the approximate memory that the decoded elements take.
    pub fn memory_bytes(self) -> u64 {
        self.bytes.saturating_add(self.elements.saturating_mul(DECODED_ELEMENT_BYTES))
    }
}

/// Where the elements of a large collection are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    /// The node that can supply them.
    pub node: NodeId,
    /// Identifies their rows on that node's disk. It is 0 if the stub does not come from a disk.
    pub rows: u128,
    /// Whether that node keeps them in pages.
    pub is_paged: bool,
}

#[derive(Debug)]
pub(super) struct Large {
    size: Size,
    location: Location,
    /// The same collection with its elements, if they are in memory.
    pub(super) whole: Option<Collection>,
    /// The delta that arrived with the stub. It is empty if there was none.
    delta: Bytes,
}

/// Refers to a collection without keeping its elements in memory.
#[derive(Clone, Debug)]
pub struct WeakCollection(Weak<State>);

impl WeakCollection {
    /// Returns the collection, if it is still in use.
    pub fn upgrade(&self) -> Option<Collection> {
        self.0.upgrade().map(Collection)
    }
}

impl Collection {
    pub(super) fn large(&self) -> Option<&Large> {
        if let Storage::Large(large) = &self.0.storage { Some(large) } else { None }
    }

    /// Whether it is encoded as a stub.
    pub fn is_large(&self) -> bool {
        self.large().is_some()
    }

    /// Whether its type allows it to be large. An empty collection is never large.
    pub fn can_be_large(&self) -> bool {
        self.kind().is_some_and(|kind| KINDS.contains(&kind))
    }

    /// Whether its elements are in memory or [paged](Self::is_paged). Only a large collection can lack them.
    pub fn has_elements(&self) -> bool {
        self.large().is_none_or(|large| large.whole.is_some())
    }

    /// Returns its size, including hidden elements. This takes O(n), unless it is large.
    pub fn size(&self) -> Size {
        if let Some(large) = self.large() {
            return large.size;
        }
        let elements = self.elements();
        if self.is_paged() {
            return Size { elements: elements.len() as u64, bytes: elements.summary().bytes };
        }
        Size { elements: elements.len() as u64, bytes: elements.iter().map(|it| it.bytes()).sum() }
    }

    /// Whether it has seen every write that `other` has seen. This compares only the heads.
    pub fn has_seen(&self, other: &Self) -> bool {
        self.0.head.covers(&other.0.head)
    }

    /// Returns where its elements are, if it is large.
    pub fn location(&self) -> Option<Location> {
        self.large().map(|large| large.location)
    }

    /// Returns a reference that does not keep it in memory.
    pub fn downgrade(&self) -> WeakCollection {
        WeakCollection(Arc::downgrade(&self.0))
    }

    /// Returns an equal, large collection whose elements `node` supplies. This takes O(n).
    #[must_use]
    pub fn to_large(&self, node: NodeId) -> Self {
        self.with_size(self.size(), node)
    }

    /// Returns its stub, without the elements.
    #[must_use]
    pub fn to_stub(&self, location: Location) -> Self {
        self.wrapping(Large { size: self.size(), location, whole: None, delta: Bytes::new() })
    }

    fn with_size(&self, size: Size, node: NodeId) -> Self {
        let (location, whole) =
            (Location { node, rows: 0, is_paged: self.is_paged() }, Some(self.whole().clone()));
        self.wrapping(Large { size, location, whole, delta: Bytes::new() })
    }

    /// Returns the same collection with another form of its elements.
    pub(super) fn with_form(&self, whole: Self) -> Self {
        match self.large() {
            Some(large) => whole.with_size(large.size, large.location.node),
            None => whole,
        }
    }

    /// Returns a stub that serves only for comparisons.
    pub(crate) fn without_elements(&self) -> Self {
        self.to_stub(Location { node: NodeId(0), rows: 0, is_paged: false })
    }

    fn wrapping(&self, large: Large) -> Self {
        assert!(self.can_be_large(), "this type of collection is always stored whole");
        let State { ref head, rank, digest, outline, .. } = *self.0;
        let storage = Storage::Large(Box::new(large));
        Self(Arc::new(State { head: head.clone(), rank, digest, outline, storage }))
    }

    /// Returns the form that holds the elements. They must be in memory.
    pub fn whole(&self) -> &Self {
        let Some(large) = self.large() else { return self };
        large.whole.as_ref().expect("the caller has checked that the elements are in memory")
    }

    /// Writes the fields of a stub that follow its head.
    pub(super) fn put_stub(&self, bytes: &mut Vec<u8>, large: &Large) {
        let kind = KINDS.iter().position(|&kind| Some(kind) == self.kind());
        let form = if large.location.is_paged { PAGED } else { 0 };
        bytes.put_varint((kind.expect("only these types are large") + form) as u64);
        bytes.put_varint(large.size.elements);
        bytes.put_varint(large.size.bytes);
        bytes.put_u64(large.location.node.0);
        bytes.put_u128(large.location.rows);
        if self.kind() == Some(Kind::Hash) {
            self.0.outline.fields.put(bytes);
        }
    }

    /// Decodes the output of [`Self::put_stub`]. A delta may follow it, which is validated when it is applied.
    pub(super) fn decode_stub(
        mut reader: Reader,
        head: Head,
        expires_ms: u64,
    ) -> Result<Self, DecodeError> {
        let tag = reader.count("type of a large collection", 2 * PAGED - 1)?;
        let kind =
            *KINDS.get(tag % PAGED).ok_or(DecodeError::Invalid("type of a large collection"))?;
        let (elements, bytes) = (reader.varint("element count")?, reader.varint("element bytes")?);
        let (node, rows) = (NodeId(reader.u64("source node")?), reader.u128("id of the rows")?);
        let fields = match kind {
            Kind::Hash => FieldDeadlines::decode(&mut reader)?,
            _ => FieldDeadlines::default(),
        };
        let (size, location) =
            (Size { elements, bytes }, Location { node, rows, is_paged: tag >= PAGED });
        let large = Large { size, location, whole: None, delta: reader.rest() };
        let newest = head.rank().own;
        let id = WriteId { time: newest.written, actor: newest.dot.actor };
        let outline = Outline { kind: Some((id, kind)), expires_ms, fields };
        Ok(Self::new(head, outline, Storage::Large(Box::new(large))))
    }
}
