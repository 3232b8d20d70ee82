//! Keeps groups consistent that have a partition in common, because a ring change or an upgrade has regrouped it.
//!
//! Promises and votes belong to partitions, and a group only stores them for many at once. So a promise in one group binds the
//! owner in every group that overlaps it, and a vote replaces the earlier votes in those groups.
//!
//! An entry is never divided between the successors of its group, because one might adopt it while another drops it. It is
//! settled in its former group, by majorities of all successors. Until then, the owners that have voted for it give no promise
//! in any successor. If a majority gives its promises, the entry was therefore finished or never chosen. A former group
//! without votes needs no round at all. The other owners also wait while they help to settle it, because the leaders of
//! the two groups would keep outranking each other.

use moim_protocol::consensus::Ballot;
use moim_protocol::message::fence::StepId;
use moim_protocol::rule::FenceRule;
use moim_protocol::scope::GroupId;
use moim_state::node_state::NodeState;

use super::group::FencedGroup;
use super::table::Groups;
use super::{Context, Fence, ownership};

/// A summary of the groups that overlap one group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Neighbours {
    pub(super) promised: Ballot,
    pub(super) served: Ballot,
    /// The latest release of latches in a current group.
    pub(super) released: StepId,
    /// Whether a former group has a vote for an entry that is not known to be finished, or is being settled.
    pub(super) is_unsettled: bool,
}

impl Groups {
    pub(super) fn neighbours_of(&self, id: GroupId, state: &NodeState) -> Neighbours {
        let mut all = Neighbours::default();
        for other in self.overlapping(id) {
            if state.keeps(FenceRule::Overlaps) {
                all.promised = all.promised.max(other.promised);
                all.served = all.served.max(other.served);
            }
            if other.is_current {
                all.released = all.released.max(other.released);
            } else {
                all.is_unsettled |= other.is_unsettled() && state.keeps(FenceRule::FormerVotes);
            }
        }
        all
    }

    fn overlapping(&self, id: GroupId) -> impl Iterator<Item = &FencedGroup> {
        let ids = self.get(id).into_iter().flat_map(|group| &group.overlaps);
        ids.filter_map(|&other| self.get(other))
    }

    /// Whether other groups have the latest promise and vote for all partitions of a group that this node owns.
    fn is_covered(&self, group: &FencedGroup, state: &NodeState) -> bool {
        let later: Vec<_> =
            self.overlapping(group.id).filter(|it| it.served > group.promised).collect();
        let mut owned =
            group.scope.places(group.id.namespace).filter(|&it| ownership::owns(it, state));
        !later.is_empty()
            && owned.all(|place| later.iter().any(|it| it.scope.contains(place.partition)))
    }
}

impl Fence {
    /// Passes a group's changes on to the groups that overlap it. The other arguments describe its earlier state.
    pub(super) fn follow_overlaps(
        &mut self,
        id: GroupId,
        served_before: Ballot,
        was_unsettled: bool,
        state: &mut NodeState,
    ) {
        let Some(group) = self.groups.get(id) else { return };
        let (served, is_current) = (group.served, group.is_current);
        let is_settled = was_unsettled && !group.is_unsettled() && !is_current;
        let is_concerned = |other: &&FencedGroup| {
            served > served_before || (is_settled && other.waiting_prepare.is_some())
        };
        if served > served_before || is_settled {
            let others: Vec<_> =
                self.groups.overlapping(id).filter(is_concerned).map(|it| it.id).collect();
            for other in others {
                self.with_group(other, state, FencedGroup::follow_neighbours);
            }
        }
        let is_obsolete = |group: &FencedGroup| {
            !is_current && group.is_idle(state) && self.groups.is_covered(group, state)
        };
        if self.groups.get(id).is_some_and(is_obsolete) {
            self.delete_group(id, state);
        }
    }
}

impl FencedGroup {
    fn follow_neighbours(&mut self, cx: &mut Context<'_>) {
        if self.vote.is_some() && self.voted.ballot < cx.neighbours.served {
            self.end_vote(self.voted, cx);
        }
        if let Some(round) = self.waiting_prepare.take() {
            self.on_prepare(round, cx);
        }
    }
}
