//! Hinted handoff: a fallback stores writes for unreachable owners and delivers them when the
//! owners return (Dynamo, section 4.6).
//!
//! The fallback stores the object under its ordinary key, so reads, joins and new versions use the
//! replica's ordinary code. In the same batch it stores a *hint*, which records that the object
//! must be delivered. The hint is removed when every *current* owner has acknowledged the latest
//! state of the object. The object is removed with it, unless this node is an owner.
//!
//! Invariants:
//!
//! - Every object in a partition that this node does not own has a hint (`Replica::keep`).
//! - An acknowledged hint is never dropped. A full hint store rejects new hints instead (INV-5,
//!   INV-8).
//! - A hint is as durable as the acknowledged write, because both are in the same batch (INV-2).
//!
//! This module also holds the *write retries*, which resend a write to an owner that missed it.
//! Unlike hints, they do not count towards a quorum, so they live only in memory and may be
//! dropped. Fallbacks are chosen in `quorums/fallback`.
//!
//! | file | contents |
//! |---|---|
//! | `record` | the encoding of a hint |
//! | `ledger` | the index of hints, and each owner's queue |
//! | `delivery` | sending hints to owners that have returned |
//! | `write_retries` | resending writes that an owner missed |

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
use moim_core::sort::CompactSort as _;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{BatchId, Effect, ListedPage, ReadId, ReplicaError};
use moim_protocol::keyspace;
use moim_protocol::message::{LONG_HELD, Message, OpId, WriteResult};
use moim_protocol::mutations::{Mutation, PageMutation};
use moim_protocol::status::{NodeStats, WriteRetryView};
use moim_protocol::stored::StoredObject;
use moim_protocol::target::{Asker, Target};
use moim_state::node_state::{NOTHING, NodeState, Purpose, Timer};
use moim_storage::{Family, Write};

use super::{Replica, Work};
use record::{HintRecord, oldest_stamp};
use write_retries::RetryId;

/// The number of hint records read at once after a start. It keeps turns short.
const PAGE_HINTS: usize = 1_024;

/// A coordinator's request that this node stand in for an owner.
#[derive(Debug)]
pub struct HintRequest {
    pub namespace: NamespaceId,
    pub key: Bytes,
    pub owner: NodeId,
    pub object: Bytes,
}

/// A write that is in flight to an owner.
#[derive(Debug)]
pub(super) enum Delivery {
    /// A hinted object.
    Hint(HintTransfer),
    /// A write retry.
    Retry(NodeId, RetryId),
}

impl Delivery {
    fn owner(&self) -> NodeId {
        match self {
            Self::Hint(hint) => hint.owner,
            Self::Retry(node, _) => *node,
        }
    }
}

impl Replica {
    /// The owners that have queued hints, each with its number of hints.
    pub fn hinted_owners(&self) -> Vec<(NodeId, u64)> {
        let awaited = self.hints.awaited().into_iter();
        awaited.map(|owner| (owner, self.hints.count_for(owner))).collect()
    }

    /// The numbers of write retries and of hints for an owner.
    pub fn owed_to(&self, owner: NodeId) -> (u64, u64) {
        let queued = self.region_queues.waiting_for(|members| members.contains(&owner));
        (self.write_retries.count_for(owner) + queued, self.hints.count_for(owner))
    }

    /// The oldest `limit` write retries, oldest first.
    pub fn write_retries(&self, limit: usize, state: &NodeState) -> Vec<WriteRetryView> {
        let mut views = self.write_retries.views(limit);
        let queued = self.region_queues.views(limit, state);
        if !queued.is_empty() {
            views.extend(queued);
            views.compact_sort_by_key(|view| view.created_ms);
            views.truncate(limit);
        }
        views
    }

