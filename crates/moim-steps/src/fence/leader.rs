//! The rounds of a leader. It has one at a time: a takeover, a confirmation of its ballot and reads, or an entry.
//!
//! Only the leader declares its entry chosen. Until it has stored the entry, it may give it up, and replace it in its next round.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_protocol::api::BatchId;
use moim_protocol::consensus::{Ballot, RequestKey};
use moim_protocol::message::fence::{
    Accept, Attempt, Entry, GroupMessage, Previous, RoundId, StepWrite,
};
use moim_protocol::rule::{FenceRule, RegionRule};
use moim_state::fence_tasks::{Decision, Proposal};
use moim_state::node_state::{NOTHING, NodeState};
use moim_state::owners::Owners;

use super::attempts::Pending;
use super::failed_rounds::deposed;
use super::group::FencedGroup;
use super::other_regions::queue_chosen;
use super::publications::publish_adopted;
use super::read_latches::Releases;
use super::recall::Retries;
use super::round::{Batch, Phase, Round, decide};
use super::settling::NOTICE_MS;
use super::unfinished::Unfinished;
use super::{Context, Fence};

/// A question that has no answer after this many milliseconds is repeated. The time grows slowly, because
/// the requests must still succeed after a short cut.
pub(super) const RESEND_MS: u64 = 100;

/// A large entry is repeated one millisecond later for each this many bytes.
const RESEND_BYTES_PER_MS: usize = 10_000;

/// The state of a leader.
#[derive(Debug, Default)]
pub(super) struct Lead {
    pub(super) round: Round,
    pub(super) phase: Phase,
    /// When the takeover was complete.
    pub(super) since_mono_ms: Option<u64>,
    /// Whether a majority has voted in this leader's last entry, so that no earlier vote can be chosen any more.
    pub(super) is_sealed: bool,
    /// Whether the leader must seal the group even without a step.
    pub(super) wants_seal: bool,
    /// The number of the last round whose entry was chosen, or 0.
    pub(super) last_chosen: u64,
    /// That entry, until a majority has stored it.
    pub(super) unfinished: Option<Unfinished>,
    pub(super) releases: Releases,
    pub(super) pending: BTreeMap<RequestKey, Pending>,
    /// The attempts that wait for the takeover.
    pub(super) waiting: Vec<Attempt>,
    pub(super) retries: Retries,
    /// The steps that wait for the next round.
    pub(super) proposals: VecDeque<Proposal>,
    /// The owners that have lacked an omitted value, and their last rounds with whole entries.
    pub(super) whole_until: VecMap<NodeId, u64>,
}

/// When to repeat a question of this size that was first sent at `since_mono_ms`.
pub(super) fn resend_mono_ms(since_mono_ms: u64, bytes: usize, state: &NodeState) -> u64 {
    let now_ms = state.now.mono_ms;
    now_ms + RESEND_MS + (now_ms - since_mono_ms) / 8 + (bytes / RESEND_BYTES_PER_MS) as u64
}

impl Lead {
    pub(super) fn new(ballot: Ballot) -> Box<Self> {
        let round = Round { id: RoundId { ballot, number: 0 }, ..Round::default() };
        Box::new(Self { round, ..Self::default() })
    }

    pub(super) fn ballot(&self) -> Ballot {
        self.round.id.ballot
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
            && self.pending.is_empty()
            && self.proposals.is_empty()
            && self.unfinished.is_none()
    }

    pub(super) fn oldest(&self) -> Option<Hlc> {
        let current = self.phase.batch().and_then(|batch| Some(batch.entry.as_ref()?.begun));
        let unfinished = self.unfinished.as_ref().map(|it| it.entry.begun);
        self.proposals.iter().map(|proposal| proposal.begun).chain(current).chain(unfinished).min()
    }

    /// The decoded objects of the entry in this round.
    pub(super) fn writes_of(&self, round: RoundId) -> Option<&[StepWrite]> {
        self.phase.batch().filter(|_| self.round.id == round).map(|batch| &batch.writes[..])
    }

