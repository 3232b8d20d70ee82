//! The writes that a wide step delivers to its slots, and the commit record that keeps them meanwhile.
//!
//! A write is an edit, not a stored object. The slot's owner stamps it like the edit of any other
//! command. A locked key normally has the state that the transaction coordinator has read. It
//! differs after a plain write, which needs no lock, and after a split (`merge`).

mod merge;

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use moim_commands::trace::Caller;
use moim_commands::transfer::copy::StagedCopy;
use moim_commands::{Contents, Edit, Held, Keys, NewValue, Reply, Value};
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::object::{Diverged, Header, Increments, ItemMeta, Stamp};
use moim_core::ring::Slot;
use moim_protocol::fields::{flag, list, option, put_list, put_option, put_stamp, stamp, time};

use super::table;

/// The new value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Change {
    Delete,
    String(Value, Option<Increments>),
    /// A patch, and whether it starts from an empty collection.
    Collection(Bytes, bool),
    /// The value of a staging key, with this deadline. Only the home gets such a write, because it can fail.
    Staged(StagedCopy, u64),
}

/// Identifies the object that the transaction coordinator has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seen {
    digest: u128,
    base: Stamp,
    written: Hlc,
    expires_ms: u64,
}

impl Seen {
    fn of(header: &Header) -> Option<Self> {
        let expires_ms = header.version_headers().next().map_or(0, |it| it.expires_ms);
        Some(Self {
            digest: header.digest(),
            base: header.base()?,
            written: header.written(),
            expires_ms,
        })
    }
}

/// An [`Edit`] that can be sent and stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyWrite {
    pub key: Bytes,
    change: Change,
    pub independent: bool,
    changed: bool,
    author: Option<Caller>,
    seen: Option<Seen>,
    /// The count that `GETDEL` or `GETSET key 0` has taken, as a subtraction, and the creation time of its counter.
    taken: Option<(Increments, u64)>,
}

impl KeyWrite {
    /// Describes an edit of the object `read`. This can read pages.
    pub fn of(edit: Edit, read: Option<&Header>) -> Self {
        let Edit { author, key, value, independent, changed, increments } = edit;
        let change = match value {
            NewValue::Deleted => Change::Delete,
            NewValue::String(value) => Change::String(value, increments),
            NewValue::Collection(contents) => {
                Change::Collection(contents.to_patch(), contents.is_new())
            }
        };
        let resets = change == Change::Delete
            || matches!(&change, Change::String(it, None) if it.bytes == "0");
        let counter = read.filter(|_| resets && !independent).and_then(merge::counter_of);
        let taken =
            counter.and_then(|it| Some((Increments::subtracting(it.value()?)?, it.created_ms)));
        Self { key, change, independent, changed, author, seen: read.and_then(Seen::of), taken }
    }

    /// Records the object that the write replaces, if the transaction coordinator has not read the
    /// key.
    pub fn replace(&mut self, held: Option<&Header>, wall_ms: u64) {
        self.seen = held.and_then(Seen::of);
        self.changed |= held.is_some_and(|it| it.created_ms(wall_ms).is_some());
    }

    /// Whether the write deletes a key that exists.
    pub(super) fn deletes_value(&self) -> bool {
        self.changed && self.change == Change::Delete
    }

    /// Replaces the string that stands for a staged copy in the transaction coordinator's run.
    #[must_use]
    pub fn with_staged(mut self, copy: Option<StagedCopy>) -> Self {
        if let (Some(copy), Change::String(value, _)) = (copy, &self.change) {
            self.change = Change::Staged(copy, value.expires_ms);
        }
        self
    }

    /// The keys that the write changes.
    pub(super) fn keys(&self) -> impl Iterator<Item = Bytes> {
        let staging = if let Change::Staged(copy, _) = self.change {
            Some(copy.key(&self.key))
        } else {
            None
        };
        std::iter::once(self.key.clone()).chain(staging)
    }

    /// The approximate size of the encoding.
    pub fn bytes(&self) -> u64 {
        let value = match &self.change {
            Change::Delete | Change::Staged(..) => 0,
            Change::String(Value { bytes, .. }, _) | Change::Collection(bytes, _) => bytes.len(),
        };
        (self.key.len() + value + 96) as u64
    }

    /// The time of the write, if its step began at `begun`.
    pub fn time(&self, begun: Hlc) -> Hlc {
        self.seen.map_or(begun, |seen| begun.max(seen.written.next()))
    }

    /// Writes a key that has the state which the transaction coordinator has read.
    pub(super) fn apply(&self, keys: &mut Keys) -> Result<(), Reply> {
        match &self.change {
            Change::Delete => self.store(keys, NewValue::Deleted, None),
            Change::String(value, increments) => {
                let mut value = value.clone();
                // A string with Memcached flags has no increments that would reveal a refresh.
                if let Some(Held::Value(held)) = keys.stored(&self.key)
                    && value.item != ItemMeta::NONE
                    && (held.item, &held.bytes) == (value.item, &value.bytes)
                {
                    value.implied_nonce = held.implied_nonce;
                }
                self.store(keys, NewValue::String(value), *increments);
            }
            Change::Collection(patch, is_new) => {
                // The key may have expired since the programs ran, and they may have moved its deadline.
                let held = if *is_new { Held::Missing } else { keys.stored_value(&self.key, 0)? };
                return self.store_patched(keys, held, patch, None);
            }
            Change::Staged(copy, expires_ms) => {
                let contents = copy.take(keys, &self.key, *expires_ms)?;
                self.store(keys, NewValue::Collection(contents), None);
            }
        }
        Ok(())
    }

