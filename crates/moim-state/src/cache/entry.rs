//! The cached state of one key.
//!
//! A small object shares one block with its key and a few fields. A read copies such an object, because a reference count
//! and its handle would take as much memory as the object. Other objects keep their own allocations.

use bytes::{Bytes, BytesMut};
use moim_core::object::Header;
use moim_protocol::api::BatchId;
use moim_protocol::stored::StoredObject;
use moim_storage::heap::{SHARED_BYTES, block_bytes};

use super::index::Index;
use super::object::{self, CachedObject};

/// The longest object that is copied into its entry's block.
const COPIED_BYTES_MAX: usize = 256;

/// The copies for several reads share a buffer of this size.
const ROOM_BYTES: usize = 2 << 10;

/// The number of rounds of the hand for which an unused header stays cached without its value. It can stay longer than
/// a whole object because it takes a tenth of the memory.
const HEADER_ROUNDS: u8 = 8;

/// The fields of an entry: its batch (u64), its read tick (u32), its flags, and the length of the key in a block.
type Fields = [u8; 14];
const TICK_AT: usize = 8;
const FLAGS_AT: usize = 12;
const KEY_BYTES_AT: usize = 13;

/// The number of further rounds of the hand that the entry survives without being used.
const ROUNDS: u8 = 0x0f;
/// Its value has been loaded from disk since the hand last passed.
const WAS_MISSED: u8 = 0x10;
/// Its object is a packed collection.
const IS_PACKED: u8 = 0x20;

/// The longest key that is stored inside [`Parts`].
const SHORT_BYTES_MAX: usize = 38;

/// A key as stored in [`Parts`]: inline if it is short, and otherwise on the heap.
#[derive(Debug)]
enum Key {
    Short(u8, [u8; SHORT_BYTES_MAX]),
    Long(Bytes),
}

const _: () =
    assert!(size_of::<Key>() == size_of::<(u64, Bytes)>(), "inline keys must not enlarge an entry");

impl Key {
    fn new(key: &[u8]) -> Self {
        match u8::try_from(key.len()) {
            Ok(length) if key.len() <= SHORT_BYTES_MAX => {
                let mut bytes = [0; SHORT_BYTES_MAX];
                bytes[..key.len()].copy_from_slice(key);
                Self::Short(length, bytes)
            }
            // Copy the key, so that the entry does not keep the request's buffer alive.
            _ => Self::Long(Bytes::copy_from_slice(key)),
        }
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Short(length, bytes) => &bytes[..usize::from(*length)],
            Self::Long(bytes) => bytes,
        }
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Self::Short(..) => 0,
            Self::Long(bytes) => block_bytes(bytes.len()) + SHARED_BYTES,
        }
    }
}

/// The cached state of one key.
#[derive(Debug)]
pub struct CacheEntry(Form);

#[derive(Debug)]
enum Form {
    /// The fields, the key, and the encoded object if the key exists. A vacant position has no bytes.
    Block(Box<[u8]>),
    Parts(Box<Parts>),
}

#[derive(Debug)]
struct Parts {
    fields: Fields,
    key: Key,
    object: CachedObject,
}

/// Returns the key and the object of a block.
#[inline]
fn split(block: &[u8]) -> (&[u8], &[u8]) {
    block[size_of::<Fields>()..].split_at(block[KEY_BYTES_AT].into())
}

/// Returns the bytes of an object that belongs in a block. A large value does not, because it is evicted separately.
#[inline]
fn copied(object: &CachedObject, large_bytes: usize) -> Option<&[u8]> {
    match object {
        CachedObject::Nothing => Some(&[]),
        CachedObject::Encoded(bytes) | CachedObject::Packed(bytes) => {
            (bytes.len() <= COPIED_BYTES_MAX && bytes.len() < large_bytes).then_some(&bytes[..])
        }
        CachedObject::Header(..) | CachedObject::Decoded(_) => None,
    }
}

#[inline]
fn copy_into(room: &mut BytesMut, bytes: &[u8]) -> Bytes {
    if room.capacity() < bytes.len() {
        *room = BytesMut::with_capacity(ROOM_BYTES);
    }
    room.extend_from_slice(bytes);
    room.split().freeze()
}

impl Form {
    fn new(mut fields: Fields, key: &[u8], object: CachedObject, large_bytes: usize) -> Self {
        if let Ok(key_bytes) = u8::try_from(key.len())
            && let Some(bytes) = copied(&object, large_bytes)
        {
            fields[KEY_BYTES_AT] = key_bytes;
            return Self::Block([&fields[..], key, bytes].concat().into());
        }
        Self::Parts(Box::new(Parts { fields, key: Key::new(key), object }))
    }
}

