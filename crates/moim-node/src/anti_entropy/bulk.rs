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
//! tree comparison, so that only differences are sent. If it has none, they are sent in the peer's disk order, one page
//! per question, and the trees then differ only by the writes made in the meantime. Objects with siblings are always
//! sent whole, including their live values, because a context without the values that it covers would delete them.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::merkle::Slice;
use moim_core::object::Object;
use moim_core::ring::Partition;

use super::entries::ObjectTransfer;
use super::{AntiEntropy, OBJECTS_IN_FLIGHT_FILL_MAX, PAGE_BYTES_MAX, PAGE_ENTRIES_MAX, PageRead};
use crate::api::{ListedPage, ReplicaError};
use crate::copies::Copies;
use crate::exchange::{Answer, BulkPage, ExchangeQuestion, RUN_PARTITIONS, Terms};
use crate::keyspace;
use crate::rate_limiter::{Grant, Reason};
use crate::target::Asker;
use crate::turn::Turn;
use crate::turn::{NOTHING, Timer};

/// Bounds on the entries read for one answer when most of them will be sent. Within these bounds, the node reads enough
/// entries of average size to fill a page.
const WHOLE_ENTRIES_MIN: usize = 16;
const WHOLE_ENTRIES_MAX: usize = 256;

const _: () =
    assert!(WHOLE_ENTRIES_MIN <= WHOLE_ENTRIES_MAX, "the minimum page size exceeds the maximum");
const _: () =
    assert!(WHOLE_ENTRIES_MAX <= PAGE_ENTRIES_MAX, "pages of whole objects must not be longer");

/// The most bulk questions that may wait for this node's rate limiter. Further ones are rejected.
const DEFERRED_MAX: usize = 16;

/// The state of this node's answers to refilling peers. The sender limits its own rate too, because the refilling node
/// serves no clients and cannot see the effect on their latency.
#[derive(Debug, Default)]
pub(super) struct BulkAnswers {
    /// Bytes already sent that the rate limiter has not granted yet. An answer's size is known only after it has been
    /// read.
    unpaid_bytes: u64,
    deferred: BTreeMap<u64, (Asker, Box<(Terms, BulkPage)>)>,
    next: u64,
}

/// The progress of a bulk transfer from one peer.
#[derive(Debug)]
pub(super) struct BulkTransfer {
    /// The next page to request, or `None` once all have been requested.
    next: Option<BulkPage>,
    todo: VecDeque<(ObjectTransfer, Bytes)>,
    in_flight: usize,
}

impl BulkTransfer {
    /// Starts a transfer of a range of partitions. `empty` marks those in which this node has no data.
    pub(super) fn new(first: Partition, last: Partition, empty: [u64; 4]) -> Self {
        let is_one_run = last.get() - first.get() < RUN_PARTITIONS;
        assert!(is_one_run, "the page covers more partitions than its bitmap can describe");
        let (from, _) = keyspace::partitions_range(first, last);
        let next = Some(BulkPage { from, last, empty });
        Self { next, todo: VecDeque::new(), in_flight: 0 }
    }
}

