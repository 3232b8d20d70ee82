//! Takes a request to the leader of its fenced group, and retries it until it has an outcome.
//!
//! The request goes to the first owner that this node reaches, directly or through one peer. All nodes therefore choose
//! the same leader while one link is down. If no owner has a majority, the request may run in a *merging* step instead
//! (`forward`). That needs a weak level, or a sloppy namespace and another machine on this side of the split.

use moim_commands::program::{Need, ProgramResult};
use moim_core::NodeId;
use moim_core::quorum::Level;
use moim_protocol::api::{Failure, Intent, NotReady, Outcome, ReplicaError, Request};
use moim_protocol::consensus::RequestKey;
use moim_protocol::message::OpId;
use moim_protocol::message::fence::{Answer, Attempt, Call, CallBody, Doubt};
use moim_protocol::route::{Reason, Refusal, Voting, choose};
use moim_protocol::rule::{FenceRule, RegionRule, Safeguard};
use moim_replication::quorums::{Job, Origin, Quorums, Referral, is_witness};
use moim_state::admitted::{AdmittedRequest, unavailable};
use moim_state::node_state::{NodeState, Timer};
use moim_state::owners::{Owners, majority};

use super::leaders;
use super::{Delivery, Operation};
use crate::route_facts;

/// The interval at which a leader is asked whether it still has an attempt, in milliseconds.
const POLL_MS: u64 = 200;

/// A request pauses for this many milliseconds when it has had [`QUICK_RETRIES`], or when all owners have declined it.
pub(super) const PAUSE_MS: u64 = 20;
const QUICK_RETRIES: u32 = 4;

/// The number of peers that are considered as relays to an owner.
const RELAYS_MAX: usize = 3;

/// A request on its way to a leader. Each attempt has its own operation id, so late answers are ignored.
#[derive(Debug)]
pub(crate) struct AttemptOp {
    pub(super) job: Job,
    request: Request,
    id: RequestKey,
    /// The current attempt, or `None` during a pause.
    sent: Option<Sent>,
    /// The first attempt that may have run.
    doubted: Option<Sent>,
    /// The owners that have declined since the last pause.
    declined: Owners,
    /// The owners that have declined for lack of a majority, and had no unfinished entry.
    settled: Owners,
    /// The owners that have their data, and have declined because they have lost their votes.
    without_vote: Owners,
    /// The relays that could not deliver an attempt, each with the owner.
    dead_ends: Vec<(NodeId, NodeId)>,
    /// The most informative failure of the owners that have declined.
    failure: Option<Failure>,
    /// Whether an owner has declined although it may have a majority.
    has_able_owner: bool,
    insists: bool,
    retries: u32,
    /// The version of the record under which the request has got its voters.
    voters_record: u64,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    owner: NodeId,
    /// The node that gets the message, which is the owner or a relay.
    via: NodeId,
    mono_ms: u64,
    record: u64,
}

impl Sent {
    fn is_open(&self, state: &NodeState) -> bool {
        state.is_linked(self.via) && state.are_linked(self.via, self.owner)
    }

    fn call(&self, op: OpId, body: CallBody, state: &mut NodeState) {
        let call = Call { from: state.own(), to: self.owner, op, body };
        state.send_call(self.via, call);
    }
}

impl AttemptOp {
    pub(super) fn waits_for(&self, node: NodeId) -> bool {
        self.sent.is_some_and(|sent| sent.via == node)
    }

    /// Records that the current attempt has ended without an answer.
    fn doubt(&mut self) {
        let sent = self.sent.take().filter(|_| !self.request.action.is_read());
        self.doubted = self.doubted.or(sent);
    }

    /// When this node stops waiting. No step starts after the deadline, but a write that has started in time gets more time
    /// for its reply. Otherwise a slow disk would lose popped jobs. A timeout that the client has set is exact.
    fn until_mono_ms(&self, state: &NodeState) -> u64 {
        self.last_mono_ms(self.sent.is_some_and(|it| it.is_open(state)), state)
    }

    /// The end of the wait for an outcome. `is_open` says that the leader may still answer.
    pub(super) fn last_mono_ms(&self, is_open: bool, state: &NodeState) -> u64 {
        if !self.request.has_grace() {
            return self.job.admitted.deadline_mono_ms;
        }
        self.job.admitted.deadline(state).with_grace(is_open)
    }

