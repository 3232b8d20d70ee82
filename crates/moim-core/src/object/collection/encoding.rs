//! The binary encoding of collections. `docs/internals/disk-format.md` describes it.
//!
//! Decoding checks every invariant that later code relies on (INV-9), and allocates only for bytes that are present.

use std::sync::Arc;

use bytes::{BufMut, Bytes};

use super::contents::Elements;
use super::element::{Body, Float, WriteId};
use super::head::{Head, Rank, Writer};
use super::overwrite::{BLOCK_BITS, Overwrite};
use super::place::{Level, Place};
use super::shrunk::Rewrite;
use super::sum::{Moment, Share, Sum};
use super::{Collection, Element, Kind, Merge, Outline, Storage};
use crate::NodeId;
use crate::clock::Hlc;
use crate::codec::{DecodeError, Put, Reader};
use crate::object::encoding::{FORMAT, actor, put_actor, put_stamp, read_stamp};

pub(in crate::object) const KIND_COLLECTION: u8 = 18;
/// A collection without elements. It has a kind of its own, so that the sweep for tombstones finds it without decoding.
const KIND_EMPTIED: u8 = 19;
const KIND_REMNANT: u8 = 20;
/// The stub of a large collection.
pub(in crate::object) const KIND_LARGE: u8 = 21;

/// A shrunk collection has the kind of a remnant, and continues with this byte plus the position of
/// its rule in [`REWRITES`]. Other remnants continue with a rank.
const FORM_SHRUNK: u8 = 3;
const REWRITES: [Rewrite; 3] = [Rewrite::Delete, Rewrite::Remove, Rewrite::Hide];

/// The first byte of a refresh's rank. Other ranks start with the number of their stamps.
const RANK_OF_REFRESH: u8 = 8;

/// The flags of a writer.
const HAS_OWN_BASE: u8 = 1;
const HAS_REFRESHED: u8 = 2;

/// The low five bits of an element's tag are its type. The other types are not assigned yet.
pub(super) const TAG_FIELD: u8 = 1;
pub(super) const TAG_MEMBER: u8 = 2;
pub(super) const TAG_SCORED: u8 = 3;
const TAG_ITEM: u8 = 4;
pub(super) const TAG_DEADLINE: u8 = 5;
const TAG_RECORD: u8 = 6;
pub(super) const TAG_COUNTER: u8 = 7;
/// These five types exist from feature level 3 on.
pub(super) const TAG_BITMAP: u8 = 8;
pub(super) const TAG_SKETCH: u8 = 9;
const TAG_RECEIPT: u8 = 10;
const TAG_RESTART: u8 = 11;
const TAG_BLOCK: u8 = 12;
pub(super) const TAG_HAS_SUM: u8 = 1 << 5;
/// A refresh has written the element.
pub(super) const TAG_REFRESHED: u8 = 1 << 7;
/// A field with a deadline of its own.
const TAG_EXPIRING_FIELD: u8 = TAG_FIELD | 1 << 6;

/// A receipt names the type of its element by the position in this list.
const RECEIPT_KINDS: [Kind; 3] = [Kind::Hash, Kind::SortedSet, Kind::Counter];

pub(super) fn digest(head: &Head) -> u128 {
    let mut bytes = Vec::with_capacity(80 + 80 * head.writers.len());
    put_head(&mut bytes, head);
    xxhash_rust::xxh3::xxh3_128(&bytes)
}

/// Starts an encoding with the fields that all objects have.
fn front(kind: u8, expires_ms: u64, written: Hlc) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256);
    bytes.put_slice(&[FORMAT, kind]);
    bytes.put_u64(expires_ms);
    bytes.put_u64(written.as_u64());
    bytes
}

/// A larger encoding is not copied to its exact size, because the copy would double its memory for a moment.
const COPIED_BYTES_MAX: usize = 256 << 10;

impl Collection {
    fn object_kind(&self) -> u8 {
        match self.kind() {
            Some(_) if self.is_large() => KIND_LARGE,
            Some(_) => KIND_COLLECTION,
            None if self.is_remnant() => KIND_REMNANT,
            None => KIND_EMPTIED,
        }
    }

