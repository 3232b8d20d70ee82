//! The binary encoding of objects, used both on disk and between nodes. `docs/internals/disk-format.md` describes it.
//!
//! The format, kind, expiry and timestamp are at fixed offsets at the start, so a compaction filter can read 18 bytes
//! instead of decoding the object. The value comes last, and decoding slices it instead of copying it.

use bytes::{BufMut, Bytes};

use super::collection::{KIND_COLLECTION, KIND_LARGE};
use super::{
    Ancestors, Collection, Content, Header, ItemMeta, Object, SIBLINGS_MAX, Siblings, Stamp,
    Version,
};
use crate::NodeId;
use crate::clock::{Actor, Dot, Epoch, Hlc, VersionVector};
use crate::codec::{DecodeError, Put, Reader};

/// The largest encoded object. It limits the memory that input from a peer or a disk can claim for one key.
pub const OBJECT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The most actors in one context. This is far above `clock_pairs_max`, but too few to exhaust memory.
const ACTORS_MAX: usize = 65_536;
/// The largest counter that decoding accepts. A client can forge a context with exactly this counter, so
/// [`Siblings::next_dot`] never continues from it.
pub(super) const COUNTER_MAX: u64 = Dot::COUNTER_MAX;

pub(super) const FORMAT: u8 = 1;
const KIND_VALUE: u8 = 1;
const KIND_DELETED: u8 = 2;
const KIND_DROPPED: u8 = 3;
/// The same three kinds for revisions, whose header also holds their base.
const KIND_REVISED_VALUE: u8 = 4;
const KIND_REVISED_DELETED: u8 = 5;
const KIND_REVISED_DROPPED: u8 = 6;
/// A value and a revised value whose header ends with an [`ItemMeta`].
pub(super) const KIND_ITEM: u8 = 7;
const KIND_REVISED_ITEM: u8 = 8;
/// The kinds of refreshes. The last change of the value follows the base.
const KIND_REFRESHED_VALUE: u8 = 9;
const KIND_REFRESHED_DELETED: u8 = 10;
const KIND_REFRESHED_DROPPED: u8 = 11;
const KIND_REFRESHED_ITEM: u8 = 12;
/// Siblings without the ages of context pairs, as the first version wrote them. This kind is read but no longer
/// written.
const KIND_SIBLINGS_AGELESS: u8 = 16;
const KIND_SIBLINGS: u8 = 17;

/// The size of the header that precedes the value of an independent write.
pub(super) const LWW_HEADER_BYTES: usize = 54;
const _: () = assert!(
    LWW_HEADER_BYTES == 2 + 8 + IDENTITY_BYTES + 8,
    "format, kind, expiry, identity, creation"
);

/// The number of further stamps in a header: one for a revision, and two for a refresh.
#[inline]
fn ancestor_count<V>(version: &Version<V>) -> usize {
    usize::from(version.is_revision()) + usize::from(version.is_refresh())
}

/// The size of the header that precedes a value.
#[inline]
fn header_bytes(ancestor_count: usize, has_item: bool) -> usize {
    let item_bytes = if has_item { ItemMeta::BYTES } else { 0 };
    LWW_HEADER_BYTES + ancestor_count * IDENTITY_BYTES + item_bytes
}

/// Returns the expiry field of an encoded object without decoding it, in Unix milliseconds. For siblings this is the
/// earliest deadline. It is 0 if nothing expires.
#[inline]
pub fn expiry_of(encoded: &[u8]) -> u64 {
    fixed_u64(encoded, 2)
}

/// Returns the timestamp of an encoded object's newest write, without decoding the object.
#[inline]
pub fn hlc_of(encoded: &[u8]) -> Hlc {
    Hlc::from_u64(fixed_u64(encoded, 10))
}

