//! Handles the rounds that get no majority: the leader repeats the question, runs the step again, gives it up, or resigns.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::object::Header;
use moim_protocol::api::{Failure, Intent, NotReady, Outcome, ReplicaError};
use moim_protocol::consensus::Ballot;
use moim_protocol::message::fence::{Answer, Entry, RoundId};
use moim_protocol::rule::FenceRule;
use moim_state::fence_tasks::{Decision, FenceTask};
use moim_state::node_state::{NodeState, Timer};

use super::Context;
use super::group::FencedGroup;
use super::round::{Batch, Phase, Refusal, decide};

/// A deposed leader wakes blocked clients at most once in this many milliseconds, because their retries can depose its successor.
const RENEWAL_MS: u64 = 500;

/// The wake-up of the blocked clients that a deposed leader owes.
#[derive(Debug, Default)]
pub(super) struct Renewal {
    is_due: bool,
    earliest_mono_ms: u64,
}

impl Renewal {
    pub(super) fn advance(&mut self, state: &mut NodeState) {
        if self.take(state.now.mono_ms) {
            state.queue_fence(FenceTask::RenewWakeUps);
        }
    }

    fn take(&mut self, mono_ms: u64) -> bool {
        let is_ready = self.is_due && self.earliest_mono_ms <= mono_ms;
        if is_ready {
            *self = Self { is_due: false, earliest_mono_ms: mono_ms + RENEWAL_MS };
        }
        is_ready
    }
}

/// A leader resigns if a round outlasts its steps by this many request timeouts.
pub(super) const ROUND_TIMEOUTS_MAX: u64 = 2;

/// If one owner cannot confirm a step's reads, the leader waits this many milliseconds for the other.
const DIFFERS_MS: u64 = 25;

impl FencedGroup {
    pub(super) fn on_refused(
        &mut self,
        from: NodeId,
        round: RoundId,
        why: ReplicaError,
        cx: &mut Context<'_>,
    ) {
        match &mut self.lead {
            Some(lead) if lead.round.id == round && !matches!(lead.phase, Phase::Idle) => {
                if let Phase::Voting(batch) = &mut lead.phase {
                    batch.replies_early &= from != cx.state.own();
                }
                lead.round.refused.push((from, why));
                self.judge_round(cx);
            }
            _ => self.note_earlier_answer(from, round, false, cx),
        }
    }

    pub(super) fn on_differs(
        &mut self,
        from: NodeId,
        round: RoundId,
        at: &[u32],
        cx: &mut Context<'_>,
    ) {
        let Some(lead) = self.lead.as_mut().filter(|it| it.round.id == round) else { return };
        if let Phase::Confirming(_) | Phase::Voting(_) = lead.phase {
            let (positions, _) = lead.round.differing.get_or_insert_with(|| {
                let until_ms = cx.state.now.mono_ms + DIFFERS_MS;
                cx.state.timers.set(until_ms, Timer::Fence);
                (Vec::new(), until_ms)
            });
            positions.extend(at);
            lead.round.refused.push((from, ReplicaError::ReadAgain));
            self.judge_round(cx);
        }
    }

    pub(super) fn on_outranked(&mut self, ballot: Ballot, promised: Ballot, cx: &mut Context<'_>) {
        cx.shared.highest_round = cx.shared.highest_round.max(promised.round);
        if self.lead.as_ref().is_some_and(|lead| lead.ballot() == ballot) {
            self.resign(None, cx);
            self.settle_again_soon(cx.state);
        }
    }

    /// Ends a phase without a majority, unless an owner may still agree.
    pub(super) fn judge_refusals(&mut self, cx: &mut Context<'_>) {
        let Some(lead) = &self.lead else { return };
        let (round, state) = (&lead.round, &*cx.state);
        let awaited = || self.voters.all().filter(|&owner| round.awaits(owner, state));
        let is_unconfirmed = round.agreed.iter().all(|&owner| owner == state.own());
        match &round.differing {
            Some((_, until_ms)) if is_unconfirmed => {
                let is_out = |owner| owner == state.own() || state.has_stalled(owner);
                if *until_ms <= state.now.mono_ms || awaited().all(is_out) {
                    self.run_again(cx);
                }
            }
            _ if awaited().next().is_none() => self.fail_round(cx),
            _ => {}
        }
    }

