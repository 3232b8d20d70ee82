//! The replica: this node's copies. It joins what coordinators send into them, says what they hold, and brings to others what
//! it keeps for them.
//!
//! Every coordinator's own node is a replica like any other: its messages take this same path and pass the same gate.
//!
//! | file | what |
//! |---|---|
//! | `join` | what becomes of a copy and an object that comes |
//! | `group` | the writes of one step, stored together |
//! | `refusal`, `forget` | what is not taken, and what may go, because nothing older can appear |
//! | `sibling` | a new version of a `siblings` object |
//! | `epochs` | what it may be counted under |
//! | `recent` | what came a moment ago, and what it replaced |
//! | `loads` | work that waits for the disk |
//! | `listing` | pages of keys, and how many there are |
//! | `leftovers` | what is here of trees that are with others now |
//! | `handoff` | what owners lack that were away |

mod epochs;
mod forget;
mod group;
mod handoff;
mod join;
mod leftovers;
mod listing;
mod loads;
mod recent;
mod refusal;
mod sibling;

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::object::Header;
use moim_core::{NamespaceId, NodeId};

pub(crate) use handoff::HintRequest;

use crate::admitted::OwnWrite;
use crate::api::{BatchId, DiskRoom, Effect, ReadId, Why};
use crate::exchange::Answer;
use crate::message::{Message, OpId, ReadResult, Want, WriteResult};
use crate::namespace::Conflict;
use crate::store::Looked;
use crate::stored::Stored;
use crate::target::{Asker, Target};
use crate::turn::Turn;
use crate::turn::{NOTHING, NewSibling};
use epochs::Epochs;
use group::Groups;
use handoff::{HintTransfer, Ledger, Sent, WriteRetries};
use leftovers::Leftovers;
use loads::{Loads, Waiting};
use moim_storage::Family;
use recent::RecentVersions;

/// This node's copies, and what it owes to others.
#[derive(Debug)]
pub(crate) struct Replica {
    loads: Loads,
    groups: Groups,
    recent: RecentVersions,
    epochs: Epochs,
    hints: Ledger,
    write_retries: WriteRetries,
    leftovers: Leftovers,
    /// What is on its way to owners.
    sent: BTreeMap<OpId, Sent>,
    /// Pages of keys that are being read, and for whom.
    listings: BTreeMap<ReadId, Asker>,
}

/// What a read from disk brought.
#[derive(Debug)]
pub(crate) enum LoadResult {
    /// The object, or that there is none.
    Read(Option<Stored>),
    /// Nothing that can be trusted.
    Unreadable,
}

/// Something to do with the local copy of one key, which may have to be read from disk first.
#[derive(Debug)]
pub(crate) enum Work {
    /// Join this into it; a node that is no owner stands in for one.
    Join { asker: Asker, target: Target, incoming: Stored, fallback_for: Option<NodeId> },
    /// Join this into it, and give back what it held beside.
    Merge { asker: Asker, target: Target, incoming: Stored },
    /// Tell a group of writes that this key's header is in memory.
    GroupKey { number: u64, target: Target },
    /// Tell `from` of it.
    Read { asker: Asker, target: Target, want: Want, is_use: bool, from_disk: bool },
    /// Make a new version of it.
    MakeSibling(Box<NewSibling>),
    /// Hand it over to an owner that it was kept for.
    HandOff(HintTransfer),
    /// Forget it, if every owner has it.
    Release { target: Target },
    /// Forget what may be forgotten of it.
    Forget { target: Target },
}

impl Work {
    fn data_key(&self) -> &Bytes {
        match self {
            Self::Join { target, .. }
            | Self::Merge { target, .. }
            | Self::Read { target, .. }
            | Self::GroupKey { target, .. }
            | Self::Release { target }
            | Self::Forget { target } => &target.data_key,
            Self::MakeSibling(write) => &write.admitted.target.data_key,
            Self::HandOff(handoff) => &handoff.target.data_key,
        }
    }

    /// Its key had to be read from disk: who asks is told.
    pub(crate) fn note_disk(&mut self) {
        if let Self::Read { from_disk, .. } = self {
            *from_disk = true;
        }
    }

    /// Whether an object without its value is all that it needs.
    fn takes_header(&self) -> bool {
        matches!(
            self,
            Self::Join { .. } | Self::GroupKey { .. } | Self::Read { want: Want::Digest, .. }
        )
    }

