//! A *patch* has the changes that commands have made to a collection, so that another node can write them.
//!
//! Unlike a delta, a patch has no timestamp yet, and names elements by their keys. It therefore also applies to a state
//! that has changed since the commands ran.

use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes};

use super::{Contents, find};
use crate::clock::Hlc;
use crate::codec::{DecodeError, Put, Reader};
use crate::object::collection::element::{Body, Element, Float, Kind, WriteId};
use crate::object::collection::place::{Level, Place};
use crate::object::collection::sum::{self, Amount};
use crate::object::collection::{bitmap, encoding, stream};

/// A patch names its type by the position in this list.
const KINDS: [Kind; 6] =
    [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List, Kind::Stream, Kind::Bitmap];

/// Describes a patch whose collection has been written since the commands read it.
#[derive(Clone, Copy, Debug)]
pub struct Diverged {
    /// The newest write that the commands have read. A removal leaves later elements.
    pub read: Hlc,
    /// When the commands ran. A later element stays, although an increment still adds to it.
    pub ran: Hlc,
}

impl Contents {
    /// Returns the changes since the contents were read, or all elements of new contents. This can read pages.
    pub fn to_patch(&self) -> Bytes {
        let (mut cuts, mut removed, mut put) = (Vec::new(), Vec::new(), Vec::new());
        if let Some(delta) = &self.delta {
            let deltas = || delta.trim.iter().map(|it| &it.delta).chain([delta]);
            cuts.extend(deltas().flat_map(|it| &it.cuts).flat_map(super::Elements::iter));
            for touched in deltas().flat_map(|it| it.touched.iter()) {
                match touched.is_pending().then(|| find(&self.elements, touched.key()).1).flatten()
                {
                    Some(element) => put.push(element),
                    None => removed.push(touched),
                }
            }
        } else {
            put.extend(self.elements.iter());
        }
        let sets_deadline = self.delta.as_ref().map_or(self.expires_ms != 0, |it| it.sets_deadline);
        let mut out = vec![self.kind as u8, sets_deadline.into()];
        out.put_varint(self.expires_ms);
        for (elements, has_values) in [(cuts, false), (removed, false), (put, true)] {
            out.put_varint(elements.len() as u64);
            for element in elements {
                put_key(&mut out, element);
                if has_values {
                    put_value(&mut out, element);
                }
            }
        }
        out.into()
    }