    /// Lets a step run again whose reads no other owner has confirmed.
    ///
    /// An owner may still vote for the entry, and a takeover could adopt that vote. So an empty round replaces it first.
    fn run_again(&mut self, cx: &mut Context<'_>) {
        let Some(lead) = &mut self.lead else { return };
        let (Phase::Confirming(batch) | Phase::Voting(batch)) = std::mem::take(&mut lead.phase)
        else {
            unreachable!("only a comparison or a vote is refused");
        };
        let reads = batch.check.as_ref().map_or(&[][..], |check| &check.reads);
        let positions =
            lead.round.differing.take().into_iter().flat_map(|(positions, _)| positions);
        let keys: Vec<Bytes> =
            positions.filter_map(|at| Some(reads.get(at as usize)?.key.clone())).collect();
        cx.state.stats.steps_repeated += 1;
        if batch.entry.is_none() || !cx.state.keeps(FenceRule::Replace) {
            cx.shared.ready.push(self.id);
            return decide(batch.step, Decision::Differs(keys), cx.state);
        }
        lead.is_sealed = false;
        let Batch { step, deadline_mono_ms, .. } = batch;
        let refusal = Some(Box::new(Refusal { batch, keys }));
        self.enter(
            Phase::Voting(Batch { step, deadline_mono_ms, refusal, ..Batch::default() }),
            cx,
        );
    }

    /// Records that the requests and the writes of a replaced entry have had no effect.
    pub(super) fn note_replaced(&mut self, batch: &Batch, state: &mut NodeState) {
        let (Some(lead), Some(entry)) = (&mut self.lead, &batch.entry) else { return };
        for (id, _) in Entry::decode_replies(entry.replies.clone()) {
            lead.pending.entry(id).and_modify(|pending| pending.is_proposed = false);
        }
        // A collection would otherwise gain a writer with each refusal. The refused state of a large one may stay in the caches,
        // so no later write may claim to have seen it.
        let own = state.own();
        for write in &batch.writes {
            if let Header::Collection(it) = &write.stored.header
                && !it.is_large()
            {
                state.epochs.discard_write(&write.target.data_key, own, it);
            }
        }
    }

    /// Whether the leader has stored the entry of its round with its vote, so that it cannot give the entry up.
    fn is_past_recall(&self) -> bool {
        self.lead.as_ref().is_some_and(|lead| {
            let check = lead.phase.batch().and_then(|batch| batch.check.as_ref());
            self.voted == lead.round.id && check.is_some_and(|check| check.replies_early)
        })
    }

