//! Lets a question about many keys wait for the votes that were open when it arrived.
//!
//! An acknowledged write may be only a vote on this owner. A listing, a count, a backup or a refill must not miss it. Those
//! read the disk, so they also wait until the stored entry is durable. Later votes do not delay them.
//!
//! An acknowledged write may also be only in a prepared part. After the votes, the question therefore waits for the parts.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{BatchId, ReplicaError};
use moim_protocol::exchange::ExchangeQuestion;
use moim_protocol::message::fence::Entry;
use moim_protocol::message::{Message, OverviewMessage};
use moim_protocol::rule::{FenceRule, WideRule};
use moim_protocol::scope::GroupId;
use moim_state::fence_tasks::FenceTask;
use moim_state::locks::parts::{Outlook, PartId};
use moim_state::node_state::{NOTHING, NodeState};

use super::Fence;
use super::group::FencedGroup;
use super::parts::parts_in;

/// The most questions that wait. Further ones are dropped, like lost messages.
const QUESTIONS_MAX: usize = 4_096;

/// The questions that wait, and the entries that later ones must wait for.
#[derive(Debug, Default)]
pub(super) struct Barrier {
    questions: Vec<Question>,
    /// The entries that may be acknowledged, and whose batches are not durable yet.
    unsynced: VecDeque<(BatchId, GroupId, Arc<Entry>)>,
}

#[derive(Debug)]
struct Question {
    from: NodeId,
    message: Message,
    /// The votes that it waits for, each with its serial number.
    votes: Vec<(GroupId, u64)>,
    /// The parts that it waits for, once the votes have ended.
    parts: Option<Vec<PartId>>,
    /// The batch that it waits for afterwards.
    batch: BatchId,
}

/// The keys that a question is about. A missing part stands for all.
struct Extent(Option<NamespaceId>, Option<RangeInclusive<Partition>>);

impl Extent {
    fn of(message: &Message) -> Option<Self> {
        Some(match message {
            Message::Overview(OverviewMessage::Keys { namespace, range, .. }) => {
                Self(Some(*namespace), Some(range.from.0..=range.last()))
            }
            Message::Overview(OverviewMessage::Objects { question, .. }) => {
                Self(Some(question.namespace), Some(question.first..=question.last))
            }
            &Message::Overview(OverviewMessage::Count { namespace, .. }) => {
                Self(Some(namespace), None)
            }
            Message::Exchange { ask, .. } if matches!(**ask, ExchangeQuestion::Begin) => {
                Self(None, None)
            }
            _ => return None,
        })
    }

    fn has_namespace(&self, id: GroupId) -> bool {
        self.0.is_none_or(|namespace| namespace == id.namespace)
    }

    fn meets(&self, id: GroupId, entry: &Entry, state: &NodeState) -> bool {
        let mut partitions = entry
            .writes
            .iter()
            .filter_map(|it| state.placement.partition_of(id.namespace, &it.key));
        self.has_namespace(id)
            && (self.1.as_ref().is_none_or(|range| partitions.any(|it| range.contains(&it)))
                || parts_in(entry).next().is_some())
    }

    /// The prepared parts that lock any of the keys.
    fn parts(&self, state: &NodeState) -> Vec<PartId> {
        let parts = state.locking_parts().filter(|(id, part)| {
            let mut partitions = part.partitions(state.partitions_in_force());
            self.0.is_none_or(|namespace| namespace == id.0)
                && self.1.as_ref().is_none_or(|range| partitions.any(|it| range.contains(&it)))
                && state.keeps(WideRule::ListingsWait)
        });
        parts.map(|(id, _)| id.clone()).collect()
    }
}

impl Question {
    /// Stops waiting for the parts that have ended or are overdue. Returns the same as [`Fence::review_votes`].
    fn review_parts(&mut self, state: &NodeState) -> bool {
        if !self.votes.is_empty() {
            return false;
        }
        let current = || Extent::of(&self.message).map_or_default(|it| it.parts(state));
        let parts = self.parts.get_or_insert_with(current);
        let outlook = |id: &PartId| state.locking_part(id).map(|it| it.outlook);
        let is_incomplete = parts.iter().any(|id| {
            outlook(id) == Some(Outlook::Stuck) || state.store.locks.parts.has_missed(id)
        });
        if parts.extract_if(.., |id| outlook(id) != Some(Outlook::Soon)).count() > 0 {
            self.batch = state.store.last_batch();
        }
        is_incomplete
    }
}

