//! The asking side of an anti-entropy exchange. It descends the Merkle trees, from the sums of large ranges of
//! partitions to the leaves that differ.

use std::collections::{BTreeMap, VecDeque};

use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_core::merkle::{GROUPS, Place, Slice};
use moim_core::ring::Partition;
use moim_core::sort::CompactSort as _;
use moim_protocol::exchange::{ExchangeQuestion, SliceGroups, Span, Terms};
use moim_protocol::keyspace;
use moim_protocol::status::ExchangeReason;

use super::asking::Asking;
use super::entries::HashRange;
use super::exchange::{PartitionWork, Step};
use super::{
    AntiEntropy, Comparison, PARTITIONS_AT_ONCE, SLICES_MAX, SMALL_TREE_ENTRIES, SPAN_PARTS,
    SPANS_MAX,
};

/// The fewest and the most partitions in a [`Step::Recheck`].
const RECHECKED_MIN: u16 = 4;
const RECHECKED_MAX: u16 = 32;

/// A [`Step::Recheck`] has one partition for this many bytes of the window.
const WINDOW_BYTES_PER_RECHECK: u64 = 1 << 10;

/// The order in which an exchange repairs its partitions.
#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    /// Ascending, from the partition after this one.
    After(u16),
    /// Shuffled with this seed, for a peer in another region. In ascending order, a pair would
    /// catch up with the pair ahead of it, and both would then send the same objects.
    Shuffled(u64),
}

impl Order {
    pub(super) fn is_remote(self) -> bool {
        matches!(self, Self::Shuffled(_))
    }

    fn rank(self, partition: Partition) -> u64 {
        match self {
            Self::After(last) => partition.get().wrapping_sub(last + 1).into(),
            Self::Shuffled(seed) => {
                moim_core::fingerprint(&(seed ^ u64::from(partition.get())).to_be_bytes())
            }
        }
    }
}

/// The partitions whose repair has not begun.
#[derive(Debug)]
pub(super) struct Frontier {
    /// The ranges that remain to be compared, as first and last partition.
    spans: VecDeque<(u16, u16)>,
    differing: VecDeque<Partition>,
    order: Order,
    is_sorted: bool,
}

impl Frontier {
    pub(super) fn new(reason: ExchangeReason, span: (u16, u16), order: Order) -> Self {
        // A refill inherits the completeness of each partition, so it names them one by one.
        let width = if reason == ExchangeReason::Fill { 1 } else { PARTITIONS_AT_ONCE };
        let spans = parts(span, width).collect();
        Self { spans, differing: VecDeque::new(), order, is_sorted: false }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.spans.is_empty() && self.differing.is_empty()
    }

    /// Takes the next ranges to compare, or else the next partitions to repair.
    pub(super) fn next_step(&mut self, window_bytes: u64) -> Option<Step> {
        let mut partitions = 0;
        let fits = |&&(first, last): &&(u16, u16)| {
            partitions += last - first + 1;
            partitions <= PARTITIONS_AT_ONCE
        };
        let count = self.spans.iter().take(SPANS_MAX).take_while(fits).count();
        if count > 0 {
            return Some(Step::Spans(self.spans.drain(..count).collect()));
        }
        debug_assert!(self.spans.is_empty(), "the remaining ranges would never be sent");
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.differing.make_contiguous().compact_sort_by_key(|&at| self.order.rank(at));
        }
        if self.order.is_remote() && !self.differing.is_empty() {
            let count = (window_bytes / WINDOW_BYTES_PER_RECHECK)
                .clamp(RECHECKED_MIN.into(), RECHECKED_MAX.into());
            let next = (0..count).map_while(|_| self.differing.pop_front());
            return Some(Step::Recheck(next.map(|at| (at.get(), at.get())).collect()));
        }
        Some(Step::Slices(self.differing.pop_front()?, None))
    }
}

/// Splits a range of partitions into ranges of at most `width` partitions.
fn parts((first, last): (u16, u16), width: u16) -> impl Iterator<Item = (u16, u16)> {
    let firsts = (first..=last).step_by(usize::from(width));
    firsts.map(move |from| (from, last.min(from + (width - 1))))
}

