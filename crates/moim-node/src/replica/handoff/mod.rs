//! Hinted handoff: what this node keeps for owners that could not be reached, and how it comes to them (Dynamo, section
//! 4.6).
//!
//! A fallback keeps the object as an ordinary record under its ordinary key, and beside it, in the same batch, a
//! *hint*: so reads, joins and new versions take the ordinary path of a replica. The hint ends, and with it
//! the object if this node is no owner, when every *current* owner has acknowledged the object as it is now.
//!
//! Invariants: whatever this node holds of a partition that it does not own has a hint (`Replica::keep`);
//! a hint that was acknowledged is never dropped, a full store refuses new ones instead (INV-5, INV-8); a hint
//! is as durable as the acknowledgement that rests on it, because it is in the same batch (INV-2).
//!
//! Copies that an owner lacks of writes that were acknowledged without it (`write_retries`) are another thing: nobody
//! counted them, they live in memory and may be forgotten. Left out: choosing fallbacks (`coordinator/fallback`).
//!
//! | file | what |
//! |---|---|
//! | `record` | a hint's bytes |
//! | `ledger` | which there are, who waits for what |
//! | `delivery` | how they come to owners that are back |
//! | `write_retries` | copies that an owner still lacks |

mod delivery;
mod ledger;
mod record;
mod write_retries;

pub(super) use delivery::HintTransfer;
pub(super) use ledger::Ledger;
pub(super) use write_retries::WriteRetries;

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::merkle::Place;
use moim_core::object::Header;
use moim_core::{NamespaceId, NodeId};
use moim_storage::{Family, Write};

use super::{Replica, Work};
use crate::api::{BatchId, Effect, ListedPage, ReadId, Why};
use crate::keyspace;
use crate::message::{LONG_HELD, Message, OpId, WriteResult};
use crate::status::{NodeStats, WriteRetryView};
use crate::stored::Stored;
use crate::target::{Asker, Target};
use crate::turn::NOTHING;
use crate::turn::Timer;
use crate::turn::Turn;
use record::{HintRecord, oldest_stamp};
use write_retries::RetryId;

/// Records read at once at the start, so that a turn stays short.
const PAGE_HINTS: usize = 1_024;

/// A coordinator's request that this node stand in for an owner.
#[derive(Debug)]
pub(crate) struct HintRequest {
    pub(crate) namespace: NamespaceId,
    pub(crate) key: Bytes,
    pub(crate) owner: NodeId,
    pub(crate) object: Bytes,
}

/// Something on its way to an owner.
#[derive(Debug)]
pub(super) enum Sent {
    /// What was kept for it.
    Hint(HintTransfer),
    /// What it lacks of a write that was acknowledged without it.
    Retry(NodeId, RetryId),
}

impl Sent {
    fn owner(&self) -> NodeId {
        match self {
            Self::Hint(hint) => hint.owner,
            Self::Retry(node, _) => *node,
        }
    }
}

impl Replica {
    /// Owners that wait for hints, and for how many.
    pub(crate) fn hinted_owners(&self) -> Vec<(NodeId, u64)> {
        let awaited = self.hints.awaited().into_iter();
        awaited.map(|owner| (owner, self.hints.count_for(owner))).collect()
    }

    /// Write retries and hints for an owner.
    pub(crate) fn owed_to(&self, owner: NodeId) -> (u64, u64) {
        (self.write_retries.count_for(owner), self.hints.count_for(owner))
    }

    /// Write retries: the first `limit`, oldest first.
    pub(crate) fn write_retries(&self, limit: usize) -> Vec<WriteRetryView> {
        self.write_retries.views(limit)
    }

    /// How many objects this node keeps that others lack.
    pub(crate) fn owed(&self) -> u64 {
        let unread = u64::from(!self.hints.is_read());
        self.hints.count() + self.write_retries.count() + unread
    }

    /// Those of these namespaces of which this node has hints or write retries; `None` until the hints on disk have been read.
    pub(crate) fn owed_among(
        &self,
        namespaces: &BTreeSet<NamespaceId>,
        turn: &Turn,
    ) -> Option<BTreeSet<NamespaceId>> {
        let partitions = turn.placement.ring().filter(|_| self.hints.is_read())?.partitions();
        let is_owed = |&namespace: &NamespaceId| {
            self.write_retries.has_any_of(namespace)
                || partitions
                    .all()
                    .any(|partition| self.hints.has_any_in(Place { partition, namespace }))
        };
        Some(namespaces.iter().copied().filter(is_owed).collect())
    }

