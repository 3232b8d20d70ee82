//! The write path. The coordinator sends the object to all owners and acknowledges the write once W
//! have stored it. It then waits for the remaining owners, and schedules a write retry for each one
//! that fails.
//!
//! In an `lww` namespace, an owner that holds a later version answers *superseded*. If that leaves
//! fewer than W acknowledgements, the write gets a later timestamp (`restamp`) and is sent again
//! before it is acknowledged. With strict quorums and 2W > N, a write that begins after another was
//! acknowledged therefore supersedes it, regardless of clock skew. In a sloppy namespace, fallbacks
//! stand in for unreachable owners (`fallback`).

use moim_core::NodeId;
use moim_core::clock::{Actor, Dot, Epoch, Hlc};
use moim_core::object::{Content, Context, Draft, Object, Version};
use moim_core::quorum::Verdict;
use moim_protocol::api::{BatchId, Expiry, Failure, Intent, Outcome, Queue, ReplicaError};
use moim_protocol::message::{Message, OpId, WriteBack, WriteResult};
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::{Conflict, Namespace};
use moim_protocol::rule::{RegionRule, Safeguard};
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::admitted::{AdmittedRequest, NewVersion, passing, unavailable};
use moim_state::node_state::{NOTHING, NodeState, Task, Timer};
use moim_state::owners::{Centres, Owners, Voters};
use smallvec::SmallVec;

use super::failed_writes::OwnCopy;
use super::owners_first::Repeats;
use super::read::repeat_mono_ms;
use super::remote_owners::uncounted_owners;
use super::silent_owners::Exposure;
use super::votes::{Quota, Vote, VoteSummary, Votes};
use super::{Job, Operation, Origin, Quorums};

/// The repeat of a write waits a millisecond longer for this many bytes.
pub(super) const REPEAT_BYTES_PER_MS: usize = 10_000;

/// A write in progress.
#[derive(Debug)]
pub(crate) struct WriteOp {
    /// The receiver of the outcome, or `None` once the write has been answered.
    pub(super) origin: Option<Origin>,
    pub(super) admitted: AdmittedRequest,
    pub(super) stored: StoredObject,
    /// The context that the client gets back, with which it can replace exactly this version.
    pub(super) context: Context,
    pub(super) votes: Votes,
    pub(super) intent: Intent,
    pub(super) exposure: Exposure,
    /// When the latest round was sent, on the monotonic clock.
    pub(super) asked_mono_ms: u64,
    /// Whether the owners were asked a second time with the same timestamp.
    pub(super) asked_again: bool,
    /// Whether an eviction on some owner outranks the current timestamp.
    pub(super) meets_eviction: bool,
    /// Whether this write may use the margins of full disks (`full_disks`).
    pub(super) uses_margin: bool,
    /// The read to repeat if the owners cannot get the elements of this write-back (`elements`).
    pub(super) reread: Option<Box<AdmittedRequest>>,
    pub(super) own_copy: OwnCopy,
    pub(super) repeats: Repeats,
    /// A bit for each owner that was left out, until its queue has the write (`remote_owners`).
    /// A narrow list of owners sets all bits.
    pub(super) unqueued: u32,
}

/// The outcome of a write, ready to be delivered to its origin.
struct ClientAnswer {
    origin: Origin,
    outcome: Outcome,
    started_mono_ms: u64,
    admitted_wall_ms: u64,
    /// For a write-back, the object that the read returns.
    read: Option<StoredObject>,
}

impl WriteOp {
    fn new(job: Job, stored: StoredObject, context: Context, votes: Votes) -> Self {
        let Job { origin, admitted } = job;
        let (origin, intent, asked_mono_ms) = (Some(origin), Intent::Write, 0);
        let (asked_again, uses_margin) = (false, admitted.frees_room);
        Self {
            origin,
            exposure: Exposure::since(admitted.started_mono_ms),
            admitted,
            stored,
            context,
            votes,
            intent,
            asked_mono_ms,
            asked_again,
            meets_eviction: false,
            uses_margin,
            reread: None,
            own_copy: OwnCopy::AtOnce,
            repeats: Repeats::default(),
            unqueued: 0,
        }
    }

