//! The replica holds this node's copies of keys. It joins the writes that coordinators send,
//! answers their reads, and delivers missed writes to other owners.
//!
//! A coordinator's own node is a replica like any other. Its messages take the same path and pass
//! the same gate.
//!
//! | file | contents |
//! |---|---|
//! | `join` | joining an incoming object into the local copy |
//! | `atomic_write` | storing the writes of one step together |
//! | `entries` | checking and storing the entries of fenced steps |
//! | `orphans` | the last keys that each peer has written |
//! | `refusal` | rejecting versions that were deleted and forgotten |
//! | `forget` | removing tombstones and pruning vector clocks |
//! | `evicted` | implied tombstones, and removing evicted keys |
//! | `sibling` | creating a new version of a `siblings` object |
//! | `recent` | recently accepted versions, and the ones that they replaced |
//! | `loads` | work that is waiting for a disk read |
//! | `catch_up` | work that is waiting for the elements of a large collection |
//! | `listing` | listing keys and counting values |
//! | `objects` | listing objects and hints for a backup |
//! | `leftovers` | removing the data of partitions that have moved away |
//! | `removal` | handing over the data of a node that was removed while it was away |
//! | `handoff` | hints and write retries for owners that missed writes |

mod atomic_write;
mod catch_up;
mod entries;
mod evicted;
mod forget;
mod handoff;
mod join;
mod leftovers;
mod listing;
mod loads;
mod objects;
mod orphans;
mod recent;
mod refusal;
mod removal;
mod sibling;

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::object::Header;
use moim_core::{NamespaceId, NodeId};

pub(crate) use handoff::HintRequest;

use crate::admitted::OwnWrite;
use crate::api::{BatchId, DiskRoom, Effect, ReadId, ReplicaError};
use crate::exchange::Answer;
use crate::keyspace;
use crate::limits::tombstone;
use crate::locks::marked;
use crate::message::{Message, OpId, PageRequest, ReadPart, ReadResult, WriteBack, WriteResult};
use crate::namespace::Conflict;
use crate::store::CacheLookup;
use crate::stored::StoredObject;
use crate::target::{Asker, Target};
use crate::turn::Turn;
use crate::turn::{NOTHING, NewSibling, Purpose, Victim};
use atomic_write::AtomicWrites;
use catch_up::CatchUps;
use handoff::{Delivery, HintTransfer, Ledger, WriteRetries};
use leftovers::Leftovers;
use loads::{Loads, WaitingWork};
use moim_storage::Family;
use objects::ObjectListing;
use orphans::LastWrites;
use recent::RecentVersions;
use removal::Removal;

/// The state of this node's replica, including its hints and write retries.
#[derive(Debug)]
pub(crate) struct Replica {
    loads: Loads,
    atomic_writes: AtomicWrites,
    catch_ups: CatchUps,
    recent: RecentVersions,
    last_writes: LastWrites,
    hints: Ledger,
    write_retries: WriteRetries,
    leftovers: Leftovers,
    /// The hand-over, if this node was removed while it may have held the only copy of some data.
    removal: Option<Box<Removal>>,
    /// The hints and write retries that are in flight.
    sent: BTreeMap<OpId, Delivery>,
    /// The key listings that are being read, each with its requester.
    listings: BTreeMap<ReadId, Asker>,
    /// The listings for backups that are being read.
    object_listings: BTreeMap<ReadId, ObjectListing>,
}

/// The result of a disk read.
#[derive(Debug)]
pub(crate) enum LoadResult {
    /// The object, or `None` if the key does not exist.
    Read(Option<StoredObject>),
    /// The read failed, or the object could not be decoded.
    Unreadable,
}

