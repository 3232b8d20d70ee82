//! Handles the requests that a coordinator submits to a group.
//!
//! An owner queues one for its next batch, relays it to the leader, or answers it from
//! its own copy if it carries a token.

use std::collections::VecDeque;
use std::sync::Arc;

use moim_commands::program::ScriptEngine;
use moim_core::NodeId;
use moim_core::maps::SlabMap;
use moim_core::object::Collection;
use moim_protocol::api::{Action, Failure, NotReady, Queue};
use moim_protocol::consensus::{Answer, ConsensusMessage, Route, Submission};
use moim_protocol::message::{Message, OpId};
use moim_protocol::rule::Rule;
use moim_protocol::target::Asker;
use moim_state::node_state::{NOTHING, NodeState};
use moim_state::wanted::Wanted;

use super::Consensus;
use super::batch::{Batch, Progress};
use super::group::Group;
use super::shared::{Context, answer_after};

/// An attempt is refused this many milliseconds before its deadline, which covers two ticks and the way back.
pub(super) const RETURN_MS: u64 = 75;

/// An attempt that waits for its answer.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) asker: Asker,
    pub(super) submission: Submission,
    /// Whether this node has proposed the request, so that it cannot be refused any more.
    pub(super) was_proposed: bool,
    /// Whether the request is a watch that has already waited.
    pub(super) has_waited: bool,
    /// Whether a slow load has ended during this attempt or just before it.
    pub(super) follows_load: bool,
    /// The large collections that were loaded for the request. They stay in memory until it ends.
    pub(super) kept: Option<Arc<[Collection]>>,
    /// The large collections that the request has asked for in an earlier batch.
    pub(super) wanted: Wanted,
}

impl Waiter {
    pub(super) fn action(&self) -> Option<&Action> {
        self.submission.request.as_ref().map(|request| &request.action)
    }

    pub(super) fn is_read(&self) -> bool {
        self.action().is_none_or(Action::is_read)
    }

    /// The node that the request's client is connected to.
    pub(super) fn client_node(&self) -> NodeId {
        if let Route::Relayed(node) = self.submission.route { node } else { self.asker.node }
    }

    pub(super) fn answer(self, answer: Answer, state: &mut NodeState) {
        answer_after(NOTHING, (self.asker.node, self.asker.op), answer, state);
    }

    /// Sends an answer which says that the attempt has done nothing, unless that is not certain.
    pub(super) fn refuse(self, answer: Answer, state: &mut NodeState) {
        let answer = if self.was_proposed { Answer::Unknown } else { answer };
        self.answer(answer, state);
    }
}

/// The attempts that this node has relayed, each with its sender and its leader.
#[derive(Debug, Default)]
pub(super) struct Relays(SlabMap<OpId, (Asker, NodeId)>);

impl Relays {
    /// Ends the attempts whose leader is unreachable or whose time is over.
    pub(super) fn end_lost(&mut self, state: &mut NodeState) {
        let is_lost = |(asker, leader): &(Asker, NodeId)| {
            !state.can_ask(*leader) || asker.until_mono_ms <= state.now.mono_ms
        };
        let lost: Vec<_> = self.0.remove_if(|_, relay| is_lost(relay)).collect();
        for (_, (asker, _)) in lost {
            answer_after(NOTHING, (asker.node, asker.op), Answer::Unknown, state);
        }
    }
}

impl Consensus {
    /// Handles an attempt.
    pub fn on_submit(
        &mut self,
        from: NodeId,
        op: OpId,
        submission: Submission,
        state: &mut NodeState,
    ) {
        state.stats.replica_requests += 1;
        let (asker, place) = (state.asker(from, op, submission.budget_ms), submission.place);
        let waiter = Waiter {
            asker,
            submission,
            was_proposed: false,
            has_waited: false,
            follows_load: false,
            kept: None,
            wanted: Wanted::default(),
        };
        match self.with_group(place, state, |group, cx| group.on_submit(waiter, cx)) {
            None => answer_after(NOTHING, (from, op), Answer::Refused, state),
            Some(None) => {}
            Some(Some((_, waiter))) if self.relays.0.len() >= state.options.operations_max => {
                waiter.refuse(Answer::Refused, state);
            }
            Some(Some((leader, waiter))) => {
                let (op, budget_ms) = (state.next_op(), state.budget_ms(asker.until_mono_ms));
                self.relays.0.insert(op, (asker, leader));
                let submission =
                    Submission { route: Route::Relayed(from), budget_ms, ..waiter.submission };
                let message = ConsensusMessage::Submit(op, submission);
                state.send_plain(leader, Message::Consensus(Box::new(message)));
            }
        }
    }

    /// Passes on the answer to a relayed attempt. Returns any other answer.
    pub fn on_answer(&mut self, op: OpId, answer: Answer, state: &mut NodeState) -> Option<Answer> {
        let Some((asker, _)) = self.relays.0.remove(&op) else { return Some(answer) };
        answer_after(NOTHING, (asker.node, asker.op), answer, state);
        None
    }

    /// Makes the clients that wait for keys on this node ask again, because some groups have another leader.
    pub fn renew_wake_ups(&mut self, state: &mut NodeState) {
        self.shared.wake_ups.wake_all(state);
    }

    /// Ends the relayed attempts whose leader has just been lost.
    pub fn give_up_relays(&mut self, state: &mut NodeState) {
        self.relays.end_lost(state);
    }
}

