//! The parts that this node's replica holds or has voted for.
//!
//! A key does not say which part locks it. So a key counts as locked if the index of any owner in a majority says so. Each
//! part's head is copied to a meta key in the batch that writes it, so the index is complete when the node starts.
//!
//! The index also *guards* the keys of a part that is only a vote here, or that has ended without this replica. A plain
//! request for such a key could miss an acknowledged write, so it asks the leader as it does for a locked key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::codec::Reader;
use moim_core::hidden::Hidden;
use moim_core::merkle::Place;
use moim_core::ring::{Partition, PartitionCount, Slot};
use moim_core::{NamespaceId, fingerprint};
use moim_protocol::keyspace::{self, META_FENCE_LOCKS};
use moim_storage::{Family, Write};

use super::{PartHead, PartState};
use crate::locks::index::copy_key;

/// The namespace and the hidden key of a part.
pub type PartId = (NamespaceId, Bytes);

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct PartIndex {
    stored: BTreeMap<PartId, StoredPart>,
    guards: BTreeMap<PartId, Guard>,
    /// The fingerprint of each guarded key, with its part.
    by_key: BTreeSet<(u64, PartId)>,
}

/// A part that this replica holds.
#[derive(Debug)]
pub struct StoredPart {
    pub place: Place,
    pub head: PartHead,
    /// The distinct slots of its keys.
    pub slots: Vec<Slot>,
    pub outlook: Outlook,
}

/// Whether a prepared part will end soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outlook {
    Soon,
    /// The outcome of its step has been unknown for a long time, or this node cannot learn it.
    Stuck,
    /// The part is stuck in a split of a sloppy namespace. Listings go on without it.
    Ignored,
}

#[derive(Debug)]
struct Guard {
    fingerprints: Vec<u64>,
    has_vote: bool,
    /// When the guard ends, once it has neither a vote nor a prepared part.
    until_mono_ms: Option<u64>,
}

impl StoredPart {
    pub fn locks_keys(&self) -> bool {
        self.head.state == PartState::Prepared
    }

    /// The partitions of its keys, with repeats.
    pub fn partitions(&self, count: PartitionCount) -> impl Iterator<Item = Partition> {
        self.slots.iter().map(move |&slot| count.of(slot))
    }
}

impl PartIndex {
    /// Takes the copies of the heads out of the meta keys that a starting node has read.
    pub(in crate::locks) fn restore(stored: &mut Vec<(Bytes, Bytes)>) -> Self {
        let mut index = Self::default();
        stored.retain(|(key, value)| {
            let Some(data_key) = key.strip_prefix(META_FENCE_LOCKS) else { return true };
            let is_part = keyspace::place_of(data_key).is_some_and(|it| Hidden::Part.matches(it.2));
            if is_part {
                index.note(data_key, PartHead::take(&mut Reader::new(value.clone())).ok());
            }
            !is_part
        });
        index
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.stored.is_empty() && self.guards.is_empty()
    }

    pub fn get(&self, id: &PartId) -> Option<&StoredPart> {
        self.stored.get(id)
    }

    pub fn all(&self) -> impl Iterator<Item = (&PartId, &StoredPart)> {
        self.stored.iter()
    }

    /// The parts whose writes may still arrive.
    pub fn open(&self) -> impl Iterator<Item = &StoredPart> {
        self.stored.values().filter(|it| it.head.state.is_open())
    }