/// Whether an encoded object is a single value or a collection with elements, as opposed to a tombstone, a bare header
/// or siblings. Reads only the kind byte.
pub fn is_plain_value(encoded: &[u8]) -> bool {
    matches!(
        encoded.get(1),
        Some(
            &(KIND_VALUE
                | KIND_REVISED_VALUE
                | KIND_ITEM
                | KIND_REVISED_ITEM
                | KIND_REFRESHED_VALUE
                | KIND_REFRESHED_ITEM
                | KIND_COLLECTION
                | KIND_LARGE)
        )
    )
}

#[inline]
fn fixed_u64(encoded: &[u8], at: usize) -> u64 {
    let field = encoded.get(at..at + 8).and_then(|bytes| <[u8; 8]>::try_from(bytes).ok());
    field.map_or(0, u64::from_be_bytes)
}

impl Object {
    /// Encodes the object into one new allocation.
    pub fn encode(&self) -> Bytes {
        let encoded = match self {
            Self::Lww(version) => encode_lww(version),
            Self::Siblings(siblings) => encode_siblings(siblings),
            Self::Collection(collection) => collection.encode(),
        };
        debug_assert_eq!(
            hlc_of(&encoded),
            self.written(),
            "the timestamp is not at its fixed offset"
        );
        encoded
    }

    /// Decodes the output of [`Self::encode`]. Values share the allocation of `bytes`.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        if bytes.len() > OBJECT_BYTES_MAX {
            return Err(DecodeError::Invalid("object length"));
        }
        if let Some(header) = LwwHeader::of(&bytes) {
            return header.parse(|from| bytes.slice(from..), bytes.len());
        }
        let mut reader = Reader::new(bytes);
        if reader.u8("object format")? != FORMAT {
            return Err(DecodeError::Invalid("object format"));
        }
        let kind = reader.u8("object kind")?;
        let expires_ms = reader.u64("object expiry")?;
        let written = Hlc::from_u64(reader.u64("object time")?);
        match kind {
            KIND_VALUE..=KIND_REFRESHED_ITEM => Err(DecodeError::Truncated("object header")),
            KIND_SIBLINGS | KIND_SIBLINGS_AGELESS => decode_siblings(reader, kind, written),
            KIND_COLLECTION..=KIND_LARGE => {
                Collection::decode(reader, kind, expires_ms, written).map(Self::Collection)
            }
            _ => Err(DecodeError::Invalid("object kind")),
        }
    }
}

impl Header {
    /// Decodes the header of a last-writer-wins object. Returns `None` if the object is of another kind or is corrupt.
    #[inline]
    pub fn of(encoded: &[u8]) -> Option<Self> {
        // Most objects are independent writes of a value.
        let Some(header @ [FORMAT, KIND_VALUE, ..]) = encoded.first_chunk::<LWW_HEADER_BYTES>()
        else {
            return Self::of_any_kind(encoded);
        };
        let Stamp { written, dot } = stamp(header[10..].first_chunk()?).ok()?;
        Some(Self::Lww(Version {
            written,
            dot,
            created_ms: fixed_u64(header, 46),
            expires_ms: fixed_u64(header, 2),
            content: Content::Value(()),
            base: None,
            item: ItemMeta::NONE,
        }))
    }

    fn of_any_kind(encoded: &[u8]) -> Option<Self> {
        LwwHeader::of(encoded)?.parse(|_| (), encoded.len()).ok()
    }

    /// Returns the header bytes of an encoded last-writer-wins object. [`Header::of`] gives the same result for these
    /// bytes as for the whole object.
    pub fn front(encoded: &[u8]) -> Option<&[u8]> {
        encoded.get(..LwwHeader::of(encoded)?.bytes())
    }
}

impl Version<()> {
    /// Returns the number of bytes before the value in its encoding.
    #[inline]
    pub fn header_bytes(&self) -> usize {
        header_bytes(ancestor_count(self), self.item != ItemMeta::NONE)
    }

    /// Returns the version with its value, sliced from `encoded`. This header must have been decoded from those bytes.
    #[must_use]
    pub fn whole(&self, encoded: &Bytes) -> Version {
        let whole = self.with_value(|| encoded.slice(self.header_bytes()..));
        debug_assert_eq!(
            Object::decode(encoded.clone()).as_ref(),
            Ok(&Object::Lww(whole.clone())),
            "the bytes encode a different object"
        );
        whole
    }
}

