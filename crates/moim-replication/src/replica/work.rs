//! Runs work on one key, after reading the key from disk if necessary.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::Header;
use moim_protocol::api::{BatchId, Effect, ReadId, ReplicaError};
use moim_protocol::exchange::Answer;
use moim_protocol::keyspace;
use moim_protocol::limits::tombstone;
use moim_protocol::message::wide::marked;
use moim_protocol::message::{ChunkRequest, Message, OpId, ReadPart, ReadResult, WriteResult};
use moim_protocol::stored::StoredObject;
use moim_protocol::target::{Asker, Target};
use moim_state::fence_tasks::{FenceTask, OwnCopy};
use moim_state::node_state::{NOTHING, NewSibling, NodeState, Victim};
use moim_state::store::CacheLookup;
use moim_storage::Family;

use super::handoff::HintTransfer;
use super::latched::unsettled;
use super::loads::WaitingWork;
use super::{Replica, evicted};

/// The result of a disk read.
#[derive(Debug)]
pub enum LoadResult {
    /// The object, or `None` if the key does not exist.
    Read(Option<StoredObject>),
    /// The read failed, or the object could not be decoded.
    Unreadable,
}

/// An action on the local copy of one key, which may have to be read from disk first.
#[derive(Debug)]
pub enum Work {
    /// Join a coordinator's write into the copy. A node that is not an owner acts as a fallback.
    Join { asker: Asker, target: Target, incoming: StoredObject, fallback_for: Option<NodeId> },
    /// Answer a write that the disk has no room for: it counts as stored if the copy has this digest.
    Confirm { asker: Asker, target: Target, digest: u128 },
    /// Join an object from anti-entropy into the copy, and return the result if the copy had more.
    Merge { asker: Asker, target: Target, incoming: StoredObject, passes_on: bool },
    /// Tell an atomic write that this key's header is in memory.
    AtomicKey { number: u64, target: Target },
    /// Tell a comparison that this key's header is in memory.
    ComparedKey { number: u64, target: Target },
    /// Give the copy to a step of this node.
    Load { op: OpId, target: Target },
    /// Give the copy to an abridged item from another region, for the write at this position.
    Restore { number: u64, at: usize, target: Target },
    /// Send the copy, or its digest, to `asker`.
    Read { asker: Asker, target: Target, want: ReadPart, is_use: bool, from_disk: bool },
    /// Run the work that waits for the elements of a large collection.
    CatchUp { target: Target },
    /// Send the first chunk of the copy, which is a large collection.
    Supply { asker: Asker, target: Target, request: Box<ChunkRequest> },
    /// Create a new sibling version.
    MakeSibling(Box<NewSibling>),
    /// Send a hinted object to an owner.
    HandOff(HintTransfer),
    /// Remove a hinted object if every owner has it.
    Release { target: Target },
    /// Remove or prune the object if it is stable.
    Forget { target: Target },
    /// Replace an expired collection with the head that another owner has kept of it.
    Shrink { target: Target, shrunk: StoredObject },
    /// Evict the object unless it has been written again.
    Evict(Victim),
}

impl Work {
    pub(super) fn data_key(&self) -> &Bytes {
        match self {
            Self::Join { target, .. }
            | Self::Confirm { target, .. }
            | Self::Merge { target, .. }
            | Self::Read { target, .. }
            | Self::AtomicKey { target, .. }
            | Self::ComparedKey { target, .. }
            | Self::Load { target, .. }
            | Self::Restore { target, .. }
            | Self::Supply { target, .. }
            | Self::CatchUp { target }
            | Self::Release { target }
            | Self::Evict(Victim { target, .. })
            | Self::Shrink { target, .. }
            | Self::Forget { target } => &target.data_key,
            Self::MakeSibling(write) => &write.admitted.target.data_key,
            Self::HandOff(handoff) => &handoff.target.data_key,
        }
    }

    /// Records that the key had to be read from disk, which a read reports in its reply.
    pub(crate) fn note_disk(&mut self) {
        if let Self::Read { from_disk, .. } = self {
            *from_disk = true;
        }
    }

    /// Whether the work needs only the object's header, not its value.
    fn takes_header(&self) -> bool {
        matches!(
            self,
            Self::Join { .. }
                | Self::Confirm { .. }
                | Self::AtomicKey { .. }
                | Self::ComparedKey { .. }
                | Self::CatchUp { .. }
                | Self::Supply { .. }
                | Self::Evict(_)
                | Self::Read { want: ReadPart::Digest, .. }
        )
    }