    fn next_route(&self, state: &NodeState) -> Option<Sent> {
        let leaders =
            state.placement.leaders_of(self.job.admitted.target.place(), self.job.admitted.voting);
        let owners = leaders.as_ref().unwrap_or(&self.job.admitted.owners);
        let is_candidate =
            |it: &NodeId| !self.declined.contains(it) && !state.placement.is_gone(*it);
        let is_bypassed = |it: &&NodeId| state.is_bypassed_in(self.request.namespace, owners, **it);
        let in_order =
            owners.iter().filter(|it| !is_bypassed(it)).chain(owners.iter().filter(is_bypassed));
        in_order.copied().filter(is_candidate).find_map(|owner| {
            let via = if state.is_linked(owner) { owner } else { self.relay_to(owner, state)? };
            Some(Sent { owner, via, mono_ms: state.now.mono_ms, record: state.placement.version() })
        })
    }

    /// A peer that reaches an owner which this node does not reach.
    fn relay_to(&self, owner: NodeId, state: &NodeState) -> Option<NodeId> {
        let owners = &self.job.admitted.owners;
        // The other owners are the first to notice that an owner has failed, and it cannot lead without them.
        let owners_know = owners.iter().any(|&it| is_witness(it, &self.job.admitted, state));
        let others = state.peers.iter().map(|(peer, _)| peer).take_while(|_| !owners_know);
        let others = others.filter(|peer| !owners.contains(peer));
        // A joining node without a record relays nothing, and reports no lost peer.
        let may_relay = |&peer: &NodeId| {
            is_witness(peer, &self.job.admitted, state) && state.peers.record_of(peer) > 0
        };
        let peers = owners.iter().copied().chain(others).filter(may_relay);
        let reaches = |&peer: &NodeId| {
            state.are_linked(peer, owner) && !self.dead_ends.contains(&(peer, owner))
        };
        peers.take(RELAYS_MAX).find(reaches).filter(|_| state.keeps(FenceRule::Relay))
    }

    /// Whether the current attempt should be given up, because its route is closed or its leader is bypassed.
    pub(super) fn needs_other_route(&self, state: &NodeState) -> bool {
        let next = || Some(self.next_route(state)?.owner);
        self.sent.is_some_and(|sent| {
            !sent.is_open(state)
                || (leaders::should_leave(sent.owner, next, &self.job.admitted, state)
                    && leaders::is_brief(&self.request.action))
        })
    }

    /// Whether a majority is missing only because owners have just reported this node as silent. A node that was paused
    /// finds such reports when it continues, and the owners withdraw them when they hear from it.
    fn is_briefly_unheard(&self, state: &NodeState) -> bool {
        let AdmittedRequest { owners, sets, .. } = &self.job.admitted;
        let since_ms = state.now.mono_ms.saturating_sub(state.options.silence_ms.into());
        let may_hear = |it| {
            state.is_linked(it)
                || (state.can_ask(it) && state.link_changed_mono_ms(it) > Some(since_ms))
        };
        !sets.voters().is_reached(Level::Quorum, owners, |it| state.is_linked(it))
            && sets.voters().is_reached(Level::Quorum, owners, may_hear)
    }

    /// Gives the request the voters of the adopted record.
    fn choose_voters(&mut self, state: &NodeState) {
        let former = self.job.admitted.voting;
        self.leave_group(state);
        let voting = self.job.admitted.voting;
        Quorums::enter_group(&mut self.job.admitted, voting, state);
        self.voters_record = state.placement.version();
        if voting != former {
            self.declined.clear();
        }
    }

    fn leave_group(&mut self, state: &NodeState) {
        Quorums::choose_voters_again(&mut self.job.admitted, &self.request, state);
    }

    /// Whether the namespace's former voters may still run steps. If so, the request gets more time.
    fn waits_for_former_groups(&mut self, state: &NodeState) -> bool {
        let admitted = &mut self.job.admitted;
        state.regions.regrouping.contains(&self.request.namespace)
            && admitted.voting == admitted.replication().voting(false)
            && admitted.wait_for_ring(self.request.is_patient(&state.options), state)
    }

