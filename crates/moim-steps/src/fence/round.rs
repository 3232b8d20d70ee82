//! The state of a leader's current round: its phase, its step, and the answers of the owners.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::NodeId;
use moim_protocol::api::{BatchId, ReplicaError};
use moim_protocol::message::OpId;
use moim_protocol::message::fence::{Check, Entry, Promise, RoundId, StepWrite};
use moim_state::fence_tasks::{Decision, FenceTask};
use moim_state::node_state::NodeState;
use moim_state::owners::Owners;

/// The answers in the current round.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) id: RoundId,
    pub(super) since_mono_ms: u64,
    pub(super) resend_mono_ms: u64,
    /// The batch that must be durable before the question leaves this node.
    pub(super) reveals: BatchId,
    pub(super) agreed: Owners,
    pub(super) refused: Vec<(NodeId, ReplicaError)>,
    /// The leader, while it waits for another owner's vote before it votes itself.
    pub(super) unasked: Option<NodeId>,
    /// The positions of the reads that an owner could not confirm, and when the leader stops waiting for the other owner.
    pub(super) differing: Option<(Vec<u32>, u64)>,
    /// The owners that have been sent the previous entry again.
    pub(super) reminded: Owners,
    /// The owners on which a read waits for the entry.
    pub(super) awaiting: Owners,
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

/// The contents of one round.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The step that waits for the round. A takeover and a seal have none.
    pub(super) step: Option<OpId>,
    pub(super) entry: Option<Arc<Entry>>,
    pub(super) writes: Vec<StepWrite>,
    /// The step's deadline. The entry of an earlier leader has none, because it may be chosen.
    pub(super) deadline_mono_ms: Option<u64>,
    /// A node that has the elements of the entry's large collections.
    pub(super) source: Option<NodeId>,
    pub(super) check: Option<Arc<Check>>,
    /// The last batch that has written a copy which the step has read on this node.
    pub(super) reveals: BatchId,
    pub(super) has_remote_latches: bool,
    /// Whether the clients get their replies when the entry is chosen.
    pub(super) replies_early: bool,
    /// The batch in which the leader has then stored the entry with its vote.
    pub(super) stored_in: Option<BatchId>,
    /// Set if the round only replaces the step's refused entry.
    pub(super) refusal: Option<Box<Refusal>>,
}

/// The batch of a step whose reads no other owner has confirmed.
#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) batch: Batch,
    /// The keys that an owner could not confirm.
    pub(super) keys: Vec<Bytes>,
}

impl Round {
    /// Forgets the answers, because a new phase begins.
    pub(super) fn begin_phase(&mut self, state: &NodeState) {
        let refused = std::mem::take(&mut self.refused);
        *self = Self { id: self.id, since_mono_ms: state.now.mono_ms, refused, ..Self::default() };
    }

    /// Counts an owner's consent. Returns whether it is new.
    pub(super) fn agree(&mut self, owner: NodeId) -> bool {
        let is_new = !self.agreed.contains(&owner);
        self.agreed.extend(is_new.then_some(owner));
        is_new
    }

    /// Whether an owner may still answer.
    pub(super) fn awaits(&self, owner: NodeId, state: &NodeState) -> bool {
        !self.agreed.contains(&owner)
            && self.refusal_of(owner).is_none()
            && self.unasked != Some(owner)
            && state.is_linked(owner)
    }

    pub(super) fn refusal_of(&self, owner: NodeId) -> Option<&ReplicaError> {
        self.refused.iter().find(|(from, _)| *from == owner).map(|(_, why)| why)
    }

    /// The reason why an owner has not agreed, if it was asked and has not.
    pub(super) fn why_not(&self, owner: NodeId, state: &NodeState) -> Option<ReplicaError> {
        let waited_ms = u32::try_from(state.now.mono_ms - self.since_mono_ms).unwrap_or(u32::MAX);
        match self.refusal_of(owner) {
            _ if self.agreed.contains(&owner) || self.unasked == Some(owner) => None,
            Some(why) => Some(why.clone()),
            None if state.is_linked(owner) => Some(ReplicaError::NoAnswer(waited_ms)),
            None => Some(state.why_not(owner)),
        }
    }
}

impl Phase {
    pub(super) fn batch(&self) -> Option<&Batch> {
        match self {
            Self::Confirming(batch) | Self::Voting(batch) | Self::Storing(batch) => Some(batch),
            Self::Idle | Self::Preparing(_) => None,
        }
    }
}

impl Batch {
    /// The serial number of its step.
    pub(super) fn serial(&self) -> Option<u64> {
        let batch = self.refusal.as_ref().map_or(self, |refusal| &refusal.batch);
        batch.check.as_ref().map(|check| check.step)
    }

    /// An upper bound of the size of its question.
    pub(super) fn bytes_at_most(&self) -> usize {
        self.entry.as_deref().map_or(0, Entry::bytes_at_most)
    }
}

/// Tells a round's step its fate.
pub(super) fn decide(step: Option<OpId>, decision: Decision, state: &mut NodeState) {
    if let Some(step) = step {
        state.queue_fence(FenceTask::Decided(step, decision));
    }
}
