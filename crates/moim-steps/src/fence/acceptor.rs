//! An owner's promises and votes, and how it stores the entries that were chosen.
//!
//! Storing a chosen entry must not fail. So the replica checks an entry before the owner votes for it, and gets the elements
//! of its large collections into memory.

use std::sync::Arc;

use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_protocol::api::{BatchId, DiskRoom, ReplicaError};
use moim_protocol::message::fence::{Accept, Entry, GroupMessage, Promise, RoundId, StepWrite};
use moim_protocol::rule::FenceRule;
use moim_state::fence_tasks::{FenceTask, ReplicaJob, VoteRef};
use moim_state::turn::{NOTHING, Turn};

use super::partition::FencedPartition;
use super::settling::Settling;
use super::{Context, Fence};

/// A vote for an entry that is not known to be finished.
#[derive(Debug)]
pub(super) struct Vote {
    pub(super) entry: Arc<Entry>,
    source: NodeId,
    stage: Stage,
    pub(super) since_mono_ms: u64,
    pub(super) settling: Settling,
}

#[derive(Debug)]
enum Stage {
    /// The entry is not known to be chosen. The checked objects are missing after a restart.
    Open(Option<Vec<StepWrite>>),
    Storing,
    Stored(BatchId),
}

impl Vote {
    pub(super) fn new(
        entry: Arc<Entry>,
        source: NodeId,
        checked: Option<Vec<StepWrite>>,
        turn: &Turn,
    ) -> Self {
        let (stage, settling) = (Stage::Open(checked), Settling::default());
        Self { entry, source, stage, since_mono_ms: turn.now.mono_ms, settling }
    }

    pub(super) fn is_stored(&self) -> bool {
        matches!(self.stage, Stage::Stored(_))
    }
}

/// An entry that the replica is checking.
#[derive(Debug)]
pub(super) struct Candidate {
    round: RoundId,
    entry: Arc<Entry>,
    source: NodeId,
}

impl Fence {
    /// Votes for an entry that the replica has checked.
    pub fn on_checked(
        &mut self,
        VoteRef { place, round }: VoteRef,
        result: Result<Vec<StepWrite>, ReplicaError>,
        turn: &mut Turn,
    ) {
        self.with_partition(place, turn, |partition, cx| {
            let Some(candidate) = partition.candidate.take_if(|it| it.round == round) else {
                return;
            };
            match result {
                Ok(writes) if round > partition.voted && partition.admits(round, cx) => {
                    let vote = Vote::new(candidate.entry, candidate.source, Some(writes), cx.turn);
                    partition.cast_vote(round, Some(vote), cx);
                }
                Ok(_) => {}
                Err(why) => partition.refuse(round, why, cx.turn),
            }
        });
    }

    /// Tells the leader that the replica has stored an entry.
    pub fn on_stored(
        &mut self,
        VoteRef { place, round }: VoteRef,
        result: Result<BatchId, ReplicaError>,
        turn: &mut Turn,
    ) {
        self.with_partition(place, turn, |partition, cx| {
            if let Some(vote) = partition.vote.as_mut().filter(|_| partition.voted == round) {
                vote.stage = result.clone().map_or(Stage::Open(None), Stage::Stored);
                if vote.is_stored() {
                    partition.memory.remember(place, &vote.entry, cx);
                    cx.shared.open.remove(&place);
                    partition.answer_reads(cx);
                }
            }
            match result {
                // A later leader has replaced the vote, so this owner does not remember the entry's replies.
                Ok(_) if partition.voted.ballot != round.ballot => {
                    partition.refuse(round, ReplicaError::NotReady, cx.turn);
                }
                Ok(batch) => partition.reply(round, batch, GroupMessage::Stored, cx.turn),
                Err(why) => partition.refuse(round, why, cx.turn),
            }
        });
    }

    /// Drops the entries that a majority has stored or replaced.
    pub fn on_finished(&mut self, rounds: Vec<(Place, RoundId)>, turn: &mut Turn) {
        for (place, round) in rounds {
            self.with_partition(place, turn, |partition, cx| {
                if round >= partition.voted && partition.vote.is_some() {
                    partition.replace_vote(round, None, cx);
                    partition.store_vote(cx.turn);
                }
            });
        }
    }
}

impl FencedPartition {
    /// The reason why this owner cannot vote now. It is also a reason not to lead.
    pub(super) fn inability(&self, cx: &Context<'_>) -> Option<ReplicaError> {
        if cx.turn.disk_room == DiskRoom::Exhausted {
            return Some(ReplicaError::DiskFull);
        }
        let is_ready = cx.turn.copies.serves(self.place.partition, self.place.namespace)
            && cx.shared.ownership.may_vote(cx.turn);
        (!is_ready).then_some(ReplicaError::NotReady)
    }

    /// Whether this owner takes part in a round. If not, it tells the leader why.
    fn admits(&mut self, round: RoundId, cx: &mut Context<'_>) -> bool {
        let (ballot, version) = (round.ballot, cx.turn.placement.version());
        self.highest_round = self.highest_round.max(ballot.round);
        let is_outranked = ballot < self.promised && cx.turn.keeps(FenceRule::Promise);
        if is_outranked || ballot.record < version {
            self.reply(round, NOTHING, GroupMessage::Outranked(self.promised), cx.turn);
            return false;
        }
        if let Some(why) = self.inability(cx) {
            self.refuse(round, why, cx.turn);
            return false;
        }
        if self.lead.as_ref().is_some_and(|lead| lead.ballot() < ballot) {
            self.resign(None, cx);
        }
        ballot.record == version
    }