    /// Applies a patch to `base`, or to empty contents if there is no base of the patch's type. This can read pages.
    pub fn patched(
        base: Option<Self>,
        patch: &Bytes,
        diverged: Option<Diverged>,
    ) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(patch.clone());
        let kind = KINDS[reader.count("type of a patch", KINDS.len() - 1)?];
        let mut contents = base.filter(|it| it.kind == kind).unwrap_or_else(|| Self::new(kind));
        let mut stream_records = diverged
            .filter(|_| kind == Kind::Stream)
            .map(|_| stream::positions(&contents.elements));
        let (sets_deadline, expires_ms) =
            (reader.count("deadline flag", 1)? == 1, reader.varint("deadline")?);
        if sets_deadline || contents.is_new() {
            contents.set_expires_ms(expires_ms);
        }
        for _ in 0..reader.varint("ends of ranges")? / 2 {
            let (first, last) = (take_key(&mut reader, kind)?, take_key(&mut reader, kind)?);
            contents.remove_between(&first, &last, diverged);
        }
        let mut ranks = Vec::new();
        for _ in 0..reader.varint("removed elements")? {
            let (rank, old) = find(&contents.elements, take_key(&mut reader, kind)?.key());
            ranks.extend(
                old.filter(|old| diverged.is_none_or(|it| old.changed().0 <= it.read))
                    .map(|_| rank),
            );
        }
        ranks.sort_unstable();
        ranks.dedup();
        contents.remove_ranks(&ranks);
        for _ in 0..reader.varint("added elements")? {
            let mut element = take_key(&mut reader, kind)?;
            take_value(&mut reader, &mut element)?;
            if let Some(records) = &mut stream_records {
                records.push(Arc::new(element.clone()));
            }
            match diverged {
                Some(diverged) => contents.put_late(element, diverged.ran),
                None => contents.put_pending(element),
            }
        }
        if let Some(records) = stream_records {
            contents = stream::reconcile_patch(contents, records);
        }
        reader.finish().map(|()| contents)
    }

    /// Removes the elements that were last changed at or before this time. A stream keeps its counters and groups, as after
    /// `XTRIM`. Pages that have no later element are cut out whole.
    pub fn remove_written_until(&mut self, time: Hlc) {
        let ranks = stream::Stream::of(self.clone()).map_or(0..self.len(), |it| it.entry_records());
        let ranges = self.written_until(ranks, time);
        if !self.is_paged() {
            return self.remove_ranks(&ranges.into_iter().flatten().collect::<Vec<_>>());
        }
        for range in ranges.into_iter().rev() {
            self.cut(range);
        }
        // The index of scores or deadlines is built again from the elements that remain.
        if matches!(self.kind, Kind::Hash | Kind::SortedSet) {
            self.by_score = Arc::default();
        }
        if self.expiring > 0 {
            self.expiring = self.elements.iter().filter(|it| it.is_indexed()).count();
        }
    }

    /// Returns the ranges within `ranks` that were last changed at or before this time, in ascending order.
    fn written_until(&self, ranks: Range<usize>, time: Hlc) -> Vec<Range<usize>> {
        let (mut ranges, Range { mut start, end }) = (Vec::new(), ranks);
        self.elements.search(
            start..end,
            |it| it.newest <= time,
            |rank, it| {
                if it.changed().0 > time {
                    ranges.push(start..rank);
                    start = rank + 1;
                }
            },
        );
        ranges.push(start..end);
        ranges
    }

    fn remove_between(&mut self, first: &Element, last: &Element, diverged: Option<Diverged>) {
        let (start, (end, found)) =
            (find(&self.elements, first.key()).0, find(&self.elements, last.key()));
        let ranks = start..start.max(end + usize::from(found.is_some()));
        let Some(Diverged { read, .. }) = diverged else { return self.repeat_cut(ranks) };
        for range in self.written_until(ranks, read).into_iter().rev() {
            self.repeat_cut(range);
        }
    }

    pub(super) fn put_pending(&mut self, element: Element) {
        self.ordinal = self.ordinal.max(element.ordinal());
        let new = Arc::new(element);
        let old = match find(&self.elements, new.key()) {
            (rank, Some(_)) => Some(self.elements.replace(rank, Arc::clone(&new))),
            (rank, None) => {
                self.elements.insert(rank, Arc::clone(&new));
                None
            }
        };
        self.record(old.as_ref(), Some(&new));
    }

    /// Adds an element to a state that has changed since the element was made at the time `ran`.
    fn put_late(&mut self, mut element: Element, ran: Hlc) {
        if let Body::Item { place, .. } = &mut element.body {
            // Another command of this step may have pushed an item with the same number.
            place.assign(WriteId { time: ran, ..element.id }.tiebreak());
        }
        let old = find(&self.elements, element.key()).1.cloned();
        if let (Body::Block { .. }, Some(sum)) = (&element.body, &mut element.sum)
            && old.as_ref().is_none_or(|old| sum::origin_of(old) == sum.origin)
        {
            sum.date_overwrites((ran, element.id.actor.node));
            let both: Vec<_> = old.into_iter().chain([Arc::new(element)]).collect();
            return self.put_pending(Element {
                id: WriteId::pending(),
                ..Element::clone(&sum::resolve(&both))
            });
        }
        if element.keeps_value() {
            // The deadline belongs to the value that the commands have read.
            let origin = sum::origin_of(&element);
            if old.is_some_and(|old| sum::origin_of(&old) == origin && old.id.time <= ran) {
                self.set_field_deadline(element.name(), element.expires_ms());
            }
            return;
        }
        let continued = element.sum.take().filter(|it| it.origin != sum::moment(element.id));
        let Some(gain) = continued.and_then(|mut it| it.take_pending()) else {
            if old.is_none_or(|old| old.changed().0 <= ran) {
                self.put_pending(element);
            }
            return;
        };
        match &mut element.body {
            Body::Field { value, .. } => {
                let start = old.map_or_else(|| "0".into(), |old| old.value().clone());
                *value = sum::add_to_text(&start, &gain).unwrap_or(start);
            }
            Body::Scored { score, .. } => {
                score.0 = old.map_or(0.0, |old| old.score()) + gain.float.0;
            }
            _ => {}
        }
        for amount in [Amount::Integer(gain.integer), Amount::Float(gain.float.0)] {
            self.put(element.body.clone(), Some(amount));
        }
    }
}