    pub(in crate::object) fn encode(&self) -> Bytes {
        let head = &self.0.head;
        let mut bytes = front(self.object_kind(), self.expires_ms(), self.written());
        match &self.0.storage {
            Storage::Decoded(_) | Storage::Indexed(_) | Storage::Paged(_) => {
                put_head(&mut bytes, head);
                self.elements().iter().for_each(|element| put_element(&mut bytes, head, element));
            }
            Storage::Encoded(elements) => {
                put_head(&mut bytes, head);
                bytes.put_slice(elements);
            }
            Storage::Large(large) => {
                put_head(&mut bytes, head);
                self.put_stub(&mut bytes, large);
            }
            Storage::Shrunk(rewrite) => {
                bytes.put_u8(FORM_SHRUNK + *rewrite as u8);
                put_head(&mut bytes, head);
            }
            Storage::Remnant => {
                put_rank(&mut bytes, head.mark);
                put_rank(&mut bytes, Some(self.0.rank));
                bytes.put_u128(self.digest());
            }
        }
        // Caches count the length of the bytes, so they must not have spare capacity. The allocator
        // does not shrink a block that stays half used.
        if bytes.len() <= COPIED_BYTES_MAX {
            Bytes::copy_from_slice(&bytes)
        } else {
            bytes.into_boxed_slice().into()
        }
    }

    /// Encodes elements in storage order, and returns the collection that decoding would give. There must be a visible
    /// element, and no restart.
    pub(super) fn encode_new<'a>(
        mut head: Head,
        elements: impl Iterator<Item = &'a Element> + Clone,
    ) -> (Self, Bytes) {
        let mut outline = Outline::default();
        head.clear_counts();
        for element in elements.clone() {
            let at =
                head.position(element.id.actor).expect("the head lists the writer of each element");
            head.writers[at].elements += 1;
            outline.note(element);
        }
        head.prune();
        // Caches keep the head.
        head.writers.shrink_to_fit();
        let mut bytes = front(KIND_COLLECTION, outline.expires_ms, head.rank().own.written);
        let head_start = bytes.len();
        put_head(&mut bytes, &head);
        let head_end = bytes.len();
        elements.for_each(|element| put_element(&mut bytes, &head, element));
        let encoded = Bytes::copy_from_slice(&bytes);
        let digest = xxhash_rust::xxh3::xxh3_128(&bytes[head_start..head_end]);
        let storage = Storage::Encoded(encoded.slice(head_end..));
        (Self::with_digest(digest, head, outline, storage), encoded)
    }

    /// Decodes the bytes after the fields that all objects start with.
    pub(in crate::object) fn decode(
        mut reader: Reader,
        kind: u8,
        expires_ms: u64,
        written: Hlc,
    ) -> Result<Self, DecodeError> {
        let is_shrunk = kind == KIND_REMNANT
            && (FORM_SHRUNK..RANK_OF_REFRESH).contains(&reader.clone().u8("remnant form")?);
        let collection = if is_shrunk {
            let rewrite = REWRITES.get(usize::from(reader.u8("remnant form")? - FORM_SHRUNK));
            let rewrite = *rewrite.ok_or(DecodeError::Invalid("remnant form"))?;
            let head = head(&mut reader)?;
            reader.finish()?;
            Self::shrunk_of(head, expires_ms, rewrite)
        } else if kind == KIND_REMNANT {
            let (mark, rank) = (rank(&mut reader)?, rank(&mut reader)?);
            let rank = rank
                .filter(|&rank| Some(rank) > mark)
                .ok_or(DecodeError::Invalid("remnant rank"))?;
            let digest = reader.u128("remnant digest")?;
            reader.finish()?;
            Self::remnant_of(mark, rank, digest, expires_ms)
        } else if kind == KIND_LARGE {
            let head = head(&mut reader)?;
            Self::decode_stub(reader, head, expires_ms)?
        } else {
            let all = reader.clone().rest();
            let mut head = head(&mut reader)?;
            let elements = reader.rest();
            let outline = validate(&mut head, &elements)?;
            let digest = xxhash_rust::xxh3::xxh3_128(&all[..all.len() - elements.len()]);
            Self::with_digest(digest, head, outline, Storage::Encoded(elements))
        };
        let front = (collection.object_kind(), collection.expires_ms(), collection.written());
        check(
            front == (kind, expires_ms, written) && written < WriteId::pending().time,
            "collection header",
        )?;
        Ok(collection)
    }
}

fn check(holds: bool, field: &'static str) -> Result<(), DecodeError> {
    if holds { Ok(()) } else { Err(DecodeError::Invalid(field)) }
}

