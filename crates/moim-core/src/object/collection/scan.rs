//! Reads the encoded elements of a small collection without building them.
//!
//! Most hashes, sets and sorted sets consist of *simple* elements, which have no sum and no deadline of their own. The
//! functions here handle only those and ordinary counters, and leave all others to `encoding`.

use std::sync::Arc;

use bytes::Bytes;

use super::element::{Body, WriteId};
use super::encoding::{
    self, TAG_BITMAP, TAG_COUNTER, TAG_DEADLINE, TAG_FIELD, TAG_HAS_SUM, TAG_MEMBER, TAG_REFRESHED,
    TAG_SCORED, TAG_SKETCH,
};
use super::head::Head;
use super::{Collection, Contents, Element, Kind, Outline, Storage};
use crate::NodeId;
use crate::clock::Hlc;
use crate::codec::{Reader, varint_in};

/// A simple element within encoded bytes.
#[derive(Clone, Copy)]
struct Simple<'a> {
    kind: Kind,
    /// The position of its writer, and the distance of its time from that writer's newest.
    write: (u64, u64),
    name: &'a [u8],
    /// Only a field has a value and an ordinal.
    value: &'a [u8],
    ordinal: u64,
    /// The bytes after the element.
    rest: &'a [u8],
}

#[inline]
fn varint(rest: &mut &[u8]) -> Option<u64> {
    let (value, length) = varint_in(rest, "element").ok()?;
    *rest = rest.get(length..)?;
    Some(value)
}

#[inline]
fn slice<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(varint(rest)?).ok()?;
    rest.split_off(..length)
}

impl<'a> Simple<'a> {
    /// Returns the first element of `bytes`, if it is simple and well formed.
    #[inline]
    fn first_of(bytes: &'a [u8]) -> Option<Self> {
        let (&tag, mut rest) = bytes.split_first()?;
        let kind = match tag {
            TAG_FIELD => Kind::Hash,
            TAG_MEMBER => Kind::Set,
            TAG_SCORED => Kind::SortedSet,
            _ => return None,
        };
        let (write, name) = ((varint(&mut rest)?, varint(&mut rest)?), slice(&mut rest)?);
        let mut value: &[u8] = &[];
        let mut ordinal = 0;
        if kind == Kind::Hash {
            value = slice(&mut rest)?;
            ordinal = varint(&mut rest)?;
        } else if kind == Kind::SortedSet {
            (_, rest) =
                rest.split_first_chunk().filter(|it| !f64::from_be_bytes(*it.0).is_nan())?;
        }
        Some(Self { kind, write, name, value, ordinal, rest })
    }
}

/// A field of a hash, within the bytes of its collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodedField<'a> {
    /// The name.
    pub name: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// See [`Element::ordinal`].
    pub ordinal: u64,
}

/// Returns the position of an element's writer and the id of its write, if the head allows that write.
fn write_in(head: &Head, (position, distance): (u64, u64)) -> Option<(usize, WriteId)> {
    let at = usize::try_from(position).ok()?;
    let writer = head.writers.get(at)?;
    let time = Hlc::from_u64(writer.newest.as_u64().checked_sub(distance)?);
    writer.could_add(time, None, head.mark).then_some((at, WriteId { time, actor: writer.actor }))
}

/// The element of a counter within encoded bytes.
struct Counter<'a> {
    is_number: bool,
    write: (u64, u64),
    /// After a refresh, the distance of the last change from the write, and that change's node.
    changed: Option<(u64, u64)>,
    value: &'a [u8],
    created_ms: u64,
    expires_ms: u64,
    /// Its sum, and the bytes after the element.
    rest: &'a [u8],
}

impl<'a> Counter<'a> {
    fn first_of(bytes: &'a [u8]) -> Option<Self> {
        let (&tag, mut rest) = bytes.split_first()?;
        let is_refreshed = tag & TAG_REFRESHED != 0;
        let tag = tag & !TAG_REFRESHED;
        matches!(tag ^ TAG_HAS_SUM, TAG_COUNTER | TAG_BITMAP | TAG_SKETCH).then_some(())?;
        Some(Self {
            is_number: tag == TAG_COUNTER | TAG_HAS_SUM,
            write: (varint(&mut rest)?, varint(&mut rest)?),
            changed: if is_refreshed {
                Some((varint(&mut rest)?, varint(&mut rest)?))
            } else {
                None
            },
            value: slice(&mut rest)?,
            created_ms: varint(&mut rest)?,
            expires_ms: varint(&mut rest)?,
            rest,
        })
    }

