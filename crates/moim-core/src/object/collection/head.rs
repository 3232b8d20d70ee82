//! The head of a collection: a summary of all writes that the collection has seen.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use super::element::{Element, WriteId};
use super::pool::is_pool;
use super::tree::{Tree, writer_hash};
use crate::clock::{Actor, Hlc};
use crate::object::Stamp;
use crate::object::version::Moment;
pub(super) use crate::object::version::Rank;

/// One node in one epoch. Each of its writes has seen all of its earlier writes. See `pool` for the exception.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Writer {
    pub(super) actor: Actor,
    /// The base of all its writes.
    pub(super) base: Stamp,
    /// The times of its first and latest write.
    pub(super) first: Hlc,
    pub(super) newest: Hlc,
    /// Its latest write had seen every write to the key up to this time. It is less than `newest`.
    pub(super) complete: Hlc,
    /// If its latest write was a refresh, the last change of the collection that it had seen.
    pub(super) changed: Option<Moment>,
    /// The number of its elements in the collection. It is not encoded.
    pub(super) elements: usize,
}

impl Writer {
    /// Returns the rank of its write at `time`. `changed` is set for a refresh.
    fn rank_at(&self, time: Hlc, changed: Option<Moment>) -> Rank {
        let own = WriteId { time, actor: self.actor }.stamp();
        Rank { base: self.base, changed: changed.unwrap_or_else(|| own.moment()), own }
    }

    pub(super) fn rank(&self) -> Rank {
        self.rank_at(self.newest, self.changed)
    }

    /// Whether a collection with this mark can hold an element that the writer added at `time`.
    pub(super) fn could_add(&self, time: Hlc, changed: Option<Moment>, mark: Option<Rank>) -> bool {
        time <= self.newest && Some(self.rank_at(time, changed)) > mark
    }

    /// Whether a collection with this mark can hold this element of the writer.
    pub(super) fn could_hold(&self, element: &Element, mark: Option<Rank>) -> bool {
        self.could_add(element.id.time, element.inherited_change(), mark)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Head {
    /// The highest version that the collection has met. It has removed all writes of a lower rank.
    pub(super) mark: Option<Rank>,
    /// Sorted by actor.
    pub(super) writers: Vec<Writer>,
}

impl Head {
    pub(super) fn position(&self, actor: Actor) -> Result<usize, usize> {
        self.writers.binary_search_by_key(&actor, |writer| writer.actor)
    }

    pub(super) fn writer(&self, actor: Actor) -> Option<&Writer> {
        self.position(actor).ok().map(|at| &self.writers[at])
    }

    /// Adds a writer, or replaces it and keeps its number of elements. Returns its position.
    pub(super) fn put(&mut self, writer: Writer) -> usize {
        match self.position(writer.actor) {
            Ok(at) => {
                self.writers[at] = Writer { elements: self.writers[at].elements, ..writer };
                at
            }
            Err(at) => {
                self.writers.insert(at, writer);
                at
            }
        }
    }

    /// Returns the time up to which the collection has seen every write.
    pub(super) fn complete(&self) -> Hlc {
        self.writers.iter().map(|writer| writer.complete).max().unwrap_or_default()
    }

    /// Returns a function that tells whether the collection has seen a write.
    pub(super) fn seen(&self) -> impl Fn(WriteId) -> bool {
        let complete = self.complete();
        move |id| {
            id.time <= complete
                || if is_pool(id.actor) {
                    self.has_period_for(id)
                } else {
                    self.writer(id.actor).is_some_and(|writer| id.time <= writer.newest)
                }
        }
    }

    /// Returns the highest base, change and stamp, which may belong to different writers.
    pub(super) fn rank(&self) -> Rank {
        let highest = |a: Rank, b: Rank| Rank {
            base: a.base.max(b.base),
            changed: a.changed.max(b.changed),
            own: a.own.max(b.own),
        };
        self.writers.iter().map(Writer::rank).reduce(highest).expect("a collection has a writer")
    }

    /// Whether this head has seen every write that `other` has seen.
    pub(super) fn covers(&self, other: &Self) -> bool {
        let seen = self.seen();
        self.mark >= other.mark
            && self.complete() >= other.complete()
            && other
                .writers
                .iter()
                .all(|writer| seen(WriteId { time: writer.newest, actor: writer.actor }))
    }

    /// Whether this head's mark has removed every write of `other`, and `other` cannot have seen any of this head's.
    pub(super) fn replaces(&self, other: &Self) -> bool {
        let complete = other.complete();
        self.mark >= other.mark
            && other.writers.iter().all(|writer| Some(writer.rank()) <= self.mark)
            && self.writers.iter().all(|it| it.first > complete && other.writer(it.actor).is_none())
    }

    /// Returns the higher mark, and the later state of each writer.
    pub(super) fn union(&self, other: &Self) -> Self {
        let mut writers = [&self.writers[..], &other.writers].concat();
        writers.sort_by_key(|writer| (writer.actor, Reverse((writer.base, writer.newest))));
        writers.dedup_by(|earlier, later| {
            let is_same = earlier.actor == later.actor;
            // A write to a pool need not have seen the earlier ones.
            if is_same && earlier.newest < later.newest {
                later.changed = later.changed.map(|it| it.max(earlier.rank().changed));
            }
            is_same
        });
        Self { mark: self.mark.max(other.mark), writers }
    }

    /// Records that an element of this writer was removed. A stub's head may not list the writer any more.
    pub(super) fn uncount(&mut self, actor: Actor) {
        if let Ok(at) = self.position(actor) {
            self.writers[at].elements -= 1;
        }
    }

    /// Records that the elements with these ranks are removed.
    pub(super) fn uncount_range(&mut self, elements: &Tree, ranks: Range<usize>) {
        self.change_counts(elements, ranks, |count, removed| *count -= removed);
    }

    /// Counts the elements of each writer again.
    pub(super) fn recount(&mut self, elements: &Tree) {
        self.clear_counts();
        self.change_counts(elements, 0..elements.len(), |count, found| *count += found);
    }

    fn change_counts(
        &mut self,
        elements: &Tree,
        ranks: Range<usize>,
        change: fn(&mut usize, usize),
    ) {
        if ranks.is_empty() {
            return;
        }
        let mut counts: BTreeMap<_, _> =
            self.writers.iter_mut().map(|it| (writer_hash(it.actor), &mut it.elements)).collect();
        elements.count_writers(ranks, |writer, found| {
            counts.entry(writer).and_modify(|count| change(count, found));
        });
    }

    pub(super) fn clear_counts(&mut self) {
        self.writers.iter_mut().for_each(|writer| writer.elements = 0);
    }

    /// Drops the writers that hold no element and whose writes are covered by the complete time.
    pub(super) fn prune(&mut self) {
        let complete = self.complete();
        self.writers.retain(|writer| writer.elements > 0 || writer.newest > complete);
    }
}
