//! Plain reads and writes that meet a lock.
//!
//! They do not go through a slot's queue, so a replica marks its reply if the key is locked. The coordinator then waits
//! in that queue until the key has been unlocked once. A read starts again afterwards. A write is stored already, and
//! only its acknowledgement waits. The wide step's own write of that key does not replace it (`locks/writes`). If the
//! step has missed the write and outranks it, the write is repeated (`locks/overwrite`).

use moim_commands::KeySet;
use moim_core::object::{Object, Version};
use moim_core::ring::Slot;

use super::calls::Terms;
use super::{Event, Receiver};
use crate::admitted::{AdmittedRequest, LockState};
use crate::api::{Failure, Intent, Outcome};
use crate::coordinator::write::WriteOp;
use crate::coordinator::{Coordinator, Job, Operation, Origin};
use crate::locks::overwrite;
use crate::message::Message;
use crate::rule::WideRule;
use crate::stored::StoredObject;
use crate::turn::Turn;

/// A plain write that is stored, and has met a lock.
#[derive(Debug)]
pub(crate) struct LockedWrite {
    job: Job,
    stored: StoredObject,
    outcome: Outcome,
    has_waited: bool,
}

impl Origin {
    fn is_plain(&self) -> bool {
        self.is_asked() || self.is_of_client()
    }

    /// Whether the origin's read must wait if its key is locked.
    pub(in crate::coordinator) fn waits_for_locks(&self, rule: WideRule, turn: &Turn) -> bool {
        self.is_plain() && turn.keeps(rule)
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
            let (job, stored) =
                (Job { origin, admitted: self.admitted.clone() }, self.stored.clone());
            let write = LockedWrite { job, stored, outcome: outcome.clone(), has_waited: false };
            Origin::Wide(Box::new(Receiver::Write(Box::new(write))))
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

    /// Continues a write that has met a lock. It waits for the lock, and then reads its key.
    pub(super) fn advance_locked_write(
        &mut self,
        mut write: Box<LockedWrite>,
        event: Event,
        turn: &mut Turn,
    ) {
        // The write's level decides how many owners must be reachable.
        let first = &write.job.admitted;
        let admitted = AdmittedRequest { r: first.w, is_use: false, ..restarted(first, turn) };
        match event {
            // Other failures would claim that nothing was written.
            Event::Ended(Outcome::Failed(_)) => {
                let failure = Failure::Timeout {
                    node: turn.own(),
                    waited_ms: first.waited_ms(turn.now.mono_ms),
                };
                self.finish(write.job.origin, Outcome::Failed(failure), turn);
            }
            Event::Ended(_) if write.has_waited => {
                let origin = Origin::Wide(Box::new(Receiver::Write(write)));
                self.begin_read(Job { origin, admitted }, turn);
            }
            Event::Ended(_) if turn.keeps(WideRule::SetWaits) => {
                write.has_waited = true;
                self.await_key(&admitted, Receiver::Write(write), turn);
            }
            Event::Read(Some(current)) => self.repeat_if_hidden(*write, &current, turn),
            _ => self.finish(write.job.origin, write.outcome, turn),
        }
    }

    fn repeat_if_hidden(&mut self, write: LockedWrite, current: &StoredObject, turn: &mut Turn) {
        let LockedWrite { job: Job { origin, admitted }, stored, outcome, .. } = write;
        if let (Object::Lww(version), Some(base)) = (stored.whole(), current.header.base())
            && overwrite::hides(base, version.stamp())
            && turn.is_plausible(base.written)
            && turn.keeps(WideRule::SetAgain)
        {
            turn.clock.observe(base.written);
            turn.stats.restamped += 1;
            let job = Job { origin, admitted: restarted(&admitted, turn) };
            let again = Object::Lww(Version { written: turn.stamp(), ..version });
            return self.begin_write(job, StoredObject::new(again), None, turn);
        }
        self.finish(origin, outcome, turn);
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
            u64::MAX,
            receiver,
            turn,
        );
    }
}

/// Returns the same request with its whole timeout, as if it had just arrived.
fn restarted(admitted: &AdmittedRequest, turn: &Turn) -> AdmittedRequest {
    AdmittedRequest {
        started_mono_ms: turn.now.mono_ms,
        deadline_mono_ms: turn.now.mono_ms
            + u64::from(admitted.waited_ms(admitted.deadline_mono_ms)),
        begun: turn.clock.last(),
        lock: LockState::Unseen,
        ..admitted.clone()
    }
}
