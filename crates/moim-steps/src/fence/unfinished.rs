//! Finishes an entry whose clients have had their replies. It is an object on the leader, and a vote on another owner.
//!
//! Once the leader's copy is durable, any other owner that stores the entry completes a majority. The next round asks for
//! that. If none follows at once, a notice does.

use std::sync::Arc;

use moim_core::NodeId;
use moim_protocol::api::{BatchId, ReplicaError};
use moim_protocol::message::fence::{Entry, GroupMessage, RoundId, StepWrite};
use moim_state::node_state::{NOTHING, NodeState};
use moim_state::owners::Owners;

use super::Context;
use super::failed_rounds::ROUND_TIMEOUTS_MAX;
use super::group::FencedGroup;
use super::leader::resend_mono_ms;
use super::round::{Batch, Phase};

/// A chosen entry that a majority may not have stored.
#[derive(Debug)]
pub(super) struct Unfinished {
    round: RoundId,
    pub(super) entry: Arc<Entry>,
    writes: Vec<StepWrite>,
    /// The batch in which the leader has stored it.
    pub(super) own_batch: BatchId,
    since_mono_ms: u64,
    /// When the owners must be told again, if they have been told.
    resend_mono_ms: Option<u64>,
    stored: Owners,
    refused: Owners,
}

impl Unfinished {
    pub(super) fn note_announced(&mut self, state: &NodeState) {
        self.resend_mono_ms =
            Some(resend_mono_ms(self.since_mono_ms, self.entry.bytes_at_most(), state));
    }
}

impl FencedGroup {
    /// Answers the step of an entry that has just been chosen.
    pub(super) fn reply_early(&mut self, mut batch: Batch, cx: &mut Context<'_>) {
        self.finish_unfinished(cx);
        let (Some(lead), Some(entry), Some(own_batch)) =
            (&mut self.lead, &batch.entry, batch.stored_in)
        else {
            unreachable!("the leader has stored the entry");
        };
        let (round, holders) = (lead.round.id, lead.round.agreed.clone());
        (lead.is_sealed, lead.last_chosen) = (true, round.number);
        lead.unfinished = Some(Unfinished {
            round,
            entry: Arc::clone(entry),
            writes: std::mem::take(&mut batch.writes),
            own_batch,
            since_mono_ms: cx.state.now.mono_ms,
            resend_mono_ms: None,
            stored: Owners::new(),
            refused: Owners::new(),
        });
        for owner in std::mem::take(&mut lead.round.awaiting) {
            self.send((owner, NOTHING), round, GroupMessage::Commit, cx.state);
        }
        self.end_round(&batch, holders, cx);
    }

    /// Lets an owner store an entry without waiting for the leader's disk, because a read waits there.
    pub(super) fn on_awaited(&mut self, from: NodeId, round: RoundId, state: &mut NodeState) {
        let Some(lead) = &mut self.lead else { return };
        if let Some(it) = lead.unfinished.as_ref().filter(|it| it.round == round) {
            // Otherwise the notice or the next round is on its way.
            if state.holds_back(it.own_batch) {
                self.send((from, NOTHING), round, GroupMessage::Commit, state);
            }
        } else if lead.round.id == round && !lead.round.awaiting.contains(&from) {
            lead.round.awaiting.push(from);
        }
    }

    /// Sends the notice, if the leader's copy is durable and no round has carried the news.
    pub(super) fn announce_chosen(&mut self, state: &mut NodeState) {
        let unfinished = self.lead.as_ref().and_then(|lead| lead.unfinished.as_ref());
        if unfinished.is_some_and(|it| !state.holds_back(it.own_batch)) {
            self.announce_chosen_anyway(state);
        }
    }

    /// The same, but the notice waits at the gate if necessary.
    pub(super) fn announce_chosen_anyway(&mut self, state: &mut NodeState) {
        let unfinished = self.lead.as_mut().and_then(|lead| lead.unfinished.as_mut());
        if let Some(it) = unfinished.filter(|it| it.resend_mono_ms.is_none()) {
            it.note_announced(state);
            let (round, own_batch, own) = (it.round, it.own_batch, state.own());
            for owner in self.voters.all().filter(|&owner| owner != own) {
                if state.can_ask(owner) {
                    self.send((owner, own_batch), round, GroupMessage::Chosen(None), state);
                }
            }
        }
    }