impl CacheEntry {
    pub(super) fn new(key: &[u8], object: CachedObject, large_bytes: usize) -> Self {
        let is_packed = matches!(object, CachedObject::Packed(_));
        let mut entry = Self(Form::new(Fields::default(), key, object, large_bytes));
        entry.set_flag(IS_PACKED, is_packed);
        entry
    }

    pub(super) fn vacant() -> Self {
        Self(Form::Block(Box::default()))
    }

    #[inline]
    pub(super) fn is_vacant(&self) -> bool {
        matches!(&self.0, Form::Block(block) if block.is_empty())
    }

    /// Replaces the object. Returns the old one if it was replaced within [`Parts`].
    pub(super) fn set(&mut self, object: CachedObject, large_bytes: usize) -> Option<CachedObject> {
        self.set_flag(IS_PACKED, matches!(object, CachedObject::Packed(_)));
        match (&mut self.0, copied(&object, large_bytes)) {
            (Form::Block(block), Some(bytes)) if split(block).1.len() == bytes.len() => {
                let start = block.len() - bytes.len();
                block[start..].copy_from_slice(bytes);
            }
            (Form::Parts(parts), None) => {
                return Some(std::mem::replace(&mut parts.object, object));
            }
            _ => self.0 = Form::new(*self.fields(), self.key(), object, large_bytes),
        }
        None
    }

    #[inline]
    fn fields(&self) -> &Fields {
        match &self.0 {
            Form::Block(block) => block.first_chunk().expect("the position is not vacant"),
            Form::Parts(parts) => &parts.fields,
        }
    }

    #[inline]
    fn fields_mut(&mut self) -> &mut Fields {
        match &mut self.0 {
            Form::Block(block) => block.first_chunk_mut().expect("the position is not vacant"),
            Form::Parts(parts) => &mut parts.fields,
        }
    }

    /// Returns the flag's previous value.
    #[inline]
    fn set_flag(&mut self, flag: u8, is_set: bool) -> bool {
        let flags = &mut self.fields_mut()[FLAGS_AT];
        let was_set = *flags & flag != 0;
        *flags = if is_set { *flags | flag } else { *flags & !flag };
        was_set
    }

    #[inline]
    pub(super) fn key(&self) -> &[u8] {
        match &self.0 {
            Form::Block(block) => split(block).0,
            Form::Parts(parts) => parts.key.bytes(),
        }
    }

    /// The last batch that changed the key. A reply about the key must wait until this batch is durable.
    #[inline]
    pub fn batch(&self) -> BatchId {
        let [batch @ .., _, _, _, _, _, _] = *self.fields();
        BatchId(u64::from_le_bytes(batch))
    }

    #[inline]
    pub(crate) fn set_batch(&mut self, batch: BatchId) {
        self.fields_mut()[..TICK_AT].copy_from_slice(&batch.0.to_le_bytes());
    }

    /// When a client last read the key, or a later time, in ticks since the node started.
    pub(crate) fn read_tick(&self) -> u32 {
        let [.., a, b, c, d, _, _] = *self.fields();
        u32::from_le_bytes([a, b, c, d])
    }

    #[inline]
    pub(crate) fn set_read_tick(&mut self, tick: u32) {
        self.fields_mut()[TICK_AT..FLAGS_AT].copy_from_slice(&tick.to_le_bytes());
    }

    #[inline]
    pub(super) fn rounds(&self) -> u8 {
        self.fields()[FLAGS_AT] & ROUNDS
    }

    #[inline]
    pub(super) fn set_rounds(&mut self, rounds: u8) {
        let flags = &mut self.fields_mut()[FLAGS_AT];
        *flags = (*flags & !ROUNDS) | rounds;
    }

    #[inline]
    pub(super) fn note_use(&mut self) {
        self.set_rounds(if self.is_header() { HEADER_ROUNDS } else { 1 });
    }

    /// Records whether the value has been loaded in this round of the hand, and returns the previous state.
    pub(super) fn set_missed(&mut self, was_missed: bool) -> bool {
        self.set_flag(WAS_MISSED, was_missed)
    }

    #[inline]
    pub(super) fn is_packed(&self) -> bool {
        self.fields()[FLAGS_AT] & IS_PACKED != 0
    }

    /// Returns the object, unless it is in the entry's block.
    #[inline]
    pub(crate) fn separate(&self) -> Option<&CachedObject> {
        if let Form::Parts(parts) = &self.0 { Some(&parts.object) } else { None }
    }