    /// The parts that lock or guard a key.
    pub fn guarding(
        &self,
        namespace: NamespaceId,
        key: &[u8],
    ) -> impl Iterator<Item = &PartId> + use<'_> {
        let hash = fingerprint(key);
        let later = self.by_key.range((hash, (namespace, Bytes::new()))..);
        later.take_while(move |(other, id)| (*other, id.0) == (hash, namespace)).map(|it| &it.1)
    }

    /// Whether this replica may lack the writes of a part that has ended.
    pub fn has_missed(&self, id: &PartId) -> bool {
        self.guards.contains_key(id) && !self.get(id).is_some_and(|it| it.head.state.is_open())
    }

    pub fn set_outlook(&mut self, id: &PartId, outlook: Outlook) {
        if let Some(part) = self.stored.get_mut(id) {
            part.outlook = outlook;
        }
    }

    /// Records the state of a part. Returns the write of its copy, if that has changed.
    pub(crate) fn note(&mut self, data_key: &[u8], head: Option<PartHead>) -> Option<Write> {
        let (place, _, name) = keyspace::place_of(data_key)?;
        let id = (place.namespace, Bytes::copy_from_slice(name));
        if self.stored.get(&id).map(|it| &it.head) == head.as_ref() {
            return None;
        }
        let (family, key) = (Family::Meta, copy_key(place, name));
        let Some(head) = head else {
            self.stored.remove(&id);
            return Some(Write::Delete { family, key });
        };
        if head.state == PartState::Prepared {
            self.guard(&id, &head.keys);
        }
        let mut value = Vec::new();
        head.put(&mut value);
        let mut slots: Vec<Slot> = head.keys.iter().map(|key| Slot::of_key(key)).collect();
        slots.sort_unstable();
        slots.dedup();
        self.stored.insert(id, StoredPart { place, head, slots, outlook: Outlook::Soon });
        Some(Write::Put { family, key, value: value.into() })
    }

    /// Guards the keys of a prepared part for which this owner has voted.
    pub fn note_vote(&mut self, id: &PartId, head: &PartHead) {
        self.guard(id, &head.keys).has_vote = true;
    }

    /// Records the end of a vote that writes a part. If `has_writes`, this replica has stored all effects of that step.
    pub fn end_vote(&mut self, id: &PartId, has_writes: bool) {
        if has_writes && !self.get(id).is_some_and(StoredPart::locks_keys) {
            self.end_guard(id);
        } else if let Some(guard) = self.guards.get_mut(id) {
            guard.has_vote = false;
        }
    }

    /// Ends the guards that have had neither a vote nor a prepared part for `lasts_ms`.
    pub fn expire_guards(&mut self, now_mono_ms: u64, lasts_ms: u64) {
        let mut expired = Vec::new();
        for (id, guard) in &mut self.guards {
            let is_needed =
                guard.has_vote || self.stored.get(id).is_some_and(StoredPart::locks_keys);
            if !is_needed
                && *guard.until_mono_ms.get_or_insert(now_mono_ms + lasts_ms) <= now_mono_ms
            {
                expired.push(id.clone());
            }
        }
        for id in &expired {
            self.end_guard(id);
        }
    }

    fn guard(&mut self, id: &PartId, keys: &[Bytes]) -> &mut Guard {
        let guard = self.guards.entry(id.clone()).or_insert_with(|| {
            let fingerprints: Vec<u64> = keys.iter().map(|key| fingerprint(key)).collect();
            self.by_key.extend(fingerprints.iter().map(|&hash| (hash, id.clone())));
            Guard { fingerprints, has_vote: false, until_mono_ms: None }
        });
        guard.until_mono_ms = None;
        guard
    }

    fn end_guard(&mut self, id: &PartId) {
        let mut entry = (0, id.clone());
        for hash in self.guards.remove(id).into_iter().flat_map(|it| it.fingerprints) {
            entry.0 = hash;
            self.by_key.remove(&entry);
        }
    }

    /// Removes the parts whose data is dropped. Returns the keys of their copies.
    pub(in crate::locks) fn drop_places(
        &mut self,
        is_dropped: impl Fn(Place) -> bool,
    ) -> Vec<Bytes> {
        let dropped = self.stored.extract_if(.., |_, part| is_dropped(part.place));
        dropped.map(|((_, name), part)| copy_key(part.place, &name)).collect()
    }
}
