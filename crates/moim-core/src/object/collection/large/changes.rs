//! Joins a state into a copy, given only the state's changes since a *base* that the copy has seen.
//!
//! The copy may have concurrent writes, so ranks mean nothing there. A removed range is named by
//! its first and last element instead. The copy drops the elements in that range that the base has
//! seen. The result equals the join with the whole state.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::super::contents::Elements;
use super::super::head::{Head, Writer};
use super::super::pool::is_pool;
use super::super::tree::Summary;
use super::super::{Collection, Element, encoding};
use super::{Assembly, RowCodec, SequenceEncoder, allows};
use crate::NodeId;
use crate::clock::Hlc;
use crate::codec::{DecodeError, Put, Reader};

/// The difference between a base and a later state.
pub(super) struct NamedChanges {
    base: Head,
    /// The first and the last element of each removed range, without their values.
    removed: Vec<[Element; 2]>,
    /// In storage order.
    added: Vec<Arc<Element>>,
}

/// Returns the first and the last element of each range, without their values.
fn bounds(elements: &Elements, ranges: &[Range<usize>]) -> impl Iterator<Item = [Element; 2]> {
    let identity = move |rank| {
        let element = elements.get(rank).expect("a comparison returns existing ranks");
        Element { id: element.id, ..element.separator() }
    };
    ranges.iter().map(move |ranks| [ranks.start, ranks.end - 1].map(identity))
}

/// Encodes the head of `base` as its difference from `head`, and the removed ranges by name.
pub(super) fn encode_names(base: &Collection, head: &Head, removed: &[Range<usize>]) -> Vec<u8> {
    let lacks = |head: &Head, writer: &Writer| {
        let entry = head.writer(writer.actor);
        entry.is_none_or(|it| Writer { elements: writer.elements, ..*it } != *writer)
    };
    let mut out = Vec::new();
    let mut dropped = base.0.head.clone();
    out.extend(head.writers.iter().map(|it| u8::from(lacks(&dropped, it))));
    dropped.writers.retain(|it| lacks(head, it));
    out.push(u8::from(!dropped.writers.is_empty()));
    if !dropped.writers.is_empty() {
        encoding::put_head(&mut out, &dropped);
    }
    let mut encoder = SequenceEncoder::new();
    for [first, last] in bounds(&base.elements(), removed) {
        out.put_varint(u64::from(first != last));
        encoder.put_next(&mut out, &first);
        if first != last {
            encoder.put_next(&mut out, &last);
        }
    }
    out
}

