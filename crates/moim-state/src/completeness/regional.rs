//! Lets a refilling copy serve local levels before it has compared with the other regions.
//!
//! A copy is *regional* once it has compared with enough intact owners in its own region. It then
//! has every write that was acknowledged there at the namespace's level. A local level promises no
//! more, so the refill does not make local clients depend on another region.
//!
//! The partition still counts as missing for everything else. A replica does not know a request's
//! level. It therefore marks its reply, and the coordinator decides (`quorums/regional`).

use moim_core::merkle::Place;

use super::Completeness;
use crate::placement::Placement;

impl Completeness {
    /// Whether a copy that is being refilled may count towards local levels.
    pub fn is_regional(&self, place: Place, placement: &Placement) -> bool {
        let Some(refill) = &self.refill else { return false };
        let Some(policy) = placement.policy(place.namespace) else { return false };
        policy.w.is_local()
            // The end of a refill may still clear a tree that evicts, or merge salvaged objects.
            && !policy.evicts()
            && !refill.terms.has_set_aside
            && !self.is_rejoining()
            && !self.lost.contains(&place)
            && !placement.is_moving(place.partition)
            && placement.is_in_force(place.partition, policy)
            && refill.has_writes_of_own_region(place.partition, policy, placement)
    }
}
