//! Finds out whether an earlier attempt of a request has run.
//!
//! An owner remembers the replies of the entries that it has stored in the last few seconds (`memory`). After a takeover, a majority
//! has stored every chosen entry. So a request has not run if a majority does not know it, and if their memories reach back
//! to its first attempt. Otherwise the client gets the remembered reply, or a timeout.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::NodeId;
use moim_protocol::api::Failure;
use moim_protocol::consensus::RequestKey;
use moim_protocol::membership::FeatureLevel;
use moim_protocol::message::fence::{
    Answer, Attempt, Doubt, Entry, GroupMessage, Recollection, RoundId,
};
use moim_protocol::rule::{FenceRule, RegionRule, Safeguard};
use moim_protocol::voting::needs_other_regions;
use moim_protocol::wire::submission::decode_outcome;
use moim_state::node_state::{NOTHING, NodeState};
use moim_state::owners::Owners;

use super::Context;
use super::group::FencedGroup;
use super::leader::RESEND_MS;
use super::voters::Voters;
use crate::route_facts::names_all_keys;

/// A leader gives up a question that has no majority after this many milliseconds. The client's node then retries.
const ANSWER_MS: u64 = 500;

/// A leader forgets the retries that it has seen once they are this many for each partition of its group, or
/// [`RETRIES_MAX`] in all.
const PARTITION_RETRIES_MAX: usize = 256;
const RETRIES_MAX: usize = 65_536;

/// The retries that a leader has received.
#[derive(Debug, Default)]
pub(super) struct Retries {
    /// The requests that wait for the owners' answers.
    asked: BTreeMap<RequestKey, Question>,
    seen: BTreeSet<RequestKey>,
    /// `seen` lacks the retries that arrived before this time.
    pub(super) forgotten_mono_ms: u64,
}

impl Retries {
    pub(super) fn has(&self, id: RequestKey) -> bool {
        self.seen.contains(&id)
    }
}

#[derive(Debug)]
struct Question {
    round: RoundId,
    attempt: Attempt,
    doubt: Doubt,
    asked_mono_ms: u64,
    until_mono_ms: u64,
    /// Whether the request may be in an entry that was unfinished when the owners were asked.
    had_unfinished: bool,
    answered: Owners,
    /// The owners that have stored the request, and its encoded outcome.
    stored: (Owners, Bytes),
    /// The owners that would remember the request if they had stored it.
    unaware: Owners,
}

impl FencedGroup {
    /// Asks the owners about a request.
    pub(super) fn recall(&mut self, attempt: Attempt, doubt: Doubt, cx: &mut Context<'_>) {
        let Some(lead) = &mut self.lead else { return };
        let (id, now_ms) = (attempt.id, cx.state.now.mono_ms);
        let round = RoundId { ballot: lead.ballot(), number: cx.state.next_op().0 };
        let retries = &mut lead.retries;
        if retries.seen.len()
            >= RETRIES_MAX.min(PARTITION_RETRIES_MAX * self.scope.partitions().len())
        {
            (retries.seen, retries.forgotten_mono_ms) = (BTreeSet::new(), now_ms + 1);
        }
        retries.seen.insert(id);
        let (answered, stored, unaware) = Default::default();
        let until_mono_ms = now_ms + ANSWER_MS;
        // The memory of a leader that has just restarted does not reach back far enough, so it searches the entry itself.
        let has_restarted = cx.state.uptime_ms() <= u64::from(doubt.age_ms) + 2 * ANSWER_MS;
        let had_unfinished = lead.unfinished.as_ref().is_some_and(|it| {
            !has_restarted || Entry::decode_replies(it.entry.replies.clone()).any(|it| it.0 == id)
        });
        let question = Question {
            round,
            attempt,
            doubt,
            asked_mono_ms: now_ms,
            until_mono_ms,
            had_unfinished,
            answered,
            stored,
            unaware,
        };
        retries.asked.insert(id, question);
        self.ask_about(id, cx.state);
    }

    /// Asks the owners that have not answered a question.
    fn ask_about(&self, id: RequestKey, state: &mut NodeState) {
        let Some(question) = self.lead.as_ref().and_then(|it| it.retries.asked.get(&id)) else {
            return;
        };
        // An answer must still reach back far enough when it arrives.
        let age_ms = Some(question.age_ms(state) + 2 * ANSWER_MS);
        for owner in self.voters.all().filter(|owner| !question.answered.contains(owner)) {
            if state.can_ask(owner) {
                self.send(
                    (owner, NOTHING),
                    question.round,
                    GroupMessage::Recall(id, age_ms),
                    state,
                );
            }
        }
    }

    pub(super) fn on_recall(
        &mut self,
        round: RoundId,
        id: RequestKey,
        age_ms: Option<u64>,
        cx: &mut Context<'_>,
    ) {
        // The entries of a later leader may not be finished yet.
        let promised = self.highest_promise(cx);
        if round.ballot < promised {
            return self.reply(round, NOTHING, GroupMessage::Outranked(promised), cx.state);
        }
        let known = cx.shared.memory.recall(id, age_ms, cx.state);
        let after = if matches!(known, Recollection::Ran(_)) {
            cx.state.store.last_batch()
        } else {
            NOTHING
        };
        self.reply(round, after, GroupMessage::Recalled(id, known), cx.state);
    }

