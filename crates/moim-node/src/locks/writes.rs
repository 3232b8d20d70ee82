//! The writes that a wide step delivers to its slots, and the commit record that keeps them meanwhile.
//!
//! A write is an edit, not a stored object. The slot's owner stamps it like the edit of any other command. A locked key
//! normally has the state that the executor has read. It differs after a plain write, which needs no lock, and after a
//! split.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use moim_commands::trace::Caller;
use moim_commands::{Contents, Edit, Held, Keys, NewValue, Reply, Value};
use moim_core::NodeId;
use moim_core::clock::{Dot, Hlc};
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::object::{Diverged, Header, Increments, ItemMeta, Stamp};
use moim_core::ring::Slot;

use super::table;
use crate::options::Options;
use crate::rule::WideRule;
use crate::wire::consensus::{flag, list, option, put_option};
use crate::wire::wide::{put_list, put_stamp, stamp, time};

/// The new value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Change {
    Delete,
    String(Value, Option<Increments>),
    /// A patch, and whether it starts from an empty collection.
    Collection(Bytes, bool),
}

/// Identifies the object that the executor has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seen {
    digest: u128,
    base: Stamp,
    written: Hlc,
}

impl Seen {
    fn of(header: &Header) -> Option<Self> {
        Some(Self { digest: header.digest(), base: header.base()?, written: header.written() })
    }
}

/// An [`Edit`] that can be sent and stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyWrite {
    pub(crate) key: Bytes,
    change: Change,
    pub(crate) independent: bool,
    changed: bool,
    author: Option<Caller>,
    seen: Option<Seen>,
}

impl KeyWrite {
    /// Describes an edit of the object `read`. This can read pages.
    pub(crate) fn of(edit: Edit, read: Option<&Header>) -> Self {
        let Edit { author, key, value, independent, changed, increments } = edit;
        let change = match value {
            NewValue::Deleted => Change::Delete,
            NewValue::String(value) => Change::String(value, increments),
            NewValue::Collection(contents) => {
                Change::Collection(contents.to_patch(), contents.is_new())
            }
        };
        Self { key, change, independent, changed, author, seen: read.and_then(Seen::of) }
    }

    /// The approximate size of the encoding.
    pub(crate) fn bytes(&self) -> u64 {
        let value = match &self.change {
            Change::Delete => 0,
            Change::String(Value { bytes, .. }, _) | Change::Collection(bytes, _) => bytes.len(),
        };
        (self.key.len() + value + 96) as u64
    }

    /// The time of the write, if its step began at `begun`.
    pub(crate) fn time(&self, begun: Hlc) -> Hlc {
        self.seen.map_or(begun, |seen| begun.max(seen.written.next()))
    }

    /// Writes the key of an available namespace, which now has the object `current`.
    pub(super) fn merge(
        &self,
        keys: &mut Keys,
        current: Option<&Header>,
        begun: Hlc,
        options: &Options,
    ) -> Result<(), Reply> {
        let (now, ran) = (current.and_then(Seen::of), self.time(begun));
        let is_edited = keys.is_changed(&self.key);
        if (now == self.seen && !is_edited) || !options.keeps_wide(WideRule::Merge) {
            return self.apply(keys, None);
        }
        if let Some(evicted) = current.filter(|it| crate::limits::is_eviction(it)) {
            // The key stays evicted if the write needs its old value, or if a later write may have been evicted.
            let stays = evicted.written().millis() + options.max_clock_skew_ms >= ran.millis()
                || matches!(self.change, Change::Collection(_, false));
            return if stays { Ok(()) } else { self.apply(keys, None) };
        }
        let is_sum = matches!(&self.change, Change::String(_, Some(it)) if it.is_sum());
        let merges = is_sum || matches!(self.change, Change::Collection(..));
        let has_later_revision = is_edited || now.is_some_and(|now| now.written > ran);
        match () {
            () if now.is_some_and(|now| self.is_replaced_by(now.base, ran, options)) => Ok(()),
            () if self.independent => self.apply(keys, None),
            () if has_later_revision && !merges => Ok(()),
            () => self.apply(
                keys,
                Some(Diverged { read: self.seen.map_or(Hlc::ZERO, |it| it.written), ran }),
            ),
        }
    }

