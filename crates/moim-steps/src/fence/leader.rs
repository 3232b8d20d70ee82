//! The rounds of a leader. It has one at a time: a takeover, a confirmation of its ballot, or an entry.
//!
//! Only the leader declares its entry chosen. Until then it may give the entry up, and replace it in its next round.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_protocol::api::{BatchId, Failure, Intent, NotReady, Outcome, ReplicaError};
use moim_protocol::consensus::{Ballot, RequestKey};
use moim_protocol::message::OpId;
use moim_protocol::message::fence::{
    Accept, Answer, Attempt, Entry, GroupMessage, Promise, RoundId, StepWrite,
};
use moim_protocol::rule::FenceRule;
use moim_state::fence_tasks::{FenceTask, Proposal};
use moim_state::owners::Owners;
use moim_state::turn::{NOTHING, Turn};

use super::attempts::Pending;
use super::partition::{FencedPartition, envelope};
use super::recall::Retries;
use super::settling::NOTICE_MS;
use super::{Context, Fence};

/// A question that has no answer after this many milliseconds is repeated. The time grows slowly, because
/// the requests must still succeed after a short cut.
pub(super) const RESEND_MS: u64 = 100;

/// A large entry is repeated one millisecond later for each this many bytes.
const RESEND_BYTES_PER_MS: usize = 10_000;

/// A leader resigns if a round outlasts its steps by this many request timeouts.
const ROUND_TIMEOUTS_MAX: u64 = 2;

/// An entry takes no further step that would make it larger than this many bytes.
const ENTRY_BYTES: usize = 4 << 20;

/// The state of a leader.
#[derive(Debug, Default)]
pub(super) struct Lead {
    pub(super) round: Round,
    pub(super) phase: Phase,
    /// When the takeover was complete.
    pub(super) since_mono_ms: Option<u64>,
    /// Whether a majority has voted in this leader's last entry, so that no earlier vote can be chosen any more.
    is_sealed: bool,
    /// Whether the leader must seal the partition even without a step.
    pub(super) wants_seal: bool,
    pub(super) pending: BTreeMap<RequestKey, Pending>,
    /// The attempts that wait for the takeover.
    pub(super) waiting: Vec<Attempt>,
    pub(super) retries: Retries,
    /// The steps that wait for the next round.
    proposals: VecDeque<Proposal>,
}

/// The answers in the current round.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) id: RoundId,
    pub(super) since_mono_ms: u64,
    resend_mono_ms: u64,
    /// The batch that must be durable before the question leaves this node.
    reveals: BatchId,
    agreed: Owners,
    refused: Vec<(NodeId, ReplicaError)>,
}

#[derive(Debug, Default)]
pub(super) enum Phase {
    #[default]
    Idle,
    Preparing(Vec<(NodeId, Promise)>),
    Confirming(Batch),
    Voting(Batch),
    Storing(Batch),
}

/// The steps of one round.
#[derive(Debug, Default)]
pub(super) struct Batch {
    steps: Vec<OpId>,
    entry: Option<Arc<Entry>>,
    writes: Vec<StepWrite>,
    /// The latest deadline of the steps. The entry of an earlier leader has none, because it may be chosen.
    deadline_mono_ms: Option<u64>,
    /// A node that has the elements of the entry's large collections.
    source: Option<NodeId>,
}

impl Round {
    /// Counts an owner's consent. Returns whether it is new.
    pub(super) fn agree(&mut self, owner: NodeId) -> bool {
        let is_new = !self.agreed.contains(&owner);
        self.agreed.extend(is_new.then_some(owner));
        is_new
    }

    /// Whether an owner may still answer.
    pub(super) fn awaits(&self, owner: NodeId, turn: &Turn) -> bool {
        !self.agreed.contains(&owner) && self.refusal_of(owner).is_none() && turn.is_linked(owner)
    }

    fn refusal_of(&self, owner: NodeId) -> Option<&ReplicaError> {
        self.refused.iter().find(|(from, _)| *from == owner).map(|(_, why)| why)
    }