/// An action on the local copy of one key, which may have to be read from disk first.
#[derive(Debug)]
pub(crate) enum Work {
    /// Join a coordinator's write into the copy. A node that is not an owner acts as a fallback.
    Join { asker: Asker, target: Target, incoming: StoredObject, fallback_for: Option<NodeId> },
    /// Answer a write that the disk has no room for: it counts as stored if the copy has this digest.
    Confirm { asker: Asker, target: Target, digest: u128 },
    /// Join an object from anti-entropy into the copy, and return the result if the copy had more.
    Merge { asker: Asker, target: Target, incoming: StoredObject },
    /// Tell an atomic write that this key's header is in memory.
    AtomicKey { number: u64, target: Target },
    /// Send the copy, or its digest, to `asker`.
    Read { asker: Asker, target: Target, want: ReadPart, is_use: bool, from_disk: bool },
    /// Run the work that waits for the elements of a large collection.
    CatchUp { target: Target },
    /// Send the first page of the copy, which is a large collection.
    Supply { asker: Asker, target: Target, request: Box<PageRequest> },
    /// Create a new sibling version.
    MakeSibling(Box<NewSibling>),
    /// Send a hinted object to an owner.
    HandOff(HintTransfer),
    /// Remove a hinted object if every owner has it.
    Release { target: Target },
    /// Remove or prune the object if it is stable.
    Forget { target: Target },
    /// Evict the object unless it has been written again.
    Evict(Victim),
}

impl Work {
    fn data_key(&self) -> &Bytes {
        match self {
            Self::Join { target, .. }
            | Self::Confirm { target, .. }
            | Self::Merge { target, .. }
            | Self::Read { target, .. }
            | Self::AtomicKey { target, .. }
            | Self::Supply { target, .. }
            | Self::CatchUp { target }
            | Self::Release { target }
            | Self::Evict(Victim { target, .. })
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
                | Self::CatchUp { .. }
                | Self::Supply { .. }
                | Self::Evict(_)
                | Self::Read { want: ReadPart::Digest, .. }
        )
    }

    /// The work's deadline, on the monotonic clock.
    fn until_mono_ms(&self) -> u64 {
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
            | Self::Evict(_)
            | Self::CatchUp { .. }
            | Self::AtomicKey { .. } => u64::MAX,
        }
    }
}

impl Replica {
    /// Creates a replica. `none_left` is the last record version for which no leftover data remained.
    pub(crate) fn new(seed: u64, none_left: u64) -> Self {
        Self {
            loads: Loads::new(seed),
            atomic_writes: AtomicWrites::default(),
            catch_ups: CatchUps::default(),
            recent: RecentVersions::default(),
            last_writes: LastWrites::default(),
            hints: Ledger::new(),
            write_retries: WriteRetries::default(),
            leftovers: Leftovers::stored(none_left),
            removal: None,
            sent: BTreeMap::new(),
            listings: BTreeMap::new(),
            object_listings: BTreeMap::new(),
        }
    }

    /// The earliest start time of anything that this replica may still send: write retries, hints,
    /// and incoming objects that are waiting for a disk read.
    pub(crate) fn oldest(&self) -> Option<Hlc> {
        let sources = [self.write_retries.oldest(), self.hints.oldest(), self.oldest_load()];
        sources.into_iter().flatten().min()
    }

    /// The start time of the oldest disk read or transfer that work is waiting for.
    pub(crate) fn oldest_load(&self) -> Option<Hlc> {
        [self.loads.oldest(), self.atomic_writes.oldest(), self.catch_ups.oldest()]
            .into_iter()
            .flatten()
            .min()
    }
}

impl Replica {
    /// Handles a write from a coordinator.
    pub(crate) fn on_write(
        &mut self,
        asker: Asker,
        at: (NamespaceId, &[u8]),
        object: Bytes,
        turn: &mut Turn,
    ) {
        self.write(asker, at, (object, Purpose::Ordinary), turn);
    }

    /// Handles a write that a read waits for.
    pub(crate) fn on_write_back(
        &mut self,
        from: NodeId,
        op: OpId,
        write: WriteBack,
        turn: &mut Turn,
    ) {
        turn.stats.replica_requests += 1;
        let asker = turn.asker(from, op, write.budget_ms);
        self.write(asker, (write.namespace, &write.key), (write.object, Purpose::WriteBack), turn);
    }

