//! Ends the votes that no later entry replaces.
//!
//! A leader whose partition has become idle tells the owners that the last entry is finished. An owner that hears nothing asks
//! the leader. If the leader is gone, it asks another owner to take the partition over, which finishes or replaces the entry.

use moim_core::NodeId;
use moim_protocol::message::fence::{FenceMessage, GroupMessage, RoundId};
use moim_protocol::rule::{FenceRule, Safeguard};
use moim_state::owners::Owners;
use moim_state::turn::Turn;

use super::partition::{FencedPartition, envelope};
use super::{Context, Shared};

/// A leader waits this many milliseconds for a later entry before it announces that one is finished.
pub(super) const NOTICE_MS: u64 = 200;

/// An owner asks about an entry that it has not stored after this many milliseconds. The time grows with each question.
const OPEN_MS: u64 = 100;

/// An owner asks about an entry that it has stored after this many milliseconds. It is also the longest pause.
const STORED_MS: u64 = 1_000;

/// The rounds of a takeover: one for the promises, and one for the entry of the earlier leader.
const TAKEOVER_ROUNDS: u64 = 2;

/// The questions that an owner has asked about its vote.
#[derive(Debug, Default)]
pub(super) struct Settling {
    /// The owner that was asked last, and the time of the next question to it.
    asked: Option<(NodeId, u64)>,
    /// The number of owners that could not help.
    refusals: usize,
}

impl FencedPartition {
    pub(super) fn announce_finished(&mut self, cx: &mut Context<'_>) {
        let is_due = |at_ms: &mut u64| *at_ms <= cx.turn.now.mono_ms || cx.turn.is_stopping();
        if self.notice_mono_ms.take_if(is_due).is_some() {
            for owner in self.voters.all().filter(|&owner| cx.turn.can_ask(owner)) {
                cx.shared.notices.entry(owner).or_default().push((self.place, self.finished));
            }
        }
    }

    /// Asks an owner to settle this owner's vote, if the vote is overdue.
    pub(super) fn watch_vote(&mut self, cx: &mut Context<'_>) {
        let turn = &mut *cx.turn;
        let is_bypassed = self.probe_leader_for_reads(turn);
        let Some(vote) = &mut self.vote else { return };
        let (now_ms, leader) = (turn.now.mono_ms, self.promised.node);
        let age_ms = now_ms - vote.since_mono_ms;
        // The partition may go on without this owner. A takeover by this owner would then only compete with the leader.
        let is_cut_off = || self.voters.is_partly_cut_off(turn);
        let is_overdue = age_ms >= STORED_MS
            || (!vote.is_stored()
                && (age_ms >= OPEN_MS || is_bypassed || !(turn.can_ask(leader) || is_cut_off())));
        let is_awaited = |(asked, next_ms)| now_ms < next_ms && turn.is_linked(asked);
        if !is_overdue
            || vote.settling.asked.is_some_and(is_awaited)
            || turn.copies.is_rejoining()
            || !turn.keeps(FenceRule::Settle)
        {
            return;
        }
        let mut owners: Owners = self.voters.all().filter(|&it| turn.is_linked(it)).collect();
        // A leader whose round is only slow must not ask another owner to depose it.
        let is_last = |owner| owner == turn.own() && self.lead.is_none() && is_cut_off();
        owners.sort_by_key(|&owner| (is_last(owner), (owner == leader) == is_bypassed));
        let Some(&owner) = owners.get(vote.settling.refusals % owners.len().max(1)) else { return };
        vote.settling.asked = Some((owner, now_ms + (age_ms / 4).clamp(OPEN_MS, STORED_MS)));
        turn.send_plain(owner, envelope(self.place, self.voted, GroupMessage::Settle));
    }

    /// Handles an owner's request to finish or replace the entry of a round.
    pub(super) fn on_settle(&mut self, from: NodeId, round: RoundId, cx: &mut Context<'_>) {
        // A leader starts a round only when it has finished or given up the last one. A takeover would only compete with
        // that leader, if just the link between the leader and the asking owner is down.
        let is_replaced = self.voted > round
            && (self.voted.ballot == round.ballot || self.voted.number > TAKEOVER_ROUNDS);
        if self.finished >= round || (is_replaced && cx.turn.keeps(Safeguard::QuietSettling)) {
            let finished = vec![(self.place, self.finished.max(round))];
            return cx.turn.send_fence(from, FenceMessage::Finished(finished));
        }
        self.highest_round = self.highest_round.max(round.ballot.round);
        if self.lead.as_ref().is_some_and(|lead| lead.ballot() < round.ballot) {
            self.resign(None, cx);
        }
        let is_stalled = self.lead.is_none() && cx.turn.disk_stall().is_some();
        if is_stalled || self.lack_of_majority(cx).is_some() {
            return cx
                .turn
                .send_plain(from, envelope(self.place, round, GroupMessage::CannotSettle));
        }
        self.lead_or_take_over(cx).wants_seal = true;
        cx.shared.ready.push(self.place);
    }

    pub(super) fn on_cannot_settle(&mut self, round: RoundId) {
        if let Some(vote) = self.vote.as_mut().filter(|_| self.voted == round) {
            vote.settling.refusals += 1;
        }
    }
}

impl Shared {
    pub(super) fn send_notices(&mut self, turn: &mut Turn) {
        for (owner, rounds) in std::mem::take(&mut self.notices) {
            turn.send_fence(owner, FenceMessage::Finished(rounds));
        }
    }
}