/// Checks all elements, and counts them for each writer.
fn validate(head: &mut Head, encoded: &Bytes) -> Result<Outline, DecodeError> {
    let mut outline = Outline::default();
    let offset = super::scan::validate_simple(head, encoded, &mut outline);
    if offset == encoded.len() {
        return Ok(outline);
    }
    validate_from(head, encoded, offset, outline)
}

/// Continues [`validate`] at an offset, with the outline of the elements before it.
pub(super) fn validate_from(
    head: &mut Head,
    encoded: &Bytes,
    offset: usize,
    mut outline: Outline,
) -> Result<Outline, DecodeError> {
    let mut reader = Reader::new(encoded.slice(offset..));
    let mut has_refresh = false;
    let mut may_hide = false;
    let mut previous = None::<Element>;
    while reader.remaining() > 0 {
        let (writer, element) = element(&mut reader, head)?;
        check(previous.is_none_or(|it| it.storage_order(&element).is_lt()), "order of elements")?;
        head.writers[writer].elements += 1;
        outline.note(&element);
        has_refresh |= element.inherited_change().is_some();
        may_hide |= matches!(element.body, Body::Restart { .. })
            || (has_refresh && matches!(element.body, Body::Receipt { .. }));
        previous = Some(element);
    }
    Ok(if may_hide { Outline::of(&decode_elements(head, encoded.clone())) } else { outline })
}

pub(super) fn decode_elements(head: &Head, validated: Bytes) -> Elements {
    let mut reader = Reader::new(validated);
    let mut elements = Vec::with_capacity(head.writers.iter().map(|writer| writer.elements).sum());
    while reader.remaining() > 0 {
        let (_, element) = element(&mut reader, head).expect("the elements were validated");
        elements.push(Arc::new(element));
    }
    elements.into()
}

fn put_rank(bytes: &mut Vec<u8>, rank: Option<Rank>) {
    let Some(rank @ Rank { base, changed, own }) = rank else { return bytes.put_u8(0) };
    if rank.is_refresh() {
        bytes.put_u8(RANK_OF_REFRESH);
        put_stamp(bytes, base);
        put_stamp(bytes, own);
        return put_moment(bytes, changed, own.written);
    }
    bytes.put_u8(if base == own { 1 } else { 2 });
    put_stamp(bytes, base);
    if base != own {
        put_stamp(bytes, own);
    }
}

fn rank(reader: &mut Reader) -> Result<Option<Rank>, DecodeError> {
    let stamps = reader.u8("stamps of a rank")?;
    if stamps == 0 {
        return Ok(None);
    }
    let base = read_stamp(reader)?;
    let own = if stamps == 1 { base } else { read_stamp(reader)? };
    if stamps == RANK_OF_REFRESH {
        let changed = moment(reader, own.written)?;
        check(changed < own.moment(), "rank of a refresh")?;
        return Ok(Some(Rank { base, changed, own }));
    }
    check(stamps == 1 || (stamps == 2 && own != base), "stamps of a rank")?;
    Ok(Some(Rank::of_change(base, own)))
}

/// Writes a time as its distance from a later one.
fn put_earlier(bytes: &mut Vec<u8>, time: Hlc, later: Hlc) {
    bytes.put_varint(later.as_u64().wrapping_sub(time.as_u64()));
}

fn earlier(reader: &mut Reader, later: Hlc, field: &'static str) -> Result<Hlc, DecodeError> {
    let time = later.as_u64().checked_sub(reader.varint(field)?);
    time.map(Hlc::from_u64).ok_or(DecodeError::Invalid(field))
}

pub(super) fn put_head(bytes: &mut Vec<u8>, head: &Head) {
    put_rank(bytes, head.mark);
    bytes.put_varint(head.writers.len() as u64);
    let mut previous = head.mark.map(|mark| mark.base);
    for writer in &head.writers {
        put_actor(bytes, writer.actor);
        let has_own_base = previous.replace(writer.base) != Some(writer.base);
        let base_flag = if has_own_base { HAS_OWN_BASE } else { 0 };
        bytes.put_u8(base_flag | writer.changed.map_or(0, |_| HAS_REFRESHED));
        if has_own_base {
            put_stamp(bytes, writer.base);
        }
        bytes.put_u64(writer.newest.as_u64());
        put_earlier(bytes, writer.first, writer.newest);
        put_earlier(bytes, writer.complete, writer.newest);
        if let Some(changed) = writer.changed {
            put_moment(bytes, changed, writer.newest);
        }
    }
}

