//! Stores the entries that were chosen, and ends the votes for them.

use std::sync::Arc;

use moim_protocol::api::{BatchId, DiskRoom, ReplicaError};
use moim_protocol::message::fence::{Entry, GroupMessage, Previous, RoundId, StepId};
use moim_protocol::scope::GroupId;
use moim_state::fence_tasks::{FenceTask, ReplicaJob, Storing, VoteRef};
use moim_state::node_state::NodeState;

use super::acceptor::{Stage, Vote};
use super::group::FencedGroup;
use super::parts::parts_in;
use super::{Context, Fence};

/// Why an owner stores an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Occasion {
    /// A client waits for it.
    Commit,
    /// The next vote will replace the vote for it.
    NextVote,
    /// The entry is finished once this owner has stored it.
    Notice,
}

impl Fence {
    /// Tells the leader that the replica has stored an entry.
    pub fn on_stored(
        &mut self,
        VoteRef { group, round }: VoteRef,
        result: Result<BatchId, ReplicaError>,
        state: &mut NodeState,
    ) {
        self.with_group(group, state, |group, cx| {
            if group.voted == round {
                group.end_storing(result.as_ref().ok().copied(), cx);
            }
            match result {
                // A later leader has replaced the vote, so this owner does not remember the entry's replies.
                Ok(_) if group.voted.ballot != round.ballot => {
                    group.refuse(round, ReplicaError::NotReady, cx.state);
                }
                Ok(batch) => {
                    if !group.finish_alone(round, batch, cx) {
                        group.reply(round, batch, GroupMessage::Stored, cx.state);
                        group.note_own_store(round, batch, cx);
                    }
                }
                Err(why) => group.refuse(round, why, cx.state),
            }
            if group.candidate.as_ref().is_some_and(|it| !it.is_admitted()) {
                group.advance_candidate(cx);
            }
        });
    }

    /// Drops the entries that a majority has stored or replaced.
    pub fn on_finished(&mut self, rounds: Vec<(GroupId, RoundId)>, state: &mut NodeState) {
        for (id, round) in rounds {
            self.with_group(id, state, |group, cx| {
                group.settled_by_mono_ms.take_if(|_| round.ballot >= group.promised);
                if round >= group.voted && group.vote.is_some() {
                    group.end_vote(round, cx);
                }
            });
        }
    }
}

impl FencedGroup {
    pub(super) fn on_commit(&mut self, round: RoundId, cx: &mut Context<'_>) {
        // A leader votes last, so its check may have only just begun.
        let own = self
            .candidate
            .as_mut()
            .filter(|it| it.round == round && round.ballot.node == cx.state.own());
        if !own.is_some_and(|it| it.delays_commit()) {
            self.store_chosen(round, None, Occasion::Commit, cx);
        }
    }

    pub(super) fn on_chosen(
        &mut self,
        round: RoundId,
        entry: Option<Arc<Entry>>,
        cx: &mut Context<'_>,
    ) {
        self.store_chosen(round, entry, Occasion::Notice, cx);
    }

    /// Stores the chosen entry that a later round names, if this owner has it and has not stored it.
    pub(super) fn store_previous(
        &mut self,
        round: RoundId,
        previous: Previous,
        ends_vote: bool,
        cx: &mut Context<'_>,
    ) {
        let chosen = RoundId { number: previous.chosen, ..round };
        let has_entry = (self.voted == chosen
            && self.vote.as_ref().is_some_and(|it| ends_vote || !it.is_stored()))
            || self.candidate.as_ref().is_some_and(|it| it.round == chosen);
        if has_entry {
            let occasion = if ends_vote { Occasion::Notice } else { Occasion::NextVote };
            self.store_chosen(chosen, None, occasion, cx);
        }
    }

    pub(super) fn store_chosen(
        &mut self,
        round: RoundId,
        entry: Option<Arc<Entry>>,
        occasion: Occasion,
        cx: &mut Context<'_>,
    ) {
        // The next owners may have copied the keys already. A takeover under the new record stores the entry on them too.
        let placement = &cx.state.placement;
        let is_known = |partition| placement.is_known_at(round.ballot.record, partition);
        if round.ballot.record < placement.version()
            && !self.scope.partitions().iter().copied().all(is_known)
        {
            return self.refuse(round, ReplicaError::NotReady, cx.state);
        }
        let is_unchecked = round > self.voted && self.adopt_chosen(round, entry, cx);
        if self.voted == round && self.vote.is_some() {
            self.store_vote_entry(occasion, is_unchecked, cx);
        } else {
            self.refuse(round, ReplicaError::NotReady, cx.state);
        }
    }

