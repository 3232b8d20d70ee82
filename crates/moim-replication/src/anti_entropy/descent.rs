//! The asking side of an anti-entropy exchange. It descends the Merkle trees, from the sums of large ranges of
//! partitions to the leaves that differ.

use std::collections::{BTreeMap, VecDeque};

use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_core::merkle::{GROUPS, Place, Slice};
use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::ReplicaError;
use moim_protocol::exchange::{
    Answer, ExchangeQuestion, QuestionKind, SliceGroups, SliceSum, Span, Terms,
};
use moim_protocol::keyspace;
use moim_protocol::message::{Message, OpId};
use moim_protocol::rule::EvictionRule;
use moim_protocol::status::{ExchangeReason, ExchangeView};
use moim_state::node_state::{NOTHING, NodeState};

use super::bulk::BulkTransfer;
use super::entries::{Chunk, HashRange, ObjectTransfer};
use super::retry::is_passing;
use super::{
    AntiEntropy, Comparison, PARTITIONS_AT_ONCE, Question, SLICES_MAX, SMALL_TREE_ENTRIES,
    SPAN_PARTS, SPANS_MAX,
};

/// An exchange that this node has started with one peer.
#[derive(Debug)]
pub(crate) struct Exchange {
    pub(super) id: u64,
    pub(super) reason: ExchangeReason,
    pub(super) terms: Terms,
    /// The first and last partition that it covers.
    pub(super) span: (u16, u16),
    /// The ranges of partitions that remain to be compared, as first and last partition.
    frontier: VecDeque<(u16, u16)>,
    /// The ranges in the outstanding question.
    asked: Vec<(u16, u16)>,
    differing: VecDeque<Partition>,
    pub(super) work: Option<PartitionWork>,
    /// The bulk transfer that a refilling node must finish before comparing trees.
    pub(super) bulk: Option<BulkTransfer>,
    /// Whether this node has yet to ask for the peer's eviction times.
    pub(super) needs_eviction_times: bool,
    /// Whether the peer has the data of all its partitions.
    pub(super) peer_filled: bool,
    /// Whether the peer's disk is too full to accept values.
    pub(super) peer_full: bool,
    /// Differing partitions up to this one are repaired after the others, because an earlier exchange failed in it.
    pub(super) repair_last: Option<Partition>,
    /// The retries since the last finished chunk.
    pub(super) retries: u8,
    pub(super) view: ExchangeView,
    /// The bytes of this exchange that the rate limiter has granted.
    pub(super) paid_bytes: u64,
    /// The bytes of this exchange when its last chunk ended.
    counted_bytes: u64,
}

/// The state of the partition that is being repaired.
#[derive(Debug)]
pub(super) struct PartitionWork {
    partition: Partition,
    /// For each namespace, the groups of non-expiring values that differ and whose leaves remain to be compared.
    leaves: VecMap<NamespaceId, Vec<u8>>,
    pub(super) ranges: VecDeque<HashRange>,
    pub(super) chunk: Option<Chunk>,
    /// When reading began for the chunk that is being read or sent.
    pub(super) reading_since: Option<Hlc>,
    /// The namespace whose leaves are in the outstanding question.
    asking: Option<NamespaceId>,
    /// Namespaces whose slices remain to be compared separately.
    apart: Vec<NamespaceId>,
    /// Whether the repair is incomplete, for example because the slices did not fit in one message. The next exchange
    /// continues it.
    pub(super) partial: bool,
    /// Whether this node received the peer's data but could not send its own, because the peer's disk is full.
    pub(super) taken_only: bool,
    done: bool,
}

impl PartitionWork {
    fn new(partition: Partition) -> Self {
        let (leaves, ranges) = (VecMap::new(), VecDeque::new());
        Self {
            partition,
            leaves,
            ranges,
            chunk: None,
            reading_since: None,
            asking: None,
            apart: Vec::new(),
            partial: false,
            taken_only: false,
            done: false,
        }
    }
}

impl Exchange {
    pub(super) fn new(
        id: u64,
        reason: ExchangeReason,
        terms: Terms,
        span: (u16, u16),
        mono_ms: u64,
    ) -> Self {
        assert!(span.0 <= span.1, "the range of partitions to compare is empty");
        Self {
            id,
            reason,
            terms,
            span,
            frontier: match reason {
                // The bulk transfer has just copied the peer's data, so only a few partitions
                // differ.
                ExchangeReason::Fill => (span.0..=span.1).map(|at| (at, at)).collect(),
                _ => parts(span, PARTITIONS_AT_ONCE).collect(),
            },
            asked: Vec::new(),
            differing: VecDeque::new(),
            work: None,
            bulk: (reason == ExchangeReason::Fill).then(BulkTransfer::default),
            needs_eviction_times: false,
            peer_filled: false,
            peer_full: false,
            repair_last: None,
            retries: 0,
            view: ExchangeView::new(reason, mono_ms),
            paid_bytes: 0,
            counted_bytes: 0,
        }
    }