    /// The reason why an owner has not agreed, if it has not.
    fn why_not(&self, owner: NodeId, turn: &Turn) -> Option<ReplicaError> {
        let waited_ms = u32::try_from(turn.now.mono_ms - self.since_mono_ms).unwrap_or(u32::MAX);
        match self.refusal_of(owner) {
            _ if self.agreed.contains(&owner) => None,
            Some(why) => Some(why.clone()),
            None if turn.is_linked(owner) => Some(ReplicaError::NoAnswer(waited_ms)),
            None => Some(turn.why_not(owner)),
        }
    }
}

impl Phase {
    fn batch(&self) -> Option<&Batch> {
        match self {
            Self::Confirming(batch) | Self::Voting(batch) | Self::Storing(batch) => Some(batch),
            Self::Idle | Self::Preparing(_) => None,
        }
    }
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
        matches!(self.phase, Phase::Idle) && self.pending.is_empty() && self.proposals.is_empty()
    }

    pub(super) fn oldest(&self) -> Option<Hlc> {
        let current = self.phase.batch().and_then(|batch| Some(batch.entry.as_ref()?.begun));
        self.proposals.iter().map(|proposal| proposal.begun).chain(current).min()
    }

    /// The decoded objects of the entry in this round.
    pub(super) fn writes_of(&self, round: RoundId) -> Option<&[StepWrite]> {
        self.phase.batch().filter(|_| self.round.id == round).map(|batch| &batch.writes[..])
    }

    /// Takes the steps of the next round, and makes their entry.
    fn take_batch(&mut self, turn: &mut Turn) -> Batch {
        let mut batch = Batch { source: Some(turn.own()), ..Batch::default() };
        let (mut begun, mut replies, mut bytes) = (turn.clock.last(), Vec::new(), 0);
        while let Some(mut step) = self.proposals.pop_front_if(|step| {
            let writes =
                step.writes.iter().map(|it| it.target.data_key.len() + it.stored.encoded.len());
            bytes += writes.chain(step.replies.iter().map(|it| it.1.len())).sum::<usize>();
            batch.steps.is_empty() || bytes <= ENTRY_BYTES
        }) {
            batch.steps.push(step.op);
            batch.deadline_mono_ms = batch.deadline_mono_ms.max(Some(step.deadline_mono_ms));
            begun = begun.min(step.begun);
            batch.writes.append(&mut step.writes);
            replies.append(&mut step.replies);
        }
        for (id, _) in &replies {
            self.pending.entry(*id).and_modify(|pending| pending.is_proposed = true);
        }
        let has_entry = !batch.writes.is_empty() || !replies.is_empty();
        batch.entry = has_entry.then(|| Arc::new(Entry::new(begun, &batch.writes, &replies)));
        batch
    }
}

impl Fence {
    /// Queues a step that has run for the next round.
    pub fn on_proposal(&mut self, step: Proposal, turn: &mut Turn) {
        let lead =
            self.partitions.get_mut(&step.place).and_then(|partition| partition.lead.as_mut());
        let Some(lead) = lead.filter(|lead| lead.ballot() == step.ballot) else {
            return decide(&[step.op], &Err(deposed()), turn);
        };
        // The quorum read of a single key is atomic by itself.
        let needs_confirmation = step.keys_read > 1 && turn.keeps(FenceRule::Confirm);
        if lead.is_sealed
            && step.writes.is_empty()
            && step.replies.is_empty()
            && !needs_confirmation
        {
            return decide(&[step.op], &Ok(Owners::new()), turn);
        }
        self.shared.ready.push(step.place);
        lead.proposals.push_back(step);
    }
}

impl FencedPartition {
    /// Starts the next round, if the leader has work and no round.
    pub(super) fn start_round(&mut self, cx: &mut Context<'_>) {
        let Some(lead) = self.lead.as_mut().filter(|it| matches!(it.phase, Phase::Idle)) else {
            return;
        };
        assert!(lead.since_mono_ms.is_some(), "a leader proposes steps only after its takeover");
        let wants_seal = std::mem::take(&mut lead.wants_seal) && !lead.is_sealed;
        if lead.proposals.is_empty() && !wants_seal {
            return;
        }
        let batch = lead.take_batch(cx.turn);
        let seals = wants_seal || (!lead.is_sealed && cx.turn.keeps(FenceRule::Seal));
        let is_vote = batch.entry.is_some() || seals;
        self.enter(if is_vote { Phase::Voting(batch) } else { Phase::Confirming(batch) }, cx);
    }

