//! Plain reads and writes that meet a lock.
//!
//! They do not go through a step queue, so a replica marks its reply if the key is locked. The
//! coordinator then waits in that queue until the key has been unlocked once. A read starts again
//! afterwards. If it then finds a plain write under another lock, it waits once more, because that write takes effect only
//! after the step. A write is stored already, and only its acknowledgement waits. The wide step's own
//! write of that key does not replace it (`locks/writes`). If the step has missed the write and
//! outranks it, the write is repeated (`locks/overwrite`).

use moim_commands::KeySet;
use moim_core::object::{Header, Object, Version};
use moim_protocol::api::{Failure, Outcome};
use moim_protocol::rule::WideRule;
use moim_protocol::stored::StoredObject;
use moim_replication::quorums::{Job, LockedRead, LockedWrite, Origin, WideEvent, WideReceiver};
use moim_state::admitted::{AdmittedRequest, LockState};
use moim_state::locks::overwrite;
use moim_state::node_state::NodeState;

use super::requests::{Cx, Terms};
use super::state::Wide;

impl Wide {
    pub(crate) fn read_after_lock(job: Job, cx: &mut Cx<'_>) {
        let read = Box::new(LockedRead { job, is_locked_again: false, found: None });
        Self::await_key(&read.job.admitted.clone(), WideReceiver::Read(read), cx);
    }

    /// Continues a read that has met a lock. It waits at most twice, so that a busy key does not starve it.
    pub(super) fn advance_locked_read(
        mut read: Box<LockedRead>,
        event: WideEvent,
        cx: &mut Cx<'_>,
    ) {
        let is_plain =
            |it: &StoredObject| matches!(&it.header, Header::Lww(it) if it.base.is_none());
        let quorums = cx.delivery.quorums_mut();
        match event {
            WideEvent::Ended(failed @ Outcome::Failed(_)) => {
                quorums.finish(read.job.origin, failed, cx.state);
            }
            WideEvent::Read(current)
                if read.found.is_none()
                    && read.is_locked_again
                    && current.as_ref().is_some_and(is_plain) =>
            {
                read.found = current;
                Self::await_key(&read.job.admitted.clone(), WideReceiver::Read(read), cx);
            }
            WideEvent::Read(current) => {
                // A step may have hidden the write that was found. A later plain write may be under a third lock.
                let is_of_step = current.as_ref().is_some_and(|it| !is_plain(it));
                let object = if is_of_step { current } else { read.found.or(current) };
                let reader = (read.job.origin, read.job.admitted.admitted_wall_ms);
                quorums.finish_read(reader, object.as_ref(), false, cx.state);
            }
            _ => {
                let admitted = &mut read.job.admitted;
                admitted.deadline_mono_ms = admitted.deadline(cx.state).for_second_read();
                (admitted.lock, admitted.begun) = (LockState::Unseen, cx.state.clock.last());
                let admitted = admitted.clone();
                let origin = Origin::Wide(Box::new(WideReceiver::Read(read)));
                quorums.begin_read(Job { origin, admitted }, cx.state);
            }
        }
    }

    /// Continues a write that has met a lock. It waits for the lock, and then reads its key.
    pub(super) fn advance_locked_write(
        mut write: Box<LockedWrite>,
        event: WideEvent,
        cx: &mut Cx<'_>,
    ) {
        // The write's level decides how many owners must be reachable.
        let first = &write.job.admitted;
        let admitted = AdmittedRequest { r: first.w, is_use: false, ..restarted(first, cx.state) };
        match event {
            // Other failures would claim that nothing was written.
            WideEvent::Ended(Outcome::Failed(_)) => {
                let failure = Failure::Timeout {
                    node: cx.state.own(),
                    waited_ms: first.waited_ms(cx.state.now.mono_ms),
                };
                cx.delivery.quorums_mut().finish(
                    write.job.origin,
                    Outcome::Failed(failure),
                    cx.state,
                );
            }
            WideEvent::Ended(_) if write.has_waited => {
                let origin = Origin::Wide(Box::new(WideReceiver::Write(write)));
                cx.delivery.quorums_mut().begin_read(Job { origin, admitted }, cx.state);
            }
            WideEvent::Ended(_) if cx.state.keeps(WideRule::SetWaits) => {
                write.has_waited = true;
                Self::await_key(&admitted, WideReceiver::Write(write), cx);
            }
            WideEvent::Read(Some(current)) => {
                Self::repeat_if_hidden(*write, &current, cx);
            }
            _ => cx.delivery.quorums_mut().finish(write.job.origin, write.outcome, cx.state),
        }
    }

    fn repeat_if_hidden(write: LockedWrite, current: &StoredObject, cx: &mut Cx<'_>) {
        let LockedWrite { job: Job { origin, admitted }, stored, outcome, .. } = write;
        if let (Object::Lww(version), Some(base)) = (stored.whole(), current.header.base())
            && overwrite::hides(base, version.stamp())
            && cx.state.is_plausible(base.written)
            && cx.state.keeps(WideRule::SetAgain)
        {
            cx.state.clock.observe(base.written);
            cx.state.stats.restamped += 1;
            let job = Job { origin, admitted: restarted(&admitted, cx.state) };
            let again = Object::Lww(Version { written: cx.state.stamp(), ..version });
            let again = StoredObject::new(again);
            return cx.delivery.quorums_mut().begin_write(job, again, None, cx.state);
        }
        cx.delivery.quorums_mut().finish(origin, outcome, cx.state);
    }

    /// Waits until a key is unlocked. That may take a recovery and a takeover, so the wait has two timeouts of its own.
    fn await_key(admitted: &AdmittedRequest, receiver: WideReceiver, cx: &mut Cx<'_>) {
        let (target, timeout_ms) =
            (&admitted.target, admitted.waited_ms(admitted.deadline_mono_ms).saturating_mul(2));
        let terms = Terms {
            namespace: target.namespace,
            voting: admitted.voting,
            r: Some(admitted.r),
            w: Some(admitted.w),
            timeout_ms: Some(timeout_ms),
        };
        let keys = KeySet::of(&[target.shared_key()]);
        terms.await_unlocked(&target.shared_key(), keys, u64::MAX, receiver, cx);
    }
}

/// Returns the same request with its whole timeout, as if it had just arrived.
fn restarted(admitted: &AdmittedRequest, state: &NodeState) -> AdmittedRequest {
    AdmittedRequest {
        started_mono_ms: state.now.mono_ms,
        deadline_mono_ms: state.now.mono_ms
            + u64::from(admitted.waited_ms(admitted.deadline_mono_ms)),
        begun: state.clock.last(),
        lock: LockState::Unseen,
        ..admitted.clone()
    }
}