    /// Whether the request may run without a leader.
    fn may_merge(&self, state: &NodeState) -> bool {
        if matches!(self.job.origin, Origin::Recovery(_)) || self.awaits_lock_on_full_disks(state) {
            return false;
        }
        let (admitted, is_read) = (&self.job.admitted, self.request.action.is_read());
        let copies = admitted.sets.in_force;
        let level = if is_read { admitted.r } else { admitted.w };
        let has_fallback = || Quorums::next_fallback(admitted, |_| false, state).is_some();
        let has_company =
            || state.peers.iter().any(|(peer, _)| is_witness(peer, &self.job.admitted, state));
        level.resolve(copies) < majority(copies)
            || self.outlives_region(state)
            || (is_read && state.is_any_full() && self.may_read_without_vote())
            || (has_fallback() && has_company())
            || (admitted.sloppy && self.has_lost_majority(state))
    }

    /// Whether the request's levels count all regions alike, and no peer reaches most voters of its
    /// regional group. That group then runs no steps beside a merging one.
    fn outlives_region(&self, state: &NodeState) -> bool {
        let AdmittedRequest { placing, sets, owners, .. } = &self.job.admitted;
        let is_global = |level| matches!(level, Level::Quorum | Level::Count(_));
        placing
            .wider_levels
            .is_some_and(|(r, w)| is_global(r) && (is_global(w) || self.request.action.is_read()))
            && !sets.voters().is_reached(Level::Quorum, owners, |it| !state.is_cut_off(it))
    }

    /// Records that the owner of the current attempt has lost its vote, if its answer says so.
    fn note_lost_vote(&mut self, answer: &Answer) {
        if let Answer::NoMajority(failure) | Answer::Unsettled(failure) = answer
            && matches!(failure, Failure::NotReady(NotReady::CatchingUp { .. }))
            && let Some(sent) = self.sent
            && !self.without_vote.contains(&sent.owner)
        {
            self.without_vote.push(sent.owner);
        }
    }

    /// Whether so many owners have lost their votes that no fenced step can run before a recovery.
    fn has_lost_majority(&self, state: &NodeState) -> bool {
        let AdmittedRequest { sets, owners, voting, .. } = &self.job.admitted;
        // A regional group cannot wait for such a vote, which may return only with another region.
        let may_vote = |owner| {
            !self.without_vote.contains(&owner)
                && (*voting != Voting::Regional || state.is_linked(owner))
        };
        !self.without_vote.is_empty()
            && !sets.voters().is_reached(Level::Quorum, owners, may_vote)
            && state.keeps(FenceRule::MergeWithoutVotes)
    }

    /// Whether a request on several slots can run in a wide step, although its group has no leader.
    fn may_go_wide(&self, state: &NodeState) -> bool {
        state.placement.spans_slots(&self.request)
            && (self.request.action.is_read() || (!self.has_able_owner && self.may_merge(state)))
    }

    /// A takeover needs disk space, and reads must go on without any. In a strict namespace, a read of several keys must
    /// not miss an entry that a later takeover could finish.
    fn may_read_without_vote(&self) -> bool {
        let AdmittedRequest { sloppy, owners, .. } = &self.job.admitted;
        *sloppy
            || self.request.action.programs().iter().all(|program| program.keys.len() <= 1)
            || owners.iter().all(|owner| self.settled.contains(owner))
    }

    /// Whether a read waits for a locked key, and only full disks keep its group from voting. A merging step would ignore
    /// the part that holds an acknowledged write.
    fn awaits_lock_on_full_disks(&self, state: &NodeState) -> bool {
        let AdmittedRequest { sets, owners, .. } = &self.job.admitted;
        matches!(self.job.origin, Origin::Wide(_))
            && self.request.action.is_read()
            && (state.is_any_full()
                || self.failure.as_ref().is_some_and(Failure::is_for_want_of_room))
            && sets.voters().is_reached(Level::Quorum, owners, |it| state.is_linked(it))
    }

