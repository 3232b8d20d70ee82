//! Keeps a moving group available while its new owners copy it.
//!
//! A new owner is a *learner* until it has the keys. It gives promises and confirms ballots, but cannot accept entries.
//! Meanwhile the leader's entries name the record before the move, and need only a majority of the current owners.
//!
//! That is safe because a move ends only when the next owners have applied an entry that names its record. They then have
//! all earlier entries too. That entry and all later ones need both majorities. So a wrong belief about a learner can
//! delay the group, but cannot lose an entry.

use moim_core::NodeId;
use moim_protocol::membership::recoveries;
use moim_state::node_state::NodeState;

use super::group::Group;

/// An owner's knowledge of the other owners during the running move.
#[derive(Debug, Default)]
pub(super) struct Learners {
    /// The owners that have the keys.
    filled: Vec<NodeId>,
    /// Whether a current owner has asked for an entry. It may need one that names the record, to regain its vote.
    is_entry_wanted: bool,
}

impl Group {
    /// Records the index that another owner has applied. The owner counts as filled if the log in memory reaches back to it.
    pub(super) fn note_applied_by(&mut self, owner: NodeId, index: u64, state: &NodeState) {
        if index > 0
            && self.is_before_move(state)
            && (index >= self.applied() || self.log.after(index).next().is_some())
            && !self.learners.filled.contains(&owner)
        {
            self.learners.filled.push(owner);
        }
    }

    /// Records an owner's request for an entry after the index that it has applied.
    pub(super) fn note_wanted_entry(&mut self, owner: NodeId, index: u64, state: &NodeState) {
        self.note_applied_by(owner, index, state);
        self.learners.is_entry_wanted |=
            self.learners.filled.contains(&owner) && !self.voters(state).is_new(owner);
    }

    /// Whether the ring is changing, and this owner has applied no entry that names the record of that change.
    pub(super) fn is_before_move(&self, state: &NodeState) -> bool {
        state.record().is_some_and(|it| it.next.is_some() && self.hard.applied.record < it.version)
    }

    /// Whether the current owners choose the next entry alone. A large group waits for all learners, so that it survives
    /// the failure of an owner during their long copies. Other groups wait only until they have a quorum.
    pub(super) fn waits_for_learners(&self, state: &NodeState) -> bool {
        if !self.is_before_move(state)
            || self.applied() == 0
            || recoveries(self.hard.applied.record) < recoveries(state.placement.version())
        {
            return false;
        }
        let (voters, Learners { filled, is_entry_wanted }) = (self.voters(state), &self.learners);
        let is_learner = |it| voters.is_new(it) && it != state.own() && !filled.contains(&it);
        let can_accept = |it| state.can_ask(it) && !state.is_full(it) && !is_learner(it);
        let waits_for_all = !is_entry_wanted && self.hard.lost_until == 0 && self.is_large(state);
        voters.all().any(is_learner) && (waits_for_all || !voters.is_quorum(can_accept))
    }

    /// The version of the record that the next entry names.
    pub(super) fn record_of_next_entry(&self, state: &NodeState) -> u64 {
        state.placement.version() - u64::from(self.waits_for_learners(state))
    }
}
