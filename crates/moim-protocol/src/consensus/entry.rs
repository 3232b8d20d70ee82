//! An entry of a group's log, and its encoding on disk and on the wire.
//!
//! An entry holds the effects of commands, and not the commands. It only sets and deletes, so an owner applies it without
//! reading anything, and may apply it on top of a later state.

use bytes::{BufMut, Bytes};
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::object::Header;
use moim_core::object::paged::{NAME_BYTES, Name};

use super::RequestKey;
use crate::membership::recoveries;
use crate::stored::StoredObject;

/// The approximate memory that a decoded change, row or reply takes besides its bytes.
const ITEM_BYTES: usize = 96;

/// The state of a group after an entry. All fields are 0 before the first entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The entry's index, from 1.
    pub index: u64,
    /// The entry's last stamp.
    pub time: Hlc,
    /// The version of the cluster record under which the entry was made. While new owners copy the group, it is one less.
    pub record: u64,
    /// The number of keys in the low 36 bits, and the number of hidden keys above them.
    pub keys: u64,
    /// No key or field expires before this Unix millisecond. It is 0 if none expires.
    pub next_deadline_ms: u64,
}

/// A hidden key or a staging key adds this to the number of keys, so that one number counts both kinds.
const HIDDEN_KEY: u64 = 1 << 36;

impl State {
    /// The amount that a key adds to [`Self::keys`].
    pub fn count_of(key: &[u8]) -> u64 {
        if moim_core::hidden::is_unlisted(key) { HIDDEN_KEY } else { 1 }
    }

    /// The number of keys that clients see.
    pub fn visible_keys(&self) -> u64 {
        self.keys % HIDDEN_KEY
    }

    /// Orders the states of one group. A forced recovery may continue from an earlier index.
    pub fn progress(&self) -> (u64, u64) {
        (recoveries(self.record), self.index)
    }

    /// Encodes the state.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.put_varint(self.index);
        out.put_u64(self.time.as_u64());
        for number in [self.record, self.keys, self.next_deadline_ms] {
            out.put_varint(number);
        }
    }

    /// Decodes a state.
    pub fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        let state = Self {
            index: reader.varint("index")?,
            time: Hlc::from_u64(reader.u64("time of an entry")?),
            record: reader.varint("record version")?,
            keys: reader.varint("number of keys")?,
            next_deadline_ms: reader.varint("next deadline")?,
        };
        // These limits leave room for arithmetic.
        let is_valid = state.index.max(state.keys).max(state.time.as_u64()) < 1 << 62;
        is_valid.then_some(state).ok_or(DecodeError::Invalid("state of a group"))
    }
}

/// The effects of a batch of commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The group's state after the entry.
    pub state: State,
    /// The time of the previous entry.
    pub before: Hlc,
    /// Each key that each command has changed, in order.
    pub changes: Vec<LoggedChange>,
    /// The keys that hold a changed collection after the last command, with its encoded object or stub.
    pub collections: Vec<(Bytes, Bytes)>,
    /// The changes of the rows of large collections, and of the group's index of deadlines.
    pub rows: Vec<RowWrite>,
    /// The encoded outcome of each request that could have written. It is empty if it was too large to be logged.
    pub replies: Vec<(RequestKey, Bytes)>,
}

/// A change of one key by one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedChange {
    /// The command's stamp.
    pub stamp: Hlc,
    /// The user's key.
    pub key: Bytes,
    /// The key's new state.
    pub kind: LoggedKind,
}

/// The state in which a command has left a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoggedKind {
    /// A string, as an encoded object.
    String(Bytes),
    /// A collection. Only its last state is logged, in [`Contents::collections`].
    Collection,
    /// The key was deleted.
    Deleted,
    /// The key has expired.
    Expired,
}

/// A change of a group's rows. A row's name is its persisted key without the group's prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowWrite {
    /// Sets the row with this name.
    Put(Bytes, Bytes),
    /// Deletes the row with this name.
    Delete(Bytes),
    /// Deletes all rows of the large collection with this id.
    DeleteAll(u128),
}

/// The contents of an entry with their encoding. They share one allocation.
#[derive(Debug, PartialEq, Eq)]
pub struct Entry {
    contents: Contents,
    encoded: Bytes,
}

impl std::ops::Deref for Entry {
    type Target = Contents;

    #[inline]
    fn deref(&self) -> &Contents {
        &self.contents
    }
}