    /// Returns the read time of the oldest object that this exchange may still send.
    pub(super) fn oldest(&self) -> Option<Hlc> {
        self.work.as_ref()?.reading_since
    }

    pub(super) fn shown(&self, peer: NodeId) -> ExchangeView {
        ExchangeView { peer, ..self.view }
    }

    pub(super) fn partition_in_work(&self) -> Option<Partition> {
        self.work.as_ref().map(|work| work.partition)
    }

    /// Records the end of a chunk. Its bytes count as progress if no earlier attempt had finished it.
    pub(super) fn note_chunk(&mut self, is_new: bool) {
        let bytes = self.view.bytes - std::mem::replace(&mut self.counted_bytes, self.view.bytes);
        self.view.new_bytes += if is_new { bytes } else { 0 };
        self.retries = 0;
    }

    /// Returns to the state before a failed step, so that the step runs again.
    pub(super) fn undo(&mut self, step: QuestionKind) {
        if let Some(bulk) = &mut self.bulk {
            return bulk.drop_chunk();
        }
        for span in self.asked.drain(..).rev() {
            self.frontier.push_front(span);
        }
        if let Some(work) =
            self.work.take_if(|_| matches!(step, QuestionKind::Slices | QuestionKind::Leaves))
        {
            self.differing.push_front(work.partition);
        }
        if let Some(work) = &mut self.work {
            (work.chunk, work.reading_since) = (None, None);
        }
    }

    fn next_differing(&mut self) -> Option<Partition> {
        if let Some(last) = self.repair_last.take() {
            self.differing.make_contiguous().sort_by_key(|&at| (at <= last, at));
        }
        self.differing.pop_front()
    }
}

/// Splits a range of partitions into ranges of at most `width` partitions.
fn parts((first, last): (u16, u16), width: u16) -> impl Iterator<Item = (u16, u16)> {
    let firsts = (first..=last).step_by(usize::from(width));
    firsts.map(move |from| (from, last.min(from + (width - 1))))
}

/// The next step of an exchange.
enum ExchangeStep {
    Probe,
    Bulk,
    EvictionTimes,
    Spans,
    Slices(Partition),
    SlicesOf(Partition, NamespaceId),
    Leaves(NamespaceId),
    Range,
    Done(Partition),
    Taken(Partition),
    End,
}

impl Exchange {
    fn next_step(&mut self, state: &NodeState) -> ExchangeStep {
        if let Some(bulk) = &self.bulk {
            return if bulk.is_prepared { ExchangeStep::Bulk } else { ExchangeStep::Probe };
        }
        let is_compared =
            self.work.is_none() && self.frontier.is_empty() && self.differing.is_empty();
        if self.needs_eviction_times && (state.keeps(EvictionRule::InheritFirst) || is_compared) {
            return ExchangeStep::EvictionTimes;
        }
        match &mut self.work {
            Some(work) => match work.leaves.iter().next() {
                Some((&namespace, _)) => ExchangeStep::Leaves(namespace),
                None if !work.ranges.is_empty() => ExchangeStep::Range,
                None if let Some(namespace) = work.apart.pop() => {
                    ExchangeStep::SlicesOf(work.partition, namespace)
                }
                None if work.done || work.partial => {
                    self.work = None;
                    self.next_step(state)
                }
                None if work.taken_only => {
                    let partition = work.partition;
                    self.work = None;
                    ExchangeStep::Taken(partition)
                }
                None => ExchangeStep::Done(work.partition),
            },
            None if !self.frontier.is_empty() => ExchangeStep::Spans,
            None => self.next_differing().map_or(ExchangeStep::End, ExchangeStep::Slices),
        }
    }
}

