//! Checks that the version vectors on the owners' disks have been pruned to their limit.

use std::collections::BTreeSet;

use moim_core::merkle::Place;
use moim_core::object::Object;
use moim_protocol::keyspace;
use moim_storage::Family;

use super::World;

impl World {
    /// Describes a stored clock that has more pairs than its limit and than its versions need, if there is one.
    ///
    /// While the cluster waits for a removed node to return with the only copy of a partition, that partition's clocks
    /// must not be pruned: a pruned pair would let the node bring back a replaced version.
    pub(crate) fn long_clock(&self) -> Option<String> {
        let pairs_max = self.common.options.clock_pairs_max;
        self.servers.iter().enumerate().find_map(|(node, server)| {
            server.disk.all(Family::Data).find_map(|(data_key, encoded)| {
                let Ok(Object::Siblings(siblings)) = Object::decode(encoded) else { return None };
                let held: BTreeSet<_> =
                    siblings.versions().iter().map(|held| held.dot.actor).collect();
                let pairs = siblings.context().len();
                let (namespace, _, key) = keyspace::split_data_key(&data_key)?;
                let record = self.latest_record()?;
                let partition = record
                    .ring
                    .partitions()
                    .partition(u16::from_be_bytes(*data_key.first_chunk()?))?;
                let is_awaited = record.is_lost(Place { partition, namespace });
                (pairs > pairs_max.max(held.len()) && !is_awaited).then(|| {
                    format!(
                        "n{node} holds {key:?} with {pairs} pairs, {} of them in use",
                        held.len()
                    )
                })
            })
        })
    }
}
