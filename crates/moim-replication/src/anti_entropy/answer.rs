//! The responding side of an anti-entropy exchange. It keeps no state between questions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::merkle::{GROUPS, Place, Slice};
use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{BatchId, ListedPage, ReplicaError};
use moim_protocol::exchange::{
    Answer, BulkChunk, ChunkOfEntries, ExchangeQuestion, SliceGroups, SliceSum, Span, Terms,
};
use moim_protocol::keyspace;
use moim_protocol::message::Message;
use moim_protocol::status::background::Reason;
use moim_protocol::target::Asker;
use moim_state::node_state::{NOTHING, NodeState};

use super::bulk_source::AskedBulk;
use super::entries::{ChunkEntry, entries_of, key_range};
use super::reads::{Purpose, Selection};
use super::schedule::keeps_passed_slices;
use super::{AntiEntropy, CHUNK_BYTES, Comparison, SLICES_MAX, SMALL_CHUNK_BYTES, SPANS_MAX};

impl AntiEntropy {
    /// Handles a question from a peer that is comparing its data with this node's.
    pub fn on_exchange(
        &mut self,
        asker: Asker,
        terms: &Terms,
        ask: ExchangeQuestion,
        state: &mut NodeState,
    ) {
        if let Err(why) = check_terms(terms, state) {
            return Self::answer_exchange(asker, Err(why), NOTHING, state);
        }
        let passed_ms = state.store.trees().passed_ms();
        let answer = match ask {
            ExchangeQuestion::Object { .. } => unreachable!("the replica handles objects"),
            ExchangeQuestion::Begin => {
                state.hear_time(asker.node, terms.since);
                Answer::Begun(Self::comparison_start(state))
            }
            ExchangeQuestion::EvictionTimes(first, last) => {
                Self::eviction_times(asker.node, first, last, state)
            }
            ExchangeQuestion::Size => Answer::Size(state.heat.usage.live_bytes),
            _ if terms.horizon_ms < passed_ms => Answer::Passed(passed_ms),
            ExchangeQuestion::Spans(spans) => {
                Self::differing_spans(asker.node, terms, &spans, state)
            }
            ExchangeQuestion::Slices(partition, _)
                if terms.skips_receiving && state.completeness.awaits_first_source(partition) =>
            {
                Answer::Receiving
            }
            ExchangeQuestion::Slices(partition, theirs) => {
                Self::differing_slices(asker.node, terms, partition, &theirs, state)
            }
            ExchangeQuestion::Leaves(place, groups) => {
                Self::differing_leaves(asker.node, terms, place, &groups, state)
            }
            ExchangeQuestion::Entries(chunk) => {
                return self.begin_asked_chunk(asker, terms, chunk, CHUNK_BYTES, state);
            }
            ExchangeQuestion::SizedEntries(bytes, chunk) => {
                return self.begin_asked_chunk(asker, terms, chunk, bytes, state);
            }
            ExchangeQuestion::Bulk(bytes, chunk) => {
                return self.begin_asked_bulk(asker, terms, chunk, bytes, state);
            }
            ExchangeQuestion::Done(partition) => {
                Self::note_equal(&asked_by(asker.node, terms), partition, terms.theirs, state);
                Answer::Done
            }
        };
        let reveals = state.store.last_batch();
        Self::answer_exchange(asker, Ok(answer), reveals, state);
    }

    pub(crate) fn answer_exchange(
        to: Asker,
        result: Result<Answer, ReplicaError>,
        reveals: BatchId,
        state: &mut NodeState,
    ) {
        state.send(to.node, reveals, Message::ExchangeReply { op: to.op, result });
    }

    fn differing_spans(
        from: NodeId,
        terms: &Terms,
        spans: &[Span],
        state: &mut NodeState,
    ) -> Answer {
        let mut differ = Vec::new();
        for (at, span) in (0_u16..).zip(spans.iter().take(SPANS_MAX)) {
            let (first, last) = (span.first, span.last);
            if Self::span_sum(from, terms, first, last, state) != span.sum {
                differ.push(at);
                continue;
            }
            for at in (first.get()..=last.get()).filter_map(keyspace::partition) {
                if state.placement.shares(from, at.get()) {
                    Self::note_equal(&asked_by(from, terms), at, terms.theirs, state);
                }
            }
        }
        let wanted =
            if terms.inherits && !state.completeness.is_rejoining() { SPANS_MAX } else { 0 };
        let complete =
            spans.iter().take(wanted).map(|span| state.completeness.seen_until(span.first));
        // Only a refill inherits, and it stays within one run. Losses in other runs do not matter to it.
        let has_run = terms.inherits
            && spans.first().is_some_and(|it| state.completeness.has_run_of(it.first));
        Answer::Spans(differ, state.completeness.has_all() || has_run, complete.collect())
    }

