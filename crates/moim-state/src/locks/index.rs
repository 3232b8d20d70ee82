//! The lock tables that this node's replica holds, so that a request for an unlocked key never has to read one.
//!
//! The index is only a hint: a request that finds a lock here reads the table in a step. Each table is copied to a meta
//! key in the batch that writes it, so the index is complete when the node starts.
//!
//! Global and regional groups have separate tables and parts. Repair also brings those of other
//! regions. They lock nothing here, and are listed only so that they can be deleted with their region.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::codec::Reader;
use moim_core::hidden::{Region, is_hidden};
use moim_core::merkle::Place;
use moim_core::object::Header;
use moim_core::ring::Slot;
use moim_protocol::keyspace::{self, META_FENCE_LOCKS};
use moim_protocol::route::Voting;
use moim_storage::{Family, Write};

use super::parts::PartIndex;
use super::{Lock, Table, table_key};

const BOTH: [Voting; 2] = [Voting::Global, Voting::Regional];

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct LockIndex {
    /// The tables that are not empty.
    tables: BTreeMap<(NamespaceId, Slot, Voting), (Place, Table)>,
    own_region: Region,
    /// The live hidden keys of other regions.
    foreign: BTreeSet<(Place, Bytes)>,
    /// The slots with a lock that has had no transaction coordinator for a whole timeout, and whose
    /// outcome is still unknown.
    pub stuck: BTreeSet<(NamespaceId, Slot)>,
    pub parts: PartIndex,
}

impl LockIndex {
    /// Takes the copies of the tables out of the meta keys that a starting node has read.
    pub fn restore(stored: &mut Vec<(Bytes, Bytes)>, own_region: Region) -> Self {
        let mut foreign = BTreeSet::new();
        stored.retain(|(key, _)| {
            match key.strip_prefix(META_FENCE_LOCKS).and_then(keyspace::place_of) {
                Some((place, _, name))
                    if Region::of_key(name).is_some_and(|it| it != own_region) =>
                {
                    foreign.insert((place, Bytes::copy_from_slice(name)));
                    false
                }
                _ => true,
            }
        });
        let parts = PartIndex::restore(stored);
        let copies = stored.extract_if(.., |(key, _)| key.starts_with(META_FENCE_LOCKS));
        let decode = |(key, value): (Bytes, Bytes)| {
            let (place, _, name) = keyspace::place_of(&key[META_FENCE_LOCKS.len()..])?;
            let mut reader = Reader::new(value);
            let table = Table(std::iter::from_fn(|| Lock::take(&mut reader).ok()).collect());
            Some(((place.namespace, Slot::of_key(name), voting_of(name)), (place, table)))
        };
        Self {
            tables: copies.filter_map(decode).collect(),
            own_region,
            foreign,
            stuck: BTreeSet::new(),
            parts,
        }
    }

    /// The region that the hidden keys of a step name.
    #[inline]
    pub fn region_of(&self, voting: Voting) -> Option<Region> {
        (voting == Voting::Regional).then_some(self.own_region)
    }

    /// Whether a key is a hidden key of another region.
    #[inline]
    pub fn is_foreign(&self, key: &[u8]) -> bool {
        Region::of_key(key).is_some_and(|it| it != self.own_region)
    }

    pub fn foreign(&self) -> impl Iterator<Item = &(Place, Bytes)> {
        self.foreign.iter()
    }

