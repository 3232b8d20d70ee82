//! Gets a collection into memory before a step writes it, and holds it there until the write arrives.
//!
//! The coordinator runs a step only when W replicas have answered its [`LoadRequest`]. Those replicas then apply the
//! write at once. The cache may evict a held collection, but its state stays in memory and is found by its digest.

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::maps::SlabMap;
use moim_core::object::{Collection, Header};
use moim_protocol::api::{DiskRoom, ReplicaError};
use moim_protocol::message::{LoadRequest, Message, OpId, WriteResult};
use moim_protocol::target::{Asker, Target};
use moim_state::node_state::{NOTHING, NodeState};

use super::{Need, Waiter, stub_of};
use crate::replica::Replica;

/// A collection is held for at most this many milliseconds, whatever the deadline of its step.
const HOLD_MS_MAX: u64 = 10_000;

/// A collection is held for this many milliseconds after its request has expired, so that a retry finds it.
const RETRY_MS: u64 = 1_000;

/// The collections that are held, by data key.
#[derive(Debug, Default)]
pub(super) struct Holds {
    by_key: SlabMap<Bytes, Hold>,
    bytes: u64,
}

#[derive(Debug)]
struct Hold {
    /// The request that may release the collection.
    op: Option<OpId>,
    /// The state that the write will change.
    wanted: Collection,
    /// This node's copy, if it is in memory. It shares most of its memory with `wanted`.
    own: Option<Collection>,
    until_mono_ms: u64,
}

impl Holds {
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Whether a load of `bytes` must wait until a collection is released. The limit is that of a step, because a step
    /// holds each of its collections while it loads the next.
    pub(super) fn is_full(&self, bytes: u64, state: &NodeState) -> bool {
        self.bytes > 0 && self.bytes.saturating_add(bytes) > state.options.step_bytes_max
    }

    /// Holds a collection whose load has outlasted its request.
    pub(super) fn hold_for_retry(&mut self, key: &Bytes, own: Collection, now_ms: u64) {
        if !self.by_key.contains_key(key) {
            let until_mono_ms = now_ms + RETRY_MS;
            self.insert(key, Hold { op: None, wanted: own, own: None, until_mono_ms });
        }
    }

    fn insert(&mut self, key: &Bytes, hold: Hold) {
        self.remove(key);
        self.bytes += hold.wanted.memory_bytes();
        self.by_key.insert(key.clone(), hold);
    }

    fn remove(&mut self, key: &Bytes) {
        if let Some(hold) = self.by_key.remove(key) {
            self.bytes -= hold.wanted.memory_bytes();
        }
    }

    pub(super) fn release_expired(&mut self, now_ms: u64) {
        for (_, hold) in self.by_key.remove_if(|_, hold| hold.until_mono_ms <= now_ms) {
            self.bytes -= hold.wanted.memory_bytes();
        }
    }
}

impl Replica {
    /// Handles a coordinator's request to get a collection into memory.
    pub(super) fn on_load_request(
        &mut self,
        asker: Asker,
        request: &LoadRequest,
        state: &mut NodeState,
    ) {
        let (target, wanted) = match Self::admit_load(request, state) {
            Ok(admitted) => admitted,
            Err(why) => return Self::refuse_write(asker, why, state),
        };
        let key = &target.data_key;
        let held = self.current_header(key, state);
        let own = held
            .as_ref()
            .and_then(Header::large)
            .filter(|_| !state.store.pages.locked.contains(key));
        if own
            .is_some_and(|it| it.has_seen(&wanted) && state.store.large.find(it.digest()).is_some())
        {
            return self.hold(asker, key, wanted, state);
        }
        let limits = (asker.until_mono_ms, request.wanted.len());
        self.await_elements(&target, (Need::Incoming(wanted), Waiter::Load(asker)), limits, state);
    }

    /// Rejects a request if this replica would not acknowledge the write.
    fn admit_load(
        request: &LoadRequest,
        state: &NodeState,
    ) -> Result<(Target, Collection), ReplicaError> {
        let target = Self::hinted_target(request.namespace, &request.key, state)?;
        let wanted = stub_of(request.wanted.clone()).ok_or(ReplicaError::Unsupported)?;
        Self::check_kind(request.namespace, &Header::Collection(wanted.clone()), state)?;
        Self::check_hinted_size(&target, &wanted, state)?;
        if state.disk_room == DiskRoom::Exhausted {
            return Err(ReplicaError::DiskFull);
        }
        let is_filled = state.completeness.serves(target.partition, target.namespace);
        is_filled.then_some((target, wanted)).ok_or(ReplicaError::NotReady)
    }

    /// Holds the states that a write of `wanted` needs, which are in memory, and tells the coordinator.
    pub(super) fn hold(
        &mut self,
        asker: Asker,
        key: &Bytes,
        wanted: Collection,
        state: &mut NodeState,
    ) {
        let large = &state.store.large;
        let own = state.store.peek_header(key).and_then(|held| large.find(held.large()?.digest()));
        let wanted = large.find(wanted.digest()).unwrap_or(wanted);
        // The write itself may be rejected until the collection is paged.
        if let Some(rows) = own.as_ref().filter(|it| it.is_resident()) {
            self.begin_conversion(key, rows, state);
        }
        let until_mono_ms = (asker.until_mono_ms + RETRY_MS).min(state.now.mono_ms + HOLD_MS_MAX);
        self.collection_transfers
            .holds
            .insert(key, Hold { op: Some(asker.op), wanted, own, until_mono_ms });
        self.collection_transfers.tick_within(RETRY_MS, state);
        let reply = Message::WriteReply { op: asker.op, result: WriteResult::Stored };
        state.send(asker.node, NOTHING, reply);
    }

    /// Releases a collection whose step has not written it.
    pub(super) fn on_release(&mut self, op: OpId, at: (NamespaceId, &[u8]), state: &mut NodeState) {
        let Some(Target { data_key, .. }) = state.placement.locate(at.0, at.1) else { return };
        if self
            .collection_transfers
            .holds
            .by_key
            .get(&data_key)
            .is_some_and(|hold| hold.op == Some(op))
        {
            self.release_hold(&data_key, state);
        }
    }

    /// Releases a collection when its write is stored. A repair that only brings the copy up to date does not release it.
    /// A write of too many rows also starts their conversion.
    pub(in crate::replica) fn note_stored(
        &mut self,
        key: &Bytes,
        new: &Header,
        state: &mut NodeState,
    ) {
        if let Some(rows) = new.large().filter(|it| it.is_resident()) {
            self.begin_conversion(key, rows, state);
        }
        let Some(hold) = self.collection_transfers.holds.by_key.get_mut(key) else { return };
        match new.large().filter(|new| hold.wanted.has_seen(new)) {
            Some(new) => hold.own = Some(new.clone()),
            None => self.release_hold(key, state),
        }
    }

    fn release_hold(&mut self, key: &Bytes, state: &mut NodeState) {
        self.collection_transfers.holds.remove(key);
        if self.collection_transfers.room.has_line() {
            self.collection_transfers.tick_within(1, state);
        }
    }
}