    pub(super) fn begun(&self) -> Hlc {
        self.admitted.begun
    }

    /// Loads the data that counting a vote needs into the CPU cache.
    pub(super) fn prefetch(&self) -> usize {
        usize::from(self.origin.is_some()) + self.votes.prefetch()
    }

    pub(crate) fn waits_for(&self, node: NodeId) -> bool {
        self.votes.waits_for(node)
    }

    /// The batch that must be durable before other nodes may see the version. A write-back waits
    /// for nothing, because its object is already durable on a replica and carries no new timestamp
    /// from this node.
    pub(super) fn reveals(&self, state: &NodeState) -> BatchId {
        match self.intent {
            Intent::Read => NOTHING,
            Intent::Write => state.clock_bound_batch(self.stored.header.written()),
        }
    }

    /// When a step next repeats this write-back. A large object may still be on its way.
    fn repeat_mono_ms(&self, state: &NodeState) -> u64 {
        repeat_mono_ms(self.asked_mono_ms, state)
            + (self.stored.encoded.len() / REPEAT_BYTES_PER_MS) as u64
    }

    /// The message that repeats the write in the round `op`.
    pub(super) fn message(&self, op: OpId, state: &NodeState) -> Message {
        let AdmittedRequest { target, deadline_mono_ms, .. } = &self.admitted;
        let (namespace, budget_ms) = (target.namespace, state.budget_ms(*deadline_mono_ms));
        let (key, object) = (target.shared_key(), self.stored.encoded.clone());
        Message::Write { op, namespace, key, object, budget_ms }
    }

    /// Sends the object to an owner once more in the same round.
    pub(super) fn send_again(&self, op: OpId, owner: NodeId, state: &mut NodeState) {
        let message = passing(self.admitted.pass.as_deref(), self.message(op, state));
        state.send(owner, self.reveals(state), message);
    }

    /// Whether the write has not been answered yet.
    pub(super) fn is_open(&self) -> bool {
        self.origin.is_some()
    }

    /// Takes the answer for the origin. Returns `None` if the write has already been answered.
    fn take_answer(&mut self, outcome: fn(&Self) -> Outcome) -> Option<ClientAnswer> {
        let origin = self.origin.take()?;
        let outcome = outcome(self);
        let origin = self.after_lock(origin, &outcome);
        let read = self.intent == Intent::Read && matches!(outcome, Outcome::Written { .. });
        let read = read.then(|| self.stored.clone());
        Some(ClientAnswer {
            origin,
            outcome,
            started_mono_ms: self.admitted.started_mono_ms,
            admitted_wall_ms: self.admitted.admitted_wall_ms,
            read,
        })
    }

    fn outcome(&self) -> Outcome {
        Outcome::Written { context: self.context.clone(), version: self.stored.header.written() }
    }

    fn failure(&self) -> Outcome {
        if let Some(limit) = self.votes.hints_full() {
            return Outcome::Failed(Failure::Overloaded { queue: Queue::HintStore, limit });
        }
        let level = if self.intent == Intent::Read { self.admitted.r } else { self.admitted.w };
        let counts = (self.votes.needed(), self.votes.got());
        unavailable(self.intent, level, counts, self.votes.missing())
    }
}