    fn store_patched(
        &self,
        keys: &mut Keys,
        held: Held,
        patch: &Bytes,
        diverged: Option<Diverged>,
    ) -> Result<(), Reply> {
        let is_string = matches!(held, Held::Value(_));
        let base = if let Held::Collection(contents) = held { Some(contents) } else { None };
        let contents = Contents::patched(base, patch, diverged)
            .map_err(|error| keys.refuse_with(format!("ERR {error}")))?;
        // A patch that adds no element leaves a string which has replaced its collection.
        if !(is_string && contents.is_empty()) {
            self.store(keys, NewValue::Collection(contents), None);
        }
        Ok(())
    }

    fn store(&self, keys: &mut Keys, value: NewValue, increments: Option<Increments>) {
        let Self { independent, changed, author, .. } = *self;
        keys.apply(Edit { author, key: self.key.clone(), value, independent, changed, increments });
    }

    fn put(out: &mut Vec<u8>, write: &Self) {
        out.put_length_prefixed(&write.key);
        match &write.change {
            Change::Delete => out.put_u8(0),
            Change::String(value, increments) => {
                out.put_u8(1);
                out.put_length_prefixed(&value.bytes);
                out.put_varint(value.expires_ms);
                out.put_u32(value.item.flags());
                out.put_u32(value.item.nonce());
                put_option(out, *increments, |out, it| it.encode(out));
            }
            Change::Collection(patch, is_new) => {
                out.put_u8(2 + u8::from(*is_new));
                out.put_length_prefixed(patch);
            }
            Change::Staged(copy, expires_ms) => {
                out.put_u8(4);
                copy.encode(out);
                out.put_varint(*expires_ms);
            }
        }
        out.extend([write.independent, write.changed].map(u8::from));
        put_option(out, write.author, |out, it| it.encode(out));
        put_option(out, write.seen, |out, seen| {
            out.put_u128(seen.digest);
            put_stamp(out, seen.base);
            out.put_u64(seen.written.as_u64());
            out.put_varint(seen.expires_ms);
        });
        put_option(out, write.taken, |out, (count, created_ms)| {
            count.encode(out);
            out.put_varint(created_ms);
        });
    }

    fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        let key = reader.slice("key")?;
        let change = match reader.count("kind of a write", 4)? {
            0 => Change::Delete,
            1 => {
                let value = Value::new(reader.slice("value")?, reader.varint("deadline")?);
                let item = ItemMeta::new(reader.u32("flags")?, reader.u32("nonce")?);
                Change::String(Value { item, ..value }, option(reader, Increments::decode)?)
            }
            4 => Change::Staged(StagedCopy::decode(reader)?, reader.varint("deadline")?),
            kind => Change::Collection(reader.slice("patch")?, kind == 3),
        };
        let (independent, changed, author) =
            (flag(reader)?, flag(reader)?, option(reader, Caller::decode)?);
        let seen = option(reader, |reader| {
            Ok(Seen {
                digest: reader.u128("digest")?,
                base: stamp(reader)?,
                written: time(reader)?,
                expires_ms: reader.varint("deadline")?,
            })
        })?;
        let taken =
            option(reader, |it| Ok((Increments::decode(it)?, it.varint("creation time")?)))?;
        Ok(Self { key, change, independent, changed, author, seen, taken })
    }
}

/// Everything that a wide step leaves in one slot, or in one group if it commits in parts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotWrites {
    /// When the step began. In a consistent namespace, this is the latest time of the groups that it has read.
    pub begun: Hlc,
    pub writes: Vec<KeyWrite>,
    /// The keys in which a blocking command has found nothing, each with the node of its client.
    pub awaited: Vec<(Bytes, NodeId)>,
}

impl SlotWrites {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.put_u64(self.begun.as_u64());
        put_list(out, &self.writes, KeyWrite::put);
        put_list(out, &self.awaited, |out, (key, node)| {
            out.put_length_prefixed(key);
            out.put_u64(node.0);
        });
    }

    pub(super) fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        let (begun, writes) = (time(reader)?, list(reader, KeyWrite::take)?);
        let awaited = list(reader, |it| Ok((it.slice("key")?, NodeId(it.u64("node")?))))?;
        Ok(Self { begun, writes, awaited })
    }
}

/// The writes of a wide step, by slot.
#[derive(Debug, Default)]
pub struct CommitRecord(pub BTreeMap<Slot, SlotWrites>);

impl CommitRecord {
    pub fn new(writes: Vec<KeyWrite>, awaited: Vec<(Bytes, NodeId)>) -> Self {
        let mut record = Self::default();
        for write in writes {
            record.0.entry(Slot::of_key(&write.key)).or_default().writes.push(write);
        }
        for (key, node) in awaited {
            record.0.entry(Slot::of_key(&key)).or_default().awaited.push((key, node));
        }
        record
    }

    /// Encodes the slots that have writes. The result is empty if there are none.
    pub fn encode(&self) -> Bytes {
        let bytes: u64 = self.0.values().flat_map(|it| &it.writes).map(KeyWrite::bytes).sum();
        let mut out = Vec::with_capacity(usize::try_from(bytes).unwrap_or(0));
        for (slot, writes) in self.0.iter().filter(|(_, it)| !it.writes.is_empty()) {
            out.put_u16(slot.get());
            writes.put(&mut out);
        }
        out.into()
    }

    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let (mut reader, mut slots) = (Reader::new(encoded), BTreeMap::new());
        while reader.remaining() > 0 {
            slots.insert(table::slot(&mut reader)?, SlotWrites::take(&mut reader)?);
        }
        Ok(Self(slots))
    }
}
