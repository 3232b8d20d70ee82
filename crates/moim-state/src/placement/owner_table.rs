//! A lookup table with the owners of every partition. It is computed once per cluster record,
//! because each request needs its owners several times.

use std::collections::BTreeMap;

use moim_core::NodeId;
use moim_core::ring::{Copies, Partition};
use moim_protocol::membership::ClusterRecord;
use moim_protocol::namespace::Factors;

use super::fenced::FencedGroups;
use super::regional::Regions;
use crate::owners::{OwnerSets, Owners};

const WORD_BITS: usize = u64::BITS as usize;

/// The owners of each partition, for all namespaces with the same replication factors.
#[derive(Clone, Debug)]
pub(super) struct OwnerTable {
    in_force: Copies,
    next: Copies,
    /// Each partition's index into `lists`. A small cluster has few distinct lists, so they stay in
    /// the CPU cache.
    pub(super) by_partition: Vec<u16>,
    pub(super) lists: Vec<(Owners, OwnerSets)>,
    /// One bit per partition, set if this node is an owner. A replica needs nothing more.
    own: Vec<u64>,
    /// For each list, the shard of this server that coordinates its plain requests.
    pub(super) coordinators: Vec<NodeId>,
    pub(super) fenced: FencedGroups,
    pub(super) regions: Regions,
}

impl OwnerTable {
    pub(super) fn new(own: NodeId, record: &ClusterRecord, factors: Factors<'_>) -> Self {
        let regions = Regions::new(own, record);
        let mut lists = Vec::new();
        let mut known: BTreeMap<_, u16> = BTreeMap::new();
        let mut list_of = |partition| {
            let owners = owners_by(record, partition, factors);
            *known.entry(owners).or_insert_with_key(|owners| {
                lists.push(owners.clone());
                u16::try_from(lists.len() - 1).expect("there are no more lists than partitions")
            })
        };
        let by_partition: Vec<u16> = record.ring.partitions().all().map(&mut list_of).collect();
        let coordinators = super::coordinators::deal(own, &record.ring, &by_partition, &lists);
        let bit = |list: &u16| u64::from(lists[usize::from(*list)].0.contains(&own));
        let word = |some: &[u16]| some.iter().rfold(0, |word, list| word << 1 | bit(list));
        let own = by_partition.chunks(WORD_BITS).map(word).collect();
        let (in_force, next) = (factors.in_force.clone(), factors.next.clone());
        let fenced = FencedGroups::of_record(record, &by_partition, &lists);
        Self { in_force, next, by_partition, lists, own, coordinators, fenced, regions }
    }

    /// The number of current owners of each partition.
    #[inline]
    pub(super) fn copies(&self) -> u8 {
        self.lists[0].1.in_force
    }

    /// The index of a partition's list of owners.
    #[inline]
    pub(super) fn list_of(&self, partition: Partition) -> Option<usize> {
        self.by_partition.get(usize::from(partition.get())).map(|&it| it.into())
    }

    pub(super) fn factors(&self) -> Factors<'_> {
        Factors { in_force: &self.in_force, next: &self.next }
    }

    /// The current owners in preference order, then the next owners. `None` if the ring has no such
    /// partition.
    pub(super) fn of(&self, partition: Partition) -> Option<&(Owners, OwnerSets)> {
        self.lists.get(self.list_of(partition)?)
    }

    /// Whether a node is a current or next owner.
    pub(super) fn has(&self, node: NodeId, partition: Partition) -> bool {
        self.of(partition).is_some_and(|(owners, _)| owners.contains(&node))
    }

    /// Whether this node is a current or next owner.
    #[inline]
    pub(super) fn is_own(&self, partition: Partition) -> bool {
        let at = usize::from(partition.get());
        self.own.get(at / WORD_BITS).is_some_and(|word| word >> (at % WORD_BITS) & 1 == 1)
    }

    pub(super) fn is_in_force(&self, node: NodeId, partition: Partition) -> bool {
        self.is_among(node, partition, OwnerSets::has_in_force)
    }

    /// Whether the partition is moving and `node` is one of its next owners.
    pub(super) fn is_next(&self, node: NodeId, partition: Partition) -> bool {
        self.is_among(node, partition, OwnerSets::has_next)
    }

    fn is_among(
        &self,
        node: NodeId,
        partition: Partition,
        set: fn(OwnerSets, usize) -> bool,
    ) -> bool {
        self.of(partition).is_some_and(|(owners, sets)| {
            let place = owners.iter().position(|&owner| owner == node);
            place.is_some_and(|at| set(*sets, at))
        })
    }

    /// Whether the partition's owners are changing.
    pub(super) fn is_moving(&self, partition: Partition) -> bool {
        self.of(partition).is_some_and(|(_, sets)| sets.is_moving())
    }
}

fn owners_by(
    record: &ClusterRecord,
    partition: Partition,
    factors: Factors<'_>,
) -> (Owners, OwnerSets) {
    let mut owners: Owners = record.ring.holders_of(partition, factors.in_force).collect();
    assert!(!owners.is_empty(), "a partition has no owner");
    record.order_successors(partition, factors.in_force, &mut owners);
    let mut sets = OwnerSets::at_rest(owners.len());
    if let Some(ring) = &record.next {
        let next: Owners = ring.holders_of(partition, factors.next).collect();
        if next.len() != owners.len() || next.iter().any(|owner| !owners.contains(owner)) {
            for owner in next {
                let known = owners.iter().position(|&known| known == owner);
                sets.next |= 1 << known.unwrap_or(owners.len());
                if known.is_none() {
                    owners.push(owner);
                }
            }
            debug_assert!(sets.is_moving(), "the owners differ but the partition is not moving");
        }
    }
    (owners, sets)
}
