//! The last stage of an exchange on the asking side: comparing chunks of entries and transferring the objects that
//! differ.
//!
//! An object is sent to one of the two replicas and joined there like any other write. If that replica had more, the
//! result is sent to the other one, and so on until neither has anything to add. It therefore does not matter which
//! side held what. For example, a tombstone that meets an old value ends up on both.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use moim_core::merkle::{Place, Slice, entry_hash};
use moim_core::object::Object;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::ListedPage;
use moim_protocol::exchange::{ChunkOfEntries, ExchangeQuestion, last_whole_hash};
use moim_protocol::keyspace;
use moim_protocol::status::background::Reason;
use moim_state::node_state::{NodeState, Timer};
use moim_state::rate_limiter::Grant;

use super::{
    AntiEntropy, CHUNK_ENTRIES_MAX, ChunkRead, OBJECTS_IN_FLIGHT_FILL_MAX, OBJECTS_IN_FLIGHT_MAX,
};

/// A contiguous range of key hashes in one tree where the two replicas differ.
#[derive(Debug)]
pub(super) struct HashRange {
    place: Place,
    slices: Vec<Slice>,
    from_hash: u32,
    /// The exclusive end, or `None` if the range extends to the end of the tree.
    below: Option<u32>,
}

impl HashRange {
    /// Returns the range of all keys in a tree.
    pub(super) fn of_tree(place: Place, slices: Vec<Slice>) -> Self {
        Self { place, slices, from_hash: 0, below: None }
    }

    /// Returns the range of keys whose hashes start with the four bits of `group`.
    pub(super) fn of_group(place: Place, group: u8, slices: Vec<Slice>) -> Self {
        let from_hash = u32::from(group & 0x0f) << 28;
        Self { place, slices, from_hash, below: from_hash.checked_add(1 << 28) }
    }

    /// Returns the ranges for the non-expiring leaves whose bits are set in `leaves`. Adjacent leaves share a range.
    pub(super) fn of_leaves(place: Place, group: u8, leaves: u16) -> Vec<Self> {
        let mut ranges: Vec<Self> = Vec::new();
        for leaf in (0..16_u32).filter(|leaf| leaves & (1 << leaf) != 0) {
            let from_hash = (u32::from(group & 0x0f) << 28) | (leaf << 24);
            let below = from_hash.checked_add(1 << 24);
            match ranges.last_mut() {
                Some(run) if run.below == Some(from_hash) => run.below = below,
                _ => ranges.push(Self { place, slices: vec![Slice::NEVER], from_hash, below }),
            }
        }
        ranges
    }
}

/// A chunk of entries that is being reconciled.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    /// The chunk covers the hashes below this one, or the whole range if `None`.
    end: Option<u32>,
    entries: Vec<ChunkEntry>,
    todo: VecDeque<(ObjectTransfer, Bytes)>,
    in_flight: usize,
}

/// A version that a tree counts, with its key and encoded object.
#[derive(Debug)]
pub(super) struct ChunkEntry {
    pub(super) sum: u64,
    pub(super) key_hash: u32,
    pub(super) key: Bytes,
    pub(super) encoded: Bytes,
}

/// An object that is being sent to one of the two replicas.
#[derive(Clone, Debug)]
pub(crate) struct ObjectTransfer {
    /// Whether it goes to the local replica instead of the peer.
    pub(super) is_here: bool,
    namespace: NamespaceId,
    key: Bytes,
}

impl ObjectTransfer {
    /// Creates a transfer to the local replica.
    pub(super) fn here(namespace: NamespaceId, key: Bytes) -> Self {
        Self { is_here: true, namespace, key }
    }

    pub(super) fn place(&self) -> (NamespaceId, Bytes) {
        (self.namespace, self.key.clone())
    }
}

