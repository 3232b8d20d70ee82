//! Takes a request in a consistent namespace to the leader of its group.
//!
//! The request goes to the first reachable owner. If that owner refuses, disconnects or stays silent, the same request
//! goes to the next one, until the deadline. The leader recognises a request that has already run. The client is told
//! that a write was not done only if every attempt was refused.

use std::sync::Arc;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::{Collection, Context, Header};
use moim_core::quorum::Level;
use moim_protocol::api::{
    Action, Effect, Failure, Found, Intent, NotReady, Outcome, ReplicaError, Request, RequestId,
};
use moim_protocol::consensus::{Answer, ConsensusMessage, Reply, Route, Submission};
use moim_protocol::consistent::Token;
use moim_protocol::message::{Message, OpId};
use moim_protocol::rule::{Rule, Safeguard};
use moim_protocol::stored::StoredObject;
use moim_replication::quorums::{Job, Quorums};
use moim_state::admitted::unavailable;
use moim_state::node_state::{Deadline, NodeState, Task, Timer};
use moim_state::owners::{OwnerSets, Owners, majority};

use super::leaders;
use super::{Delivery, Operation};

/// How often a request checks that its owner is still reachable, in milliseconds.
const CHECK_MS: u64 = 100;

/// A request is sent again if it has no answer after this many milliseconds. The time doubles with each repetition.
const RESEND_MS: u64 = 400;

/// The pause after all owners have refused a request, in milliseconds.
const PAUSE_MS: u64 = 25;

/// A request's stamp is this many milliseconds behind the clock, so that a leader with a slightly slower clock accepts it.
const STAMP_LAG_MS: u64 = 250;

/// A request on its way to a leader. Each attempt has its own operation id.
#[derive(Debug)]
pub(crate) struct SubmissionOp {
    pub(super) job: Job,
    submission: Submission,
    purpose: Purpose,
    state: State,
    /// When the current attempt was sent.
    sent_mono_ms: u64,
    /// The owners that have been asked since the last pause.
    asked: Owners,
    /// Whether the deadline may move. The submission of a listing has no request that says so.
    is_patient: bool,
    /// Whether an attempt may have been proposed.
    is_in_doubt: bool,
    /// Whether an owner has answered that its log does not reach the position of a watch.
    has_gap: bool,
    /// The owners whose logs do not reach back to an attempt that is in doubt.
    too_short: Owners,
    resends: u32,
    restamps: u32,
    /// How often the deadline has been extended.
    extensions: u8,
}

/// The use that is made of the leader's reply.
#[derive(Debug)]
enum Purpose {
    Reply,
    /// A large collection must come with its elements.
    Elements,
    /// This listing is read from the leader's disk.
    Listing(Action),
}

#[derive(Debug)]
enum State {
    /// The request waits for this owner, and is sent again at this time.
    Sent(NodeId, u64),
    Paused,
    /// The read has ended at this time of the log and of the group's clock, and waits for elements.
    Fetching(Hlc, u64),
}

impl SubmissionOp {
    pub(super) fn waits_for(&self, node: NodeId) -> bool {
        matches!(self.state, State::Sent(owner, _) if owner == node)
    }

    /// Records that the current attempt has ended without a refusal.
    fn doubt(&mut self, state: &NodeState) {
        let writes = self.submission.request.as_ref().is_some_and(|it| !it.action.is_read());
        self.is_in_doubt |= writes && state.keeps(Rule::Doubt);
    }

    /// Gives a write that may have run more time, if its group is only slow. A timeout that the client has set is exact.
    /// Returns whether the request goes on.
    fn extend(&mut self, state: &NodeState) -> bool {
        let (owners, reachable) = self.reach(state);
        let goes_on = self.is_in_doubt
            && self.extensions < Deadline::GRACE_TIMEOUTS_MAX
            && self.submission.request.as_ref().is_some_and(|it| it.timeout_ms.is_none())
            && reachable >= majority(owners)
            && state.admission().is_ok();
        if goes_on {
            self.job.admitted.deadline_mono_ms = self.job.admitted.deadline(state).for_retry();
            (self.extensions, self.asked) = (self.extensions + 1, Owners::new());
        }
        goes_on
    }

