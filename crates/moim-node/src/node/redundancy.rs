//! Counts the live copies of each partition.
//!
//! A copy is live if its owner is up and has the partition's data. Only the owners in force count:
//! a node that is receiving a partition in a ring change has no copy until the change ends. Hints
//! on fallbacks are not copies either, because a fallback has only the keys that were written while
//! an owner was away.

use moim_core::NodeId;
use moim_core::maps::VecSet;
use moim_core::ring::Partition;
use moim_protocol::namespace::Namespace;
use moim_protocol::status::CopyCounts;
use moim_state::node_state::NodeState;
use moim_state::placement::Placement;

/// Counts the copies for which `is_live` holds. The result is empty before there is a ring.
/// Otherwise its first element includes namespace 0.
pub(crate) fn count(
    placement: &Placement,
    is_live: impl Fn(NodeId, Partition) -> bool,
) -> Vec<CopyCounts> {
    if placement.ring().is_none() {
        return Vec::new();
    }
    let mut groups: Vec<(&Namespace, CopyCounts)> = Vec::new();
    for policy in placement.namespaces().all() {
        let has_same_owners =
            |other: &Namespace| other.n == policy.n && other.only_slot() == policy.only_slot();
        match groups.iter_mut().find(|(first, _)| has_same_owners(first)) {
            Some((_, counts)) => counts.namespaces.push(policy.name.clone()),
            None => groups.push((policy, count_namespace(placement, policy, &is_live))),
        }
    }
    groups.into_iter().map(|(_, counts)| counts).collect()
}

fn count_namespace(
    placement: &Placement,
    policy: &Namespace,
    is_live: &impl Fn(NodeId, Partition) -> bool,
) -> CopyCounts {
    let wanted = policy.n.total();
    let mut counts = CopyCounts {
        namespaces: vec![policy.name.clone()],
        wanted,
        possible: wanted,
        by_copies: vec![0; usize::from(wanted) + 1],
    };
    for partition in partitions_of(placement, policy) {
        let (owners, sets) = placement.owners_for(partition, policy);
        let in_force = owners.iter().take(usize::from(sets.in_force));
        let live = in_force.filter(|&&owner| is_live(owner, partition)).count();
        counts.by_copies[live.min(usize::from(wanted))] += 1;
        counts.possible = counts.possible.min(sets.in_force);
    }
    counts
}

/// The partitions in which a namespace can have keys.
pub(crate) fn partitions_of(
    placement: &Placement,
    policy: &Namespace,
) -> impl Iterator<Item = Partition> {
    let count = placement.ring().map(moim_core::ring::Ring::partitions);
    let home = count.zip(policy.only_slot()).map(|(count, slot)| count.of(slot));
    let all = count.into_iter().flat_map(moim_core::ring::PartitionCount::all);
    all.filter(move |&partition| home.is_none_or(|home| home == partition))
}

/// Returns a function that says whether an owner's copy of a partition is live, as far as this node knows.
///
/// Gossip says only that a peer is refilling, and not how far it is. So no copy of that peer counts
/// until it is done.
pub(crate) fn liveness(state: &NodeState) -> impl Fn(NodeId, Partition) -> bool {
    let is_live = |&peer: &NodeId| {
        state.peers.is_up(peer)
            && !state.placement.is_gone(peer)
            && !state.gossip.is_refilling(peer)
    };
    let members = state.record().into_iter().flat_map(|it| &it.members);
    let live: VecSet<_> = members.map(|it| it.member.node).filter(is_live).collect();
    move |owner, partition| {
        if owner == state.own() {
            state.halted.is_none() && state.completeness.is_filled(partition)
        } else {
            live.contains(&owner)
        }
    }
}
