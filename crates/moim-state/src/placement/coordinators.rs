//! Chooses the shard of this server that coordinates the plain requests for each partition.
//!
//! That is the owner if the server has one. The other groups are dealt to the shards in turn, the largest
//! first. Each shard then talks to few peers, so many of its messages share a write.

use std::cmp::Reverse;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_core::ring::{Partition, Ring};
use moim_core::sort::CompactSort as _;
use moim_protocol::namespace::Namespace;

use super::Placement;
use crate::owners::{OwnerSets, Owners};

/// Returns the shard for each list of owners. `list_of` has each partition's index into `lists`. The
/// result is empty on a server with one shard.
pub(super) fn deal(
    own: NodeId,
    ring: &Ring,
    list_of: &[u16],
    lists: &[(Owners, OwnerSets)],
) -> Vec<NodeId> {
    let Some(place) = ring.member(own) else { return Vec::new() };
    let shards = ring.members().iter().filter(|it| it.machine == place.machine);
    let shards: Vec<NodeId> = shards.map(|it| it.node).collect();
    if shards.len() == 1 {
        return Vec::new();
    }
    let mut partitions = vec![0_usize; lists.len()];
    for &list in list_of {
        partitions[usize::from(list)] += 1;
    }
    let mut dealt = vec![own; lists.len()];
    let mut foreign: VecMap<Owners, Vec<usize>> = VecMap::new();
    for (at, (owners, _)) in lists.iter().enumerate() {
        if let Some(&owner) = owners.iter().find(|it| shards.contains(it)) {
            dealt[at] = owner;
            continue;
        }
        // Most messages go to the owners in this data centre.
        let is_near = |node: NodeId| ring.member(node).is_some_and(|it| it.dc == place.dc);
        let has_near = owners.iter().any(|&it| is_near(it));
        let mut group: Owners =
            owners.iter().copied().filter(|&it| is_near(it) || !has_near).collect();
        group.sort_unstable();
        foreign.entry(group).or_default().push(at);
    }
    let size = |group: &[usize]| group.iter().map(|&at| partitions[at]).sum::<usize>();
    let mut groups: Vec<_> = foreign.into_iter().map(|(_, group)| (size(&group), group)).collect();
    groups.compact_sort_by_key(|it| Reverse(it.0));
    for ((_, group), &shard) in groups.into_iter().zip(shards.iter().cycle()) {
        for at in group {
            dealt[at] = shard;
        }
    }
    dealt
}

impl Placement {
    /// The other shard of this server that coordinates a partition, unless the partition is moving. The
    /// second value is the number of its owners.
    pub fn coordinating_shard(
        &self,
        partition: Partition,
        policy: &Namespace,
    ) -> Option<(NodeId, u8)> {
        let table = self.table(policy)?;
        let list = table.list_of(partition)?;
        let (shard, sets) = (*table.coordinators.get(list)?, table.lists[list].1);
        (shard != self.own && !sets.is_moving()).then_some((shard, sets.in_force))
    }
}