/// Returns the entries of a chunk that belong to `slices`, and the hash below which the chunk is complete.
pub(super) fn entries_of(
    chunk: ListedPage,
    place: Place,
    slices: &[Slice],
) -> (Vec<ChunkEntry>, Option<u32>) {
    let mut entries = Vec::new();
    let mut hashes = Vec::with_capacity(chunk.entries.len());
    for (persisted, encoded) in chunk.entries {
        let Some((_, key_hash, key)) = keyspace::split_data_key(&persisted) else { continue };
        hashes.push((key_hash, ()));
        // Treat an undecodable object as missing. Reads of the key report the error.
        let Ok(object) = Object::decode(encoded.clone()) else { continue };
        let counts = object.version_headers().filter(|version| version.value().is_some());
        for version in counts.filter(|version| slices.contains(&Slice::of(version))) {
            let sum = entry_hash(place.namespace, &key, version.stamp());
            let (key, encoded) = (key.clone(), encoded.clone());
            entries.push(ChunkEntry { sum, key_hash, key, encoded });
        }
    }
    let end = if chunk.more { last_whole_hash(&hashes) } else { None };
    entries.retain(|entry| end.is_none_or(|end| entry.key_hash < end));
    (entries, end)
}

impl AntiEntropy {
    /// Starts the next chunk of the current range, as soon as the rate limiter allows.
    pub(super) fn begin_chunk(&mut self, peer: NodeId, state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let reason = if exchange.fills() { Reason::Refill } else { Reason::Repair };
        // Charge the rate limiter for the previous chunk now, because its size is known only after
        // the transfer.
        debug_assert!(
            exchange.paid_bytes <= exchange.view.bytes,
            "more bytes were charged than transferred"
        );
        let bytes = exchange.view.bytes - exchange.paid_bytes;
        let id = exchange.id;
        match state.rate_limiter.grant(state.now.mono_ms, reason, bytes) {
            Grant::Go => exchange.paid_bytes += bytes,
            Grant::Wait(wait_ms) => {
                let at = state.now.mono_ms + u64::from(wait_ms);
                return state.timers.set(at, Timer::ExchangeChunk(peer, id));
            }
        }
        if self.exchanges.get_mut(peer).is_some_and(|exchange| exchange.bulk.is_some()) {
            return self.ask_bulk(peer, state);
        }
        let Some(range) = self.range(peer) else { return };
        let place = range.place;
        let (from, mut to) =
            keyspace::data_range(place.partition, place.namespace, range.from_hash);
        if let Some(below) = range.below {
            (to, _) = keyspace::data_range(place.partition, place.namespace, below);
        }
        let since = state.clock.last();
        if let Some(work) = self.exchanges.get_mut(peer).and_then(|running| running.work.as_mut()) {
            work.reading_since = Some(since);
        }
        let read = state.list((from, to), CHUNK_ENTRIES_MAX);
        self.chunks.insert(read, ChunkRead::Own(peer, id));
    }

    /// Continues an exchange that the rate limiter had paused.
    pub fn on_chunk_due(&mut self, peer: NodeId, exchange: u64, state: &mut NodeState) {
        if self.exchanges.get_mut(peer).is_some_and(|running| running.id == exchange) {
            self.go_on(peer, state);
        }
    }

    fn range(&mut self, peer: NodeId) -> Option<&mut HashRange> {
        self.exchanges.get_mut(peer)?.work.as_mut()?.ranges.front_mut()
    }

    fn chunk(&mut self, peer: NodeId) -> Option<&mut Chunk> {
        self.exchanges.get_mut(peer)?.work.as_mut()?.chunk.as_mut()
    }

    /// Sends the peer this node's entries for a chunk, once they have been read.
    pub(crate) fn on_own_chunk(
        &mut self,
        peer: NodeId,
        exchange: u64,
        chunk: Result<ListedPage, String>,
        state: &mut NodeState,
    ) {
        if self.exchanges.get_mut(peer).is_none_or(|running| running.id != exchange) {
            return;
        }
        let Ok(chunk) = chunk else {
            return self.end_exchange(peer, Some("its disk failed"), state);
        };
        let Some(range) = self.range(peer) else { return };
        let (place, slices, from_hash) = (range.place, range.slices.clone(), range.from_hash);
        let (entries, end) = entries_of(chunk, place, &slices);
        let below = end.or(range.below);
        let sums = entries.iter().map(|entry| entry.sum).collect();
        let question = ChunkOfEntries { place, slices, from_hash, below, entries: sums };
        if let Some(work) = self.exchanges.get_mut(peer).and_then(|running| running.work.as_mut()) {
            work.chunk = Some(Chunk { end, entries, ..Chunk::default() });
        }
        self.question(peer, ExchangeQuestion::Entries(question), state);
    }