    /// Repeats the notice for an owner that asks about the last chosen entry. Returns whether it has done so.
    pub(super) fn repeat_chosen(
        &self,
        owner: NodeId,
        round: RoundId,
        state: &mut NodeState,
    ) -> bool {
        let Some(lead) = &self.lead else { return false };
        let is_last = round == RoundId { number: lead.last_chosen, ..lead.round.id };
        // The leader's own vote ends only when another owner has stored the entry.
        if is_last && (owner != state.own() || lead.unfinished.is_none()) {
            let own_batch = lead.unfinished.as_ref().map_or(NOTHING, |it| it.own_batch);
            self.send((owner, own_batch), round, GroupMessage::Chosen(None), state);
        }
        // An owner that cannot store the entry must still be able to drop its vote.
        is_last && lead.unfinished.is_some()
    }

    /// Sends the unfinished entry to an owner that cannot vote without it.
    pub(super) fn on_lacks_previous(&mut self, from: NodeId, round: RoundId, cx: &mut Context<'_>) {
        let Some(lead) = self.lead.as_mut().filter(|it| it.round.id == round) else { return };
        if !matches!(lead.phase, Phase::Voting(_)) {
            return;
        }
        if lead.round.reminded.contains(&from) {
            return self.on_refused(from, round, ReplicaError::NotReady, cx);
        }
        lead.round.reminded.push(from);
        match self.lead.as_ref().and_then(|lead| lead.unfinished.as_ref()) {
            Some(it) => self.send_entry(from, it, cx.state),
            None => self.ask_owners(&[from], true, cx.state),
        }
    }

    fn send_entry(&self, owner: NodeId, it: &Unfinished, state: &mut NodeState) {
        self.send(
            (owner, it.own_batch),
            it.round,
            GroupMessage::Chosen(Some(Arc::clone(&it.entry))),
            state,
        );
    }

    /// Handles an owner's answer about an entry whose round is over.
    pub(super) fn note_earlier_answer(
        &mut self,
        from: NodeId,
        round: RoundId,
        has_stored: bool,
        cx: &mut Context<'_>,
    ) {
        let unfinished = self.lead.as_mut().and_then(|lead| lead.unfinished.as_mut());
        let Some(it) = unfinished.filter(|it| it.round == round) else {
            return self.note_straggler(from, round, has_stored, cx.state);
        };
        let list = if has_stored { &mut it.stored } else { &mut it.refused };
        if !list.contains(&from) {
            list.push(from);
        }
        let is_own_durable = !cx.state.holds_back(it.own_batch);
        let has_stored =
            |owner| it.stored.contains(&owner) || (owner == cx.state.own() && is_own_durable);
        if self.voters.is_majority(has_stored) {
            self.finish_unfinished(cx);
        } else {
            cx.shared.ready.push(self.id);
        }
    }

    /// Ends the work on the last chosen entry, because a majority has stored it.
    pub(super) fn finish_unfinished(&mut self, cx: &mut Context<'_>) {
        self.announce_chosen_anyway(cx.state);
        let Some(lead) = &mut self.lead else { return };
        let Some(it) = lead.unfinished.take() else { return };
        debug_assert!(it.round > self.finished, "a leader finishes its rounds in order");
        let (is_voting, own) =
            (lead.round.id != it.round && matches!(lead.phase, Phase::Voting(_)), cx.state.own());
        self.finished = it.round;
        let lacking = self.voters.all().filter(|owner| *owner != own && !it.stored.contains(owner));
        let (awaited, failed) =
            lacking.partition(|&owner| !it.refused.contains(&owner) && cx.state.is_linked(owner));
        self.add_stragglers(it.entry.begun, it.writes, awaited, &failed, cx.state);
        if self.voted == it.round && self.vote.is_some() && !is_voting {
            self.end_vote(it.round, cx);
        }
    }

    /// Sends the entry to the owners that have not stored it, and resigns if none does.
    pub(super) fn watch_unfinished(&mut self, cx: &mut Context<'_>) {
        let state = &mut *cx.state;
        self.announce_chosen(state);
        let Some(it) = self.lead.as_mut().and_then(|lead| lead.unfinished.as_mut()) else { return };
        if state.now.mono_ms
            >= it.since_mono_ms + ROUND_TIMEOUTS_MAX * u64::from(state.options.request_timeout_ms)
        {
            return self.resign(None, cx);
        }
        if it.resend_mono_ms.is_none_or(|at_ms| state.now.mono_ms < at_ms)
            || state.holds_back(it.own_batch)
        {
            return;
        }
        it.note_announced(state);
        let Some(it) = self.lead.as_ref().and_then(|lead| lead.unfinished.as_ref()) else { return };
        let own = state.own();
        for owner in self.voters.all().filter(|owner| *owner != own && !it.stored.contains(owner)) {
            if state.can_ask(owner) {
                self.send_entry(owner, it, state);
            }
        }
    }
}
