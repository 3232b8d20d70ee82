//! Passes an object that a repair has brought from another region to the owners in this region.
//!
//! The object then crosses the long link once. This only saves traffic: every pair of owners still
//! compares, and repairs whatever is lost here.

use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::node_state::NodeState;

use super::Replica;

impl Replica {
    /// Sends this replica's copy as a write retry. The copy must hold nothing beyond the repaired
    /// object, because only that object is known to be durable.
    pub(super) fn pass_on(&mut self, target: &Target, copy: &StoredObject, state: &mut NodeState) {
        for owner in state.placement.owners_of(target) {
            let info = state.record().and_then(|record| record.member(owner));
            let is_near = info.is_some_and(|info| info.member.dc == state.info.member.dc);
            let accepts =
                state.can_ask(owner) && !state.gossip.is_refilling(owner) && !state.is_full(owner);
            if owner != state.own() && is_near && accepts {
                let retry = (target.clone(), copy.clone(), state.clock.last());
                self.add_write_retry(owner, retry, state);
                self.offer_write_retries(owner, state);
            }
        }
    }
}