    /// When nobody waits for it any more, on the monotonic clock.
    fn until_mono_ms(&self) -> u64 {
        match self {
            Self::Join { asker, .. } | Self::Merge { asker, .. } | Self::Read { asker, .. } => {
                asker.until_mono_ms
            }
            Self::MakeSibling(write) => write.admitted.deadline_mono_ms,
            // Background work has no deadline, and a group checks its own.
            Self::HandOff(_)
            | Self::Release { .. }
            | Self::Forget { .. }
            | Self::GroupKey { .. } => u64::MAX,
        }
    }
}

impl Replica {
    /// `run` names the epochs under which versions are counted; by the record of the version `none_left`, nothing was left over.
    pub(crate) fn new(seed: u64, run: u64, none_left: u64) -> Self {
        Self {
            loads: Loads::new(seed),
            groups: Groups::default(),
            recent: RecentVersions::default(),
            epochs: Epochs::new(run),
            hints: Ledger::new(),
            write_retries: WriteRetries::default(),
            leftovers: Leftovers::stored(none_left),
            sent: BTreeMap::new(),
            listings: BTreeMap::new(),
        }
    }

    /// Since when everything began that may still be sent from here: copies retried, hints, and objects that wait for the disk
    /// on their way in.
    pub(crate) fn oldest(&self) -> Option<Hlc> {
        let sources = [
            self.write_retries.oldest(),
            self.hints.oldest(),
            self.loads.oldest(),
            self.groups.oldest(),
        ];
        sources.into_iter().flatten().min()
    }

    /// When the oldest read from disk began that work still waits for.
    pub(crate) fn oldest_load(&self) -> Option<Hlc> {
        self.loads.oldest().into_iter().chain(self.groups.oldest()).min()
    }
}

impl Replica {
    /// A coordinator wants its object joined into ours.
    pub(crate) fn on_write(
        &mut self,
        asker: Asker,
        at: (NamespaceId, &[u8]),
        object: Bytes,
        turn: &mut Turn,
    ) {
        match Self::admit(asker, at, object, turn) {
            Ok((target, incoming)) => {
                self.work(Work::Join { asker, target, incoming, fallback_for: None }, turn);
            }
            Err(why) => Self::refuse_write(asker, why, turn),
        }
    }

    /// An object that came in, and where it belongs, if it is taken here.
    fn admit(
        asker: Asker,
        (namespace, key): (NamespaceId, &[u8]),
        object: Bytes,
        turn: &mut Turn,
    ) -> Result<(Target, Stored), Why> {
        let target = Self::local_target(namespace, key, turn)?;
        Ok((target, Self::admit_object(asker.until_mono_ms, namespace, object, turn)?))
    }

    /// The same where this node coordinates the write itself: nothing has to be looked up or decoded.
    pub(crate) fn on_own_write(&mut self, asker: Asker, own: OwnWrite, turn: &mut Turn) {
        if let Err(why) = Self::check_own(asker.until_mono_ms, &own, turn) {
            return Self::refuse_write(asker, why, turn);
        }
        let OwnWrite { target, stored: incoming, .. } = own;
        self.work(Work::Join { asker, target, incoming, fallback_for: None }, turn);
    }

    fn check_own(until_mono_ms: u64, own: &OwnWrite, turn: &mut Turn) -> Result<(), Why> {
        Self::check_served(&own.target, turn)?;
        if !own.is_admitted {
            Self::check_behind(until_mono_ms, turn)?;
        }
        Self::check_object(own.target.namespace, &own.stored.header, turn)
    }

    /// A peer that compares what it holds with this node's copies wants an object joined into ours.
    pub(crate) fn on_exchanged(
        &mut self,
        asker: Asker,
        at: (NamespaceId, &[u8]),
        object: Bytes,
        turn: &mut Turn,
    ) {
        match Self::admit(asker, at, object, turn) {
            Ok((target, incoming)) => self.work(Work::Merge { asker, target, incoming }, turn),
            Err(why) => Self::answer_exchange(asker, Err(why), NOTHING, turn),
        }
    }

    /// A coordinator wants to know what we hold.
    pub(crate) fn on_read(
        &mut self,
        asker: Asker,
        (namespace, key): (NamespaceId, &[u8]),
        want: (Want, bool),
        turn: &mut Turn,
    ) {
        let target = match want.0 {
            Want::Hinted => Self::hinted_target(namespace, key, turn),
            Want::Object | Want::Digest | Want::Idle => Self::local_target(namespace, key, turn),
        };
        self.read(asker, target, want, turn);
    }