    /// Gives a request more time if a ring change has delayed it. Returns whether it goes on.
    fn waits_for_ring(&mut self, state: &NodeState) -> bool {
        let admitted = &mut self.job.admitted;
        let goes_on =
            state.are_owners_settling(admitted) && admitted.wait_for_ring(self.is_patient, state);
        if goes_on {
            self.asked.clear();
        }
        goes_on
    }

    /// Like [`Self::waits_for_ring`], but the request goes on only with a later deadline. A retry
    /// just before the deadline could turn a rejection into an unknown outcome.
    fn extend_for_ring(&mut self, state: &NodeState) -> bool {
        let before_ms = self.job.admitted.deadline_mono_ms;
        self.waits_for_ring(state) && self.job.admitted.deadline_mono_ms > before_ms
    }

    /// The number of current owners, and of those that this node can reach.
    fn reach(&self, state: &NodeState) -> (u8, u8) {
        let admitted = &self.job.admitted;
        let owners = admitted.owners.iter().take(usize::from(admitted.sets.in_force));
        let reachable = owners.filter(|&&owner| state.can_ask(owner)).count();
        (admitted.sets.in_force, u8::try_from(reachable).unwrap_or(u8::MAX))
    }

    /// The next owner to ask. A read from any copy prefers this node, and then its data centre.
    fn next_owner(&self, state: &NodeState) -> Option<NodeId> {
        let owners = self.job.admitted.owners.iter().copied();
        let owners = owners.filter(|it| state.can_ask(*it) && !self.asked.contains(it));
        if !matches!(self.submission.route, Route::Local(_)) {
            return owners.min_by_key(|&it| {
                leaders::is_bypassed(it, &self.job.admitted, state)
                    && state.keeps(Safeguard::BypassInGroups)
            });
        }
        let centre = |node| Some(&state.record()?.member(node)?.member.dc);
        owners.min_by_key(|&it| (it != state.own(), centre(it) != centre(state.own())))
    }

    /// The peer that has the current attempt, if the request may leave it when it stalls.
    fn replaceable_leader(&self, state: &NodeState) -> Option<NodeId> {
        let State::Sent(owner, _) = self.state else { return None };
        let may_leave = owner != state.own()
            && self.submission.route == Route::Direct
            && self.submission.request.as_ref().is_none_or(|it| leaders::is_brief(&it.action));
        may_leave.then_some(owner)
    }

    /// Whether the current attempt should be given up, because its leader is bypassed and the next owner is not.
    pub(super) fn needs_other_route(&self, state: &NodeState) -> bool {
        let leaves =
            |it| leaders::should_leave(it, || self.next_owner(state), &self.job.admitted, state);
        self.replaceable_leader(state).is_some_and(leaves) && state.keeps(Safeguard::BypassInGroups)
    }

    /// When the request next checks on its owner. The first checks come early, so that they find a stalled leader.
    fn check_mono_ms(&self, state: &NodeState) -> u64 {
        let now_ms = state.now.mono_ms;
        let early_ms = |_| leaders::next_probe_ms(self.sent_mono_ms, state);
        now_ms + self.replaceable_leader(state).map_or(CHECK_MS, early_ms).min(CHECK_MS)
    }
}

impl Delivery {
    /// Handles a client's request that any owner may answer once it has reached `token`.
    pub fn on_request_after(
        &mut self,
        id: RequestId,
        request: Request,
        token: Token,
        state: &mut NodeState,
    ) {
        let partition = state.placement.partition_of(request.namespace, &request.key);
        let applies = token.namespace == request.namespace.0
            && partition.is_some_and(|partition| partition.get() == token.partition);
        self.fresh_after = applies.then_some(token.stamp);
        self.on_request(id, request, state);
        self.fresh_after = None;
    }

