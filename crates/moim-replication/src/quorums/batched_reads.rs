//! The short path of a quorum read that needs this node's cached copy and the digest of one peer.
//!
//! The node takes its own copy without a message. All such reads of a turn that ask the same peer form a *batch*, which has
//! one message, one reply and one timer.
//!
//! A batch ends only the reads whose digests agree. In every other case a read becomes an ordinary operation (`read`) that
//! has its own copy and has asked the peer. So repair, hedging, fallbacks and deadlines need no code here.

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::quorum::Level;
use moim_protocol::digests::{DigestReply, DigestRequest, READS_MAX};
use moim_protocol::message::{Message, OpId, ReadPart, ReadResult};
use moim_protocol::rule::FenceRule;
use moim_protocol::stored::StoredObject;
use moim_state::admitted::{AdmittedRequest, LockState};
use moim_state::node_state::{NodeState, Timer};
use smallvec::SmallVec;

use super::hedge::Pace;
use super::holders::{DigestedObject, HolderReply, ReadOp};
use super::read::NEAR;
use super::{Job, Operation, Origin, Quorums};

/// A longer persisted key is read on its own. In bytes.
const KEY_BYTES_MAX: usize = 1_024;

/// A new batch has room for at most this many reads.
const FIRST_READS_MAX: usize = 32;

/// The reads that wait for their batch, and the batches that wait for their peers.
#[derive(Debug, Default)]
pub(super) struct BatchedReads {
    /// Whether this turn will still send batches.
    is_open: bool,
    queued: Vec<Job>,
    /// Oldest first.
    batches: Vec<Batch>,
    /// The number of reads in those batches.
    sent: usize,
}

#[derive(Debug)]
struct Batch {
    /// This id is below those of the reads.
    id: OpId,
    peer: NodeId,
    asked_mono_ms: u64,
    reads: Vec<BatchedRead>,
}

#[derive(Debug)]
struct BatchedRead {
    op: OpId,
    job: Job,
    own: CachedCopy,
}

/// The reply of this node's replica to a read.
#[derive(Debug)]
pub struct CachedCopy {
    pub stored: Option<StoredObject>,
    pub complete: Hlc,
}

impl BatchedReads {
    /// The number of reads in progress.
    pub(super) fn len(&self) -> usize {
        self.queued.len() + self.sent
    }

    /// When the oldest read began.
    pub(super) fn oldest(&self) -> Option<Hlc> {
        let sent = self.batches.iter().flat_map(|batch| &batch.reads).map(|read| &read.job);
        self.queued.iter().chain(sent).map(|job| job.admitted.begun).min()
    }

    fn take(&mut self, is_it: impl Fn(&Batch) -> bool) -> Option<Batch> {
        let batch = self.batches.remove(self.batches.iter().position(is_it)?);
        self.sent -= batch.reads.len();
        Some(batch)
    }

    /// Whether the read with this id may still be in a batch.
    fn may_have(&self, op: OpId) -> bool {
        self.batches.first().is_some_and(|oldest| op.0.wrapping_sub(oldest.id.0).cast_signed() > 0)
    }
}

impl Job {
    /// Whether any R owners can answer the read with free copies, and its deadline is later than the timer of a batch.
    #[inline]
    pub(super) fn has_short_path(&self, state: &NodeState) -> bool {
        let admitted = &self.admitted;
        admitted.r != Level::EachQuorum
            && !admitted.sets.is_moving()
            && admitted.lock == LockState::Unseen
            // A batch would latch no key.
            && (admitted.pass.is_none() || !state.keeps(FenceRule::BatchMarks))
            && admitted.target.data_key.len() <= KEY_BYTES_MAX
            && admitted.deadline_mono_ms > state.now.mono_ms + u64::from(state.options.read_retry_ms)
            && self.origin.grantor().is_none()
    }

