//! Sends a write again because owners hold a later version, or because the key has new owners.
//!
//! A superseded write gets a timestamp above the versions that it met, and is sent again before it
//! is acknowledged. That is safe only if no read has returned the write yet, so the coordinator
//! first waits for the other owners (`silent_owners`). If a read may have returned it, the write keeps its
//! timestamp, and owners with a later version count as if they had stored the write first
//! (`votes`).
//!
//! An owner also counts that way if its later version arrived after the write began. To find that
//! out, the owners are asked once more with the same timestamp if an owner that may have served the
//! write is unreachable.
//!
//! An eviction can outrank a write on one owner while the others serve it. If a silent owner leaves
//! that in doubt, the write continues as a deletion, as if its value had been evicted. With a later
//! timestamp the value could appear twice. With its own timestamp it could lose to an earlier write.
//!
//! Two kinds of writes are not restamped. A revision, which depends on the value that was read, is
//! decided again (`executor`). A read whose write-back is superseded reads again. A refresh whose
//! step cannot run again counts as stored before the version that outranks it.

use std::collections::BTreeSet;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::{Header, Object, Version};
use moim_protocol::RequestId;
use moim_protocol::api::{Intent, ReplicaError};
use moim_protocol::limits::tombstone;
use moim_protocol::message::{HELD_BEFORE_START, HELD_SINCE_EVICTION, MISSED_BY_STEP, OpId};
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::Namespace;
use moim_protocol::rule::Safeguard;
use moim_protocol::stored::StoredObject;
use moim_state::node_state::{NodeState, Timer};

use super::failed_writes::OwnCopy;
use super::remote_owners::fewest_readers;
use super::silent_owners::Exposure;
use super::votes::Vote;
use super::write::{WriteOp, votes_of};
use super::{Job, Operation, Origin, Quorums, Referral, StepEvent};

impl Quorums {
    /// Handles an owner's reply that it holds a later version.
    pub(super) fn write_superseded(
        &mut self,
        id: OpId,
        node: NodeId,
        by: Hlc,
        held_ms: u32,
        state: &mut NodeState,
    ) {
        if !state.is_plausible(by) {
            let ahead_ms = by.millis().saturating_sub(state.now.wall_ms);
            return self.write_refused(id, node, ReplicaError::ClockSkew(ahead_ms), state);
        }
        state.clock.observe(by);
        if let Some(Operation::Write(op)) = self.operations.get_mut(id) {
            if held_ms == HELD_BEFORE_START && op.exposure.holders.contains(&node) {
                return self.write_vote(id, node, Vote::Stored, state);
            }
            op.meets_eviction |= held_ms == HELD_SINCE_EVICTION;
            op.exposure.is_missed |= held_ms == MISSED_BY_STEP;
            if held_ms == HELD_BEFORE_START && op.may_be_forgotten_by(node, state) {
                return self.write_refused(id, node, ReplicaError::NotReady, state);
            }
        }
        // The objects of a finished entry keep their timestamps. An owner has ordered them before its later version.
        if let Some(Operation::Write(op)) = self.operations.get(id)
            && op.admitted.is_fenced
            && op.intent == Intent::Write
        {
            // A fallback counts only if its later version is concurrent.
            let counts = op.admitted.owners.contains(&node) || op.came_first(node, held_ms, state);
            let vote = if counts { Vote::Stored } else { Vote::Failed(ReplicaError::Forgotten) };
            return self.write_vote(id, node, vote, state);
        }
        // Only a background repair can accept that. A read must return a version that later reads
        // will find.
        let is_content = |op: &WriteOp| match op.origin {
            None | Some(Origin::Nobody) => op.intent == Intent::Read,
            Some(_) => op.intent == Intent::Read && state.has_bug(Mutation::ReadsContent),
        };
        let is_content = matches!(self.operations.get(id), Some(Operation::Write(op))
            if is_content(op) || op.is_final_refresh() || (op.is_independent() && op.came_first(node, held_ms, state)));
        self.write_vote(id, node, if is_content { Vote::Stored } else { Vote::Superseded }, state);
        if state.has_bug(Mutation::RestampAtOnce) && !is_content {
            self.begin_anew(id, state);
        } else if !is_content {
            Self::restamp_later(id, state);
        }
    }