impl Barrier {
    pub(super) fn note_stored(
        &mut self,
        id: GroupId,
        entry: &Arc<Entry>,
        batch: BatchId,
        state: &NodeState,
    ) {
        if state.holds_back(batch) {
            self.unsynced.push_back((batch, id, Arc::clone(entry)));
        }
    }
}

impl Fence {
    /// Whether this owner may lack the writes of a step that it has voted for, in such a namespace.
    pub fn has_open_vote_in(&self, is_such: impl Fn(NamespaceId) -> bool) -> bool {
        let is_open = |it: &FencedGroup| it.open_vote().is_some() || it.repairs().next().is_some();
        self.busy_groups().any(|group| is_such(group.id.namespace) && is_open(group))
    }

    /// Returns a peer's message unless it is a question that must wait.
    pub fn pass_barrier(
        &mut self,
        from: NodeId,
        message: Message,
        state: &mut NodeState,
    ) -> Option<Message> {
        let Some(extent) = Extent::of(&message).filter(|_| state.keeps(FenceRule::Barrier)) else {
            return Some(message);
        };
        let mut votes = Vec::new();
        for group in self.busy_groups().filter(|group| extent.has_namespace(group.id)) {
            let vote = group
                .open_vote()
                .filter(|it| it.may_be_acknowledged && extent.meets(group.id, &it.entry, state));
            votes.extend(
                vote.map(|it| it.serial)
                    .into_iter()
                    .chain(group.repairs())
                    .map(|it| (group.id, it)),
            );
        }
        let barrier = &mut self.shared.barrier;
        let unsynced =
            barrier.unsynced.iter().filter(|(_, id, entry)| extent.meets(*id, entry, state));
        let batch = unsynced.map(|it| it.0).max().unwrap_or(NOTHING);
        // A part can end before the next review, and the question must then wait for its batch.
        let parts = votes.is_empty().then(|| extent.parts(state));
        if parts.as_ref().is_some_and(Vec::is_empty) && !state.holds_back(batch) {
            return Some(message);
        }
        if barrier.questions.len() < QUESTIONS_MAX {
            barrier.questions.push(Question { from, message, votes, parts, batch });
        }
        None
    }

    /// Continues the questions that need not wait any longer. Returns whether there were any.
    pub(super) fn advance_barrier(&mut self, state: &mut NodeState) -> bool {
        let barrier = &mut self.shared.barrier;
        while barrier.unsynced.pop_front_if(|it| !state.holds_back(it.0)).is_some() {}
        let mut has_ended = false;
        for mut question in std::mem::take(&mut barrier.questions) {
            let is_refused = self.review_votes(&mut question, state) | question.review_parts(state);
            if let Message::Overview(asked) = &question.message
                && let Some(refusal) = asked.refusal(ReplicaError::NotReady).filter(|_| is_refused)
            {
                state.send_plain(question.from, Message::Overview(refusal));
            } else if question.parts.as_ref().is_some_and(Vec::is_empty)
                && !state.holds_back(question.batch)
            {
                state.queue_fence(FenceTask::Bulk(question.from, question.message));
            } else {
                state.store.hurry(question.batch);
                self.shared.barrier.questions.push(question);
                continue;
            }
            has_ended = true;
        }
        has_ended
    }

    /// Stops a question from waiting for the votes that have ended or are overdue. Returns whether its answer would be
    /// incomplete. That is allowed only for a listing or count in a split of a sloppy namespace.
    ///
    /// A refill goes on even then. It may be the only way to get a majority that can settle the vote.
    fn review_votes(&self, question: &mut Question, state: &NodeState) -> bool {
        let (before, mut is_incomplete) = (question.votes.len(), false);
        let is_backup =
            matches!(question.message, Message::Overview(OverviewMessage::Objects { .. }));
        question.votes.retain(|&(id, serial)| {
            let Some(group) = self.groups.get(id).filter(|it| it.may_lack(serial)) else {
                return false;
            };
            let is_overdue = state.read_latches.is_overdue(id);
            let may_merge = !is_backup
                && state.placement.policy(id.namespace).is_some_and(|it| it.sloppy)
                && !group.voters.is_majority(|it| state.can_ask(it));
            is_incomplete |= is_overdue && !may_merge;
            !is_overdue
        });
        if question.votes.len() < before {
            question.batch = state.store.last_batch();
        }
        is_incomplete
    }
}

impl FencedGroup {
    /// Whether this owner may lack the writes of the vote with this serial number.
    fn may_lack(&self, serial: u64) -> bool {
        self.open_vote().is_some_and(|vote| vote.serial == serial)
            || self.repairs().any(|it| it == serial)
    }
}