    /// Whether this node and any one peer can answer the read.
    fn fits_batch(&self, state: &NodeState) -> bool {
        let admitted = &self.admitted;
        admitted.needs_r() == 2
            && self.has_short_path(state)
            && admitted.owners.contains(&state.own())
            && !matches!(self.origin, Origin::Readers(_))
            // The peer promises the keys of a batch, and a step would probably write them next.
            && (self.origin.is_asked() || !state.has_leases(admitted.target.namespace))
    }

    /// Whether this is a client's [`Action::Get`](moim_protocol::api::Action::Get).
    #[inline]
    pub(super) fn is_get(&self) -> bool {
        self.origin.is_asked() && self.admitted.is_use && !self.admitted.wants_elements
    }
}

/// Whether two reads choose among the same owners.
fn have_same_owners(one: &AdmittedRequest, other: &AdmittedRequest) -> bool {
    (one.target.namespace, one.r) == (other.target.namespace, other.r)
        && one.owners.iter().all(|owner| other.owners.contains(owner))
}

impl Quorums {
    /// Starts a read at the request's level, now or with the turn's batches.
    #[inline]
    pub fn begin_read(&mut self, job: Job, state: &mut NodeState) {
        if self.batched.is_open && job.fits_batch(state) {
            self.batched.queued.push(job);
        } else {
            self.begin_read_at(job, None, state);
        }
    }

    /// Lets reads wait for [`Self::send_read_batches`].
    pub(super) fn open_read_batches(&mut self) {
        self.batched.is_open = true;
    }

    /// Starts the queued reads, and returns whether there were any. If so, the node must call this again in the same turn.
    /// `own_copy` returns the reply of this node's replica, unless that has to wait.
    pub fn send_read_batches(
        &mut self,
        mut own_copy: impl FnMut(&AdmittedRequest, &mut NodeState) -> Option<CachedCopy>,
        state: &mut NodeState,
    ) -> bool {
        self.batched.is_open = false;
        if self.batched.queued.is_empty() {
            return false;
        }
        let (mut queued, first) =
            (std::mem::take(&mut self.batched.queued), self.batched.batches.len());
        let room = queued.len().min(FIRST_READS_MAX);
        for job in queued.drain(..) {
            if self.may_batch(&job, state)
                && let Some(peer) = self.choose_peer(&job.admitted, first, state)
                && let Some(own) = own_copy(&job.admitted, state)
            {
                let at = self.batch_for(peer, first, room, state);
                let op = state.next_op();
                if job.is_get() {
                    self.sharing.note(&job.admitted.target, op);
                }
                self.hedging.earn();
                self.batched.sent += 1;
                self.batched.batches[at].reads.push(BatchedRead { op, job, own });
            } else if job.is_get() {
                self.read_or_share(job, state);
            } else {
                self.begin_read_at(job, None, state);
            }
        }
        self.send_batches_from(first, state);
        queued.shrink_to(READS_MAX);
        (self.batched.queued, self.batched.is_open) = (queued, true);
        true
    }

    /// A read needs an operation if other reads of its key can share that, or if it is sampled for staleness.
    fn may_batch(&mut self, job: &Job, state: &NodeState) -> bool {
        let latest = job.is_get().then(|| self.sharing.latest_op(&job.admitted.target)).flatten();
        let is_hot =
            latest.is_some_and(|op| self.batched.may_have(op) || self.operations.get(op).is_some());
        job.admitted.record == state.placement.version()
            && !is_hot
            && !(job.origin.is_asked() && self.needs_sample(state.now.mono_ms, state))
    }

    /// Returns the peer that a read would ask beside this node. The batches from `first` on are not sent yet.
    fn choose_peer(
        &self,
        admitted: &AdmittedRequest,
        first: usize,
        state: &NodeState,
    ) -> Option<NodeId> {
        if let Some(last) = self.batched.batches[first..].last()
            && have_same_owners(&last.reads[0].job.admitted, admitted)
        {
            return Some(last.peer);
        }
        self.read_peer(admitted, state)
    }