    /// Ends the open writes of these requests at once, so that none of them is restamped.
    pub fn abandon_writes(&mut self, requests: &BTreeSet<RequestId>, state: &mut NodeState) {
        let is_abandoned = |operation: &Operation| {
            let Operation::Write(op) = operation else { return false };
            op.origin.as_ref().and_then(Origin::client).is_some_and(|id| requests.contains(&id))
        };
        for id in self.operations.ids_where(is_abandoned) {
            if let Some(Operation::Write(mut op)) = self.operations.remove(id) {
                // The owners have not missed a deadline.
                op.admitted.counts_misses = false;
                self.write_deadline(op, state);
            }
        }
    }

    fn restamp_later(id: OpId, state: &mut NodeState) {
        let retry_at = state.now.mono_ms + u64::from(state.options.read_retry_ms);
        state.timers.set(retry_at, Timer::Restamp(id));
    }

    /// Handles the timer of a superseded write. The write keeps waiting for the owners that may
    /// have served it to a read.
    pub fn on_restamp(&mut self, id: OpId, state: &mut NodeState) {
        // A write-back need not wait for an owner that has stopped hearing this node, because its read can start again.
        let is_reachable = |op: &WriteOp| {
            let may_answer = |owner| {
                if op.intent == Intent::Read {
                    state.is_linked(owner)
                } else {
                    state.can_ask(owner)
                }
            };
            op.votes.awaited().any(may_answer)
        };
        if !matches!(self.operations.get(id), Some(Operation::Write(op)) if is_reachable(op)) {
            self.begin_anew(id, state);
        }
        if let Some(Operation::Write(op)) = self.operations.get_mut(id)
            && op.is_open()
        {
            op.wait_for_slow_owner(state);
            op.repeat_after_outage(id, state);
            if op.depends_on_silent_owner(state) {
                op.ask_silent_owners(id, state);
            }
            Self::restamp_later(id, state);
        }
    }

    /// Restamps a superseded write, unless it has already been answered.
    pub(super) fn begin_anew(&mut self, id: OpId, state: &mut NodeState) {
        if matches!(self.operations.get(id), Some(Operation::Write(op)) if op.is_open()) {
            self.outranked(id, state);
        }
    }

    /// Whether it depends on pending owners if a superseded update may have been read. Those owners
    /// are worth waiting for. An update that no one has read is
    /// decided again, whereas any other ends with an unknown outcome.
    pub(super) fn is_in_doubt(&self, id: OpId) -> bool {
        let Some(Operation::Write(op)) = self.operations.get(id) else { return false };
        let least = fewest_readers(&op.admitted);
        matches!(op.origin, Some(Origin::Step(key_id)) if key_id.runs_again)
            && op.votes.got() < least
            && op.votes.may_hold() >= least
    }