    /// Returns the bytes after the element, if its sum is valid for a write at this time and only deadlines follow.
    fn deadlines(&self, written: u64) -> Option<&'a [u8]> {
        let mut rest = self.rest;
        let mut next = || varint(&mut rest);
        let (_origin, _node, _folded) = (written.checked_sub(next()?)?, next()?, next()?);
        let mut previous = None;
        for _ in 0..next()? {
            let first = (written.checked_sub(next()?)?.checked_sub(next()?)?, next()?);
            let (_integer, float) = (next()?, f64::from_bits(next()?.swap_bytes()));
            (float.is_finite() && previous.replace(first) < Some(first)).then_some(())?;
        }
        rest.first().is_none_or(|&tag| tag & !TAG_REFRESHED == TAG_DEADLINE).then_some(rest)
    }
}

/// Like [`validate_simple`], for a counter that only deadlines follow.
fn validate_counter(head: &mut Head, encoded: &[u8], outline: &mut Outline) -> Option<usize> {
    let counter = Counter::first_of(encoded)?;
    let (at, mut id) = write_in(head, counter.write)?;
    let deadlines = counter.deadlines(id.time.as_u64())?;
    if let Some((distance, node)) = counter.changed {
        let time = Hlc::from_u64(id.time.as_u64().checked_sub(distance)?);
        if distance == 0
            || !head.writers[at].could_add(id.time, Some((time, NodeId(node))), head.mark)
        {
            return None;
        }
        id.time = time;
    }
    head.writers[at].elements += 1;
    outline.kind = Some((id, Kind::Counter));
    outline.expires_ms = counter.expires_ms;
    Some(encoded.len() - deadlines.len())
}

/// Validates and counts the leading simple elements, and returns the offset at which the caller must continue. The last
/// simple element is left to the caller, which compares it with the next one and completes the outline from it.
pub(super) fn validate_simple(head: &mut Head, encoded: &[u8], outline: &mut Outline) -> usize {
    let Some(mut element) = Simple::first_of(encoded) else {
        return validate_counter(head, encoded, outline).unwrap_or(0);
    };
    let (mut offset, mut checked, mut writer) = (0, None, 0);
    while let Some(next) = Simple::first_of(element.rest)
        && next.kind == element.kind
        && element.name < next.name
    {
        // Neighbours often come from the same write.
        if checked.replace(element.write) != Some(element.write) {
            let Some((at, id)) = write_in(head, element.write) else { break };
            (writer, outline.kind) = (at, outline.kind.max(Some((id, element.kind))));
        }
        head.writers[writer].elements += 1;
        (offset, element) = (encoded.len() - element.rest.len(), next);
    }
    offset
}

impl Collection {
    /// Returns contents for a lookup of one name. They have the collection's type and deadline, and the element with that
    /// name, or else one other element. They must not be counted or written. Returns `None` if the caller must use
    /// [`Self::contents`].
    pub fn excerpt(&self, name: &[u8]) -> Option<Contents> {
        let Storage::Encoded(encoded) = &self.0.storage else { return None };
        let (kind, mut rest, mut found) = (self.kind()?, &encoded[..], None);
        while let Some(element) = Simple::first_of(rest).filter(|it| it.kind == kind) {
            // Concurrent writes can leave several elements with one name.
            if element.name == name && found.replace(encoded.len() - rest.len()).is_some() {
                return None;
            }
            rest = element.rest;
        }
        self.has_only_metadata(Reader::new(encoded.slice_ref(rest))).then_some(())?;
        let element = self.next_element(&mut Reader::new(encoded.slice(found.unwrap_or(0)..)))?;
        Some(Contents::of(kind, vec![Arc::new(element)].into(), self.expires_ms()))
    }

    /// Returns the bytes of a hash's elements, and the fields in them, sorted by name. Returns
    /// `None` if the caller must use [`Self::contents`].
    pub fn encoded_fields(&self) -> Option<(&Bytes, Vec<EncodedField<'_>>)> {
        let (Storage::Encoded(encoded), Some(Kind::Hash)) = (&self.0.storage, self.kind()) else {
            return None;
        };
        let mut fields = Vec::<EncodedField<'_>>::with_capacity(self.stored_elements());
        let mut rest = &encoded[..];
        while let Some(element) = Simple::first_of(rest) {
            let Simple { kind, name, value, ordinal, .. } = element;
            // Concurrent writes can leave other kinds, and several fields with one name.
            if kind != Kind::Hash || fields.last().is_some_and(|last| last.name == name) {
                return None;
            }
            fields.push(EncodedField { name, value, ordinal });
            rest = element.rest;
        }
        self.has_only_metadata(Reader::new(encoded.slice_ref(rest))).then_some((encoded, fields))
    }

    /// Returns the number of elements of a collection that is not large, without decoding them.
    /// Deadlines and hidden elements count too.
    pub fn stored_elements(&self) -> usize {
        self.0.head.writers.iter().map(|writer| writer.elements).sum()
    }

    /// Returns the value and the creation time of an encoded counter that has no concurrent or removed writes.
    pub(super) fn sole_counter(&self) -> Option<(Bytes, u64)> {
        let (encoded, counter) = self.encoded_counter()?;
        Some((encoded.slice_ref(counter.value), counter.created_ms))
    }