impl AntiEntropy {
    /// Sends the next question, or ends the exchange if none is left.
    pub(super) fn go_on(&mut self, peer: NodeId, state: &mut NodeState) {
        let horizon_ms = self.horizon_ms(peer, state);
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        exchange.terms.horizon_ms = horizon_ms;
        match exchange.next_step(state) {
            ExchangeStep::Probe => self.ask_whether_filled(peer, state),
            ExchangeStep::Bulk | ExchangeStep::Range => self.begin_chunk(peer, state),
            ExchangeStep::EvictionTimes => self.ask_eviction_times(peer, state),
            ExchangeStep::Spans => self.ask_spans(peer, state),
            ExchangeStep::Slices(partition) => self.ask_slices(peer, partition, state),
            ExchangeStep::SlicesOf(partition, namespace) => {
                self.ask_slices_of(peer, partition, namespace, state);
            }
            ExchangeStep::Leaves(namespace) => self.ask_leaves(peer, namespace, state),
            ExchangeStep::Done(partition) => {
                self.question(peer, ExchangeQuestion::Done(partition), state);
            }
            ExchangeStep::Taken(partition) => self.has_taken(peer, partition, state),
            ExchangeStep::End => self.end_exchange(peer, None, state),
        }
    }

    /// Sends a question to the peer. A question reveals this node's data, so it is held back until that data is
    /// durable.
    pub(super) fn question(&mut self, peer: NodeId, ask: ExchangeQuestion, state: &mut NodeState) {
        self.put_question(peer, ask, None, state);
    }