    /// Takes the step of the next round, and makes its entry.
    fn take_batch(&mut self, state: &NodeState) -> Batch {
        let source = Some(state.own());
        let Some(step) = self.proposals.pop_front() else {
            return Batch { source, ..Batch::default() };
        };
        for (id, _) in &step.replies {
            self.pending.entry(*id).and_modify(|pending| pending.is_proposed = true);
        }
        let entry = (!step.writes.is_empty() || !step.replies.is_empty()).then(|| {
            let begun = step.begun.min(state.clock.last());
            let mut entry = Entry::new(begun, &step.writes, &step.replies);
            let bytes_min = state.options.cached_value_large_bytes;
            state.store.note_same_values(&mut entry, &step.writes, bytes_min);
            Arc::new(entry)
        });
        Batch {
            step: Some(step.op),
            entry,
            writes: step.writes,
            deadline_mono_ms: Some(step.deadline_mono_ms),
            source,
            replies_early: step.check.replies_early,
            check: Some(Arc::new(step.check)),
            reveals: step.reveals,
            has_remote_latches: step.has_remote_latches,
            ..Batch::default()
        }
    }

    /// The news about earlier rounds.
    fn previous(&self) -> Previous {
        let (chosen, released) = (self.last_chosen, self.releases.released);
        Previous { chosen, is_unfinished: self.unfinished.is_some(), released }
    }

    fn accept(&self, batch: &Batch, budget_ms: Option<u32>) -> GroupMessage {
        let (entry, source, check) = (batch.entry.clone(), batch.source, batch.check.clone());
        let previous = self.previous();
        GroupMessage::Accept(Accept { entry, source, budget_ms, previous, check, omissions: None })
    }

    /// The messages that ask the question of this phase.
    fn question(&self, is_repeated: bool, state: &NodeState) -> [Option<GroupMessage>; 2] {
        match &self.phase {
            Phase::Idle => [None, None],
            Phase::Preparing(_) => [Some(GroupMessage::Prepare), None],
            Phase::Confirming(Batch { check: Some(check), .. }) => {
                [Some(GroupMessage::Compare(self.previous(), Arc::clone(check))), None]
            }
            Phase::Confirming(_) => [Some(GroupMessage::Confirm), None],
            Phase::Voting(batch) => {
                let budget_ms = batch.deadline_mono_ms.map(|it| state.budget_ms(it));
                [Some(self.accept(batch, budget_ms)), None]
            }
            Phase::Storing(batch) => {
                [is_repeated.then(|| self.accept(batch, None)), Some(GroupMessage::Commit)]
            }
        }
    }
}

impl Fence {
    /// Queues a step that has run for the next round.
    pub fn on_proposal(&mut self, step: Proposal, state: &mut NodeState) {
        let (op, id, ballot) = (step.op, step.group, step.ballot);
        let serial = step.check.step;
        let is_taken = self.with_group(id, state, |group, cx| {
            let Some(lead) = group.lead.as_mut().filter(|lead| lead.ballot() == ballot) else {
                return false;
            };
            // The quorum read of a single key is atomic by itself.
            let needs_confirmation = (step.keys_read > 1 && cx.state.keeps(FenceRule::Confirm))
                || !step.check.reads.is_empty();
            if lead.is_sealed
                && step.writes.is_empty()
                && step.replies.is_empty()
                && !needs_confirmation
            {
                group.end_step(Some(serial), None, step.has_remote_latches, cx);
                decide(Some(op), Decision::Done(Owners::new()), cx.state);
            } else {
                cx.shared.ready.push(group.id);
                lead.proposals.push_back(step);
            }
            true
        });
        if is_taken != Some(true) {
            self.on_abandoned(id, RoundId { ballot, number: serial }, state);
            decide(Some(op), deposed(), state);
        }
    }
}

impl FencedGroup {
    /// Starts the next round. If that does not carry the leader's news, they travel alone.
    pub(super) fn advance_lead(&mut self, cx: &mut Context<'_>) {
        self.start_round(cx);
        self.announce_chosen(cx.state);
        self.announce_release(cx.state);
    }