    /// Proposes the entry that an earlier leader has left.
    pub(super) fn propose_again(&mut self, entry: Arc<Entry>, cx: &mut Context<'_>) {
        let Ok(writes) = entry.decode_writes(self.place) else {
            cx.turn.stats.undecodable += 1;
            return self.enter(Phase::Voting(Batch::default()), cx);
        };
        self.enter(Phase::Voting(Batch { entry: Some(entry), writes, ..Batch::default() }), cx);
    }

    /// Begins a phase, and sends its question.
    pub(super) fn enter(&mut self, phase: Phase, cx: &mut Context<'_>) {
        let Some(lead) = &mut self.lead else { return };
        assert!(
            lead.phase.batch().is_none_or(|batch| batch.steps.is_empty()),
            "a leader has one entry in flight, and decides its steps before the next round"
        );
        debug_assert!(
            !matches!(phase, Phase::Storing(_))
                || self.voters.is_majority(|owner| lead.round.agreed.contains(&owner)),
            "an entry is stored only after a majority has voted for it"
        );
        lead.round.id.number += u64::from(!matches!(phase, Phase::Storing(_)));
        lead.round.since_mono_ms = cx.turn.now.mono_ms;
        lead.round.agreed.clear();
        lead.phase = phase;
        self.ask(false, cx.turn);
    }

    /// Sends the question of this phase to the owners that have not agreed.
    fn ask(&mut self, is_repeated: bool, turn: &mut Turn) {
        let Some(lead) = &mut self.lead else { return };
        let accept = |batch: &Batch, budget_ms| {
            GroupMessage::Accept(Accept {
                entry: batch.entry.clone(),
                source: batch.source,
                budget_ms,
            })
        };
        let mut reveals = NOTHING;
        let messages = match &lead.phase {
            Phase::Idle => return,
            Phase::Preparing(_) => [Some(GroupMessage::Prepare), None],
            Phase::Confirming(_) => [Some(GroupMessage::Confirm), None],
            Phase::Voting(batch) => {
                let stamps = batch.writes.iter().map(|write| write.stored.header.written());
                if let Some(latest) = stamps.max().filter(|_| !batch.steps.is_empty()) {
                    reveals = turn.clock_bound_batch(latest);
                }
                [Some(accept(batch, batch.deadline_mono_ms.map(|it| turn.budget_ms(it)))), None]
            }
            Phase::Storing(batch) => {
                [is_repeated.then(|| accept(batch, None)), Some(GroupMessage::Commit)]
            }
        };
        let bytes =
            lead.phase.batch().and_then(|it| it.entry.as_deref()).map_or(0, Entry::bytes_at_most);
        let round = &mut lead.round;
        let waited_ms = turn.now.mono_ms - round.since_mono_ms;
        round.resend_mono_ms =
            turn.now.mono_ms + RESEND_MS + waited_ms / 8 + (bytes / RESEND_BYTES_PER_MS) as u64;
        round.refused.clear();
        round.reveals = reveals;
        for owner in self.voters.all().filter(|owner| !round.agreed.contains(owner)) {
            if turn.can_ask(owner) {
                for message in messages.iter().flatten() {
                    turn.send(owner, reveals, envelope(self.place, round.id, message.clone()));
                }
            }
        }
    }

    pub(super) fn on_accepted(&mut self, from: NodeId, round: RoundId, cx: &mut Context<'_>) {
        let Some(lead) = self.lead.as_mut().filter(|it| it.round.id == round) else { return };
        if let Phase::Confirming(batch) | Phase::Voting(batch) = &mut lead.phase {
            batch.source.get_or_insert(from);
            lead.round.agree(from);
            self.judge_round(cx);
        }
    }

    pub(super) fn on_stored_by(&mut self, from: NodeId, round: RoundId, cx: &mut Context<'_>) {
        match &mut self.lead {
            Some(lead) if lead.round.id == round && matches!(lead.phase, Phase::Storing(_)) => {
                lead.round.agree(from);
                self.judge_round(cx);
            }
            _ => self.note_straggler(from, round, true, cx.turn),
        }
    }