    /// The work's deadline, on the monotonic clock.
    pub(super) fn until_mono_ms(&self) -> u64 {
        match self {
            Self::Join { asker, .. }
            | Self::Confirm { asker, .. }
            | Self::Merge { asker, .. }
            | Self::Supply { asker, .. }
            | Self::Read { asker, .. } => asker.until_mono_ms,
            Self::MakeSibling(write) => write.admitted.deadline_mono_ms,
            // Background work has no deadline, and an atomic write checks its own.
            Self::HandOff(_)
            | Self::Release { .. }
            | Self::Forget { .. }
            | Self::Shrink { .. }
            | Self::Evict(_)
            | Self::CatchUp { .. }
            | Self::ComparedKey { .. }
            | Self::Load { .. }
            | Self::Restore { .. }
            | Self::AtomicKey { .. } => u64::MAX,
        }
    }
}

impl Replica {
    /// Runs work now if its key is in memory, and otherwise after reading the key. Work whose
    /// deadline has passed is dropped; time spent in queues and on the disk counts.
    pub fn work(&mut self, work: Work, state: &mut NodeState) {
        if work.until_mono_ms() <= state.now.mono_ms {
            return Self::expire(work, state);
        }
        // Work that is already waiting for the key goes first. Otherwise the read would race with a
        // write.
        if !self.loads.has(work.data_key()) {
            if work.takes_header()
                && let Some((held, batch)) = state.store.header(work.data_key(), &mut state.stats)
            {
                return self.run_on_header(work, held.as_ref(), batch, state);
            }
            if let CacheLookup::Ready(stored, batch) =
                state.store.look(work.data_key(), &mut state.stats)
            {
                return self.run(work, stored, batch, state);
            }
        }
        if self.loads.waiting() >= state.options.reads_waiting_max {
            self.refuse(work, ReplicaError::Overloaded, state);
        } else {
            self.begin_load(work, state);
        }
    }

    /// Queues work until its key has been read, and starts the read if necessary.
    fn begin_load(&mut self, work: Work, state: &mut NodeState) {
        state.stats.cache_misses += 1;
        if self.loads.has(work.data_key()) {
            return self.loads.queue(work);
        }
        debug_assert!(
            self.loads.waiting() < state.options.reads_waiting_max,
            "too much work is waiting"
        );
        let (id, key) = (state.store.next_read(), work.data_key().clone());
        self.loads.begin(id, work, state.clock.last());
        if keyspace::place_of(&key)
            .is_some_and(|(place, ..)| state.placement.is_consistent(place.namespace))
        {
            state.store.watch_read(key.clone());
        }
        state.effects.push(Effect::Load(id, Family::Data, key));
    }

    /// The key of a read that is in progress.
    pub fn key_of(&self, id: ReadId) -> Option<&Bytes> {
        self.loads.key(id)
    }

    /// Records that a read has to wait for the disk.
    pub fn note_disk(&mut self, id: ReadId) {
        self.loads.note_disk(id);
    }

    /// Ends a read. Returns its key and the waiting work, which the caller must run or reject.
    pub fn loaded(
        &mut self,
        id: ReadId,
        found: LoadResult,
        state: &mut NodeState,
    ) -> Option<(Bytes, WaitingWork)> {
        let is_outdated = self.loads.is_outdated(id);
        let (key, waiting) = self.loads.end(id)?;
        // If an entry has changed the key meanwhile, the work looks it up again.
        if let (LoadResult::Read(stored), false) = (found, state.store.was_overwritten(&key)) {
            let is_wanted = waiting.iter().any(|work| !work.takes_header());
            state.store.note_loaded(&key, stored.filter(|_| !is_outdated), is_wanted);
        }
        Some((key, waiting))
    }

    /// Drops work whose deadline has passed. The requester has already timed out and needs no
    /// reply.
    fn expire(work: Work, state: &mut NodeState) {
        debug_assert!(work.until_mono_ms() < u64::MAX, "background work has no deadline");
        state.stats.expired += 1;
        if let Work::MakeSibling(write) = work {
            let waited_ms = write.admitted.waited_ms(state.now.mono_ms);
            Self::not_made(&write, ReplicaError::NoAnswer(waited_ms), state);
        }
    }