    /// The order in which a short path asks the owners. With leases, this node is followed by its usual grantor.
    pub(super) fn short_path_order(
        &self,
        admitted: &AdmittedRequest,
        state: &NodeState,
    ) -> SmallVec<(u8, NodeId), 4> {
        let mut order = self.read_order(admitted.read_owners(), false, state);
        if state.has_leases(admitted.target.namespace) {
            order.sort_by_key(|&(distance, node)| (distance.max(NEAR), state.grantor_rank(node)));
        }
        order
    }

    /// Returns the best owner beside this node, if this node is the best of all.
    fn read_peer(&self, admitted: &AdmittedRequest, state: &NodeState) -> Option<NodeId> {
        match self.short_path_order(admitted, state)[..] {
            [(_, own), (_, peer), ..] if own == state.own() && state.can_ask(peer) => Some(peer),
            _ => None,
        }
    }

    /// Returns the best owner beside this node, if it is in this data centre and usually answers within `read_retry_ms`.
    pub fn fast_read_peer(&self, admitted: &AdmittedRequest, state: &NodeState) -> Option<NodeId> {
        let peer = self.read_peer(admitted, state)?;
        let pace = self.hedging.pace(peer, state.now.mono_ms, &state.options);
        (state.is_near(peer) && pace != Pace::Slow).then_some(peer)
    }

    /// How many milliseconds a read waits for this peer before it may ask another.
    pub fn hedge_delay_ms(&mut self, peer: NodeId, state: &NodeState) -> u64 {
        let now_ms = state.now.mono_ms;
        self.hedging.review(now_ms, |peer| state.is_near(peer));
        self.hedging.delay_ms(peer, || state.is_near(peer), now_ms, &state.options).into()
    }

    /// Records how long a read has waited for a peer.
    pub fn observe_read(&mut self, peer: NodeId, asked_mono_ms: u64, state: &NodeState) {
        self.hedging.observe(peer, state.now.mono_ms, state.now.mono_ms - asked_mono_ms);
    }

    /// Returns the position of an unsent batch for this peer that is not full.
    fn batch_for(
        &mut self,
        peer: NodeId,
        first: usize,
        room: usize,
        state: &mut NodeState,
    ) -> usize {
        let batches = &mut self.batched.batches;
        let is_open = |batch: &Batch| batch.peer == peer && batch.reads.len() < READS_MAX;
        if let Some(at) = batches[first..].iter().position(is_open) {
            return first + at;
        }
        state.addressed.note(peer);
        let (id, asked_mono_ms) = (state.next_op(), state.now.mono_ms);
        batches.push(Batch { id, peer, asked_mono_ms, reads: Vec::with_capacity(room) });
        batches.len() - 1
    }

    fn send_batches_from(&mut self, first: usize, state: &mut NodeState) {
        let now_ms = state.now.mono_ms;
        self.hedging.review(now_ms, |peer| state.is_near(peer));
        for &Batch { id, peer, ref reads, .. } in &self.batched.batches[first..] {
            let request = |read: &BatchedRead| DigestRequest {
                op: read.op,
                data_key: read.job.admitted.target.data_key.clone(),
                is_use: read.job.admitted.is_use,
                budget_ms: state.budget_ms(read.job.admitted.deadline_mono_ms),
            };
            let requests = reads.iter().map(request).collect();
            state.send_plain(peer, Message::ReadDigests(id, requests));
            self.hedging.observe(state.own(), now_ms, 0);
            let delay_ms =
                self.hedging.delay_ms(peer, || state.is_near(peer), now_ms, &state.options);
            state.timers.set(now_ms + u64::from(delay_ms), Timer::ReadBatch(id));
        }
    }