    pub(super) fn on_refused(
        &mut self,
        from: NodeId,
        round: RoundId,
        why: ReplicaError,
        cx: &mut Context<'_>,
    ) {
        match &mut self.lead {
            Some(lead) if lead.round.id == round && !matches!(lead.phase, Phase::Idle) => {
                lead.round.refused.push((from, why));
                self.judge_round(cx);
            }
            _ => self.note_straggler(from, round, false, cx.turn),
        }
    }

    pub(super) fn on_outranked(&mut self, ballot: Ballot, promised: Ballot, cx: &mut Context<'_>) {
        self.highest_round = self.highest_round.max(promised.round);
        if self.lead.as_ref().is_some_and(|lead| lead.ballot() == ballot) {
            self.resign(None, cx);
        }
    }

    /// Ends the current phase if a majority has agreed, or if all answers are in.
    pub(super) fn judge_round(&mut self, cx: &mut Context<'_>) {
        let Some(lead) = self.lead.as_mut().filter(|it| !matches!(it.phase, Phase::Idle)) else {
            return;
        };
        if !self.voters.is_majority(|owner| lead.round.agreed.contains(&owner)) {
            if !self.voters.all().any(|owner| lead.round.awaits(owner, cx.turn)) {
                self.fail_round(cx);
            }
            return;
        }
        match std::mem::take(&mut lead.phase) {
            phase @ (Phase::Idle | Phase::Preparing(_)) => {
                lead.phase = phase;
                self.judge_promises(cx);
            }
            Phase::Confirming(batch) => {
                decide(&batch.steps, &Ok(Owners::new()), cx.turn);
                cx.shared.ready.push(self.place);
            }
            Phase::Voting(batch) if batch.entry.is_some() => self.enter(Phase::Storing(batch), cx),
            Phase::Voting(batch) | Phase::Storing(batch) => self.finish_entry(batch, cx),
        }
    }

    fn finish_entry(&mut self, mut batch: Batch, cx: &mut Context<'_>) {
        let Some(lead) = &mut self.lead else { return };
        let (now_ms, round) = (cx.turn.now.mono_ms, &lead.round);
        debug_assert!(
            self.voters.is_majority(|owner| round.agreed.contains(&owner)),
            "a round is finished only after a majority has agreed"
        );
        debug_assert!(round.id > self.finished, "a leader finishes its rounds in order");
        lead.is_sealed = true;
        (self.finished, self.notice_mono_ms) = (round.id, Some(now_ms + NOTICE_MS));
        decide(&batch.steps, &Ok(round.agreed.clone()), cx.turn);
        let lacking = self.voters.all().filter(|owner| !round.agreed.contains(owner));
        let (awaited, failed) = lacking.partition(|&owner| round.awaits(owner, cx.turn));
        let is_takeover = lead.since_mono_ms.is_none();
        if let Some(entry) = &batch.entry {
            // These stubs name the earlier leader as their source, so anti-entropy must deliver them.
            batch.writes.retain(|write| !is_takeover || write.stored.header.large().is_none());
            self.add_stragglers(entry.begun, batch.writes, awaited, &failed, cx.turn);
        }
        if is_takeover {
            self.begin_to_serve(now_ms, cx);
        } else {
            cx.shared.ready.push(self.place);
        }
    }

    /// Handles a phase that has no majority, although all owners have answered or its steps have timed out.
    fn fail_round(&mut self, cx: &mut Context<'_>) {
        let Some(lead) = &mut self.lead else { return };
        let (round, turn) = (&lead.round, &*cx.turn);
        let [unwritten, unread] = [Intent::Write, Intent::Read]
            .map(|intent| self.voters.failure(intent, |owner| round.why_not(owner, turn)));
        let is_able = |owner| {
            turn.is_linked(owner) && round.refusal_of(owner) != Some(&ReplicaError::NotReady)
        };
        let lacks_elements = |owner| round.refusal_of(owner) == Some(&ReplicaError::CatchUp);
        match &lead.phase {
            // The entry is chosen, so the question is repeated.
            Phase::Idle | Phase::Storing(_) => {}
            Phase::Voting(batch) if !batch.steps.is_empty() && self.voters.is_majority(is_able) => {
                decide(&batch.steps, &Err(Outcome::Failed(unwritten)), cx.turn);
                (lead.phase, lead.is_sealed, lead.wants_seal) = (Phase::Idle, false, true);
                cx.shared.ready.push(self.place);
            }
            Phase::Voting(batch)
                if batch.steps.is_empty() && self.voters.all().any(lacks_elements) =>
            {
                // The elements may have been only in memory. If all owners lack them, none has stored the entry.
                let is_out = |owner| lacks_elements(owner) || turn.placement.is_gone(owner);
                if self.voters.all().all(is_out) {
                    self.enter(Phase::Voting(Batch::default()), cx);
                } else if batch.source.is_none() {
                    self.resign(Some(&unread), cx);
                }
            }
            Phase::Preparing(_) | Phase::Confirming(_) | Phase::Voting(_) => {
                self.withdraw_entry(cx);
                self.resign(Some(&unread), cx);
            }
        }
    }