    /// Whether this is such a counter, and its value is a number.
    pub(super) fn has_one_number(&self) -> bool {
        self.encoded_counter().is_some_and(|(_, counter)| counter.is_number)
    }

    /// Returns the encoded elements and the first of them, if they are one counter and at most one deadline.
    fn encoded_counter(&self) -> Option<(&Bytes, Counter<'_>)> {
        let Storage::Encoded(encoded) = &self.0.storage else { return None };
        let counter = Counter::first_of(encoded)?;
        let elements = self.stored_elements();
        let is_sole = elements == 1 || (elements == 2 && counter.deadlines(u64::MAX).is_some());
        is_sole.then_some((encoded, counter))
    }

    fn next_element(&self, reader: &mut Reader) -> Option<Element> {
        encoding::element(reader, &self.0.head).ok().map(|(_, element)| element)
    }

    /// Whether only receipts and deadlines are left. Neither affects a simple element.
    fn has_only_metadata(&self, mut reader: Reader) -> bool {
        while reader.remaining() > 0 {
            let body = self.next_element(&mut reader).map(|it| it.body);
            if !matches!(body, Some(Body::Receipt { .. } | Body::Deadline { .. })) {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::laws::{Event, any_write, history, play};
    use super::super::testing::Write;
    use super::*;
    use crate::object::Object;

    /// Returns the collections of a history, as a replica decodes them.
    fn decoded(events: &[Event]) -> Vec<Collection> {
        let decode = |state: &Object| match Object::decode(state.encode()).unwrap() {
            Object::Collection(collection) => Some(collection),
            _ => None,
        };
        play(events).1.iter().filter_map(decode).collect()
    }

    fn mostly_simple() -> impl Strategy<Value = Write> {
        let name = || prop::sample::select(&["a", "b", "c", "d"][..]);
        prop_oneof![
            6 => (name(), name()).prop_map(|(name, value)| Write::HSet(name, value)),
            2 => name().prop_map(Write::SAdd),
            2 => (-9_i64..9).prop_map(Write::Incr),
            3 => any_write(),
        ]
    }

    #[test]
    fn an_excerpt_of_an_expiring_hash_has_one_field() {
        let writes = [Write::HSet("a", "1"), Write::HSet("b", "2"), Write::Expire(5_000)];
        let hash = decoded(&writes.map(|write| Event::Write(0, write))).pop().unwrap();
        let excerpt = hash.excerpt(b"b").unwrap();
        assert_eq!((excerpt.len(), &excerpt.get(b"b").unwrap().value()[..]), (1, &b"2"[..]));
    }

    proptest! {
        #[test]
        fn encoded_fields_agree_with_the_contents(events in history(mostly_simple())) {
            for collection in decoded(&events) {
                prop_assert_eq!(collection.stored_elements(), collection.elements().len());
                let Some((_, fields)) = collection.encoded_fields() else { continue };
                let whole = collection.contents();
                prop_assert_eq!(fields.len(), whole.len());
                for (field, element) in fields.iter().zip(whole.range(0..whole.len())) {
                    prop_assert_eq!(field.name, &element.name()[..]);
                    prop_assert_eq!(field.value, &element.value()[..]);
                    prop_assert_eq!((field.ordinal, 0), (element.ordinal(), element.expires_ms()));
                }
            }
        }

        #[test]
        fn lookups_agree_with_the_contents(events in history(mostly_simple())) {
            for collection in decoded(&events) {
                let whole = collection.contents();
                for name in [b"a", b"b", b"d", b"z"] {
                    let seen = |it: &Contents| (it.kind(), it.expires_ms(), it.is_empty(), it.get(name).cloned());
                    prop_assert!(collection.excerpt(name).is_none_or(|it| seen(&it) == seen(&whole)));
                }
                prop_assert_eq!(collection.as_string(), collection.indexed().as_string());
            }
        }

        #[test]
        fn validation_agrees_with_the_decoder(
            events in prop_oneof![history(mostly_simple()), history((-9_i64..9).prop_map(Write::Incr))],
            at: prop::sample::Index,
            flip in prop_oneof![0_u8..4, any::<u8>()],
        ) {
            for collection in decoded(&events).iter().filter(|it| it.kind().is_some()) {
                let Storage::Encoded(encoded) = &collection.0.storage else { continue };
                let mut damaged = encoded.to_vec();
                damaged[at.index(encoded.len())] ^= flip;
                let [scanned, built] = [true, false].map(|scans| {
                    let (mut head, mut outline) = (collection.0.head.clone(), Outline::default());
                    let offset = if scans { validate_simple(&mut head, &damaged, &mut outline) } else { 0 };
                    let outline = encoding::validate_from(&mut head, &damaged.clone().into(), offset, outline);
                    outline.map(|outline| (format!("{outline:?}"), head))
                });
                prop_assert_eq!(scanned, built);
            }
        }
    }
}
