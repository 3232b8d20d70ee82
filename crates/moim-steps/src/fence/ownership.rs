//! Keeps the groups in step with the cluster record and with this node's disk.
//!
//! A ballot is valid only under its record, so every leader takes over again after a new one. A node that has lost its disk
//! has forgotten its promises. It does not vote until a record names its new disk, because that ends all ballots.
//! A group of two owners need not wait, because the other owner has given every promise too.

use moim_core::maps::VecSet;
use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::message::fence::Answer;
use moim_protocol::rule::FenceRule;
use moim_protocol::scope::{GroupId, Scope};
use moim_state::node_state::NodeState;

use super::group::FencedGroup;
use super::overlaps::Neighbours;
use super::settling::{Settling, TAKEOVER_ROUNDS};
use super::storing::Occasion;
use super::voters::Voters;
use super::{Context, Fence};

/// The record and the disk that the groups follow.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    /// The record's version and the disk's name when they were last looked at.
    followed: Option<(u64, u64)>,
    was_rejoining: bool,
    /// Whether the record names another disk than the one that this node has.
    pub(super) is_unnamed: bool,
    /// This node has lost the votes that it gave under earlier versions of the record than this.
    pub(super) lost_before: u64,
    /// The co-owners that have no vote from before that version.
    pub(super) settled_on: VecSet<NodeId>,
}

impl Ownership {
    pub(super) fn may_vote(&self, voters: &Voters, state: &NodeState) -> bool {
        !self.is_unnamed || !voters.is_majority(|owner| owner != state.own())
    }
}

/// Whether this node is a current or next owner of a partition.
pub(super) fn owns(place: Place, state: &NodeState) -> bool {
    state.adopted
        && place.partition.get() < state.placement.partition_count()
        && state.placement.repairs(place)
        && !state.placement.is_gone(state.own())
}

/// Whether a group has only partitions of the ring, and this node owns one of them.
pub(super) fn owns_any(id: GroupId, scope: &Scope, state: &NodeState) -> bool {
    scope.partitions().last().is_some_and(|last| last.get() < state.placement.partition_count())
        && scope.places(id.namespace).any(|place| owns(place, state))
}

impl Fence {
    /// Reacts to a new cluster record, to a new name of this node's disk, and to the end of the rejoin check. It is cheap if
    /// there is none of them.
    pub fn follow(&mut self, disk: u64, state: &mut NodeState) {
        let Some(version) = state.record().map(|record| record.version) else { return };
        let (ownership, is_rejoining) =
            (&mut self.shared.ownership, state.completeness.is_rejoining());
        let has_rejoined =
            std::mem::replace(&mut ownership.was_rejoining, is_rejoining) && !is_rejoining;
        let is_new = ownership.followed.replace((version, disk)) != Some((version, disk));
        if is_new {
            self.follow_record(disk, state);
        }
        // Requests wait for the votes of former groups, and for the recovery from a restart.
        if is_new || has_rejoined {
            self.watch_groups(state);
        }
    }

    fn follow_record(&mut self, disk: u64, state: &mut NodeState) {
        let (Some(record), ownership) = (state.record(), &mut self.shared.ownership) else {
            return;
        };
        let is_named = record.disks.get(&state.own()).copied().unwrap_or(0) == disk;
        let was_unnamed = std::mem::replace(&mut ownership.is_unnamed, !is_named);
        let has_lost_votes = !is_named && !was_unnamed;
        if !is_named {
            ownership.lose_votes_before(record.version + 1, state);
        } else if was_unnamed {
            ownership.lose_votes_before(record.version, state);
        }
        if has_lost_votes {
            self.shared.memory.forget_all();
        }
        let cx =
            &mut Context { shared: &mut self.shared, state, neighbours: Neighbours::default() };
        let mut dropped = Vec::new();
        for group in self.groups.values_mut() {
            group.resign(None, cx);
            // The votes on an old or damaged disk may have been replaced long ago.
            if owns_any(group.id, &group.scope, cx.state) && !has_lost_votes {
                group.follow_record(cx);
            } else {
                dropped.push(group.id);
            }
        }
        for id in dropped {
            self.delete_group(id, state);
        }
    }