    /// Whether only the header is cached, so that the value would have to be read from disk.
    #[inline]
    pub(crate) fn is_header(&self) -> bool {
        matches!(self.separate(), Some(CachedObject::Header(..)))
    }

    #[inline]
    pub(super) fn is_large(&self, large_bytes: usize) -> bool {
        self.separate().is_some_and(|it| it.is_large(large_bytes))
    }

    /// Returns the cached bytes of the object, which may be only its header. They are empty if the key does not exist.
    #[inline]
    pub(crate) fn encoded(&self) -> &[u8] {
        match &self.0 {
            Form::Block(block) => split(block).1,
            Form::Parts(parts) => parts.object.encoded(),
        }
    }

    /// Returns the length of the encoded object.
    #[inline]
    pub fn record_bytes(&self) -> usize {
        match self.separate() {
            Some(CachedObject::Header(_, bytes)) => *bytes as usize,
            _ => self.encoded().len(),
        }
    }

    /// Returns the header, or `None` if the key does not exist.
    #[inline]
    pub fn header(&self) -> Option<Header> {
        match &self.0 {
            Form::Block(_) if self.is_packed() => self.stored().map(|it| it.header),
            Form::Block(block) => match split(block).1 {
                [] => None,
                bytes => Some(object::header(bytes)),
            },
            Form::Parts(parts) => parts.object.header(),
        }
    }

    /// Returns the whole object, or `None` if the key does not exist. Panics if only the header is cached.
    pub(crate) fn stored(&self) -> Option<StoredObject> {
        match &self.0 {
            Form::Block(block) => match split(block).1 {
                [] => None,
                bytes => Some(object::decode(Bytes::copy_from_slice(bytes))),
            },
            Form::Parts(parts) => parts.object.stored(),
        }
    }

    /// Like [`Self::stored`], but copies a short string into `room`, which must be empty.
    #[inline]
    pub(crate) fn stored_in(&self, room: &mut BytesMut) -> Option<StoredObject> {
        let bytes = self.encoded();
        if self.separate().is_some() || self.is_packed() || bytes.is_empty() {
            return self.stored();
        }
        Some(StoredObject { header: object::header(bytes), encoded: copy_into(room, bytes) })
    }

    /// Returns the value of a whole string, which begins at `start`. A short value is copied into `room`, which must be empty.
    #[inline]
    pub fn value(&self, start: usize, room: &mut BytesMut) -> Bytes {
        if let Some(CachedObject::Encoded(encoded)) = self.separate() {
            return encoded.slice(start..);
        }
        copy_into(room, &self.encoded()[start..])
    }

    /// Returns the memory that the entry takes, including its share of the index.
    #[inline]
    pub(super) fn bytes(&self) -> u64 {
        let heap_bytes = match &self.0 {
            Form::Block(block) => block_bytes(block.len()),
            Form::Parts(parts) => {
                block_bytes(size_of::<Parts>()) + parts.key.heap_bytes() + parts.object.heap_bytes()
            }
        };
        (size_of::<Self>() + Index::ENTRY_BYTES + heap_bytes) as u64
    }
}

#[cfg(test)]
mod tests {
    use moim_core::clock::{Dot, Hlc};
    use moim_core::object::{Object, Version};

    use super::*;

    fn string(bytes: usize) -> StoredObject {
        let value = Bytes::from(vec![7; bytes]);
        StoredObject::new(Object::Lww(Version::of_value(Hlc::from_millis(5), Dot::LAST, value)))
    }

    #[test]
    fn an_entry_keeps_its_key_and_fields_in_every_form() {
        for key in [vec![1; 28], vec![2; 255], vec![3; 256]] {
            let mut entry = CacheEntry::new(&key, CachedObject::Nothing, 768);
            entry.set_batch(BatchId(u64::MAX - 1));
            entry.set_read_tick(u32::MAX - 2);
            entry.set_rounds(HEADER_ROUNDS);
            for bytes in [Some(32), Some(32), Some(0), Some(500), Some(900), None, Some(202)] {
                let stored = bytes.map(string);
                entry.set(CachedObject::of(stored.clone()), 768);
                assert_eq!(entry.header(), stored.clone().map(|it| it.header));
                assert_eq!(entry.stored().map(|it| it.encoded), stored.map(|it| it.encoded));
                assert_eq!((entry.key(), entry.batch()), (&key[..], BatchId(u64::MAX - 1)));
                assert_eq!((entry.read_tick(), entry.rounds()), (u32::MAX - 2, HEADER_ROUNDS));
            }
        }
    }
}