    /// The number of objects that this node must deliver before it leaves. No acknowledgement
    /// depends on a write retry, so the node does not wait until a full owner accepts one.
    pub fn owed(&self, state: &NodeState) -> u64 {
        let unread = u64::from(!self.hints.is_read());
        let blocked: u64 = state.full_peers().map(|it| self.write_retries.count_for(it)).sum();
        let have_room = |members: &[NodeId]| state.full_peers().all(|it| !members.contains(&it));
        let queued = self.region_queues.waiting_for(have_room);
        self.hints.count() + self.write_retries.count() - blocked + queued + unread
    }

    /// The subset of `namespaces` for which this node has hints or write retries. It is `None`
    /// until the hints have been read from disk.
    pub fn owed_among(
        &self,
        namespaces: &BTreeSet<NamespaceId>,
        state: &NodeState,
    ) -> Option<BTreeSet<NamespaceId>> {
        let partitions = state.placement.ring().filter(|_| self.hints.is_read())?.partitions();
        let is_owed = |&namespace: &NamespaceId| {
            self.write_retries.has_any_of(namespace)
                || self.region_queues.iter().any(|queue| queue.items.has_any_of(namespace))
                || partitions
                    .all()
                    .any(|partition| self.hints.has_any_in(Place { partition, namespace }))
        };
        Some(namespaces.iter().copied().filter(is_owed).collect())
    }

    /// Reacts to a ring change since record version `before`. The `dropped` trees now belong to
    /// other nodes, and hints and write retries are redirected to the new owners.
    pub fn ring_changed(&mut self, before: u64, dropped: BTreeSet<Place>, state: &mut NodeState) {
        self.leave(dropped, state);
        // The writes that the old members accepted among themselves must not reach a recovered
        // cluster.
        let is_excluded = self.is_excluded(state);
        self.write_retries.keep_for(|target, owner| {
            !is_excluded && state.placement.owners_to_have(target).contains(&owner)
        });
        self.region_queues.ring_changed(before, is_excluded, state);
        let members = state.placement.other_members();
        self.hints.wait_only_for(&members);
        let mut deserted = BTreeSet::new();
        for key in self.hints_moved(before, state) {
            let Some(target) = state.placement.target_of(&key) else { continue };
            if state.placement.is_abandoned(target.place()) {
                self.forget_hint(&key, state);
                deserted.insert(target.place());
                continue;
            }
            let others = state.placement.handoff_targets(&target);
            self.hints.reopen(&key, &others);
            self.release_if_alone(&target, &others, state);
        }
        // Hinted objects lie outside the trees that this node owned, so `dropped` does not cover
        // them.
        if !deserted.is_empty() {
            self.leave(deserted, state);
        }
        for owner in self.hints.awaited() {
            self.hand_off_later(owner, state.options.task_retry_ms, state);
        }
    }

    /// The hinted keys whose owners have changed since version `before`, or whose namespace was
    /// deleted. It avoids scanning the other hints, of which there may be a million.
    fn hints_moved(&self, before: u64, state: &NodeState) -> Vec<Bytes> {
        let deleted = state.placement.deleted().filter(|(_, since)| *since > before);
        let deleted: Vec<_> = deleted.map(|(namespace, _)| namespace).collect();
        let partitions =
            state.placement.ring().into_iter().flat_map(|ring| ring.partitions().all());
        let mut keys = Vec::new();
        for partition in partitions {
            // Giving up on a member may change no owners, but hints must stop waiting for it.
            let owners = state.placement.owners_in_any(partition);
            let is_given_up = owners.iter().any(|&owner| state.placement.is_gone(owner));
            if is_given_up || !state.placement.is_known_at(before, partition) {
                keys.extend(self.hints.keys_of(partition));
                continue;
            }
            for &namespace in &deleted {
                keys.extend(self.hints.keys_in(Place { partition, namespace }));
            }
        }
        keys
    }

    /// Ends a hint if no other node needs its key. That must wait while the partition moves,
    /// because it may get other owners and this may be the only copy.
    fn release_if_alone(&mut self, target: &Target, others: &[NodeId], state: &mut NodeState) {
        if others.is_empty() && !state.placement.is_moving(target.partition) {
            self.release(target, state);
        }
    }