    /// Handles a write that too few owners stored because they hold later versions. A blind write
    /// gets a later timestamp and is sent again. A revision is decided again, and a read starts
    /// again.
    pub(super) fn outranked(&mut self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Write(mut op)) = self.operations.remove(id) else { return };
        debug_assert!(op.is_open(), "an answered write must not be restamped");
        let may_have_been_read =
            op.depends_on_silent_owner(state) && !state.has_bug(Mutation::RestampAtOnce);
        if op.has_more_to_hear(may_have_been_read, state) {
            op.asked_again = true;
            op.keep_holders(state);
            op.votes = op.votes.again(&op.admitted.owners);
            return self.send_round(op, None, state);
        }
        if may_have_been_read && !op.may_have_been_read_and_evicted(state) {
            op.votes.await_returned(|_| true);
            op.ask_silent_owners(id, state);
            return self.operations.insert(id, Operation::Write(op));
        }
        match op.origin.take() {
            Some(origin) if op.intent == Intent::Read => {
                return self.read_again(origin, *op, state);
            }
            Some(Origin::Step(key_id)) if key_id.runs_again => {
                let may_be_read = op.votes.may_hold() >= fewest_readers(&op.admitted);
                return self.note_step(key_id, StepEvent::Outranked { may_be_read });
            }
            origin => op.origin = origin,
        }
        let Object::Lww(version) = op.stored.whole() else {
            // A fallback rejects a whole group if one of its strings is too old. The group's
            // collections travel again with those strings, and keep their timestamps.
            op.votes = op.votes.again(&op.admitted.owners);
            return self.send_round(op, None, state);
        };
        state.stats.restamped += 1;
        let written = state.stamp();
        debug_assert!(written > version.written, "the new timestamp is not later");
        debug_assert!(op.intent == Intent::Write, "a write-back must not be restamped");
        // A deletion that found nothing now deletes the version that superseded it.
        let created_ms = version.creation_ms();
        let object = Object::Lww(
            if op.may_have_been_read_and_evicted(state) && state.keeps(Safeguard::EvictedRestamp) {
                Version { dot: version.dot, ..tombstone(written) }
            } else {
                Version { written, created_ms, ..version }
            },
        );
        op.context = object.context();
        op.stored = StoredObject::new(object);
        op.votes = op.votes.again(&op.admitted.owners);
        (op.asked_again, op.meets_eviction) = (false, false);
        op.exposure = Exposure::since(state.now.mono_ms);
        self.send_round(op, None, state);
    }

    /// Sends the same version to the key's new owners and discards the earlier votes. If the write
    /// has already been acknowledged, silent owners get a write retry, and new owners receive it
    /// through anti-entropy.
    pub(super) fn write_anew(&mut self, mut op: Box<WriteOp>, state: &mut NodeState) {
        let Some(origin) = op.origin.take() else {
            op.votes.close(&ReplicaError::Unreachable);
            return Self::write_complete(&op, state);
        };
        if op.intent == Intent::Read {
            return self.read_again(origin, *op, state);
        }
        op.origin = Some(origin);
        op.keep_holders(state);
        Self::place_anew(&mut op.admitted, state);
        op.votes = op.votes.again_among(votes_of(&op.admitted, state));
        op.stop_holding_sufficient_copy();
        self.send_round(op, None, state);
    }

    /// Starts a read again because the version that it was about to return has been replaced.
    fn read_again(&mut self, origin: Origin, op: WriteOp, state: &mut NodeState) {
        debug_assert!(op.intent == Intent::Read, "only a write-back can read again");
        // Repair cannot bring the later version to full owners, so asking them again would never find it.
        let later = op.votes.later_than_full();
        self.begin_read_at(Self::read_of(origin, op, state), later, state);
    }

    /// Lets a read wait for the lock that its write-back has met.
    pub(super) fn read_after_lock(&mut self, id: OpId, state: &mut NodeState) {
        if let Some(Operation::Write(mut op)) = self.operations.remove(id)
            && let Some(origin) = op.origin.take()
        {
            self.refer(Referral::LockedRead(Self::read_of(origin, *op, state)), state);
        }
    }

    /// The read that has started a write-back, with all its owners.
    fn read_of(origin: Origin, op: WriteOp, state: &mut NodeState) -> Job {
        let mut admitted = op.admitted;
        Self::place_anew(&mut admitted, state);
        let policy = state.placement.policy(admitted.target.namespace);
        admitted.sloppy = policy.is_some_and(|policy| policy.sloppy);
        Job { origin, admitted }
    }
}

/// The most that two monotonic clocks with millisecond resolution may disagree over one request.
const CLOCKS_APART_MS: u64 = 3;

/// Read leases tolerate clocks with different rates. With them, two durations may differ by one part in so many.
const LEASE_DRIFT_PART: u64 = 6;