    /// Rejects work whose key could not be read.
    pub fn refuse(&mut self, work: Work, why: ReplicaError, state: &mut NodeState) {
        match work {
            Work::Join { asker, .. } => Self::refuse_write(asker, why, state),
            Work::Confirm { asker, .. } => Self::refuse_write(asker, ReplicaError::DiskFull, state),
            Work::Merge { asker, .. } => Self::answer_exchange(asker, Err(why), NOTHING, state),
            Work::Read { asker, .. } => Self::refuse_read(asker, why, state),
            Work::AtomicKey { number, .. } => self.refuse_atomic(number, &why, state),
            Work::ComparedKey { number, .. } => self.refuse_comparison(number, why, state),
            Work::Load { op, .. } => state.queue_fence(FenceTask::Loaded(op, None)),
            Work::Restore { number, at, .. } => self.restore_object(number, at, None, state),
            Work::CatchUp { target } => self.refuse_catch_up(&target.data_key, &why, state),
            Work::Supply { asker, .. } => Self::send_chunk(asker, None, NOTHING, state),
            Work::MakeSibling(write) => Self::not_made(&write, why, state),
            Work::HandOff(handoff) => self.handoff_failed(&handoff, state),
            Work::Release { target } => self.release_failed(&target, state),
            // A later sweep frees the space.
            Work::Forget { .. } | Work::Shrink { .. } => {}
            Work::Evict(victim) => Self::end_eviction(&victim, state),
        }
    }

    /// Runs work that needs only the header of the local copy.
    fn run_on_header(
        &mut self,
        work: Work,
        held: Option<&Header>,
        batch: BatchId,
        state: &mut NodeState,
    ) {
        let held = self.unless_left_over(held, work.data_key(), state);
        let implied = work
            .implied(held, state)
            .map(|(until, raised)| (Header::Lww(tombstone(until)), raised));
        let (held, batch) =
            implied.as_ref().map_or((held, batch), |(it, raised)| (Some(it), batch.max(*raised)));
        let Some((work, is_unsettled)) = self.unless_latched(work, held, state) else { return };
        let Some(work) = self.unless_lacking(work, held, state) else { return };
        match work {
            Work::Join { asker, target, incoming, fallback_for } => {
                let is_locked = state.is_locked(&target);
                let place = target.place();
                let (result, reveals) =
                    self.join_write(target, fallback_for, (held, batch), incoming, state);
                let reply = marked(Message::WriteReply { op: asker.op, result }, is_locked);
                state.send_about(place, asker.node, reveals, unsettled(reply, is_unsettled));
            }
            Work::Read { asker, target, is_use, from_disk, .. } => {
                if is_use {
                    state.store.note_read(&target.data_key, state.uptime_ms());
                }
                let (result, complete) =
                    (ReadResult::Digest(held.map(Header::digest)), state.seen_until(&target, held));
                let reply = Message::ReadReply { op: asker.op, result, from_disk, complete };
                let reply =
                    unsettled(state.with_locks(reply, &target, asker.passage), is_unsettled);
                state.send_about(target.place(), asker.node, batch, reply);
            }
            Work::Confirm { asker, target, digest } if held.map(Header::digest) == Some(digest) => {
                let result = WriteResult::Stored;
                state.send_about(
                    target.place(),
                    asker.node,
                    batch,
                    Message::WriteReply { op: asker.op, result },
                );
            }
            Work::Confirm { asker, .. } => Self::refuse_write(asker, ReplicaError::DiskFull, state),
            Work::AtomicKey { number, .. } => self.on_atomic_key(number, state),
            Work::ComparedKey { number, .. } => self.on_compared_key(number, state),
            Work::CatchUp { target } => self.advance_catch_up(&target.data_key, state),
            Work::Supply { asker, target, request } => {
                self.supply_own((asker, target, request), (held, batch), state);
            }
            Work::Evict(victim) => self.evict(victim, held, state),
            work => unreachable!("the work needs more than a header: {work:?}"),
        }
    }

    /// Joins a coordinator's write. Returns the reply, and the batch that must be durable before it
    /// is sent.
    pub(super) fn join_write(
        &mut self,
        target: Target,
        fallback_for: Option<NodeId>,
        held: (Option<&Header>, BatchId),
        incoming: StoredObject,
        state: &mut NodeState,
    ) -> (WriteResult, BatchId) {
        let is_filled = state.completeness.serves(target.partition, target.namespace);
        debug_assert!(
            !self.loads.has(&target.data_key),
            "a read from disk would replace the write"
        );
        let is_regional =
            !is_filled && state.completeness.is_regional(target.place(), &state.placement);
        let regional = |by| WriteResult::Refused(ReplicaError::Regional(by));
        match self.join(target, fallback_for, held, incoming, state) {
            (WriteResult::Stored, reveals) if is_regional => (regional(Hlc::ZERO), reveals),
            (WriteResult::Superseded { by, .. }, reveals) if is_regional => (regional(by), reveals),
            // The write is stored, but this replica cannot tell yet whether another version
            // supersedes it.
            (WriteResult::Stored | WriteResult::Superseded { .. }, reveals) if !is_filled => {
                (WriteResult::Refused(ReplicaError::NotReady), reveals)
            }
            joined => joined,
        }
    }