    /// The same where this node coordinates the read itself.
    pub(crate) fn on_own_read(
        &mut self,
        asker: Asker,
        target: Target,
        want: (Want, bool),
        turn: &mut Turn,
    ) {
        let target = Self::check_served(&target, turn).map(|()| target);
        self.read(asker, target, want, turn);
    }

    fn read(
        &mut self,
        asker: Asker,
        target: Result<Target, Why>,
        (want, is_use): (Want, bool),
        turn: &mut Turn,
    ) {
        match target {
            Ok(target) if !turn.copies.is_filled(target.partition) => {
                Self::refuse_read(asker, Why::NotReady, turn);
            }
            Ok(target) if want == Want::Idle => {
                let seconds = turn.store.unread_s(&target.data_key, turn.uptime_ms());
                Self::reply_read(asker, ReadResult::Idle { seconds }, (false, NOTHING), turn);
            }
            Ok(target) => {
                self.work(Work::Read { asker, target, want, is_use, from_disk: false }, turn);
            }
            Err(why) => Self::refuse_read(asker, why, turn),
        }
    }

    fn answer_exchange(
        asker: Asker,
        result: Result<Answer, Why>,
        reveals: BatchId,
        turn: &mut Turn,
    ) {
        turn.send(asker.node, reveals, Message::ExchangeReply { op: asker.op, result });
    }

    /// Does work now if the key is in memory, otherwise when it has been read. Not at all when nobody waits for it any
    /// more: the time that it spent in queues and on the disk counts.
    pub(crate) fn work(&mut self, work: Work, turn: &mut Turn) {
        if work.until_mono_ms() <= turn.now.mono_ms {
            return Self::expire(work, turn);
        }
        // What waits for a key to be read goes first, or its value would be read while another is written.
        if !self.loads.has(work.data_key()) {
            if work.takes_header()
                && let Some((held, batch)) = turn.store.header(work.data_key(), &mut turn.stats)
            {
                return self.run_on_header(work, held.as_ref(), batch, turn);
            }
            if let Looked::Ready(stored, batch) = turn.store.look(work.data_key(), &mut turn.stats)
            {
                return self.run(work, stored, batch, turn);
            }
        }
        if self.loads.waiting() >= turn.options.reads_waiting_max {
            self.refuse(work, Why::Overloaded, turn);
        } else {
            self.begin_load(work, turn);
        }
    }

    /// Queues work until its key has been read; begins to read it if nobody has.
    fn begin_load(&mut self, work: Work, turn: &mut Turn) {
        turn.stats.cache_misses += 1;
        if self.loads.has(work.data_key()) {
            return self.loads.queue(work);
        }
        debug_assert!(self.loads.waiting() < turn.options.reads_waiting_max, "a queue has a limit");
        let (id, key) = (turn.store.next_read(), work.data_key().clone());
        self.loads.begin(id, work, turn.clock.last());
        turn.effects.push(Effect::Load(id, Family::Data, key));
    }

    /// The key that a read is about, until it has ended.
    pub(crate) fn key_of(&self, id: ReadId) -> Option<&Bytes> {
        self.loads.key(id)
    }

    /// A read waits for the disk.
    pub(crate) fn note_disk(&mut self, id: ReadId) {
        self.loads.note_disk(id);
    }

    /// A read has ended. Returns its key and what waited for it, to be done or refused.
    pub(crate) fn loaded(
        &mut self,
        id: ReadId,
        found: LoadResult,
        turn: &mut Turn,
    ) -> Option<(Bytes, Waiting)> {
        let is_outdated = self.loads.is_outdated(id);
        let (key, waiting) = self.loads.end(id)?;
        if let LoadResult::Read(stored) = found {
            let is_wanted = waiting.iter().any(|work| !work.takes_header());
            turn.store.note_loaded(&key, stored.filter(|_| !is_outdated), is_wanted);
        }
        Some((key, waiting))
    }

    /// Drops work that comes too late. Who asked has given up by its own clock and needs no answer.
    fn expire(work: Work, turn: &mut Turn) {
        debug_assert!(work.until_mono_ms() < u64::MAX, "what is owed to an owner does not expire");
        turn.stats.expired += 1;
        if let Work::MakeSibling(write) = work {
            let waited_ms = write.admitted.waited_ms(turn.now.mono_ms);
            Self::not_made(&write, Why::NoAnswer(waited_ms), turn);
        }
    }

