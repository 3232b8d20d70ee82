//! Builds this node's report for the checks before a ring change.

use std::collections::BTreeSet;

use moim_core::NamespaceId;
use moim_core::maps::VecMap;
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_protocol::namespace::Namespace;
use moim_protocol::status::heat::Fitness;
use moim_state::node_state::NodeState;

use crate::ring_change::RingChange;

/// Keys are counted in at most this many of the node's partitions, which bounds the cost of a
/// report.
const SAMPLED_PARTITIONS_MAX: usize = 256;

/// The number of places in each namespace from which object sizes are sampled.
const SAMPLED_PLACES_MAX: usize = 8;

impl RingChange {
    /// Returns the facts about this node that other members check before a change. The consistent groups add theirs.
    pub(crate) fn fitness(&self, state: &NodeState) -> Fitness {
        let (trees, owned) = (state.store.trees(), state.placement.owned().count() as u64);
        let sampled = owned.clamp(1, SAMPLED_PARTITIONS_MAX as u64);
        let mut keys = VecMap::<NamespaceId, u64>::new();
        for place in places(state) {
            let count = trees.root(place, state.now.wall_ms).count;
            let is_whole =
                state.placement.policy(place.namespace).and_then(Namespace::only_slot).is_some();
            let sum = keys.entry(place.namespace).or_default();
            *sum = sum.saturating_add(count.saturating_mul(if is_whole { sampled } else { owned }));
        }
        Fitness {
            is_filled: state.completeness.has_all() && state.halted.is_none(),
            has_vote: self.has_vote(state) && state.halted.is_none(),
            lacks_group_votes: false,
            disk_limit_percent: state.options.disk_used_percent_max,
            queued_changes: self.withdrawable(state) as u64,
            keys: keys.into_iter().map(|(namespace, sum)| (namespace, sum / sampled)).collect(),
        }
    }
}

/// Returns a few non-empty places of each namespace.
pub(crate) fn sample_places(state: &NodeState) -> Vec<Place> {
    let mut by_namespace = VecMap::<NamespaceId, Vec<Place>>::new();
    for place in places(state) {
        by_namespace.entry(place.namespace).or_default().push(place);
    }
    by_namespace
        .into_values()
        .flat_map(|places| places.into_iter().take(SAMPLED_PLACES_MAX))
        .collect()
}

/// Returns the non-empty places of the sampled partitions, and those of the namespaces with one
/// slot.
fn places(state: &NodeState) -> BTreeSet<Place> {
    let Some(ring) = state.placement.ring() else { return BTreeSet::new() };
    let of = |partition: Partition| state.store.trees().places(partition..=partition);
    let sampled = state.placement.owned().take(SAMPLED_PARTITIONS_MAX).flat_map(of);
    let homes = state.placement.namespaces().all().filter_map(|policy| {
        of(ring.partitions().of(policy.only_slot()?)).find(|place| place.namespace == policy.id())
    });
    sampled.chain(homes).filter(|&place| state.placement.owns_place(place)).collect()
}
