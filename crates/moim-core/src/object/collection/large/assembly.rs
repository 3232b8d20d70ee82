//! Restores the elements of a stub. The input comes from peers and disks, so every element is validated (INV-9).

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::super::contents::{Elements, find};
use super::super::element::{Key, WriteId};
use super::super::head::Head;
use super::super::paged::{Lineage, Paged};
use super::super::tree::{Role, keeps_few};
use super::super::{Collection, Element, Outline, encoding, rename};
use super::Size;
use crate::NodeId;
use crate::codec::{DecodeError, Put, Reader};

const INVALID_ELEMENT: DecodeError = DecodeError::Invalid("element of a large collection");

/// A large collection whose elements are being restored.
#[derive(Clone, Debug)]
pub struct Assembly {
    pub(super) stub: Collection,
    /// The stub's head, with the number of elements that each writer has so far.
    pub(super) head: Head,
    pub(super) elements: Elements,
    bytes: u64,
    added_bytes: u64,
    /// Whether the head allows every element that was taken over from another state, provided that it lists the writer.
    is_compatible: bool,
    /// The number of leading elements that pages have confirmed.
    pub(super) confirmed: usize,
    lineage: Option<Lineage>,
}

impl Assembly {
    /// Starts to restore `stub` from the elements of `start`, which must be in memory. The result shares memory with
    /// `start`.
    pub fn new(stub: &Collection, start: Option<&Collection>) -> Self {
        let (head, is_compatible) = head_after(stub, start.map(|start| &start.0.head));
        Self {
            stub: stub.clone(),
            head,
            elements: start.map_or_default(Collection::elements),
            bytes: start.map_or(0, |start| start.size().bytes),
            added_bytes: 0,
            is_compatible,
            confirmed: 0,
            lineage: start.and_then(Collection::paged).map(Paged::lineage),
        }
    }

    /// Restores `stub` from now on, which may be another state of the collection. The elements so far stay. Pages start
    /// at the first rank again, and need only confirm those elements.
    pub fn retarget(&mut self, stub: &Collection) {
        let counted: usize = self.head.writers.iter().map(|writer| writer.elements).sum();
        let (mut head, is_compatible) = head_after(stub, Some(&self.head));
        let is_counted = counted == self.elements.len();
        // The new head may list a writer that the old one did not count.
        if !is_counted {
            head.writers.iter_mut().for_each(|writer| writer.elements = 0);
            for element in self.elements.iter() {
                if let Ok(writer) = head.position(element.id.actor) {
                    head.writers[writer].elements += 1;
                }
            }
        }
        self.is_compatible &= is_compatible && is_counted;
        (self.stub, self.head, self.confirmed) = (stub.clone(), head, 0);
    }

    /// Returns the stub.
    pub fn stub(&self) -> &Collection {
        &self.stub
    }

    /// Returns the bytes of the elements that were added since the start.
    pub fn added_bytes(&self) -> u64 {
        self.added_bytes
    }

    /// Returns the collection, whose elements `node` then supplies. The caller must compare its size with the stub's.
    pub fn finish(self, node: NodeId) -> Result<Collection, DecodeError> {
        let Self { stub, head, elements, bytes, lineage, .. } = self;
        let counted: usize = head.writers.iter().map(|writer| writer.elements).sum();
        let is_allowed = self.is_compatible || elements.iter().all(|it| allows(&head, it));
        let kind = stub.kind();
        let has_kind = if lineage.is_some() {
            kind.is_some_and(|kind| elements.summary().has_kind(kind))
        } else {
            let first = elements.partition_point(|it| it.kind().is_some() && it.kind() < kind);
            elements.get(first).is_some_and(|it| it.kind() == kind)
        };
        if counted != elements.len() || !is_allowed || !has_kind {
            return Err(DecodeError::Invalid("elements of a large collection"));
        }
        let size = Size { elements: elements.len() as u64, bytes };
        Ok(Collection::derived(head, stub.0.outline, elements, lineage, false)
            .with_size(size, node))
    }

    /// Returns the result of a merge, whose outline no stub has. Returns `None` if it cannot be large.
    pub(super) fn finish_merge(self, node: NodeId) -> Option<Collection> {
        let Self { mut head, elements, bytes, lineage, .. } = self;
        head.prune();
        let paged = lineage.map(|it| Paged::new(elements.clone(), it));
        let outline = paged.as_ref().map_or_else(|| Outline::of(&elements), Paged::outline);
        let size = Size { elements: elements.len() as u64, bytes };
        let lineage = paged.as_ref().map(Paged::lineage);
        let merged = Collection::derived(head, outline, elements, lineage, false);
        merged.can_be_large().then(|| merged.with_size(size, node))
    }

    /// Adds the elements of a write, after its removals. Many fields or members are added without
    /// reading their pages.
    pub(super) fn insert_written(&mut self, added: Vec<Element>) -> Result<(), DecodeError> {
        let is_batch = self.lineage.is_some()
            && self.elements.prefers_batch(added.len())
            && has_new_keys(&self.elements, &added);
        for element in added {
            if is_batch {
                self.count(&element)?;
                self.elements.add_later(Arc::new(element), Role::Elements);
            } else {
                self.insert(element)?;
            }
        }
        Ok(())
    }

    pub(super) fn insert(&mut self, element: impl Into<Arc<Element>>) -> Result<(), DecodeError> {
        let element = element.into();
        let rank = self.elements.partition_point(|other| other.storage_order(&element).is_lt());
        if self.elements.get(rank).is_some_and(|it| it.storage_order(&element).is_eq()) {
            return Err(INVALID_ELEMENT);
        }
        self.count(&element)?;
        self.elements.insert(rank, element);
        Ok(())
    }