impl Quorums {
    /// Writes a value unconditionally.
    pub fn begin_put(
        &mut self,
        job: Job,
        value: Draft,
        expiry: Expiry,
        context: Option<Context>,
        state: &mut NodeState,
    ) {
        let policy = state.placement.policy(job.admitted.target.namespace);
        let expires_ms = policy.map_or_default(Namespace::ttl).deadline(expiry, state.now.wall_ms);
        let dead = expires_ms != 0 && expires_ms <= state.now.wall_ms;
        match job.admitted.conflict {
            _ if dead => self.begin_delete_of(job, context, state),
            _ if let Some(outcome) = Self::lack_of_room(&job.admitted, state) => {
                self.finish(job.origin, outcome, state);
            }
            Conflict::Siblings => {
                self.begin_sibling_write(
                    job,
                    NewVersion::value(value.into_value(), expires_ms),
                    context,
                    state,
                );
            }
            Conflict::Lww => match Self::observe_context(context.as_ref(), state) {
                Ok(()) => {
                    let new = NewVersion::independent(Content::Value(()), expires_ms);
                    let version = self.new_version(&job.admitted.target, new, state);
                    let (header, encoded) = value.into_object(version);
                    self.begin_write(job, StoredObject { header, encoded }, None, state);
                }
                Err(failure) => self.finish(job.origin, Outcome::Failed(failure), state),
            },
        }
    }

    /// Handles a put of a value that has already expired, by writing a deletion.
    fn begin_delete_of(&mut self, job: Job, context: Option<Context>, state: &mut NodeState) {
        match job.admitted.conflict {
            Conflict::Siblings => {
                self.begin_sibling_write(job, NewVersion::deletion(), context, state);
            }
            Conflict::Lww => self.begin_lww_after(job, context.as_ref(), state),
        }
    }

    /// Deletes a key unconditionally.
    pub fn begin_delete(&mut self, job: Job, context: Option<Context>, state: &mut NodeState) {
        match job.admitted.conflict {
            Conflict::Siblings => self.begin_sibling_delete(job, context, state),
            Conflict::Lww => self.begin_lww_after(job, context.as_ref(), state),
        }
    }

    /// Writes an `lww` deletion that is later than the version in `context`.
    fn begin_lww_after(&mut self, job: Job, context: Option<&Context>, state: &mut NodeState) {
        match Self::observe_context(context, state) {
            Ok(()) => self.begin_lww(job, NewVersion::deletion(), state),
            Err(failure) => self.finish(job.origin, Outcome::Failed(failure), state),
        }
    }

    /// Advances the clock past an `lww` context, so that the write supersedes the version that the
    /// client read.
    fn observe_context(context: Option<&Context>, state: &mut NodeState) -> Result<(), Failure> {
        match context {
            None => Ok(()),
            Some(Context::Lww(seen)) if state.is_plausible(*seen) => {
                state.clock.observe(*seen);
                Ok(())
            }
            Some(_) => Err(Failure::BadContext),
        }
    }

    /// Stamps an `lww` version and sends it to all owners.
    pub fn begin_lww(&mut self, job: Job, new: NewVersion, state: &mut NodeState) {
        let version = self.new_version(&job.admitted.target, new, state);
        self.begin_write(job, StoredObject::new(Object::Lww(version)), None, state);
    }

    /// Stamps an `lww` version.
    pub fn new_version<V>(
        &mut self,
        target: &Target,
        NewVersion { content, expires_ms, base, unchanged_since, item }: NewVersion<V>,
        state: &mut NodeState,
    ) -> Version<V> {
        let written = state.stamp();
        let is_later = base.is_none_or(|it| it.base.written < written);
        debug_assert!(is_later, "a revision must be stamped later than its base");
        let dot = self.next_lww_dot(state);
        self.lww_counter += 1;
        // Keep the creation time of the live value, if it is cached.
        let held = state.store.peek_header(&target.data_key);
        let created_ms = held.and_then(|held| held.created_ms(state.now.wall_ms));
        let created_ms = created_ms.unwrap_or_else(|| written.millis());
        let base = base.map(Box::new);
        let mut version = Version { written, dot, created_ms, expires_ms, content, base, item };
        if let Some(since) = unchanged_since {
            version.mark_unchanged(since);
        }
        version
    }