fn put_key(out: &mut Vec<u8>, element: &Element) {
    let Some(place) = element.place() else { return out.put_length_prefixed(element.name()) };
    out.put_varint(place.rest.len() as u64);
    for level in std::iter::once(&place.first).chain(&place.rest) {
        out.put_i64(level.number);
        out.put_u64(level.tiebreak);
    }
}

/// Returns an element without a value.
fn take_key(reader: &mut Reader, kind: Kind) -> Result<Element, DecodeError> {
    let value = Bytes::new();
    Ok(Element::pending(match kind {
        Kind::Hash => Body::Field { name: copied(reader)?, value, ordinal: 0, expires_ms: 0 },
        Kind::Set => Body::Member { name: copied(reader)? },
        Kind::SortedSet => Body::Scored { name: copied(reader)?, score: Float(0.0) },
        Kind::Stream => Body::Record { name: copied(reader)?, value },
        Kind::Bitmap => Body::Block { name: copied(reader)?, value },
        Kind::Counter => return Err(DecodeError::Invalid("type of a patch")),
        Kind::List => {
            let further = reader.varint("place depth")?;
            let mut level = || {
                let number = reader.u64("place number")?.cast_signed();
                reader.u64("place tiebreak").map(|it| Level { number, tiebreak: it.max(1) })
            };
            let (first, rest) =
                (level()?, (0..further).map(|_| level()).collect::<Result<_, _>>()?);
            Body::Item { place: Place { first, rest }, value }
        }
    }))
}

fn put_value(out: &mut Vec<u8>, element: &Element) {
    match &element.body {
        Body::Field { value, ordinal, expires_ms, .. } => {
            out.put_length_prefixed(value);
            out.put_varint(*ordinal);
            out.put_varint(*expires_ms);
        }
        Body::Scored { score, .. } => out.put_f64(score.0),
        Body::Item { value, .. } | Body::Record { value, .. } => {
            return out.put_length_prefixed(value);
        }
        Body::Block { value, .. } => out.put_length_prefixed(value),
        _ => return,
    }
    out.put_u8(element.sum.is_some().into());
    if let Some(sum) = &element.sum {
        encoding::put_sum(out, sum, &element.body, WriteId::pending().time);
    }
}

fn take_value(reader: &mut Reader, element: &mut Element) -> Result<(), DecodeError> {
    let invalid = DecodeError::Invalid("element of a patch");
    match &mut element.body {
        Body::Field { value, ordinal, expires_ms, .. } => {
            *value = copied(reader)?;
            (*ordinal, *expires_ms) =
                (reader.varint("field ordinal")?, reader.varint("field deadline")?);
        }
        Body::Scored { score, .. } => {
            score.0 = Some(f64::from_bits(reader.u64("score")?))
                .filter(|it| !it.is_nan())
                .ok_or(invalid)?;
        }
        Body::Item { value, .. } => return copied(reader).map(|bytes| *value = bytes),
        Body::Record { name, value } => {
            *value = copied(reader)?;
            return stream::is_valid(name, value).then_some(()).ok_or(invalid);
        }
        Body::Block { name, value } => {
            *value = copied(reader)?;
            bitmap::is_valid(name, value).then_some(()).ok_or(invalid)?;
        }
        _ => return Ok(()),
    }
    if reader.count("sum flag", 1)? == 1 {
        element.sum =
            Some(Box::new(encoding::sum(reader, &element.body, WriteId::pending().time)?));
    }
    Ok(())
}

/// Copies a name or a value, so that a cached element does not keep the whole message in memory.
fn copied(reader: &mut Reader) -> Result<Bytes, DecodeError> {
    Ok(Bytes::copy_from_slice(&reader.slice("element of a patch")?))
}