    /// Repeats questions that have no answer, and gives up what takes too long.
    pub(super) fn watch_lead(&mut self, cx: &mut Context<'_>) {
        if self.lead.as_ref().is_none_or(|lead| lead.is_idle()) {
            return;
        }
        let is_held = self.lead.as_ref().is_some_and(|lead| cx.turn.holds_back(lead.round.reveals));
        if !self.voters.is_majority_linked(cx.turn) || (is_held && cx.turn.disk_stall().is_some()) {
            self.withdraw_entry(cx);
            return self.resign(None, cx);
        }
        self.watch_recalls(cx.turn);
        self.judge_round(cx);
        let Some(lead) = self.lead.as_ref().filter(|it| !matches!(it.phase, Phase::Idle)) else {
            return;
        };
        let (now_ms, round) = (cx.turn.now.mono_ms, &lead.round);
        let deadline_ms = lead.phase.batch().and_then(|batch| batch.deadline_mono_ms);
        let patience_ms = ROUND_TIMEOUTS_MAX * u64::from(cx.turn.options.request_timeout_ms);
        let waiting = lead.waiting.iter().map(|it| it.sent_mono_ms + u64::from(it.budget_ms));
        let needed_ms = waiting.take(1).chain(deadline_ms).fold(round.since_mono_ms, u64::max);
        if now_ms >= needed_ms + patience_ms {
            self.resign(None, cx);
        } else if matches!(lead.phase, Phase::Voting(_))
            && deadline_ms.is_some_and(|it| it <= now_ms)
        {
            self.fail_round(cx);
        } else if now_ms >= round.resend_mono_ms {
            self.ask(true, cx.turn);
        }
    }

    /// Replaces this leader's vote for steps that have no majority by an empty one. This node may now serve merging steps,
    /// and a takeover after the outage must not put the old steps on top of them.
    fn withdraw_entry(&mut self, cx: &mut Context<'_>) {
        if let Some(lead) = &self.lead
            && matches!(&lead.phase, Phase::Voting(batch) if !batch.steps.is_empty())
            && self.promised == lead.ballot()
            && cx.turn.keeps(FenceRule::Withdraw)
        {
            let next = RoundId { number: lead.round.id.number + 1, ..lead.round.id };
            self.replace_vote(next, None, cx);
            self.store_vote(cx.turn);
        }
    }

    /// Gives up the ballot. The clients' nodes retry, at another owner if there is a `failure`.
    pub(super) fn resign(&mut self, failure: Option<&Failure>, cx: &mut Context<'_>) {
        let Some(lead) = self.lead.take() else { return };
        for pending in lead.pending.values() {
            let answer = match failure {
                _ if pending.is_proposed => Answer::Unknown,
                Some(failure) => self.no_majority(failure.clone()),
                None => Answer::Again,
            };
            pending.caller.answer(answer, cx.turn);
        }
        let current = lead.phase.batch().into_iter().flat_map(|batch| batch.steps.iter().copied());
        let steps: Vec<OpId> = current.chain(lead.proposals.iter().map(|step| step.op)).collect();
        decide(&steps, &Err(deposed()), cx.turn);
    }
}

fn decide(steps: &[OpId], result: &Result<Owners, Outcome>, turn: &mut Turn) {
    for &step in steps {
        turn.queue_fence(FenceTask::Decided(step, result.clone()));
    }
}

/// The outcome of a step whose ballot has ended. No client sees it, because the leader has answered them all.
fn deposed() -> Outcome {
    Outcome::Failed(Failure::NotReady(NotReady::Stopping))
}