    /// Handles the peer's answer about which entries each side lacks, and queues the transfers.
    pub(super) fn on_entries(
        &mut self,
        peer: NodeId,
        present: &[u8],
        objects: Vec<(Bytes, Bytes)>,
        complete_below: Option<u32>,
        state: &mut NodeState,
    ) {
        let Some(range) = self.range(peer) else { return };
        let (namespace, from_hash) = (range.place.namespace, range.from_hash);
        if complete_below.is_some_and(|below| below <= from_hash) {
            return self.end_exchange(peer, Some("its pages make no progress"), state);
        }
        let Some(chunk) = self.chunk(peer) else { return };
        chunk.end = [chunk.end, complete_below].into_iter().flatten().min();
        let mut named = BTreeSet::new();
        // A key that differs needs a transfer in only one direction, because either direction ends
        // with the join on both nodes. Fetch first, because a peer with a full disk can still send.
        for (key, object) in objects {
            if named.insert(key.clone()) {
                chunk.todo.push_back((ObjectTransfer { is_here: true, namespace, key }, object));
            }
        }
        for (at, entry) in std::mem::take(&mut chunk.entries).into_iter().enumerate() {
            let is_present = present.get(at / 8).is_some_and(|bits| bits & (1 << (at % 8)) != 0);
            let is_answered = chunk.end.is_none_or(|end| entry.key_hash < end);
            if is_answered && !is_present && named.insert(entry.key.clone()) {
                let transfer = ObjectTransfer { is_here: false, namespace, key: entry.key };
                chunk.todo.push_back((transfer, entry.encoded));
            }
        }
        let keys = chunk.todo.len() as u64;
        self.progress(peer, |view| view.keys += keys);
        state.stats.exchanged_keys += keys;
        self.run_transfers(peer, state);
    }

    /// Sends queued objects up to the in-flight limit, and ends the chunk after the last one.
    fn run_transfers(&mut self, peer: NodeId, state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let is_full = exchange.peer_full;
        let most =
            if exchange.fills() { OBJECTS_IN_FLIGHT_FILL_MAX } else { OBJECTS_IN_FLIGHT_MAX };
        while let Some(chunk) = self.chunk(peer) {
            if chunk.in_flight >= most {
                return;
            }
            let Some((transfer, object)) = chunk.todo.pop_front() else { break };
            if is_full && !transfer.is_here && moim_core::object::is_plain_value(&object) {
                // The object would be rejected like the previous one.
                self.is_not_given(peer);
                continue;
            }
            chunk.in_flight += 1;
            let (namespace, key) = (transfer.namespace, transfer.key.clone());
            self.put_question(
                peer,
                ExchangeQuestion::Object { namespace, key, object },
                Some(transfer),
                state,
            );
        }
        if self.chunk(peer).is_some_and(|chunk| chunk.in_flight == 0) {
            self.end_chunk(peer, state);
        }
    }

    /// Handles the result of joining an object at one replica. If that replica had more, sends its object to the other.
    pub(super) fn on_object(
        &mut self,
        peer: NodeId,
        transfer: ObjectTransfer,
        more: Option<Bytes>,
        state: &mut NodeState,
    ) {
        let Some(chunk) = self.chunk(peer) else { return self.joined_bulk(peer, state) };
        chunk.in_flight -= 1;
        if let Some(object) = more {
            chunk
                .todo
                .push_front((ObjectTransfer { is_here: !transfer.is_here, ..transfer }, object));
        }
        self.run_transfers(peer, state);
    }

    fn end_chunk(&mut self, peer: NodeId, state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let Some(work) = &mut exchange.work else { return };
        work.reading_since = None;
        let end = work.chunk.take().and_then(|chunk| chunk.end);
        let range = work.ranges.front();
        let is_new = range.is_some_and(|it| self.reached.note(peer, it.place, it.from_hash));
        match (end, work.ranges.front_mut()) {
            (Some(end), Some(range)) => range.from_hash = end,
            _ => drop(work.ranges.pop_front()),
        }
        exchange.note_chunk(is_new);
        self.go_on(peer, state);
    }
}