    /// Removes a group from memory and from the disk.
    pub(super) fn delete_group(&mut self, id: GroupId, state: &mut NodeState) {
        let Some(mut group) = self.groups.remove(id) else { return };
        let cx =
            &mut Context { shared: &mut self.shared, state, neighbours: Neighbours::default() };
        group.restart_reads(cx);
        group.release_parts(state);
        group.drop_latches(state);
        group.delete_hard_state(state);
        self.shared.open.remove(&id);
        self.shared.highest_round = self.shared.highest_round.max(group.promised.round);
        if group.is_watched {
            self.watched.retain(|&other| other != id);
        }
    }

    /// Ends all steps, because the node has halted.
    pub fn end_all(&mut self, state: &mut NodeState) {
        let cx =
            &mut Context { shared: &mut self.shared, state, neighbours: Neighbours::default() };
        self.groups.values_mut().for_each(|group| group.resign(None, cx));
        for (_, caller) in std::mem::take(&mut self.shared.completing).into_values() {
            caller.answer(Answer::Unknown, state);
        }
    }

    /// The number of votes that keep a ring change from ending. The next owners may not know their entries.
    pub fn votes_before_move(&self, state: &NodeState) -> u64 {
        let is_late = |group: &&FencedGroup| {
            group.voters.are_moving()
                && group.has_vote_before(state.placement.version())
                && state.keeps(FenceRule::MoveWaits)
        };
        self.busy_groups().filter(is_late).count() as u64
    }

    /// Whether a vote may still add keys to a namespace.
    pub fn has_open_votes_in(&self, namespace: NamespaceId) -> bool {
        self.shared.open.range(GroupId::range(namespace, 0)).next().is_some()
    }
}

impl FencedGroup {
    /// Whether this owner has a vote for an entry from before a version of the record. That includes an entry that a
    /// takeover has proposed again.
    pub(super) fn has_vote_before(&self, version: u64) -> bool {
        self.vote.is_some()
            && (self.voted.ballot.record < version || self.voted.number <= TAKEOVER_ROUNDS)
    }

    fn follow_record(&mut self, cx: &mut Context<'_>) {
        self.is_current = cx.state.placement.is_current(self.id);
        self.voters = Voters::of(self.id, &self.scope, cx.state);
        (self.candidate, self.waiting_prepare, self.settled_by_mono_ms) = (None, None, None);
        self.vote.iter_mut().for_each(|vote| vote.settling = Settling::default());
        // Other owners may now rely on a vote that a single voter has not logged.
        if self.blank_vote.is_some() && self.vote.is_some() {
            self.store_vote(cx.state);
        }
        // No leader can settle anything if most owners were removed. A vote may then be the only copy of an acknowledged write.
        if self.voters.is_majority_gone(cx.state) {
            self.drop_latches(cx.state);
            if self.open_vote().is_some_and(|vote| vote.may_be_acknowledged) {
                self.store_vote_entry(Occasion::Notice, false, cx);
            } else if self.vote.is_some() {
                self.drop_vote(cx);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use moim_core::ring::{PartitionCount, Slot};

    use super::*;

    #[test]
    fn a_node_with_an_unnamed_disk_gets_no_vote_by_waiting() {
        let (mut fence, mut state) = (Fence::default(), NodeState::first_of_three());
        state.completeness.rejoin_check = None;
        let partition = PartitionCount::DEFAULT.of(Slot::of_key(b"k"));
        let id = state.placement.group_of(
            Place { partition, namespace: NamespaceId(0) },
            moim_protocol::route::Voting::Global,
        );
        let may_vote = [0, 1].map(|disk| {
            fence.follow(disk, &mut state);
            state.now.mono_ms += 3_600_000;
            fence.open_group(id.into(), &state);
            fence.with_group(id, &mut state, |group, cx| group.inability(cx).is_none()).unwrap()
        });
        assert_eq!(may_vote, [true, false]);
    }

    #[test]
    fn a_leader_that_has_lost_its_votes_takes_a_higher_ballot() {
        let partition = PartitionCount::DEFAULT.of(Slot::of_key(b"k"));
        let (mut fence, mut state) = (Fence::default(), NodeState::first_of_three());
        let id = state.placement.group_of(
            Place { partition, namespace: NamespaceId(0) },
            moim_protocol::route::Voting::Global,
        );
        let [before, after] = [0, 1].map(|disk| {
            state.now.mono_ms += 10;
            fence.follow(disk, &mut state);
            fence.open_group(id.into(), &state);
            fence
                .with_group(id, &mut state, |group, cx| group.lead_or_take_over(cx).ballot())
                .unwrap()
        });
        assert_eq!((before.record, before.run), (after.record, after.run));
        assert!(before < after);
    }
}
