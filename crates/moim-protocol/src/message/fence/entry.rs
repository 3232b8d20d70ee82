//! The writes and replies of the steps that a group decides together, and their encoding on disk and on the wire.

use std::ops::Range;

use bytes::{BufMut, Bytes};
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};

use crate::consensus::RequestKey;
use crate::failure::ReplicaError;
use crate::fields::{LARGE_BYTES, list};
use crate::stored::StoredObject;
use crate::target::Target;

/// The writes and replies of one or more steps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// When the first of the steps began. An unfinished entry holds back the low watermark to this time.
    pub begun: Hlc,
    /// The writes, in the order of their keys.
    pub writes: Vec<EntryWrite>,
    /// Each request that could have written, with its encoded outcome.
    pub replies: Bytes,
}

/// The write of one key in an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryWrite {
    /// The key.
    pub key: Bytes,
    /// The encoded object.
    pub object: Bytes,
    /// Whether the write only removes data, so that it may use the margin of a full disk.
    pub frees_room: bool,
    /// The version that the step has read, if the write ranks at its own time.
    pub read: Option<ReadRank>,
    /// The digest of an earlier version of the key that has the same large value.
    pub same_value_as: Option<u128>,
}

/// The values that an [abridged entry](crate::abridged_entry) omits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Omissions {
    /// The positions of the writes whose objects are abridged.
    pub writes: Vec<usize>,
    /// The values that the replies omit. Each has the number of bytes since the previous gap, and a
    /// position among the values of `writes`.
    pub gaps: Vec<(usize, usize)>,
}

/// The time and the node by which a version ranks. Both are zero for a missing key.
pub type ReadRank = (Hlc, NodeId);

/// An [`EntryWrite`] whose key is located and whose object is decoded.
#[derive(Clone, Debug)]
pub struct StepWrite {
    /// The key.
    pub target: Target,
    /// The new object.
    pub stored: StoredObject,
    /// Whether the write frees disk space.
    pub frees_room: bool,
    /// The version that the step has read, if the write ranks at its own time.
    pub read: Option<ReadRank>,
}

/// Requests with their encoded outcomes.
pub type Replies = Vec<(RequestKey, Bytes)>;

impl EntryWrite {
    /// Decodes the fields that follow the object.
    fn take_rest(key: Bytes, object: Bytes, reader: &mut Reader) -> Result<Self, DecodeError> {
        let flags = reader.u8("flags of a write")?;
        let read = match flags & !0b101 {
            0 => None,
            2 => Some((Hlc::from_u64(reader.u64("time")?), NodeId(reader.u64("node")?))),
            _ => return Err(DecodeError::Invalid("flags of a write")),
        };
        let same_value_as = if flags & 4 == 0 { None } else { Some(reader.u128("digest")?) };
        Ok(Self { key, object, frees_room: flags & 1 == 1, read, same_value_as })
    }
}

impl Entry {
    /// The entry of a step with these writes and replies.
    pub fn new(begun: Hlc, writes: &[StepWrite], replies: &Replies) -> Self {
        let encode = |write: &StepWrite| EntryWrite {
            key: write.target.shared_key(),
            object: write.stored.encoded.clone(),
            frees_room: write.frees_room,
            read: write.read,
            same_value_as: None,
        };
        let mut writes: Vec<_> = writes.iter().map(encode).collect();
        writes.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        let mut encoded = Vec::with_capacity(replies.iter().map(|it| it.1.len() + 24).sum());
        for (id, outcome) in replies {
            id.put(&mut encoded);
            encoded.put_length_prefixed(outcome);
        }
        Self { begun, writes, replies: encoded.into() }
    }

    /// Returns the requests and encoded outcomes in the `replies` of an entry.
    pub fn decode_replies(replies: Bytes) -> impl Iterator<Item = (RequestKey, Bytes)> {
        let mut reader = Reader::new(replies);
        std::iter::from_fn(move || {
            Some((RequestKey::take(&mut reader).ok()?, reader.slice("outcome").ok()?))
        })
    }

