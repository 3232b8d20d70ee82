//! Checks a round before this owner agrees to it.
//!
//! Storing a chosen entry must not fail. So the replica checks an entry before the owner votes for it, and gets the elements
//! of its large collections into memory. It also latches the step's keys, and compares the step's
//! reads with its own copies.
//!
//! Before that, the owner stores the last chosen entry, which the round names. Its vote then proves that entry finished.

use std::sync::Arc;

use moim_core::NodeId;
use moim_protocol::api::{BatchId, ReplicaError};
use moim_protocol::message::fence::{
    Accept, Check, Entry, GroupMessage, Previous, RoundId, StepId, StepWrite,
};
use moim_protocol::rule::FenceRule;
use moim_state::fence_tasks::{FenceTask, Latching, ReplicaJob, VoteRef};
use moim_state::node_state::{NOTHING, NodeState};

use super::acceptor::{Stage, Vote};
use super::group::FencedGroup;
use super::storing::Occasion;
use super::{Context, Fence};

/// A round that this owner has not agreed to yet. If the other owners choose its entry, this owner stores it too.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) round: RoundId,
    /// Whether the leader wants a vote, and not only a comparison.
    is_vote: bool,
    pub(super) entry: Option<Arc<Entry>>,
    pub(super) source: NodeId,
    check: Option<Arc<Check>>,
    previous: Previous,
    deadline_mono_ms: Option<u64>,
    state: State,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    /// The owner has not stored the previous entry yet.
    Waiting,
    Checking,
    /// The entry was chosen during the check, and is stored afterwards.
    Chosen,
    /// The replica cannot confirm the reads at these positions.
    Differs(Vec<u32>),
}

impl Candidate {
    /// The id under which its keys are latched. The entry of a takeover comes before all steps of
    /// its ballot.
    pub(super) fn step(&self) -> StepId {
        StepId { number: self.check.as_ref().map_or(0, |check| check.step), ..self.round }
    }

    /// Lets a chosen entry wait for its check, if that is under way. Returns whether it does. The check prepares the
    /// large collections, which would otherwise be prepared twice.
    pub(super) fn delays_commit(&mut self) -> bool {
        let is_checking = matches!(self.state, State::Checking | State::Chosen);
        if is_checking {
            self.state = State::Chosen;
        }
        is_checking
    }

    /// Whether the replica has admitted the entry and latched its keys.
    pub(super) fn is_admitted(&self) -> bool {
        self.state != State::Waiting
    }
}

impl Fence {
    /// Votes for an entry that the replica has checked.
    pub fn on_checked(
        &mut self,
        VoteRef { group, round }: VoteRef,
        result: Result<Vec<StepWrite>, ReplicaError>,
        state: &mut NodeState,
    ) {
        self.with_group(group, state, |group, cx| {
            let Some(candidate) = group.candidate.take_if(|it| it.round == round) else { return };
            let chosen = candidate.entry.clone().filter(|_| candidate.state == State::Chosen);
            match result {
                Ok(writes) => group.agree(*candidate, writes, NOTHING, cx),
                Err(why) => group.refuse(round, why, cx.state),
            }
            if chosen.is_some() {
                group.store_chosen(round, chosen, Occasion::Commit, cx);
            }
        });
    }

    /// Agrees to a round without an entry, whose reads the replica has confirmed.
    pub fn on_confirmed(
        &mut self,
        VoteRef { group, round }: VoteRef,
        batch: BatchId,
        state: &mut NodeState,
    ) {
        self.with_group(group, state, |group, cx| {
            if let Some(candidate) = group.candidate.take_if(|it| it.round == round) {
                group.agree(*candidate, Vec::new(), batch, cx);
            }
        });
    }

    /// Refuses a round whose reads the replica cannot confirm.
    pub fn on_different(
        &mut self,
        VoteRef { group, round }: VoteRef,
        at: Vec<u32>,
        state: &mut NodeState,
    ) {
        self.with_group(group, state, |group, cx| {
            if let Some(candidate) = group.candidate.as_mut().filter(|it| it.round == round) {
                candidate.state = State::Differs(at);
                group.advance_candidate(cx);
            }
        });
    }
}

impl FencedGroup {
    pub(super) fn on_accept(&mut self, round: RoundId, mut accept: Accept, cx: &mut Context<'_>) {
        let is_old = round < self.voted && round.ballot == self.voted.ballot;
        if is_old || !self.admits(round, cx) {
            return;
        }
        if !self.restore_values(&mut accept, cx.state) {
            self.store_previous(round, accept.previous, false, cx);
            return self.reply(round, NOTHING, GroupMessage::LacksValues, cx.state);
        }
        let Accept { entry, source, budget_ms, previous, check, .. } = accept;
        let source = source.unwrap_or_else(|| cx.state.own());
        if round == self.voted {
            debug_assert!(
                self.vote.as_ref().is_none_or(|vote| entry.as_ref() == Some(&vote.entry)),
                "the entry of a round never changes"
            );
            self.vote.iter_mut().for_each(|vote| vote.source = source);
            return self.reply(round, self.batch, GroupMessage::Accepted, cx.state);
        }
        if !cx.state.keeps(FenceRule::Promise) {
            self.voted = RoundId::default();
        }
        self.store_previous(round, previous, false, cx);
        let until = |it| cx.state.asker(round.ballot.node, cx.state.last_op(), it).until_mono_ms;
        let deadline_mono_ms = budget_ms.filter(|_| entry.is_some()).map(until);
        if deadline_mono_ms.is_some_and(|deadline_ms| deadline_ms <= cx.state.now.mono_ms) {
            cx.state.stats.expired += 1;
            return;
        }
        let (is_vote, state) = (true, State::Waiting);
        self.consider(
            Candidate { round, is_vote, entry, source, check, previous, deadline_mono_ms, state },
            cx,
        );
    }

