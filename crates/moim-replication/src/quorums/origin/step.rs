//! The steps of slots as receivers of outcomes.

use std::collections::VecDeque;

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::ring::{Partition, Slot};
use moim_protocol::api::{BatchId, Outcome};
use moim_protocol::route::Voting;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::fence_tasks::OwnCopy;
use moim_state::node_state::NodeState;
use moim_state::owners::Owners;

use super::Origin;
use crate::quorums::Quorums;

/// Identifies a queue of steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueId(pub NamespaceId, pub Lane);

/// The keys that a queue serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// One slot, whose steps merge.
    Slot(Slot),
    /// The fenced group that begins with this partition.
    Group(Partition, Voting),
}

impl QueueId {
    /// The queue of a key's slot.
    pub fn of_slot(target: &Target, state: &NodeState) -> Self {
        let policy = state.placement.policy(target.namespace);
        let slot = policy.map_or_else(|| Slot::of_key(target.key()), |it| it.slot_of(target.key()));
        Self(target.namespace, Lane::Slot(slot))
    }

    /// The queue in which a request runs.
    #[inline]
    pub fn of(origin: &Origin, target: &Target, state: &NodeState) -> Self {
        match origin {
            Origin::Fenced(ticket) => {
                Self(target.namespace, Lane::Group(ticket.group.first, ticket.group.voting()))
            }
            _ => Self::of_slot(target, state),
        }
    }
}

/// Identifies the read or write of one key of a step.
#[derive(Clone, Copy, Debug)]
pub struct StepKeyId {
    pub queue: QueueId,
    /// The number of the step.
    pub step: u32,
    /// The key's position among those that the step reads.
    pub at: usize,
    /// Whether the step runs again if this write is superseded. Otherwise the write gets a new
    /// timestamp.
    pub(crate) runs_again: bool,
    /// For a finished read, the time up to which its result includes every write of the key.
    pub(crate) complete: Hlc,
    /// For a finished read, whether a replica knows a lock on the key.
    pub is_locked: bool,
    /// Whether that lock is a prepared part.
    pub is_prepared: bool,
}

impl StepKeyId {
    pub fn new(queue: QueueId, step: u32, at: usize, runs_again: bool) -> Self {
        Self {
            queue,
            step,
            at,
            runs_again,
            complete: Hlc::ZERO,
            is_locked: false,
            is_prepared: false,
        }
    }

    #[must_use]
    pub fn with_complete(self, complete: Hlc) -> Self {
        Self { complete, ..self }
    }
}

/// An event that concerns a queue or its current step.
#[derive(Debug)]
pub enum StepEvent {
    /// The queue may be able to continue.
    Wake,
    /// A key has been read. The object includes every write of the key up to the given time.
    Read(Option<StoredObject>, Hlc),
    /// This node's copy of a key has been read from disk, unless that has failed.
    Own(Option<OwnCopy>),
    /// The step has had no effect, because the owners have other copies of these keys.
    Differs(Vec<Bytes>),
    /// Enough owners have loaded a large collection.
    Loaded,
    /// A large collection takes long to load.
    Slow,
    /// The step's entry is finished, and these owners have stored it.
    Finished(Owners),
    /// A single voter has decided the step, whose replies reveal this batch.
    Unsynced(BatchId),
    /// A write has ended, or a read has failed.
    Ended(Outcome),
    /// Another node's revision came first. Says whether a reader may have seen this step's write before that.
    Outranked { may_be_read: bool },
}

impl Quorums {
    /// Queues an event for a step.
    #[inline]
    pub fn note_step(&mut self, key_id: StepKeyId, event: StepEvent) {
        self.step_events.push_back((key_id, event));
    }

    /// The events that the slots have not taken yet. The slots add their own, so that all events have one order.
    #[inline]
    pub fn step_events(&mut self) -> &mut VecDeque<(StepKeyId, StepEvent)> {
        &mut self.step_events
    }
}