    /// The number of hints and write retries in flight.
    pub fn load(&self) -> usize {
        self.sent.len() + self.region_queues.in_flight()
    }

    /// Fills in the gauges for hints and write retries.
    pub fn count_owed(&self, stats: &mut NodeStats, wall_ms: u64) {
        let age_ms = |created_ms| wall_ms.saturating_sub(created_ms);
        stats.tasks = self.write_retries.count() + self.region_queues.waiting_for(|_| true);
        stats.tasks_bytes = self.write_retries.bytes() + self.region_queues.bytes();
        (stats.hints, stats.hints_bytes) = (self.hints.count(), self.hints.bytes());
        stats.hints_oldest_ms = self.hints.oldest_ms().map_or(0, age_ms);
    }
}

impl Replica {
    /// Registers a write to an owner, with the default request timeout. Returns its id.
    fn register(&mut self, sent: Delivery, state: &mut NodeState) -> OpId {
        let id = state.next_op();
        let replaced = self.sent.insert(id, sent);
        assert!(replaced.is_none(), "an operation id was used twice");
        let deadline_mono_ms = state.now.mono_ms + u64::from(state.options.request_timeout_ms);
        state.timers.set(deadline_mono_ms, Timer::Delivery(id));
        id
    }

    /// Handles an owner's reply to a hint or write retry.
    pub fn on_delivery(
        &mut self,
        from: NodeId,
        id: OpId,
        result: &WriteResult,
        state: &mut NodeState,
    ) {
        if self.on_region_reply(from, id, std::iter::once(result), state) {
            return;
        }
        if self.sent.get(&id).is_none_or(|sent| sent.owner() != from) {
            return self.on_removal_reply(id, result, state);
        }
        match self.sent.remove(&id) {
            Some(Delivery::Hint(hint)) => self.on_hint_reply(&hint, result, state),
            Some(Delivery::Retry(node, retry)) => self.on_retry_reply(node, retry, result, state),
            None => {}
        }
    }

    /// Handles a hint or write retry that will get no reply. Returns whether the id belongs to one.
    pub fn delivery_failed(&mut self, id: OpId, state: &mut NodeState) -> bool {
        match self.sent.remove(&id) {
            Some(Delivery::Hint(hint)) => self.handoff_failed(&hint, state),
            Some(Delivery::Retry(node, retry)) => self.write_retry_failed(node, retry, state),
            None => return false,
        }
        true
    }

    /// Fails everything in flight, because the node has halted.
    pub fn end_all(&mut self, state: &mut NodeState) {
        self.region_queues.give_up_on(|_| true, state);
        for id in self.sent.keys().copied().collect::<Vec<_>>() {
            self.delivery_failed(id, state);
        }
    }