    /// Starts the next round, if the leader has work and no round.
    fn start_round(&mut self, cx: &mut Context<'_>) {
        let Some(lead) = self.lead.as_mut().filter(|it| matches!(it.phase, Phase::Idle)) else {
            return;
        };
        assert!(lead.since_mono_ms.is_some(), "a leader proposes steps only after its takeover");
        let wants_seal = std::mem::take(&mut lead.wants_seal) && !lead.is_sealed;
        if lead.proposals.is_empty() && !wants_seal {
            return;
        }
        let batch = lead.take_batch(cx.state);
        if !cx.state.keeps(RegionRule::ChosenFirst) {
            queue_chosen(self.id, &batch, cx.state);
        }
        let seals = wants_seal || (!lead.is_sealed && cx.state.keeps(FenceRule::Seal));
        let is_vote = batch.entry.is_some() || seals;
        self.enter(if is_vote { Phase::Voting(batch) } else { Phase::Confirming(batch) }, cx);
    }

    /// Proposes the entry that an earlier leader has left.
    pub(super) fn propose_again(&mut self, entry: Arc<Entry>, cx: &mut Context<'_>) {
        let Ok(writes) = entry.decode_writes(|key| self.locate(key, cx.state)) else {
            cx.state.stats.undecodable += 1;
            return self.enter(Phase::Voting(Batch::default()), cx);
        };
        self.enter(Phase::Voting(Batch { entry: Some(entry), writes, ..Batch::default() }), cx);
    }

    /// Begins a phase, and sends its question.
    pub(super) fn enter(&mut self, phase: Phase, cx: &mut Context<'_>) {
        let (Some(lead), state) = (&mut self.lead, &mut *cx.state) else { return };
        assert!(
            lead.phase.batch().is_none_or(|batch| batch.step.is_none()),
            "a leader has one entry in flight, and decides its step before the next round"
        );
        debug_assert!(
            !matches!(phase, Phase::Storing(_))
                || self.voters.is_majority(|owner| lead.round.agreed.contains(&owner)),
            "an entry is stored only after a majority has voted for it"
        );
        debug_assert!(
            self.voters.are_few()
                || self.voters.sets.is_single()
                || phase
                    .batch()
                    .and_then(|it| it.check.as_ref())
                    .is_none_or(|it| it.reads.is_empty()),
            "one other owner confirms a read only if it makes a majority with the leader"
        );
        lead.round.id.number += u64::from(!matches!(phase, Phase::Storing(_)));
        lead.round.begin_phase(state);
        // The leader's own vote proves neither the step's reads, nor that the previous entry is finished.
        if let Phase::Voting(batch) = &phase {
            let is_checked =
                batch.entry.is_some() && batch.check.is_some() && self.voters.are_few();
            let votes_last =
                (is_checked && state.keeps(FenceRule::LeaderLast)) || lead.unfinished.is_some();
            lead.round.unasked = votes_last.then(|| state.own());
        }
        lead.releases.due = None;
        lead.unfinished.iter_mut().for_each(|it| it.note_announced(state));
        lead.phase = phase;
        self.ask(false, state);
    }

    /// Sends the question of this phase to the owners that have not agreed.
    pub(super) fn ask(&mut self, is_repeated: bool, state: &mut NodeState) {
        let is_single = self.has_single_voter();
        let Some(lead) = &mut self.lead else { return };
        let mut reveals = lead.unfinished.as_ref().map_or(NOTHING, |it| it.own_batch);
        if let Phase::Confirming(batch) | Phase::Voting(batch) = &lead.phase
            && !is_single
        {
            reveals = reveals.max(batch.reveals);
            if !state.keeps(FenceRule::Durable) {
                reveals = NOTHING;
            }
            let stamps = batch.writes.iter().map(|write| write.stored.header.written());
            if let Some(latest) = stamps.max().filter(|_| batch.step.is_some()) {
                reveals = reveals.max(state.clock_bound_batch(latest));
            }
            // After a restart, the leader learns from its promise that it has lost latches.
            reveals =
                reveals.max(self.scope_batch.filter(|_| batch.check.is_some()).unwrap_or(NOTHING));
        }
        let (round, bytes) = (&mut lead.round, lead.phase.batch().map_or(0, Batch::bytes_at_most));
        round.resend_mono_ms = resend_mono_ms(round.since_mono_ms, bytes, state);
        round.refused.clear();
        round.reminded.clear();
        round.reveals = reveals;
        let is_asked =
            |owner: &NodeId| round.agreed.contains(owner) || round.unasked == Some(*owner);
        let owners: Owners = self.voters.all().filter(|owner| !is_asked(owner)).collect();
        self.ask_owners(&owners, is_repeated, state);
    }