    /// Handles a peer's reply to a batch. The peer answers the reads that it has left out in later messages.
    pub fn on_digests(
        &mut self,
        from: NodeId,
        id: OpId,
        replies: Vec<DigestReply>,
        state: &mut NodeState,
    ) {
        let Some(batch) = self.batched.take(|batch| (batch.id, batch.peer) == (id, from)) else {
            return replies.into_iter().for_each(|reply| self.on_digest(from, reply, state));
        };
        if !replies.is_empty() {
            self.observe_read(from, batch.asked_mono_ms, state);
        }
        let mut replies = replies.into_iter().peekable();
        for read in batch.reads {
            match replies.next_if(|reply| reply.op == read.op) {
                Some(reply)
                    if reply.digest == read.own.stored.as_ref().map(|it| it.header.digest()) =>
                {
                    self.end_batched_read(read, reply.complete, state);
                }
                reply => {
                    let op = self.make_operation(read, from, batch.asked_mono_ms, state);
                    self.look_later(op, state);
                    if let Some(reply) = reply {
                        self.on_digest(from, reply, state);
                    }
                }
            }
        }
    }

    fn on_digest(&mut self, from: NodeId, reply: DigestReply, state: &mut NodeState) {
        self.on_read_reply(
            from,
            reply.op,
            ReadResult::Digest(reply.digest),
            false,
            reply.complete,
            state,
        );
    }

    fn end_batched_read(&mut self, read: BatchedRead, complete: Hlc, state: &mut NodeState) {
        let BatchedRead { mut job, own, .. } = read;
        job.note_read(plausible(own.complete, state).max(plausible(complete, state)));
        Self::observe_latency(&job.origin, job.admitted.started_mono_ms, state);
        self.note_use(&job, own.stored.as_ref(), state);
        self.finish_read(
            (job.origin, job.admitted.admitted_wall_ms),
            own.stored.as_ref(),
            false,
            state,
        );
    }

    /// Whether this batch still waits for its peer.
    pub fn awaits_read_batch(&self, id: OpId) -> bool {
        self.batched.batches.iter().any(|batch| batch.id == id) || self.joint.has_round(id)
    }

    /// Lets the reads of a batch ask other replicas, if its peer has not answered yet.
    pub fn on_late_read_batch(&mut self, id: OpId, state: &mut NodeState) {
        let Some(batch) = self.batched.take(|batch| batch.id == id) else {
            return self.dissolve_rounds(Some(id), state);
        };
        for read in batch.reads {
            let op = self.make_operation(read, batch.peer, batch.asked_mono_ms, state);
            self.on_read_retry(op, state);
        }
    }

    /// Turns all reads into operations, before an event that the operations must handle.
    pub fn dissolve_read_batches(&mut self, state: &mut NodeState) {
        self.batched.is_open = false;
        self.dissolve_rounds(None, state);
        while let Some(batch) = self.batched.take(|_| true) {
            for read in batch.reads {
                let op = self.make_operation(read, batch.peer, batch.asked_mono_ms, state);
                self.look_later(op, state);
            }
        }
        for job in std::mem::take(&mut self.batched.queued) {
            self.begin_read_at(job, None, state);
        }
    }

    /// Registers a read as an operation that waits for the peer's digest. The caller must set its timer.
    fn make_operation(
        &mut self,
        read: BatchedRead,
        peer: NodeId,
        asked_mono_ms: u64,
        state: &mut NodeState,
    ) -> OpId {
        let BatchedRead { op, job, own } = read;
        if Self::may_seek_fallbacks(&job.admitted, state) {
            Self::watch_owners(op, job.admitted.target.namespace, state);
        }
        let owners = self.read_order(job.admitted.read_owners(), true, state);
        let mut read = Box::new(ReadOp::new(job, owners.into_iter().map(|(_, it)| it), None, None));
        let object = own.stored.map(|stored| Box::new(DigestedObject::new(stored)));
        read.set(state.own(), HolderReply::Object(object));
        read.note_complete(state.own(), plausible(own.complete, state));
        read.set(peer, HolderReply::Asked(ReadPart::Digest, asked_mono_ms));
        self.operations.insert(op, Operation::Read(read));
        op
    }
}

pub(super) fn plausible(time: Hlc, state: &NodeState) -> Hlc {
    if state.is_plausible(time) { time } else { Hlc::ZERO }
}
