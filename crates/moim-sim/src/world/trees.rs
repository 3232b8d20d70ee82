//! Checks that the owners' Merkle trees are equal, which means that anti-entropy has nothing left
//! to repair.

use std::collections::BTreeMap;

use moim_core::NodeId;
use moim_core::merkle::Place;

use super::World;

impl World {
    /// Describes a tree whose sums differ between two owners. It ignores values that may have
    /// expired on some clock.
    pub(crate) fn tree_difference(&self) -> Option<String> {
        let horizon_ms = self.wall_ms_max() + self.common.options.max_clock_skew_ms;
        let roots: BTreeMap<NodeId, BTreeMap<Place, u64>> = self
            .servers
            .iter()
            .filter_map(|server| Some((server.id(), server.node.as_ref()?.tree_roots(horizon_ms))))
            .collect();
        let (ring, copies) = (&self.latest_record()?.ring, self.plan.copies());
        // The routers of a regional run store scripts in a namespace that has other owners.
        let is_used =
            |place: &&Place| self.plan.regional.is_none_or(|it| it.namespace == place.namespace);
        for place in roots.values().flat_map(BTreeMap::keys).filter(is_used) {
            let sum_at = |owner: NodeId| roots.get(&owner).and_then(|of| of.get(place)).copied();
            let owners = ring.holders_of(place.partition, &copies);
            let sums: Vec<_> = owners.map(|owner| (owner, sum_at(owner))).collect();
            if sums.windows(2).any(|pair| pair[0].1 != pair[1].1) {
                return Some(format!("{place:?}: {sums:?}"));
            }
        }
        None
    }
}