    /// The dot that the next `lww` version will get.
    pub fn next_lww_dot(&self, state: &NodeState) -> Dot {
        let epoch = Epoch { run: state.run, serial: 0 };
        Dot { actor: Actor { node: state.own(), epoch }, counter: self.lww_counter + 1 }
    }

    /// Sends an object to all owners. If the local replica created the version, `made` holds the
    /// context for the client and the batch that contains the object. The replica then votes once
    /// that batch is durable.
    pub fn begin_write(
        &mut self,
        mut job: Job,
        stored: StoredObject,
        made: Option<(Context, BatchId)>,
        state: &mut NodeState,
    ) {
        let (context, local_batch) = match made {
            Some((context, batch)) => (context, Some(batch)),
            None => (stored.header.context(), None),
        };
        Self::follow_ring(&mut job.admitted, state);
        let votes = votes_of(&job.admitted, state);
        let mut op = Box::write(Box::new_uninit(), WriteOp::new(job, stored, context, votes));
        op.store_own_copy_last(state);
        self.send_round(op, local_batch, state);
    }

    /// Writes a joined object back to the `stale` owners, and answers the read once the quotas in
    /// `votes` are met.
    pub(crate) fn begin_write_back(
        &mut self,
        mut job: Job,
        stored: StoredObject,
        stale: Owners,
        votes: Votes,
        state: &mut NodeState,
    ) {
        let reread = super::elements::reread_of(&job, &stored);
        (job.admitted.owners, job.admitted.centres) = (stale, Centres::new());
        job.admitted.sloppy = false;
        let context = stored.header.context();
        let op =
            WriteOp { intent: Intent::Read, reread, ..WriteOp::new(job, stored, context, votes) };
        self.send_round(Box::new(op), None, state);
    }

    /// Sends a step's write-back again to the owners that have not answered. A lost message must not hold up its slot.
    pub(super) fn repeat_write_back(id: OpId, op: &WriteOp, state: &mut NodeState) {
        if !op.is_open() || op.uses_margin || !state.keeps(Safeguard::RepeatWriteBacks) {
            return;
        }
        state.timers.set(op.repeat_mono_ms(state), Timer::ReadRetry(id));
        for owner in op.votes.awaited() {
            if owner != state.own() && state.can_ask(owner) {
                op.send_again(id, owner, state);
            }
        }
    }

    /// Registers a round of a write, and sets its timers.
    fn register_round(&mut self, op: Box<WriteOp>, state: &mut NodeState) -> OpId {
        let (deadline_ms, watched) =
            (op.admitted.deadline_mono_ms, Self::may_seek_fallbacks(&op.admitted, state));
        let namespace = op.admitted.target.namespace;
        let is_repeated = op.admitted.is_fenced && op.intent == Intent::Read;
        let repeat_ms = is_repeated.then(|| op.repeat_mono_ms(state));
        let may_be_slow = op.waiting_step().is_some();
        let id = self.register(deadline_ms, Operation::Write(op), state);
        if may_be_slow {
            let slow_ms = state.now.mono_ms + u64::from(state.options.stand_in_after_ms);
            state.timers.set(slow_ms, Timer::SlowLoad(id));
        }
        if watched {
            Self::watch_owners(id, namespace, state);
        }
        if let Some(repeat_ms) = repeat_ms {
            state.timers.set(repeat_ms, Timer::ReadRetry(id));
        }
        id
    }

