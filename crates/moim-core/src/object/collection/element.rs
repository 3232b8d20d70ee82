//! An element of a collection: a field, a member, an item, a record of a stream or the deadline. Elements are
//! immutable. A write that changes one removes it and adds another.

use std::cmp::Ordering;

use bytes::Bytes;

use super::counter::Merge;
use super::place::Place;
use super::sum::{Moment, Sum};
use crate::clock::{Actor, Dot, Hlc};
use crate::object::Stamp;

/// The bytes that an element counts, in addition to its name and value.
const OVERHEAD_BYTES: u64 = 12;

/// The type of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Fields with values.
    Hash,
    /// Members.
    Set,
    /// Members with scores.
    SortedSet,
    /// Items in order.
    List,
    /// Entries and consumer groups.
    Stream,
    /// The blocks of a large bitmap, which clients see as a string.
    Bitmap,
    /// A number, small bitmap or `HyperLogLog` that clients see as a string.
    Counter,
}

/// Identifies one write to a collection. All elements that the write adds have this id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WriteId {
    pub(super) time: Hlc,
    pub(super) actor: Actor,
}

impl WriteId {
    /// The id of elements that a command has added and that are not written yet.
    pub(super) fn pending() -> Self {
        Self { time: Hlc::from_u64(u64::MAX), actor: Dot::LAST.actor }
    }

    /// Returns the stamp by which the write is compared with versions.
    pub(super) fn stamp(self) -> Stamp {
        Stamp { written: self.time, dot: Dot { actor: self.actor, counter: Dot::COUNTER_MAX } }
    }

    /// Returns the tiebreak for the list places that the write creates. It is part of the disk format.
    pub(super) fn tiebreak(self) -> u64 {
        let Actor { node, epoch } = self.actor;
        let words = [self.time.as_u64(), node.0, epoch.run, epoch.serial.into()];
        crate::fingerprint(words.map(u64::to_be_bytes).as_flattened()).clamp(1, u64::MAX - 1)
    }
}

/// A float that is never NaN. Two of them are equal if their bits are.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Float(pub(super) f64);

