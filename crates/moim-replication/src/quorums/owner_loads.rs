//! Lets W owners load a large collection before a step changes it.
//!
//! A replica needs the elements to apply a write. If it loaded them only when the write arrived, a slow load would fail the
//! request although the write takes effect, and a popped job would reach no client. So the step first asks the owners to
//! load the collection and to hold it. The owners and fallbacks count as they do for the write. If too few are ready in
//! time, the step fails before it has run.

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::{Collection, Object};
use moim_core::quorum::Verdict;
use moim_protocol::api::{Intent, ReplicaError};
use moim_protocol::message::{CatchUpMessage, LoadRequest, Message, OpId, WriteResult};
use moim_state::admitted::{AdmittedRequest, unavailable};
use moim_state::node_state::{NodeState, Timer};

use super::ring_retries::is_repeated;
use super::votes::{Vote, Votes};
use super::write::votes_of;
use super::{Operation, Origin, Quorums, StepEvent, StepKeyId};

/// A step lets other requests go first when a load has taken this many milliseconds.
pub const SLOW_MS: u64 = 50;

/// The interval at which the owners that have not answered are checked, in milliseconds.
const CHECK_MS: u64 = 100;

/// The owners are loading one collection.
#[derive(Debug)]
pub(crate) struct LoadOp {
    key_id: StepKeyId,
    admitted: AdmittedRequest,
    wanted: bytes::Bytes,
    votes: Votes,
    /// When the request is repeated, in case that it was lost.
    repeat_mono_ms: Option<u64>,
}

impl LoadOp {
    pub(super) fn begun(&self) -> Hlc {
        self.admitted.begun
    }

    pub(super) fn waits_for(&self, node: NodeId) -> bool {
        self.votes.waits_for(node)
    }

    fn ask(&self, id: OpId, node: NodeId, state: &mut NodeState) {
        let target = &self.admitted.target;
        let (namespace, key, wanted) = (target.namespace, target.shared_key(), self.wanted.clone());
        let budget_ms = state.budget_ms(self.admitted.deadline_mono_ms);
        let message = CatchUpMessage::Load(id, LoadRequest { namespace, key, wanted, budget_ms });
        state.send_plain(node, Message::CatchUp(Box::new(message)));
    }

    fn ask_owners(&mut self, id: OpId, state: &mut NodeState) {
        let groups = self.admitted.sets.voters_for(self.admitted.w, &self.admitted.centres);
        for (at, &owner) in self.admitted.owners.iter().enumerate() {
            if !state.can_ask(owner) {
                self.votes.skip(owner, state.why_not(owner));
            } else if self.admitted.centres.is_empty() || groups.iter().any(|it| it.has(at)) {
                self.ask(id, owner, state);
            }
        }
    }

    fn waits_for_ring(&self, state: &NodeState) -> bool {
        is_repeated(&self.admitted, self.votes.missing().map(|(_, why)| why), state)
    }

    /// Asks the fallbacks that the write would ask, because too few owners can take it.
    fn ask_fallbacks(&mut self, id: OpId, state: &mut NodeState) {
        loop {
            let standing = self.votes.standing();
            let fallback = |owner| {
                let is_out = |node| {
                    self.votes.has_asked(node)
                        || !state.placement.may_be_fallback(node, owner, &self.admitted.target)
                };
                Some((Quorums::next_fallback(&self.admitted, is_out, state)?, owner))
            };
            let found = self.votes.vacant(standing.short).find_map(fallback);
            let Some((node, owner)) = found.filter(|_| standing.shortage > 0) else { return };
            self.votes.appoint(node, owner);
            self.ask(id, node, state);
        }
    }

    /// The event of a step whose owners are not ready. The step has not run, so the failure is that of a read.
    fn failure(&self) -> StepEvent {
        let counts = (self.votes.needed(), self.votes.got());
        StepEvent::Ended(unavailable(Intent::Read, self.admitted.w, counts, self.votes.missing()))
    }
}

impl Quorums {
    /// Asks the owners to load the state `wanted` of the request's key. Returns the operation that the step must wait
    /// for. `expects_load` says whether a late answer probably means a load.
    pub fn begin_owner_loads(
        &mut self,
        key_id: StepKeyId,
        mut admitted: AdmittedRequest,
        wanted: &Collection,
        expects_load: bool,
        state: &mut NodeState,
    ) -> OpId {
        let is_shared = state.store.large.is_shared(&admitted.target.data_key);
        Self::follow_ring(&mut admitted, state);
        let (votes, wanted) =
            (votes_of(&admitted, state), Object::Collection(wanted.clone()).encode());
        let repeat_mono_ms = admitted
            .is_fenced
            .then(|| state.now.mono_ms + u64::from(state.options.stand_in_after_ms));
        let mut op = LoadOp { key_id, admitted, wanted, votes, repeat_mono_ms };
        let id = state.next_op();
        op.ask_owners(id, state);
        let wait_ms = if expects_load && !is_shared {
            SLOW_MS
        } else {
            state.options.stand_in_after_ms.into()
        };
        Self::check_load_at(id, wait_ms, &op, state);
        self.operations.insert(id, Operation::Load(Box::new(op)));
        self.judge_loads(id, state);
        id
    }