    fn write(
        &mut self,
        asker: Asker,
        at: (NamespaceId, &[u8]),
        (object, purpose): (Bytes, Purpose),
        turn: &mut Turn,
    ) {
        let kept = (turn.disk_room != DiskRoom::Enough).then(|| object.clone());
        match Self::admit(asker, at, object, purpose, turn) {
            Ok((target, incoming)) => {
                if turn.fences() {
                    self.last_writes.note(asker.node, &target, turn);
                }
                self.work(Work::Join { asker, target, incoming, fallback_for: None }, turn);
            }
            Err(ReplicaError::DiskFull)
                if let Some(Ok(incoming)) = kept.clone().map(StoredObject::decode)
                    && let Ok(target) = Self::local_target(at.0, at.1, turn) =>
            {
                self.confirm(asker, target, &incoming.header, turn);
            }
            Err(why) => Self::refuse_write(asker, why, turn),
        }
    }

    /// Handles a write that the disk has no room for. A read's write-back often carries a version
    /// that this replica already has, and acknowledging that needs no room.
    fn confirm(&mut self, asker: Asker, target: Target, incoming: &Header, turn: &mut Turn) {
        if turn.copies.serves(target.partition, target.namespace) {
            self.work(Work::Confirm { asker, target, digest: incoming.digest() }, turn);
        } else {
            Self::refuse_write(asker, ReplicaError::DiskFull, turn);
        }
    }

    /// Checks and decodes an incoming object. Returns it with its target, or the reason to reject
    /// it.
    fn admit(
        asker: Asker,
        (namespace, key): (NamespaceId, &[u8]),
        object: Bytes,
        purpose: Purpose,
        turn: &mut Turn,
    ) -> Result<(Target, StoredObject), ReplicaError> {
        let target = Self::local_target(namespace, key, turn)?;
        let incoming = Self::admit_object(asker.until_mono_ms, namespace, object, purpose, turn)?;
        turn.check_ceiling(&target, &incoming.header)?;
        Ok((target, incoming))
    }

    /// Handles a write from this node's own coordinator, which has already located the key and
    /// decoded the object.
    pub(crate) fn on_own_write(&mut self, asker: Asker, own: OwnWrite, turn: &mut Turn) {
        match Self::check_own(asker.until_mono_ms, &own, turn) {
            Ok(()) => {}
            Err(ReplicaError::DiskFull) => {
                return self.confirm(asker, own.target, &own.stored.header, turn);
            }
            Err(why) => return Self::refuse_write(asker, why, turn),
        }
        let OwnWrite { target, stored: incoming, .. } = own;
        self.work(Work::Join { asker, target, incoming, fallback_for: None }, turn);
    }

    fn check_own(until_mono_ms: u64, own: &OwnWrite, turn: &mut Turn) -> Result<(), ReplicaError> {
        Self::check_served(&own.target, turn)?;
        if !own.is_admitted {
            Self::check_behind(until_mono_ms, turn)?;
        }
        turn.check_ceiling(&own.target, &own.stored.header)?;
        Self::check_object(own.target.namespace, &own.stored, Purpose::Ordinary, turn)
    }

    /// Handles an object that a peer sent during anti-entropy.
    pub(crate) fn on_exchanged(
        &mut self,
        asker: Asker,
        at: (NamespaceId, &[u8]),
        object: Bytes,
        turn: &mut Turn,
    ) {
        let moving = turn.copies.moving.as_ref().zip(turn.placement.partition_of(at.0, at.1));
        let is_rescue = moving.is_some_and(|(moving, partition)| moving.is_rescue(partition));
        let purpose = if is_rescue { Purpose::Rescue } else { Purpose::Ordinary };
        match Self::admit(asker, at, object, purpose, turn) {
            Ok((target, incoming)) => self.work(Work::Merge { asker, target, incoming }, turn),
            Err(why) => Self::answer_exchange(asker, Err(why), NOTHING, turn),
        }
    }

    /// Handles a read from a coordinator.
    pub(crate) fn on_read(
        &mut self,
        asker: Asker,
        (namespace, key): (NamespaceId, &[u8]),
        want: (ReadPart, bool),
        turn: &mut Turn,
    ) {
        let target = match want.0 {
            ReadPart::Hinted => Self::hinted_target(namespace, key, turn),
            ReadPart::Object | ReadPart::Digest | ReadPart::Idle => {
                Self::local_target(namespace, key, turn)
            }
        };
        self.read(asker, target, want, turn);
    }

