//! A collection as a list of elements, and its division into parts.

use std::cmp::Reverse;
use std::ops::Range;

use bytes::Bytes;
use moim_core::object::{Bitmap, BlockWrite, Size};

use super::{Destination, Edit, Element, Operation, Part, Step, Unfinished};
use crate::{Content, Contents, Kind, OwnedArguments};

/// The bytes that a stored element counts in addition to its name and value, and those that a score adds.
const ELEMENT_BYTES: u64 = 12;
const SCORE_BYTES: u64 = 8;

/// The elements of a collection that is about to be written.
#[derive(Debug)]
pub struct Elements {
    pub(super) kind: Kind,
    pub(super) all: Vec<Element>,
}

/// The parts of a collection. Equal elements and equal limits give equal parts.
#[derive(Debug)]
pub struct Parts {
    token: u64,
    ranges: Vec<Range<usize>>,
}

impl Element {
    /// Converts a stored element. An item does not get its rank.
    pub(super) fn of_stored(stored: &moim_core::object::Element, kind: Kind) -> Self {
        let number =
            if kind == Kind::SortedSet { stored.score().to_bits() } else { stored.expires_ms() };
        Self { name: stored.name().clone(), value: stored.value().clone(), number }
    }

    pub(super) fn bytes(&self, kind: Kind) -> u64 {
        let score_bytes = if kind == Kind::SortedSet { SCORE_BYTES } else { 0 };
        ELEMENT_BYTES + score_bytes + (self.name.len() + self.value.len()) as u64
    }
}

impl Elements {
    /// Returns the elements of a collection, or `None` for a string.
    pub fn of(content: Content) -> Option<Self> {
        let element = |name, value, number| Element { name, value, number };
        let (kind, all) = match content {
            Content::String(_) => return None,
            Content::List(items) => {
                let item = |(value, rank)| element(Bytes::new(), value, rank);
                (Kind::List, items.into_iter().zip(0..).map(item).collect())
            }
            Content::Set(members) => {
                (Kind::Set, members.into_iter().map(|it| element(it, Bytes::new(), 0)).collect())
            }
            Content::SortedSet(members) => {
                // Adding zero turns a score of -0 into 0, as the commands of sorted sets do.
                let member = |(name, score): (Bytes, f64)| {
                    element(name, Bytes::new(), (score + 0.0).to_bits())
                };
                (Kind::SortedSet, members.into_iter().map(member).collect())
            }
            Content::Hash(fields) => {
                (Kind::Hash, fields.into_iter().map(|it| element(it.0, it.1, 0)).collect())
            }
            Content::ExpiringHash(mut fields) => {
                // The first part has the field that expires last. Otherwise the hash could expire before its last part.
                fields.sort_by_key(|field| Reverse(field.2.wrapping_sub(1)));
                (Kind::Hash, fields.into_iter().map(|it| element(it.0, it.1, it.2)).collect())
            }
            Content::Stream(stream) => (Kind::Stream, stored_elements(stream.contents())),
        };
        Some(Self { kind, all })
    }

    /// Returns the blocks of a string that is stored as a bitmap, unless it is too long for one.
    pub fn of_bitmap(string: &[u8]) -> Option<Self> {
        let bitmap = (string.len() <= Bitmap::BYTES_MAX)
            .then(|| Bitmap::of_string(string, BlockWrite::Replaces))?;
        Some(Self { kind: Kind::Bitmap, all: stored_elements(&bitmap.into_contents()) })
    }

    /// Encodes the elements for [`SavedPart`](super::SavedPart)s. In a list, they follow `earlier_items`.
    pub fn saved_parts(&self, full: Size, earlier_items: u64) -> impl Iterator<Item = Bytes> {
        let shift = if self.kind == Kind::List { earlier_items } else { 0 };
        self.parts(full).ranges.into_iter().map(move |ranks| {
            let mut out = Vec::new();
            for element in &self.all[ranks] {
                Edit::Put(Element { number: element.number + shift, ..element.clone() })
                    .put(&mut out);
            }
            out.into()
        })
    }

    /// The type of the collection.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// The size that the collection has when it is stored.
    pub fn size(&self) -> Size {
        let bytes = self.all.iter().map(|element| element.bytes(self.kind)).sum();
        Size { elements: self.all.len() as u64, bytes }
    }

    /// The bytes that the largest element counts against the limit of a pair.
    pub fn largest_bytes(&self) -> u64 {
        self.all.iter().map(|element| element.bytes(self.kind)).max().unwrap_or(0)
    }

    /// Whether it is a hash whose fields have all expired.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.kind == Kind::Hash && self.all.iter().all(|it| (1..=now_ms).contains(&it.number))
    }

    /// Divides the elements. A part ends as soon as it has the elements or the bytes of `full`.
    pub fn parts(&self, full: Size) -> Parts {
        let (mut ranges, mut hashed) = (Vec::new(), Vec::new());
        let (mut start, mut bytes, mut token) = (0, 0, self.kind as u64);
        for (element, end) in self.all.iter().zip(1..) {
            let [name, value] =
                [&element.name, &element.value].map(|it| moim_core::fingerprint(it));
            hashed.extend([name, value, element.number].map(u64::to_le_bytes));
            bytes += element.bytes(self.kind);
            if (end - start) as u64 >= full.elements || bytes >= full.bytes || end == self.all.len()
            {
                hashed.push(token.to_le_bytes());
                token = moim_core::fingerprint(hashed.as_flattened());
                ranges.push(start..end);
                (start, bytes) = (end, 0);
                hashed.clear();
            }
        }
        Parts { token: token & Unfinished::TOKEN_MAX, ranges }
    }

    /// The operation that writes the part with this index. `expires_ms` is the deadline of the whole value.
    pub fn part(
        &self,
        key: &[u8],
        parts: &Parts,
        index: usize,
        expires_ms: u64,
        destination: Destination,
    ) -> OwnedArguments {
        let is_last = index + 1 == parts.count();
        let step =
            Step::Part(Part { token: parts.token, index: index as u64, is_last, destination });
        let edits = self.all[parts.ranges[index].clone()].iter().cloned().map(Edit::Put).collect();
        Operation { kind: self.kind, step, expires_ms, edits }.command(key)
    }
}

impl Parts {
    /// The number of parts.
    pub fn count(&self) -> usize {
        self.ranges.len()
    }
}

pub(super) fn stored_elements(contents: &Contents) -> Vec<Element> {
    contents.range(0..contents.len()).map(|it| Element::of_stored(it, contents.kind())).collect()
}
