//! Handles the requests that coordinators submit to a leader. Each submission of a request is an *attempt*.
//!
//! A request must run at most once, although an attempt can arrive after a later one has run elsewhere. So a leader admits
//! only attempts that were sent after its takeover, which they prove by quoting its clock. Any later attempt has then come
//! to this leader too, or has ended its ballot. For earlier attempts the leader asks the owners (`recall`).

use std::collections::btree_map::Entry;

use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_protocol::api::{DiskRoom, Failure, Intent, NotReady, Outcome, Queue, ReplicaError};
use moim_protocol::consensus::RequestKey;
use moim_protocol::message::OpId;
use moim_protocol::message::fence::{Answer, Attempt, Call, CallBody};
use moim_protocol::route::Voting;
use moim_protocol::rule::{FenceRule, RegionRule, Safeguard};
use moim_protocol::voting::needs_other_regions;
use moim_state::fence_tasks::{Admitted, FenceTask, Ticket};
use moim_state::node_state::voting::voting_for;
use moim_state::node_state::{Deadline, NodeState};

use super::group::FencedGroup;
use super::{Context, Fence};
use crate::route_facts::names_all_keys;

/// The sender of an attempt.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    pub node: NodeId,
    /// The node that has delivered the attempt, and that takes the answer back.
    pub via: NodeId,
    pub op: OpId,
}

impl Caller {
    pub(super) fn answer(self, answer: Answer, state: &mut NodeState) {
        let body = CallBody::Answer(state.clock_reading(), answer);
        let call = Call { from: state.own(), to: self.node, op: self.op, body };
        state.send_call(self.via, call);
    }
}

/// A request that a leader has received and not answered.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) caller: Caller,
    /// Whether another attempt may be on its way to some owner.
    is_retry: bool,
    /// Whether the request's reply is in an entry.
    pub(super) is_proposed: bool,
    /// Whether it is a script with a write level of its own. No retry could bring its undeclared keys to that level.
    pub(super) needs_this_leader: bool,
}

impl Fence {
    /// Handles an attempt.
    pub fn on_attempt(&mut self, caller: Caller, attempt: Box<Attempt>, state: &mut NodeState) {
        if attempt.record > state.placement.version() {
            // This node cannot adopt the record before its disk has stored it.
            return caller
                .answer(state.disk_stall().map_or(Answer::Again, Answer::Declined), state);
        }
        let namespace = attempt.request.namespace;
        let is_outdated = attempt.record < state.placement.version();
        let taken =
            state.placement.partition_of(namespace, &attempt.request.key).and_then(|partition| {
                // The caller's region has lost its copies, and its groups with them.
                if attempt.is_regional && state.remote_region_of(caller.node).is_some() {
                    return None;
                }
                let voting = if attempt.is_regional { Voting::Regional } else { Voting::Global };
                let id = state.placement.group_of(Place { partition, namespace }, voting);
                self.open_group(id.into(), state);
                self.with_group(id, state, |group, cx| group.on_attempt(caller, attempt, cx))
            });
        if taken.is_none() {
            let failure = Failure::NotReady(NotReady::Stopping);
            let answer =
                if is_outdated { Answer::Declined(failure) } else { Answer::NoMajority(failure) };
            caller.answer(answer, state);
        }
    }

    /// Tells the sender of an attempt if the attempt or its answer was lost.
    pub fn on_poll(&self, caller: Caller, place: Place, id: RequestKey, state: &mut NodeState) {
        let is_pending = |voting| {
            let group = self.groups.get(state.placement.group_of(place, voting));
            group
                .and_then(|it| it.lead.as_ref()?.pending.get(&id))
                .is_some_and(|it| it.caller.op == caller.op)
        };
        let is_completing = self.shared.completing.get(&id).is_some_and(|it| it.1.op == caller.op);
        if !is_pending(Voting::Global) && !is_pending(Voting::Regional) && !is_completing {
            caller.answer(Answer::Unknown, state);
        }
    }

