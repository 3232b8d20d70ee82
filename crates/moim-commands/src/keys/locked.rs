//! The methods of [`Keys`] for wide steps, which run programs across slots.
//!
//! A wide step locks its keys, and runs its programs on one node. Each slot's owner then writes the edits of its slot.
//! A program that uses a locked key meanwhile is undone, and its caller lets it wait.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes};
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::fingerprint;
use moim_core::hidden::is_hidden;
use moim_core::ring::Slot;

use super::{Edit, Held, Keys, NewValue, Refusal, Want};
use crate::Reply;
use crate::program::{Need, cross_slot};

/// A set of more keys than this stands for their whole slot, so that a lock stays small.
const LISTED_KEYS_MAX: usize = 256;

/// Some keys of one slot. The set stores hashes, so it may contain more keys than were added.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySet {
    is_whole_slot: bool,
    hashes: BTreeSet<u64>,
}

impl KeySet {
    /// Returns the set of these keys.
    pub fn of(keys: &[Bytes]) -> Self {
        Self { is_whole_slot: false, hashes: keys.iter().map(|key| fingerprint(key)).collect() }
    }

    /// Whether the set has no key.
    #[inline]
    pub fn is_empty(&self) -> bool {
        !self.is_whole_slot && self.hashes.is_empty()
    }

    /// Whether the set has this key.
    #[inline]
    pub fn contains(&self, key: &[u8]) -> bool {
        !self.is_empty() && (self.is_whole_slot || self.hashes.contains(&fingerprint(key)))
    }

    /// The fingerprints of the keys, unless the set stands for a whole slot.
    pub fn fingerprints(&self) -> Option<&BTreeSet<u64>> {
        (!self.is_whole_slot).then_some(&self.hashes)
    }

    /// Whether the sets have a key in common.
    pub fn intersects(&self, other: &Self) -> bool {
        !self.is_empty()
            && !other.is_empty()
            && (self.is_whole_slot
                || other.is_whole_slot
                || !self.hashes.is_disjoint(&other.hashes))
    }

    /// Adds a key. Unlike [`Self::add`], this never makes the set stand for a whole slot.
    pub fn insert(&mut self, key: &[u8]) {
        self.hashes.insert(fingerprint(key));
    }

    /// Adds the keys of another set.
    pub fn add(&mut self, other: &Self) {
        self.hashes.extend(&other.hashes);
        self.is_whole_slot |= other.is_whole_slot || self.hashes.len() > LISTED_KEYS_MAX;
        if self.is_whole_slot {
            self.hashes.clear();
        }
    }

    /// Appends the bytes that [`Self::decode`] reads.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.is_whole_slot.into());
        out.put_varint(self.hashes.len() as u64);
        self.hashes.iter().for_each(|&hash| out.put_u64(hash));
    }

    /// Reads a set from another node or from disk.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let is_whole_slot = reader.count("flag of a key set", 1)? == 1;
        let hashes = (0..reader.varint("size of a key set")?).map(|_| reader.u64("key hash"));
        Ok(Self { is_whole_slot, hashes: hashes.collect::<Result<_, _>>()? })
    }
}

impl Keys {
    /// Lets a run that meets unread keys keep its writes, so that the next programs find the keys that they will really
    /// need. After such a run the caller must discard all edits.
    #[must_use]
    pub fn for_trial(self) -> Self {
        Self { is_trial: true, ..self }
    }

    /// Sets the keys that the next programs must wait for.
    pub fn set_locked(&mut self, locked: KeySet) {
        self.locked = locked;
    }

    /// Whether programs must wait for this key.
    #[inline]
    pub fn is_locked(&self, key: &[u8]) -> bool {
        self.locked.contains(key) || self.group.as_ref().is_some_and(|it| it.is_locked(key))
    }

    /// Refuses the run, because it must wait for a lock.
    pub fn wait_for_lock(&mut self) -> Reply {
        self.run.has_met_lock = true;
        self.refuse_with("ERR a key is locked")
    }

