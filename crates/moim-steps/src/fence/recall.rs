//! Finds out whether an earlier attempt of a request has run.
//!
//! An owner remembers the replies of the entries that it has stored in the last few seconds. After a takeover, a majority
//! has stored every chosen entry. So a request has not run if a majority does not know it, and if their memories reach back
//! to its first attempt. Otherwise the client gets the remembered reply, or a timeout.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_protocol::api::Failure;
use moim_protocol::consensus::RequestKey;
use moim_protocol::message::fence::{
    Answer, Attempt, Doubt, Entry, GroupMessage, Recollection, RoundId,
};
use moim_protocol::rule::FenceRule;
use moim_protocol::wire::FRAME_BYTES_MAX;
use moim_protocol::wire::submission::decode_outcome;
use moim_state::owners::Owners;
use moim_state::turn::{NOTHING, Turn};

use super::leader::RESEND_MS;
use super::partition::{FencedPartition, Voters, envelope};
use super::{Context, Fence};

/// Replies are remembered for this many request timeouts.
const MEMORY_TIMEOUTS: u64 = 4;

/// The replies of all partitions may take this part of the cache's size, but at least [`MEMORY_BYTES_MIN`].
const MEMORY_PART: u64 = 16;
const MEMORY_BYTES_MIN: u64 = 4 << 20;

/// The memory that a remembered entry takes besides its replies.
const ENTRY_BYTES: u64 = 96;

/// A leader gives up a question that has no majority after this many milliseconds. The client's node then retries.
const ANSWER_MS: u64 = 500;

/// A leader forgets the retries that it has seen once they are this many.
const RETRIES_MAX: usize = 256;

/// The replies of the entries that an owner has stored lately.
#[derive(Debug, Default)]
pub(super) struct Memory {
    replies: VecDeque<Bytes>,
    /// The outcomes in the first `indexed` of those entries. The index grows only when a leader asks.
    index: BTreeMap<RequestKey, Bytes>,
    indexed: usize,
    /// The owner remembers every entry that it has stored after this time.
    since_mono_ms: u64,
}

impl Memory {
    /// An empty memory. It reaches back to the node's start, or to the time at which an earlier memory was dropped.
    pub(super) fn new(dropped_mono_ms: u64, turn: &Turn) -> Self {
        let since_mono_ms = dropped_mono_ms.max(turn.now.mono_ms - turn.uptime_ms());
        Self { since_mono_ms, ..Self::default() }
    }

    /// The owner has stored no entry with replies after this time.
    pub(super) fn used_mono_ms(&self, turn: &Turn) -> u64 {
        if self.replies.is_empty() { self.since_mono_ms } else { turn.now.mono_ms }
    }

    pub(super) fn remember(&mut self, place: Place, entry: &Entry, cx: &mut Context<'_>) {
        if !entry.replies.is_empty() {
            cx.shared.remembered_bytes += entry.replies.len() as u64 + ENTRY_BYTES;
            cx.shared.remembered.push_back((cx.turn.now.mono_ms, place));
            self.replies.push_back(entry.replies.clone());
        }
    }

    fn find(&mut self, id: RequestKey) -> Option<Bytes> {
        self.index
            .extend(self.replies.range(self.indexed..).cloned().flat_map(Entry::decode_replies));
        self.indexed = self.replies.len();
        self.index.get(&id).cloned()
    }

    /// Drops the oldest entry, which was stored at this time. Returns its size.
    fn forget_oldest(&mut self, stored_mono_ms: u64) -> u64 {
        let Some(replies) = self.replies.pop_front() else { return 0 };
        self.since_mono_ms = stored_mono_ms;
        if self.replies.is_empty() {
            self.replies.shrink_to_fit();
        }
        if self.indexed > 0 {
            self.indexed -= 1;
            for (id, _) in Entry::decode_replies(replies.clone()) {
                self.index.remove(&id);
            }
        }
        replies.len() as u64 + ENTRY_BYTES
    }

    pub(super) fn bytes(&self) -> u64 {
        self.replies.iter().map(|replies| replies.len() as u64 + ENTRY_BYTES).sum()
    }
}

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
    answered: Owners,
    /// The owners that have stored the request, and its encoded outcome.
    stored: (Owners, Bytes),
    /// The owners that would remember the request if they had stored it.
    unaware: Owners,
}

impl Fence {
    /// Drops the oldest replies while they are too old or take too much memory.
    pub(super) fn forget_old_replies(&mut self, turn: &Turn) {
        let timeout_ms = u64::from(turn.options.request_timeout_ms);
        let bytes_max = MEMORY_BYTES_MIN.max(turn.options.cache_bytes / MEMORY_PART);
        let keep_ms = |bytes: u64| match bytes.saturating_sub(bytes_max) {
            0 => MEMORY_TIMEOUTS * timeout_ms,
            // One large reply must not push out those of the requests that are still under way.
            excess if excess <= FRAME_BYTES_MAX as u64 => timeout_ms,
            _ => 0,
        };
        let shared = &mut self.shared;
        while let Some(&(stored_ms, place)) = shared.remembered.front()
            && stored_ms + keep_ms(shared.remembered_bytes) <= turn.now.mono_ms
        {
            shared.remembered.pop_front();
            if let Some(partition) = self.partitions.get_mut(&place) {
                shared.remembered_bytes -= partition.memory.forget_oldest(stored_ms);
            }
        }
    }
}