    /// Handles a read from this node's own coordinator.
    pub(crate) fn on_own_read(
        &mut self,
        asker: Asker,
        target: Target,
        want: (ReadPart, bool),
        turn: &mut Turn,
    ) {
        let target = Self::check_served(&target, turn).map(|()| target);
        self.read(asker, target, want, turn);
    }

    fn read(
        &mut self,
        asker: Asker,
        target: Result<Target, ReplicaError>,
        (want, is_use): (ReadPart, bool),
        turn: &mut Turn,
    ) {
        match target {
            Ok(target) if !turn.copies.serves(target.partition, target.namespace) => {
                Self::refuse_read(asker, ReplicaError::NotReady, turn);
            }
            Ok(target) if want == ReadPart::Idle => {
                let seconds = turn.store.unread_s(&target.data_key, turn.uptime_ms());
                Self::reply_read(asker, ReadResult::Idle { seconds }, turn);
            }
            Ok(target) => {
                self.work(Work::Read { asker, target, want, is_use, from_disk: false }, turn);
            }
            Err(why) => Self::refuse_read(asker, why, turn),
        }
    }

    fn answer_exchange(
        asker: Asker,
        result: Result<Answer, ReplicaError>,
        reveals: BatchId,
        turn: &mut Turn,
    ) {
        turn.send(asker.node, reveals, Message::ExchangeReply { op: asker.op, result });
    }

    /// Runs work now if its key is in memory, and otherwise after reading the key. Work whose
    /// deadline has passed is dropped; time spent in queues and on the disk counts.
    pub(crate) fn work(&mut self, work: Work, turn: &mut Turn) {
        if work.until_mono_ms() <= turn.now.mono_ms {
            return Self::expire(work, turn);
        }
        // Work that is already waiting for the key goes first. Otherwise the read would race with a
        // write.
        if !self.loads.has(work.data_key()) {
            if work.takes_header()
                && let Some((held, batch)) = turn.store.header(work.data_key(), &mut turn.stats)
            {
                return self.run_on_header(work, held.as_ref(), batch, turn);
            }
            if let CacheLookup::Ready(stored, batch) =
                turn.store.look(work.data_key(), &mut turn.stats)
            {
                return self.run(work, stored, batch, turn);
            }
        }
        if self.loads.waiting() >= turn.options.reads_waiting_max {
            self.refuse(work, ReplicaError::Overloaded, turn);
        } else {
            self.begin_load(work, turn);
        }
    }

    /// Queues work until its key has been read, and starts the read if necessary.
    fn begin_load(&mut self, work: Work, turn: &mut Turn) {
        turn.stats.cache_misses += 1;
        if self.loads.has(work.data_key()) {
            return self.loads.queue(work);
        }
        debug_assert!(
            self.loads.waiting() < turn.options.reads_waiting_max,
            "too much work is waiting"
        );
        let (id, key) = (turn.store.next_read(), work.data_key().clone());
        self.loads.begin(id, work, turn.clock.last());
        if keyspace::place_of(&key)
            .is_some_and(|(place, ..)| turn.placement.is_consistent(place.namespace))
        {
            turn.store.watch_read(key.clone());
        }
        turn.effects.push(Effect::Load(id, Family::Data, key));
    }

    /// The key of a read that is in progress.
    pub(crate) fn key_of(&self, id: ReadId) -> Option<&Bytes> {
        self.loads.key(id)
    }

    /// Records that a read has to wait for the disk.
    pub(crate) fn note_disk(&mut self, id: ReadId) {
        self.loads.note_disk(id);
    }

    /// Ends a read. Returns its key and the waiting work, which the caller must run or reject.
    pub(crate) fn loaded(
        &mut self,
        id: ReadId,
        found: LoadResult,
        turn: &mut Turn,
    ) -> Option<(Bytes, WaitingWork)> {
        let is_outdated = self.loads.is_outdated(id);
        let (key, waiting) = self.loads.end(id)?;
        // If an entry has changed the key meanwhile, the work looks it up again.
        if let (LoadResult::Read(stored), false) = (found, turn.store.was_overwritten(&key)) {
            let is_wanted = waiting.iter().any(|work| !work.takes_header());
            turn.store.note_loaded(&key, stored.filter(|_| !is_outdated), is_wanted);
        }
        Some((key, waiting))
    }

