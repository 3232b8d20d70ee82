//! Delivers hints to an owner once it is reachable again. The oldest hints go first, a few at a
//! time, paced by the rate limiter for background work. A failed delivery is retried with
//! exponential back-off. For an owner in another data centre, the replies pace the hints too.

use bytes::Bytes;
use moim_core::NodeId;
use moim_protocol::api::{BatchId, ReplicaError};
use moim_protocol::message::{Message, WriteResult};
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::status::background::Reason;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::node_state::{NodeState, Timer};
use moim_state::rate_limiter::Grant;
use moim_storage::{Family, Write};

use super::Delivery;
use crate::link_window::{WRITES, Window};
use crate::replica::{Replica, Work};

/// So many times more hints than usual may be in flight to another data centre.
const REMOTE_FACTOR: usize = 16;

/// A hinted object that is being sent to an owner.
#[derive(Clone, Debug)]
pub struct HintTransfer {
    pub(crate) owner: NodeId,
    pub(crate) target: Target,
    generation: u64,
    /// The bytes that it holds of a remote owner's window, and since when.
    reserved: Option<(u64, u64)>,
}

impl Replica {
    pub(crate) fn hand_off_later(&mut self, owner: NodeId, wait_ms: u32, state: &mut NodeState) {
        let at = state.now.mono_ms + u64::from(wait_ms);
        if self.hints.arm(owner, at) {
            state.timers.set(at, Timer::HandOff(owner));
        }
    }

    /// Handles the timer for delivering the hints of `owner`.
    pub fn on_handoff_due(&mut self, owner: NodeId, state: &mut NodeState) {
        self.hints.disarm(owner, state.now.mono_ms);
        self.hand_off(owner, state);
    }

    /// Sends the next hints for `owner`, if it is reachable.
    pub(crate) fn hand_off(&mut self, owner: NodeId, state: &mut NodeState) {
        debug_assert_ne!(owner, state.own(), "a node cannot hand off to itself");
        if self.hints.count_for(owner) == 0 {
            return;
        }
        if !state.can_ask(owner) {
            return self.hand_off_later(owner, state.options.task_retry_max_ms, state);
        }
        let is_remote = state.remote_region_of(owner).is_some();
        let in_flight_max =
            state.options.hints_in_flight_max * if is_remote { REMOTE_FACTOR } else { 1 };
        while self.hint_windows.get(&owner).is_none_or(Window::is_open) {
            let Some(next) = self.hints.next(owner, in_flight_max) else { return };
            let Some(target) = state.placement.target_of(&next.key) else { return };
            // A large collection may be offered several times, while its owner fetches it only once.
            let bytes = next.bytes.min(PAIR_BYTES_MAX);
            let granted = state.rate_limiter.grant(state.now.mono_ms, Reason::Hint, bytes);
            if let Grant::Wait(wait_ms) = granted {
                return self.hand_off_later(owner, wait_ms, state);
            }
            self.hints.take_off(owner);
            let reserved = is_remote.then_some((bytes, state.now.mono_ms));
            let handoff = HintTransfer { owner, target, generation: next.generation, reserved };
            if state.has_bug(Mutation::DropHints) {
                // The deliberate bug drops the hint without sending it.
                self.hints.land(owner);
                self.work(Work::Release { target: handoff.target }, state);
                continue;
            }
            if let Some((bytes, mono_ms)) = reserved {
                let window = self.hint_windows.entry(owner).or_insert_with(|| Window::new(WRITES));
                window.reserve(bytes, mono_ms);
            }
            self.work(Work::HandOff(handoff), state);
        }
    }

    /// Sends a hinted object that is now in memory, as soon as it is durable on this node.
    pub(crate) fn send_hint(
        &mut self,
        mut handoff: HintTransfer,
        stored: Option<StoredObject>,
        batch: BatchId,
        state: &mut NodeState,
    ) {
        let key = handoff.target.data_key.clone();
        let (Some(stored), Some(generation)) = (stored, self.hints.generation(&key)) else {
            // The hint has ended in the meantime.
            return self.handed_over(&handoff, state);
        };
        handoff.generation = generation;
        let (owner, budget_ms) = (handoff.owner, state.options.request_timeout_ms);
        let (namespace, user_key) = (handoff.target.namespace, handoff.target.shared_key());
        let op = self.register(Delivery::Hint(handoff), state);
        let object = stored.encoded;
        let message = Message::Write { op, namespace, key: user_key, object, budget_ms };
        state.send(owner, batch, message);
    }

