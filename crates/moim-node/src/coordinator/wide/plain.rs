//! Plain reads and writes that meet a lock.
//!
//! They do not go through a slot's queue, so a replica marks its reply if the key is locked. The coordinator then waits
//! in that queue until the key has been unlocked once. A read starts again afterwards. A write is stored already, and
//! only its acknowledgement waits. The wide step's own write of that key does not replace it (`locks/writes`).

use moim_commands::KeySet;
use moim_core::ring::Slot;

use super::Receiver;
use super::calls::Terms;
use crate::admitted::{AdmittedRequest, LockState};
use crate::api::{Failure, Intent, Outcome};
use crate::coordinator::write::WriteOp;
use crate::coordinator::{Coordinator, Job, Operation, Origin};
use crate::message::Message;
use crate::rule::WideRule;
use crate::turn::Turn;

impl Origin {
    fn is_plain(&self) -> bool {
        self.is_asked() || self.is_of_client()
    }

    /// Whether the origin's read must wait if its key is locked.
    pub(in crate::coordinator) fn waits_for_locks(&self, rule: WideRule, turn: &Turn) -> bool {
        self.is_plain() && turn.keeps_wide(rule)
    }
}

impl WriteOp {
    /// Returns the receiver of the write's outcome, which is not the client yet if the key is locked.
    #[inline]
    pub(in crate::coordinator) fn after_lock(&self, origin: Origin, outcome: &Outcome) -> Origin {
        let waits = matches!(self.admitted.lock, LockState::Met(_))
            && self.intent == Intent::Write
            && matches!(outcome, Outcome::Written { .. })
            && origin.is_plain();
        if waits {
            Origin::Wide(Box::new(Receiver::Write(Job { origin, admitted: self.admitted.clone() })))
        } else {
            origin
        }
    }
}

impl Coordinator {
    /// Records that a replica has marked this reply.
    pub(crate) fn note_locked(&mut self, reply: &Message) {
        let (Message::ReadReply { op, .. } | Message::WriteReply { op, .. }) = reply else {
            return;
        };
        let lock = match self.operations.get_mut(*op) {
            Some(Operation::Read(read)) => &mut read.job.admitted.lock,
            Some(Operation::Write(write)) => &mut write.admitted.lock,
            _ => return,
        };
        *lock = match *lock {
            LockState::Unseen => LockState::Met(1),
            LockState::Met(replies) => LockState::Met(replies.saturating_add(1)),
            LockState::Passed => LockState::Passed,
        };
    }

    pub(in crate::coordinator) fn read_after_lock(&mut self, job: Job, turn: &mut Turn) {
        self.await_key(&job.admitted.clone(), Receiver::Read(job), turn);
    }

    pub(super) fn resume_read(&mut self, mut job: Job, waited: Outcome, turn: &mut Turn) {
        if let Outcome::Failed(_) = waited {
            return self.finish(job.origin, waited, turn);
        }
        let admitted = &mut job.admitted;
        let timeout_ms = admitted.deadline_mono_ms.saturating_sub(admitted.started_mono_ms);
        admitted.deadline_mono_ms =
            admitted.deadline_mono_ms.max(turn.now.mono_ms + timeout_ms / 2);
        (admitted.lock, admitted.begun) = (LockState::Passed, turn.clock.last());
        self.begin_read(job, turn);
    }

    pub(super) fn acknowledge_after_lock(
        &mut self,
        Job { origin, admitted }: Job,
        written: Outcome,
        turn: &mut Turn,
    ) {
        if !turn.keeps_wide(WideRule::SetWaits) {
            return self.finish(origin, written, turn);
        }
        // The write's level decides how many owners must be reachable.
        self.await_key(
            &AdmittedRequest { r: admitted.w, ..admitted },
            Receiver::Written(origin, written),
            turn,
        );
    }

    /// Waits until a key is unlocked. That may take a recovery and a takeover, so the wait has two timeouts of its own.
    fn await_key(&mut self, admitted: &AdmittedRequest, receiver: Receiver, turn: &mut Turn) {
        let (target, timeout_ms) =
            (&admitted.target, admitted.waited_ms(admitted.deadline_mono_ms).saturating_mul(2));
        let terms = Terms {
            namespace: target.namespace,
            r: Some(admitted.r),
            w: Some(admitted.w),
            timeout_ms: Some(timeout_ms),
        };
        self.await_unlocked(
            terms,
            Slot::of_key(target.key()),
            KeySet::of(&[target.shared_key()]),
            receiver,
            turn,
        );
    }
}

/// The outcome of a stored write after its wait for a lock.
pub(super) fn outcome_of_write(written: Outcome, waited: &Outcome, turn: &Turn) -> Outcome {
    match waited {
        Outcome::Failed(Failure::Timeout { .. }) => waited.clone(),
        // Other failures would claim that nothing was written.
        Outcome::Failed(_) => Outcome::Failed(Failure::Timeout { node: turn.own(), waited_ms: 0 }),
        _ => written,
    }
}