    pub(super) fn put_question(
        &mut self,
        peer: NodeId,
        ask: ExchangeQuestion,
        transfer: Option<ObjectTransfer>,
        state: &mut NodeState,
    ) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let terms = exchange.terms;
        self.put_question_on(peer, terms, ask, transfer, state);
    }

    /// Sends a question with terms that differ from those of the exchange as a whole.
    pub(super) fn put_question_on(
        &mut self,
        peer: NodeId,
        terms: Terms,
        ask: ExchangeQuestion,
        transfer: Option<ObjectTransfer>,
        state: &mut NodeState,
    ) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let (begun, exchange) = (exchange.oldest(), exchange.id);
        let is_here = transfer.as_ref().is_some_and(|transfer| transfer.is_here);
        let to = if is_here { state.own() } else { peer };
        let reveals = match ask {
            // These questions reveal no stored data, so they need not wait for a sync.
            ExchangeQuestion::Begin | ExchangeQuestion::Bulk(_) => NOTHING,
            // A question to this node's own replica reveals nothing to other nodes.
            _ if is_here => NOTHING,
            _ => state.store.last_batch(),
        };
        if !is_here {
            self.progress(peer, |view| view.bytes += ask.bytes());
        }
        let begun = begun.filter(|_| transfer.is_some());
        let step = ask.step();
        let op = self.register(Question { peer, exchange, begun, step, transfer }, state);
        state.send(to, reveals, Message::Exchange { op, terms, ask: Box::new(ask) });
    }

    fn ask_spans(&mut self, peer: NodeId, state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let mut partitions = 0;
        let fits = |&&(first, last): &&(u16, u16)| {
            partitions += last - first + 1;
            partitions <= PARTITIONS_AT_ONCE
        };
        let count = exchange.frontier.iter().take(SPANS_MAX).take_while(fits).count();
        debug_assert!(count > 0, "the remaining work would never be sent");
        let asked: Vec<_> = exchange.frontier.drain(..count).collect();
        exchange.asked.clone_from(&asked);
        let terms = exchange.terms;
        let span = |&(first, last): &(u16, u16)| {
            let (first, last) = (keyspace::partition(first)?, keyspace::partition(last)?);
            Some(Span { first, last, sum: Self::span_sum(peer, &terms, first, last, state) })
        };
        let spans = asked.iter().filter_map(span).collect();
        self.question(peer, ExchangeQuestion::Spans(spans), state);
    }

    /// Asks about the first partition of a refill's run, only to learn whether the peer has all data of that run.
    fn ask_whether_filled(&mut self, peer: NodeId, state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let Some(first) = keyspace::partition(exchange.span.0) else { return };
        let sum = Self::span_sum(peer, &exchange.terms, first, first, state);
        self.question(peer, ExchangeQuestion::Spans(vec![Span { first, last: first, sum }]), state);
    }

    /// Records how far the peer is complete in the partitions that it was asked about.
    fn inherit(&mut self, peer: NodeId, complete: &[Hlc], state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        for (&(first, _), &until) in exchange.asked.iter().zip(complete) {
            if let Some(partition) = keyspace::partition(first) {
                state.completeness.note_source(partition, until);
            }
        }
    }

    fn on_spans(&mut self, peer: NodeId, differ: &[u16], filled: bool, state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        exchange.peer_filled = filled;
        if exchange.bulk.is_some() {
            return self.prepare_bulk(peer, state);
        }
        let terms = exchange.terms;
        let mut equal = Vec::new();
        for (at, (first, last)) in (0_u16..).zip(std::mem::take(&mut exchange.asked)) {
            if !differ.contains(&at) {
                equal.push((first, last));
            } else if first < last {
                let width = (last - first) / SPAN_PARTS + 1;
                exchange.frontier.extend(parts((first, last), width));
            } else if let Some(partition) = keyspace::partition(first) {
                exchange.differing.push_back(partition);
            }
        }
        let with = Comparison { peer, is_filled: filled, terms };
        for (first, last) in equal {
            for at in (first..=last).filter_map(keyspace::partition) {
                self.found_equal(&with, at, state);
            }
        }
        self.go_on(peer, state);
    }

    /// Records that both nodes now have everything that either had in a partition when the comparison began.
    fn found_equal(&mut self, with: &Comparison, partition: Partition, state: &mut NodeState) {
        let peer = with.peer;
        if state.placement.shares(peer, partition.get())
            && !state.completeness.bulk.is_lacking(peer, partition)
        {
            self.reached.finish(peer, partition);
            self.progress(peer, |view| view.partitions_done += 1);
            Self::note_equal(with, partition, with.terms.since, state);
        }
    }

    fn ask_slices(&mut self, peer: NodeId, partition: Partition, state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let terms = exchange.terms;
        exchange.work = Some(PartitionWork::new(partition));
        let slices = Self::slice_sums(peer, &terms, partition, state);
        if slices.len() <= SLICES_MAX || terms.namespace.is_some() {
            return self.ask_these_slices(peer, terms, partition, slices, state);
        }
        // Compare each namespace separately, to keep the messages small.
        let all = state.placement.namespaces().every().collect();
        if let Some(work) = self.exchanges.get_mut(peer).and_then(|exchange| exchange.work.as_mut())
        {
            work.apart = all;
        }
        self.go_on(peer, state);
    }

    /// Compares the slices of a single namespace.
    fn ask_slices_of(
        &mut self,
        peer: NodeId,
        partition: Partition,
        namespace: NamespaceId,
        state: &mut NodeState,
    ) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let terms = Terms { namespace: Some(namespace), ..exchange.terms };
        let slices = Self::slice_sums(peer, &terms, partition, state);
        self.ask_these_slices(peer, terms, partition, slices, state);
    }

    fn ask_these_slices(
        &mut self,
        peer: NodeId,
        terms: Terms,
        partition: Partition,
        slices: Vec<SliceSum>,
        state: &mut NodeState,
    ) {
        // The question lists all slices, because the peer treats the others as missing here. Slices widen with the
        // lifetime of their values, so a tree has at most a few thousand.
        self.put_question_on(peer, terms, ExchangeQuestion::Slices(partition, slices), None, state);
    }

    pub(super) fn is_partial(&mut self, peer: NodeId) {
        if let Some(work) = self.exchanges.get_mut(peer).and_then(|exchange| exchange.work.as_mut())
        {
            work.partial = true;
        }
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

    /// Handles the slices that differ. A small tree is compared entry by entry as a whole. In larger trees, a group is
    /// narrowed down to its leaves if only non-expiring values differ, and is otherwise compared entry by entry.
    fn on_slices(&mut self, peer: NodeId, theirs: &[SliceGroups], state: &mut NodeState) {
        let Some(work) = self.exchanges.get_mut(peer).and_then(|exchange| exchange.work.as_mut())
        else {
            return;
        };
        let partition = work.partition;
        let mut differing: BTreeMap<(NamespaceId, u8), Vec<Slice>> = BTreeMap::new();
        let mut small: VecMap<NamespaceId, Vec<Slice>> = VecMap::new();
        for SliceGroups { namespace, slice, groups } in theirs.iter().take(SLICES_MAX) {
            let place = Place { partition, namespace: *namespace };
            if state.store.trees().root(place, 0).count <= SMALL_TREE_ENTRIES {
                small.entry(*namespace).or_default().push(*slice);
                continue;
            }
            let own = state.store.trees().groups(place, *slice);
            for (group, (own, theirs)) in (0_u8..).zip(own.iter().zip(groups)) {
                if own != theirs {
                    differing.entry((*namespace, group)).or_default().push(*slice);
                }
            }
        }
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let no_room = exchange.terms.no_room;
        let Some(work) = &mut exchange.work else { return };
        // If this node's disk is full, the peer omits the data that this node lacks.
        work.partial |= theirs.len() >= SLICES_MAX || no_room;
        for (namespace, slices) in small {
            let place = Place { partition, namespace };
            work.ranges.push_back(HashRange::of_tree(place, slices));
        }
        for ((namespace, group), slices) in differing {
            let place = Place { partition, namespace };
            if slices == [Slice::NEVER] {
                work.leaves.entry(namespace).or_default().push(group);
            } else {
                work.ranges.push_back(HashRange::of_group(place, group, slices));
            }
        }
        self.go_on(peer, state);
    }

    fn ask_leaves(&mut self, peer: NodeId, namespace: NamespaceId, state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let Some(work) = &mut exchange.work else { return };
        let Some(groups) = work.leaves.remove(&namespace) else { return };
        let place = Place { partition: work.partition, namespace };
        work.asking = Some(namespace);
        let trees = state.store.trees();
        let groups = groups.into_iter().map(|group| (group, trees.leaves(place, group))).collect();
        self.question(peer, ExchangeQuestion::Leaves(place, groups), state);
    }

    fn on_leaves(&mut self, peer: NodeId, differ: &[(u8, u16)], state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let Some(work) = &mut exchange.work else { return };
        let Some(namespace) = work.asking.take() else { return };
        let place = Place { partition: work.partition, namespace };
        for &(group, leaves) in differ.iter().take(GROUPS) {
            work.ranges.extend(HashRange::of_leaves(place, group, leaves));
        }
        self.go_on(peer, state);
    }

    fn on_done(&mut self, peer: NodeId, state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let with = Comparison { peer, is_filled: exchange.peer_filled, terms: exchange.terms };
        let Some(work) = &mut exchange.work else { return };
        work.done = true;
        let partition = work.partition;
        exchange.retries = 0;
        self.found_equal(&with, partition, state);
        self.go_on(peer, state);
    }

    /// Handles an answer from the peer, or from the local replica if an object was sent there.
    pub fn on_exchange_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: Result<Answer, ReplicaError>,
        state: &mut NodeState,
    ) {
        let Some(question) = self.take_question(from, id, state) else { return };
        if !self.is_asked(&question) {
            return;
        }
        let peer = question.peer;
        if let Ok(answer) = &result
            && from == peer
        {
            self.progress(peer, |view| view.bytes += answer.bytes());
        }
        if result.as_ref().is_ok_and(|answer| !answer.is_to(question.step)) {
            return self.end_exchange(peer, Some("its answer does not match the question"), state);
        }
        match (result, question.transfer) {
            (Err(why), Some(transfer)) if self.goes_on_without(peer, &transfer, &why, state) => {
                self.skip(peer, transfer, &why, state);
            }
            (Err(why), _) if is_passing(&why) => {
                self.retry(peer, question.step, &why.to_string(), state);
            }
            (Err(why), _) => self.end_exchange(peer, Some(&why.to_string()), state),
            (Ok(Answer::Begun(at)), None) => {
                state.hear_time(peer, at);
                if let Some(exchange) = self.exchanges.get_mut(peer) {
                    exchange.terms.theirs = at;
                }
                self.go_on(peer, state);
            }
            (Ok(Answer::Passed(passed_ms)), _) => {
                self.exchanges.peer_has_passed(peer, passed_ms);
                self.end_exchange(peer, Some("its clock is ahead"), state);
            }
            (Ok(Answer::Object(more)), Some(transfer)) => {
                self.on_object(peer, transfer, more, state);
            }
            (Ok(Answer::Spans(differ, filled, complete)), None) => {
                self.inherit(peer, &complete, state);
                self.on_spans(peer, &differ, filled, state);
            }
            (Ok(Answer::Slices(slices)), None) => self.on_slices(peer, &slices, state),
            (Ok(Answer::Leaves(groups)), None) => self.on_leaves(peer, &groups, state),
            (Ok(Answer::Entries { present, objects, complete_below }), None) => {
                self.on_entries(peer, &present, objects, complete_below, state);
            }
            (Ok(Answer::EvictionTimes(times)), None) => self.on_eviction_times(peer, &times, state),
            (Ok(Answer::Done), None) => self.on_done(peer, state),
            (Ok(Answer::Bulk { objects, next }), None) => self.on_bulk(peer, objects, next, state),
            (Ok(_), _) => {
                self.end_exchange(peer, Some("its answer does not match the question"), state);
            }
        }
    }
}
