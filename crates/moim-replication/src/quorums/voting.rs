//! Gives a request its voters and its list of owners.
//!
//! A request at local levels gets only the owners in this data centre if they form groups. Its list
//! is then *narrow*, and every rule of a cluster of one region applies to it. A request at a higher
//! level has a narrow list only while it is in its group.

use moim_core::quorum::Level;
use moim_protocol::api::Request;
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::Namespace;
use moim_protocol::route::Voting;
use moim_protocol::rule::RegionRule;
use moim_protocol::voting::needs_other_regions;
use moim_state::admitted::{AdmittedRequest, VotingRule};
use moim_state::node_state::NodeState;
use moim_state::node_state::voting::{levels_of, placing_of, voting_by};
use moim_state::owners::Owners;

use super::Quorums;

/// Chooses the voters of a request, unless it is in a group, and looks up its owners.
#[inline]
pub(super) fn place(admitted: &mut AdmittedRequest, policy: &Namespace, state: &NodeState) {
    let placing = &mut admitted.placing;
    let partition = admitted.target.partition;
    if !placing.is_in_group {
        admitted.voting = voting_by(*placing, policy, state);
    }
    placing.is_narrow = false;
    if admitted.voting == Voting::Regional && (placing.is_all_local || placing.is_in_group) {
        (admitted.owners, admitted.sets) =
            state.placement.voters_of(partition, policy, Voting::Regional);
        admitted.centres.clear();
        placing.is_narrow = admitted.sets.in_force > 0;
    }
    if !placing.is_narrow {
        (admitted.owners, admitted.sets) = state.placement.owners_for(partition, policy);
        // The owners of all regions recover a merging step. One node must serialise their requests, or
        // each region would deliver the step's writes.
        if placing.rule == (VotingRule::SharedKey { is_merging: true })
            && admitted.w == Level::All
            && state.keeps(RegionRule::OneRecovery)
            && let Some((owners, sets)) = state.placement.owner_sets_of(admitted.target.place())
        {
            admitted.owners = Owners::from(owners);
            admitted.sets = sets;
        }
        admitted.centres = state.placement.centres(&admitted.owners, policy);
    }
    if state.has_bug(Mutation::NextOwnersIgnored) {
        admitted.owners.truncate(usize::from(admitted.sets.in_force));
        admitted.sets.next = 0;
    }
}

impl Quorums {
    /// Gives a request the levels and voters of the adopted record, as if it had just arrived.
    pub fn choose_voters_again(
        admitted: &mut AdmittedRequest,
        request: &Request,
        state: &NodeState,
    ) {
        let Some(policy) = state.placement.policy(request.namespace) else { return };
        (admitted.r, admitted.w) = levels_of(request, policy);
        admitted.placing = placing_of(request, policy, state);
        Self::place_anew(admitted, state);
    }

    /// Makes a request ask only these voters, whatever its levels and later records say.
    #[inline]
    pub fn enter_group(admitted: &mut AdmittedRequest, voting: Voting, state: &NodeState) {
        let is_regional = voting == Voting::Regional;
        admitted.voting = voting;
        admitted.placing.is_in_group = true;
        if admitted.placing.is_narrow != is_regional {
            Self::place_anew(admitted, state);
        }
        let copies = admitted.sets.in_force;
        if is_regional
            && [admitted.r, admitted.w].into_iter().any(|it| needs_other_regions(it, copies))
        {
            admitted.placing.wider_levels = Some((admitted.r, admitted.w));
            // The reads before the step serve its R. A step at `ALL` would stop its group while one link is cut.
            if needs_other_regions(admitted.r, copies) {
                admitted.r = Level::LocalQuorum;
            }
            if admitted.w != Level::All && needs_other_regions(admitted.w, copies) {
                admitted.w = Level::LocalQuorum;
            }
        }
    }

    /// Gives a request of a regional group its own levels and all owners back.
    pub fn widen(admitted: &mut AdmittedRequest, state: &NodeState) {
        let placing = &mut admitted.placing;
        if let Some(levels) = placing.wider_levels.take() {
            (admitted.r, admitted.w) = levels;
            placing.is_in_group = false;
            placing.is_all_local = false;
            Self::place_anew(admitted, state);
        }
    }
}
