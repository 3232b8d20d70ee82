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
//! The node asks for the next chunk as soon as one arrives, and each chunk takes half of the window.
//! The source thus reads in key order while the node stores the previous chunk. The position is in
//! [`moim_state::completeness`], so a failed exchange loses at most one window.

use bytes::Bytes;
use moim_protocol::exchange::{ExchangeQuestion, Terms};
use moim_protocol::keyspace;
use moim_state::completeness::ScanNeed;

use super::asking::Asking;
use super::exchange::Step;

/// The end of a chunk that has arrived.
#[derive(Debug)]
pub(super) struct BulkPosition {
    /// The task that stores the chunk.
    task: u64,
    /// The start of the chunk after this one, or `None` if this is the last.
    next: Option<Bytes>,
}

impl Asking<'_> {
    pub(super) fn begin_bulk(&mut self) {
        self.exchange.queue(Step::Size);
        self.exchange.queue(Step::Probe);
    }

    /// Resumes or starts the scan, once the peer has said whether it has all its data.
    pub(super) fn prepare_bulk(&mut self, is_peer_filled: bool) {
        self.exchange.peer_filled = is_peer_filled;
        let state = &mut *self.state;
        let (first, last) = self.exchange.span;
        let Some(end) = keyspace::partition(last) else { return };
        let shared = (first..=last).filter(|&at| state.placement.shares(self.peer, at));
        let wanted = shared
            .filter_map(keyspace::partition)
            .filter(|&at| state.completeness.is_receiving(at));
        let is_empty = |at| state.store.trees().places(at..=at).next().is_none();
        let need = ScanNeed {
            peer: self.peer,
            is_peer_filled,
            wanted: wanted.map(|at| (at, is_empty(at))).collect(),
            last: end,
            horizon_ms: self.exchange.terms.horizon_ms,
            wall_ms: state.now.wall_ms,
        };
        state.completeness.bulk.prepare(&need);
        self.exchange.queue(Step::Bulk(None));
    }

    /// Requests a chunk of about `bytes`, unless the scan is done.
    pub(super) fn ask_bulk(&mut self, task: u64, from: Option<Bytes>, bytes: u64) {
        let first = keyspace::partition(self.exchange.span.0);
        let next = first.and_then(|at| self.state.completeness.bulk.next_chunk(self.peer, at));
        let Some((mut chunk, horizon_ms)) = next else { return self.finish(task) };
        if let Some(from) = from {
            chunk.from = from;
        }
        let horizon_ms = horizon_ms.max(self.exchange.terms.horizon_ms);
        let ask = ExchangeQuestion::Bulk(bytes, chunk);
        self.send(task, Terms { horizon_ms, ..self.exchange.terms }, ask, None);
    }

    /// Handles a received chunk by joining its objects into the local replica.
    pub(super) fn on_bulk(&mut self, task: u64, objects: Vec<(Bytes, Bytes)>, next: Option<Bytes>) {
        // The key is a part of the chunk's frame, which it must not keep in memory.
        let next = next.map(|key| Bytes::copy_from_slice(&key));
        if next.is_some() {
            self.exchange.queue(Step::Bulk(next.clone()));
        }
        self.exchange.bulk.push_back(BulkPosition { task, next });
        self.queue_stored(task, true, objects);
    }

    /// Moves the cursor up to the first chunk that is not stored yet. Returns whether it has passed
    /// new work.
    pub(super) fn end_bulk_chunk(&mut self) -> bool {
        let exchange = &mut *self.exchange;
        let Some(first) = keyspace::partition(exchange.span.0) else { return false };
        let wall_ms = self.state.now.wall_ms;
        let cursors = &mut self.state.completeness.bulk;
        let mut is_new = false;
        while let Some(BulkPosition { next, .. }) =
            exchange.bulk.pop_front_if(|chunk| !exchange.tasks.contains_key(&chunk.task))
        {
            is_new |= cursors.advance(self.peer, exchange.peer_filled, first, next, wall_ms);
            self.state.bookmarks.is_changed = true;
        }
        is_new
    }
}