/// Accepts only the bytes that [`put_head`] writes, so their hash is the digest.
pub(super) fn head(reader: &mut Reader) -> Result<Head, DecodeError> {
    // Most collections have one writer, and caches keep the head.
    let mut head = Head { mark: rank(reader)?, writers: Vec::with_capacity(1) };
    let mut base = head.mark.map(|mark| mark.base);
    for _ in 0..reader.varint("writer count")? {
        let actor = actor(reader)?;
        let flags = reader.u8("writer flags")?;
        check(flags <= (HAS_OWN_BASE | HAS_REFRESHED), "writer flags")?;
        if flags & HAS_OWN_BASE != 0 {
            let own = read_stamp(reader)?;
            check(base.replace(own) != Some(own), "writer base")?;
        }
        let base = base.ok_or(DecodeError::Invalid("writer base"))?;
        let newest = Hlc::from_u64(reader.u64("writer time")?);
        let first = earlier(reader, newest, "writer's first time")?;
        let complete = earlier(reader, newest, "writer's complete time")?;
        let changed = inherited_change(reader, flags & HAS_REFRESHED != 0, newest)?;
        let writer = Writer { actor, base, first, newest, complete, changed, elements: 0 };
        check(complete < newest && Some(writer.rank()) > head.mark, "writer")?;
        check(head.writers.last().is_none_or(|last| last.actor < actor), "order of writers")?;
        head.writers.push(writer);
    }
    check(!head.writers.is_empty(), "writer count")?;
    Ok(head)
}

pub(super) fn put_element(bytes: &mut Vec<u8>, head: &Head, element: &Element) {
    bytes.push(tag_of(element));
    let writer =
        head.position(element.id.actor).expect("the head lists the writer of each element");
    bytes.put_varint(writer as u64);
    put_earlier(bytes, element.id.time, head.writers[writer].newest);
    put_element_body(bytes, element);
}

/// Like [`put_element`], for a head whose only write is the element's own. The writer's position and the age are then 0.
#[inline]
pub(super) fn put_sole_element(bytes: &mut Vec<u8>, element: &Element) {
    bytes.extend_from_slice(&[tag_of(element), 0, 0]);
    put_element_body(bytes, element);
}

#[inline]
fn tag_of(element: &Element) -> u8 {
    let tag = match element.body {
        Body::Field { expires_ms: 0, .. } => TAG_FIELD,
        Body::Field { .. } => TAG_EXPIRING_FIELD,
        Body::Member { .. } => TAG_MEMBER,
        Body::Scored { .. } => TAG_SCORED,
        Body::Item { .. } => TAG_ITEM,
        Body::Record { .. } => TAG_RECORD,
        Body::Block { .. } => TAG_BLOCK,
        Body::Counter { merge: Merge::Sum, .. } => TAG_COUNTER,
        Body::Counter { merge: Merge::Bitmap, .. } => TAG_BITMAP,
        Body::Counter { merge: Merge::Sketch, .. } => TAG_SKETCH,
        Body::Receipt { .. } => TAG_RECEIPT,
        Body::Restart { .. } => TAG_RESTART,
        Body::Deadline { .. } => TAG_DEADLINE,
    };
    let tag = tag | element.inherited_change().map_or(0, |_| TAG_REFRESHED);
    if element.sum.is_some() { tag | TAG_HAS_SUM } else { tag }
}

fn put_element_body(bytes: &mut Vec<u8>, element: &Element) {
    if let Some(changed) = element.inherited_change() {
        put_moment(bytes, changed, element.id.time);
    }
    match &element.body {
        Body::Field { name, value, ordinal, expires_ms } => {
            bytes.put_length_prefixed(name);
            bytes.put_length_prefixed(value);
            bytes.put_varint(*ordinal);
            if *expires_ms != 0 {
                bytes.put_varint(*expires_ms);
            }
        }
        Body::Member { name } => bytes.put_length_prefixed(name),
        Body::Scored { name, score } => {
            bytes.put_length_prefixed(name);
            bytes.put_f64(score.0);
        }
        Body::Item { place, value } => {
            put_place(bytes, place, element.id);
            bytes.put_length_prefixed(value);
        }
        Body::Record { name, value } | Body::Block { name, value } => {
            bytes.put_length_prefixed(name);
            bytes.put_length_prefixed(value);
        }
        Body::Counter { value, created_ms, expires_ms, .. } => {
            bytes.put_length_prefixed(value);
            bytes.put_varint(*created_ms);
            bytes.put_varint(*expires_ms);
        }
        Body::Receipt { kind, name } => {
            let kind = RECEIPT_KINDS.iter().position(|other| other == kind);
            bytes.put_varint(kind.expect("only these types have increments") as u64);
            bytes.put_length_prefixed(name);
        }
        Body::Restart { seen, expired_ms } => {
            put_earlier(bytes, *seen, element.id.time);
            bytes.put_varint(*expired_ms);
        }
        Body::Deadline { expires_ms, .. } => bytes.put_varint(*expires_ms),
    }
    if let Some(sum) = &element.sum {
        put_sum(bytes, sum, &element.body, element.id.time);
    }
}