    /// Asks the owners again, if the votes still cannot suffice. The ring may have changed meanwhile.
    pub(super) fn load_anew(&mut self, id: OpId, mut op: Box<LoadOp>, state: &mut NodeState) {
        if op.votes.standing().verdict == Verdict::Impossible {
            Self::follow_ring(&mut op.admitted, state);
            op.votes = votes_of(&op.admitted, state);
            op.ask_owners(id, state);
        }
        self.operations.insert(id, Operation::Load(op));
        self.judge_loads(id, state);
    }

    /// Sets the timer that checks the operation or ends it.
    fn check_load_at(id: OpId, wait_ms: u64, op: &LoadOp, state: &mut NodeState) {
        let (at_ms, deadline_ms) = (state.now.mono_ms + wait_ms, op.admitted.deadline_mono_ms);
        let timer = if at_ms < deadline_ms { Timer::SlowLoad(id) } else { Timer::Deadline(id) };
        state.timers.set(at_ms.min(deadline_ms), timer);
    }

    /// Tells the owners that no write follows the operation `id`.
    pub fn release_owner_loads(id: OpId, admitted: &AdmittedRequest, state: &mut NodeState) {
        let target = &admitted.target;
        for &owner in &admitted.owners {
            if state.can_ask(owner) {
                let message = CatchUpMessage::Release(id, target.namespace, target.shared_key());
                state.send_plain(owner, Message::CatchUp(Box::new(message)));
            }
        }
    }

    /// Counts the answer of an owner or a fallback.
    pub(crate) fn on_load_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: WriteResult,
        state: &mut NodeState,
    ) {
        let Some(Operation::Load(op)) = self.operations.get_mut(id) else { return };
        let vote =
            if let WriteResult::Refused(why) = result { Vote::Failed(why) } else { Vote::Stored };
        if op.votes.vote(from, vote) {
            self.judge_loads(id, state);
        }
    }

    fn judge_loads(&mut self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Load(op)) = self.operations.get_mut(id) else { return };
        op.ask_fallbacks(id, state);
        let event = match op.votes.standing().verdict {
            Verdict::Pending => return,
            Verdict::Reached => {
                state.store.large.note_shared(&op.admitted.target.data_key);
                StepEvent::Loaded
            }
            Verdict::Impossible if op.waits_for_ring(state) => {
                return Self::retry_for_ring(id, state);
            }
            Verdict::Impossible => op.failure(),
        };
        self.step_events.push_back((op.key_id, event));
        self.operations.remove(id);
    }

    /// Tells a step that a load takes long, and stops waiting for the nodes that have become unreachable.
    pub fn on_slow_load(&mut self, id: OpId, state: &mut NodeState) {
        match self.operations.get_mut(id) {
            Some(Operation::Read(read)) => {
                if let (Origin::Step(key_id), true) = (&read.job.origin, read.is_fetching) {
                    self.step_events.push_back((*key_id, StepEvent::Slow));
                }
            }
            Some(Operation::Write(op)) => {
                self.step_events.extend(op.waiting_step().map(|it| (it, StepEvent::Slow)));
            }
            Some(Operation::Load(op)) => {
                let fallbacks = op.votes.awaited_fallbacks().map(|(node, _)| node);
                let awaited: Vec<NodeId> = op.votes.awaited().chain(fallbacks).collect();
                for node in awaited.into_iter().filter(|&node| !state.can_ask(node)) {
                    op.votes.vote(node, Vote::Failed(state.why_not(node)));
                }
                if op.repeat_mono_ms.is_some_and(|at_ms| at_ms <= state.now.mono_ms) {
                    let waited_ms = u64::from(op.admitted.waited_ms(state.now.mono_ms));
                    op.repeat_mono_ms = Some(state.now.mono_ms + waited_ms / 4);
                    op.votes.awaited().for_each(|owner| op.ask(id, owner, state));
                }
                // An owner that has returned is ready sooner than a fallback, which must copy the collection.
                if op.admitted.is_fenced {
                    for owner in op.votes.await_returned(|node| state.can_ask(node)) {
                        op.ask(id, owner, state);
                    }
                }
                self.step_events.push_back((op.key_id, StepEvent::Slow));
                Self::check_load_at(id, CHECK_MS, op, state);
                self.judge_loads(id, state);
            }
            _ => {}
        }
    }

    /// Fails the step. An owner that is loading has not failed, so the timeout does not count against it.
    pub(super) fn load_deadline(&mut self, mut op: LoadOp) {
        op.votes.close(&ReplicaError::CatchUp);
        self.note_step(op.key_id, op.failure());
    }
}
