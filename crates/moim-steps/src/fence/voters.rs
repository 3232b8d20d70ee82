//! The owners of a group, and their majorities.

use std::collections::BTreeSet;

use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_core::quorum::Level;
use moim_protocol::api::{Failure, Intent, ReplicaError};
use moim_protocol::route::Voting;
use moim_protocol::scope::{GroupId, Scope};
use moim_state::node_state::NodeState;
use moim_state::owners::{OwnerSets, Owners, majority};

/// The owners of a group under the adopted record. A member that was removed still counts, because it may have voted.
///
/// The partitions of a former group may now have different owners. That group needs a majority of each of those sets.
#[derive(Debug)]
pub(super) struct Voters {
    /// The owners of the first partition.
    pub(super) owners: Owners,
    pub(super) sets: OwnerSets,
    /// The other sets of owners.
    others: Vec<(Owners, OwnerSets)>,
    all: Owners,
    voting: Voting,
}

impl Voters {
    pub(super) fn of(id: GroupId, scope: &Scope, state: &NodeState) -> Self {
        let placement = &state.placement;
        let (mut known, mut others, mut all) = (BTreeSet::new(), Vec::new(), Owners::new());
        let is_new = |&place: &Place| {
            !placement.is_abandoned(place) && known.insert(placement.group_of(place, id.voting()))
        };
        let sets_max = if placement.is_current(id) { 1 } else { usize::MAX };
        if let Some(policy) = placement.policy(id.namespace) {
            let places = scope.places(id.namespace).filter(is_new).take(sets_max);
            others.extend(
                places.map(|place| placement.voters_of(place.partition, policy, id.voting())),
            );
            // A region can lose all its copies of some partitions.
            others.retain(|(owners, _): &(Owners, OwnerSets)| !owners.is_empty());
        }
        for &owner in others.iter().flat_map(|(owners, _)| owners) {
            if !all.contains(&owner) {
                all.push(owner);
            }
        }
        let (owners, sets) = if others.is_empty() {
            (Owners::new(), OwnerSets::at_rest(0))
        } else {
            others.remove(0)
        };
        others.shrink_to_fit();
        Self { owners, sets, others, all, voting: id.voting() }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = NodeId> {
        self.all.iter().copied()
    }

    /// Whether the owners of any partition are changing.
    pub(super) fn are_moving(&self) -> bool {
        self.sets.is_moving() || self.others.iter().any(|(_, sets)| sets.is_moving())
    }

    /// Whether the leader and any one other owner are a majority.
    pub(super) fn are_few(&self) -> bool {
        self.others.is_empty() && self.sets.are_few()
    }

    /// Whether an owner has all partitions.
    pub(super) fn has_everything(&self, owner: NodeId) -> bool {
        self.owners.contains(&owner)
            && self.others.iter().all(|(owners, _)| owners.contains(&owner))
    }

    /// Whether the owners for which `counts` holds are a majority of the current owners, and of the next ones.
    pub(super) fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let is_reached = |owners: &Owners, sets: OwnerSets| {
            sets.voters().is_reached(Level::Quorum, owners, &counts)
        };
        is_reached(&self.owners, self.sets)
            && self.others.iter().all(|(owners, sets)| is_reached(owners, *sets))
    }

    /// Whether this node can exchange messages with a majority.
    pub(super) fn is_majority_linked(&self, state: &NodeState) -> bool {
        self.is_majority(|owner| state.is_linked(owner))
    }

    /// Whether a forced recovery has removed so many owners that no round can succeed.
    pub(super) fn is_majority_gone(&self, state: &NodeState) -> bool {
        !self.is_majority(|owner| !state.placement.is_gone(owner))
    }

    /// Whether another owner reaches an owner that this node does not reach.
    pub(super) fn is_partly_cut_off(&self, state: &NodeState) -> bool {
        let linked = || self.all().filter(|&it| it != state.own() && state.is_linked(it));
        self.all()
            .any(|far| !state.is_linked(far) && linked().any(|near| state.are_linked(near, far)))
    }

    /// The failure of a request that has no majority. `why_not` returns the reason that an owner is missing.
    pub(super) fn failure(
        &self,
        intent: Intent,
        why_not: impl Fn(NodeId) -> Option<ReplicaError>,
    ) -> Failure {
        let missing: Vec<_> = self.all().filter_map(|it| Some((it, why_not(it)?))).collect();
        let needed = self.sets.voters().threshold(majority);
        let got = u8::try_from(self.all.len() - missing.len()).unwrap_or(u8::MAX);
        Failure::Unavailable { intent, level: self.voting.majority(), needed, got, missing }
    }
}