/// Returns the position of the element's writer, and the element.
pub(super) fn element(reader: &mut Reader, head: &Head) -> Result<(usize, Element), DecodeError> {
    let tag = reader.u8("element tag")?;
    let at = reader.count("element writer", head.writers.len() - 1)?;
    let writer = &head.writers[at];
    let id = WriteId { time: earlier(reader, writer.newest, "element time")?, actor: writer.actor };
    let changed = inherited_change(reader, tag & TAG_REFRESHED != 0, id.time)?;
    check(writer.could_add(id.time, changed, head.mark), "element time")?;
    let has_sum = tag & TAG_HAS_SUM != 0;
    let body = match (tag & !(TAG_HAS_SUM | TAG_REFRESHED), has_sum) {
        (tag @ (TAG_FIELD | TAG_EXPIRING_FIELD), _) => Body::Field {
            name: reader.slice("field name")?,
            value: reader.slice("field value")?,
            ordinal: reader.varint("field ordinal")?,
            expires_ms: if tag == TAG_FIELD { 0 } else { field_deadline(reader)? },
        },
        (TAG_MEMBER, false) => Body::Member { name: reader.slice("member")? },
        (TAG_SCORED, _) => {
            let (name, score) = (reader.slice("member")?, f64::from_bits(reader.u64("score")?));
            check(!score.is_nan(), "score")?;
            Body::Scored { name, score: Float(score) }
        }
        (TAG_ITEM, false) => Body::Item { place: place(reader, id)?, value: reader.slice("item")? },
        (TAG_RECORD, false) => {
            let (name, value) = (reader.slice("record name")?, reader.slice("record value")?);
            check(super::stream::is_valid(&name, &value), "record of a stream")?;
            Body::Record { name, value }
        }
        (TAG_BLOCK, _) => {
            let (name, value) = (reader.slice("block index")?, reader.slice("block")?);
            check(super::bitmap::is_valid(&name, &value), "block of a bitmap")?;
            Body::Block { name, value }
        }
        (tag @ (TAG_COUNTER | TAG_BITMAP | TAG_SKETCH), true) => Body::Counter {
            merge: match tag {
                TAG_BITMAP => Merge::Bitmap,
                TAG_SKETCH => Merge::Sketch,
                _ => Merge::Sum,
            },
            value: reader.slice("counter")?,
            created_ms: reader.varint("creation time of a counter")?,
            expires_ms: reader.varint("deadline of a counter")?,
        },
        (TAG_RECEIPT, true) => Body::Receipt {
            kind: RECEIPT_KINDS[reader.count("type of a receipt", RECEIPT_KINDS.len() - 1)?],
            name: reader.slice("name in a receipt")?,
        },
        (TAG_RESTART, false) => {
            let seen = earlier(reader, id.time, "time in a restart")?;
            check(seen < id.time, "time in a restart")?;
            Body::Restart { seen, expired_ms: reader.varint("deadline in a restart")? }
        }
        (TAG_DEADLINE, false) => Body::Deadline { expires_ms: reader.varint("deadline")?, changed },
        _ => return Err(DecodeError::Invalid("element tag")),
    };
    let sum = has_sum.then(|| sum(reader, &body, id.time).map(Box::new)).transpose()?;
    let mut element = Element { id, body, sum };
    if changed.is_some() {
        element.inherit_change(changed);
        check(element.inherited_change() == changed, "element tag")?;
    }
    Ok((at, element))
}

/// Reads the last change before a write at `time`, if that write is a refresh.
#[inline]
fn inherited_change(
    reader: &mut Reader,
    is_refresh: bool,
    time: Hlc,
) -> Result<Option<Moment>, DecodeError> {
    if !is_refresh {
        return Ok(None);
    }
    let changed = moment(reader, time)?;
    check(changed.0 < time, "last change before a refresh").map(|()| Some(changed))
}

