//! The lock tables that this node's replica holds, so that a request for an unlocked key never has to read one.
//!
//! The index is only a hint: a request that finds a lock here reads the table in a step. Each table is copied to a meta
//! key in the batch that writes it, so the index is complete when the node starts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::codec::Reader;
use moim_core::hidden::is_hidden;
use moim_core::merkle::Place;
use moim_core::object::Header;
use moim_core::ring::Slot;
use moim_protocol::keyspace::{self, META_FENCE_LOCKS};
use moim_storage::{Family, Write};

use super::parts::PartIndex;
use super::{Lock, Table, table_key};

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct LockIndex {
    /// The tables that are not empty.
    tables: BTreeMap<(NamespaceId, Slot), (Place, Table)>,
    /// The slots with a lock that has had no transaction coordinator for a whole timeout, and whose
    /// outcome is still unknown.
    pub stuck: BTreeSet<(NamespaceId, Slot)>,
    pub parts: PartIndex,
}

impl LockIndex {
    /// Takes the copies of the tables out of the meta keys that a starting node has read.
    pub fn restore(stored: &mut Vec<(Bytes, Bytes)>) -> Self {
        let parts = PartIndex::restore(stored);
        let copies = stored.extract_if(.., |(key, _)| key.starts_with(META_FENCE_LOCKS));
        let decode = |(key, value): (Bytes, Bytes)| {
            let (place, _, name) = keyspace::place_of(&key[META_FENCE_LOCKS.len()..])?;
            let mut reader = Reader::new(value);
            let table = Table(std::iter::from_fn(|| Lock::take(&mut reader).ok()).collect());
            Some(((place.namespace, Slot::of_key(name)), (place, table)))
        };
        Self { tables: copies.filter_map(decode).collect(), stuck: BTreeSet::new(), parts }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.tables.is_empty() && self.parts.is_empty()
    }

    /// The number of tables and open parts.
    pub fn count(&self) -> usize {
        self.tables.len() + self.parts.open().count()
    }

    pub fn tables(&self) -> impl Iterator<Item = (Place, Slot, &Table)> {
        self.tables.iter().map(|(&(_, slot), (place, table))| (*place, slot, table))
    }

    /// Whether any key of the slot is locked.
    #[inline]
    pub fn has_locks(&self, namespace: NamespaceId, slot: Slot) -> bool {
        self.tables
            .get(&(namespace, slot))
            .is_some_and(|(_, it)| it.blocking(false).next().is_some())
    }

    /// Whether a table locks a key, or a part guards it.
    #[inline]
    pub fn is_locked(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        self.is_in_table(namespace, key)
            || (!self.parts.is_empty() && self.parts.guarding(namespace, key).next().is_some())
    }

    /// Whether a table locks a client's key.
    #[inline]
    pub fn is_in_table(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        let locks_key =
            |(_, it): &(Place, Table)| it.blocking(false).any(|it| it.keys.contains(key));
        !self.tables.is_empty()
            && !is_hidden(key)
            && self.tables.get(&(namespace, Slot::of_key(key))).is_some_and(locks_key)
    }

    /// Records the state of a table. Returns the write of its copy, if that has changed.
    pub(crate) fn note(&mut self, data_key: &[u8], header: Option<&Header>) -> Option<Write> {
        let (place, _, name) = keyspace::place_of(data_key)?;
        let (id, table) = ((place.namespace, Slot::of_key(name)), Table::of_header(header));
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
        let dropped = self.tables.extract_if(.., |_, (place, _)| is_dropped(*place));
        let tables = dropped.map(|((_, slot), (place, _))| copy_key(place, &table_key(slot)));
        let keys = tables.chain(self.parts.drop_places(&is_dropped));
        keys.map(|key| Write::Delete { family: Family::Meta, key }).collect()
    }
}

pub(super) fn copy_key(place: Place, name: &[u8]) -> Bytes {
    keyspace::row_key(META_FENCE_LOCKS, &keyspace::data_key(place.partition, place.namespace, name))
}
