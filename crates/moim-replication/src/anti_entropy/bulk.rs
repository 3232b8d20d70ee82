//! The bulk transfer that a refilling node requests before it compares Merkle trees.
//!
//! The transfer carries the data that the trees do not count: tombstones, emptied collections, headers of expired
//! values, and the deletions recorded in sibling contexts.
//! For partitions in which the node has no data, it carries everything.
//!
//! Comparing trees finds only live values. That is enough for a replica that missed a write, because W other owners
//! have it. It is not enough for a replica that lost its disk, because it was one of those W. If it held a deletion
//! that another owner never received, that owner would give it the deleted value back, and the two would form a quorum.
//! A comparison therefore counts towards a refill only after the bulk transfer from the same peer (INV-7).
//!
//! If the node has some data in a partition, for example after a restored backup, live `lww` values are left to the
//! tree comparison, so that only differences are sent. If it has none, they are sent in the peer's disk order, one chunk
//! per question, and the trees then differ only by the writes made in the meantime. Objects with siblings are always
//! sent whole, including their live values, because a context without the values that it covers would delete them.
//!
//! The position of a transfer is in [`moim_state::completeness`], so a failed exchange loses at most one chunk.

use std::collections::VecDeque;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::maps::SlabMap;
use moim_core::merkle::Slice;
use moim_core::object::Object;
use moim_protocol::api::{ListedPage, ReplicaError};
use moim_protocol::exchange::{Answer, BulkChunk, ExchangeQuestion, SOON_MS, Terms};
use moim_protocol::keyspace;
use moim_protocol::status::background::Reason;
use moim_protocol::target::Asker;
use moim_state::completeness::ScanNeed;
use moim_state::node_state::{NOTHING, NodeState, Timer};
use moim_state::rate_limiter::Grant;

use super::entries::ObjectTransfer;
use super::{
    AntiEntropy, CHUNK_BYTES_MAX, CHUNK_ENTRIES_MAX, ChunkRead, OBJECTS_IN_FLIGHT_FILL_MAX,
};

/// The fewest entries that are read for one answer.
const WHOLE_ENTRIES_MIN: usize = 16;

/// The most bulk questions that may wait for this node's rate limiter. Further ones are rejected.
const DEFERRED_MAX: usize = 16;

/// The state of this node's answers to refilling peers. The sender limits its own rate too, because the refilling node
/// serves no clients and cannot see the effect on their latency.
#[derive(Debug, Default)]
pub(super) struct BulkAnswers {
    /// Bytes already sent that the rate limiter has not granted yet. An answer's size is known only after it has been
    /// read.
    unpaid_bytes: u64,
    deferred: SlabMap<u64, (Asker, Box<(Terms, BulkChunk)>)>,
    next: u64,
    /// The average size of the entries in the last chunk that was read, in bytes.
    entry_bytes: Option<usize>,
}

impl BulkAnswers {
    /// Estimates the number of entries that fill an answer when all of them are sent.
    fn whole_entries(&self) -> usize {
        let entries = self.entry_bytes.map_or(0, |bytes| CHUNK_BYTES_MAX / bytes.max(1));
        entries.clamp(WHOLE_ENTRIES_MIN, CHUNK_ENTRIES_MAX)
    }
}

/// The state of the chunk that is being received from one peer.
#[derive(Debug, Default)]
pub(super) struct BulkTransfer {
    /// Whether the cursor has been positioned for this exchange.
    pub(super) is_prepared: bool,
    /// The start of the chunk after this one, or `None` if this is the last.
    next: Option<Bytes>,
    todo: VecDeque<(ObjectTransfer, Bytes)>,
    in_flight: usize,
}

impl BulkTransfer {
    /// Abandons the current chunk, so that it is requested again.
    pub(super) fn drop_chunk(&mut self) {
        *self = Self { is_prepared: self.is_prepared, ..Self::default() };
    }
}

impl AntiEntropy {
    /// Resumes or starts the scan, once the peer has said whether it has all its data.
    pub(super) fn prepare_bulk(&mut self, peer: NodeId, state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let (first, last) = exchange.span;
        let (Some(bulk), Some(end)) = (&mut exchange.bulk, keyspace::partition(last)) else {
            return;
        };
        bulk.is_prepared = true;
        let shared = (first..=last).filter(|&at| state.placement.shares(peer, at));
        let wanted = shared
            .filter_map(keyspace::partition)
            .filter(|&at| state.completeness.is_receiving(at));
        let is_empty = |at| state.store.trees().places(at..=at).next().is_none();
        let need = ScanNeed {
            peer,
            is_peer_filled: exchange.peer_filled,
            wanted: wanted.map(|at| (at, is_empty(at))).collect(),
            last: end,
            horizon_ms: exchange.terms.horizon_ms,
            wall_ms: state.now.wall_ms,
        };
        state.completeness.bulk.prepare(&need);
        self.go_on(peer, state);
    }