/// The header bytes of an encoded last-writer-wins object, laid out as [`encode_lww`] writes them.
struct LwwHeader<'encoded> {
    header: &'encoded [u8; LWW_HEADER_BYTES],
    /// The base of a revision, and then the last change before a refresh.
    ancestors: &'encoded [[u8; IDENTITY_BYTES]],
    item: Option<ItemMeta>,
}

impl<'encoded> LwwHeader<'encoded> {
    fn of(encoded: &'encoded [u8]) -> Option<Self> {
        let (header, rest) = encoded.split_first_chunk::<LWW_HEADER_BYTES>()?;
        let (ancestor_count, has_item) = match (header[0], header[1]) {
            (FORMAT, KIND_VALUE..=KIND_DROPPED) => (0, false),
            (FORMAT, KIND_REVISED_VALUE..=KIND_REVISED_DROPPED) => (1, false),
            (FORMAT, KIND_REFRESHED_VALUE..=KIND_REFRESHED_DROPPED) => (2, false),
            (FORMAT, KIND_ITEM) => (0, true),
            (FORMAT, KIND_REVISED_ITEM) => (1, true),
            (FORMAT, KIND_REFRESHED_ITEM) => (2, true),
            _ => return None,
        };
        let (ancestors, rest) = rest.split_at_checked(ancestor_count * IDENTITY_BYTES)?;
        let item = if has_item { Some(ItemMeta(*rest.first_chunk()?)) } else { None };
        Some(Self { header, ancestors: ancestors.as_chunks().0, item })
    }

    fn bytes(&self) -> usize {
        header_bytes(self.ancestors.len(), self.item.is_some())
    }

    /// Decodes the object. If it has a value, `value` is called with the value's offset. `bytes` is the length of the
    /// whole encoded object.
    fn parse<V>(
        self,
        value: impl FnOnce(usize) -> V,
        bytes: usize,
    ) -> Result<Object<V>, DecodeError> {
        let header_bytes = self.bytes();
        let content = match self.header[1] {
            _ if self.item == Some(ItemMeta::NONE) => {
                return Err(DecodeError::Invalid("item without flags or nonce"));
            }
            KIND_VALUE | KIND_REVISED_VALUE | KIND_REFRESHED_VALUE | KIND_ITEM
            | KIND_REVISED_ITEM | KIND_REFRESHED_ITEM => Content::Value(value(header_bytes)),
            _ if bytes > header_bytes => {
                return Err(DecodeError::Trailing(bytes - header_bytes));
            }
            KIND_DELETED | KIND_REVISED_DELETED | KIND_REFRESHED_DELETED => Content::Deleted,
            _ => Content::Dropped,
        };
        let identity = self.header[10..].first_chunk().expect("the header goes on behind it");
        let Stamp { written, dot } = stamp(identity)?;
        let base = self.ancestors.first().map(stamp).transpose()?;
        let changed = self.ancestors.get(1).map(stamp).transpose()?;
        if changed.is_some_and(|it| it.written >= written) {
            return Err(DecodeError::Invalid("last change before a refresh"));
        }
        Ok(Object::Lww(Version {
            written,
            dot,
            created_ms: fixed_u64(self.header, 46),
            expires_ms: fixed_u64(self.header, 2),
            content,
            base: base.map(|base| Box::new(Ancestors { base, changed })),
            item: self.item.unwrap_or_default(),
        }))
    }
}

/// Decodes the output of [`put_stamp`].
#[inline]
fn stamp(bytes: &[u8; IDENTITY_BYTES]) -> Result<Stamp, DecodeError> {
    let [.., a, b, c, d] = fixed_u64(bytes, 20).to_be_bytes();
    let epoch = Epoch { run: fixed_u64(bytes, 16), serial: u32::from_be_bytes([a, b, c, d]) };
    let actor = Actor { node: NodeId(fixed_u64(bytes, 8)), epoch };
    let dot = Dot { actor, counter: counter(fixed_u64(bytes, 28))? };
    Ok(Stamp { written: Hlc::from_u64(fixed_u64(bytes, 0)), dot })
}

