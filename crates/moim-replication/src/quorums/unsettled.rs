//! Judges the reply of a replica that cannot get a step settled.
//!
//! Such a replica may lack an acknowledged write, or may have stored a write that the step has missed. So its reply must not
//! help a request to a majority. In a split of a sloppy namespace, steps merge and promise no order, and the reply counts
//! like any other.

use moim_core::NodeId;
use moim_core::quorum::Level;
use moim_protocol::api::Intent;
use moim_protocol::message::OpId;
use moim_protocol::route::Voting;
use moim_protocol::rule::FenceRule;
use moim_state::node_state::NodeState;
use moim_state::owners::majority;

use super::{Operation, Quorums};

impl Quorums {
    /// Whether an operation must treat an unsettled reply as a refusal.
    pub fn needs_settled_replies(&self, id: OpId, from: NodeId, state: &NodeState) -> bool {
        let (admitted, level) = match self.operations.get(id) {
            Some(Operation::Read(read)) => (read.admitted(), read.admitted().r),
            Some(Operation::Write(write)) if write.intent == Intent::Read => {
                (&write.admitted, write.admitted.r)
            }
            Some(Operation::Write(write)) => (&write.admitted, write.admitted.w),
            _ => return false,
        };
        // A write-back lists only the stale owners.
        let Some(policy) = state.placement.policy(admitted.target.namespace) else { return false };
        let voting = admitted.voting;
        let (owners, sets) = state.placement.voters_of(admitted.target.partition, policy, voting);
        // The latches belong to the usual group of the replica. Other voters do not depend on that group.
        let is_of_group = voting == admitted.replication().voting(false)
            && voting != Voting::Merging
            && (voting == Voting::Global || owners.contains(&from));
        let may_merge = policy.sloppy
            && !sets.voters().is_reached(Level::Quorum, &owners, |owner| state.can_ask(owner));
        is_of_group
            && level.resolve(sets.in_force) >= majority(sets.in_force)
            && !may_merge
            // A takeover needs disk space, and reads must go on without any.
            && !state.has_full_disk(owners.iter().copied())
            && state.keeps(FenceRule::HoldOn)
    }
}