    /// Whether the entry writes this key.
    pub fn writes_key(&self, key: &[u8]) -> bool {
        self.position_of(key).is_some()
    }

    /// Returns the position of a key's write.
    pub fn position_of(&self, key: &[u8]) -> Option<usize> {
        self.writes.binary_search_by(|write| write.key[..].cmp(key)).ok()
    }

    /// Decodes the objects. Each gets its own allocation, so that the cache does not keep the whole entry in memory.
    /// A large object that nearly fills the entry needs no copy.
    pub fn decode_writes(
        &self,
        locate: impl Fn(&[u8]) -> Target,
    ) -> Result<Vec<StepWrite>, ReplicaError> {
        let decode = |write: &EntryWrite| {
            let bytes = write.object.len();
            let object = if bytes >= LARGE_BYTES && bytes >= self.bytes_at_most() / 8 * 7 {
                write.object.clone()
            } else {
                Bytes::copy_from_slice(&write.object)
            };
            let stored = StoredObject::decode(object);
            Ok(StepWrite {
                target: locate(&write.key),
                stored: stored.map_err(|_damaged| ReplicaError::Unsupported)?,
                frees_room: write.frees_room,
                read: write.read,
            })
        };
        let mut writes = Vec::with_capacity(self.writes.len());
        for write in &self.writes {
            writes.push(decode(write)?);
        }
        Ok(writes)
    }

    /// An upper bound of the encoded size.
    #[must_use]
    pub fn bytes_at_most(&self) -> usize {
        let writes = self.writes.iter().map(|write| write.key.len() + write.object.len() + 44);
        writes.sum::<usize>() + self.replies.len() + 20
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        self.put_with(out, |out, object| out.put_slice(object));
    }

    /// Encodes the entry, and leaves the bytes of each object to `put_object`.
    pub(crate) fn put_with(
        &self,
        out: &mut Vec<u8>,
        mut put_object: impl FnMut(&mut Vec<u8>, &Bytes),
    ) {
        out.put_u64(self.begun.as_u64());
        out.put_varint(self.writes.len() as u64);
        for write in &self.writes {
            out.put_length_prefixed(&write.key);
            out.put_varint(write.object.len() as u64);
            put_object(out, &write.object);
            out.put_u8(
                u8::from(write.frees_room)
                    | u8::from(write.read.is_some()) << 1
                    | u8::from(write.same_value_as.is_some()) << 2,
            );
            if let Some((written, node)) = write.read {
                out.put_u64(written.as_u64());
                out.put_u64(node.0);
            }
            if let Some(digest) = write.same_value_as {
                out.put_u128(digest);
            }
        }
        out.put_length_prefixed(&self.replies);
    }

    /// Returns the places of an encoded entry's objects. The reader began with `total_bytes`.
    pub(crate) fn places_of_objects(
        reader: &mut Reader,
        total_bytes: usize,
    ) -> Result<Vec<Range<usize>>, DecodeError> {
        reader.u64("start of an entry")?;
        list(reader, |reader| {
            let key = reader.slice("key")?;
            let object = reader.slice("object")?;
            let end = total_bytes - reader.remaining();
            let write = EntryWrite::take_rest(key, object, reader)?;
            Ok(end - write.object.len()..end)
        })
    }

    pub(crate) fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        let begun = Hlc::from_u64(reader.u64("start of an entry")?);
        let writes = list(reader, |reader| {
            let (key, object) = (reader.slice("key")?, reader.slice("object")?);
            EntryWrite::take_rest(key, object, reader)
        })?;
        if !writes.is_sorted_by(|one, other| one.key < other.key) {
            return Err(DecodeError::Invalid("order of the keys of an entry"));
        }
        // The replies are kept longer than the objects.
        Ok(Self { begun, writes, replies: Bytes::copy_from_slice(&reader.slice("replies")?) })
    }
}