    /// Handles a phase that has no majority, although all owners have answered or its steps have timed out.
    fn fail_round(&mut self, cx: &mut Context<'_>) {
        let is_chosen = self.is_past_recall();
        let Some(lead) = &mut self.lead else { return };
        let (round, state) = (&lead.round, &*cx.state);
        let [unwritten, unread] = [Intent::Write, Intent::Read]
            .map(|intent| self.voters.failure(intent, |owner| round.why_not(owner, state)));
        let is_able = |owner| {
            state.is_linked(owner) && round.refusal_of(owner) != Some(&ReplicaError::NotReady)
        };
        let lacks_elements = |owner| round.refusal_of(owner) == Some(&ReplicaError::CatchUp);
        match &lead.phase {
            // The entry is chosen, so the question is repeated.
            Phase::Idle | Phase::Storing(_) => {}
            Phase::Voting(_) if is_chosen => {}
            Phase::Voting(batch) if batch.step.is_some() && self.voters.is_majority(is_able) => {
                let serial = batch.serial();
                decide(batch.step, Decision::Failed(Outcome::Failed(unwritten)), cx.state);
                let (ballot, phase) = (lead.ballot(), std::mem::take(&mut lead.phase));
                (lead.is_sealed, lead.wants_seal) = (false, true);
                self.note_given_up(ballot, phase.batch(), cx.state);
                self.end_step(serial, None, true, cx);
                cx.shared.ready.push(self.id);
            }
            Phase::Voting(batch)
                if batch.step.is_none() && self.voters.all().any(lacks_elements) =>
            {
                // The elements may have been only in memory. If all owners lack them, none has stored the entry.
                let is_out = |owner| {
                    lacks_elements(owner)
                        || state.placement.is_gone(owner)
                        || !self.voters.has_everything(owner)
                };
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

    /// Repeats unanswered questions, and ends a round that takes too long.
    pub(super) fn watch_lead(&mut self, cx: &mut Context<'_>) {
        if self.lead.as_ref().is_none_or(|lead| lead.is_idle()) {
            return;
        }
        let is_held =
            self.lead.as_ref().is_some_and(|lead| cx.state.holds_back(lead.round.reveals));
        if !self.voters.is_majority_linked(cx.state) || (is_held && cx.state.disk_stall().is_some())
        {
            self.withdraw_entry(cx);
            return self.resign(None, cx);
        }
        self.watch_recalls(cx.state);
        self.watch_unfinished(cx);
        self.judge_round(cx);
        let is_chosen = self.is_past_recall();
        let Some(lead) = self.lead.as_ref().filter(|it| !matches!(it.phase, Phase::Idle)) else {
            return;
        };
        let (now_ms, round) = (cx.state.now.mono_ms, &lead.round);
        let deadline_ms = lead.phase.batch().and_then(|batch| batch.deadline_mono_ms);
        let patience_ms = ROUND_TIMEOUTS_MAX * u64::from(cx.state.options.request_timeout_ms);
        let waiting = lead.waiting.iter().map(|it| it.sent_mono_ms + u64::from(it.budget_ms));
        let needed_ms = waiting.take(1).chain(deadline_ms).fold(round.since_mono_ms, u64::max);
        if now_ms >= needed_ms + patience_ms {
            self.resign(None, cx);
        } else if matches!(lead.phase, Phase::Voting(_))
            && !is_chosen
            && deadline_ms.is_some_and(|it| it <= now_ms)
        {
            self.fail_round(cx);
        } else if now_ms >= round.resend_mono_ms {
            self.ask(true, cx.state);
        }
    }

    /// Replaces this leader's vote for steps that have no majority by an empty one. This node may now serve merging steps,
    /// and a takeover after the outage must not put the old steps on top of them.
    ///
    /// That vote would also claim that the previous entry is finished.
    fn withdraw_entry(&mut self, cx: &mut Context<'_>) {
        if let Some(lead) = &self.lead
            && matches!(&lead.phase, Phase::Voting(batch) if batch.step.is_some())
            && self.promised == lead.ballot()
            && lead.unfinished.is_none()
            && !self.is_past_recall()
            && cx.state.keeps(FenceRule::Withdraw)
        {
            let next = RoundId { number: lead.round.id.number + 1, ..lead.round.id };
            self.replace_vote(next, None, cx);
            self.store_vote(cx.state);
        }
    }

    /// Gives up the ballot. The clients' nodes retry, at another owner if there is a `failure`.
    pub(super) fn resign(&mut self, failure: Option<&Failure>, cx: &mut Context<'_>) {
        self.announce_chosen_anyway(cx.state);
        let Some(lead) = self.lead.take() else { return };
        self.note_given_up(lead.ballot(), lead.phase.batch(), cx.state);
        for (&id, pending) in &lead.pending {
            if pending.is_proposed && pending.needs_this_leader {
                cx.shared.completing.insert(id, (lead.ballot(), pending.caller));
                continue;
            }
            let answer = match failure {
                _ if pending.is_proposed => Answer::Unknown,
                Some(failure) => self.no_majority(failure.clone()),
                None => Answer::Again,
            };
            pending.caller.answer(answer, cx.state);
        }
        decide(lead.phase.batch().and_then(|batch| batch.step), deposed(), cx.state);
        for step in &lead.proposals {
            decide(Some(step.op), deposed(), cx.state);
        }
        if failure.is_none() && lead.since_mono_ms.is_some() {
            cx.shared.renewal.is_due = true;
            cx.shared.renewal.advance(cx.state);
        }
    }
}

/// The fate of a step whose ballot has ended. No client sees it, because the leader tells them all to retry.
pub(super) fn deposed() -> Decision {
    Decision::Failed(Outcome::Failed(Failure::NotReady(NotReady::Stopping)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_wake_up_is_delayed_and_not_dropped() {
        let mut renewal = Renewal { is_due: true, ..Renewal::default() };
        assert!(renewal.take(0));
        renewal.is_due = true;
        assert_eq!(
            [1, RENEWAL_MS, 9 * RENEWAL_MS].map(|at| renewal.take(at)),
            [false, true, false]
        );
    }
}