    fn count(&mut self, element: &Element) -> Result<(), DecodeError> {
        let writer = self.head.position(element.id.actor).or(Err(INVALID_ELEMENT))?;
        if !allows(&self.head, element) {
            return Err(INVALID_ELEMENT);
        }
        self.head.writers[writer].elements += 1;
        self.bytes += element.bytes();
        self.added_bytes += element.bytes();
        Ok(())
    }

    /// Removes the elements in these ascending ranges. The pages within a long range are not read.
    pub(super) fn remove_ranges(&mut self, ranges: Vec<Range<usize>>) {
        let (len, removed) = (self.elements.len(), ranges.iter().map(Range::len).sum::<usize>());
        if self.lineage.is_some() && keeps_few(len, len - removed) {
            ranges.into_iter().rev().for_each(|ranks| self.elements.cut(ranks));
            return self.recount();
        }
        let (mut singles, mut cut) = (Vec::new(), 0);
        // A cut descends the tree several times, so many short ranges are removed in one pass.
        let singles_max = (2 * ranges.len()).min(64);
        for range in ranges {
            let ranks = range.start - cut..range.end - cut;
            if self.lineage.is_none() || ranks.len() <= singles_max {
                singles.extend(ranks);
                continue;
            }
            cut += ranks.len();
            self.bytes -= self.elements.summary_of(ranks.clone()).bytes;
            self.head.uncount_range(&self.elements, ranks.clone());
            self.elements.cut(ranks);
        }
        self.remove(&singles);
    }

    fn recount(&mut self) {
        self.head.recount(&self.elements);
        self.bytes = self.elements.summary().bytes;
    }

    /// Changes the elements of a collection that was renamed, and gives them all the stub's last write.
    pub(super) fn rename(
        &mut self,
        removed: Vec<Range<usize>>,
        added: Vec<Element>,
    ) -> Result<(), DecodeError> {
        let (invalid, last) = (DecodeError::Invalid("renamed collection"), self.head.rank().own);
        let id = WriteId { time: last.written, actor: last.dot.actor };
        removed.into_iter().rev().for_each(|ranks| self.elements.cut(ranks));
        for element in added {
            let (rank, None) = find(&self.elements, element.key()) else { return Err(invalid) };
            self.elements.insert(rank, Arc::new(element));
        }
        rename::can_label(&self.elements, id).then_some(()).ok_or(invalid)?;
        (self.elements, self.lineage) = rename::label(&self.elements, self.lineage.as_ref(), id);
        self.is_compatible = true;
        self.recount();
        Ok(())
    }

    /// Removes the elements with these ascending ranks.
    pub(super) fn remove(&mut self, ranks: &[usize]) {
        self.elements.remove_ranks(ranks, |element| {
            self.bytes -= element.bytes();
            self.head.uncount(element.id.actor);
        });
    }
}

/// Whether the elements that a write adds have keys that are new to those which it has left. A write
/// removes the old elements of each key, unless a restart hides them.
fn has_new_keys(left: &Elements, added: &[Element]) -> bool {
    added.is_sorted_by(|a, b| a.key() < b.key())
        && added.iter().all(|it| it.is_scanned() && it.id.time > left.summary().newest)
        && find(left, Key::Restart).1.is_none()
}

/// Returns the stub's head with the element counts of an `earlier` head. Also returns whether it allows every element of
/// the earlier head whose writer it lists.
fn head_after(stub: &Collection, earlier: Option<&Head>) -> (Head, bool) {
    let mut head = stub.0.head.clone();
    let mut is_compatible = earlier.is_none_or(|earlier| earlier.mark == head.mark);
    for writer in &mut head.writers {
        let before = earlier.and_then(|earlier| earlier.writer(writer.actor));
        writer.elements = before.map_or(0, |before| before.elements);
        is_compatible &=
            before.is_none_or(|it| it.base == writer.base && it.newest <= writer.newest);
    }
    (head, is_compatible)
}

pub(in crate::object::collection) fn allows(head: &Head, element: &Element) -> bool {
    head.writer(element.id.actor).is_some_and(|it| it.could_hold(element, head.mark))
}

/// Decodes one element. It gets an allocation of its own, so that it does not keep a whole message in memory.
pub(super) fn decode_element(encoded: &[u8], head: &Head) -> Result<Element, DecodeError> {
    let mut reader = Reader::new(Bytes::copy_from_slice(encoded));
    let (_, element) = encoding::element(&mut reader, head)?;
    reader.finish().map(|()| element)
}

/// Decodes elements until the input ends. Each has a length prefix.
pub(super) fn decode_list(mut reader: Reader, head: &Head) -> Result<Vec<Element>, DecodeError> {
    let mut elements = Vec::new();
    while reader.remaining() > 0 {
        elements.push(decode_element(&reader.slice("element")?, head)?);
    }
    Ok(elements)
}

/// Writes the input of [`decode_list`].
pub(super) fn put_list<'a>(
    bytes: &mut Vec<u8>,
    head: &Head,
    elements: impl IntoIterator<Item = &'a Arc<Element>>,
) {
    let mut encoded = Vec::new();
    for element in elements {
        encoded.clear();
        encoding::put_element(&mut encoded, head, element);
        bytes.put_length_prefixed(&encoded);
    }
}