impl FencedPartition {
    /// Asks the owners about a request.
    pub(super) fn recall(&mut self, attempt: Attempt, doubt: Doubt, cx: &mut Context<'_>) {
        let Some(lead) = &mut self.lead else { return };
        let (id, now_ms) = (attempt.id, cx.turn.now.mono_ms);
        let round = RoundId { ballot: lead.ballot(), number: cx.turn.next_op().0 };
        let retries = &mut lead.retries;
        if retries.seen.len() >= RETRIES_MAX {
            (retries.seen, retries.forgotten_mono_ms) = (BTreeSet::new(), now_ms + 1);
        }
        retries.seen.insert(id);
        let (answered, stored, unaware) = Default::default();
        let until_mono_ms = now_ms + ANSWER_MS;
        let mut question = Question {
            round,
            attempt,
            doubt,
            asked_mono_ms: now_ms,
            until_mono_ms,
            answered,
            stored,
            unaware,
        };
        question.ask(self.place, &self.voters, cx.turn);
        retries.asked.insert(id, question);
    }

    pub(super) fn on_recall(&mut self, round: RoundId, id: RequestKey, turn: &mut Turn) {
        // The entries of a later leader may not be finished yet.
        if round.ballot < self.promised {
            return self.reply(round, NOTHING, GroupMessage::Outranked(self.promised), turn);
        }
        let span_ms = turn.now.mono_ms - self.memory.since_mono_ms;
        let (known, after) = match self.memory.find(id) {
            Some(outcome) => (Recollection::Ran(outcome), turn.store.last_batch()),
            None => (Recollection::NotWithin(span_ms), NOTHING),
        };
        self.reply(round, after, GroupMessage::Recalled(id, known), turn);
    }

    pub(super) fn on_recalled(
        &mut self,
        from: NodeId,
        round: RoundId,
        id: RequestKey,
        known: Recollection,
        cx: &mut Context<'_>,
    ) {
        let turn = &mut *cx.turn;
        let Some(asked) = self.lead.as_mut().map(|lead| &mut lead.retries.asked) else { return };
        let Some(question) = asked.get_mut(&id).filter(|it| it.round == round) else { return };
        question.answered.push(from);
        let age_ms = question.age_ms(turn);
        match known {
            Recollection::Ran(outcome) => {
                question.stored.0.push(from);
                question.stored.1 = outcome;
            }
            Recollection::NotWithin(span_ms) => {
                // The majorities of two consecutive records overlap, but those of others may not.
                let record = question.doubt.record.saturating_add(1);
                let reaches =
                    span_ms > age_ms && turn.placement.is_known_at(record, self.place.partition);
                if reaches || !turn.keeps(FenceRule::Reach) {
                    question.unaware.push(from);
                }
            }
        }
        let voters = &self.voters;
        let is_complete =
            voters.all().all(|it| question.answered.contains(&it) || !turn.can_ask(it));
        let is_new =
            question.stored.0.is_empty() && voters.is_majority(|it| question.unaware.contains(&it));
        let is_stored = question.is_stored_at_its_level(voters, turn);
        // No later question would learn more.
        let is_forgotten =
            question.stored.0.is_empty() && voters.all().all(|it| question.answered.contains(&it));
        let ended = (is_new || is_stored || is_complete).then(|| asked.remove(&id));
        let Some(question) = ended.flatten() else { return };
        if is_new {
            return self.run(question.attempt, turn);
        }
        let answer = match decode_outcome(question.stored.1) {
            Ok(outcome) if is_stored => Answer::Done(outcome),
            Err(_) if is_stored || is_forgotten => {
                let waited_ms = u32::try_from(age_ms).unwrap_or(u32::MAX);
                Answer::Failed(Failure::Timeout { node: turn.own(), waited_ms })
            }
            _ => Answer::Unknown,
        };
        self.answer(id, answer, turn);
    }

    /// Repeats the questions that have no answer, and gives up the old ones.
    pub(super) fn watch_recalls(&mut self, turn: &mut Turn) {
        let Some(lead) = &mut self.lead else { return };
        for question in lead.retries.asked.values_mut() {
            if question.asked_mono_ms + RESEND_MS <= turn.now.mono_ms {
                question.ask(self.place, &self.voters, turn);
            }
        }
        let late = lead.retries.asked.extract_if(.., |_, it| it.until_mono_ms <= turn.now.mono_ms);
        for id in late.map(|(id, _)| id).collect::<Vec<_>>() {
            self.answer(id, Answer::Again, turn);
        }
    }
}

impl Question {
    /// Asks the owners that have not answered.
    fn ask(&mut self, place: Place, voters: &Voters, turn: &mut Turn) {
        self.asked_mono_ms = turn.now.mono_ms;
        for owner in voters.all().filter(|owner| !self.answered.contains(owner)) {
            if turn.can_ask(owner) {
                turn.send_plain(
                    owner,
                    envelope(place, self.round, GroupMessage::Recall(self.attempt.id)),
                );
            }
        }
    }

    /// An upper bound of the time since the first attempt that may have run.
    fn age_ms(&self, turn: &Turn) -> u64 {
        turn.now.mono_ms.saturating_sub(self.attempt.sent_mono_ms) + u64::from(self.doubt.age_ms)
    }

    /// Whether the request has run, and as many owners have its writes as its client has asked for.
    fn is_stored_at_its_level(&self, voters: &Voters, turn: &Turn) -> bool {
        let (request, holders) = (&self.attempt.request, &self.stored.0);
        let Some(policy) = turn.placement.policy(request.namespace) else { return false };
        let (w, centres) =
            (request.w.unwrap_or(policy.w), turn.placement.centres(&voters.owners, policy));
        // One holder proves that the entry is finished, so a majority has it.
        !holders.is_empty()
            && (voters.sets.majority_reaches(w, &centres)
                || voters.sets.is_reached(w, &centres, &voters.owners, |it| holders.contains(&it)))
    }
}