    /// Other nodes own things from now on than by the record of the version `before`: what this node held of these trees is with
    /// others, and what it keeps for owners is for those that there are now.
    pub(crate) fn ring_changed(&mut self, before: u64, dropped: BTreeSet<Place>, turn: &mut Turn) {
        self.leave(dropped, turn);
        self.write_retries
            .keep_for(|target, owner| turn.placement.owners_to_have(target).contains(&owner));
        let members = turn.placement.co_owners();
        self.hints.wait_only_for(&members);
        let mut deserted = BTreeSet::new();
        for key in self.hints_moved(before, turn) {
            let Some(target) = turn.placement.target_of(&key) else { continue };
            if turn.placement.is_abandoned(target.place()) {
                self.forget_hint(&key, turn);
                deserted.insert(target.place());
                continue;
            }
            let others = turn.placement.handoff_targets(&target);
            self.hints.reopen(&key, &others);
            self.release_if_alone(&target, &others, turn);
        }
        // What was kept for owners is in no tree that this node has held.
        if !deserted.is_empty() {
            self.leave(deserted, turn);
        }
        for owner in self.hints.awaited() {
            self.hand_off_later(owner, turn.options.task_retry_ms, turn);
        }
    }

    /// Hints of keys that have had other owners since then, or whose namespace is gone. There may be a million others.
    fn hints_moved(&self, before: u64, turn: &Turn) -> Vec<Bytes> {
        let deleted = turn.placement.deleted().filter(|(_, since)| *since > before);
        let deleted: Vec<_> = deleted.map(|(namespace, _)| namespace).collect();
        let partitions = turn.placement.ring().into_iter().flat_map(|ring| ring.partitions().all());
        let mut keys = Vec::new();
        for partition in partitions {
            // To give a member up may change no owners, and nobody waits for it any more.
            let owners = turn.placement.owners_in_any(partition);
            let is_given_up = owners.iter().any(|&owner| turn.placement.is_gone(owner));
            if is_given_up || !turn.placement.is_known_at(before, partition) {
                keys.extend(self.hints.keys_of(partition));
                continue;
            }
            for &namespace in &deleted {
                keys.extend(self.hints.keys_in(Place { partition, namespace }));
            }
        }
        keys
    }

    /// Ends a hint if nobody else is to have its key. Not while that moves: others may get it after all, and this may be the only copy.
    fn release_if_alone(&mut self, target: &Target, others: &[NodeId], turn: &mut Turn) {
        if others.is_empty() && !turn.placement.is_moving(target.partition) {
            self.release(target, turn);
        }
    }

    /// How much is on its way to owners.
    pub(crate) fn load(&self) -> usize {
        self.sent.len()
    }

    /// Counts what is owed to owners at present.
    pub(crate) fn count_owed(&self, stats: &mut NodeStats, wall_ms: u64) {
        let age_ms = |created_ms| wall_ms.saturating_sub(created_ms);
        (stats.tasks, stats.tasks_bytes) = (self.write_retries.count(), self.write_retries.bytes());
        (stats.hints, stats.hints_bytes) = (self.hints.count(), self.hints.bytes());
        stats.hints_oldest_ms = self.hints.oldest_ms().map_or(0, age_ms);
    }
}

impl Replica {
    /// Names something that is being sent to an owner, and waits for its answer for the time of a request.
    fn register(&mut self, sent: Sent, turn: &mut Turn) -> OpId {
        let id = turn.next_op();
        let replaced = self.sent.insert(id, sent);
        assert!(replaced.is_none(), "an operation id was used twice");
        let deadline_mono_ms = turn.now.mono_ms + u64::from(turn.options.request_timeout_ms);
        turn.timers.set(deadline_mono_ms, Timer::Deadline(id));
        id
    }

    /// An owner has answered what was sent to it.
    pub(crate) fn on_delivery(
        &mut self,
        from: NodeId,
        id: OpId,
        result: &WriteResult,
        turn: &mut Turn,
    ) {
        if self.sent.get(&id).is_none_or(|sent| sent.owner() != from) {
            return;
        }
        match self.sent.remove(&id) {
            Some(Sent::Hint(hint)) => self.on_hint_reply(&hint, result, turn),
            Some(Sent::Retry(node, retry)) => self.on_retry_reply(node, retry, result, turn),
            None => {}
        }
    }