    fn run(
        &mut self,
        work: Work,
        stored: Option<StoredObject>,
        batch: BatchId,
        state: &mut NodeState,
    ) {
        let stored = self.unless_left_over(stored, work.data_key(), state);
        let (stored, batch) = match work.implied(stored.as_ref().map(|it| &it.header), state) {
            Some((until, raised)) => (Some(evicted::stored_tombstone(until)), batch.max(raised)),
            None => (stored, batch),
        };
        let held = stored.as_ref().map(|stored| &stored.header);
        let Some((work, is_unsettled)) = self.unless_latched(work, held, state) else { return };
        let Some(work) = self.unless_lacking(work, held, state) else { return };
        match work {
            Work::Join { .. }
            | Work::Confirm { .. }
            | Work::AtomicKey { .. }
            | Work::ComparedKey { .. }
            | Work::CatchUp { .. }
            | Work::Supply { .. }
            | Work::Evict(_)
            | Work::Read { want: ReadPart::Digest, .. } => {
                self.run_on_header(work, held, batch, state);
            }
            Work::Merge { asker, target, incoming, passes_on } => {
                let came = incoming.header.clone();
                let is_new = passes_on && held.is_none_or(|held| !held.covers(&came));
                let new_bytes = state.store.new_bytes;
                let (result, reveals) =
                    self.join(target.clone(), None, (held, batch), incoming, state);
                // Repair must not raise its own floor in the rate limiter.
                state.store.new_bytes = new_bytes;
                let answer = match result {
                    // Return the object without its values, so that the sender's join removes them
                    // too.
                    WriteResult::Refused(ReplicaError::Forgotten) => {
                        Ok(Answer::Object(Some(came.emptied().encode())))
                    }
                    // With this error the exchange continues with other keys, but does not mark the
                    // partition as equal.
                    WriteResult::Refused(ReplicaError::TooLarge) => Err(ReplicaError::Forgotten),
                    WriteResult::Refused(why) => Err(why),
                    WriteResult::Stored | WriteResult::Superseded { .. } => {
                        match Self::repaired_object(&target.data_key, state) {
                            Some(copy) if !came.covers(&copy.header) => {
                                Ok(Answer::Object(Some(copy.encoded)))
                            }
                            Some(copy) if is_new => {
                                self.pass_on(&target, &copy, state);
                                Ok(Answer::Object(None))
                            }
                            _ => Ok(Answer::Object(None)),
                        }
                    }
                };
                Self::answer_exchange(asker, answer, reveals, state);
            }
            Work::Read { asker, target, is_use, from_disk, .. } => {
                if is_use {
                    state.store.note_read(&target.data_key, state.uptime_ms());
                }
                let complete = state.seen_until(&target, held);
                let result = read_result(&target, stored, state);
                let reply = Message::ReadReply { op: asker.op, result, from_disk, complete };
                let reply =
                    unsettled(state.with_locks(reply, &target, asker.passage), is_unsettled);
                state.send_about(target.place(), asker.node, batch, reply);
            }
            Work::Load { op, .. } => {
                state.queue_fence(FenceTask::Loaded(op, Some(OwnCopy { stored, batch })));
            }
            Work::Restore { number, at, .. } => {
                self.restore_object(number, at, stored.as_ref(), state);
            }
            Work::MakeSibling(write) => self.make_sibling(*write, stored, state),
            Work::HandOff(handoff) => self.send_hint(handoff, stored, batch, state),
            Work::Release { target } => self.release(&target, state),
            Work::Forget { target } => Self::forget(&target, stored, state),
            Work::Shrink { target, shrunk } => Self::adopt_head(target, stored, shrunk, state),
        }
    }
}

/// Returns a copy as the result of a read, as far as this replica may serve it.
fn read_result(target: &Target, stored: Option<StoredObject>, state: &NodeState) -> ReadResult {
    let object = stored.map(|stored| stored.encoded);
    if state.completeness.serves(target.partition, target.namespace) {
        ReadResult::Object(object)
    } else if state.completeness.is_regional(target.place(), &state.placement) {
        ReadResult::Regional(object)
    } else {
        ReadResult::Refused(ReplicaError::NotReady)
    }
}