fn field_deadline(reader: &mut Reader) -> Result<u64, DecodeError> {
    let expires_ms = reader.varint("field deadline")?;
    check(expires_ms != 0, "field deadline").map(|()| expires_ms)
}

/// Writes a signed number so that small magnitudes take few bytes.
fn put_signed(bytes: &mut Vec<u8>, number: i64) {
    bytes.put_varint(((number << 1) ^ (number >> 63)).cast_unsigned());
}

fn signed(reader: &mut Reader, field: &'static str) -> Result<i64, DecodeError> {
    let bits = reader.varint(field)?;
    Ok((bits >> 1).cast_signed() ^ -(bits & 1).cast_signed())
}

/// Most levels were created by the item's own write. Their tiebreak is therefore written as a difference from that one.
fn put_place(bytes: &mut Vec<u8>, place: &Place, id: WriteId) {
    let own = id.tiebreak();
    bytes.put_varint(place.rest.len() as u64);
    for level in std::iter::once(&place.first).chain(&place.rest) {
        put_signed(bytes, level.number);
        bytes.put_varint(level.tiebreak ^ own);
    }
}

fn place(reader: &mut Reader, id: WriteId) -> Result<Place, DecodeError> {
    let (own, further) = (id.tiebreak(), reader.varint("place depth")?);
    let mut level = || {
        let number = signed(reader, "place number")?;
        let tiebreak = reader.varint("place tiebreak")? ^ own;
        check(tiebreak != 0 && tiebreak != Level::PENDING, "place tiebreak")?;
        Ok(Level { number, tiebreak })
    };
    Ok(Place { first: level()?, rest: (0..further).map(|_| level()).collect::<Result<_, _>>()? })
}

fn put_moment(bytes: &mut Vec<u8>, (time, node): Moment, later: Hlc) {
    put_earlier(bytes, time, later);
    bytes.put_varint(node.0);
}

fn moment(reader: &mut Reader, later: Hlc) -> Result<Moment, DecodeError> {
    Ok((earlier(reader, later, "time in a sum")?, NodeId(reader.varint("node in a sum")?)))
}

pub(super) fn put_sum(bytes: &mut Vec<u8>, sum: &Sum, body: &Body, written: Hlc) {
    put_moment(bytes, sum.origin, written);
    bytes.put_varint(sum.folded.as_u64());
    if let Body::Block { .. } = body {
        bytes.put_varint(sum.overwrites.len() as u64);
        for overwrite in &sum.overwrites {
            put_moment(bytes, overwrite.write, written);
            bytes.put_varint(overwrite.start as u64);
            bytes.put_varint((overwrite.end - overwrite.start) as u64);
        }
        return;
    }
    bytes.put_varint(sum.shares.len() as u64);
    for share in &sum.shares {
        put_earlier(bytes, share.newest, written);
        put_moment(bytes, share.first, share.newest);
        put_signed(bytes, share.integer);
        // The low bytes of a round float are zero, so the reversed bytes make a short varint.
        bytes.put_varint(share.float.0.to_bits().swap_bytes());
    }
}

pub(super) fn sum(reader: &mut Reader, body: &Body, written: Hlc) -> Result<Sum, DecodeError> {
    let origin = moment(reader, written)?;
    let folded = Hlc::from_u64(reader.varint("folded time")?);
    if let Body::Block { .. } = body {
        let overwrites = (0..reader.varint("overwrite count")?).map(|_| overwrite(reader, written));
        return Ok(Sum {
            folded,
            overwrites: overwrites.collect::<Result<_, _>>()?,
            ..Sum::new(origin)
        });
    }
    let mut shares: Vec<Share> = Vec::new();
    for _ in 0..reader.varint("share count")? {
        let newest = earlier(reader, written, "share time")?;
        let (first, integer) = (moment(reader, newest)?, signed(reader, "share integer")?);
        let float = f64::from_bits(reader.varint("share float")?.swap_bytes());
        check(float.is_finite() && shares.last().is_none_or(|last| last.first < first), "share")?;
        shares.push(Share { first, newest, integer, float: Float(float) });
    }
    Ok(Sum { folded, shares, ..Sum::new(origin) })
}

fn overwrite(reader: &mut Reader, written: Hlc) -> Result<Overwrite, DecodeError> {
    let (write, start) =
        (moment(reader, written)?, reader.count("first overwritten bit", BLOCK_BITS)?);
    Ok(Overwrite {
        write,
        start,
        end: start + reader.count("overwritten bits", BLOCK_BITS - start)?,
    })
}
