//! Looks up the keys of bundles ([`crate::step`]) on the simulated disks, and tracks which of them
//! were lost with a disk.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::object::Object;
use moim_protocol::keyspace;
use moim_storage::{Family, Write};

use super::World;
use super::clients::namespace;
use crate::check::bundle::Left;
use crate::history::Key;
use crate::plan::Workload;
use crate::step::key_of;

/// Keys whose latest write was on one disk only when that disk was lost, rolled back or damaged at that key.
pub(super) type LostKeys = BTreeSet<(NamespaceId, Bytes)>;

impl World {
    /// Records the keys that are lost with a node's disk. Call it before the disk is replaced.
    pub(super) fn note_lost_keys(&mut self, node: usize) {
        self.note_only_copies(node, |_| true);
    }

    /// Records the keys whose only copy is destroyed by damage. Call it before the losses are applied.
    /// A readable key that the salvage drops does not count as lost.
    pub(super) fn note_damaged_keys(&mut self, node: usize, losses: &[Write]) {
        let disk = &self.servers[node].disk;
        let destroyed = losses.iter().filter_map(|loss| match loss {
            Write::Delete { family: Family::Data, key } => Some(key),
            Write::Put { family: Family::Data, key, value } => {
                (disk.get(Family::Data, key).as_ref() != Some(value)).then_some(key)
            }
            _ => None,
        });
        let destroyed: BTreeSet<&Bytes> = destroyed.collect();
        self.note_only_copies(node, |key| destroyed.contains(key));
    }

    /// Records the keys whose only copy a node removes with this batch, because it no longer owns them.
    pub(super) fn note_dropped_keys(&mut self, node: usize, batch: &[Write]) {
        let ranges = batch.iter().filter_map(|write| match write {
            Write::DeleteRange { family: Family::Data, from, to } => Some(from..to),
            _ => None,
        });
        let ranges: Vec<_> = ranges.collect();
        if !ranges.is_empty() {
            self.note_only_copies(node, |key| ranges.iter().any(|range| range.contains(&key)));
        }
    }

    fn note_only_copies(&mut self, node: usize, is_gone: impl Fn(&Bytes) -> bool) {
        if self.plan.workload != Workload::Steps {
            return;
        }
        // A node erases an old copy of its disk as soon as it notices it.
        let stays = |&other: &usize| {
            other != node && self.servers[other].is_used() && !self.has_unnoticed_disk(other)
        };
        let others: Vec<usize> = (0..self.servers.len()).filter(stays).collect();
        for (data_key, bytes) in
            self.servers[node].disk.all(Family::Data).filter(|(key, _)| is_gone(key))
        {
            let Ok(object) = Object::decode(bytes) else { continue };
            let has_it = |&other: &usize| {
                let held = self.servers[other].disk.get_synced(Family::Data, &data_key);
                let held = held.and_then(|held| Object::decode(held).ok());
                held.is_some_and(|held| held.covers(&object))
            };
            if !others.iter().any(has_it)
                && let Some((namespace, _, key)) = keyspace::split_data_key(&data_key)
            {
                self.lost_keys.insert((namespace, key));
            }
        }
    }

    /// What is left of one key of a bundle. All owners must hold the same by now.
    pub(crate) fn left_of(&self, bundle: &Key, part: &str) -> Left {
        let name = key_of(&bundle.name, part);
        let mut held = self.copies_of(bundle, &name).into_iter().filter_map(|(_, held)| held);
        let exists = held.any(|held| held.live(0).next().is_some());
        Left { exists, was_lost: self.lost_keys.contains(&(namespace(bundle), name.into())) }
    }

    /// Returns the owners of the key `name` in the namespace of `like`, each with the object on its disk.
    pub(crate) fn copies_of(&self, like: &Key, name: &str) -> Vec<(usize, Option<Object>)> {
        let (namespace, key) = (namespace(like), name.as_bytes());
        let record = self.latest_record().expect("the cluster has been founded");
        let policy = self.nodes().find_map(|node| node.namespaces().get(namespace));
        let copies = &policy.expect("these workloads delete no namespace").n;
        let partition = record.partition_of(namespace, key);
        let data_key = keyspace::data_key(partition, namespace, key);
        let copy = |node: usize| (node, self.servers[node].disk.object(&data_key));
        let owners = record.ring.holders_of(partition, copies);
        owners.filter_map(|owner| self.index_of(owner)).map(copy).collect()
    }
}
