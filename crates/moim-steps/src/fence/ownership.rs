//! Keeps the partitions in step with the cluster record and with this node's disk.
//!
//! A ballot is valid only under its record, so every leader takes over again after a new one. A node that has lost its disk
//! has forgotten its promises. It does not vote until a record names its new disk, because that ends all ballots.

use moim_core::NamespaceId;
use moim_core::merkle::Place;
use moim_protocol::rule::FenceRule;
use moim_state::turn::Turn;

use super::partition::{FencedPartition, Voters};
use super::{Context, Fence};

/// A node votes after this many milliseconds even if no record names its disk. The members may have lost the majority that
/// a record needs, and an available namespace must not wait for an operator.
const UNNAMED_MS_MAX: u64 = 5_000;

/// The record and the disk that the partitions follow.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    /// The record's version and the disk's name when they were last looked at.
    followed: Option<(u64, u64)>,
    /// When this node noticed that the record does not name its disk.
    unnamed_mono_ms: Option<u64>,
    /// This node has lost the votes that it gave under earlier versions of the record than this.
    pub(super) lost_before: u64,
    /// The highest round of the partitions that were dropped with those votes. This run must not use their ballots again.
    pub(super) dropped_round: u64,
    /// The replies that this node remembered until this time were dropped with those votes.
    pub(super) dropped_mono_ms: u64,
}

impl Ownership {
    pub(super) fn may_vote(&self, turn: &Turn) -> bool {
        self.unnamed_mono_ms.is_none_or(|since_ms| turn.now.mono_ms >= since_ms + UNNAMED_MS_MAX)
    }

    /// The record may stay the same, so the partition's successor must not start as if nothing had happened.
    fn note_dropped(&mut self, partition: &FencedPartition, turn: &Turn) {
        self.dropped_round = self.dropped_round.max(partition.highest_round);
        self.dropped_mono_ms = self.dropped_mono_ms.max(partition.memory.used_mono_ms(turn));
    }
}

/// Whether this node is a current or next owner of a partition.
pub(super) fn owns(place: Place, turn: &Turn) -> bool {
    turn.adopted
        && place.partition.get() < turn.placement.partition_count()
        && turn.placement.repairs(place)
        && !turn.placement.is_gone(turn.own())
}

impl Fence {
    /// Reacts to a new cluster record, or to a new name of this node's disk. It is cheap if there is neither.
    pub fn follow(&mut self, disk: u64, turn: &mut Turn) {
        let Some(record) = turn.record() else { return };
        let ownership = &mut self.shared.ownership;
        if ownership.followed.replace((record.version, disk)) == Some((record.version, disk)) {
            return;
        }
        let is_named = record.disks.get(&turn.own()).copied().unwrap_or(0) == disk;
        let has_lost_votes = !is_named && ownership.unnamed_mono_ms.is_none();
        if !is_named {
            ownership.unnamed_mono_ms.get_or_insert(turn.now.mono_ms);
            ownership.lose_votes_before(record.version + 1, turn);
        } else if ownership.unnamed_mono_ms.take().is_some() {
            ownership.lose_votes_before(record.version, turn);
        }
        let cx = &mut Context { shared: &mut self.shared, turn };
        self.partitions.retain(|place, partition| {
            partition.follow_record(cx);
            // The votes on an old or damaged disk may have been replaced long ago.
            let stays = owns(place, cx.turn) && !has_lost_votes;
            if has_lost_votes {
                cx.shared.ownership.note_dropped(partition, cx.turn);
            }
            if !stays {
                partition.replace_vote(partition.voted, None, cx);
                partition.delete_hard_state(cx.turn);
                cx.shared.remembered_bytes -= partition.memory.bytes();
            }
            stays
        });
        self.watched.retain(|place| self.partitions.contains_key(place));
        self.shared.remembered.retain(|(_, place)| self.partitions.contains_key(place));
    }

    /// Ends all steps, because the node has halted.
    pub fn end_all(&mut self, turn: &mut Turn) {
        let cx = &mut Context { shared: &mut self.shared, turn };
        self.partitions.values_mut().for_each(|partition| partition.resign(None, cx));
    }

    /// The number of votes that keep a ring change from ending. The next owners may not know their entries.
    pub fn votes_before_move(&self, turn: &Turn) -> u64 {
        let is_late = |partition: &&FencedPartition| {
            partition.vote.is_some()
                && partition.voters.sets.is_moving()
                && partition.voted.ballot.record < turn.placement.version()
                && turn.keeps(FenceRule::MoveWaits)
        };
        self.busy_partitions().filter(is_late).count() as u64
    }

    /// Whether a vote may still add keys to a namespace.
    pub fn has_open_votes_in(&self, namespace: NamespaceId) -> bool {
        self.shared.open.iter().any(|place| place.namespace == namespace)
    }
}

impl FencedPartition {
    fn follow_record(&mut self, cx: &mut Context<'_>) {
        self.resign(None, cx);
        (self.voters, self.candidate) = (Voters::of(self.place, cx.turn), None);
        // No leader can settle the vote if most owners were removed. A client has had its reply only if it was stored.
        if self.vote.is_some() && !self.voters.is_majority(|it| !cx.turn.placement.is_gone(it)) {
            self.replace_vote(self.voted, None, cx);
            self.store_vote(cx.turn);
        }
    }
}

#[cfg(test)]
mod tests {
    use moim_core::ring::{PartitionCount, Slot};
    use moim_protocol::message::fence::Entry;

    use super::*;

    fn place() -> Place {
        Place {
            partition: PartitionCount::DEFAULT.of(Slot::of_key(b"k")),
            namespace: NamespaceId(0),
        }
    }

    /// Runs `work` on a partition before and after its node notices that the record does not name its disk.
    fn around_loss<R>(work: impl Fn(&mut FencedPartition, &mut Context<'_>) -> R) -> [R; 2] {
        let (mut fence, mut turn) = (Fence::default(), Turn::first_of_three());
        [0, 1].map(|disk| {
            turn.now.mono_ms += 10;
            fence.follow(disk, &mut turn);
            turn.now.mono_ms += UNNAMED_MS_MAX;
            fence.with_partition(place(), &mut turn, &work).unwrap()
        })
    }

    #[test]
    fn a_leader_that_has_lost_its_votes_takes_a_higher_ballot() {
        let [before, after] =
            around_loss(|partition, cx| partition.lead_or_take_over(cx).round.id.ballot);
        assert_eq!((before.record, before.run), (after.record, after.run));
        assert!(before < after);
    }

    #[test]
    fn the_memory_of_replies_does_not_reach_back_beyond_lost_votes() {
        let [(_, stored_ms), (since_ms, _)] = around_loss(|partition, cx| {
            let since_ms = partition.memory.used_mono_ms(cx.turn);
            let entry = Entry {
                begun: moim_core::clock::Hlc::ZERO,
                writes: Vec::new(),
                replies: "reply".into(),
            };
            partition.memory.remember(place(), &entry, cx);
            (since_ms, cx.turn.now.mono_ms)
        });
        assert!(since_ms >= stored_ms);
    }
}
