//! Plain reads and writes that meet a lock.
//!
//! They do not go through a slot's queue, so a replica marks its reply if the key is locked. The coordinator then waits
//! in that queue until the key has been unlocked once. A read starts again afterwards. A write is stored already, and
//! only its acknowledgement waits. The wide step's own write of that key does not replace it (`locks/writes`). If the
//! step has missed the write and outranks it, the write is repeated (`locks/overwrite`).

use moim_commands::KeySet;
use moim_core::object::{Object, Version};
use moim_protocol::api::{Failure, Outcome};
use moim_protocol::rule::WideRule;
use moim_protocol::stored::StoredObject;
use moim_replication::quorums::{Job, LockedWrite, Origin, WideEvent, WideReceiver};
use moim_state::admitted::{AdmittedRequest, LockState};
use moim_state::locks::overwrite;
use moim_state::turn::Turn;

use super::Wide;
use super::calls::Terms;
use crate::delivery::Delivery;

impl Wide {
    pub(crate) fn read_after_lock(job: Job, delivery: &mut Delivery, turn: &mut Turn) {
        Self::await_key(&job.admitted.clone(), WideReceiver::Read(job), delivery, turn);
    }

    pub(super) fn resume_read(
        mut job: Job,
        waited: Outcome,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        if let Outcome::Failed(_) = waited {
            return delivery.quorums_mut().finish(job.origin, waited, turn);
        }
        let admitted = &mut job.admitted;
        let timeout_ms = admitted.deadline_mono_ms.saturating_sub(admitted.started_mono_ms);
        admitted.deadline_mono_ms =
            admitted.deadline_mono_ms.max(turn.now.mono_ms + timeout_ms / 2);
        (admitted.lock, admitted.begun) = (LockState::Passed, turn.clock.last());
        delivery.quorums_mut().begin_read(job, turn);
    }

    /// Continues a write that has met a lock. It waits for the lock, and then reads its key.
    pub(super) fn advance_locked_write(
        mut write: Box<LockedWrite>,
        event: WideEvent,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        // The write's level decides how many owners must be reachable.
        let first = &write.job.admitted;
        let admitted = AdmittedRequest { r: first.w, is_use: false, ..restarted(first, turn) };
        match event {
            // Other failures would claim that nothing was written.
            WideEvent::Ended(Outcome::Failed(_)) => {
                let failure = Failure::Timeout {
                    node: turn.own(),
                    waited_ms: first.waited_ms(turn.now.mono_ms),
                };
                delivery.quorums_mut().finish(write.job.origin, Outcome::Failed(failure), turn);
            }
            WideEvent::Ended(_) if write.has_waited => {
                let origin = Origin::Wide(Box::new(WideReceiver::Write(write)));
                delivery.quorums_mut().begin_read(Job { origin, admitted }, turn);
            }
            WideEvent::Ended(_) if turn.keeps(WideRule::SetWaits) => {
                write.has_waited = true;
                Self::await_key(&admitted, WideReceiver::Write(write), delivery, turn);
            }
            WideEvent::Read(Some(current)) => {
                Self::repeat_if_hidden(*write, &current, delivery, turn);
            }
            _ => delivery.quorums_mut().finish(write.job.origin, write.outcome, turn),
        }
    }

    fn repeat_if_hidden(
        write: LockedWrite,
        current: &StoredObject,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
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
            return delivery.quorums_mut().begin_write(job, StoredObject::new(again), None, turn);
        }
        delivery.quorums_mut().finish(origin, outcome, turn);
    }

    /// Waits until a key is unlocked. That may take a recovery and a takeover, so the wait has two timeouts of its own.
    fn await_key(
        admitted: &AdmittedRequest,
        receiver: WideReceiver,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let (target, timeout_ms) =
            (&admitted.target, admitted.waited_ms(admitted.deadline_mono_ms).saturating_mul(2));
        let terms = Terms {
            namespace: target.namespace,
            r: Some(admitted.r),
            w: Some(admitted.w),
            timeout_ms: Some(timeout_ms),
        };
        Self::await_unlocked(
            terms,
            &target.shared_key(),
            KeySet::of(&[target.shared_key()]),
            u64::MAX,
            receiver,
            delivery,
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