pub(super) fn read_stamp(reader: &mut Reader) -> Result<Stamp, DecodeError> {
    let written = Hlc::from_u64(reader.u64("stamp time")?);
    let actor = actor(reader)?;
    Ok(Stamp { written, dot: Dot { actor, counter: counter(reader.u64("dot counter")?)? } })
}

fn encode_lww(version: &Version) -> Bytes {
    let value = version.value().map_or(&[][..], |value| value);
    let has_item = version.value().is_some() && version.item != ItemMeta::NONE;
    let mut bytes =
        Vec::with_capacity(header_bytes(ancestor_count(version), has_item) + value.len());
    put_lww_header(&mut bytes, version);
    assert_eq!(bytes.len(), LWW_HEADER_BYTES, "the header's length is part of the format");
    if version.is_revision() {
        put_stamp(&mut bytes, version.base());
    }
    if version.is_refresh() {
        put_stamp(&mut bytes, version.changed());
    }
    if has_item {
        bytes.put_slice(&version.item.0);
    }
    bytes.put_slice(value);
    bytes.into()
}

/// Writes the header fields that every version has. The caller appends the ancestors, and then the item.
pub(super) fn put_lww_header<V>(bytes: &mut impl BufMut, version: &Version<V>) {
    bytes.put_u8(FORMAT);
    let kinds = match version.content {
        Content::Value(_) if version.item != ItemMeta::NONE => {
            [KIND_ITEM, KIND_REVISED_ITEM, KIND_REFRESHED_ITEM]
        }
        Content::Value(_) => [KIND_VALUE, KIND_REVISED_VALUE, KIND_REFRESHED_VALUE],
        Content::Deleted => [KIND_DELETED, KIND_REVISED_DELETED, KIND_REFRESHED_DELETED],
        Content::Dropped => [KIND_DROPPED, KIND_REVISED_DROPPED, KIND_REFRESHED_DROPPED],
    };
    bytes.put_u8(kinds[ancestor_count(version)]);
    bytes.put_u64(version.expires_ms);
    put_stamp(bytes, version.stamp());
    bytes.put_u64(version.created_ms);
}

fn encode_siblings(siblings: &Siblings) -> Bytes {
    let (pairs, ages) = (siblings.context().len(), siblings.ages().len());
    assert_eq!(pairs, ages, "every pair must have exactly one age");
    let values: usize = siblings.versions().iter().filter_map(Version::value).map(Bytes::len).sum();
    let mut bytes = Vec::with_capacity(64 + 64 * siblings.versions().len() + values);
    bytes.put_u8(FORMAT);
    bytes.put_u8(KIND_SIBLINGS);
    bytes.put_u64(first_expiry(siblings));
    bytes.put_u64(siblings.written().as_u64());
    put_vector(&mut bytes, siblings.context());
    for age in siblings.ages() {
        bytes.put_u64(age.as_u64());
    }
    bytes.put_varint(siblings.versions().len() as u64);
    for version in siblings.versions() {
        put_stamp(&mut bytes, version.stamp());
        bytes.put_u64(version.created_ms);
        bytes.put_u64(version.expires_ms);
        bytes.put_length_prefixed(version.value().map_or(&[], |value| value));
    }
    bytes.into()
}

/// Returns the earliest deadline among the siblings, or 0 if none of them expires.
fn first_expiry(siblings: &Siblings) -> u64 {
    siblings
        .versions()
        .iter()
        .map(|version| version.expires_ms)
        .filter(|&ms| ms != 0)
        .min()
        .unwrap_or(0)
}

