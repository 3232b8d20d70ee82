//! Remembers which chunks of entries earlier exchanges have compared, to tell progress from repeated work.

use std::collections::BTreeMap;

use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_core::ring::Partition;

/// The most leaves that are remembered. Above it, the record starts again.
const LEAVES_MAX: usize = 1 << 16;

/// For each unfinished partition, the highest hash at which a finished chunk began in each leaf.
#[derive(Debug, Default)]
pub(super) struct Reached {
    by_partition: BTreeMap<(NodeId, Partition), BTreeMap<(Place, u32), u32>>,
    leaves: usize,
}

impl Reached {
    /// Records a finished chunk. Returns whether it lies beyond the earlier chunks of its leaf.
    pub(super) fn note(&mut self, peer: NodeId, place: Place, from_hash: u32) -> bool {
        if self.leaves >= LEAVES_MAX {
            *self = Self::default();
        }
        let leaves = self.by_partition.entry((peer, place.partition)).or_default();
        let before = leaves.get(&(place, from_hash >> 24)).copied();
        leaves.insert((place, from_hash >> 24), from_hash.max(before.unwrap_or(0)));
        self.leaves += usize::from(before.is_none());
        before.is_none_or(|before| before < from_hash)
    }

    /// Drops the record of a partition that is equal on both nodes.
    pub(super) fn finish(&mut self, peer: NodeId, partition: Partition) {
        self.leaves -= self.by_partition.remove(&(peer, partition)).map_or(0, |it| it.len());
    }
}

#[cfg(test)]
mod tests {
    use moim_core::NamespaceId;

    use super::*;

    #[test]
    fn a_chunk_is_progress_only_once_until_its_partition_is_equal() {
        let partition = moim_protocol::keyspace::partition(7).unwrap();
        let (peer, place) = (NodeId(2), Place { partition, namespace: NamespaceId(0) });
        let mut reached = Reached::default();
        let news = [5, 9, 5, 9, 10, 1 << 24].map(|hash| reached.note(peer, place, hash));
        assert_eq!(news, [true, true, false, false, true, true]);
        reached.finish(peer, partition);
        assert!(reached.note(peer, place, 5));
    }
}
