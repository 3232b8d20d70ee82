//! Finds out how long ago a client last read a key, for `OBJECT IDLETIME`.
//!
//! A read reaches only some of the owners, so this asks all of them and returns the shortest time.
//! Applications delete keys that seem idle, so the result must never be too high. If an owner does
//! not answer, the result is zero, because that owner may have just served a read.

use moim_core::NodeId;
use moim_protocol::api::Outcome;
use moim_protocol::message::{Message, OpId, ReadPart, ReadResult};
use moim_state::node_state::NodeState;
use moim_state::owners::Owners;

use super::{Job, Operation, Quorums};

/// A request to all owners of a key for its idle time.
#[derive(Debug)]
pub(crate) struct IdleOp {
    job: Job,
    awaited: Owners,
    /// The shortest time so far.
    seconds: u32,
}

impl IdleOp {
    pub(super) fn waits_for(&self, node: NodeId) -> bool {
        self.awaited.contains(&node)
    }
}

impl Quorums {
    pub fn begin_idle(&mut self, job: Job, state: &mut NodeState) {
        let (awaited, target) = (job.admitted.owners.clone(), job.admitted.target.clone());
        if !awaited.iter().all(|&owner| state.can_ask(owner)) {
            return self.finish(job.origin, Outcome::Idle { seconds: 0 }, state);
        }
        let deadline_mono_ms = job.admitted.deadline_mono_ms;
        let question = IdleOp { job, awaited: awaited.clone(), seconds: u32::MAX };
        let op = self.register(deadline_mono_ms, Operation::Idle(Box::new(question)), state);
        let (namespace, budget_ms) = (target.namespace, state.budget_ms(deadline_mono_ms));
        for owner in awaited {
            let (key, want) = (target.shared_key(), ReadPart::Idle);
            state.send_plain(
                owner,
                Message::Read { op, namespace, key, want, is_use: false, budget_ms },
            );
        }
    }

    /// Records an owner's reply or failure.
    pub(super) fn idle_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: &ReadResult,
        state: &mut NodeState,
    ) {
        let Some(Operation::Idle(op)) = self.operations.get_mut(id) else { return };
        op.awaited.retain(|owner| *owner != from);
        op.seconds =
            if let ReadResult::Idle { seconds } = result { op.seconds.min(*seconds) } else { 0 };
        if op.awaited.is_empty()
            && let Some(Operation::Idle(op)) = self.operations.remove(id)
        {
            self.end_idle(*op, state);
        }
    }

    pub(super) fn end_idle(&mut self, op: IdleOp, state: &mut NodeState) {
        let seconds = if op.awaited.is_empty() { op.seconds } else { 0 };
        self.finish(op.job.origin, Outcome::Idle { seconds }, state);
    }
}