    /// Records whether a key of another region is live. Returns the write of its copy, if that has changed.
    pub(crate) fn note_foreign(&mut self, data_key: &[u8], is_live: bool) -> Option<Write> {
        let (place, _, name) = keyspace::place_of(data_key)?;
        let id = (place, Bytes::copy_from_slice(name));
        let key = copy_key(place, name);
        if is_live {
            self.foreign.insert(id).then(|| Write::Put {
                family: Family::Meta,
                key,
                value: Bytes::new(),
            })
        } else {
            self.foreign.remove(&id).then_some(Write::Delete { family: Family::Meta, key })
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.tables.is_empty() && self.parts.is_empty()
    }

    /// The number of tables and open parts.
    pub fn count(&self) -> usize {
        self.tables.len() + self.parts.open().count()
    }

    pub fn tables(&self) -> impl Iterator<Item = (Place, Slot, Voting, &Table)> {
        self.tables.iter().map(|(&(_, slot, voting), (place, table))| (*place, slot, voting, table))
    }

    /// The locks in the table that a step reads. A merging step shares the global table.
    #[inline]
    fn blocking(
        &self,
        namespace: NamespaceId,
        slot: Slot,
        voting: Voting,
    ) -> impl Iterator<Item = &Lock> {
        let voting = if voting == Voting::Merging { Voting::Global } else { voting };
        self.tables
            .get(&(namespace, slot, voting))
            .into_iter()
            .flat_map(|(_, table)| table.blocking(false))
    }

    /// Whether any key of the slot is locked, in either of its tables.
    #[inline]
    pub fn has_locks(&self, namespace: NamespaceId, slot: Slot) -> bool {
        !self.tables.is_empty()
            && BOTH.into_iter().any(|it| self.blocking(namespace, slot, it).next().is_some())
    }

    /// Whether any table locks a key, or any part guards it.
    #[inline]
    pub fn is_locked(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        !self.is_empty() && BOTH.into_iter().any(|it| self.is_locked_for(namespace, key, it))
    }

    /// The same for the table and the parts of these voters.
    pub fn is_locked_for(&self, namespace: NamespaceId, key: &[u8], voting: Voting) -> bool {
        self.is_in_table(namespace, key, voting)
            || (!self.parts.is_empty()
                && self.parts.guarding(namespace, key).any(|it| voting_of(&it.1) == voting))
    }

    /// Whether the table of these voters locks a client's key.
    #[inline]
    pub fn is_in_table(&self, namespace: NamespaceId, key: &[u8], voting: Voting) -> bool {
        !self.tables.is_empty()
            && !is_hidden(key)
            && self.blocking(namespace, Slot::of_key(key), voting).any(|it| it.keys.contains(key))
    }

    /// Records the state of a table. Returns the write of its copy, if that has changed.
    pub(crate) fn note(&mut self, data_key: &[u8], header: Option<&Header>) -> Option<Write> {
        let (place, _, name) = keyspace::place_of(data_key)?;
        let (id, table) =
            ((place.namespace, Slot::of_key(name), voting_of(name)), Table::of_header(header));
        let (family, key) = (Family::Meta, copy_key(place, name));
        if table.0.is_empty() {
            return self.tables.remove(&id).map(|_| Write::Delete { family, key });
        }
        let mut value = Vec::new();
        table.0.iter().for_each(|lock| lock.put(&mut value));
        let is_changed = self.tables.get(&id).is_none_or(|(_, known)| *known != table);
        self.tables.insert(id, (place, table));
        is_changed.then(|| Write::Put { family, key, value: value.into() })
    }

    /// Removes the tables and parts whose data is dropped. Returns the deletions of their copies.
    pub(crate) fn drop_places(&mut self, is_dropped: impl Fn(Place) -> bool) -> Vec<Write> {
        let dropped: Vec<_> =
            self.tables.extract_if(.., |_, (place, _)| is_dropped(*place)).collect();
        let copy_of = |((_, slot, voting), (place, _))| {
            copy_key(place, &table_key(self.region_of(voting), slot))
        };
        let mut keys: Vec<Bytes> = dropped.into_iter().map(copy_of).collect();
        keys.extend(self.parts.drop_places(&is_dropped));
        keys.extend(
            self.foreign
                .extract_if(.., |it| is_dropped(it.0))
                .map(|(place, name)| copy_key(place, &name)),
        );
        keys.into_iter().map(|key| Write::Delete { family: Family::Meta, key }).collect()
    }
}

/// The voters of the group that stores a hidden key.
#[inline]
pub fn voting_of(hidden_key: &[u8]) -> Voting {
    if Region::of_key(hidden_key).is_some() { Voting::Regional } else { Voting::Global }
}

pub(super) fn copy_key(place: Place, name: &[u8]) -> Bytes {
    keyspace::row_key(META_FENCE_LOCKS, &keyspace::data_key(place.partition, place.namespace, name))
}