    pub(super) fn ask_owners(&self, owners: &[NodeId], is_repeated: bool, state: &mut NodeState) {
        let Some(lead) = &self.lead else { return };
        let messages = lead.question(is_repeated, state);
        let mut abridged = None;
        for &owner in owners {
            if state.can_ask(owner) {
                for mut message in messages.iter().flatten() {
                    if !is_repeated && lead.abridges_for(owner, state) {
                        let short = abridged.get_or_insert_with(|| lead.abridge(message, state));
                        message = short.as_ref().unwrap_or(message);
                    }
                    self.send((owner, lead.round.reveals), lead.round.id, message.clone(), state);
                }
            }
        }
    }

    pub(super) fn on_accepted(&mut self, from: NodeId, round: RoundId, cx: &mut Context<'_>) {
        let Some(lead) = self.lead.as_mut().filter(|it| it.round.id == round) else { return };
        let (Phase::Confirming(batch) | Phase::Voting(batch)) = &mut lead.phase else { return };
        if self.voters.has_everything(from) {
            batch.source.get_or_insert(from);
        }
        let own = cx.state.own();
        let is_first = from != own && lead.round.agreed.iter().all(|&owner| owner == own);
        lead.round.agree(from);
        let replies_early = batch.replies_early;
        if lead.round.unasked.take().is_some() || (is_first && replies_early) {
            self.vote_last(replies_early, cx.state);
        }
        self.judge_round(cx);
    }

    /// Casts the leader's own vote. With the other owner's vote it is a majority, so the leader can store the entry in the
    /// same batch.
    fn vote_last(&self, stores: bool, state: &mut NodeState) {
        let Some(lead) = &self.lead else { return };
        let (Phase::Voting(batch), own) = (&lead.phase, (state.own(), NOTHING)) else { return };
        // The other owner has voted in time.
        let budget_ms = batch.deadline_mono_ms.map(|_| state.options.request_timeout_ms);
        self.send(own, lead.round.id, lead.accept(batch, budget_ms), state);
        if stores {
            self.send(own, lead.round.id, GroupMessage::Commit, state);
        }
    }

    /// Records that this node's replica has stored the entry of a round in this batch.
    pub(super) fn note_own_store(
        &mut self,
        round: RoundId,
        own_batch: BatchId,
        cx: &mut Context<'_>,
    ) {
        if let Some(lead) = self.lead.as_mut().filter(|it| it.round.id == round)
            && let Phase::Voting(batch) = &mut lead.phase
        {
            batch.stored_in = Some(own_batch);
            self.judge_round(cx);
        }
    }

    pub(super) fn on_stored_by(&mut self, from: NodeId, round: RoundId, cx: &mut Context<'_>) {
        match &mut self.lead {
            Some(lead) if lead.round.id == round && matches!(lead.phase, Phase::Storing(_)) => {
                lead.round.agree(from);
                self.judge_round(cx);
            }
            _ => self.note_earlier_answer(from, round, true, cx),
        }
    }

