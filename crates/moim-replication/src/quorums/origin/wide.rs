//! Wide steps as receivers of outcomes, and the plain requests that meet their locks.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::Collection;
use moim_core::ring::Slot;
use moim_protocol::api::{Intent, Outcome, ReplicaError};
use moim_protocol::message::Message;
use moim_protocol::message::OpId;
use moim_protocol::rule::WideRule;
use moim_protocol::stored::StoredObject;
use moim_state::admitted::LockState;
use moim_state::locks::Verb;
use moim_state::locks::parts::PartVerb;
use moim_state::node_state::NodeState;

use super::{Job, Origin};
use crate::quorums::write::WriteOp;
use crate::quorums::{Operation, Quorums};

/// The receiver of a request's outcome.
#[derive(Debug)]
pub enum WideReceiver {
    /// The step with this number.
    Step(u64, WideCall),
    /// The number of a request across slots that has waited for an older step.
    Work(u64),
    /// A plain read that has met a lock.
    Read(Box<LockedRead>),
    /// A plain write that has met a lock.
    Write(Box<LockedWrite>),
}

/// An answer for a [`WideReceiver`].
#[derive(Debug)]
pub enum WideEvent {
    Ended(Outcome),
    Read(Option<StoredObject>),
    Fetched(Result<Collection, ReplicaError>),
    Pages(Vec<Bytes>),
}

/// A request of a step.
#[derive(Clone, Debug)]
pub enum WideCall {
    Lock(Slot, Vec<Bytes>),
    /// A quorum read in an available namespace.
    Read(KeyRead),
    /// A read from the leader of a consistent group.
    Values(Slot, Vec<Bytes>),
    /// A wait until a key is unlocked.
    Wait {
        key: Bytes,
        reads_again: bool,
    },
    /// All elements of a key.
    Elements(Bytes),
    /// These rows of a key's paged collection.
    Pages(Bytes, Vec<Bytes>),
    /// A request to the home.
    Home(Verb),
    /// A slot's writes, and how often their delivery has failed.
    Finish(Slot, u8),
    /// A request about the part with this anchor.
    Part(Slot, PartVerb),
}

/// A quorum read of a step.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the results are independent of each other")]
pub struct KeyRead {
    pub key: Bytes,
    /// The node whose copy the result must include.
    pub grantor: Option<NodeId>,
    pub complete: Hlc,
    /// Whether any replica has reported a lock, and whether R replicas have.
    pub is_locked: bool,
    pub is_guarded: bool,
    /// An id that was issued at the start of the step, if the read may be a joint one.
    pub step_began: Option<OpId>,
    /// The digest of the object that the step has, or 0 for a missing key.
    pub known_digest: Option<u128>,
    /// Whether the replicas have that digest. The result then has no object.
    pub is_same: bool,
    /// Whether the result was already current at the start of the step.
    pub is_old: bool,
}

/// A plain read that has met a lock.
#[derive(Debug)]
pub struct LockedRead {
    pub job: Job,
    /// Whether the read after the wait has met another lock.
    pub is_locked_again: bool,
    /// The plain write that the read has found under that lock.
    pub found: Option<StoredObject>,
}

/// A plain write that is stored, and has met a lock.
#[derive(Debug)]
pub struct LockedWrite {
    pub job: Job,
    pub stored: StoredObject,
    pub outcome: Outcome,
    pub has_waited: bool,
}

impl Origin {
    /// Tells a plain read that has waited for one lock about another.
    pub(crate) fn note_lock(&mut self, lock: LockState) {
        if let (LockState::Met(..), Self::Wide(receiver)) = (lock, self)
            && let WideReceiver::Read(read) = &mut **receiver
        {
            read.is_locked_again = true;
        }
    }

    /// The read of a wide step, if this is its origin.
    pub(crate) fn key_read(&mut self) -> Option<&mut KeyRead> {
        let Self::Wide(receiver) = self else { return None };
        let WideReceiver::Step(_, WideCall::Read(read)) = &mut **receiver else { return None };
        Some(read)
    }