    /// The keys that the last run had used when it met a lock, including the locked one.
    pub fn needed_keys(&self) -> &KeySet {
        &self.run.needed
    }

    /// The slot of the locked key that a command of the last run has met.
    pub fn locked_slot(&self) -> Option<Slot> {
        self.run.locked_slot
    }

    /// Whether the last run was refused because it must wait for a lock.
    pub fn has_met_lock(&self) -> bool {
        self.run.has_met_lock
    }

    #[inline]
    pub(super) fn check_unlocked(&mut self, key: &[u8]) -> Result<(), Reply> {
        if is_hidden(key) {
            return Err(self.refuse_with(
                "ERR the name of this key is reserved; nothing was changed. Use another name",
            ));
        }
        if self.locked.is_empty() && !self.group.as_ref().is_some_and(|it| it.has_locks()) {
            return Ok(());
        }
        if self.run.needed.hashes.len() <= LISTED_KEYS_MAX {
            self.run.needed.hashes.insert(fingerprint(key));
        }
        if !self.is_locked(key) {
            return Ok(());
        }
        self.run.locked_slot.get_or_insert_with(|| Slot::of_key(key));
        Err(self.wait_for_lock())
    }

    pub(crate) fn may_span(&self) -> bool {
        self.run.may_span
    }

    /// Lets the run use the keys of other slots.
    pub fn set_may_span(&mut self, may_span: bool) {
        self.run.may_span = may_span;
    }

    /// Refuses a run that uses a key of another slot.
    pub(super) fn refuse_other_slot(&mut self, key: &[u8]) -> Reply {
        self.refuse(if self.run.may_span {
            Refusal::Needs(Need::Key(Bytes::copy_from_slice(key)))
        } else {
            Refusal::Other(cross_slot(key))
        })
    }

    /// Returns the state of a loaded key, even if it is hidden, locked or expired.
    pub fn stored(&self, key: &[u8]) -> Option<&Held> {
        self.entries.get(key).map(|entry| &entry.held)
    }

    /// Whether a finished run has written a key, even if its value is the same.
    pub fn is_edited(&self, key: &[u8]) -> bool {
        self.entries.get(key).is_some_and(|entry| entry.edited)
    }

    /// Like [`Self::stored`], but refuses the run until the caller has supplied the whole value. A value that had
    /// expired at `wall_ms` is missing.
    pub fn stored_value(&mut self, key: &[u8], wall_ms: u64) -> Result<Held, Reply> {
        match self.stored(key).filter(|it| it.is_live(wall_ms)).cloned().unwrap_or_default() {
            Held::Stub { .. } => Err(self.want(key, Want::Elements)),
            Held::Omitted { .. } | Held::OmittedCollection { .. } => {
                Err(self.refuse(Refusal::Omitted))
            }
            held => Ok(held),
        }
    }

    /// Writes a loaded key without any check. The edit is for a hidden key, or has been checked by a wide step.
    pub fn apply(&mut self, edit: Edit) {
        let Edit { author, key, value, independent, changed, increments } = edit;
        let (entry, _) = self.entries.entry(key.clone());
        if std::mem::replace(&mut entry.written_in, self.run.number) != self.run.number {
            self.run.undo.push((key.clone(), Some(entry.clone())));
        }
        entry.held = match value {
            NewValue::Deleted => Held::Missing,
            NewValue::String(value) => Held::Value(value),
            NewValue::Collection(contents) => Held::Collection(contents),
        };
        self.run.written_bytes += key.len() as u64 + entry.held.bytes();
        if let Held::Collection(contents) = &entry.held {
            self.run.removal_ns += super::collections::STORE_NS * contents.changes();
        }
        entry.increments = increments.filter(|_| !entry.edited);
        self.trace.note_applied(key, author.filter(|_| !entry.edited));
        entry.edited = true;
        entry.independent |= independent;
        entry.changed |= changed;
    }
}
