//! The state that a step's coordinator and its recovery both need: the phase, locks and calls.
//!
//! A phase ends when all its calls have been answered. [`Transaction::enter`] lists the transitions.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::ring::Slot;
use moim_replication::quorums::{Origin, WideCall, WideReceiver};
use moim_state::locks::{CommitRecord, Lock, Verb};
use moim_state::node_state::NodeState;

use super::parts::state::{Parts, PartsPhase};
use super::requests::{Denial, SlotReply, Terms};

#[derive(Debug)]
pub(super) enum Phase {
    /// The step has keys that it has not asked for yet.
    Starting,
    Locking,
    /// The step reads its keys and the elements of large collections. It then runs its programs.
    Reading,
    /// An optimistic step reads its keys again.
    Verifying,
    /// The groups decide the step.
    Parts(Parts),
    /// The home commits the step, or tells a recovery whether it has committed.
    AskingHome(SentWrites, Option<SlotReply>),
    /// The step delivers its writes, if it has committed, and unlocks its keys.
    Finishing(SentWrites),
    /// The step removes its record.
    Ending,
}

impl Phase {
    pub(super) fn parts_mut(&mut self) -> &mut Parts {
        let Self::Parts(parts) = self else { unreachable!("this phase has no parts") };
        parts
    }
}

/// The writes of a step on their way to its slots.
#[derive(Debug, Default)]
pub(super) struct SentWrites {
    pub(super) record: CommitRecord,
    /// The request that removes the record after the delivery, if the home has one.
    pub(super) forget: Option<Verb>,
    /// Whether a slot may still lack its writes.
    pub(super) is_incomplete: bool,
    /// Whether slots write even if they do not find the lock. A merging step may not read the
    /// replicas that have it.
    pub(super) is_forced: bool,
}

/// A slot that a step has asked for locks.
#[derive(Debug, Default)]
pub(super) struct SlotLocks {
    /// The node that has granted the last locks.
    pub(super) grantor: Option<NodeId>,
    /// After a denial the step asks for no further locks, because the denied request may still arrive.
    pub(super) denial: Option<Denial>,
}

#[derive(Debug)]
pub(super) struct Transaction {
    /// Identifies the step or the recovery on this node.
    pub(super) number: u64,
    /// Identifies the step in the lock tables.
    pub(super) lock: Lock,
    pub(super) terms: Terms,
    pub(super) phase: Phase,
    pub(super) slots: BTreeMap<Slot, SlotLocks>,
    /// The calls that have not been sent, and the number of those in flight.
    pub(super) calls: VecDeque<WideCall>,
    pub(super) awaited: usize,
    /// The calls that wait for the next tick.
    pub(super) delayed: Vec<WideCall>,
    pub(super) started_mono_ms: u64,
}

impl Transaction {
    pub(super) fn new(number: u64, lock: Lock, terms: Terms, state: &NodeState) -> Self {
        Self {
            number,
            lock,
            terms,
            phase: Phase::Starting,
            slots: BTreeMap::new(),
            calls: VecDeque::new(),
            awaited: 0,
            delayed: Vec::new(),
            started_mono_ms: state.now.mono_ms,
        }
    }

    /// Starts the next phase, and returns the previous one.
    #[track_caller]
    pub(super) fn enter(&mut self, next: Phase) -> Phase {
        use PartsPhase::{Asking, Concluding, Confirming, Preparing};
        use Phase::{AskingHome, Ending, Finishing, Locking, Reading, Starting, Verifying};

        let is_allowed = match (&self.phase, &next) {
            (Starting, Locking | AskingHome(..) | Finishing(_))
            | (Locking, Reading | AskingHome(..) | Finishing(_))
            | (Reading, Starting | Verifying | AskingHome(..) | Finishing(_))
            | (Verifying, Reading | Finishing(_) | Ending)
            | (AskingHome(..), Finishing(_))
            | (Finishing(_), Ending) => true,
            (Starting, Phase::Parts(parts)) => parts.phase == Asking,
            (Reading, Phase::Parts(parts)) => matches!(parts.phase, Confirming | Preparing),
            (Phase::Parts(parts), Finishing(_)) => parts.phase == Confirming,
            (Phase::Parts(parts), Ending) => parts.phase == Concluding,
            _ => false,
        };
        assert!(is_allowed, "a wide step goes through its phases in order");
        assert!(!self.is_waiting(), "a phase ends only after all its calls");
        std::mem::replace(&mut self.phase, next)
    }

    pub(super) fn parts(&self) -> &Parts {
        let Phase::Parts(parts) = &self.phase else { unreachable!("this phase has no parts") };
        parts
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.awaited > 0 || !self.delayed.is_empty()
    }

    /// Returns the next call to send, if fewer than `calls_max` are in flight.
    pub(super) fn next_call(&mut self, calls_max: usize) -> Option<WideCall> {
        if self.awaited >= calls_max {
            return None;
        }
        self.calls.pop_front().inspect(|_| self.awaited += 1)
    }

    /// The receiver of a call's answer. The answer does not need the record, which can be large.
    pub(super) fn origin(&self, call: &WideCall) -> Origin {
        let mut call = call.clone();
        if let WideCall::Home(Verb::Commit { record, .. }) = &mut call {
            *record = Bytes::new();
        }
        Origin::Wide(Box::new(WideReceiver::Step(self.number, call)))
    }

    pub(super) fn drop_unsent_calls(&mut self) {
        for call in self.calls.drain(..) {
            if let WideCall::Lock(slot, _) = call
                && self.slots[&slot].grantor.is_none()
            {
                self.slots.remove(&slot);
            }
        }
    }
}