    fn differing_slices(
        from: NodeId,
        terms: &Terms,
        partition: Partition,
        theirs: &[SliceSum],
        state: &NodeState,
    ) -> Answer {
        let mut sums: BTreeMap<(NamespaceId, Slice), [Option<u64>; 2]> = BTreeMap::new();
        for own in Self::slice_sums(from, terms, partition, state) {
            sums.entry((own.namespace, own.slice)).or_default()[0] = Some(own.sum);
        }
        for known in theirs.iter().filter(|known| !known.slice.has_passed(terms.horizon_ms)) {
            if Self::is_compared(
                from,
                terms,
                Place { partition, namespace: known.namespace },
                state,
            ) {
                sums.entry((known.namespace, known.slice)).or_default()[1] = Some(known.sum);
            }
        }
        let differing = sums.into_iter().filter(|(_, [own, theirs])| own != theirs);
        let groups = differing.take(SLICES_MAX).map(|((namespace, slice), _)| {
            let groups = state.store.trees().groups(Place { partition, namespace }, slice);
            SliceGroups { namespace, slice, groups }
        });
        Answer::Slices(groups.collect())
    }

    fn differing_leaves(
        from: NodeId,
        terms: &Terms,
        place: Place,
        groups: &[(u8, [u64; GROUPS])],
        state: &NodeState,
    ) -> Answer {
        if !Self::is_compared(from, terms, place, state) {
            return Answer::Leaves(Vec::new());
        }
        let leaves = groups.iter().take(GROUPS).map(|&(group, theirs)| {
            let own = state.store.trees().leaves(place, group);
            let differs = |&(_, (own, theirs)): &(u16, (&u64, &u64))| own != theirs;
            let pairs = (0_u16..).zip(own.iter().zip(&theirs));
            (group, pairs.filter(differs).fold(0, |bits, (leaf, _)| bits | (1 << leaf)))
        });
        Answer::Leaves(leaves.collect())
    }

    fn begin_asked_chunk(
        &mut self,
        asker: Asker,
        terms: &Terms,
        chunk: ChunkOfEntries,
        bytes: u64,
        state: &mut NodeState,
    ) {
        if !Self::is_compared(asker.node, terms, chunk.place, state) {
            return Self::answer_exchange(asker, Err(ReplicaError::NotReady), NOTHING, state);
        }
        let no_room = terms.no_room;
        let bytes_max = bytes.clamp(SMALL_CHUNK_BYTES, CHUNK_BYTES);
        let asked =
            AskedEntries { chunk, bytes_max, no_room, present: Vec::new(), complete_below: None };
        let share = if terms.inherits { Reason::Refill } else { Reason::Repair };
        self.reads.queue(Purpose::Entries(asker, Box::new(asked)), share, state);
        self.start_reads(state);
    }

    fn begin_asked_bulk(
        &mut self,
        asker: Asker,
        terms: &Terms,
        chunk: BulkChunk,
        bytes: u64,
        state: &mut NodeState,
    ) {
        let asked = AskedBulk::new(asker.node, *terms, chunk, bytes, state);
        self.reads.queue(Purpose::Bulk(asker, Box::new(asked)), Reason::Refill, state);
        self.start_reads(state);
    }

    /// Returns the slice sums of all trees in a partition that both nodes own.
    pub(super) fn slice_sums(
        peer: NodeId,
        terms: &Terms,
        partition: Partition,
        state: &NodeState,
    ) -> Vec<SliceSum> {
        let trees = state.store.trees();
        let mut sums = Vec::new();
        for place in trees.places(partition..=partition) {
            if Self::is_compared(peer, terms, place, state) {
                let namespace = place.namespace;
                let slices = trees.slices(place, terms.horizon_ms);
                sums.extend(slices.map(|(slice, cell)| SliceSum {
                    namespace,
                    slice,
                    sum: cell.sum,
                }));
            }
        }
        sums
    }

    /// Returns the sum of the roots of all trees that both nodes own in a range of partitions.
    pub(super) fn span_sum(
        peer: NodeId,
        terms: &Terms,
        first: Partition,
        last: Partition,
        state: &NodeState,
    ) -> u64 {
        if first > last {
            return 0;
        }
        let trees = state.store.trees();
        let places = trees
            .places(first..=last)
            .filter(|&place| Self::is_compared(peer, terms, place, state));
        places.fold(0, |sum, place| u64::wrapping_add(sum, trees.root(place, terms.horizon_ms).sum))
    }

    /// Whether a tree is part of the comparison: both nodes own it, and the terms do not exclude its namespace.
    pub(super) fn is_compared(
        peer: NodeId,
        terms: &Terms,
        place: Place,
        state: &NodeState,
    ) -> bool {
        if terms.namespace.is_some_and(|only| only != place.namespace) {
            return false;
        }
        state.placement.both_own(peer, place)
    }