    /// Votes for an entry that the other owners have chosen without this one, if it has the entry. Returns whether the
    /// replica has yet to check it.
    fn adopt_chosen(
        &mut self,
        round: RoundId,
        entry: Option<Arc<Entry>>,
        cx: &mut Context<'_>,
    ) -> bool {
        let candidate = self.candidate.take_if(|it| it.round == round);
        if candidate.is_none() {
            self.latching_reads.note_gap();
        }
        let (entry, source, step, is_admitted) = match candidate {
            Some(it) => (it.entry.clone(), it.source, it.step(), it.is_admitted()),
            None => (entry, round.ballot.node, StepId { number: 0, ..round }, false),
        };
        let has_room = cx.state.disk_room == DiskRoom::Enough;
        if let Some(entry) =
            entry.filter(|_| is_admitted || (has_room && self.inability(cx).is_none()))
        {
            let vote = Vote::new(entry, source, step, cx);
            self.replace_vote(round, Some(vote), cx);
            self.store_vote(cx.state);
        }
        !is_admitted
    }

    /// Has the replica store the entry of this owner's vote.
    pub(super) fn store_vote_entry(
        &mut self,
        occasion: Occasion,
        is_unchecked: bool,
        cx: &mut Context<'_>,
    ) {
        let (round, ends_vote) = (self.voted, occasion == Occasion::Notice);
        let Some(vote) = &mut self.vote else { return };
        let (entry, source) = (Arc::clone(&vote.entry), vote.source);
        let checked = match &mut vote.stage {
            Stage::Open(checked) => checked.take().filter(|_| self.is_current),
            Stage::Storing(ends) => return *ends |= ends_vote,
            &mut Stage::Stored(batch) => {
                self.reply(round, batch, GroupMessage::Stored, cx.state);
                if ends_vote {
                    self.end_vote(round, cx);
                }
                return;
            }
        };
        match checked.map_or_else(|| self.own_writes(&entry, cx.state), Ok) {
            Ok(writes) => {
                self.vote.iter_mut().for_each(|vote| vote.stage = Stage::Storing(ends_vote));
                let vote = VoteRef { group: self.id, round };
                let job = ReplicaJob { vote, writes, source, deadline_mono_ms: None };
                let storing = Storing { is_unchecked, may_wait: occasion != Occasion::Commit };
                cx.state.queue_fence(FenceTask::Store(job, storing));
            }
            Err(why) => self.refuse(round, why, cx.state),
        }
    }

    /// Continues the vote whose entry the replica has stored in this batch, or has failed to store.
    fn end_storing(&mut self, batch: Option<BatchId>, cx: &mut Context<'_>) {
        let is_unlogged = self.decides_alone(cx.state);
        let Some(vote) = self.vote.as_mut().filter(|it| !it.is_stored()) else { return };
        let ends_vote = matches!(vote.stage, Stage::Storing(true));
        vote.stage = batch.map_or(Stage::Open(None), Stage::Stored);
        let Some(batch) = batch else {
            if self.voters.is_majority_gone(cx.state) {
                self.drop_vote(cx);
            }
            return;
        };
        // A crash can still undo an unlogged entry, so no takeover may publish its messages.
        if let Some(position) = cx.shared.memory.remember(&vote.entry, cx.state)
            && !is_unlogged
        {
            self.last_entries.push(position, &vote.entry, cx.state);
        }
        if vote.may_be_acknowledged || is_unlogged || parts_in(&vote.entry).next().is_some() {
            cx.shared.barrier.note_stored(self.id, &vote.entry, batch, cx.state);
        }
        let step = vote.step;
        cx.shared.open.remove(&self.id);
        self.release_parts(cx.state);
        self.answer_reads(cx);
        self.latching_reads.settle(step);
        self.release(step, cx.state);
        if ends_vote {
            self.end_vote(self.voted, cx);
        }
    }

    /// Ends the vote, because `round` or a later one is finished. No client waits for that write.
    pub(super) fn end_vote(&mut self, round: RoundId, cx: &mut Context<'_>) {
        let (step, start) = (self.vote.as_ref().map(|vote| vote.step), cx.state.store.batch_len());
        if round > self.voted {
            self.latching_reads.note_gap();
        }
        self.replace_vote(round, None, cx);
        self.store_vote(cx.state);
        cx.state.delay_writes_from(start);
        self.release(step.unwrap_or_default(), cx.state);
    }

    /// Ends a vote that no majority can settle.
    pub(super) fn drop_vote(&mut self, cx: &mut Context<'_>) {
        self.vote.iter_mut().for_each(|vote| vote.may_be_acknowledged = false);
        self.end_vote(self.voted, cx);
    }
}
