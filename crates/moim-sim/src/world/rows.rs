//! Checks how the nodes store large collections, and reads them from a disk.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::object::paged::VolumeRows;
use moim_core::object::{Assembly, Collection, Object};
use moim_protocol::keyspace;
use moim_storage::{Family, Write};

use super::World;
use super::disk::Disk;

/// The bytes that a collection's deadlines add to the size by which its form is chosen.
const DEADLINE_BYTES_MAX: u64 = 64;

impl Disk {
    /// Returns the object of a key. A large collection has the elements of its rows, or none if they are invalid.
    pub(crate) fn object(&self, data_key: &[u8]) -> Option<Object> {
        let object = Object::decode(self.get(Family::Data, data_key)?).ok()?;
        let Some(stub) = object.stub() else { return Some(object) };
        if stub.location().is_some_and(|it| it.is_paged) {
            return Some(
                self.pages_of(data_key, stub).audit(stub, false).map_or(object, Object::Collection),
            );
        }
        let mut assembly = Assembly::new(stub, None);
        let rows = self.rows(data_key, stub).into_iter().map(|(_, row)| row);
        let whole = assembly.add_rows(rows).and_then(|()| assembly.finish(NodeId(0)));
        Some(whole.map_or(object, Object::Collection))
    }

    pub(super) fn pages_of(&self, data_key: &[u8], stub: &Collection) -> VolumeRows {
        let mut rows = VolumeRows::default();
        let (from, to) = (Bytes::from_static(b"group/"), Bytes::from_static(b"group0"));
        let meta = self.list(Family::Meta, &from, &to, usize::MAX).entries;
        let deleted: BTreeSet<_> =
            meta.iter().filter_map(|(key, _)| keyspace::marked_group_rows(key)).collect();
        rows.add(self.rows(data_key, stub).into_iter().filter(|(key, _)| !deleted.contains(key)));
        rows
    }

    /// Returns the key and the stub that name the rows with this prefix.
    pub(super) fn stub_of_rows(&self, prefix: &[u8]) -> Option<(Bytes, Collection)> {
        let place = prefix.get(2..8)?;
        let (from, to) = (Bytes::copy_from_slice(place), [place, &[0xff; 5]].concat().into());
        self.list(Family::Data, &from, &to, usize::MAX).entries.into_iter().find_map(|(key, _)| {
            let stub = self.stub(&key)?;
            (keyspace::rows_prefix(&key, stub.location()?.rows) == prefix).then_some((key, stub))
        })
    }

    fn stub(&self, data_key: &[u8]) -> Option<Collection> {
        Object::decode(self.get(Family::Data, data_key)?).ok()?.stub().cloned()
    }

    fn rows(&self, data_key: &[u8], stub: &Collection) -> Vec<(Bytes, Bytes)> {
        let id = stub.location().map_or(0, |location| location.rows);
        let (from, to) = keyspace::rows_range(&keyspace::rows_prefix(data_key, id));
        self.list(Family::Data, &from, &to, usize::MAX).entries
    }

    /// Returns the number of rows that no stub names, unless some are staged.
    fn orphaned_rows(&self) -> usize {
        let (from, to) = keyspace::staged_range();
        if !self.list(Family::Meta, &from, &to, 1).entries.is_empty() {
            return 0;
        }
        let (rows, objects): (Vec<_>, Vec<_>) =
            self.all(Family::Data).partition(|(key, _)| keyspace::place_of_row(key).is_some());
        let named = objects.iter().filter_map(|(key, _)| Some(self.rows(key, &self.stub(key)?)));
        // The rows with the id 0 are the deadlines of a consistent group.
        let deadlines = rows.iter().filter(|(key, _)| key.get(8..24) == Some(&[0; 16])).count();
        rows.len() - deadlines - named.map(|rows| rows.len()).sum::<usize>()
    }
}

impl World {
    /// Describes a disk that has rows which belong to no collection.
    pub(crate) fn orphaned_rows(&self) -> Option<String> {
        let mut counts = self.servers.iter().map(|server| server.disk.orphaned_rows()).enumerate();
        let (node, count) = counts.find(|&(_, count)| count > 0)?;
        Some(format!("n{node} has {count} rows that belong to no collection"))
    }

    /// Checks a batch that a node is about to commit: the bytes that a write puts must not grow with its collection.
    pub(super) fn check_written_bytes(&mut self, node: usize, batch: &[Write]) {
        let Some(threshold) = self.plan.large_collection_bytes else { return };
        let puts = batch.iter().filter_map(|write| match write {
            Write::Put { family: Family::Data, key, value } => Some((key, value)),
            _ => None,
        });
        let (rows, records): (Vec<_>, Vec<_>) =
            puts.partition(|(key, _)| keyspace::place_of_row(key).is_some());
        let written: BTreeSet<&Bytes> = rows.iter().map(|(_, row)| *row).collect();
        for &(key, record) in &records {
            let Ok(Object::Collection(new)) = Object::decode(record.clone()) else { continue };
            let what = if new.is_large() {
                self.count("stubs written");
                // After a fault, a node may have to replace a collection by one that it has fetched.
                let is_plain = records.len() == 1
                    && !new.location().is_some_and(|it| it.is_paged)
                    && self.faults.is_empty();
                let disk = &self.servers[node].disk;
                let old = disk.stub(key).filter(|_| is_plain).map(|old| disk.rows(key, &old));
                let old = old.unwrap_or_default();
                let again = old.iter().filter(|(_, row)| written.contains(row)).count();
                (again > old.len() - again).then(|| format!("{again} unchanged rows"))
            } else {
                let is_large =
                    new.can_be_large() && new.size().bytes > threshold + DEADLINE_BYTES_MAX;
                is_large.then(|| format!("a whole collection of {} bytes", new.size().bytes))
            };
            if let Some(what) = what {
                self.oversized.get_or_insert_with(|| format!("n{node} wrote {what} for {key:?}"));
            }
        }
    }
}