    /// Drops work whose deadline has passed. The requester has already timed out and needs no
    /// reply.
    fn expire(work: Work, turn: &mut Turn) {
        debug_assert!(work.until_mono_ms() < u64::MAX, "background work has no deadline");
        turn.stats.expired += 1;
        if let Work::MakeSibling(write) = work {
            let waited_ms = write.admitted.waited_ms(turn.now.mono_ms);
            Self::not_made(&write, ReplicaError::NoAnswer(waited_ms), turn);
        }
    }

    /// Rejects work whose key could not be read.
    pub(crate) fn refuse(&mut self, work: Work, why: ReplicaError, turn: &mut Turn) {
        match work {
            Work::Join { asker, .. } => Self::refuse_write(asker, why, turn),
            Work::Confirm { asker, .. } => Self::refuse_write(asker, ReplicaError::DiskFull, turn),
            Work::Merge { asker, .. } => Self::answer_exchange(asker, Err(why), NOTHING, turn),
            Work::Read { asker, .. } => Self::refuse_read(asker, why, turn),
            Work::AtomicKey { number, .. } => self.refuse_atomic(number, &why, turn),
            Work::CatchUp { target } => self.refuse_catch_up(&target.data_key, &why, turn),
            Work::Supply { asker, .. } => Self::send_page(asker, None, NOTHING, turn),
            Work::MakeSibling(write) => Self::not_made(&write, why, turn),
            Work::HandOff(handoff) => self.handoff_failed(&handoff, turn),
            Work::Release { target } => self.release_failed(&target, turn),
            // The next sweep tries again.
            Work::Forget { .. } => {}
            Work::Evict(victim) => Self::end_eviction(&victim, turn),
        }
    }

    /// Runs work that needs only the header of the local copy.
    fn run_on_header(
        &mut self,
        work: Work,
        held: Option<&Header>,
        batch: BatchId,
        turn: &mut Turn,
    ) {
        let held = self.unless_left_over(held, work.data_key(), turn);
        let implied =
            work.implied(held, turn).map(|(until, raised)| (Header::Lww(tombstone(until)), raised));
        let (held, batch) =
            implied.as_ref().map_or((held, batch), |(it, raised)| (Some(it), batch.max(*raised)));
        let Some(work) = self.unless_lacking(work, held, turn) else { return };
        match work {
            Work::Join { asker, target, incoming, fallback_for } => {
                let is_locked = turn.is_locked(&target);
                let place = target.place();
                let (result, reveals) =
                    self.join_write((target, fallback_for), (held, batch), incoming, turn);
                turn.send_about(
                    place,
                    asker.node,
                    reveals,
                    marked(Message::WriteReply { op: asker.op, result }, is_locked),
                );
            }
            Work::Read { asker, target, is_use, from_disk, .. } => {
                if is_use {
                    turn.store.note_read(&target.data_key, turn.uptime_ms());
                }
                let (result, complete) = (
                    ReadResult::Digest(held.map(Header::digest)),
                    Self::seen_until(&target, held, turn),
                );
                turn.send_about(
                    target.place(),
                    asker.node,
                    batch,
                    marked(
                        Message::ReadReply { op: asker.op, result, from_disk, complete },
                        turn.is_locked(&target),
                    ),
                );
            }
            Work::Confirm { asker, target, digest } if held.map(Header::digest) == Some(digest) => {
                let result = WriteResult::Stored;
                turn.send_about(
                    target.place(),
                    asker.node,
                    batch,
                    Message::WriteReply { op: asker.op, result },
                );
            }
            Work::Confirm { asker, .. } => Self::refuse_write(asker, ReplicaError::DiskFull, turn),
            Work::AtomicKey { number, .. } => self.on_atomic_key(number, turn),
            Work::CatchUp { target } => self.advance_catch_up(&target.data_key, turn),
            Work::Supply { asker, target, request } => {
                self.supply_own((asker, target, request), (held, batch), turn);
            }
            Work::Evict(victim) => self.evict(victim, held, turn),
            work => unreachable!("the work needs more than a header: {work:?}"),
        }
    }