    /// The key of this work could not be read.
    pub(crate) fn refuse(&mut self, work: Work, why: Why, turn: &mut Turn) {
        match work {
            Work::Join { asker, .. } => Self::refuse_write(asker, why, turn),
            Work::Merge { asker, .. } => Self::answer_exchange(asker, Err(why), NOTHING, turn),
            Work::Read { asker, .. } => Self::refuse_read(asker, why, turn),
            Work::GroupKey { number, .. } => self.refuse_group(number, &why, turn),
            Work::MakeSibling(write) => Self::not_made(&write, why, turn),
            Work::HandOff(handoff) => self.handoff_failed(&handoff, turn),
            Work::Release { target } => self.release_failed(&target, turn),
            // The next sweep tries again.
            Work::Forget { .. } => {}
        }
    }

    /// Does work that takes the header of the local copy.
    fn run_on_header(
        &mut self,
        work: Work,
        held: Option<&Header>,
        batch: BatchId,
        turn: &mut Turn,
    ) {
        let held = self.unless_left_over(held, work.data_key(), turn);
        match work {
            Work::Join { asker, target, incoming, fallback_for } => {
                let (result, reveals) =
                    self.join_write((target, fallback_for), (held, batch), incoming, turn);
                turn.send(asker.node, reveals, Message::WriteReply { op: asker.op, result });
            }
            Work::Read { asker, target, is_use, from_disk, .. } => {
                if is_use {
                    turn.store.note_read(&target.data_key, turn.uptime_ms());
                }
                Self::reply_read(
                    asker,
                    ReadResult::Digest(held.map(Header::digest)),
                    (from_disk, batch),
                    turn,
                );
            }
            Work::GroupKey { number, .. } => self.on_group_key(number, turn),
            work => unreachable!("it takes no header: {work:?}"),
        }
    }

    /// Joins a coordinator's write. Returns the answer and the batch that it reveals.
    fn join_write(
        &mut self,
        (target, fallback_for): (Target, Option<NodeId>),
        held: (Option<&Header>, BatchId),
        incoming: Stored,
        turn: &mut Turn,
    ) -> (WriteResult, BatchId) {
        let is_filled = turn.copies.is_filled(target.partition);
        debug_assert!(
            !self.loads.has(&target.data_key),
            "a read from disk would replace the write"
        );
        match self.join((target, fallback_for), held, incoming, turn) {
            // The write is stored, but this replica cannot tell yet whether another version outranks it.
            (WriteResult::Stored | WriteResult::Superseded { .. }, reveals) if !is_filled => {
                (WriteResult::Refused(Why::NotReady), reveals)
            }
            joined => joined,
        }
    }