    /// Answers a request that has left its step.
    pub fn on_ended(&mut self, ticket: Ticket, mut outcome: Outcome, state: &mut NodeState) {
        if let Entry::Occupied(kept) = self.shared.completing.entry(ticket.id)
            && kept.get().0 == ticket.ballot
        {
            state.publish_ticketed(&mut outcome);
            let has_failed = matches!(outcome, Outcome::Failed(_));
            let answer = if has_failed { Answer::Unknown } else { Answer::Done(outcome) };
            return kept.remove().1.answer(answer, state);
        }
        let Some(group) = self.groups.get_mut(ticket.group) else { return };
        let lead = group.lead.as_mut().filter(|lead| lead.ballot() == ticket.ballot);
        let Some(pending) = lead.and_then(|lead| lead.pending.remove(&ticket.id)) else { return };
        // A request whose reply is in no entry can run again, with other messages.
        if pending.is_proposed {
            state.publish_ticketed(&mut outcome);
        }
        let answer = match outcome {
            _ if ticket.needs_more_time => Answer::Locked,
            Outcome::Failed(failure) if !ticket.has_run && pending.is_proposed => {
                Answer::Failed(failure)
            }
            Outcome::Failed(failure @ Failure::Unavailable { intent: Intent::Read, .. })
                if !ticket.has_run
                    && ticket.may_pass_on
                    && state.has_slow_fetch(ticket.group.place()) =>
            {
                Answer::Declined(failure)
            }
            Outcome::Failed(failure) if !ticket.has_run => match rejection(group, failure) {
                Answer::Failed(failure) if ticket.may_pass_on && is_own_fault(&failure, state) => {
                    Answer::Declined(failure)
                }
                answer => answer,
            },
            // A retry has joined the first attempt, whose reply no entry has. Another attempt could still run.
            _ if pending.is_retry && !ticket.is_retry && !pending.is_proposed => Answer::Again,
            outcome => Answer::Done(outcome),
        };
        pending.caller.answer(answer, state);
    }
}

/// The answer to a request that has failed without any effect.
fn rejection(group: &FencedGroup, failure: Failure) -> Answer {
    let is_away = |(_, why): &(NodeId, ReplicaError)| {
        use ReplicaError::{Disk, NoAnswer, NotReady, Unreachable};
        matches!(why, Unreachable | NoAnswer(_) | NotReady | Disk)
    };
    match &failure {
        Failure::NotReady(NotReady::Stopping) | Failure::DiskFull { .. } => {
            group.no_majority(failure)
        }
        Failure::Unavailable { intent: Intent::Read, missing, .. }
            if missing.len() > 1 && missing.iter().all(is_away) =>
        {
            group.no_majority(failure)
        }
        Failure::Overloaded { queue: Queue::SyncDelay, .. } => Answer::Declined(failure),
        _ => Answer::Failed(failure),
    }
}

/// Whether this node's disk has caused a failure, so that the next owner may succeed. A full queue or a slow load would
/// hinder that owner too, and a takeover would add to the work.
fn is_own_fault(failure: &Failure, state: &NodeState) -> bool {
    let is_own = match failure {
        Failure::Unavailable { intent: Intent::Read, missing, .. } => {
            missing.iter().any(|(node, why)| *node == state.own() && *why != ReplicaError::CatchUp)
        }
        Failure::Timeout { .. } | Failure::Overloaded { .. } => state.has_slow_disk(),
        _ => false,
    };
    is_own && state.keeps(Safeguard::NextOwner)
}

impl FencedGroup {
    /// The answer of an owner that cannot get the votes of a majority.
    pub(super) fn no_majority(&self, failure: Failure) -> Answer {
        if self.vote.is_some() { Answer::Unsettled(failure) } else { Answer::NoMajority(failure) }
    }

    /// The failure for a request, if this owner cannot lead.
    pub(super) fn lack_of_majority(&self, cx: &mut Context<'_>) -> Option<Failure> {
        if cx.state.disk_room == DiskRoom::Exhausted {
            return Some(cx.state.disk_full());
        }
        let own = cx.state.admission().err().map(|_| ReplicaError::NotReady);
        // A copy that has refilled only from its own region has the data, but does not vote yet.
        let has_data = own.is_none()
            && self.id.is_regional
            && cx.state.completeness.is_regional(self.id.place(), &cx.state.placement);
        let own = own.or_else(|| self.replica_inability(cx.state));
        let lacks_vote = if own.is_some() {
            has_data
        } else {
            !cx.shared.ownership.may_vote(&self.voters, cx.state)
        };
        if lacks_vote {
            return Some(Failure::NotReady(NotReady::CatchingUp { groups: 0 }));
        }
        let state = &*cx.state;
        let why_not = |owner| match () {
            () if owner == state.own() => own.clone(),
            () => (!state.is_linked(owner)).then(|| state.why_not(owner)),
        };
        (own.is_some() || !self.voters.is_majority_linked(state))
            .then(|| self.voters.failure(Intent::Read, why_not))
    }