impl Asking<'_> {
    pub(super) fn ask_spans(&mut self, task: u64, spans: &[(u16, u16)]) {
        let terms = self.exchange.terms;
        let span = |&(first, last): &(u16, u16)| {
            let (first, last) = keyspace::partition(first).zip(keyspace::partition(last))?;
            let sum = AntiEntropy::span_sum(self.peer, &terms, first, last, self.state);
            Some(Span { first, last, sum })
        };
        let spans = spans.iter().filter_map(span).collect();
        self.ask(task, ExchangeQuestion::Spans(spans));
    }

    /// Records how far the peer is complete in the partitions that it was asked about.
    pub(super) fn inherit(&mut self, asked: &[(u16, u16)], complete: &[Hlc]) {
        for (&(first, _), &until) in asked.iter().zip(complete) {
            if let Some(partition) = keyspace::partition(first) {
                self.state.completeness.note_source(partition, until);
            }
        }
    }

    pub(super) fn on_spans(&mut self, asked: &[(u16, u16)], differ: &[u16], filled: bool) {
        self.exchange.peer_filled = filled;
        // The recheck compares the partitions of a short range one by one anyway.
        let unsplit_max = if self.exchange.frontier.order.is_remote() { RECHECKED_MAX } else { 1 };
        for (at, &(first, last)) in (0_u16..).zip(asked) {
            if !differ.contains(&at) {
                for partition in (first..=last).filter_map(keyspace::partition) {
                    self.found_equal(partition);
                }
            } else if last - first >= unsplit_max {
                let width = (last - first) / SPAN_PARTS + 1;
                self.exchange.frontier.spans.extend(parts((first, last), width));
            } else {
                self.exchange.frontier.differing.extend(
                    (first..=last)
                        .filter(|&at| first == last || self.state.placement.shares(self.peer, at))
                        .filter_map(keyspace::partition),
                );
            }
        }
    }

    pub(super) fn on_recheck(&mut self, asked: &[(u16, u16)], differ: &[u16], filled: bool) {
        self.exchange.peer_filled &= filled;
        for (at, &(partition, _)) in (0_u16..).zip(asked) {
            let Some(partition) = keyspace::partition(partition) else { continue };
            if differ.contains(&at) {
                self.exchange.queue(Step::Slices(partition, None));
            } else {
                self.found_equal(partition);
            }
        }
    }

    /// Records that both nodes now have everything that either had in a partition when the
    /// comparison began.
    pub(super) fn found_equal(&mut self, partition: Partition) {
        let peer = self.peer;
        if self.state.placement.shares(peer, partition.get())
            && !self.state.completeness.bulk.is_lacking(peer, partition)
        {
            self.reached.finish(peer, partition);
            self.exchange.view.partitions_done += 1;
            let terms = self.exchange.terms;
            let with = Comparison { peer, is_filled: self.exchange.peer_filled, terms };
            AntiEntropy::note_equal(&with, partition, terms.since, self.state);
        }
    }

    /// Counts the end of a step. After a partition's last step, tells the peer if it is equal.
    pub(super) fn end_step_of(&mut self, partition: Partition) {
        let Some(work) = self.exchange.partitions.get_mut(&partition) else { return };
        work.steps -= 1;
        if work.steps > 0 {
            return;
        }
        match self.exchange.partitions.remove(&partition) {
            None | Some(PartitionWork { partial: true, .. }) => {}
            Some(PartitionWork { taken_only: true, .. }) => self.has_taken(partition),
            Some(_) => self.exchange.queue_first(Step::Done(partition)),
        }
    }

    /// Skips a partition that a refill or a move is about to bring to one of the two nodes. It is
    /// not recorded as equal. It counts as done, because the transfer reports its own progress.
    pub(super) fn leave_to_transfer(&mut self, task: u64) {
        if self.exchange.work_of(task).is_some_and(|work| !work.partial) {
            self.exchange.leave_partial(task);
            self.exchange.view.partitions_done += 1;
        }
    }

    pub(super) fn ask_slices(
        &mut self,
        task: u64,
        partition: Partition,
        only: Option<NamespaceId>,
    ) {
        let is_ordinary = match self.exchange.reason {
            ExchangeReason::Schedule => true,
            ExchangeReason::Fill => !self.state.completeness.is_receiving(partition),
            ExchangeReason::Demand(_) => false,
        };
        if is_ordinary && self.state.completeness.awaits_first_source(partition) {
            self.leave_to_transfer(task);
            return self.finish(task);
        }
        let terms = Terms {
            namespace: only.or(self.exchange.terms.namespace),
            skips_receiving: is_ordinary,
            ..self.exchange.terms
        };
        let slices = AntiEntropy::slice_sums(self.peer, &terms, partition, self.state);
        if slices.len() <= SLICES_MAX || terms.namespace.is_some() {
            // The question lists all slices, because the peer treats the others as missing here.
            // Slices widen with the lifetime of their values, so a tree has at most a few thousand.
            return self.send(task, terms, ExchangeQuestion::Slices(partition, slices), None);
        }
        // Compare each namespace separately, to keep the messages small.
        for namespace in self.state.placement.namespaces().every() {
            self.exchange.queue(Step::Slices(partition, Some(namespace)));
        }
        self.finish(task);
    }

    /// Handles the slices that differ. A small tree is compared entry by entry as a whole. In larger
    /// trees, a group is narrowed down to its leaves if only non-expiring values differ, and is
    /// otherwise compared entry by entry.
    pub(super) fn on_slices(&mut self, task: u64, partition: Partition, theirs: &[SliceGroups]) {
        let mut differing: BTreeMap<(NamespaceId, u8), Vec<Slice>> = BTreeMap::new();
        let mut small: VecMap<NamespaceId, Vec<Slice>> = VecMap::new();
        for SliceGroups { namespace, slice, groups } in theirs.iter().take(SLICES_MAX) {
            let place = Place { partition, namespace: *namespace };
            if self.state.store.trees().root(place, 0).count <= SMALL_TREE_ENTRIES {
                small.entry(*namespace).or_default().push(*slice);
                continue;
            }
            let own = self.state.store.trees().groups(place, *slice);
            for (group, (own, theirs)) in (0_u8..).zip(own.iter().zip(groups)) {
                if own != theirs {
                    differing.entry((*namespace, group)).or_default().push(*slice);
                }
            }
        }
        // If this node's disk is full, the peer omits the data that this node lacks.
        if theirs.len() >= SLICES_MAX || self.exchange.terms.no_room {
            self.exchange.leave_partial(task);
        }
        for (namespace, slices) in small {
            let place = Place { partition, namespace };
            self.exchange.queue(Step::Range(HashRange::of_tree(place, slices)));
        }
        let mut leaves: VecMap<NamespaceId, Vec<u8>> = VecMap::new();
        for ((namespace, group), slices) in differing {
            let place = Place { partition, namespace };
            if slices == [Slice::NEVER] {
                leaves.entry(namespace).or_default().push(group);
            } else {
                self.exchange.queue(Step::Range(HashRange::of_group(place, group, slices)));
            }
        }
        for (namespace, groups) in leaves {
            self.exchange.queue(Step::Leaves(Place { partition, namespace }, groups));
        }
    }

    pub(super) fn ask_leaves(&mut self, task: u64, place: Place, groups: &[u8]) {
        let trees = self.state.store.trees();
        let groups = groups.iter().map(|&group| (group, trees.leaves(place, group))).collect();
        self.ask(task, ExchangeQuestion::Leaves(place, groups));
    }

    pub(super) fn on_leaves(&mut self, place: Place, differ: &[(u8, u16)]) {
        for &(group, leaves) in differ.iter().take(GROUPS) {
            for range in HashRange::of_leaves(place, group, leaves) {
                self.exchange.queue(Step::Range(range));
            }
        }
    }
}