    /// Handles an owner's reply to a hint.
    pub(super) fn on_hint_reply(
        &mut self,
        handoff: &HintTransfer,
        result: &WriteResult,
        state: &mut NodeState,
    ) {
        if let Some((window, (bytes, sent_ms))) = self.window_of(handoff) {
            window.on_reply(
                bytes,
                sent_ms,
                state.now.mono_ms,
                state.options.tasks_in_flight_bytes_max,
            );
        }
        match result {
            // An owner that rejects the version as forgotten knows that it was replaced.
            WriteResult::Stored
            | WriteResult::Superseded { .. }
            | WriteResult::Refused(ReplicaError::Forgotten) => self.handed_over(handoff, state),
            WriteResult::Refused(_) => self.handoff_failed(handoff, state),
        }
    }

    fn window_of(&mut self, handoff: &HintTransfer) -> Option<(&mut Window, (u64, u64))> {
        self.hint_windows.get_mut(&handoff.owner).zip(handoff.reserved)
    }

    fn handed_over(&mut self, handoff: &HintTransfer, state: &mut NodeState) {
        if let Some((window, (bytes, _))) = self.window_of(handoff) {
            window.release(bytes);
        }
        let HintTransfer { owner, target, generation, .. } = handoff;
        let owners = state.placement.handoff_targets(target);
        let next = self.hints.acknowledge(*owner, &target.data_key, *generation, &owners);
        if next.is_empty() {
            self.work(Work::Release { target: target.clone() }, state);
        }
        for owner in next {
            self.hand_off(owner, state);
        }
        self.hand_off(*owner, state);
    }

    /// Schedules a retry after the owner rejected a hint or did not answer.
    pub(crate) fn handoff_failed(&mut self, handoff: &HintTransfer, state: &mut NodeState) {
        if let Some((window, (bytes, sent_ms))) = self.window_of(handoff) {
            window.shrink(sent_ms, state.now.mono_ms);
            window.release(bytes);
        }
        let wall_ms = state.now.wall_ms;
        let failures = self.hints.fail(handoff.owner, &handoff.target.data_key, wall_ms);
        let doublings = failures.clamp(1, 10) - 1;
        let wait_ms = state.options.task_retry_ms.saturating_mul(1 << doublings);
        self.hand_off_later(handoff.owner, wait_ms.min(state.options.task_retry_max_ms), state);
    }

    /// Offers an object to all owners again, because the read that precedes its removal failed.
    pub(crate) fn release_failed(&mut self, target: &Target, state: &mut NodeState) {
        let owners = state.placement.handoff_targets(target);
        self.hints.reopen(&target.data_key, &owners);
        for owner in owners {
            self.hand_off_later(owner, state.options.task_retry_max_ms, state);
        }
    }

    /// Removes a hint and leaves its object untouched.
    pub(super) fn forget_hint(&mut self, key: &Bytes, state: &mut NodeState) {
        self.hints.forget(key);
        state.store.write(Write::Delete { family: Family::Hints, key: key.clone() });
    }

    /// Removes a hint if every current owner has the latest state of the object. The object is
    /// removed too, unless this node is an owner.
    pub(crate) fn release(&mut self, target: &Target, state: &mut NodeState) {
        let (key, owners, handoff_targets) = (
            &target.data_key,
            state.placement.owners_of(target),
            state.placement.handoff_targets(target),
        );
        let dropped = state.has_bug(Mutation::DropHints);
        // A namespace that is no longer defined has no owners. Keep its data.
        if owners.is_empty() || !(dropped || self.hints.is_discharged(key, &handoff_targets)) {
            return;
        }
        self.forget_hint(key, state);
        state.stats.hints_delivered += 1;
        if !owners.contains(&state.own()) {
            state.epochs.forget(key);
            state.store.remove(key);
        }
    }
}