    /// Whether the other owners could run an attempt without this one, and have not declined it yet.
    fn may_pass_on(&self, attempt: &Attempt, state: &NodeState) -> bool {
        !attempt.insists
            && !attempt.checks_expiry
            && self.voters.is_majority(|owner| owner != state.own() && state.is_linked(owner))
    }

    /// The reason why an owner that has all keys of the group is a better leader.
    fn lack_of_keys(&self, attempt: &Attempt, state: &NodeState) -> Option<ReplicaError> {
        if state.completeness.refill.is_some()
            && !self.id.is_single()
            && !self.has_single_voter()
            && !attempt.insists
        {
            return Some(ReplicaError::NotReady);
        }
        (state.has_slow_fetch(self.id.place()) && self.may_pass_on(attempt, state))
            .then_some(ReplicaError::CatchUp)
    }

    fn on_attempt(&mut self, caller: Caller, attempt: Box<Attempt>, cx: &mut Context<'_>) {
        if let Some(pending) = self.lead.as_mut().and_then(|it| it.pending.get_mut(&attempt.id)) {
            if caller.op.0.wrapping_sub(pending.caller.op.0) < u64::MAX / 2 {
                pending.caller = caller;
                pending.is_retry |= attempt.doubt.is_some();
            }
            return;
        }
        if let Some(failure) = self.lack_of_majority(cx) {
            return caller.answer(self.no_majority(failure), cx.state);
        }
        let is_bypassed =
            cx.state.is_bypassed_in(self.id.namespace, &self.voters.owners, cx.state.own());
        let yields = is_bypassed && self.may_pass_on(&attempt, cx.state);
        if is_bypassed && !yields {
            cx.state.remind_of_yield(caller.node);
        }
        // The owners would reject this node's timestamps, or it has stalled.
        if (cx.state.is_ahead() && !attempt.insists) || yields {
            return caller
                .answer(Answer::Declined(Failure::NotReady(NotReady::Stopping)), cx.state);
        }
        if !attempt.insists
            && !self.has_single_voter()
            && let Some(failure) = cx.state.disk_stall()
        {
            return caller.answer(Answer::Declined(failure), cx.state);
        }
        if let Some(why) = self.lack_of_keys(&attempt, cx.state) {
            let why_not = |owner| (owner == cx.state.own()).then(|| why.clone());
            let failure = self.voters.failure(Intent::Read, why_not);
            return caller.answer(Answer::Declined(failure), cx.state);
        }
        let lead = self.lead_or_take_over(cx);
        let limit = cx.state.options.operations_max;
        if lead.pending.len() >= limit {
            let failure = Failure::Overloaded { queue: Queue::Operations, limit: limit as u64 };
            return caller.answer(Answer::Failed(failure), cx.state);
        }
        let needs_this_leader = attempt.request.w.is_some()
            && !names_all_keys(&attempt.request)
            && cx.state.keeps(RegionRule::DecidedScripts);
        let is_retry = attempt.doubt.is_some();
        let pending = Pending { caller, is_retry, is_proposed: false, needs_this_leader };
        lead.pending.insert(attempt.id, pending);
        self.admit(*attempt, cx);
    }

