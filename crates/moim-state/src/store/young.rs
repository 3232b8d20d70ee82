//! The partitions with data in the generations that have begun during this run.
//!
//! Keys are sorted by partition first, so dropping a generation takes two deleted ranges for each partition. A test suite
//! flushes a few keys many times a second. A node therefore skips the partitions in which it has never written.

use std::collections::{BTreeMap, BTreeSet};

use moim_core::NamespaceId;
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_protocol::keyspace;
use moim_protocol::membership::ClusterRecord;
use moim_storage::{Family, Write};

use super::Store;

/// A generation with data in more partitions is dropped whole, so its later writes cost nothing here.
const PARTITIONS_MAX: usize = 512;

/// The partitions that were written, by generation.
#[derive(Debug, Default)]
pub struct YoungGenerations(BTreeMap<NamespaceId, BTreeSet<Partition>>);

impl YoungGenerations {
    /// Adds the spares that a record has just prepared, and forgets the generations that it no longer names.
    pub fn follow(&mut self, previous: &ClusterRecord, record: &ClusterRecord) {
        let replacements = &record.replacements;
        let spares = replacements.spares().map(|it| it.1);
        let named: BTreeSet<_> = spares.chain(record.deleted().map(|it| it.0)).collect();
        self.0.retain(|&id, _| named.contains(&id) || record.has_generation(id));
        for (token, it) in &replacements.open {
            if !it.is_committed && !previous.replacements.open.contains_key(token) {
                self.0.extend(it.spares.values().map(|&id| (id, BTreeSet::new())));
            }
        }
    }

    pub(super) fn note(&mut self, writes: &[Write]) {
        for write in writes {
            if self.0.is_empty() {
                return;
            }
            if let Write::Put { family: Family::Data, key, .. } = write
                && let Some(place) =
                    keyspace::place_of_row(key).or_else(|| Some(keyspace::place_of(key)?.0))
                && let Some(written) = self.0.get_mut(&place.namespace)
                && written.insert(place.partition)
                && written.len() > PARTITIONS_MAX
            {
                self.0.remove(&place.namespace);
            }
        }
    }

    fn may_have_data(&self, place: Place) -> bool {
        self.0.get(&place.namespace).is_none_or(|written| written.contains(&place.partition))
    }
}

impl Store {
    /// Keeps only the places in which this node may have stored something.
    pub fn retain_used(&mut self, places: &mut BTreeSet<Place>) {
        self.young.note(&self.batch);
        places.retain(|it| self.young.may_have_data(*it) || self.evicted.by_place.contains_key(it));
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use moim_core::ring::PartitionCount;
    use moim_protocol::target::Target;

    use super::*;
    use crate::node_state::NodeState;

    /// Returns the number of places that a drop of the whole generation visits.
    fn dropped_places(is_young: bool, written: usize) -> usize {
        let (store, namespace) = (&mut NodeState::first_of_three().store, NamespaceId(7));
        store.young.0.extend(is_young.then_some((namespace, BTreeSet::new())));
        for partition in PartitionCount::DEFAULT.all().take(written) {
            let key = Target::new(namespace, b"k", partition).data_key;
            store.write(Write::Put { family: Family::Data, key, value: Bytes::new() });
        }
        let all = PartitionCount::DEFAULT.all();
        let mut places = all.map(|partition| Place { partition, namespace }).collect();
        store.retain_used(&mut places);
        places.len()
    }

    #[test]
    fn a_drop_deletes_only_the_written_partitions_of_a_small_new_generation() {
        let all = PartitionCount::DEFAULT.all().count();
        let cases = [(true, 0), (true, 3), (true, PARTITIONS_MAX + 1), (false, 0)];
        assert_eq!(cases.map(|(is_young, keys)| dropped_places(is_young, keys)), [0, 3, all, all]);
    }
}