    /// Whether a read without a vote needs a wide step, which reads its keys twice. The disks can get room during the read,
    /// and a merging step could then see a part of a new entry.
    fn must_read_twice(&self, state: &NodeState) -> bool {
        let (admitted, programs) = (&self.job.admitted, self.request.action.programs());
        let policy = state.placement.policy(self.request.namespace);
        matches!(self.job.origin, Origin::Client(_))
            && self.request.action.is_read()
            && !admitted.sloppy
            && admitted.r.resolve(admitted.sets.in_force) >= majority(admitted.sets.in_force)
            && programs.iter().any(|program| program.keys.len() > 1)
            // A wide step locks the keys of a blocking read, and locks need disk space.
            && !programs.iter().any(|program| program.code.wants_wake_up)
            && policy.is_some_and(moim_protocol::namespace::Namespace::has_wide_steps)
    }

    /// Whether this node's check of a deadline would go on at another leader, which has dropped its row.
    fn would_lose_expiry(&self, state: &NodeState) -> bool {
        self.job.origin.is_deadline()
            && state.notifier(self.request.namespace).is_some()
            && self.sent.is_some_and(|it| it.owner == state.own())
            && self.next_route(state).is_some_and(|it| it.owner != state.own())
    }

    /// Moves the deadline of a write once, if the first owner that declines it has used up its time.
    fn leave_time_for_next_owner(&mut self, state: &NodeState) {
        if self.has_able_owner && self.failure.is_none() && self.request.has_grace() {
            self.job.admitted.deadline_mono_ms = self.job.admitted.deadline(state).for_next_owner();
        }
    }

    /// Whether a ring change explains this failure, or the lack of an answer. If so, the request gets
    /// time for another attempt.
    fn waits_for_ring(&mut self, failure: Option<&Failure>, state: &NodeState) -> bool {
        let admitted = &mut self.job.admitted;
        Quorums::follow_ring(admitted, state);
        let is_explained = match failure {
            Some(Failure::Unavailable { intent: Intent::Read, missing, .. }) => {
                state.is_due_to_ring_change(admitted, missing.iter().map(|(_, why)| why))
            }
            Some(Failure::NotReady(NotReady::Stopping) | Failure::Timeout { .. }) | None => {
                state.are_owners_settling(admitted)
            }
            Some(_) => false,
        };
        is_explained
            && !matches!(self.job.origin, Origin::Recovery(_))
            && admitted.wait_for_ring(self.request.is_patient(&state.options), state)
    }

    /// The outcome of a request that no owner has accepted.
    fn lack_of_leader(&mut self, state: &NodeState) -> Outcome {
        if let Some(mut failure) = self.failure.take() {
            if let Failure::Unavailable { intent, missing, .. } = &mut failure
                && !self.request.action.is_read()
                && missing.iter().any(|(_, why)| *why == ReplicaError::DiskFull)
            {
                *intent = Intent::Write;
            }
            return Outcome::Failed(failure);
        }
        let AdmittedRequest { owners, sets, .. } = &self.job.admitted;
        let why_not =
            |it| if state.can_ask(it) { ReplicaError::NotReady } else { state.why_not(it) };
        let missing = owners.iter().map(|&owner| (owner, why_not(owner)));
        unavailable(
            Intent::Read,
            self.job.admitted.voting.majority(),
            (majority(sets.in_force), 0),
            missing,
        )
    }
}

impl Delivery {
    /// Starts a request whose step is fenced.
    pub(super) fn begin_attempts(&mut self, mut job: Job, request: Request, state: &mut NodeState) {
        // The step will know only this node, and not the client's.
        if let Origin::Forwarded(from, _) = job.origin {
            self.queues.note_waiting(from, &request, state);
        }
        let voters_record = job.admitted.record;
        let voting = job.admitted.voting;
        Quorums::enter_group(&mut job.admitted, voting, state);
        let op = AttemptOp {
            voters_record,
            job,
            request,
            id: self.next_request_key(state),
            sent: None,
            doubted: None,
            declined: Owners::new(),
            settled: Owners::new(),
            without_vote: Owners::new(),
            dead_ends: Vec::new(),
            failure: None,
            has_able_owner: false,
            insists: false,
            retries: 0,
        };
        self.send_attempt(Box::new(op), state);
    }