impl AntiEntropy {
    /// Requests the next page from a peer. After the last page, starts comparing trees.
    pub(super) fn ask_bulk(&mut self, peer: NodeId, turn: &mut Turn) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let Some(bulk) = &mut exchange.bulk else { return };
        if let Some(page) = bulk.next.clone() {
            return self.question(peer, ExchangeQuestion::Bulk(page), turn);
        }
        exchange.bulk = None;
        let ((first, _), lacking) = (exchange.span, exchange.lacking.clone());
        let Copies { refill, moving, .. } = &mut turn.copies;
        for refill in [refill, moving].into_iter().flatten() {
            refill.took_bulk(peer, first, &lacking);
        }
        self.go_on(peer, turn);
    }

    /// Handles a received page by joining its objects into the local replica.
    pub(super) fn on_bulk(
        &mut self,
        peer: NodeId,
        objects: Vec<(Bytes, Bytes)>,
        next: Option<Bytes>,
        turn: &mut Turn,
    ) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let Some(bulk) = &mut exchange.bulk else { return };
        bulk.next = bulk.next.take().zip(next).map(|(page, from)| BulkPage { from, ..page });
        for (persisted, object) in objects {
            if let Some((namespace, _, key)) = keyspace::split_data_key(&persisted) {
                bulk.todo.push_back((ObjectTransfer::here(namespace, key), object));
            }
        }
        self.join_bulk(peer, turn);
    }

    /// Continues after one object of a page has been joined.
    pub(super) fn joined_bulk(&mut self, peer: NodeId, turn: &mut Turn) {
        if let Some(bulk) = self.bulk(peer) {
            bulk.in_flight -= 1;
            self.join_bulk(peer, turn);
        }
    }

    fn bulk(&mut self, peer: NodeId) -> Option<&mut BulkTransfer> {
        self.exchanges.get_mut(peer)?.bulk.as_mut()
    }

    fn join_bulk(&mut self, peer: NodeId, turn: &mut Turn) {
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
                turn,
            );
        }
        if self.bulk(peer).is_some_and(|bulk| bulk.in_flight == 0) {
            self.begin_page(peer, turn);
        }
    }

    /// Handles a refilling peer's request for a page, either now or when the rate limiter allows.
    pub(super) fn begin_asked_bulk(
        &mut self,
        asker: Asker,
        terms: &Terms,
        page: BulkPage,
        turn: &mut Turn,
    ) {
        let bulk_answers = &self.exchanges.bulk_answers;
        let bytes =
            bulk_answers.unpaid_bytes.min(Self::payment_max(bulk_answers.deferred.len(), turn));
        let Grant::Wait(wait_ms) = turn.rate_limiter.grant(turn.now.mono_ms, Reason::Refill, bytes)
        else {
            self.exchanges.bulk_answers.unpaid_bytes -= bytes;
            return self.read_asked_bulk(asker, terms, page, turn);
        };
        if self.exchanges.bulk_answers.deferred.len() >= DEFERRED_MAX {
            return Self::answer_exchange(asker, Err(ReplicaError::Overloaded), NOTHING, turn);
        }
        let number = self.exchanges.bulk_answers.next;
        self.exchanges.bulk_answers.next += 1;
        self.exchanges.bulk_answers.deferred.insert(number, (asker, Box::new((*terms, page))));
        turn.timers.set(turn.now.mono_ms + u64::from(wait_ms), Timer::BulkAnswer(number));
    }

    /// Returns the most bytes to charge to one question while `waiting` others are queued, so that none is delayed past
    /// its sender's timeout. The rest of a large object is charged to later questions.
    fn payment_max(waiting: usize, turn: &Turn) -> u64 {
        let second = turn.options.refill_bytes_per_second_min;
        let half = second.saturating_mul(u64::from(turn.options.exchange_answer_ms)) / 2_000;
        half / (waiting as u64 + 1)
    }

    /// Retries a question that the rate limiter had deferred.
    pub(crate) fn on_bulk_answer_due(&mut self, number: u64, turn: &mut Turn) {
        let Some((asker, question)) = self.exchanges.bulk_answers.deferred.remove(&number) else {
            return;
        };
        if asker.until_mono_ms > turn.now.mono_ms {
            let (terms, page) = *question;
            self.begin_asked_bulk(asker, &terms, page, turn);
        }
    }

    fn read_asked_bulk(&mut self, asker: Asker, terms: &Terms, page: BulkPage, turn: &mut Turn) {
        let (_, to) = keyspace::partitions_range(page.last, page.last);
        let from = page.from.clone();
        // Whole objects fill an answer quickly, so read fewer entries to avoid wasted reads.
        let limit = if page.empty == [0; 4] { PAGE_ENTRIES_MAX } else { Self::whole_entries(turn) };
        if from >= to {
            let answer = Answer::Bulk { objects: Vec::new(), next: None };
            return Self::answer_exchange(asker, Ok(answer), turn.store.last_batch(), turn);
        }
        if !turn.may_list() {
            return Self::answer_exchange(asker, Err(ReplicaError::Overloaded), NOTHING, turn);
        }
        let id = turn.list((from, to), limit);
        self.pages.insert(id, PageRead::Bulk(asker, Box::new((*terms, page))));
    }

    /// Estimates the number of entries that fill a page, from the average size of cached objects.
    fn whole_entries(turn: &Turn) -> usize {
        let each = turn.store.bytes().checked_div(turn.store.objects()).unwrap_or(0);
        let each = usize::try_from(each).unwrap_or(usize::MAX).max(1);
        (PAGE_BYTES_MAX / each).clamp(WHOLE_ENTRIES_MIN, WHOLE_ENTRIES_MAX)
    }

    /// Answers a bulk question once its page has been read.
    pub(crate) fn on_asked_bulk(
        &mut self,
        asker: Asker,
        question: &(Terms, BulkPage),
        page: Result<ListedPage, String>,
        turn: &mut Turn,
    ) {
        let result = match page {
            Ok(page) => Ok(Self::bulk_of(asker.node, question, page, turn)),
            Err(_) => Err(ReplicaError::Disk),
        };
        self.exchanges.bulk_answers.unpaid_bytes += result.as_ref().map_or(0, Answer::bytes);
        let reveals = turn.store.last_batch();
        Self::answer_exchange(asker, result, reveals, turn);
    }

    fn bulk_of(
        peer: NodeId,
        (terms, question): &(Terms, BulkPage),
        page: ListedPage,
        turn: &Turn,
    ) -> Answer {
        let (mut objects, mut bytes) = (Vec::new(), 0);
        let last = page.entries.last().filter(|_| page.more);
        let mut next = last.map(|(last, _)| keyspace::after(last));
        for (persisted, encoded) in page.entries {
            let Some((place, ..)) = keyspace::place_of(&persisted) else { continue };
            if !Self::is_compared(peer, terms, place, turn)
                || !(question.is_empty(place.partition) || is_uncounted(&encoded, terms.horizon_ms))
            {
                continue;
            }
            bytes += persisted.len() + encoded.len();
            let last = keyspace::after(&persisted);
            objects.push((persisted, encoded));
            if bytes >= PAGE_BYTES_MAX {
                next = Some(last);
                break;
            }
        }
        let gets_on = next.as_ref().is_none_or(|next| *next > question.from);
        debug_assert!(gets_on, "the page makes no progress");
        Answer::Bulk { objects, next }
    }
}

/// Values that expire within this time are sent too, because they may leave the trees before those are compared.
const SOON_MS: u64 = 60_000;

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