    fn run(&mut self, work: Work, stored: Option<Stored>, batch: BatchId, turn: &mut Turn) {
        let stored = self.unless_left_over(stored, work.data_key(), turn);
        let held = stored.as_ref().map(|stored| &stored.header);
        match work {
            Work::Join { .. } | Work::GroupKey { .. } | Work::Read { want: Want::Digest, .. } => {
                self.run_on_header(work, held, batch, turn);
            }
            Work::Merge { asker, target, incoming } => {
                let (came, data_key) = (incoming.header.clone(), target.data_key.clone());
                let (result, reveals) = self.join((target, None), (held, batch), incoming, turn);
                let answer = match result {
                    // Whoever sent it learns that it is gone, by the same join.
                    WriteResult::Refused(Why::Forgotten) => {
                        Ok(Answer::Object(Some(came.emptied().encode())))
                    }
                    // Said like this, the comparison goes on with other keys, and does not call the partition equal.
                    WriteResult::Refused(Why::TooLarge) => Err(Why::Forgotten),
                    WriteResult::Refused(why) => Err(why),
                    WriteResult::Stored | WriteResult::Superseded { .. } => {
                        let held = turn.store.peek(&data_key);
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
                let result = ReadResult::Object(stored.map(|stored| stored.encoded));
                Self::reply_read(asker, result, (from_disk, batch), turn);
            }
            Work::MakeSibling(write) => self.make_sibling(*write, stored, turn),
            Work::HandOff(handoff) => self.send_hint(handoff, stored, batch, turn),
            Work::Release { target } => self.release(&target, turn),
            Work::Forget { target } => self.forget(&target, stored, turn),
        }
    }

    fn reply_read(
        asker: Asker,
        result: ReadResult,
        (from_disk, reveals): (bool, BatchId),
        turn: &mut Turn,
    ) {
        turn.send(asker.node, reveals, Message::ReadReply { op: asker.op, result, from_disk });
    }

    /// An object that may be joined into ours.
    pub(crate) fn admit_object(
        until_mono_ms: u64,
        namespace: NamespaceId,
        object: Bytes,
        turn: &mut Turn,
    ) -> Result<Stored, Why> {
        Self::check_behind(until_mono_ms, turn)?;
        let incoming = Stored::decode(object).map_err(|_damaged| Why::Unsupported)?;
        Self::check_object(namespace, &incoming.header, turn)?;
        Ok(incoming)
    }

    /// Refuses what the disk is too far behind for. One that is full is not one that is slow.
    fn check_behind(until_mono_ms: u64, turn: &Turn) -> Result<(), Why> {
        let is_full = turn.disk_room == DiskRoom::Exhausted;
        let is_behind = turn.store.unsynced_bytes() >= turn.options.unsynced_bytes_max
            || turn.sync_outlasts(until_mono_ms);
        if is_behind && !is_full { Err(Why::Overloaded) } else { Ok(()) }
    }

    fn check_object(namespace: NamespaceId, incoming: &Header, turn: &mut Turn) -> Result<(), Why> {
        if turn.placement.is_switching(namespace) {
            return Err(Why::NotReady);
        }
        turn.check_room(incoming)?;
        Self::check_kind(namespace, incoming, turn)?;
        Self::check_skew(incoming.written(), turn)
    }

    /// The key's place, if this node is one of its owners or may stand in for one.
    fn hinted_target(namespace: NamespaceId, key: &[u8], turn: &Turn) -> Result<Target, Why> {
        if turn.halted.is_some() {
            return Err(Why::Disk);
        }
        let target = turn.placement.locate(namespace, key).ok_or(Why::NotReady)?;
        let policy = turn.placement.policy(namespace).ok_or(Why::Namespace)?;
        if policy.sloppy || turn.placement.owns(&target) { Ok(target) } else { Err(Why::Namespace) }
    }

    /// The key's place, if this node serves it.
    fn local_target(namespace: NamespaceId, key: &[u8], turn: &mut Turn) -> Result<Target, Why> {
        if turn.halted.is_some() {
            return Err(Why::Disk);
        }
        let target = turn.target(namespace, key).ok_or(Why::NotReady)?;
        Self::check_served(&target, turn)?;
        Ok(target)
    }

    fn check_served(target: &Target, turn: &Turn) -> Result<(), Why> {
        if turn.halted.is_some() {
            return Err(Why::Disk);
        }
        if turn.placement.owns(target) {
            return Ok(());
        }
        let is_defined = turn.placement.policy(target.namespace).is_some();
        if is_defined { Err(Why::NotReady) } else { Err(Why::Namespace) }
    }

    fn check_kind(namespace: NamespaceId, header: &Header, turn: &Turn) -> Result<(), Why> {
        let conflict = turn.placement.policy(namespace).map(|policy| policy.conflict);
        match (conflict, header) {
            (Some(Conflict::Lww), Header::Lww(_))
            | (Some(Conflict::Siblings), Header::Siblings(_)) => Ok(()),
            _ => Err(Why::Namespace),
        }
    }

    /// Refuses a stamp from too far in the future: taking it would drag every clock that hears of it along.
    fn check_skew(stamp: Hlc, turn: &mut Turn) -> Result<(), Why> {
        let ahead_ms = turn.ahead_ms(stamp);
        if ahead_ms <= turn.options.max_clock_skew_ms {
            return Ok(());
        }
        turn.stats.clock_skew_refused += 1;
        Err(Why::ClockSkew(ahead_ms))
    }

    fn refuse_write(asker: Asker, why: Why, turn: &mut Turn) {
        let result = WriteResult::Refused(why);
        turn.send(asker.node, NOTHING, Message::WriteReply { op: asker.op, result });
    }

    fn refuse_read(asker: Asker, why: Why, turn: &mut Turn) {
        Self::reply_read(asker, ReadResult::Refused(why), (false, NOTHING), turn);
    }
}