    /// It will not answer. Returns whether anything was sent under this name.
    pub(crate) fn delivery_failed(&mut self, id: OpId, turn: &mut Turn) -> bool {
        match self.sent.remove(&id) {
            Some(Sent::Hint(hint)) => self.handoff_failed(&hint, turn),
            Some(Sent::Retry(node, retry)) => self.write_retry_failed(node, retry, turn),
            None => return false,
        }
        true
    }

    /// Nothing that is on its way will be answered: the disk failed.
    pub(crate) fn end_all(&mut self, turn: &mut Turn) {
        for id in self.sent.keys().copied().collect::<Vec<_>>() {
            self.delivery_failed(id, turn);
        }
    }

    /// Nothing more will come from `node`.
    pub(crate) fn give_up_on(&mut self, node: NodeId, turn: &mut Turn) {
        let given_up = self.sent.iter().filter(|(_, sent)| sent.owner() == node);
        for id in given_up.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.delivery_failed(id, turn);
        }
    }

    /// Offers an owner that can be reached what it lacks.
    pub(crate) fn deliver(&mut self, owner: NodeId, turn: &mut Turn) {
        self.offer_write_retries(owner, turn);
        self.hand_off(owner, turn);
    }

    /// A coordinator wants this node to stand in for an owner.
    pub(crate) fn on_hint(&mut self, asker: Asker, request: HintRequest, turn: &mut Turn) {
        let (owner, bytes) = (request.owner, request.object.len());
        let (target, incoming) =
            match self.admit_fallback(asker.until_mono_ms, request, bytes, turn) {
                Ok(admitted) => admitted,
                Err(result) => {
                    let reveals = Self::revealed_by(&result, turn);
                    return turn.send(
                        asker.node,
                        reveals,
                        Message::WriteReply { op: asker.op, result },
                    );
                }
            };
        self.work(Work::Join { asker, target, incoming, fallback_for: Some(owner) }, turn);
    }

    /// What to say of a write that was stamped so long ago that its owners may soon refuse it as forgotten: this node has
    /// said meanwhile that it has nothing so old to send (see `stability`). It must be stamped anew, as if something
    /// had outranked it. A version of siblings cannot be; it is late only after twice the time, which is what
    /// watermarks leave.
    fn too_late(target: &Target, header: &Header, turn: &Turn) -> Option<WriteResult> {
        let (now, margin_ms) = (turn.clock.last(), turn.options.max_clock_skew_ms);
        let age_ms = now.millis().saturating_sub(header.written().millis());
        match header {
            _ if turn.placement.owns(target) => None,
            Header::Lww(_) if age_ms > margin_ms => {
                Some(WriteResult::Superseded { by: now, held_ms: LONG_HELD })
            }
            Header::Siblings(_) if age_ms > 2 * margin_ms => {
                Some(WriteResult::Refused(Why::Overloaded))
            }
            Header::Lww(_) | Header::Siblings(_) => None,
        }
    }

    pub(super) fn admit_fallback(
        &mut self,
        until_mono_ms: u64,
        request: HintRequest,
        room_bytes: usize,
        turn: &mut Turn,
    ) -> Result<(Target, Stored), WriteResult> {
        let HintRequest { namespace, key, object, .. } = request;
        let target = Self::hinted_target(namespace, &key, turn).map_err(WriteResult::Refused)?;
        if !turn.placement.owns(&target) {
            self.hint_room(&target, room_bytes, turn).map_err(WriteResult::Refused)?;
        }
        let incoming = Self::admit_object(until_mono_ms, namespace, object, turn)
            .map_err(WriteResult::Refused)?;
        if turn.placement.version() > 1 && turn.placement.owns(&target) {
            // The coordinator knows a later ring. This node would drop the copy as soon as it hears of that ring.
            return Err(WriteResult::Refused(Why::NotReady));
        }
        Self::too_late(&target, &incoming.header, turn).map_or(Ok((target, incoming)), Err)
    }

    /// The batch that a fallback reveals when it does not take a write. *Superseded* carries a stamp of its clock.
    pub(super) fn revealed_by(result: &WriteResult, turn: &Turn) -> BatchId {
        match result {
            WriteResult::Superseded { by, .. } => turn.clock_bound_batch(*by),
            WriteResult::Stored | WriteResult::Refused(_) => NOTHING,
        }
    }

    /// Whether this node may keep this many bytes more for a key's owners.
    pub(crate) fn hint_room(
        &mut self,
        target: &Target,
        object_bytes: usize,
        turn: &mut Turn,
    ) -> Result<(), Why> {
        if !self.hints.is_read() {
            return Err(Why::NotReady);
        }
        let limit_bytes = turn.options.hints_bytes_max;
        if self.hints.has_room(&target.data_key, object_bytes, limit_bytes) {
            return Ok(());
        }
        turn.stats.hints_refused += 1;
        Err(Why::HintsFull(limit_bytes))
    }

    /// Writes that this object is owed to the owners of its key.
    pub(in crate::replica) fn add_hint(
        &mut self,
        target: &Target,
        stored: &Stored,
        fallback_for: Option<NodeId>,
        turn: &mut Turn,
    ) {
        let (key, owners) = (&target.data_key, turn.placement.handoff_targets(target));
        let mut record = if let Some(known) = self.hints.record(key) {
            known.clone()
        } else {
            turn.stats.hints_stored += 1;
            HintRecord {
                created_ms: turn.now.wall_ms,
                oldest: oldest_stamp(&stored.header),
                object_bytes: 0,
                targets: Vec::new(),
            }
        };
        record.oldest = record.oldest.min(oldest_stamp(&stored.header));
        record.object_bytes = u32::try_from(stored.encoded.len()).unwrap_or(u32::MAX);
        if let Some(owner) = fallback_for.or_else(|| owners.first().copied()) {
            record.add_target(owner);
        }
        turn.store.write(Write::Put {
            family: Family::Hints,
            key: key.clone(),
            value: record.encode(),
        });
        self.hints.note(key, record, &owners);
        for owner in owners {
            self.hand_off_later(owner, turn.options.task_retry_ms, turn);
        }
    }

    /// Goes on reading the hints of an earlier run, if nothing is on its way.
    pub(crate) fn read_hints(&mut self, turn: &mut Turn) {
        let Some(from) = self.hints.unread() else { return };
        let id = turn.store.next_read();
        self.hints.begin_page(id, from.clone());
        let to = keyspace::data_end();
        turn.effects.push(Effect::List { id, family: Family::Hints, from, to, limit: PAGE_HINTS });
    }

    /// How many hints there are, once all on disk are known.
    pub(crate) fn hints_known(&self) -> Option<u64> {
        self.hints.is_read().then(|| self.hints.count())
    }

    /// Whether this read is a page of hints.
    pub(crate) fn awaits_hints(&self, id: ReadId) -> bool {
        self.hints.awaits_page(id)
    }

    /// A page of hints has been read from disk. One that could not be is asked for again with the next tick.
    pub(crate) fn on_hints_listed(&mut self, page: Result<ListedPage, String>, turn: &mut Turn) {
        let Ok(page) = page else { return self.hints.fail_page() };
        let last = page.entries.last().map(|(key, _)| key.clone());
        for (key, value) in page.entries {
            match HintRecord::decode(value) {
                Ok(record) => self.resume(&key, record, turn),
                Err(_) => turn.stats.undecodable += 1,
            }
        }
        let next = last.filter(|_| page.more).map(|key| keyspace::after(&key));
        self.hints.end_page(next);
        self.read_hints(turn);
        for owner in self.hints.awaited() {
            self.hand_off(owner, turn);
        }
    }

    /// A hint of an earlier run goes on.
    fn resume(&mut self, key: &Bytes, record: HintRecord, turn: &mut Turn) {
        match turn.placement.target_of(key) {
            Some(target) if turn.placement.is_abandoned(target.place()) => {
                self.forget_hint(key, turn);
            }
            // Nobody owns what is in a namespace that the configuration does not define any more. It stays on disk for the day that
            // it does again, and must not keep everybody from forgetting until then.
            Some(target) if turn.placement.policy(target.namespace).is_none() => {}
            Some(target) => {
                let others = turn.placement.handoff_targets(&target);
                self.hints.note(key, record, &others);
                self.release_if_alone(&target, &others, turn);
            }
            None => turn.stats.undecodable += 1,
        }
    }
}