    fn send_attempt(&mut self, mut op: Box<AttemptOp>, state: &mut NodeState) {
        let budget_ms = state.budget_ms(op.job.admitted.deadline_mono_ms);
        if state.placement.policy(op.request.namespace).is_none() {
            return self.fail_attempts(*op, Outcome::Failed(Failure::NoSuchNamespace), state);
        }
        if budget_ms == 0 && op.doubted.is_none() {
            return self.attempts_deadline(*op, state);
        }
        Quorums::follow_ring(&mut op.job.admitted, state);
        // A request that may have run must ask the same voters again.
        if op.voters_record != state.placement.version()
            && (op.doubted.is_none() || !state.keeps(RegionRule::FormerVoters))
        {
            op.choose_voters(state);
        }
        if !op.job.admitted.has_fenced_steps() {
            return self.run_without_group(*op, state);
        }
        if op.waits_for_former_groups(state) {
            self.wait_for_attempt(op, PAUSE_MS, state);
            return;
        }
        let Some(sent) = op.next_route(state) else { return self.no_leader(op, state) };
        let (heard, sent_mono_ms) = state.clock_of(sent.owner);
        let doubt = op.doubted.map(|first| Doubt {
            age_ms: u32::try_from(sent.mono_ms - first.mono_ms).unwrap_or(u32::MAX),
            record: first.record,
        });
        let attempt = Attempt {
            id: op.id,
            request: op.request.clone(),
            pair_bytes_max: op.job.admitted.pair_bytes_max,
            record: sent.record,
            heard,
            sent_mono_ms,
            budget_ms,
            doubt,
            checks_expiry: op.job.origin.is_deadline(),
            insists: op.insists,
            is_regional: op.job.admitted.voting == Voting::Regional,
        };
        op.sent = Some(sent);
        let id = self.wait_for_attempt(op, POLL_MS, state);
        sent.call(id, CallBody::Attempt(Box::new(attempt)), state);
        if sent.owner != state.own() {
            state.timers.set(sent.mono_ms + state.probe_after_ms(), Timer::SlowAttempt(id));
        }
    }

