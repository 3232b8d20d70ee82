//! The responding side of an anti-entropy exchange. It keeps no state between questions.

use std::collections::{BTreeMap, BTreeSet};

use moim_core::clock::Hlc;
use moim_core::merkle::{GROUPS, Place, Slice};
use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{BatchId, ListedPage, ReplicaError};
use moim_protocol::exchange::{
    Answer, ChunkOfEntries, ExchangeQuestion, SliceGroups, SliceSum, Span, Terms,
};
use moim_protocol::keyspace;
use moim_protocol::message::Message;
use moim_protocol::target::Asker;
use moim_state::node_state::{NOTHING, NodeState};

use super::entries::{ChunkEntry, entries_of};
use super::schedule::keeps_passed_slices;
use super::{
    AntiEntropy, CHUNK_BYTES_MAX, CHUNK_ENTRIES_MAX, ChunkRead, Comparison, SLICES_MAX, SPANS_MAX,
};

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
            _ if terms.horizon_ms < passed_ms => Answer::Passed(passed_ms),
            ExchangeQuestion::Spans(spans) => {
                Self::differing_spans(asker.node, terms, &spans, state)
            }
            ExchangeQuestion::Slices(partition, theirs) => {
                Self::differing_slices(asker.node, terms, partition, &theirs, state)
            }
            ExchangeQuestion::Leaves(place, groups) => {
                Self::differing_leaves(asker.node, terms, place, &groups, state)
            }
            ExchangeQuestion::Entries(chunk) => {
                return self.begin_asked_chunk(asker, terms, chunk, state);
            }
            ExchangeQuestion::Bulk(chunk) => {
                return self.begin_asked_bulk(asker, terms, chunk, state);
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
        state: &mut NodeState,
    ) {
        let refused = match () {
            () if !state.may_list() => Some(ReplicaError::Overloaded),
            () if !Self::is_compared(asker.node, terms, chunk.place, state) => {
                Some(ReplicaError::NotReady)
            }
            () => None,
        };
        if let Some(why) = refused {
            return Self::answer_exchange(asker, Err(why), NOTHING, state);
        }
        let Place { partition, namespace } = chunk.place;
        let (from, mut to) = keyspace::data_range(partition, namespace, chunk.from_hash);
        if let Some(below) = chunk.below {
            (to, _) = keyspace::data_range(partition, namespace, below);
        }
        let id = state.list((from, to), CHUNK_ENTRIES_MAX);
        self.chunks.insert(id, ChunkRead::Asked(asker, Box::new((*terms, chunk))));
    }

    /// Answers a peer's question once the chunk that it needs has been read.
    pub(crate) fn on_asked_chunk(
        asker: Asker,
        (terms, question): &(Terms, ChunkOfEntries),
        chunk: Result<ListedPage, String>,
        state: &mut NodeState,
    ) {
        let result = match chunk {
            Ok(chunk) => Ok(compare_chunk(question, terms.no_room, chunk)),
            Err(_) => Err(ReplicaError::Disk),
        };
        let reveals = state.store.last_batch();
        Self::answer_exchange(asker, result, reveals, state);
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

/// Reports which of the peer's entries this node also has. Unless the peer has `no_room`, it also returns the objects
/// that the peer did not list, up to the last key that fits in the chunk.
fn compare_chunk(question: &ChunkOfEntries, no_room: bool, chunk: ListedPage) -> Answer {
    let (entries, mut complete_below) = entries_of(chunk, question.place, &question.slices);
    let held: BTreeSet<u64> = entries.iter().map(|entry| entry.sum).collect();
    let named: BTreeSet<u64> = question.entries.iter().copied().collect();
    let mut present = vec![0_u8; question.entries.len().div_ceil(8)];
    for (at, sum) in question.entries.iter().enumerate() {
        if held.contains(sum) {
            present[at / 8] |= 1 << (at % 8);
        }
    }
    let mut objects = Vec::new();
    let (mut bytes, mut last_hash) = (0, None);
    for ChunkEntry { key_hash, key, encoded, sum } in entries {
        if no_room || named.contains(&sum) || objects.last().is_some_and(|(last, _)| *last == key) {
            continue;
        }
        // A chunk never splits keys with the same hash.
        if bytes >= CHUNK_BYTES_MAX && last_hash != Some(key_hash) {
            complete_below = Some(key_hash);
            break;
        }
        bytes += key.len() + encoded.len();
        last_hash = Some(key_hash);
        objects.push((key, encoded));
    }
    let gets_on = complete_below.is_none_or(|end| end > question.from_hash);
    debug_assert!(gets_on, "the chunk makes no progress");
    Answer::Entries { present, objects, complete_below }
}