fn decode_siblings(mut reader: Reader, kind: u8, written: Hlc) -> Result<Object, DecodeError> {
    let context = vector(&mut reader)?;
    let ages = if kind == KIND_SIBLINGS { Some(ages(&mut reader, context.len())?) } else { None };
    let count = reader.count("sibling count", SIBLINGS_MAX * ACTORS_MAX)?;
    let mut versions = Vec::with_capacity(count.min(SIBLINGS_MAX));
    for _ in 0..count {
        let Stamp { written, dot } = read_stamp(&mut reader)?;
        let created_ms = reader.u64("creation time")?;
        let expires_ms = reader.u64("expiry")?;
        let content = Content::Value(reader.slice("value")?);
        versions.push(Version {
            written,
            dot,
            created_ms,
            expires_ms,
            content,
            base: None,
            item: ItemMeta::NONE,
        });
    }
    reader.finish()?;
    let siblings = Siblings::from_parts(context, ages, versions, written);
    siblings
        .map(Object::Siblings)
        .ok_or(DecodeError::Invalid("siblings (a dot outside the context)"))
}

fn ages(reader: &mut Reader, pairs: usize) -> Result<Vec<Hlc>, DecodeError> {
    (0..pairs).map(|_| reader.u64("age of a pair").map(Hlc::from_u64)).collect()
}

/// The encoded size of a [`Stamp`], which identifies a version.
pub(super) const IDENTITY_BYTES: usize = 8 + ACTOR_BYTES + 8;

const ACTOR_BYTES: usize = 8 + 8 + 4;

pub(super) fn put_stamp(bytes: &mut impl BufMut, stamp: Stamp) {
    bytes.put_slice(&stamp.to_bytes());
}

impl Stamp {
    #[inline]
    pub(crate) fn to_bytes(self) -> [u8; IDENTITY_BYTES] {
        let Dot { actor, counter } = self.dot;
        let mut bytes = [0; IDENTITY_BYTES];
        bytes[..8].copy_from_slice(&self.written.as_u64().to_be_bytes());
        bytes[8..16].copy_from_slice(&actor.node.0.to_be_bytes());
        bytes[16..24].copy_from_slice(&actor.epoch.run.to_be_bytes());
        bytes[24..28].copy_from_slice(&actor.epoch.serial.to_be_bytes());
        bytes[28..].copy_from_slice(&counter.to_be_bytes());
        bytes
    }
}

pub(super) fn put_actor(bytes: &mut impl BufMut, actor: Actor) {
    bytes.put_u64(actor.node.0);
    bytes.put_u64(actor.epoch.run);
    bytes.put_u32(actor.epoch.serial);
}

pub(super) fn actor(reader: &mut Reader) -> Result<Actor, DecodeError> {
    let node = NodeId(reader.u64("dot node")?);
    let epoch = Epoch { run: reader.u64("dot epoch")?, serial: reader.u32("dot epoch serial")? };
    Ok(Actor { node, epoch })
}

#[inline]
fn counter(counter: u64) -> Result<u64, DecodeError> {
    if counter == 0 || counter > COUNTER_MAX {
        Err(DecodeError::Invalid("dot counter"))
    } else {
        Ok(counter)
    }
}

pub(super) fn put_vector(bytes: &mut Vec<u8>, vector: &VersionVector) {
    bytes.put_varint(vector.len() as u64);
    for &(actor, counter) in vector.entries() {
        put_actor(bytes, actor);
        bytes.put_varint(counter);
    }
}

pub(super) fn vector(reader: &mut Reader) -> Result<VersionVector, DecodeError> {
    let count = reader.count("context length", ACTORS_MAX)?;
    let mut vector = VersionVector::new();
    for _ in 0..count {
        let actor = actor(reader)?;
        // Actors are encoded in order. Unsorted input would make each insertion shift many entries.
        if vector.entries().last().is_some_and(|&(last, _)| last >= actor) {
            return Err(DecodeError::Invalid("context (actors out of order)"));
        }
        let counter = counter(reader.varint("context counter")?)?;
        vector.insert(Dot { actor, counter });
    }
    Ok(vector)
}