    /// Whether `base` is an independent write that the executor has not seen, and that is ordered after its step. An
    /// old deletion may be unseen only because some replicas have forgotten it.
    fn is_replaced_by(&self, base: Stamp, ran: Hlc, options: &Options) -> bool {
        let is_recent = base.written.millis() + options.max_clock_skew_ms >= ran.millis();
        let is_unseen = base.dot != Dot::LAST && self.seen.is_none_or(|seen| seen.base < base);
        is_unseen && (is_recent || (self.seen.is_some() && !self.independent))
    }

    pub(super) fn apply(&self, keys: &mut Keys, diverged: Option<Diverged>) -> Result<(), Reply> {
        let Self { key, independent, changed, author, .. } = self.clone();
        let (value, increments) = match (self.change.clone(), diverged) {
            (Change::Delete, _) => (NewValue::Deleted, None),
            (Change::String(value, increments), None) => (NewValue::String(value), increments),
            (Change::String(value, Some(mut increments)), Some(it)) if increments.is_sum() => {
                let held = keys.stored_value(&key, it.ran.millis())?;
                increments.from_zero = !matches!(held, Held::Value(_));
                let start = if let Held::Value(held) = held { held.bytes } else { "0".into() };
                (
                    NewValue::String(Value { bytes: increments.added_to(&start), ..value }),
                    Some(increments),
                )
            }
            (Change::String(value, _), Some(_)) => (NewValue::String(value), None),
            (Change::Collection(patch, is_new), _) => {
                let held = match diverged {
                    // The key may have expired since the programs ran, and they may have moved its deadline.
                    _ if !is_new => keys.stored_value(&key, 0)?,
                    Some(it) => keys.stored_value(&key, it.ran.millis())?,
                    None => Held::Missing,
                };
                let base =
                    if let Held::Collection(contents) = held { Some(contents) } else { None };
                let contents = Contents::patched(base, &patch, diverged);
                (
                    NewValue::Collection(
                        contents.map_err(|error| keys.refuse_with(format!("ERR {error}")))?,
                    ),
                    None,
                )
            }
        };
        keys.apply(Edit { author, key, value, independent, changed, increments });
        Ok(())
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
        }
        out.extend([write.independent, write.changed].map(u8::from));
        put_option(out, write.author, |out, it| it.encode(out));
        put_option(out, write.seen, |out, seen| {
            out.put_u128(seen.digest);
            put_stamp(out, seen.base);
            out.put_u64(seen.written.as_u64());
        });
    }

    fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        let key = reader.slice("key")?;
        let change = match reader.count("kind of a write", 3)? {
            0 => Change::Delete,
            1 => {
                let value = Value::new(reader.slice("value")?, reader.varint("deadline")?);
                let item = ItemMeta::new(reader.u32("flags")?, reader.u32("nonce")?);
                Change::String(Value { item, ..value }, option(reader, Increments::decode)?)
            }
            kind => Change::Collection(reader.slice("patch")?, kind == 3),
        };
        let (independent, changed, author) =
            (flag(reader)?, flag(reader)?, option(reader, Caller::decode)?);
        let seen = option(reader, |reader| {
            Ok(Seen {
                digest: reader.u128("digest")?,
                base: stamp(reader)?,
                written: time(reader)?,
            })
        })?;
        Ok(Self { key, change, independent, changed, author, seen })
    }
}

/// Everything that a wide step leaves in one slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SlotWrites {
    /// When the step began. In a consistent namespace, this is the latest time of the groups that it has read.
    pub(crate) begun: Hlc,
    pub(crate) writes: Vec<KeyWrite>,
    /// The keys in which a blocking command has found nothing, each with the node of its client.
    pub(crate) awaited: Vec<(Bytes, NodeId)>,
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
pub(crate) struct Record(pub(crate) BTreeMap<Slot, SlotWrites>);

impl Record {
    /// Encodes the slots that have writes. The result is empty if there are none.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        for (slot, writes) in self.0.iter().filter(|(_, it)| !it.writes.is_empty()) {
            out.put_u16(slot.get());
            writes.put(&mut out);
        }
        out.into()
    }

    pub(crate) fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let (mut reader, mut slots) = (Reader::new(encoded), BTreeMap::new());
        while reader.remaining() > 0 {
            slots.insert(table::slot(&mut reader)?, SlotWrites::take(&mut reader)?);
        }
        Ok(Self(slots))
    }
}