    pub(super) fn on_compare(
        &mut self,
        round: RoundId,
        previous: Previous,
        check: Arc<Check>,
        cx: &mut Context<'_>,
    ) {
        if round <= self.voted && round.ballot == self.voted.ballot || !self.admits(round, cx) {
            return;
        }
        // The leader's copy completes a majority only together with another owner's. Until then, a takeover must find its vote.
        let is_finished = round.ballot.node != cx.state.own() || !previous.is_unfinished;
        self.store_previous(round, previous, is_finished, cx);
        let candidate = Candidate {
            round,
            is_vote: false,
            entry: None,
            source: round.ballot.node,
            check: Some(check),
            previous,
            deadline_mono_ms: None,
            state: State::Waiting,
        };
        self.consider(candidate, cx);
    }

    fn consider(&mut self, new: Candidate, cx: &mut Context<'_>) {
        match &mut self.candidate {
            Some(known) if known.round > new.round => return,
            Some(known) if known.round == new.round => known.previous = new.previous,
            _ => self.candidate = Some(Box::new(new)),
        }
        self.advance_candidate(cx);
    }

    /// Passes the candidate to the replica, as soon as this owner has stored the previous entry.
    pub(super) fn advance_candidate(&mut self, cx: &mut Context<'_>) {
        let Some(candidate) = &self.candidate else { return };
        let (round, previous) = (candidate.round, candidate.previous);
        match &candidate.state {
            State::Waiting => {}
            State::Checking | State::Chosen => return,
            State::Differs(at) => {
                return self.reply(round, NOTHING, GroupMessage::Differs(at.clone()), cx.state);
            }
        }
        let chosen = RoundId { number: previous.chosen, ..round };
        let is_needed =
            candidate.is_vote && previous.is_unfinished && cx.state.keeps(FenceRule::Previous);
        match self.open_vote().filter(|_| self.voted == chosen).map(|vote| &vote.stage) {
            Some(Stage::Storing(_)) => return,
            Some(_) if is_needed => return self.refuse(round, ReplicaError::NotReady, cx.state),
            None if is_needed && self.voted < chosen => {
                return self.reply(round, NOTHING, GroupMessage::LacksPrevious, cx.state);
            }
            _ => {}
        }
        // The writes that have waited for the last step go first. Otherwise a busy key would starve them.
        self.release_previous(round, previous, cx.state);
        self.check_candidate(cx);
    }

    fn check_candidate(&mut self, cx: &mut Context<'_>) {
        let Some(mut candidate) = self.candidate.take() else { return };
        let (round, state) = (candidate.round, &mut *cx.state);
        // The leader has read and latched its own copies already.
        let is_own_step = round.ballot.node == state.own() && candidate.check.is_some();
        let check = candidate.check.clone().filter(|it| !is_own_step && !it.reads.is_empty());
        let writes = match &candidate.entry {
            None if check.is_none() => return self.agree(*candidate, Vec::new(), NOTHING, cx),
            None => Ok(Vec::new()),
            Some(entry) => match self.lead.as_ref().and_then(|lead| lead.writes_of(round)) {
                Some(writes) if self.is_current => Ok(writes.to_vec()),
                _ => self.own_writes(entry, state),
            },
        };
        let writes = match writes {
            Ok(writes) => writes,
            Err(why) => return self.refuse(round, why, state),
        };
        let step = candidate.entry.is_some().then(|| candidate.step());
        let latching = (!is_own_step).then_some(Latching { step, check });
        let (vote, source) = (VoteRef { group: self.id, round }, candidate.source);
        let job = ReplicaJob { vote, writes, source, deadline_mono_ms: candidate.deadline_mono_ms };
        state.queue_fence(FenceTask::Check(job, latching));
        candidate.state = State::Checking;
        self.candidate = Some(candidate);
    }

    /// Agrees to a round that has passed its check. `reveals` has written the copies that a comparison has confirmed.
    fn agree(
        &mut self,
        candidate: Candidate,
        writes: Vec<StepWrite>,
        reveals: BatchId,
        cx: &mut Context<'_>,
    ) {
        let (round, step) = (candidate.round, candidate.step());
        if round <= self.voted || !self.admits(round, cx) {
            return;
        }
        if !candidate.is_vote {
            return self.reply(round, reveals, GroupMessage::Accepted, cx.state);
        }
        let is_given_up =
            self.voted.ballot == round.ballot && self.voted.number > candidate.previous.chosen;
        if let Some(vote) = self.vote.as_mut().filter(|_| is_given_up) {
            vote.may_be_acknowledged = false;
        }
        // A dropped vote causes a repair by itself only if its step replies early.
        if let (Some(entry), Some(check)) = (&candidate.entry, &candidate.check)
            && !check.replies_early
            && !check.reads.is_empty()
            && round.ballot.node != cx.state.own()
        {
            self.note_overwrites(step, entry, cx.state);
        }
        let may_be_acknowledged = candidate.check.is_some_and(|check| check.replies_early);
        let vote = candidate.entry.map(|entry| Vote {
            stage: Stage::Open(Some(writes)),
            may_be_acknowledged,
            ..Vote::new(entry, candidate.source, step, cx)
        });
        self.cast_vote(round, vote, cx);
    }
}