impl Group {
    /// Takes an attempt. Returns it with the leader if it must be relayed.
    fn on_submit(&mut self, waiter: Waiter, cx: &mut Context<'_>) -> Option<(NodeId, Waiter)> {
        let state = &mut *cx.state;
        let key = waiter.submission.request.as_ref().map(|request| &request.key);
        let partition = key.and_then(|key| state.placement.partition_of(self.place.namespace, key));
        let limit = state.options.updates_per_slot_max;
        let local = self.local.as_ref().map_or(0, |local| local.len());
        if partition.is_some_and(|partition| partition != self.place.partition) {
            waiter.refuse(Answer::Rejected(Failure::NotReady(NotReady::Switching)), state);
        } else if self.queue.len() + self.parked.len() + local + self.loads.waiters() >= limit {
            let failure = Failure::Overloaded { queue: Queue::UpdatesPerSlot, limit: limit as u64 };
            waiter.refuse(Answer::Rejected(failure), state);
        } else if let Route::Local(stamp) = waiter.submission.route {
            let is_fresh = self.hard.applied.time >= stamp || !state.keeps(Rule::TokenReached);
            self.read_locally(waiter, is_fresh, cx);
        } else if let (Route::Direct, None) = (waiter.submission.route, &self.lead)
            && let Some(leader) = self.leader_before(state.own(), state)
        {
            return Some((leader, waiter));
        } else if !state.keeps(Rule::FreshConfirmations) && self.may_join_confirmation(&waiter) {
            self.read_locally(waiter, true, cx);
        } else {
            self.queue.push_back(Waiter { follows_load: self.loads.is_recent(state), ..waiter });
            cx.shared.wake(self.place);
        }
        None
    }

    fn may_join_confirmation(&mut self, waiter: &Waiter) -> bool {
        let is_plain_read = waiter.action().is_some_and(|it| it.is_read() && it.watch().is_none());
        is_plain_read && self.lead.as_mut().and_then(|lead| lead.confirmation_mut()).is_some()
    }

    pub(super) fn read_locally(&mut self, waiter: Waiter, is_fresh: bool, cx: &mut Context<'_>) {
        if !is_fresh || !self.has_keys() || !waiter.is_read() || waiter.action().is_none() {
            return waiter.refuse(Answer::Refused, cx.state);
        }
        let (place, state) = (self.place, self.hard.applied);
        let local = self.local.get_or_insert_with(|| Box::new(Batch::local(place, state, cx)));
        local.take(&mut VecDeque::from([waiter]), cx);
        cx.shared.wake(place);
    }

    /// Answers the reads with a token whose keys are in memory.
    pub(super) fn serve_local_reads(
        &mut self,
        scripts: &mut dyn ScriptEngine,
        cx: &mut Context<'_>,
    ) {
        let Some(mut local) = self.local.take() else { return };
        let voters = self.voters(cx.state);
        let now_ms = cx.state.now.wall_ms;
        let progress = local.run((&self.log, &voters), now_ms, scripts, cx);
        local.take_lacks().into_iter().for_each(|lack| self.load(lack, cx));
        for (waiter, answer) in local.take_answers() {
            // Only the deliberate bug sends a read here that has no token.
            let has_token = matches!(waiter.submission.route, Route::Local(_));
            match self.lead.as_mut().and_then(|lead| lead.confirmation_mut()) {
                _ if has_token => waiter.answer(answer, cx.state),
                Some(proposal) => proposal.answers.push((waiter, answer)),
                None => waiter.refuse(Answer::Refused, cx.state),
            }
        }
        self.local = Some(local);
        match progress {
            Progress::Waits | Progress::Computes => {}
            Progress::Ended => self.restart_local_reads(cx),
            Progress::Failed => self.refuse_local_reads(cx.state),
        }
    }

    /// Starts the reads with a token again, because the keys that they have loaded may have changed.
    pub(super) fn restart_local_reads(&mut self, cx: &mut Context<'_>) {
        for waiter in self.local.take().into_iter().flat_map(|local| local.into_waiters()) {
            // A read that is overtaken twice goes to the leader.
            let is_first_time = !waiter.has_waited;
            self.read_locally(Waiter { has_waited: true, ..waiter }, is_first_time, cx);
        }
    }

    fn refuse_local_reads(&mut self, state: &mut NodeState) {
        for waiter in self.local.take().into_iter().flat_map(|local| local.into_waiters()) {
            waiter.refuse(Answer::Refused, state);
        }
    }

    /// Refuses everything that waits here, because this owner is about to drop its keys.
    pub(super) fn refuse_all(&mut self, cx: &mut Context<'_>) {
        self.resign(cx);
        self.loads.refuse_all(cx.state);
        self.refuse_local_reads(cx.state);
        for (_, waiter) in std::mem::take(&mut self.watchers) {
            waiter.refuse(Answer::Refused, cx.state);
        }
    }

    /// Refuses the queued attempts that are close to their deadline, so that their clients learn that nothing was done.
    pub(super) fn drop_expired_requests(&mut self, state: &mut NodeState) {
        let until_ms = state.now.mono_ms + RETURN_MS;
        while let Some(waiter) = self.queue.pop_front_if(|it| it.asker.until_mono_ms <= until_ms) {
            let (owners, reachable) = self.voters(state).reach(state);
            waiter.refuse(Answer::Rejected(Failure::NoQuorum { owners, reachable }), state);
        }
    }
}