impl Contents {
    /// Returns the bytes that [`Entry::decode`] reads.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.bytes_at_most());
        self.state.put(&mut out);
        out.put_u64(self.before.as_u64());
        out.put_varint(self.changes.len() as u64);
        for change in &self.changes {
            out.put_u64(change.stamp.as_u64());
            out.put_length_prefixed(&change.key);
            match &change.kind {
                LoggedKind::String(object) => {
                    out.put_u8(0);
                    out.put_length_prefixed(object);
                }
                LoggedKind::Collection => out.put_u8(1),
                LoggedKind::Deleted => out.put_u8(2),
                LoggedKind::Expired => out.put_u8(3),
            }
        }
        out.put_varint(self.collections.len() as u64);
        for (key, object) in &self.collections {
            out.put_length_prefixed(key);
            out.put_length_prefixed(object);
        }
        out.put_varint(self.rows.len() as u64);
        self.rows.iter().for_each(|row| row.put(&mut out));
        out.put_varint(self.replies.len() as u64);
        for (id, outcome) in &self.replies {
            id.put(&mut out);
            out.put_length_prefixed(outcome);
        }
        out.into()
    }

    fn bytes_at_most(&self) -> usize {
        let changes = self.changes.iter().map(|change| match &change.kind {
            LoggedKind::String(object) => change.key.len() + object.len(),
            _ => change.key.len(),
        });
        let collections = self.collections.iter().map(|(key, object)| key.len() + object.len());
        let rows = self.rows.iter().map(|row| match row {
            RowWrite::Put(name, value) => name.len() + value.len(),
            RowWrite::Delete(name) => name.len(),
            RowWrite::DeleteAll(_) => 0,
        });
        let replies = self.replies.iter().map(|(_, outcome)| outcome.len() + 16);
        changes.chain(collections).chain(rows).chain(replies).fold(72, |sum, it| sum + it + 18)
    }
}

impl Entry {
    /// Decodes and validates an entry.
    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(encoded.clone());
        let state = State::take(&mut reader)?;
        let before = Hlc::from_u64(reader.u64("time of the previous entry")?);
        if state.index == 0 {
            return Err(DecodeError::Invalid("index"));
        }
        let changes = list(&mut reader, change)?;
        let collections = list(&mut reader, |reader| {
            let (key, object) = (reader.slice("key")?, reader.slice("collection")?);
            match StoredObject::decode(object.clone())?.header {
                Header::Collection(_) => Ok((key, object)),
                Header::Lww(_) | Header::Siblings(_) => Err(DecodeError::Invalid("collection")),
            }
        })?;
        let rows = list(&mut reader, RowWrite::take)?;
        let replies = list(&mut reader, |it| Ok((RequestKey::take(it)?, it.slice("outcome")?)))?;
        reader.finish()?;
        let contents = Contents { state, before, changes, collections, rows, replies };
        Ok(Self { contents, encoded })
    }

    /// The encoded entry.
    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// The approximate memory that the entry takes.
    pub fn memory_bytes(&self) -> u64 {
        let items = self.changes.len() + self.collections.len() + self.rows.len();
        (self.encoded.len() + (3 + items + self.replies.len()) * ITEM_BYTES) as u64
    }
}

fn list<T>(
    reader: &mut Reader,
    item: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.count("length of a list in an entry", reader.remaining())?;
    (0..count).map(|_| item(reader)).collect()
}

fn change(reader: &mut Reader) -> Result<LoggedChange, DecodeError> {
    let (stamp, key) = (Hlc::from_u64(reader.u64("stamp")?), reader.slice("key")?);
    let kind = match reader.u8("kind of change")? {
        0 => {
            let object = reader.slice("string")?;
            if !matches!(StoredObject::decode(object.clone())?.header, Header::Lww(_)) {
                return Err(DecodeError::Invalid("string"));
            }
            LoggedKind::String(object)
        }
        1 => LoggedKind::Collection,
        2 => LoggedKind::Deleted,
        3 => LoggedKind::Expired,
        _ => return Err(DecodeError::Invalid("kind of change")),
    };
    Ok(LoggedChange { stamp, key, kind })
}

impl RowWrite {
    /// Converts a write of a volume's row. Without a value, the row is deleted.
    pub fn of_volume((key, row): (Bytes, Option<Bytes>)) -> Self {
        let name = key.slice(key.len() - size_of::<u128>() - NAME_BYTES..);
        match row {
            Some(row) => Self::Put(name, row),
            None => Self::Delete(name),
        }
    }

    /// Returns the volume and the row, if the write changes one row of a volume.
    pub fn in_volume(&self) -> Option<(u128, Name)> {
        let (Self::Put(name, _) | Self::Delete(name)) = self else { return None };
        let (id, name) = name.split_first_chunk().filter(|(_, it)| it.len() == NAME_BYTES)?;
        // The id 0 is that of the index of deadlines.
        Some(u128::from_be_bytes(*id)).filter(|&id| id != 0).zip(Name::of_key(name))
    }

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Put(name, value) => {
                out.put_u8(0);
                out.put_length_prefixed(name);
                out.put_length_prefixed(value);
            }
            Self::Delete(name) => {
                out.put_u8(1);
                out.put_length_prefixed(name);
            }
            Self::DeleteAll(id) => {
                out.put_u8(2);
                out.put_u128(*id);
            }
        }
    }

    fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        match reader.u8("kind of row")? {
            0 => Ok(Self::Put(reader.slice("name of a row")?, reader.slice("row")?)),
            1 => Ok(Self::Delete(reader.slice("name of a row")?)),
            2 => Ok(Self::DeleteAll(reader.u128("id of the rows")?)),
            _ => Err(DecodeError::Invalid("kind of row")),
        }
    }
}

impl RequestKey {
    /// Encodes the id.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.put_u64(self.origin.0.0);
        out.put_u64(self.origin.1);
        out.put_varint(self.number);
    }

    /// Decodes an id.
    pub fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        let origin = (NodeId(reader.u64("node of a request")?), reader.u64("run")?);
        Ok(Self { origin, number: reader.varint("number of a request")? })
    }
}