    /// Joins a coordinator's write. Returns the reply, and the batch that must be durable before it
    /// is sent.
    fn join_write(
        &mut self,
        (target, fallback_for): (Target, Option<NodeId>),
        held: (Option<&Header>, BatchId),
        incoming: StoredObject,
        turn: &mut Turn,
    ) -> (WriteResult, BatchId) {
        let is_filled = turn.copies.serves(target.partition, target.namespace);
        debug_assert!(
            !self.loads.has(&target.data_key),
            "a read from disk would replace the write"
        );
        match self.join((target, fallback_for), held, incoming, turn) {
            // The write is stored, but this replica cannot tell yet whether another version
            // supersedes it.
            (WriteResult::Stored | WriteResult::Superseded { .. }, reveals) if !is_filled => {
                (WriteResult::Refused(ReplicaError::NotReady), reveals)
            }
            joined => joined,
        }
    }

    fn run(&mut self, work: Work, stored: Option<StoredObject>, batch: BatchId, turn: &mut Turn) {
        let stored = self.unless_left_over(stored, work.data_key(), turn);
        let (stored, batch) = match work.implied(stored.as_ref().map(|it| &it.header), turn) {
            Some((until, raised)) => (Some(evicted::stored_tombstone(until)), batch.max(raised)),
            None => (stored, batch),
        };
        let held = stored.as_ref().map(|stored| &stored.header);
        let Some(work) = self.unless_lacking(work, held, turn) else { return };
        match work {
            Work::Join { .. }
            | Work::Confirm { .. }
            | Work::AtomicKey { .. }
            | Work::CatchUp { .. }
            | Work::Supply { .. }
            | Work::Evict(_)
            | Work::Read { want: ReadPart::Digest, .. } => {
                self.run_on_header(work, held, batch, turn);
            }
            Work::Merge { asker, target, incoming } => {
                let (came, data_key) = (incoming.header.clone(), target.data_key.clone());
                let (result, reveals) = self.join((target, None), (held, batch), incoming, turn);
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
                        let held = Self::repaired_object(&data_key, turn);
                        let more = held.filter(|held| !came.covers(&held.header));
                        Ok(Answer::Object(more.map(|held| held.encoded)))
                    }
                };
                Self::answer_exchange(asker, answer, reveals, turn);
            }
            Work::Read { asker, target, is_use, from_disk, .. } => {
                if is_use {
                    turn.store.note_read(&target.data_key, turn.uptime_ms());
                }
                let complete = Self::seen_until(&target, held, turn);
                let result = ReadResult::Object(stored.map(|stored| stored.encoded));
                turn.send_about(
                    target.place(),
                    asker.node,
                    batch,
                    marked(
                        Message::ReadReply { op: asker.op, result, from_disk, complete },
                        turn.is_locked(&target),
                    ),
                );
            }
            Work::MakeSibling(write) => self.make_sibling(*write, stored, turn),
            Work::HandOff(handoff) => self.send_hint(handoff, stored, batch, turn),
            Work::Release { target } => self.release(&target, turn),
            Work::Forget { target } => Self::forget(&target, stored, turn),
        }
    }

    /// Sends a reply that says nothing about the copy.
    fn reply_read(asker: Asker, result: ReadResult, turn: &mut Turn) {
        let reply =
            Message::ReadReply { op: asker.op, result, from_disk: false, complete: Hlc::ZERO };
        turn.send(asker.node, NOTHING, reply);
    }

    /// Decodes an incoming object and checks that it may be joined.
    pub(crate) fn admit_object(
        until_mono_ms: u64,
        namespace: NamespaceId,
        object: Bytes,
        purpose: Purpose,
        turn: &mut Turn,
    ) -> Result<StoredObject, ReplicaError> {
        Self::check_behind(until_mono_ms, turn)?;
        let incoming =
            StoredObject::decode(object).map_err(|_damaged| ReplicaError::Unsupported)?;
        Self::check_object(namespace, &incoming, purpose, turn)?;
        Ok(incoming)
    }

    /// Rejects a write as overload if the disk is too far behind. A full disk is reported
    /// separately.
    fn check_behind(until_mono_ms: u64, turn: &Turn) -> Result<(), ReplicaError> {
        let is_full = turn.disk_room == DiskRoom::Exhausted;
        let is_behind = turn.store.unsynced_bytes() >= turn.options.unsynced_bytes_max
            || turn.sync_outlasts(until_mono_ms);
        if is_behind && !is_full { Err(ReplicaError::Overloaded) } else { Ok(()) }
    }

    fn check_object(
        namespace: NamespaceId,
        incoming: &StoredObject,
        purpose: Purpose,
        turn: &mut Turn,
    ) -> Result<(), ReplicaError> {
        if turn.placement.is_switching(namespace) {
            return Err(ReplicaError::NotReady);
        }
        turn.check_room(&incoming.header, incoming.encoded.len(), purpose)?;
        Self::check_kind(namespace, &incoming.header, turn)?;
        Self::check_skew(incoming.header.written(), turn)
    }

    /// Locates a key, if this node is one of its owners or may be a fallback for it.
    fn hinted_target(
        namespace: NamespaceId,
        key: &[u8],
        turn: &Turn,
    ) -> Result<Target, ReplicaError> {
        if turn.halted.is_some() {
            return Err(ReplicaError::Disk);
        }
        let target = turn.placement.locate(namespace, key).ok_or(ReplicaError::NotReady)?;
        let policy = turn.placement.policy(namespace).ok_or(ReplicaError::Namespace)?;
        if policy.sloppy || turn.placement.owns(&target) {
            Ok(target)
        } else {
            Err(ReplicaError::Namespace)
        }
    }

    /// Locates a key, if this node serves it.
    fn local_target(
        namespace: NamespaceId,
        key: &[u8],
        turn: &mut Turn,
    ) -> Result<Target, ReplicaError> {
        if turn.halted.is_some() {
            return Err(ReplicaError::Disk);
        }
        let target = turn.target(namespace, key).ok_or(ReplicaError::NotReady)?;
        Self::check_served(&target, turn)?;
        Ok(target)
    }

    fn check_served(target: &Target, turn: &Turn) -> Result<(), ReplicaError> {
        if turn.halted.is_some() {
            return Err(ReplicaError::Disk);
        }
        if turn.placement.owns(target) {
            return Ok(());
        }
        let is_defined = turn.placement.policy(target.namespace).is_some();
        if is_defined { Err(ReplicaError::NotReady) } else { Err(ReplicaError::Namespace) }
    }

    fn check_kind(
        namespace: NamespaceId,
        header: &Header,
        turn: &Turn,
    ) -> Result<(), ReplicaError> {
        let conflict =
            turn.placement.policy(namespace).filter(|it| !it.is_consistent()).map(|it| it.conflict);
        match (conflict, header) {
            (Some(Conflict::Lww), Header::Lww(_) | Header::Collection(_))
            | (Some(Conflict::Siblings), Header::Siblings(_)) => Ok(()),
            _ => Err(ReplicaError::Namespace),
        }
    }

    /// Rejects a timestamp that is too far in the future, because it would advance every clock that
    /// sees it.
    fn check_skew(stamp: Hlc, turn: &mut Turn) -> Result<(), ReplicaError> {
        let ahead_ms = turn.ahead_ms(stamp);
        if ahead_ms <= turn.options.max_clock_skew_ms {
            return Ok(());
        }
        turn.stats.clock_skew_refused += 1;
        Err(ReplicaError::ClockSkew(ahead_ms))
    }

    fn refuse_write(asker: Asker, why: ReplicaError, turn: &mut Turn) {
        let result = WriteResult::Refused(why);
        turn.send(asker.node, NOTHING, Message::WriteReply { op: asker.op, result });
    }

    fn refuse_read(asker: Asker, why: ReplicaError, turn: &mut Turn) {
        Self::reply_read(asker, ReadResult::Refused(why), turn);
    }
}