    /// Requests the next chunk from a peer. After the last chunk, starts comparing trees.
    pub(super) fn ask_bulk(&mut self, peer: NodeId, state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let first = keyspace::partition(exchange.span.0);
        let Some((chunk, horizon_ms)) =
            first.and_then(|at| state.completeness.bulk.next_chunk(peer, at))
        else {
            exchange.bulk = None;
            return self.go_on(peer, state);
        };
        let terms =
            Terms { horizon_ms: horizon_ms.max(exchange.terms.horizon_ms), ..exchange.terms };
        self.put_question_on(peer, terms, ExchangeQuestion::Bulk(chunk), None, state);
    }

    /// Handles a received chunk by joining its objects into the local replica.
    pub(super) fn on_bulk(
        &mut self,
        peer: NodeId,
        objects: Vec<(Bytes, Bytes)>,
        next: Option<Bytes>,
        state: &mut NodeState,
    ) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let Some(bulk) = &mut exchange.bulk else { return };
        bulk.next = next;
        for (persisted, object) in objects {
            if let Some((namespace, _, key)) = keyspace::split_data_key(&persisted) {
                bulk.todo.push_back((ObjectTransfer::here(namespace, key), object));
            }
        }
        self.join_bulk(peer, state);
    }

    /// Continues after one object of a chunk has been joined.
    pub(super) fn joined_bulk(&mut self, peer: NodeId, state: &mut NodeState) {
        if let Some(bulk) = self.bulk(peer) {
            bulk.in_flight -= 1;
            self.join_bulk(peer, state);
        }
    }

    fn bulk(&mut self, peer: NodeId) -> Option<&mut BulkTransfer> {
        self.exchanges.get_mut(peer)?.bulk.as_mut()
    }

    fn join_bulk(&mut self, peer: NodeId, state: &mut NodeState) {
        while let Some(bulk) = self.bulk(peer) {
            if bulk.in_flight >= OBJECTS_IN_FLIGHT_FILL_MAX {
                return;
            }
            let Some((transfer, object)) = bulk.todo.pop_front() else { break };
            bulk.in_flight += 1;
            let (namespace, key) = transfer.place();
            self.put_question(
                peer,
                ExchangeQuestion::Object { namespace, key, object },
                Some(transfer),
                state,
            );
        }
        if self.bulk(peer).is_some_and(|bulk| bulk.in_flight == 0) {
            self.end_bulk_chunk(peer, state);
        }
    }

    fn end_bulk_chunk(&mut self, peer: NodeId, state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let Some(first) = keyspace::partition(exchange.span.0) else { return };
        let next = exchange.bulk.as_mut().and_then(|bulk| bulk.next.take());
        exchange.note_chunk(state.completeness.bulk.advance(
            peer,
            exchange.peer_filled,
            first,
            next,
            state.now.wall_ms,
        ));
        state.bookmarks.is_changed = true;
        self.go_on(peer, state);
    }

    /// Handles a refilling peer's request for a chunk, either now or when the rate limiter allows.
    pub(super) fn begin_asked_bulk(
        &mut self,
        asker: Asker,
        terms: &Terms,
        chunk: BulkChunk,
        state: &mut NodeState,
    ) {
        let bulk_answers = &self.exchanges.bulk_answers;
        let bytes =
            bulk_answers.unpaid_bytes.min(Self::payment_max(bulk_answers.deferred.len(), state));
        let Grant::Wait(wait_ms) =
            state.rate_limiter.grant(state.now.mono_ms, Reason::Refill, bytes)
        else {
            self.exchanges.bulk_answers.unpaid_bytes -= bytes;
            return self.read_asked_bulk(asker, terms, chunk, state);
        };
        if self.exchanges.bulk_answers.deferred.len() >= DEFERRED_MAX {
            return Self::answer_exchange(asker, Err(ReplicaError::Overloaded), NOTHING, state);
        }
        let number = self.exchanges.bulk_answers.next;
        self.exchanges.bulk_answers.next += 1;
        self.exchanges.bulk_answers.deferred.insert(number, (asker, Box::new((*terms, chunk))));
        state.timers.set(state.now.mono_ms + u64::from(wait_ms), Timer::BulkAnswer(number));
    }

    /// Returns the most bytes to charge to one question while `waiting` others are queued, so that none is delayed past
    /// its sender's timeout. The rest of a large object is charged to later questions.
    fn payment_max(waiting: usize, state: &NodeState) -> u64 {
        let second = state.options.refill_bytes_per_second_min;
        let half = second.saturating_mul(u64::from(state.options.exchange_answer_ms)) / 2_000;
        half / (waiting as u64 + 1)
    }

    /// Retries a question that the rate limiter had deferred.
    pub fn on_bulk_answer_due(&mut self, number: u64, state: &mut NodeState) {
        let Some((asker, question)) = self.exchanges.bulk_answers.deferred.remove(&number) else {
            return;
        };
        if asker.until_mono_ms > state.now.mono_ms {
            let (terms, chunk) = *question;
            self.begin_asked_bulk(asker, &terms, chunk, state);
        }
    }

    fn read_asked_bulk(
        &mut self,
        asker: Asker,
        terms: &Terms,
        chunk: BulkChunk,
        state: &mut NodeState,
    ) {
        let (_, to) = keyspace::partitions_range(chunk.last, chunk.last);
        let from = chunk.from.clone();
        // Whole objects fill an answer quickly, so read fewer entries to avoid wasted reads.
        let whole_entries = self.exchanges.bulk_answers.whole_entries();
        let limit = if chunk.empty == [0; 4] { CHUNK_ENTRIES_MAX } else { whole_entries };
        if from >= to {
            let answer = Answer::Bulk { objects: Vec::new(), next: None };
            return Self::answer_exchange(asker, Ok(answer), state.store.last_batch(), state);
        }
        if !state.may_list() {
            return Self::answer_exchange(asker, Err(ReplicaError::Overloaded), NOTHING, state);
        }
        let id = state.list((from, to), limit);
        self.chunks.insert(id, ChunkRead::Bulk(asker, Box::new((*terms, chunk))));
    }

    /// Answers a bulk question once its chunk has been read.
    pub(crate) fn on_asked_bulk(
        &mut self,
        asker: Asker,
        question: &(Terms, BulkChunk),
        chunk: Result<ListedPage, String>,
        state: &mut NodeState,
    ) {
        let result = match chunk {
            Ok(chunk) => {
                let bytes: usize = chunk.entries.iter().map(|(key, it)| key.len() + it.len()).sum();
                let known = &mut self.exchanges.bulk_answers.entry_bytes;
                *known = bytes.checked_div(chunk.entries.len()).or(*known);
                Ok(Self::bulk_of(asker.node, question, chunk, state))
            }
            Err(_) => Err(ReplicaError::Disk),
        };
        self.exchanges.bulk_answers.unpaid_bytes += result.as_ref().map_or(0, Answer::bytes);
        let reveals = state.store.last_batch();
        Self::answer_exchange(asker, result, reveals, state);
    }

    fn bulk_of(
        peer: NodeId,
        (terms, question): &(Terms, BulkChunk),
        chunk: ListedPage,
        state: &NodeState,
    ) -> Answer {
        let (mut objects, mut bytes) = (Vec::new(), 0);
        let last = chunk.entries.last().filter(|_| chunk.more);
        let mut next = last.map(|(last, _)| keyspace::after(last));
        for (persisted, encoded) in chunk.entries {
            let Some((place, ..)) = keyspace::place_of(&persisted) else { continue };
            if !Self::is_compared(peer, terms, place, state)
                || !(question.is_empty(place.partition)
                    || state.has_evictions(place)
                    || is_uncounted(&encoded, terms.horizon_ms))
            {
                continue;
            }
            bytes += persisted.len() + encoded.len();
            let last = keyspace::after(&persisted);
            objects.push((persisted, encoded));
            if bytes >= CHUNK_BYTES_MAX {
                next = Some(last);
                break;
            }
        }
        let gets_on = next.as_ref().is_none_or(|next| *next > question.from);
        debug_assert!(gets_on, "the chunk makes no progress");
        Answer::Bulk { objects, next }
    }
}

/// Whether the trees miss some of an object's state, or soon will. An expired value that has not been reclaimed is in
/// no comparison, but still supersedes an older version without expiry. An object that cannot be decoded is treated as
/// absent; reads report it.
fn is_uncounted(encoded: &Bytes, horizon_ms: u64) -> bool {
    let soon_ms = horizon_ms.saturating_add(SOON_MS);
    match Object::decode(encoded.clone()) {
        Ok(Object::Siblings(_)) => true,
        Ok(object @ (Object::Lww(_) | Object::Collection(_))) => object
            .version_headers()
            .any(|version| version.value().is_none() || Slice::of(&version).has_passed(soon_ms)),
        Err(_) => false,
    }
}