    /// Ends the current phase if a majority has agreed, or if it cannot succeed.
    pub(super) fn judge_round(&mut self, cx: &mut Context<'_>) {
        let Some(lead) = self.lead.as_mut().filter(|it| !matches!(it.phase, Phase::Idle)) else {
            return;
        };
        if !self.voters.is_majority(|owner| lead.round.agreed.contains(&owner)) {
            return self.judge_refusals(cx);
        }
        match std::mem::take(&mut lead.phase) {
            phase @ (Phase::Idle | Phase::Preparing(_)) => {
                lead.phase = phase;
                self.judge_promises(cx);
            }
            Phase::Confirming(batch) => self.end_round(&batch, Owners::new(), cx),
            Phase::Voting(batch) if batch.entry.is_none() => self.finish_entry(batch, cx),
            Phase::Voting(batch) if !batch.replies_early => {
                queue_chosen(self.id, &batch, cx.state);
                self.finish_unfinished(cx);
                self.enter(Phase::Storing(batch), cx);
            }
            Phase::Voting(batch) if batch.stored_in.is_some() => {
                queue_chosen(self.id, &batch, cx.state);
                self.reply_early(batch, cx);
            }
            // The next step builds on the leader's copies.
            phase @ Phase::Voting(_) => lead.phase = phase,
            Phase::Storing(batch) => self.finish_entry(batch, cx),
        }
    }

    /// Ends the latches and the steps of a round that has succeeded.
    pub(super) fn end_round(&mut self, batch: &Batch, holders: Owners, cx: &mut Context<'_>) {
        cx.shared.ready.push(self.id);
        if let Some(refusal) = &batch.refusal {
            self.end_step(None, None, true, cx);
            self.note_replaced(&refusal.batch, cx.state);
            return decide(batch.step, Decision::Differs(refusal.keys.clone()), cx.state);
        }
        let is_checked = batch.check.as_ref().is_some_and(|check| !check.reads.is_empty());
        cx.state.stats.checked_steps += u64::from(is_checked);
        // The owners end the latches of an entry when they store it.
        let needs_message =
            batch.entry.is_none() && (batch.has_remote_latches || batch.check.is_none());
        self.end_step(batch.serial(), batch.entry.as_deref(), needs_message, cx);
        let decision = if self.has_single_voter() && cx.state.keeps(FenceRule::SyncedReplies) {
            Decision::Unsynced(batch.reveals)
        } else if let Some(own_batch) = batch.stored_in {
            Decision::Chosen(holders, own_batch)
        } else {
            Decision::Done(holders)
        };
        decide(batch.step, decision, cx.state);
    }

    fn finish_entry(&mut self, mut batch: Batch, cx: &mut Context<'_>) {
        self.finish_unfinished(cx);
        let Some(lead) = &mut self.lead else { return };
        let (now_ms, round) = (cx.state.now.mono_ms, &lead.round);
        debug_assert!(
            self.voters.is_majority(|owner| round.agreed.contains(&owner)),
            "a round is finished only after a majority has agreed"
        );
        debug_assert!(round.id > self.finished, "a leader finishes its rounds in order");
        lead.is_sealed = true;
        (self.finished, self.notice_mono_ms) = (round.id, Some(now_ms + NOTICE_MS));
        let lacking = self.voters.all().filter(|owner| !round.agreed.contains(owner));
        let (awaited, failed) = lacking.partition(|&owner| round.awaits(owner, cx.state));
        let (holders, is_takeover) = (round.agreed.clone(), lead.since_mono_ms.is_none());
        if batch.entry.is_some() {
            lead.last_chosen = round.id.number;
        }
        self.end_round(&batch, holders, cx);
        if let Some(entry) = &batch.entry {
            if is_takeover {
                publish_adopted(entry, cx.state);
            }
            // These stubs name the earlier leader as their source, so anti-entropy must deliver them.
            batch.writes.retain(|write| !is_takeover || write.stored.header.large().is_none());
            self.add_stragglers(entry.begun, batch.writes, awaited, &failed, cx.state);
        }
        if !self.is_current {
            self.announce_finished(cx);
            cx.shared.send_notices(cx.state);
        }
        if is_takeover {
            self.begin_to_serve(now_ms, cx);
        }
    }
}
