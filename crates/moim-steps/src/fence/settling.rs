//! Ends the votes that no later entry replaces.
//!
//! A leader whose group has become idle tells the owners that the last entry is finished. An owner that hears nothing asks
//! the leader. If the leader is gone, it asks another owner to take the group over, which finishes or replaces the entry.

use moim_core::NodeId;
use moim_core::sort::CompactSort as _;
use moim_protocol::message::Message;
use moim_protocol::message::fence::{FenceMessage, GroupMessage, RoundId};
use moim_protocol::rule::{FenceRule, Safeguard};
use moim_state::node_state::{NOTHING, NodeState};
use moim_state::owners::Owners;

use super::group::FencedGroup;
use super::{Context, Shared};

/// A leader waits this many milliseconds for a later entry before it announces that one is finished.
pub(super) const NOTICE_MS: u64 = 200;

/// An owner asks about an entry that it has not stored after this many milliseconds. The time grows with each question.
const OPEN_MS: u64 = 100;

/// An owner asks about an entry that it has stored after this many milliseconds. It is also the longest pause.
const STORED_MS: u64 = 1_000;

/// The rounds of a takeover: one for the promises, and one for the entry of the earlier leader.
pub(super) const TAKEOVER_ROUNDS: u64 = 2;

/// The questions that an owner has asked about its vote or its latches.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Settling {
    /// The owner that was asked last, and the time of the next question to it.
    asked: Option<(NodeId, u64)>,
    /// The number of owners that could not help.
    refusals: usize,
}

impl FencedGroup {
    pub(super) fn announce_finished(&mut self, cx: &mut Context<'_>) {
        let is_due = |at_ms: &mut u64| {
            *at_ms <= cx.state.now.mono_ms || cx.state.is_stopping() || !self.is_current
        };
        if self.notice_mono_ms.take_if(is_due).is_some() {
            for owner in self.voters.all().filter(|&owner| cx.state.can_ask(owner)) {
                cx.shared.notices.entry(owner).or_default().push((self.id, self.finished));
            }
        }
    }

    /// Asks an owner to settle this owner's vote, if the vote is overdue.
    pub(super) fn watch_vote(&mut self, cx: &mut Context<'_>) {
        let (now_ms, has_leader) = (cx.state.now.mono_ms, cx.state.is_linked(self.promised.node));
        self.settled_by_mono_ms.take_if(|until_ms| *until_ms <= now_ms || !has_leader);
        let Some(vote) = &self.vote else { return };
        let mut settling = vote.settling;
        if let Some(owner) =
            self.next_to_ask(&mut settling, vote.since_mono_ms, !vote.is_stored(), cx.state)
        {
            self.send((owner, NOTHING), self.voted, GroupMessage::Settle, cx.state);
        }
        self.vote.iter_mut().for_each(|vote| vote.settling = settling);
    }

    /// The owner to ask now about a vote or latches of this age. The question is urgent if requests
    /// may wait for them.
    pub(super) fn next_to_ask(
        &self,
        settling: &mut Settling,
        since_mono_ms: u64,
        is_urgent: bool,
        state: &mut NodeState,
    ) -> Option<NodeId> {
        let is_bypassed = self.probe_leader(state);
        let (now_ms, leader) = (state.now.mono_ms, self.promised.node);
        let age_ms = now_ms - since_mono_ms;
        // The group may go on without this owner. A takeover by this owner would then only compete with the leader.
        let is_cut_off = || self.voters.is_partly_cut_off(state);
        // The successors of a former group wait for its votes.
        let is_overdue = age_ms >= STORED_MS
            || (!self.is_current && self.vote.is_some())
            || (is_urgent
                && (age_ms >= OPEN_MS || is_bypassed || !(state.can_ask(leader) || is_cut_off())));
        let is_awaited = |(asked, next_ms)| now_ms < next_ms && state.is_linked(asked);
        if !is_overdue
            || settling.asked.is_some_and(is_awaited)
            || state.completeness.is_rejoining()
            || !state.keeps(FenceRule::Settle)
        {
            return None;
        }
        let mut owners: Owners = self.voters.all().filter(|&it| state.is_linked(it)).collect();
        // A leader whose round is only slow must not ask another owner to depose it.
        let is_last = |owner| owner == state.own() && self.lead.is_none() && is_cut_off();
        let leaders =
            state.placement.leaders_of(self.id.place(), self.id.voting()).unwrap_or_default();
        let rank = |owner| leaders.iter().position(|&it| it == owner).unwrap_or(leaders.len());
        owners.compact_sort_by_key(|&owner| {
            (is_last(owner), (owner == leader) == is_bypassed, rank(owner))
        });
        let owner = *owners.get(settling.refusals % owners.len().max(1))?;
        settling.asked = Some((owner, now_ms + (age_ms / 4).clamp(OPEN_MS, STORED_MS)));
        Some(owner)
    }