    /// Continues with a pending request as soon as the takeover is complete.
    pub(super) fn admit(&mut self, attempt: Attempt, cx: &mut Context<'_>) {
        let may_leave = attempt.doubt.is_some() && self.must_return(&attempt, cx.state);
        let Some(lead) = &mut self.lead else { return };
        let Some(led_ms) = lead.since_mono_ms else { return lead.waiting.push(attempt) };
        let writes = !attempt.request.action.is_read();
        let is_fresh = attempt.heard.mono_ms >= led_ms.max(lead.retries.forgotten_mono_ms)
            || !writes
            || !cx.state.keeps(FenceRule::FreshAttempts);
        if !is_fresh || attempt.heard.run != cx.state.run {
            return self.answer(attempt.id, Answer::Again, cx.state);
        }
        // Until the group is sealed, a takeover could still adopt a vote for an earlier attempt.
        if may_leave && !lead.is_sealed {
            lead.wants_seal = true;
            cx.shared.ready.push(self.id);
            return self.answer(attempt.id, Answer::Again, cx.state);
        }
        match attempt.doubt {
            Some(doubt) if cx.state.keeps(FenceRule::Recall) => {
                self.recall(attempt, doubt, cx);
            }
            // A retry has overtaken this attempt.
            None if lead.retries.has(attempt.id) => {
                self.answer(attempt.id, Answer::Unknown, cx.state);
            }
            _ => self.run(attempt, cx.state),
        }
    }

    /// Passes a request that has not run to its queue.
    pub(super) fn run(&mut self, attempt: Attempt, state: &mut NodeState) {
        let Some(lead) = &self.lead else { return };
        assert!(lead.since_mono_ms.is_some(), "no request runs before the takeover is complete");
        if self.must_return(&attempt, state) {
            // A sender with an older record would not know the new voters.
            let is_current = attempt.record == state.placement.version();
            let answer = if is_current { Answer::SpansGroups } else { Answer::Again };
            return self.answer(attempt.id, answer, state);
        }
        // A ring change has come between an earlier attempt and this one.
        if state.placement.spans_slots(&attempt.request)
            && !state.placement.is_within_group(&attempt.request, self.id)
        {
            return self.answer(attempt.id, Answer::SpansGroups, state);
        }
        let may_pass_on = self.may_pass_on(&attempt, state);
        let Attempt { id, mut request, pair_bytes_max, checks_expiry, budget_ms, .. } = attempt;
        let sent_mono_ms = if state.keeps(FenceRule::Deadline) {
            attempt.sent_mono_ms.min(state.now.mono_ms)
        } else {
            state.now.mono_ms
        };
        let left_ms = state.budget_ms(sent_mono_ms + u64::from(budget_ms));
        if left_ms == 0 {
            state.stats.expired += 1;
            // The sender may have used an outdated reading of this node's clock. The answer corrects that.
            let timeout = Failure::Timeout { node: state.own(), waited_ms: budget_ms };
            let answer = if budget_ms > 0 { Answer::Again } else { Answer::Failed(timeout) };
            return self.answer(id, answer, state);
        }
        let overtime_ms = Deadline::overtime_ms(&request, state);
        let is_patient = request.is_patient(&state.options) && !checks_expiry;
        request.timeout_ms = Some(left_ms.saturating_add(state.queued_ms));
        let (ballot, is_retry) = (lead.ballot(), attempt.doubt.is_some());
        let is_completed_by_name = self.id.is_regional
            && request.w.is_some_and(|w| needs_other_regions(w, self.voters.sets.in_force))
            && !names_all_keys(&request);
        let ticket = Ticket {
            group: self.id,
            ballot,
            id,
            is_retry,
            checks_expiry,
            may_pass_on,
            is_completed_by_name,
            overtime_ms,
            has_run: false,
            is_patient,
            needs_more_time: false,
        };
        state.queue_fence(FenceTask::Run(Admitted { ticket, request, pair_bytes_max }));
    }

    /// Whether a request must go back to its sender, because it has other voters by now, or none.
    /// Their steps would not be isolated from this group's.
    fn must_return(&self, attempt: &Attempt, state: &NodeState) -> bool {
        // A retry stays, because the new groups wait for it and could not recognise its other attempts.
        let leaves =
            |it| it == Voting::Merging || (it != self.id.voting() && attempt.doubt.is_none());
        voting_for(&attempt.request, state).is_some_and(leaves)
            && state.keeps(FenceRule::ReturnRetries)
    }

    pub(super) fn answer(&mut self, id: RequestKey, answer: Answer, state: &mut NodeState) {
        if let Some(pending) = self.lead.as_mut().and_then(|lead| lead.pending.remove(&id)) {
            pending.caller.answer(answer, state);
        }
    }
}