impl WriteOp {
    /// Whether this is a refresh whose step cannot run again. No timestamp would put it above a
    /// change of the value.
    fn is_final_refresh(&self) -> bool {
        self.intent == Intent::Write
            && matches!(self.origin, Some(Origin::Step(key_id)) if !key_id.runs_again)
            && matches!(&self.stored.header, Header::Lww(version) if version.is_refresh())
    }

    /// Moves the default deadline of a client's request once. Only the last owner can break the tie between two others, and
    /// its slow disk must not fail the request.
    fn wait_for_slow_owner(&mut self, state: &NodeState) {
        let (admitted, timeout_ms) = (&mut self.admitted, state.options.request_timeout_ms);
        if admitted.waited_ms(admitted.deadline_mono_ms) == timeout_ms
            && state.now.mono_ms < admitted.deadline_mono_ms
            && self
                .origin
                .as_ref()
                .is_some_and(|it| it.is_of_client() || matches!(it, Origin::Readers(_)))
            && state.keeps(Safeguard::SlowTieBreaker)
        {
            admitted.deadline_mono_ms = admitted.deadline(state).for_slow_owner();
        }
    }

    /// Whether a later version that an owner has held for `held_ms` arrived after this write began.
    /// If so, the write counts as stored there before that version.
    fn came_first(&self, owner: NodeId, held_ms: u32, state: &NodeState) -> bool {
        let (asked_ms, apart_ms) = match self.own_copy {
            _ if owner != state.own() => (self.asked_mono_ms, CLOCKS_APART_MS),
            // The write's timestamp is above every version that this node had stored by then.
            OwnCopy::Released(released_ms) => (released_ms.max(self.asked_mono_ms), 0),
            _ => (self.asked_mono_ms, 0),
        };
        let asked_after_ms = asked_ms - self.admitted.started_mono_ms;
        let has_leases = state.has_leases(self.admitted.target.namespace);
        let drift_ms = if has_leases { u64::from(held_ms) / LEASE_DRIFT_PART } else { 0 };
        u64::from(held_ms) + drift_ms + apart_ms <= asked_after_ms
            && !state.has_bug(Mutation::LaterUndated)
    }

    /// Whether to ask the owners again before restamping. An owner that was away or has rejected the
    /// write may have received it from a read, which then returned it. An owner with a later version
    /// may report that this version arrived after the write began. Neither matters if so many
    /// owners hold a later version that no read can have returned the write.
    fn has_more_to_hear(&self, may_have_been_read: bool, state: &NodeState) -> bool {
        let is_open_question = may_have_been_read
            || matches!(self.origin, Some(Origin::Step(_)))
            || self.votes.has_rejection();
        let asks_again = is_open_question && self.is_independent() && !self.asked_again;
        !self.votes.standing().outranked
            && !state.has_bug(Mutation::RestampAtOnce)
            && (asks_again || self.votes.have_returned(|owner| state.can_ask(owner)))
    }

    /// Whether an eviction outranks this write, although a strong read may have returned it.
    fn may_have_been_read_and_evicted(&self, state: &NodeState) -> bool {
        self.meets_eviction
            && self.is_independent()
            && self.admitted.is_strong(self.admitted.sets.in_force)
            && !self.votes.standing().outranked
            && state
                .placement
                .policy(self.admitted.target.namespace)
                .is_some_and(Namespace::is_cache)
    }

    /// Whether this is a blind write. The write of a step in a sloppy namespace does not count,
    /// because the step may have missed the later version on a fallback.
    pub(super) fn is_independent(&self) -> bool {
        let is_revision = match &self.stored.header {
            Header::Lww(version) => version.is_revision(),
            Header::Collection(_) => true,
            Header::Siblings(_) => false,
        };
        let is_step = matches!(self.origin, Some(Origin::Step(_)));
        self.intent == Intent::Write && !is_revision && !(self.admitted.sloppy && is_step)
    }
}
