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
use moim_state::node_state::{Timer, Turn};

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

    fn ask(&self, id: OpId, node: NodeId, turn: &mut Turn) {
        let target = &self.admitted.target;
        let (namespace, key, wanted) = (target.namespace, target.shared_key(), self.wanted.clone());
        let budget_ms = turn.budget_ms(self.admitted.deadline_mono_ms);
        let message = CatchUpMessage::Load(id, LoadRequest { namespace, key, wanted, budget_ms });
        turn.send_plain(node, Message::CatchUp(Box::new(message)));
    }

    fn ask_owners(&mut self, id: OpId, turn: &mut Turn) {
        let groups = self.admitted.sets.voters_for(self.admitted.w, &self.admitted.centres);
        for (at, &owner) in self.admitted.owners.iter().enumerate() {
            if !turn.can_ask(owner) {
                self.votes.skip(owner, turn.why_not(owner));
            } else if self.admitted.centres.is_empty() || groups.iter().any(|it| it.has(at)) {
                self.ask(id, owner, turn);
            }
        }
    }

    fn waits_for_ring(&self, turn: &Turn) -> bool {
        is_repeated(&self.admitted, self.votes.missing().map(|(_, why)| why), turn)
    }

    /// Asks the fallbacks that the write would ask, because too few owners can take it.
    fn ask_fallbacks(&mut self, id: OpId, turn: &mut Turn) {
        loop {
            let standing = self.votes.standing();
            let fallback = |owner| {
                let is_out = |node| {
                    self.votes.has_asked(node)
                        || !turn.placement.may_be_fallback(node, owner, &self.admitted.target)
                };
                Some((Quorums::next_fallback(&self.admitted, is_out, turn)?, owner))
            };
            let found = self.votes.vacant(standing.short).find_map(fallback);
            let Some((node, owner)) = found.filter(|_| standing.shortage > 0) else { return };
            self.votes.appoint(node, owner);
            self.ask(id, node, turn);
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
        turn: &mut Turn,
    ) -> OpId {
        let is_shared = turn.store.large.is_shared(&admitted.target.data_key);
        Self::follow_ring(&mut admitted, turn);
        let (votes, wanted) =
            (votes_of(&admitted, turn), Object::Collection(wanted.clone()).encode());
        let repeat_mono_ms = admitted
            .is_fenced
            .then(|| turn.now.mono_ms + u64::from(turn.options.stand_in_after_ms));
        let mut op = LoadOp { key_id, admitted, wanted, votes, repeat_mono_ms };
        let id = turn.next_op();
        op.ask_owners(id, turn);
        let wait_ms = if expects_load && !is_shared {
            SLOW_MS
        } else {
            turn.options.stand_in_after_ms.into()
        };
        Self::check_load_at(id, wait_ms, &op, turn);
        self.operations.insert(id, Operation::Load(Box::new(op)));
        self.judge_loads(id, turn);
        id
    }

    /// Asks the owners again, if the votes still cannot suffice. The ring may have changed meanwhile.
    pub(super) fn load_anew(&mut self, id: OpId, mut op: Box<LoadOp>, turn: &mut Turn) {
        if op.votes.standing().verdict == Verdict::Impossible {
            Self::follow_ring(&mut op.admitted, turn);
            op.votes = votes_of(&op.admitted, turn);
            op.ask_owners(id, turn);
        }
        self.operations.insert(id, Operation::Load(op));
        self.judge_loads(id, turn);
    }

    /// Sets the timer that checks the operation or ends it.
    fn check_load_at(id: OpId, wait_ms: u64, op: &LoadOp, turn: &mut Turn) {
        let (at_ms, deadline_ms) = (turn.now.mono_ms + wait_ms, op.admitted.deadline_mono_ms);
        let timer = if at_ms < deadline_ms { Timer::SlowLoad(id) } else { Timer::Deadline(id) };
        turn.timers.set(at_ms.min(deadline_ms), timer);
    }

    /// Tells the owners that no write follows the operation `id`.
    pub fn release_owner_loads(id: OpId, admitted: &AdmittedRequest, turn: &mut Turn) {
        let target = &admitted.target;
        for &owner in &admitted.owners {
            if turn.can_ask(owner) {
                let message = CatchUpMessage::Release(id, target.namespace, target.shared_key());
                turn.send_plain(owner, Message::CatchUp(Box::new(message)));
            }
        }
    }

    /// Counts the answer of an owner or a fallback.
    pub(crate) fn on_load_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: WriteResult,
        turn: &mut Turn,
    ) {
        let Some(Operation::Load(op)) = self.operations.get_mut(id) else { return };
        let vote =
            if let WriteResult::Refused(why) = result { Vote::Failed(why) } else { Vote::Stored };
        if op.votes.vote(from, vote) {
            self.judge_loads(id, turn);
        }
    }

    fn judge_loads(&mut self, id: OpId, turn: &mut Turn) {
        let Some(Operation::Load(op)) = self.operations.get_mut(id) else { return };
        op.ask_fallbacks(id, turn);
        let event = match op.votes.standing().verdict {
            Verdict::Pending => return,
            Verdict::Reached => {
                turn.store.large.note_shared(&op.admitted.target.data_key);
                StepEvent::Loaded
            }
            Verdict::Impossible if op.waits_for_ring(turn) => {
                return Self::retry_for_ring(id, turn);
            }
            Verdict::Impossible => op.failure(),
        };
        self.step_events.push_back((op.key_id, event));
        self.operations.remove(id);
    }

    /// Tells a step that a load takes long, and stops waiting for the nodes that have become unreachable.
    pub fn on_slow_load(&mut self, id: OpId, turn: &mut Turn) {
        match self.operations.get_mut(id) {
            Some(Operation::Read(read)) => {
                if let (Origin::Step(key_id), true) = (&read.job.origin, read.is_fetching) {
                    self.step_events.push_back((*key_id, StepEvent::Slow));
                }
            }
            Some(Operation::Load(op)) => {
                let fallbacks = op.votes.awaited_fallbacks().map(|(node, _)| node);
                let awaited: Vec<NodeId> = op.votes.awaited().chain(fallbacks).collect();
                for node in awaited.into_iter().filter(|&node| !turn.can_ask(node)) {
                    op.votes.vote(node, Vote::Failed(turn.why_not(node)));
                }
                if op.repeat_mono_ms.is_some_and(|at_ms| at_ms <= turn.now.mono_ms) {
                    let waited_ms = u64::from(op.admitted.waited_ms(turn.now.mono_ms));
                    op.repeat_mono_ms = Some(turn.now.mono_ms + waited_ms / 4);
                    op.votes.awaited().for_each(|owner| op.ask(id, owner, turn));
                }
                // An owner that has returned is ready sooner than a fallback, which must copy the collection.
                if op.admitted.is_fenced {
                    for owner in op.votes.await_returned(|node| turn.can_ask(node)) {
                        op.ask(id, owner, turn);
                    }
                }
                self.step_events.push_back((op.key_id, StepEvent::Slow));
                Self::check_load_at(id, CHECK_MS, op, turn);
                self.judge_loads(id, turn);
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