    /// Probes the leader if requests wait for its step and it has gone quiet. Returns whether it is bypassed, so that
    /// another owner should settle the step.
    fn probe_leader(&self, state: &mut NodeState) -> bool {
        let (leader, namespace, owners) =
            (self.promised.node, self.id.namespace, &self.voters.owners);
        let quiet_since_ms = state.now.mono_ms.saturating_sub(state.probe_after_ms());
        let is_awaited = !self.held_reads.is_empty() || state.read_latches.waiting > 0;
        if !is_awaited || !state.peers.is_silent_since(leader, quiet_since_ms) {
            return false;
        }
        if let Some(witness) = state.witness_against(leader, namespace, owners, self.voters.sets) {
            state.probe(leader, Some(witness));
        }
        state.is_bypassed_in(namespace, owners, leader)
    }

    /// Handles an owner's request to finish or replace the entry of a round.
    pub(super) fn on_settle(&mut self, from: NodeId, round: RoundId, cx: &mut Context<'_>) {
        if self.repeat_chosen(from, round, cx.state) {
            return;
        }
        // A leader starts a round only when it has finished or given up the last one. A takeover would only compete with
        // that leader, if just the link between the leader and the asking owner is down.
        let is_replaced = self.voted > round
            && (self.voted.ballot == round.ballot || self.voted.number > TAKEOVER_ROUNDS);
        // A closer would compete with the leader of a successor in the same way.
        let is_succeeded = cx.neighbours.served > round.ballot;
        if self.finished >= round
            || is_succeeded
            || (is_replaced && cx.state.keeps(Safeguard::QuietSettling))
        {
            let finished = FenceMessage::Finished(vec![(self.id, self.finished.max(round))]);
            // This owner's later vote proves the entry finished only once that vote is durable.
            let after = cx.state.store.last_batch();
            return cx.state.send(from, after, Message::Fence(Box::new(finished)));
        }
        self.seal_for(from, round, cx);
    }

    /// Has a round chosen that is later than this one, or tells the asking owner that this one cannot lead.
    pub(super) fn seal_for(&mut self, from: NodeId, round: RoundId, cx: &mut Context<'_>) {
        cx.shared.highest_round = cx.shared.highest_round.max(round.ballot.round);
        if self.lead.as_ref().is_some_and(|lead| lead.ballot() < round.ballot) {
            self.resign(None, cx);
        }
        let is_stalled = self.lead.is_none() && cx.state.disk_stall().is_some();
        if is_stalled || self.lack_of_majority(cx).is_some() {
            return self.send((from, NOTHING), round, GroupMessage::CannotSettle, cx.state);
        }
        self.lead_or_take_over(cx).wants_seal = true;
        cx.shared.ready.push(self.id);
    }

    /// Shortens the pause after a takeover that this owner has asked of itself, and has lost. After a
    /// long split, its keys would otherwise stay unsettled for another second.
    pub(super) fn settle_again_soon(&mut self, state: &NodeState) {
        let of_vote = self.vote.iter_mut().map(|vote| &mut vote.settling);
        for settling in of_vote.chain([&mut self.unlatching]) {
            if let Some((asked, next_ms)) = &mut settling.asked
                && *asked == state.own()
            {
                *next_ms = (state.now.mono_ms + OPEN_MS).min(*next_ms);
            }
        }
    }

    pub(super) fn on_cannot_settle(&mut self, round: RoundId) {
        match self.vote.as_mut().filter(|_| self.voted == round) {
            Some(vote) => vote.settling.refusals += 1,
            None => self.unlatching.refusals += 1,
        }
    }
}

impl Shared {
    pub(super) fn send_notices(&mut self, state: &mut NodeState) {
        for (owner, rounds) in std::mem::take(&mut self.notices) {
            state.send_fence(owner, FenceMessage::Finished(rounds));
        }
    }
}