    /// Sends the object of `op` to every owner under a new operation id.
    pub(super) fn send_round(
        &mut self,
        mut op: Box<WriteOp>,
        local_batch: Option<BatchId>,
        state: &mut NodeState,
    ) {
        let is_awaited = |&owner: &NodeId| op.waits_for(owner);
        debug_assert!(op.admitted.owners.iter().all(is_awaited), "a new round already has votes");
        (op.asked_mono_ms, op.repeats) = (state.now.mono_ms, Repeats::default());
        if local_batch.is_some() {
            let away = op.admitted.owners.iter().copied().find(|&owner| !state.can_ask(owner));
            op.votes.is_kept_by(state.own(), away);
        }
        let owners = op.admitted.owners.clone();
        let own = state.own();
        let is_own_last = op.own_copy.begin_round();
        let reveals = op.reveals(state);
        let Target { namespace, partition, .. } = op.admitted.target;
        // `repeat_n` moves the last pair instead of cloning it.
        let parts = (op.admitted.target.shared_key(), op.stored.encoded.clone());
        let parts = std::iter::repeat_n(parts, owners.len());
        let budget_ms = state.budget_ms(op.admitted.deadline_mono_ms);
        let remote = uncounted_owners(&op.admitted);
        let is_narrow = op.admitted.placing.is_narrow && op.intent == Intent::Write;
        op.unqueued = if is_narrow { u32::MAX } else { remote };
        if remote != 0 {
            op.votes.leave_to_queues(remote);
        }
        let (atomic, uses_margin) = (op.admitted.atomic, op.uses_margin);
        let pass = op.admitted.pass.clone();
        // Such a write fails without waiting for any vote.
        let asks_too_much = op.votes.ask_too_much();
        let id = self.register_round(op, state);
        for (at, (&owner, (key, object))) in owners.iter().zip(parts).enumerate() {
            match local_batch {
                Some(_) if owner == own && !state.completeness.serves(partition, namespace) => {
                    Self::vote(id, WriteResult::Refused(ReplicaError::NotReady), NOTHING, state);
                }
                Some(batch) if owner == own => Self::vote(id, WriteResult::Stored, batch, state),
                _ if remote >> at & 1 == 1 => {}
                _ if state.can_ask(owner) => {
                    if let Some(atomic) = atomic {
                        if let Some(Operation::Write(op)) = self.operations.get(id) {
                            self.outbox.add((id, op), (atomic, owner, None), state);
                        }
                        continue;
                    }
                    let message = if uses_margin {
                        let write = WriteBack { namespace, key, object, budget_ms };
                        Message::WriteBack { op: id, write: Box::new(write) }
                    } else {
                        Message::Write { op: id, namespace, key, object, budget_ms }
                    };
                    if is_own_last && owner == own {
                        self.hold_own_copy(id, message);
                    } else {
                        state.send(owner, reveals, passing(pass.as_deref(), message));
                    }
                }
                _ => self.write_skipped(id, owner, state),
            }
        }
        if let Some(batch) = local_batch.filter(|_| !owners.contains(&own)) {
            Self::vote(id, WriteResult::Stored, batch, state);
        }
        if asks_too_much
            || (is_own_last && !owners.iter().any(|&it| it != own && state.can_ask(it)))
        {
            self.judge_write(id, state);
        }
    }

    /// Sends the vote of the local replica, which already has the object.
    fn vote(op: OpId, result: WriteResult, reveals: BatchId, state: &mut NodeState) {
        state.send(state.own(), reveals, Message::WriteReply { op, result });
    }