    pub(super) fn on_recalled(
        &mut self,
        from: NodeId,
        round: RoundId,
        id: RequestKey,
        known: Recollection,
        cx: &mut Context<'_>,
    ) {
        let state = &mut *cx.state;
        let Some(lead) = &mut self.lead else { return };
        let asked = &mut lead.retries.asked;
        let Some(question) = asked.get_mut(&id).filter(|it| it.round == round) else { return };
        question.answered.push(from);
        let age_ms = question.age_ms(state);
        match known {
            Recollection::Ran(outcome) => {
                question.stored.0.push(from);
                question.stored.1 = outcome;
            }
            Recollection::NotWithin(span_ms) => {
                let record = question.doubt.record;
                let partition =
                    state.placement.partition_of(self.id.namespace, &question.attempt.request.key);
                let reaches = span_ms > age_ms
                    && partition
                        .is_some_and(|it| state.placement.majorities_overlap_since(record, it));
                if reaches || !state.keeps(FenceRule::Reach) {
                    question.unaware.push(from);
                }
            }
        }
        let voters = &self.voters;
        let is_complete =
            voters.all().all(|it| question.answered.contains(&it) || !state.can_ask(it));
        // Only the leader may have stored an entry whose clients have had their replies.
        let is_new = question.stored.0.is_empty()
            && voters.is_majority(|it| question.unaware.contains(&it))
            && (question.unaware.contains(&state.own()) || !question.had_unfinished);
        let is_stored = question.is_stored_at_its_level(voters, state)
            || (is_complete && question.is_completed_by_sender(state));
        // No later question would learn more.
        let is_forgotten =
            question.stored.0.is_empty() && voters.all().all(|it| question.answered.contains(&it));
        let ended = (is_new || is_stored || is_complete).then(|| asked.remove(&id));
        let Some(question) = ended.flatten() else { return };
        if is_new {
            return self.run(question.attempt, state);
        }
        let answer = match decode_outcome(question.stored.1) {
            Ok(outcome) if is_stored => Answer::Done(outcome),
            Err(_) if is_stored || is_forgotten => {
                let waited_ms = u32::try_from(age_ms).unwrap_or(u32::MAX);
                Answer::Failed(Failure::Timeout { node: state.own(), waited_ms })
            }
            _ => Answer::Unknown,
        };
        self.answer(id, answer, state);
    }

    /// Repeats the questions that have no answer, and gives up the old ones.
    pub(super) fn watch_recalls(&mut self, state: &mut NodeState) {
        let Some(lead) = &mut self.lead else { return };
        let (now_ms, asked) = (state.now.mono_ms, &mut lead.retries.asked);
        let late: Vec<_> =
            asked.extract_if(.., |_, it| it.until_mono_ms <= now_ms).map(|(id, _)| id).collect();
        let mut due = Vec::new();
        for (&id, question) in
            asked.iter_mut().filter(|(_, it)| it.asked_mono_ms + RESEND_MS <= now_ms)
        {
            question.asked_mono_ms = now_ms;
            due.push(id);
        }
        for id in due {
            self.ask_about(id, state);
        }
        for id in late {
            self.answer(id, Answer::Again, state);
        }
    }
}

impl Question {
    /// An upper bound of the time since the first attempt that may have run.
    fn age_ms(&self, state: &NodeState) -> u64 {
        state.now.mono_ms.saturating_sub(self.attempt.sent_mono_ms) + u64::from(self.doubt.age_ms)
    }

    /// Whether the request has run, and the client's node will bring its keys to its level (`delivery/remote_reads`).
    /// No later question would find more holders, because an owner that has missed an entry never learns its replies.
    fn is_completed_by_sender(&self, state: &NodeState) -> bool {
        !self.stored.0.is_empty()
            && !self.attempt.is_regional
            && names_all_keys(&self.attempt.request)
            && state.feature_level() >= FeatureLevel::SEVEN
            && state.keeps(Safeguard::CompletedRetries)
    }

    /// Whether the request has run, and as many owners have its writes as its client has asked for.
    fn is_stored_at_its_level(&self, voters: &Voters, state: &NodeState) -> bool {
        let (request, holders) = (&self.attempt.request, &self.stored.0);
        let Some(policy) = state.placement.policy(request.namespace) else { return false };
        let (w, centres) =
            (request.w.unwrap_or(policy.w), state.placement.centres(&voters.owners, policy));
        // The client's node completes a level that counts other regions (`delivery/remote_reads`).
        if self.attempt.is_regional && needs_other_regions(w, voters.sets.in_force) {
            // From level 7 on, no entry has the outcome of a script that may have written other keys.
            let has_named_keys =
                names_all_keys(request) || state.feature_level() >= FeatureLevel::SEVEN;
            return !holders.is_empty()
                && (request.w.is_none() || has_named_keys)
                && state.keeps(RegionRule::LevelOfRetries);
        }
        // One holder proves that the entry is chosen, so a majority has it or has voted for it.
        !holders.is_empty()
            && (voters.sets.majority_reaches(w, &centres)
                || voters.sets.is_reached(w, &centres, &voters.owners, |it| holders.contains(&it)))
    }
}