    /// The node whose copy a wide step's read must include.
    #[inline]
    pub(crate) fn grantor(&self) -> Option<NodeId> {
        let Self::Wide(receiver) = self else { return None };
        if let WideReceiver::Step(_, WideCall::Read(read)) = &**receiver {
            read.grantor
        } else {
            None
        }
    }
}

impl Job {
    /// Tells a step how complete its read is, and whether the key is locked.
    pub(crate) fn note_read(&mut self, complete: Hlc) {
        let marks = if let LockState::Met(marks, _) = self.admitted.lock { marks } else { 0 };
        self.origin.note_lock(self.admitted.lock);
        match &mut self.origin {
            Origin::Step(key_id) => {
                (key_id.complete, key_id.is_locked) = (complete, marks > 0);
                key_id.is_prepared = matches!(self.admitted.lock, LockState::Met(_, true));
            }
            Origin::Wide(receiver) => {
                if let WideReceiver::Step(_, WideCall::Read(read)) = &mut **receiver {
                    (read.complete, read.is_locked) = (complete, marks > 0);
                    read.is_guarded = marks >= self.admitted.needs_r();
                }
            }
            _ => {}
        }
    }
}

impl WriteOp {
    /// Whether this is the write-back of a plain read, and an owner has stored it under a lock. The step may have missed
    /// the version, which then takes effect only after the step.
    #[inline]
    pub(crate) fn is_locked_read(&self, state: &NodeState) -> bool {
        matches!(self.admitted.lock, LockState::Met(..))
            && self.intent == Intent::Read
            && self.origin.as_ref().is_some_and(|it| it.waits_for_locks(WideRule::GetWaits, state))
    }

    /// Returns the receiver of the write's outcome, which is not the client yet if the key is locked.
    #[inline]
    pub(crate) fn after_lock(&self, mut origin: Origin, outcome: &Outcome) -> Origin {
        origin.note_lock(self.admitted.lock);
        let waits = matches!(self.admitted.lock, LockState::Met(..))
            && self.intent == Intent::Write
            && matches!(outcome, Outcome::Written { .. })
            && origin.is_plain();
        if waits {
            let (job, stored) =
                (Job { origin, admitted: self.admitted.clone() }, self.stored.clone());
            let write = LockedWrite { job, stored, outcome: outcome.clone(), has_waited: false };
            Origin::Wide(Box::new(WideReceiver::Write(Box::new(write))))
        } else {
            origin
        }
    }
}

impl Quorums {
    /// Records that a replica has marked this reply.
    pub fn note_locked(&mut self, reply: &Message, is_prepared: bool) {
        let (Message::ReadReply { op, .. } | Message::WriteReply { op, .. }) = reply else {
            return;
        };
        let lock = match self.operations.get_mut(*op) {
            Some(Operation::Read(read)) => &mut read.job.admitted.lock,
            Some(Operation::Write(write)) => &mut write.admitted.lock,
            _ => return,
        };
        *lock = match *lock {
            LockState::Unseen => LockState::Met(1, is_prepared),
            LockState::Met(replies, was_prepared) => {
                LockState::Met(replies.saturating_add(1), was_prepared || is_prepared)
            }
        };
    }

    /// Queues an event for a wide step, or for a request that waits for one.
    pub fn note_wide(&mut self, receiver: WideReceiver, event: WideEvent) {
        self.wide_events.push_back((receiver, event));
    }

    /// Whether [`Self::take_wide_event`] would return an event.
    #[inline]
    pub fn has_wide_events(&self) -> bool {
        !self.wide_events.is_empty()
    }

    /// Returns the oldest event that [`Self::note_wide`] has queued.
    #[inline]
    pub fn take_wide_event(&mut self) -> Option<(WideReceiver, WideEvent)> {
        self.wide_events.pop_front()
    }
}