    /// Starts a request in a consistent namespace.
    pub(super) fn submit(&mut self, job: Job, request: Request, state: &mut NodeState) {
        let is_read = request.action.is_read();
        let is_patient = request.is_patient(&state.options);
        let is_local = is_read && request.action.is_of_key() && request.action.watch().is_none();
        let route = self.fresh_after.filter(|_| is_local).map_or(Route::Direct, Route::Local);
        let (purpose, action) = match request.action {
            Action::Peek => (Purpose::Reply, Some(Action::Get)),
            Action::Fetch => (Purpose::Elements, Some(Action::Get)),
            action if action.is_of_key() => (Purpose::Reply, Some(action)),
            listing => (Purpose::Listing(listing), None),
        };
        let submission = Submission {
            place: job.admitted.target.place(),
            id: self.next_request_key(state),
            stamp: Hlc::from_millis(state.now.wall_ms.saturating_sub(STAMP_LAG_MS)).next(),
            request: action.map(|action| Arc::new(Request { action, ..request })),
            pair_bytes_max: job.admitted.pair_bytes_max,
            budget_ms: 0,
            route,
        };
        let op = SubmissionOp {
            job,
            submission,
            purpose,
            state: State::Paused,
            sent_mono_ms: 0,
            asked: Owners::new(),
            is_patient,
            is_in_doubt: false,
            has_gap: false,
            too_short: Owners::new(),
            resends: 0,
            restamps: 0,
            extensions: 0,
        };
        self.attempt(Box::new(op), state);
    }

    /// Sends the request to the next owner. If all have been asked, the request pauses or fails.
    fn attempt(&mut self, mut op: Box<SubmissionOp>, state: &mut NodeState) {
        if state.placement.policy(op.submission.place.namespace).is_none() {
            return self.fail(*op, Failure::NoSuchNamespace, state);
        }
        Quorums::follow_ring(&mut op.job.admitted, state);
        let target = &op.job.admitted.target;
        if op.submission.request.is_some()
            && state.placement.partition_of(target.namespace, target.key())
                != Some(target.partition)
        {
            return self.fail(*op, Failure::NotReady(NotReady::Switching), state);
        }
        let (now_ms, deadline_ms) = (state.now.mono_ms, op.job.admitted.deadline_mono_ms);
        let Some(owner) = op.next_owner(state) else {
            let (owners, reachable) = op.reach(state);
            if op.has_gap {
                return self.fail(*op, Failure::HistoryGone, state);
            }
            // No log will ever show the outcome, and each further attempt would cause a takeover.
            let is_forgotten = op.too_short.len() >= usize::from(reachable.max(majority(owners)));
            if is_forgotten || (reachable < majority(owners) && !op.is_in_doubt) {
                return self.fail(*op, Failure::NoQuorum { owners, reachable }, state);
            }
            (op.state, op.asked, op.submission.route) =
                (State::Paused, Owners::new(), Route::Direct);
            let id = self.register(deadline_ms, Operation::Submission(op), state);
            return state.timers.set(now_ms + PAUSE_MS, Timer::Submission(id));
        };
        op.asked.push(owner);
        let watch = op.submission.request.as_ref().and_then(|request| request.action.watch());
        let wait_ms = watch.map_or(0, |watch| u64::from(watch.bounded_wait_ms()));
        op.state = State::Sent(owner, now_ms + wait_ms + (RESEND_MS << op.resends.min(8)));
        op.sent_mono_ms = now_ms;
        let (budget_ms, check_ms) = (state.budget_ms(deadline_ms), op.check_mono_ms(state));
        let submission = Submission { budget_ms, ..op.submission.clone() };
        let id = self.register(deadline_ms, Operation::Submission(op), state);
        state.timers.set(check_ms, Timer::Submission(id));
        let message = ConsensusMessage::Submit(id, submission);
        state.send_plain(owner, Message::Consensus(Box::new(message)));
    }

    fn take_submission(&mut self, id: OpId) -> Option<Box<SubmissionOp>> {
        matches!(self.operations.get(id)?, Operation::Submission(_)).then_some(())?;
        if let Operation::Submission(op) = self.operations.remove(id)? { Some(op) } else { None }
    }