    /// Fails everything in flight to `node`, which will send no more replies.
    pub fn give_up_on(&mut self, node: NodeId, state: &mut NodeState) {
        self.region_queues.give_up_on(|it| it == node, state);
        let given_up = self.sent.iter().filter(|(_, sent)| sent.owner() == node);
        for id in given_up.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.delivery_failed(id, state);
        }
    }

    /// Sends a reachable owner its write retries and hints.
    pub fn deliver(&mut self, owner: NodeId, state: &mut NodeState) {
        self.region_queues.resume_for(owner);
        self.offer_write_retries(owner, state);
        self.hand_off(owner, state);
    }

    /// Handles a coordinator's request to act as a fallback.
    pub fn on_hint(&mut self, asker: Asker, request: HintRequest, state: &mut NodeState) {
        let (owner, bytes) = (request.owner, request.object.len());
        let (target, incoming) =
            match self.admit_fallback(asker.until_mono_ms, request, bytes, state) {
                Ok(admitted) => admitted,
                Err(result) => {
                    let reveals = Self::revealed_by(&result, state);
                    return state.send(
                        asker.node,
                        reveals,
                        Message::WriteReply { op: asker.op, result },
                    );
                }
            };
        self.work(Work::Join { asker, target, incoming, fallback_for: Some(owner) }, state);
    }

    /// The reply to a write that is too old for a fallback to accept. This node's low watermark has
    /// already promised that it will send nothing so old (see `stability`), so the owners might
    /// reject the hint as forgotten.
    ///
    /// An `lww` write is reported as superseded, so that it gets a new timestamp. A sibling or a
    /// collection cannot be restamped. It is rejected only after twice the time, which is the margin
    /// that watermarks leave.
    fn too_late(target: &Target, header: &Header, state: &NodeState) -> Option<WriteResult> {
        let (now, margin_ms) = (state.clock.last(), state.options.max_clock_skew_ms);
        let age_ms = now.millis().saturating_sub(header.written().millis());
        match header {
            _ if state.placement.owns(target) => None,
            Header::Lww(_) if age_ms > margin_ms => {
                Some(WriteResult::Superseded { by: now, held_ms: LONG_HELD })
            }
            Header::Siblings(_) | Header::Collection(_) if age_ms > 2 * margin_ms => {
                Some(WriteResult::Refused(ReplicaError::Overloaded))
            }
            Header::Lww(_) | Header::Siblings(_) | Header::Collection(_) => None,
        }
    }

    pub(super) fn admit_fallback(
        &mut self,
        until_mono_ms: u64,
        request: HintRequest,
        room_bytes: usize,
        state: &mut NodeState,
    ) -> Result<(Target, StoredObject), WriteResult> {
        let HintRequest { namespace, key, object, .. } = request;
        let target = Self::hinted_target(namespace, &key, state).map_err(WriteResult::Refused)?;
        if !state.placement.owns(&target) {
            self.hint_room(&target, room_bytes, state).map_err(WriteResult::Refused)?;
        }
        let incoming =
            Self::admit_object(until_mono_ms, namespace, object, Purpose::Ordinary, state)
                .map_err(WriteResult::Refused)?;
        if let Some(stub) = incoming.header.large() {
            Self::check_hinted_size(&target, stub, state).map_err(WriteResult::Refused)?;
        }
        if state.placement.version() > 1 && state.placement.owns(&target) {
            // The coordinator knows a later ring. This node would drop the copy as soon as it hears
            // of that ring.
            return Err(WriteResult::Refused(ReplicaError::NotReady));
        }
        Self::too_late(&target, &incoming.header, state).map_or(Ok((target, incoming)), Err)
    }

    /// Rejects a hint for a paged collection that is too large to copy within a request. Its writes need W real owners.
    pub(super) fn check_hinted_size(
        target: &Target,
        stub: &moim_core::object::Collection,
        state: &NodeState,
    ) -> Result<(), ReplicaError> {
        let is_too_large = stub.size().bytes > moim_protocol::found::COPIED_BYTES_MAX
            && state.belongs_in_pages(stub);
        if is_too_large
            && !state.placement.owns(target)
            && !state.has_bug(Mutation::Pages(PageMutation::HintsUnlimited))
        {
            Err(ReplicaError::HintsFull(moim_protocol::found::COPIED_BYTES_MAX))
        } else {
            Ok(())
        }
    }

    /// The batch that must be durable before a fallback's rejection is sent. *Superseded* carries a
    /// timestamp from the fallback's clock.
    pub(super) fn revealed_by(result: &WriteResult, state: &NodeState) -> BatchId {
        match result {
            WriteResult::Superseded { by, .. } => state.clock_bound_batch(*by),
            WriteResult::Stored | WriteResult::Refused(_) => NOTHING,
        }
    }

    /// Checks that the hint store has room for an object of this size.
    pub(crate) fn hint_room(
        &mut self,
        target: &Target,
        object_bytes: usize,
        state: &mut NodeState,
    ) -> Result<(), ReplicaError> {
        if !self.hints.is_read() {
            return Err(ReplicaError::NotReady);
        }
        let limit_bytes = state.options.hints_bytes_max;
        if self.hints.has_room(&target.data_key, object_bytes, limit_bytes) {
            return Ok(());
        }
        state.stats.hints_refused += 1;
        Err(ReplicaError::HintsFull(limit_bytes))
    }

    /// Writes the hint that this object must be delivered to the key's owners.
    pub(in crate::replica) fn add_hint(
        &mut self,
        target: &Target,
        stored: &StoredObject,
        fallback_for: Option<NodeId>,
        state: &mut NodeState,
    ) {
        let (key, owners) = (&target.data_key, state.placement.handoff_targets(target));
        let mut record = if let Some(known) = self.hints.record(key) {
            known.clone()
        } else {
            state.stats.hints_stored += 1;
            HintRecord {
                created_ms: state.now.wall_ms,
                oldest: oldest_stamp(&stored.header),
                object_bytes: 0,
                targets: Vec::new(),
            }
        };
        record.oldest = record.oldest.min(oldest_stamp(&stored.header));
        record.object_bytes = u32::try_from(stored.total_bytes()).unwrap_or(u32::MAX);
        if let Some(owner) = fallback_for.or_else(|| owners.first().copied()) {
            record.add_target(owner);
        }
        state.store.write(Write::Put {
            family: Family::Hints,
            key: key.clone(),
            value: record.encode(),
        });
        self.hints.note(key, record, &owners);
        for owner in owners {
            self.hand_off_later(owner, state.options.task_retry_ms, state);
        }
    }

    /// Reads the next page of hints from an earlier run, unless a read is in progress.
    pub fn read_hints(&mut self, state: &mut NodeState) {
        let Some(from) = self.hints.unread() else { return };
        let id = state.store.next_read();
        self.hints.begin_page(id, from.clone());
        let to = keyspace::data_end();
        state.effects.push(Effect::List { id, family: Family::Hints, from, to, limit: PAGE_HINTS });
    }

    /// The number of hints, once all have been read from disk.
    pub fn hints_known(&self) -> Option<u64> {
        self.hints.is_read().then(|| self.hints.count())
    }

    /// Whether this read is a page of hints.
    pub fn awaits_hints(&self, id: ReadId) -> bool {
        self.hints.awaits_page(id)
    }

    /// Handles a page of hints from disk. A page that could not be read is requested again at the
    /// next tick.
    pub fn on_hints_listed(&mut self, page: Result<ListedPage, String>, state: &mut NodeState) {
        let Ok(page) = page else { return self.hints.fail_page() };
        let last = page.entries.last().map(|(key, _)| key.clone());
        for (key, value) in page.entries {
            match HintRecord::decode(value) {
                Ok(record) => self.resume(&key, record, state),
                Err(_) => state.stats.undecodable += 1,
            }
        }
        let next = last.filter(|_| page.more).map(|key| keyspace::after(&key));
        self.hints.end_page(next);
        self.read_hints(state);
        for owner in self.hints.awaited() {
            self.hand_off(owner, state);
        }
    }

    /// Restores a hint from an earlier run.
    fn resume(&mut self, key: &Bytes, record: HintRecord, state: &mut NodeState) {
        match state.placement.target_of(key) {
            Some(target) if state.placement.is_abandoned(target.place()) => {
                self.forget_hint(key, state);
            }
            // A namespace that the configuration no longer defines has no owners. Its hint stays on
            // disk in case the namespace returns, but must not hold back the stable time until
            // then.
            Some(target) if state.placement.policy(target.namespace).is_none() => {}
            Some(target) => {
                let others = state.placement.handoff_targets(&target);
                self.hints.note(key, record, &others);
                self.release_if_alone(&target, &others, state);
            }
            None => state.stats.undecodable += 1,
        }
    }
}