impl NamedChanges {
    /// Decodes the output of [`encode_names`]. The base must have this digest.
    pub(super) fn decode(
        names: Bytes,
        head: &Head,
        digest: u128,
        added: Vec<Element>,
    ) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(names);
        let mut base = Head { mark: head.mark, writers: Vec::new() };
        for writer in &head.writers {
            if reader.count("flag of a changed writer", 1)? == 0 {
                base.writers.push(*writer);
            }
        }
        if reader.count("flag of dropped writers", 1)? == 1 {
            let dropped = encoding::head(&mut reader)?;
            base = Head { mark: dropped.mark, ..base.union(&dropped) };
        }
        if encoding::digest(&base) != digest {
            return Err(DecodeError::Invalid("base of a delta"));
        }
        let mut codec = RowCodec::new();
        let mut removed = Vec::new();
        while reader.remaining() > 0 {
            let is_long = reader.count("flag of a removed range", 1)? == 1;
            let first = codec.take_next(&mut reader)?;
            let last = if is_long { codec.take_next(&mut reader)? } else { first.clone() };
            removed.push([first, last]);
        }
        Ok(Self { base, removed, added: added.into_iter().map(Arc::new).collect() })
    }

    /// Returns the join of `copy` and `new`, of which only the head is used.
    pub(super) fn merge(
        &self,
        copy: &Collection,
        new: &Collection,
        node: NodeId,
    ) -> Option<Collection> {
        let ours = &copy.0.head;
        let theirs = &new.0.head;
        if !self.applies(copy, new) {
            return None;
        }
        let elements = copy.elements();
        let mut ranges = self.removed_ranges(&elements, ours);
        ranges.extend(self.superseded_ranges(&elements, ours, theirs));
        let ranges = coalesced(ranges);
        let kept = elements.len() - ranges.iter().map(Range::len).sum::<usize>();
        if copy.paged().is_some_and(|it| it.is_large_removal(&elements, kept, || ranges.len())) {
            return None;
        }
        let mut assembly = Assembly::new(copy, Some(copy));
        assembly.remove_ranges(ranges);
        for writer in ours.union(theirs).writers {
            if Some(writer.rank()) > ours.mark {
                assembly.head.put(Writer { elements: 0, ..writer });
            }
        }
        let has_seen = ours.seen();
        for element in &self.added {
            if !has_seen(element.id) && allows(&assembly.head, element) {
                assembly.insert(Arc::clone(element)).ok()?;
            }
        }
        assembly.finish_merge(node)
    }

    fn applies(&self, copy: &Collection, new: &Collection) -> bool {
        let ours = &copy.0.head;
        let theirs = &new.0.head;
        let has_same_base =
            |it: &Writer| ours.writer(it.actor).is_none_or(|own| own.base == it.base);
        copy.has_elements()
            && !copy.is_remnant()
            && ours.covers(&self.base)
            && theirs.covers(&self.base)
            && ours.mark >= theirs.mark
            && theirs.writers.iter().all(has_same_base)
            && !new.succeeds(copy)
            && !copy.succeeds(new)
    }

    /// Returns the ranks of the removed elements. Pages without a concurrent element are not read.
    fn removed_ranges(&self, elements: &Elements, ours: &Head) -> Vec<Range<usize>> {
        let unseen_from = self.first_unseen(ours);
        let has_seen = self.base.seen();
        let mut ranges = Vec::new();
        for [first, last] in &self.removed {
            let mut start = elements.partition_point(|it| it.storage_order(first).is_lt());
            let end = elements.partition_point(|it| it.storage_order(last).is_le());
            if start >= end {
                continue;
            }
            let is_seen = |it: &Summary| unseen_from.is_none_or(|from| it.newest < from);
            elements.search(start..end, is_seen, |rank, element| {
                if !has_seen(element.id) {
                    ranges.push(start..rank);
                    start = rank + 1;
                }
            });
            ranges.push(start..end);
        }
        ranges
    }

    /// Returns the ranks of the elements that only the new state has seen, and that it lacks. For
    /// example, its complete time may have passed an earlier life of the key. The heads usually show
    /// that there are none.
    fn superseded_ranges(
        &self,
        elements: &Elements,
        ours: &Head,
        theirs: &Head,
    ) -> Vec<Range<usize>> {
        let mut times = Vec::new();
        times.extend(self.first_unseen(ours).map(|from| from..=theirs.complete()));
        for writer in theirs.writers.iter().filter(|it| !is_pool(it.actor)) {
            let of_node = ours.writers.iter().filter(|it| it.actor.node == writer.actor.node);
            let newest = of_node.map(|it| it.newest).max().unwrap_or_default();
            times.push(self.first_unseen_of(writer)..=newest.min(writer.newest));
        }
        times.retain(|it| !it.is_empty());
        let mut ranges = Vec::new();
        if times.is_empty() {
            return ranges;
        }
        let base_saw = self.base.seen();
        let they_saw = theirs.seen();
        let is_outside = |summary: &Summary| {
            times.iter().all(|it| summary.newest < *it.start() || summary.oldest > *it.end())
        };
        elements.search(0..elements.len(), is_outside, |rank, element| {
            if !base_saw(element.id)
                && they_saw(element.id)
                && self.added.binary_search_by(|it| it.storage_order(element)).is_err()
            {
                ranges.push(rank..rank + 1);
            }
        });
        ranges
    }

    /// Returns the earliest time at which `head` may have an element that the base has not seen.
    fn first_unseen(&self, head: &Head) -> Option<Hlc> {
        let holders = head.writers.iter().filter(|it| it.elements > 0);
        holders.filter_map(|it| Some(self.first_unseen_of(it)).filter(|at| *at <= it.newest)).min()
    }

    /// The same for one writer. The entry of a pool says nothing about seen writes.
    fn first_unseen_of(&self, writer: &Writer) -> Hlc {
        let entry = self.base.writer(writer.actor).filter(|it| !is_pool(it.actor));
        let seen_until = entry.map_or(Hlc::ZERO, |it| it.newest).max(self.base.complete());
        seen_until.next().max(writer.first)
    }
}

/// Sorts ranges, and joins those that touch.
fn coalesced(mut ranges: Vec<Range<usize>>) -> Vec<Range<usize>> {
    ranges.retain(|it| !it.is_empty());
    ranges.sort_unstable_by_key(|it| it.start);
    ranges.dedup_by(|next, last| {
        let touches = next.start <= last.end;
        if touches {
            last.end = last.end.max(next.end);
        }
        touches
    });
    ranges
}

impl Collection {
    /// Returns the join with `later`, if both have seen `base`. The work depends only on the
    /// difference between `base` and `later`. See [`Self::merge_delta`] for the limits.
    pub fn merge_changes(&self, base: &Self, later: &Self, node: NodeId) -> Option<Self> {
        let old = base.elements();
        let new = later.elements();
        let changes = old.changes_to(&new);
        let named = NamedChanges {
            base: base.0.head.clone(),
            removed: bounds(&old, &changes.removed).collect(),
            added: changes.added.into_iter().cloned().collect(),
        };
        named.merge(self, later, node)
    }
}