    /// Ends a pause, or checks on an owner that has not answered.
    pub fn on_submission_timer(&mut self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Submission(op)) = self.operations.get_mut(id) else { return };
        let now_ms = state.now.mono_ms;
        match op.state {
            _ if now_ms >= op.job.admitted.deadline_mono_ms => return,
            State::Fetching(..) => return,
            State::Paused => {}
            State::Sent(owner, _) if !state.can_ask(owner) => {
                return self.submission_lost(id, state);
            }
            State::Sent(_, resend_ms) if now_ms < resend_ms => {
                if let Some(leader) = op.replaceable_leader(state) {
                    leaders::probe_if_quiet(leader, &op.job.admitted, state);
                }
                let check_ms = op.check_mono_ms(state).min(resend_ms);
                return state.timers.set(check_ms, Timer::Submission(id));
            }
            State::Sent(..) => {
                op.doubt(state);
                // The owner is probably only busy, so it is asked once more before another takes over.
                if op.resends % 2 == 0 {
                    op.asked.pop();
                }
                op.resends += 1;
            }
        }
        if let Some(op) = self.take_submission(id) {
            self.attempt(op, state);
        }
    }

    /// Continues a request whose owner will not answer.
    pub(super) fn submission_lost(&mut self, id: OpId, state: &mut NodeState) {
        self.on_answer(id, Answer::Unknown, state);
    }

    /// Handles an owner's answer to an attempt.
    pub fn on_answer(&mut self, id: OpId, answer: Answer, state: &mut NodeState) {
        let is_sent = |op: &Operation| matches!(op, Operation::Submission(op) if matches!(op.state, State::Sent(..)));
        if !self.operations.get(id).is_some_and(is_sent) {
            return;
        }
        let Some(mut op) = self.take_submission(id) else { return };
        match answer {
            Answer::Done(time, reply) => return self.conclude(op, time, reply, state),
            Answer::Rejected(_) if op.extend(state) => {}
            // The leader has waited too long for a large collection.
            Answer::Rejected(Failure::Unavailable { .. }) if op.waits_for_ring(state) => {}
            // The leader may be waiting for the vote of a new owner.
            Answer::Rejected(Failure::NoQuorum { .. }) if op.extend_for_ring(state) => {}
            Answer::Rejected(failure) => return self.fail(*op, failure, state),
            Answer::Unknown => op.doubt(state),
            // An attempt that may have been proposed can only be found under its old stamp.
            Answer::Restamp(stamp) if !op.is_in_doubt => {
                op.submission.stamp = stamp;
                op.restamps += 1;
                if op.restamps % 4 != 0 {
                    op.asked.pop();
                }
            }
            Answer::Restamp(stamp) if stamp > op.submission.stamp => {
                // The log of a next owner begins with its copy.
                let in_force =
                    &op.job.admitted.owners[..usize::from(op.job.admitted.sets.in_force)];
                let is_new = |it: &NodeId| in_force.contains(it) && !op.too_short.contains(it);
                let owner = op.asked.last().copied().filter(is_new);
                op.too_short.extend(owner);
            }
            Answer::Locked => {
                if let Some(request) = &op.submission.request {
                    op.job.admitted.wait_longer(request, state);
                }
                op.asked.pop();
            }
            Answer::Gap => {
                // Another owner may have a longer log.
                (op.has_gap, op.submission.route) = (true, Route::Local(Hlc::ZERO));
            }
            Answer::Refused | Answer::Restamp(_) => {}
        }
        if matches!(op.submission.route, Route::Local(_)) && !op.has_gap {
            (op.submission.route, op.asked) = (Route::Direct, Owners::new());
        }
        self.attempt(op, state);
    }

    /// Whether a write in such a namespace waits for the leader of its consistent group.
    pub fn has_submitted_write(&self, is_such: impl Fn(moim_core::NamespaceId) -> bool) -> bool {
        let waits = |it: &Operation| {
            let Operation::Submission(op) = it else { return false };
            let request = op.submission.request.as_ref();
            request.is_some_and(|it| is_such(it.namespace) && !it.action.is_read())
        };
        !self.operations.ids_where(waits).is_empty()
    }

    fn conclude(
        &mut self,
        mut op: Box<SubmissionOp>,
        time: Hlc,
        reply: Reply,
        state: &mut NodeState,
    ) {
        let outcome = match (reply, std::mem::replace(&mut op.purpose, Purpose::Reply)) {
            (Reply::Current(leader), Purpose::Listing(action)) => {
                let admitted = &mut op.job.admitted;
                (admitted.owners, admitted.sets) = (Owners::from([leader]), OwnerSets::at_rest(1));
                (admitted.r, admitted.w) = (Level::Count(1), Level::Count(1));
                admitted.centres.clear();
                return self.serve(op.job, action, state);
            }
            (Reply::Current(_), _) | (_, Purpose::Listing(_)) => {
                return self.reject_reply(op, state);
            }
            (Reply::Outcome(outcome), _) => outcome,
            (Reply::Object(encoded, now_ms), purpose) => {
                let Ok(stored) = encoded.map(StoredObject::decode).transpose() else {
                    return self.reject_reply(op, state);
                };
                let found = found(stored.as_ref(), time, now_ms, state);
                if let (Purpose::Elements, true) = (purpose, found.lacks_elements())
                    && let Some(stub) = found.collection
                {
                    op.state = State::Fetching(time, now_ms);
                    return self.fetch_elements(op, stub, state);
                }
                Outcome::Found(found)
            }
        };
        self.finish_at(*op, time, outcome, state);
    }

    /// Fails a request whose reply does not fit it.
    fn reject_reply(&mut self, mut op: Box<SubmissionOp>, state: &mut NodeState) {
        op.doubt(state);
        let (owners, reachable) = op.reach(state);
        self.fail(*op, Failure::NoQuorum { owners, reachable }, state);
    }

    fn fetch_elements(&mut self, op: Box<SubmissionOp>, stub: Collection, state: &mut NodeState) {
        let (target, deadline_ms) =
            (op.job.admitted.target.apart(), op.job.admitted.deadline_mono_ms);
        let stub = state.with_reachable_source(&target, stub, state.last_op().0);
        let holder = stub.location().map_or_else(|| state.own(), |location| location.node);
        let id = self.register(deadline_ms, Operation::Submission(op), state);
        state.tasks.push_back(Task::Fetch(id, holder, Box::new((target, stub, deadline_ms))));
    }

    /// Ends a read with the elements of its collection, or repeats it if the collection has been replaced.
    pub(crate) fn on_submission_fetched(
        &mut self,
        id: OpId,
        whole: Result<Collection, ReplicaError>,
        state: &mut NodeState,
    ) {
        let Some(mut op) = self.take_submission(id) else { return };
        let whole =
            whole.ok().and_then(|it| moim_core::object::paged::attempt(|| it.resident()).ok());
        let (Some(whole), State::Fetching(time, now_ms)) = (whole, &op.state) else {
            op.purpose = Purpose::Elements;
            return self.attempt(op, state);
        };
        // The holder may have supplied a later state.
        let (time, now_ms) = (whole.written().max(*time), *now_ms);
        let stored =
            StoredObject { header: Header::Collection(whole), encoded: bytes::Bytes::new() };
        let found = found(Some(&stored), time, now_ms, state);
        self.finish_at(*op, time, Outcome::Found(found), state);
    }

    fn finish_at(&mut self, op: SubmissionOp, stamp: Hlc, outcome: Outcome, state: &mut NodeState) {
        let place = op.submission.place;
        if let Some(id) = op.job.origin.client() {
            let token =
                Token { namespace: place.namespace.0, partition: place.partition.get(), stamp };
            state.effects.push(Effect::Token(id, token));
        }
        self.quorums.finish(op.job.origin, outcome, state);
    }

    /// Ends a request. `failure` says that it was not done, so it is replaced if an attempt is in doubt.
    fn fail(&mut self, op: SubmissionOp, failure: Failure, state: &mut NodeState) {
        let waited_ms = op.job.admitted.waited_ms(state.now.mono_ms);
        let failure = if op.is_in_doubt { Failure::Undecided { waited_ms } } else { failure };
        self.quorums.finish(op.job.origin, Outcome::Failed(failure), state);
    }

    pub(super) fn submission_deadline(&mut self, mut op: SubmissionOp, state: &mut NodeState) {
        match op.state {
            State::Sent(..) => op.doubt(state),
            State::Paused => {}
            State::Fetching(..) => {
                let missing = std::iter::once((state.own(), ReplicaError::CatchUp));
                let outcome = unavailable(Intent::Read, op.job.admitted.r, (1, 0), missing);
                return self.quorums.finish(op.job.origin, outcome, state);
            }
        }
        if op.extend(state) || op.waits_for_ring(state) {
            return self.attempt(Box::new(op), state);
        }
        let (owners, reachable) = op.reach(state);
        self.fail(op, Failure::NoQuorum { owners, reachable }, state);
    }
}

/// The result of a read at this time of the log. Expiry is judged by the group's clock.
fn found(stored: Option<&StoredObject>, time: Hlc, now_ms: u64, state: &mut NodeState) -> Found {
    let seen =
        if state.keeps(Rule::WatchByLogTime) { time } else { Hlc::from_millis(state.now.wall_ms) };
    Found { context: Some(Context::Lww(seen)), ..state.store.found(stored, now_ms) }
}
