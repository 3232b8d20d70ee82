//! Drops the elements of expired collections while a member is absent.
//!
//! No deadline becomes stable during an absence, so `forget` keeps every expired collection. The
//! absent member may only be cut off, and may have acknowledged a refresh at a low level. A replica
//! therefore shrinks a collection only if such a refresh would not need the dropped elements:
//!
//! - **The absent members have all its writes**, because every owner was complete up to the last
//!   one. A refreshed copy then has every element, and replaces the shrunk one.
//! - **They have none of its writes**, because it was created during the absence. They cannot have
//!   refreshed it.
//!
//! Any other collection stays whole. Those were in use when the absence began, so their number does
//! not grow with its length. The present owners must have compared their copies after the deadline.
//! Fallbacks shrink nothing, and neither do the owners of a moving partition.

use moim_core::merkle::Place;
use moim_core::object::{Header, Object};
use moim_protocol::membership::FeatureLevel;
use moim_protocol::rule::Safeguard;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::node_state::NodeState;

use super::Replica;

impl Replica {
    /// Whether a member is absent, and this replica knows every refresh that the present owners
    /// have made before a deadline.
    pub(super) fn may_shrink(place: Place, deadline_ms: u64, state: &NodeState) -> bool {
        let partition = place.partition;
        if state.absent_since().is_none()
            || state.feature_level() < FeatureLevel::FIVE
            || state.placement.is_moving(partition)
            || state.placement.is_lost(place)
            || !state.completeness.is_filled(partition)
        {
            return false;
        }
        let Some(policy) = state.placement.policy(place.namespace) else { return false };
        let mut others = state.placement.other_owners(partition, policy);
        let owners = others.len() + 1;
        others.retain(|owner| !state.is_absent(*owner));
        let passed_ms = deadline_ms.saturating_add(state.options.max_clock_skew_ms);
        // A minority misses most refreshes, and would have to fetch those collections again.
        2 * (others.len() + 1) >= owners
            && others.iter().all(|&owner| {
                let compared = state.completeness.comparisons.equal_since(owner, partition);
                compared.is_some_and(|since| since.millis() > passed_ms)
            })
    }

    /// Shrinks an object that has expired on every clock, if it is a collection and that is safe.
    pub(super) fn shrink(target: &Target, expired: &Header, state: &mut NodeState) {
        let Header::Collection(collection) = expired else { return };
        if collection.kind().is_none()
            || !Self::may_shrink(target.place(), collection.expires_ms(), state)
        {
            return;
        }
        // This node's own complete time is not enough. It may cover a write that arrived after the
        // last comparison with the absent member.
        let progress = state.completeness.progress.get(&target.partition);
        let is_shared = progress.is_some_and(|it| collection.written() <= it.shared);
        // The base of a cached key does not show its age. A cache may evict the key anyway.
        let is_dated = collection.lists_all_writes()
            || state.evicts(target.namespace)
            || !state.keeps(Safeguard::ReplacedWriters);
        let is_new = is_dated && Some(collection.first_written()) > state.absent_since();
        if is_shared || is_new || !state.keeps(Safeguard::AllOrNoWrites) {
            let shrunk = collection.shrunk(is_shared && state.keeps(Safeguard::HiddenElements));
            state.store.put(target.data_key.clone(), StoredObject::new(Object::Collection(shrunk)));
        }
    }
}