    fn refuse(&self, round: RoundId, why: ReplicaError, turn: &mut Turn) {
        self.reply(round, NOTHING, GroupMessage::Refused(why), turn);
    }

    pub(super) fn on_prepare(&mut self, round: RoundId, cx: &mut Context<'_>) {
        if !self.admits(round, cx) {
            return;
        }
        if round.ballot > self.promised {
            self.promised = round.ballot;
            self.store_promise(cx.turn);
        }
        assert!(
            self.promised == round.ballot || !cx.turn.keeps(FenceRule::Promise),
            "an owner promises only the highest ballot that it has admitted"
        );
        let promise = Promise {
            voted: self.voted,
            entry: self.vote.as_ref().map(|vote| Arc::clone(&vote.entry)),
            lost_before: cx.shared.ownership.lost_before,
        };
        self.reply(round, self.batch, GroupMessage::Promise(promise), cx.turn);
    }

    pub(super) fn on_confirm(&mut self, round: RoundId, cx: &mut Context<'_>) {
        if self.admits(round, cx) {
            self.reply(round, NOTHING, GroupMessage::Accepted, cx.turn);
        }
    }

    pub(super) fn on_accept(&mut self, round: RoundId, accept: Accept, cx: &mut Context<'_>) {
        let is_old = round < self.voted && round.ballot == self.voted.ballot;
        if is_old || !self.admits(round, cx) {
            return;
        }
        let source = accept.source.unwrap_or_else(|| cx.turn.own());
        if round == self.voted {
            debug_assert!(
                self.vote.as_ref().is_none_or(|vote| accept.entry.as_ref() == Some(&vote.entry)),
                "the entry of a round never changes"
            );
            self.vote.iter_mut().for_each(|vote| vote.source = source);
            return self.reply(round, self.batch, GroupMessage::Accepted, cx.turn);
        }
        if !cx.turn.keeps(FenceRule::Promise) {
            self.voted = RoundId::default();
        }
        let Some(entry) = accept.entry else { return self.cast_vote(round, None, cx) };
        let until = |it| cx.turn.asker(round.ballot.node, cx.turn.last_op(), it).until_mono_ms;
        let deadline_mono_ms = accept.budget_ms.map(until);
        if deadline_mono_ms.is_some_and(|deadline_ms| deadline_ms <= cx.turn.now.mono_ms) {
            cx.turn.stats.expired += 1;
            return;
        }
        if self.candidate.as_ref().is_some_and(|it| it.round >= round) {
            return;
        }
        let own = self.lead.as_ref().and_then(|lead| lead.writes_of(round));
        match own.map_or_else(|| entry.decode_writes(self.place), |it| Ok(it.to_vec())) {
            Ok(writes) => {
                self.candidate = Some(Candidate { round, entry, source });
                let vote = VoteRef { place: self.place, round };
                let job = ReplicaJob { vote, writes, source, deadline_mono_ms };
                cx.turn.queue_fence(FenceTask::Check(job));
            }
            Err(why) => self.refuse(round, why, cx.turn),
        }
    }

    fn cast_vote(&mut self, round: RoundId, vote: Option<Vote>, cx: &mut Context<'_>) {
        if cx.turn.keeps(FenceRule::Promise) {
            assert!(round.ballot >= self.promised, "an owner never votes below its promise");
            assert!(
                round > self.voted,
                "an owner votes once in a round, and never in an earlier one"
            );
        }
        assert_eq!(
            round.ballot.record,
            cx.turn.placement.version(),
            "an owner votes only under the record that it has adopted"
        );
        self.replace_vote(round, vote, cx);
        self.store_vote(cx.turn);
        self.reply(round, self.batch, GroupMessage::Accepted, cx.turn);
    }

    /// Replaces the vote in memory.
    pub(super) fn replace_vote(
        &mut self,
        round: RoundId,
        vote: Option<Vote>,
        cx: &mut Context<'_>,
    ) {
        self.restart_reads(cx);
        if let Some(vote) = &vote {
            cx.turn.recall(self.place, vote.entry.writes.iter().map(|write| &write.key[..]));
            cx.shared.open.insert(self.place);
        } else {
            cx.shared.open.remove(&self.place);
        }
        (self.promised, self.voted, self.vote) =
            (self.promised.max(round.ballot), round, vote.map(Box::new));
    }

    pub(super) fn on_commit(&mut self, round: RoundId, cx: &mut Context<'_>) {
        // The other owners have chosen the entry while this one was waiting for elements.
        if let Some(it) = self.candidate.take_if(|it| it.round == round && round > self.voted) {
            self.replace_vote(round, Some(Vote::new(it.entry, it.source, None, cx.turn)), cx);
            self.store_vote(cx.turn);
        }
        let Some(vote) = self.vote.as_mut().filter(|_| self.voted == round) else {
            return self.refuse(round, ReplicaError::NotReady, cx.turn);
        };
        let writes = match &mut vote.stage {
            Stage::Open(it) => it.take().map_or_else(|| vote.entry.decode_writes(self.place), Ok),
            Stage::Storing => return,
            &mut Stage::Stored(it) => return self.reply(round, it, GroupMessage::Stored, cx.turn),
        };
        match writes {
            Ok(writes) => {
                vote.stage = Stage::Storing;
                let (vote, source) = (VoteRef { place: self.place, round }, vote.source);
                let job = ReplicaJob { vote, writes, source, deadline_mono_ms: None };
                cx.turn.queue_fence(FenceTask::Store(job));
            }
            Err(why) => self.refuse(round, why, cx.turn),
        }
    }
}