    /// Probes the leader of an unanswered attempt if it has gone quiet. The checks become rarer until polls take over.
    pub fn on_slow_attempt(&self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Attempt(op)) = self.operations.get(id) else { return };
        let Some(sent) = op.sent else { return };
        let now_ms = state.now.mono_ms;
        if !leaders::is_brief(&op.request.action) || now_ms >= sent.mono_ms + POLL_MS {
            return;
        }
        if sent.via == sent.owner {
            leaders::probe_if_quiet(sent.owner, &op.job.admitted, state);
        } else if state.peers.is_large() {
            // The relay may have lost the leader since. In a large cluster its clock report takes a
            // while to say so.
            sent.call(id, CallBody::Poll(op.job.admitted.target.place(), op.id), state);
        }
        state
            .timers
            .set(now_ms + leaders::next_probe_ms(sent.mono_ms, state), Timer::SlowAttempt(id));
    }

    fn wait_for_attempt(
        &mut self,
        op: Box<AttemptOp>,
        wait_ms: u64,
        state: &mut NodeState,
    ) -> OpId {
        let id = state.next_op();
        state
            .timers
            .set(op.until_mono_ms(state).min(state.now.mono_ms + wait_ms), Timer::Attempt(id));
        self.operations.insert(id, Operation::Attempt(op));
        id
    }

    /// Continues a request that all reachable owners have declined.
    fn no_leader(&mut self, mut op: Box<AttemptOp>, state: &mut NodeState) {
        // A request that may have run in a fenced step must not run in a merging one too.
        let is_in_doubt = op.doubted.is_some() && state.keeps(FenceRule::NoRerun);
        let has_time = state.now.mono_ms < op.job.admitted.deadline_mono_ms;
        // Owners that have only just fallen silent may be busy.
        let may_return = (state.peers.is_majority_briefly_silent() || op.is_briefly_unheard(state))
            && !op.may_merge(state);
        let failure = op.failure.clone();
        if op.waits_for_ring(failure.as_ref(), state)
            || is_in_doubt
            || (has_time && (may_return || (op.has_able_owner && !op.insists)))
        {
            (op.declined, op.has_able_owner, op.insists) = (Owners::new(), false, true);
            self.wait_for_attempt(op, PAUSE_MS, state);
        } else if has_time && op.may_go_wide(state) {
            self.go_wide(*op, Reason::Owners, state);
        } else if has_time && !op.has_able_owner && op.may_merge(state) {
            state.stats.unfenced_requests += 1;
            if op.must_read_twice(state) {
                return self.go_wide(*op, Reason::Owners, state);
            }
            self.merge(*op, state);
        } else {
            let outcome = op.lack_of_leader(state);
            self.fail_attempts(*op, outcome, state);
        }
    }

    /// Passes a request that its group has refused to the wide steps, which choose its next route.
    fn go_wide(&mut self, mut op: AttemptOp, reason: Reason, state: &mut NodeState) {
        op.leave_group(state);
        self.quorums.refer(Referral::Wide(op.job, op.request, Some(reason)), state);
    }

    /// Runs a request in a merging step, because its slot has no leader.
    fn merge(&mut self, mut op: AttemptOp, state: &mut NodeState) {
        op.leave_group(state);
        if op.job.origin.is_of_client() {
            let facts = route_facts::within_slot(&op.request, &op.job.admitted, state);
            state.routes.add(choose(&facts.after(Refusal::NoMajority)), 1);
        }
        self.serve_or_forward(op.job, op.request, state);
    }

    fn take_attempt(&mut self, id: OpId) -> Option<Box<AttemptOp>> {
        matches!(self.operations.get(id)?, Operation::Attempt(_)).then_some(())?;
        if let Operation::Attempt(op) = self.operations.remove(id)? { Some(op) } else { None }
    }

    /// Handles a leader's answer to the current attempt of a request.
    pub fn on_attempt_answer(&mut self, id: OpId, answer: Answer, state: &mut NodeState) {
        let Some(mut op) = self.take_attempt(id) else { return };
        op.has_able_owner |= matches!(answer, Answer::Declined(_));
        // A new leader rejects the attempt that began its takeover. During another pause, a rival could depose it.
        let skips_pause = matches!(answer, Answer::Again) && op.retries % 2 == 1;
        if matches!(answer, Answer::NoMajority(_)) {
            let owner = op.sent.map(|sent| sent.owner).filter(|it| !op.settled.contains(it));
            op.settled.extend(owner);
        }
        op.note_lost_vote(&answer);
        match answer {
            // A script has used a key of another group.
            Answer::Done(Outcome::Ran(ProgramResult::Needs(Need::Key(_))))
                if state.placement.spans_slots(&op.request) =>
            {
                return self.go_wide(*op, Reason::Owners, state);
            }
            Answer::Done(outcome) if op.doubted.is_some() => {
                return self.complete_retry(op.job, op.request, outcome, state);
            }
            Answer::Done(outcome) => return self.quorums.finish(op.job.origin, outcome, state),
            Answer::Failed(failure) => return self.on_attempt_failed(op, failure, state),
            // Only this node still has the deadline row, so no other leader could announce the expiry.
            Answer::Declined(_) | Answer::NoMajority(_) | Answer::Unsettled(_)
                if op.job.origin.is_deadline()
                    && op.sent.is_some_and(|it| it.owner == state.own()) =>
            {
                return self.examine_here(op.job, op.request.action, state);
            }
            Answer::Again | Answer::Unknown if op.would_lose_expiry(state) => {
                return self.examine_here(op.job, op.request.action, state);
            }
            Answer::Declined(failure)
            | Answer::NoMajority(failure)
            | Answer::Unsettled(failure) => {
                op.leave_time_for_next_owner(state);
                op.declined.extend(op.sent.take().map(|sent| sent.owner));
                if op.failure.is_none() || !matches!(failure, Failure::NotReady(_)) {
                    op.failure = Some(failure);
                }
                return self.send_attempt(op, state);
            }
            // The answer was about the groups of an earlier record.
            Answer::SpansGroups
                if !state.placement.spans_slots(&op.request)
                    && op.sent.is_some_and(|it| it.record < state.placement.version()) =>
            {
                op.sent = None;
            }
            Answer::SpansGroups => return self.run_without_group(*op, state),
            // Only a wide step gets several slots in turn. A step could wait for ever until all are free at once.
            Answer::Locked if op.doubted.is_none() && state.placement.spans_slots(&op.request) => {
                op.job.admitted.wait_longer(&op.request, state);
                return self.go_wide(*op, Reason::Conflict, state);
            }
            Answer::Locked => {
                let waited_ms = op.job.admitted.waited_ms(state.now.mono_ms);
                op.failure =
                    op.sent.take().map(|it| Failure::Timeout { node: it.owner, waited_ms });
                op.job.admitted.wait_longer(&op.request, state);
                op.declined.clear();
                return self.send_attempt(op, state);
            }
            Answer::Unknown => op.doubt(),
            Answer::Again => op.sent = None,
        }
        op.retries += 1;
        if op.retries <= QUICK_RETRIES || skips_pause {
            return self.send_attempt(op, state);
        }
        // An earlier owner may have returned, and would keep taking the group back.
        op.declined.clear();
        self.wait_for_attempt(op, PAUSE_MS, state);
    }

    /// Continues a request that its group cannot run. No earlier attempt may have run.
    fn run_without_group(&mut self, op: AttemptOp, state: &mut NodeState) {
        if state.placement.spans_slots(&op.request) {
            self.go_wide(op, Reason::Owners, state);
        } else if op.job.origin.is_deadline() {
            self.examine_here(op.job, op.request.action, state);
        } else {
            self.merge(op, state);
        }
    }

    /// Handles a request that has failed in a step without running.
    fn on_attempt_failed(
        &mut self,
        mut op: Box<AttemptOp>,
        failure: Failure,
        state: &mut NodeState,
    ) {
        let awaits_load = matches!(&failure, Failure::Unavailable { intent: Intent::Read, missing, .. }
            if missing.iter().any(|(_, why)| *why == ReplicaError::CatchUp));
        let is_retried = op.waits_for_ring(Some(&failure), state)
            || (awaits_load && op.job.admitted.wait_for_load(state))
            // A request that may have run can only fail with a timeout, so it uses its time first.
            || (op.doubted.is_some() && failure.is_overload() && state.keeps(Safeguard::RetryInDoubt));
        if !is_retried {
            return self.fail_attempts(*op, Outcome::Failed(failure), state);
        }
        if matches!(failure, Failure::Timeout { .. }) {
            op.doubt();
        }
        // An entry that was not chosen may have a reply under the old id.
        if op.doubted.is_none() {
            op.id = self.next_request_key(state);
        }
        (op.sent, op.failure) = (None, Some(failure));
        op.declined.clear();
        self.wait_for_attempt(op, PAUSE_MS, state);
    }

    /// Sends a request on another route, because its relay does not reach the owner.
    pub fn on_undeliverable(&mut self, id: OpId, state: &mut NodeState) {
        if let Some(mut op) = self.take_attempt(id) {
            op.dead_ends.extend(op.sent.take().map(|sent| (sent.via, sent.owner)));
            self.send_attempt(op, state);
        }
    }

    /// Ends a pause, checks on a leader that has not answered, or gives up.
    pub fn on_attempt_timer(&mut self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Attempt(op)) = self.operations.get(id) else { return };
        let (now_ms, until_ms) = (state.now.mono_ms, op.until_mono_ms(state));
        match op.sent {
            _ if now_ms >= until_ms => drop(self.on_deadline(id, state)),
            Some(sent) if sent.is_open(state) => {
                sent.call(id, CallBody::Poll(op.job.admitted.target.place(), op.id), state);
                state.timers.set(until_ms.min(now_ms + POLL_MS), Timer::Attempt(id));
            }
            Some(_) => self.on_attempt_answer(id, Answer::Unknown, state),
            None => self.take_attempt(id).into_iter().for_each(|op| self.send_attempt(op, state)),
        }
    }

    pub(super) fn attempts_deadline(&mut self, mut op: AttemptOp, state: &mut NodeState) {
        if op.waits_for_ring(None, state) {
            op.doubt();
            return self.send_attempt(Box::new(op), state);
        }
        op.doubted = op.sent.or(op.doubted);
        let outcome = op.lack_of_leader(state);
        self.fail_attempts(op, outcome, state);
    }

    /// Ends a request with the failure of its last attempt, or with a timeout if an earlier attempt may have run.
    fn fail_attempts(&mut self, op: AttemptOp, failed: Outcome, state: &mut NodeState) {
        let waited_ms = op.job.admitted.waited_ms(state.now.mono_ms);
        let timeout =
            |sent: Sent| Outcome::Failed(Failure::Timeout { node: sent.owner, waited_ms });
        self.quorums.finish(op.job.origin, op.doubted.map_or(failed, timeout), state);
    }
}