    /// Records that both nodes had the same data in a partition as of `since`, a time on this node's clock. Comparisons
    /// of a single namespace are not recorded.
    pub(super) fn note_equal(
        with: &Comparison,
        partition: Partition,
        since: Hlc,
        state: &mut NodeState,
    ) {
        let Comparison { peer, is_filled, terms } = with;
        if terms.namespace.is_none() {
            state.completeness.comparisons.note(*peer, partition, since, terms.horizon_ms);
            Self::note_compared((*peer, *is_filled), partition, terms, state);
        }
    }
}

/// Describes the comparison with the asking peer from this node's side.
fn asked_by(peer: NodeId, terms: &Terms) -> Comparison {
    Comparison { peer, is_filled: terms.filled, terms: Terms { inherits: false, ..*terms } }
}

/// Checks that this node can answer: its disk works, it need not wait for its rejoin check, and the peer
/// uses the same version of the ring.
pub fn check_terms(terms: &Terms, state: &NodeState) -> Result<(), ReplicaError> {
    if state.halted.is_some() {
        return Err(ReplicaError::Disk);
    }
    let record = state.record().ok_or(ReplicaError::NotReady)?;
    let is_early = (terms.inherits || record.next.is_some()) && state.defers_comparisons();
    if record.version == terms.ring && !is_early { Ok(()) } else { Err(ReplicaError::NotReady) }
}

/// Returns the roots of the non-empty trees that this node owns, counting only versions that expire after `horizon_ms`
/// (Unix milliseconds) or never. Checkers use them, because owners with the same data have the same roots.
pub fn tree_roots(horizon_ms: u64, state: &NodeState) -> BTreeMap<Place, u64> {
    let trees = state.store.trees();
    let horizon_ms = if keeps_passed_slices(state) { 0 } else { horizon_ms };
    let last = state.placement.partition_count().checked_sub(1);
    let last = last.and_then(keyspace::partition);
    let Some((first, last)) = keyspace::partition(0).zip(last) else { return BTreeMap::new() };
    let owned = trees.places(first..=last).filter(|&place| state.placement.owns_place(place));
    let roots = owned.map(|place| (place, trees.root(place, horizon_ms)));
    roots.filter(|(_, root)| !root.is_empty()).map(|(place, root)| (place, root.sum)).collect()
}

/// A peer's chunk of entries that is being compared with this node's.
#[derive(Debug)]
pub(super) struct AskedEntries {
    chunk: ChunkOfEntries,
    bytes_max: u64,
    no_room: bool,
    present: Vec<u8>,
    complete_below: Option<u32>,
}

impl AskedEntries {
    pub(super) fn range(&self) -> (Bytes, Bytes) {
        key_range(self.chunk.place, self.chunk.from_hash, self.chunk.below)
    }

    /// Finds which of the peer's entries are in a page of summaries. Unless the peer has no room,
    /// also selects the objects that it did not list, up to the last key that fits in the chunk.
    pub(super) fn compare(&mut self, page: ListedPage, selection: &mut Selection) {
        let (entries, complete_below) = entries_of(page, self.chunk.place, &self.chunk.slices);
        self.complete_below = complete_below;
        let held: BTreeSet<u64> = entries.iter().map(|entry| entry.sum).collect();
        let named: BTreeSet<u64> = self.chunk.entries.iter().copied().collect();
        self.present = vec![0_u8; self.chunk.entries.len().div_ceil(8)];
        for (at, sum) in self.chunk.entries.iter().enumerate() {
            if held.contains(sum) {
                self.present[at / 8] |= 1 << (at % 8);
            }
        }
        let mut last_key = Bytes::new();
        let mut last_hash = None;
        for ChunkEntry { sum, key_hash, persisted, object_bytes, whole, .. } in entries {
            if self.no_room || named.contains(&sum) || last_key == persisted {
                continue;
            }
            // A chunk never splits keys with the same hash.
            if selection.bytes >= self.bytes_max && last_hash != Some(key_hash) {
                self.complete_below = Some(key_hash);
                break;
            }
            last_key = persisted.clone();
            last_hash = Some(key_hash);
            selection.add_listed(persisted, object_bytes, whole);
        }
        let gets_on = self.complete_below.is_none_or(|end| end > self.chunk.from_hash);
        debug_assert!(gets_on, "the chunk makes no progress");
    }

    /// Builds the answer from the selected objects and their persisted keys.
    pub(super) fn answer(self, objects: Vec<(Bytes, Bytes)>) -> Answer {
        let by_key = |(persisted, object)| Some((keyspace::split_data_key(&persisted)?.2, object));
        let objects = objects.into_iter().filter_map(by_key).collect();
        Answer::Entries { present: self.present, objects, complete_below: self.complete_below }
    }
}