impl PartialEq for Float {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

impl Eq for Float {}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Body {
    /// The ordinal tells the order in which the fields of a hash were first set. The field's own deadline is in
    /// Unix milliseconds, or 0 for none.
    Field {
        name: Bytes,
        value: Bytes,
        ordinal: u64,
        expires_ms: u64,
    },
    Member {
        name: Bytes,
    },
    Scored {
        name: Bytes,
        score: Float,
    },
    Item {
        place: Place,
        value: Bytes,
    },
    /// A part of a stream. The module `stream` defines its name and value.
    Record {
        name: Bytes,
        value: Bytes,
    },
    /// A part of a large bitmap. The module `bitmap` defines its name and value.
    Block {
        name: Bytes,
        value: Bytes,
    },
    /// The string of a counter. Its deadline counts only if the collection has no [`Body::Deadline`].
    Counter {
        value: Bytes,
        created_ms: u64,
        expires_ms: u64,
        merge: Merge,
    },
    /// The removal of a field, score or counter. The module `receipt` explains it.
    Receipt {
        kind: Kind,
        name: Bytes,
    },
    /// A write that found the key expired, with the newest write and the deadline that it read. The module `restart`
    /// explains it.
    Restart {
        seen: Hlc,
        expired_ms: u64,
    },
    /// The deadline of the whole key in Unix milliseconds, or 0 for none. The module `refresh`
    /// explains `changed`.
    Deadline {
        expires_ms: u64,
        changed: Option<Moment>,
    },
}

/// The identity of an element for readers. Concurrent writes can leave several elements with the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key<'element> {
    Field(&'element [u8]),
    Member(&'element [u8]),
    Scored(&'element [u8]),
    Item(&'element Place),
    Record(&'element [u8]),
    Block(&'element [u8]),
    Counter,
    Receipt(Kind, &'element [u8]),
    Restart,
    Deadline,
}

/// A field of a hash, a member of a set or sorted set, or an item of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Element {
    pub(super) id: WriteId,
    pub(super) body: Body,
    /// The increments that the value or score includes.
    pub(super) sum: Option<Box<Sum>>,
}

static NO_BYTES: Bytes = Bytes::new();

impl Element {
    pub(super) fn pending(body: Body) -> Self {
        Self { id: WriteId::pending(), body, sum: None }
    }

    /// Whether a command has added the element, and it is not written yet.
    pub(super) fn is_pending(&self) -> bool {
        self.id == WriteId::pending()
    }

    /// Returns the name of a field or member. An item has an empty name.
    pub fn name(&self) -> &Bytes {
        match &self.body {
            Body::Field { name, .. }
            | Body::Member { name }
            | Body::Scored { name, .. }
            | Body::Receipt { name, .. }
            | Body::Block { name, .. }
            | Body::Record { name, .. } => name,
            Body::Item { .. }
            | Body::Counter { .. }
            | Body::Restart { .. }
            | Body::Deadline { .. } => &NO_BYTES,
        }
    }

    /// Returns the value of a field or item. A member has an empty value.
    pub fn value(&self) -> &Bytes {
        match &self.body {
            Body::Field { value, .. }
            | Body::Item { value, .. }
            | Body::Record { value, .. }
            | Body::Block { value, .. }
            | Body::Counter { value, .. } => value,
            Body::Member { .. }
            | Body::Scored { .. }
            | Body::Receipt { .. }
            | Body::Restart { .. }
            | Body::Deadline { .. } => &NO_BYTES,
        }
    }

    /// Returns the score of a member of a sorted set, and 0 for other elements.
    pub fn score(&self) -> f64 {
        if let Body::Scored { score, .. } = self.body { score.0 } else { 0.0 }
    }

    /// Returns a number that is higher for fields that were added to their hash later, and 0 for other elements.
    pub fn ordinal(&self) -> u64 {
        if let Body::Field { ordinal, .. } = self.body { ordinal } else { 0 }
    }

    /// Returns the deadline of a field in Unix milliseconds. It is 0 if the field has none, and for other elements.
    pub fn expires_ms(&self) -> u64 {
        if let Body::Field { expires_ms, .. } = self.body { expires_ms } else { 0 }
    }

    /// Returns how concurrent changes of its value combine.
    pub(super) fn merge(&self) -> Merge {
        if let Body::Counter { merge, .. } = self.body { merge } else { Merge::Sum }
    }

    /// Whether it is a number that includes increments.
    pub(super) fn is_incremented(&self) -> bool {
        self.merge() == Merge::Sum && self.sum.as_ref().is_some_and(|sum| !sum.shares.is_empty())
    }

    pub(super) fn place(&self) -> Option<&Place> {
        if let Body::Item { place, .. } = &self.body { Some(place) } else { None }
    }

    pub(super) fn key(&self) -> Key<'_> {
        match &self.body {
            Body::Field { name, .. } => Key::Field(name),
            Body::Member { name } => Key::Member(name),
            Body::Scored { name, .. } => Key::Scored(name),
            Body::Item { place, .. } => Key::Item(place),
            Body::Record { name, .. } => Key::Record(name),
            Body::Block { name, .. } => Key::Block(name),
            Body::Counter { .. } => Key::Counter,
            Body::Receipt { kind, name } => Key::Receipt(*kind, name),
            Body::Restart { .. } => Key::Restart,
            Body::Deadline { .. } => Key::Deadline,
        }
    }

    /// Returns the type of collection that has such elements, or `None` if readers never see the element.
    pub(super) fn kind(&self) -> Option<Kind> {
        match self.body {
            Body::Field { .. } => Some(Kind::Hash),
            Body::Member { .. } => Some(Kind::Set),
            Body::Scored { .. } => Some(Kind::SortedSet),
            Body::Item { .. } => Some(Kind::List),
            Body::Record { .. } => Some(Kind::Stream),
            Body::Block { .. } => Some(Kind::Bitmap),
            Body::Counter { .. } => Some(Kind::Counter),
            Body::Receipt { .. } | Body::Restart { .. } | Body::Deadline { .. } => None,
        }
    }

    /// The order in which a collection stores its elements.
    pub(super) fn storage_order(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key()).then_with(|| self.id.cmp(&other.id))
    }

    /// Whether the element is also kept in [`Self::score_order`].
    pub(super) fn is_indexed(&self) -> bool {
        match self.body {
            Body::Record { .. } => super::stream::is_pending(self),
            Body::Field { expires_ms, .. } => expires_ms != 0,
            _ => self.kind() == Some(Kind::SortedSet),
        }
    }

    /// Whether scans return the element.
    pub(super) fn is_scanned(&self) -> bool {
        matches!(self.kind(), Some(Kind::Hash | Kind::Set | Kind::SortedSet))
    }

    /// Returns a small element that has the same place in every order, and follows all elements with its key. It shares no
    /// memory with this one.
    pub(super) fn separator(&self) -> Self {
        let name = Bytes::copy_from_slice(self.name());
        let body = match self.body {
            Body::Field { expires_ms, .. } => {
                Body::Field { name, value: Bytes::new(), ordinal: 0, expires_ms }
            }
            Body::Member { .. } => Body::Member { name },
            Body::Scored { score, .. } => Body::Scored { name, score },
            Body::Item { ref place, .. } => {
                Body::Item { place: place.clone(), value: Bytes::new() }
            }
            Body::Record { .. } => {
                Body::Record { name, value: super::stream::separator_value(self) }
            }
            Body::Block { .. } => Body::Block { name, value: Bytes::new() },
            Body::Counter { merge, .. } => {
                Body::Counter { value: Bytes::new(), created_ms: 0, expires_ms: 0, merge }
            }
            Body::Receipt { kind, .. } => Body::Receipt { kind, name },
            Body::Restart { .. } | Body::Deadline { .. } => self.body.clone(),
        };
        let needs_sum = matches!(body, Body::Counter { .. } | Body::Receipt { .. });
        Self { sum: self.sum.as_ref().filter(|_| needs_sum).cloned(), ..Self::pending(body) }
    }

    /// The order of a sorted set. As in Redis, the scores 0 and -0 are equal. The pending entries of a stream are ordered
    /// by their consumers instead, and the fields of a hash by their deadlines.
    pub(super) fn score_order(&self, other: &Self) -> Ordering {
        if let Body::Record { .. } = self.body {
            return super::stream::owner_order(self, other);
        }
        let by_score = self.score().partial_cmp(&other.score()).expect("a score is never NaN");
        let by_score = by_score.then_with(|| self.expires_ms().cmp(&other.expires_ms()));
        by_score.then_with(|| self.name().cmp(other.name()))
    }

    /// Returns the bytes that the element counts against limits. This is close to its encoded size.
    pub(super) fn bytes(&self) -> u64 {
        let extra = match &self.body {
            Body::Scored { .. } => 8,
            Body::Item { place, .. } => 12 * place.rest.len(),
            Body::Field { .. }
            | Body::Member { .. }
            | Body::Record { .. }
            | Body::Block { .. }
            | Body::Counter { .. }
            | Body::Receipt { .. }
            | Body::Restart { .. }
            | Body::Deadline { .. } => 0,
        };
        let sum = self.sum.as_deref().map_or(0, Sum::bytes);
        OVERHEAD_BYTES + sum + (self.name().len() + self.value().len() + extra) as u64
    }
}