    /// Handles the reply of an owner or fallback to a write. Returns the result if the write does
    /// not belong to the coordinator.
    pub fn on_write_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: WriteResult,
        state: &mut NodeState,
    ) -> Option<WriteResult> {
        let result = match result {
            WriteResult::Refused(ReplicaError::Regional(by)) => {
                self.regional_write(from, id, by, state)
            }
            other => other,
        };
        match (self.operations.get_mut(id), result) {
            (Some(Operation::Write(op)), WriteResult::Stored) => {
                let counts = op.votes.vote(from, Vote::Stored);
                if counts {
                    self.judge_write(id, state);
                }
            }
            (Some(Operation::Write(_)), WriteResult::Superseded { by, held_ms }) => {
                self.write_superseded(id, from, by, held_ms, state);
            }
            (Some(Operation::Write(_)), WriteResult::Refused(why)) => {
                self.write_refused(id, from, why, state);
            }
            (Some(Operation::Load(_)), result) => self.on_load_reply(from, id, result, state),
            (_, result) => return Some(result),
        }
        None
    }

    /// Marks an unreachable owner as failed without asking it.
    fn write_skipped(&mut self, id: OpId, owner: NodeId, state: &mut NodeState) {
        let why = state.why_not(owner);
        if let Some(Operation::Write(op)) = self.operations.get_mut(id) {
            op.votes.skip(owner, why);
            self.judge_write(id, state);
        }
    }

    pub(crate) fn write_refused(
        &mut self,
        id: OpId,
        node: NodeId,
        why: ReplicaError,
        state: &mut NodeState,
    ) {
        // The version that a read was about to return has been deleted and forgotten, so the read
        // returns nothing.
        if why == ReplicaError::Forgotten
            && let Some(Operation::Write(op)) = self.operations.get_mut(id)
            && op.intent == Intent::Read
            && let Some(origin) = op.origin.take()
        {
            self.finish_read((origin, state.now.wall_ms), None, false, state);
        }
        // An owner with a slow disk may reject a repeat after storing the first copy. Its other answer decides.
        if why == ReplicaError::Overloaded
            && matches!(self.operations.get(id), Some(Operation::Write(op)) if op.repeats.superseded > 0)
        {
            return;
        }
        if why == ReplicaError::Unreachable
            && let Some(Operation::Write(op)) = self.operations.get_mut(id)
            && op.votes.of_owner(node) == Some(&Vote::Waiting)
        {
            op.exposure.disconnected = Some(node);
        }
        self.write_vote(id, node, Vote::Failed(why), state);
    }

    pub(super) fn write_vote(&mut self, id: OpId, node: NodeId, vote: Vote, state: &mut NodeState) {
        if let Some(Operation::Write(op)) = self.operations.get_mut(id)
            && op.votes.vote(node, vote)
        {
            self.judge_write(id, state);
        }
    }

    /// Answers the write if the verdict is known, and ends the operation once all nodes have voted.
    pub(super) fn judge_write(&mut self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Write(op)) = self.operations.get_mut(id) else { return };
        op.advance_own_copy(state);
        let mut standing = op.votes.standing();
        let mut op = op;
        if standing.shortage > 0 && op.is_open() && !standing.contested {
            if self.seek_fallbacks(id, state) {
                return;
            }
            let Some(Operation::Write(again)) = self.operations.get_mut(id) else { return };
            standing = again.votes.standing();
            op = again;
        }
        if op.drop_own_copy(state) {
            return self.judge_write(id, state);
        }
        let VoteSummary { verdict, complete, outranked, contested, .. } = standing;
        let answer = match verdict {
            Verdict::Pending => {
                debug_assert!(!complete, "all votes are in but the verdict is pending");
                None
            }
            Verdict::Reached if op.is_locked_read(state) => return self.read_after_lock(id, state),
            Verdict::Reached => op.take_answer(WriteOp::outcome),
            Verdict::Impossible if op.is_open() && (outranked || complete && contested) => {
                if self.is_in_doubt(id) {
                    return;
                }
                return self.outranked(id, state);
            }
            Verdict::Impossible if op.needs_margin() => {
                return self.write_back_into_margin(id, state);
            }
            Verdict::Impossible if op.needs_reread() => {
                return self.repeat_read(id, state);
            }
            // Wait for the remaining votes, so that the error can say how many replicas hold the
            // write.
            Verdict::Impossible if !complete => None,
            Verdict::Impossible if op.waits_for_ring(state) => {
                return Self::retry_for_ring(id, state);
            }
            Verdict::Impossible => op.take_answer(WriteOp::failure),
        };
        if verdict == Verdict::Reached && answer.is_some() {
            state.stats.sloppy_writes += u64::from(op.votes.is_sloppy());
            self.spare_copies.note_acknowledged(op, state);
            if op.unqueued != 0 {
                self.queue_acknowledged(id, state);
            }
        }
        // Remove the operation first, because delivering the answer may start other operations.
        let ended = if complete { self.operations.remove(id) } else { None };
        if let Some(answer) = answer {
            self.give_answer(answer, state);
        }
        if let Some(Operation::Write(op)) = ended {
            Self::write_complete(&op, state);
        }
    }

    fn give_answer(&mut self, answer: ClientAnswer, state: &mut NodeState) {
        let ClientAnswer { origin, outcome, started_mono_ms, admitted_wall_ms, read } = answer;
        Self::observe_latency(&origin, started_mono_ms, state);
        match read {
            Some(object) => {
                self.finish_read((origin, admitted_wall_ms), Some(&object), false, state);
            }
            None => self.finish(origin, outcome, state),
        }
    }

    /// Schedules write retries for the owners that lack the write, after all votes are in or the
    /// deadline has passed.
    pub(super) fn write_complete(op: &WriteOp, state: &mut NodeState) {
        debug_assert!(!op.is_open(), "a write ended without an answer");
        if op.origin.is_none()
            && op.intent == Intent::Write
            && op.votes.is_contested()
            && op.votes.standing().verdict == Verdict::Reached
        {
            state.stats.lww_discarded += 1;
        }
        // The client was told that the write was rejected, so it must not be retried.
        if op.votes.hints_full().is_some() {
            return;
        }
        if !state.keeps(RegionRule::ChosenFirst) {
            op.queue_for_regions(state);
        }
        // No node is known to have the write, so a retry would make it take effect late.
        if let OwnCopy::Last(_) = op.own_copy {
            return;
        }
        // Retries travel key by key. If no replica has the whole atomic write, a crash of this node would leave a part of it.
        if op.admitted.atomic.is_some() && op.votes.got() == 0 {
            return;
        }
        op.queue_for_regions(state);
        for owner in op.votes.lacking(|owner| state.remote_region_of(owner).is_some()) {
            if !state.placement.owners_to_have(&op.admitted.target).contains(&owner) {
                continue;
            }
            let lacking = (op.admitted.target.clone(), op.stored.clone(), op.admitted.begun);
            state.tasks.push_back(Task::RetryWrite(owner, Box::new(lacking)));
        }
    }

    pub(crate) fn write_deadline(&mut self, mut op: Box<WriteOp>, state: &mut NodeState) {
        let waited_ms = op.admitted.waited_ms(state.now.mono_ms);
        for node in op.votes.close(&ReplicaError::NoAnswer(waited_ms)) {
            if op.admitted.counts_misses {
                state.missed_deadline(node, waited_ms);
            }
        }
        if let Some(answer) = op.take_answer(WriteOp::failure) {
            self.give_answer(answer, state);
        }
        Self::write_complete(&op, state);
    }
}

/// Starts counting the votes on a write, with the quotas that its level requires.
pub(super) fn votes_of(admitted: &AdmittedRequest, state: &NodeState) -> Votes {
    let needed = |copies: u8| {
        let needed = admitted.w.resolve(copies.max(1));
        if state.has_bug(Mutation::WriteQuorumShort) { needed.max(2) - 1 } else { needed }
    };
    let all = admitted.sets.voters();
    let quota = |voters: Voters| Quota {
        voters,
        needed: needed(voters.count()),
        needed_next: needed(voters.count_next()),
        shown: if voters == all { Quorums::shown(admitted, state) } else { voters.shown() },
    };
    if admitted.centres.is_empty() {
        return Votes::among(&admitted.owners, SmallVec::from([quota(all)]));
    }
    let groups = admitted.sets.voters_for(admitted.w, &admitted.centres);
    let votes = Votes::among(&admitted.owners, groups.into_iter().map(quota).collect());
    if admitted.is_strong(admitted.sets.in_force) {
        votes.shown_globally_at(all, Quorums::shown(admitted, state))
    } else {
        votes
    }
}
