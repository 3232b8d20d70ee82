//! Merges and copies collections in steps of bounded size.
//!
//! The result grows in a [`PagedDraft`], which no reader sees. The caller *spills* a draft that gets too large for memory:
//! it writes the draft as a staged version, which no stub names yet.

use std::collections::VecDeque;
use std::sync::Arc;

use super::super::head::{Head, Rank, Writer};
use super::super::large::allows;
use super::super::pool::is_pool;
use super::super::tree::{Diff, Difference, Summary, Tree, writer_hash};
use super::super::{Collection, Element, Outline, Size};
use super::volume::Pin;
use super::{Allowance, Lineage, Miss, PageWrites, Paged, PagedVersion, Rule, Volume};
use crate::object::{Header, JoinError};

/// The work of passing an element or a subtree without changing it, as a number of bytes.
pub(super) const VISIT_BYTES: u64 = 16;

/// A turn has about this many steps.
const STEPS_PER_TURN: u64 = 32;

/// A join may load pages of this many times [`Shape::turn_bytes`](super::Shape::turn_bytes).
const JOIN_LOADS: u64 = 8;

/// The elements of a state that is being built.
#[derive(Debug)]
pub struct PagedDraft {
    lineage: Lineage,
    /// Only this draft uses the pages from this id on.
    private_id: u64,
    /// The work so far, as the memory of the elements that were handled.
    pub work_bytes: u64,
    /// The work of one step. Each step updates the indexes, so larger ones are cheaper.
    step_bytes: u64,
}

pub(crate) fn work_of(element: &Element) -> u64 {
    Size { elements: 1, bytes: element.bytes() }.memory_bytes()
}

impl PagedDraft {
    pub(crate) fn new(base: PagedVersion) -> Self {
        Self::of(Paged::of(base).lineage)
    }

    fn of(lineage: Lineage) -> Self {
        let step_bytes = lineage.base.shape().turn_bytes.div_ceil(STEPS_PER_TURN);
        Self { private_id: lineage.base.position().next_id, lineage, work_bytes: 0, step_bytes }
    }

    /// Returns the version that it has changed.
    pub fn base(&self) -> &PagedVersion {
        &self.lineage.base
    }

    /// Whether it differs from that version.
    pub fn is_changed(&self) -> bool {
        !self.elements().is_same(&self.base().trees.elements)
    }

    /// Writes the changes as the next version. The base must be the last version of its volume.
    pub fn spill(&mut self, writes: &mut PageWrites) {
        let Lineage { base, known, .. } = &self.lineage;
        let (pages, collected) = (base.encode_next(known), base.position().collected);
        self.lineage =
            Paged::of(base.write_next(pages, collected, self.private_id, writes)).lineage;
    }

    /// Frees the memory of its pages, unless it has changes.
    pub fn unload(&mut self) {
        if !self.is_changed() {
            self.lineage = Paged::of(self.base().unloaded()).lineage;
        }
    }

    pub(super) fn elements(&self) -> &Tree {
        &self.lineage.known.elements
    }

    pub(super) fn step_bytes(&self) -> u64 {
        self.step_bytes
    }

    /// Ends a step. After a miss the draft is unchanged.
    pub(super) fn set(&mut self, elements: &Tree, work_bytes: u64) {
        self.lineage.known = Arc::new(self.lineage.known.with_elements(elements));
        self.work_bytes += work_bytes;
    }

    /// Adds elements after the last one. After a miss the draft is unchanged.
    pub(crate) fn append(&mut self, added: &[Arc<Element>]) {
        let mut elements = self.elements().clone();
        for element in added {
            elements.insert(elements.len(), Arc::clone(element));
        }
        self.set(&elements, 0);
    }

    /// Returns the collection, unless the head lacks a writer. A merge has no `outline` yet, and its head is pruned.
    pub(in crate::object::collection) fn finish(
        &self,
        mut head: Head,
        outline: Option<Outline>,
    ) -> Option<Collection> {
        self.lineage.known.count_into(&mut head).then_some(())?;
        let outline = outline.unwrap_or_else(|| {
            head.prune();
            Paged::new(self.elements().clone(), self.lineage.clone()).outline()
        });
        Some(Collection::derived(
            head,
            outline,
            self.elements().clone(),
            Some(self.lineage.clone()),
            false,
        ))
    }
}

/// One pass over the differences between two trees. From its position on, the draft still equals `old`.
#[derive(Debug)]
struct Pass {
    old: Tree,
    new: Tree,
    ranks: (usize, usize),
    /// The heads of the two trees if they are merged. Otherwise the draft becomes `new`.
    heads: Option<(Head, Head)>,
}

/// Returns whether a head has seen the writes of a subtree, if its summary shows that it has seen all or none.
fn has_seen_all(head: &Head, summary: &Summary) -> Option<bool> {
    let writer = head.writers.iter().find(|it| writer_hash(it.actor) == summary.writer);
    // Only the periods tell which of the recent writes to a pool the head has seen.
    if writer.is_some_and(|it| is_pool(it.actor)) {
        return (summary.newest <= head.complete()).then_some(true);
    }
    let until = writer.map_or_default(|it| it.newest).max(head.complete());
    if summary.newest <= until {
        return Some(true);
    }
    (summary.writer != 0 && summary.oldest > until).then_some(false)
}

impl Pass {
    /// Returns whether the pass has ended. `head` is that of the result.
    fn step(&mut self, draft: &mut PagedDraft, head: &Head) -> bool {
        let (mut elements, mut work_bytes) = (draft.elements().clone(), 0);
        let seen = self.heads.as_ref().map(|(ours, theirs)| (ours.seen(), theirs.seen()));
        let mut diff = Diff::new(&self.old, &self.new, self.ranks);
        while work_bytes < draft.step_bytes() {
            let ranks = diff.ranks();
            let at = elements.len() - (self.old.len() - ranks.0);
            work_bytes += VISIT_BYTES;
            let removed = match diff.next() {
                None => break,
                Some(Difference::None) => continue,
                Some(Difference::Added(element)) => {
                    if seen
                        .as_ref()
                        .is_none_or(|(we_saw, _)| !we_saw(element.id) && allows(head, element))
                    {
                        elements.insert(at, Arc::clone(element));
                    }
                    work_bytes += work_of(element);
                    continue;
                }
                Some(Difference::Removed(element)) => element,
                Some(Difference::RemovedAll(tree)) => {
                    match self
                        .heads
                        .as_ref()
                        .map_or(Some(true), |(_, theirs)| has_seen_all(theirs, tree.summary()))
                    {
                        Some(false) => continue,
                        Some(true) if tree.summary().is_cheap_to_remove() => {
                            elements.cut(at..at + tree.len());
                            continue;
                        }
                        _ => diff = Diff::new(&self.old, &self.new, (ranks.0 + 1, ranks.1)),
                    }
                    tree.get(0).expect("a subtree is not empty")
                }
            };
            if seen.as_ref().is_none_or(|(_, they_saw)| they_saw(removed.id))
                || !Rule::MergeKeepsUnseen.holds()
            {
                elements.remove(at);
            }
            work_bytes += work_of(removed);
        }
        draft.set(&elements, work_bytes);
        self.ranks = diff.ranks();
        self.ranks == (self.old.len(), self.new.len())
    }
}

/// A merge or a copy in progress.
#[derive(Debug)]
pub struct Rebuild {
    /// The result so far.
    pub draft: PagedDraft,
    passes: VecDeque<Pass>,
    /// The rank from which the draft may have elements that a deletion has outranked.
    unfiltered: Option<usize>,
    head: Head,
    outline: Option<Outline>,
    /// Keeps the pages of the inputs on disk.
    inputs: Vec<(Arc<Volume>, Arc<Pin>)>,
}

fn pin_of(version: &PagedVersion) -> (Arc<Volume>, Arc<Pin>) {
    (Arc::clone(&version.volume), Arc::clone(&version.pin))
}

impl Rebuild {
    /// Starts to turn `start` into `state`, which must have its elements.
    pub fn copy(start: PagedVersion, state: &Collection) -> Self {
        Self::from_draft(PagedDraft::new(start), state)
    }

    fn from_draft(draft: PagedDraft, state: &Collection) -> Self {
        let pass = Pass {
            old: draft.elements().clone(),
            new: state.elements(),
            ranks: (0, 0),
            heads: None,
        };
        Self {
            inputs: state.base_version().into_iter().chain([draft.base()]).map(pin_of).collect(),
            draft,
            passes: [pass].into(),
            unfiltered: None,
            head: state.whole().0.head.clone(),
            outline: Some(state.0.outline),
        }
    }

    /// Continues a copy of `copied` with a `later` state. Both must be in memory, and the work depends on their difference.
    pub fn follow(&mut self, copied: &Collection, later: &Collection) {
        let (old, new) = (copied.elements(), later.elements());
        self.passes.push_back(Pass { old, new, ranks: (0, 0), heads: None });
        (self.head, self.outline) = (later.whole().0.head.clone(), Some(later.0.outline));
    }

    /// Also merges a concurrent string, deletion or collection into the copy. A collection must have its elements.
    #[must_use]
    pub fn merging(mut self, other: &Header) -> Self {
        let (ours, old) = (self.head.clone(), self.passes[0].new.clone());
        match other {
            Header::Collection(other) => {
                let other = other.mergeable();
                self.head = ours.union(&other.0.head);
                self.inputs.extend(other.base_version().map(pin_of));
                let heads = Some((ours.clone(), other.0.head.clone()));
                self.passes.push_back(Pass { old, new: other.elements(), ranks: (0, 0), heads });
            }
            Header::Lww(version) => self.head.mark = ours.mark.max(Some(Rank::of(version))),
            Header::Siblings(_) => unreachable!("siblings do not merge with a collection"),
        }
        let mark = self.head.mark;
        self.head.writers.retain(|writer| Some(writer.rank()) > mark);
        // A refreshed element ranks below its own time, so only a higher base proves that it stays.
        let is_above_mark = |it: &Writer| mark.is_none_or(|mark| it.base > mark.base);
        let keeps_all = |own: &Writer| {
            let writer = self.head.writer(own.actor).filter(|it| it.base == own.base);
            own.elements == 0 || writer.is_some_and(|it| mark == ours.mark || is_above_mark(it))
        };
        self.unfiltered =
            (!ours.writers.iter().all(keeps_all) && Rule::DeletionFilters.holds()).then_some(0);
        Self { outline: None, ..self }
    }

    /// Does one step, and returns the result after the last. This must run in an attempt, and may be repeated after a miss.
    pub fn step(&mut self) -> Option<Collection> {
        if let Some(pass) = self.passes.front_mut() {
            if pass.step(&mut self.draft, &self.head) {
                self.passes.pop_front();
            }
        } else if let Some(start) = self.unfiltered {
            self.filter(start);
        } else {
            return Some(
                self.draft
                    .finish(self.head.clone(), self.outline)
                    .unwrap_or_else(|| Miss::Unreadable.raise()),
            );
        }
        None
    }

    /// Does all steps, unless they are more work than `bytes_max`. This must run in an attempt.
    pub fn finish_within(mut self, bytes_max: u64) -> Collection {
        self.draft.step_bytes = self.draft.step_bytes.max(bytes_max / STEPS_PER_TURN);
        while self.draft.work_bytes <= bytes_max {
            if let Some(result) = self.step() {
                return result;
            }
        }
        Miss::TooLarge.raise()
    }

    /// Frees the memory of the inputs' pages.
    pub fn unload_inputs(&mut self) {
        for pass in &mut self.passes {
            (pass.old, pass.new) = (pass.old.unloaded(), pass.new.unloaded());
        }
    }

    fn filter(&mut self, mut rank: usize) {
        let (mut elements, mut work_bytes) = (self.draft.elements().clone(), 0);
        while work_bytes < self.draft.step_bytes()
            && let Some(element) = elements.get(rank)
        {
            work_bytes += work_of(element);
            if allows(&self.head, element) {
                rank += 1;
            } else {
                elements.remove(rank);
            }
        }
        self.draft.set(&elements, work_bytes);
        self.unfiltered = (rank < elements.len()).then_some(rank);
    }
}

impl Collection {
    /// Merges a concurrent object into this paged collection, if that fits into one turn.
    pub(crate) fn merge_paged(&self, other: &Header) -> Result<Self, JoinError> {
        let lineage = self.paged().expect("the caller has checked that it is paged").lineage();
        let bytes_max = lineage.base.shape().turn_bytes;
        let merge = || {
            Rebuild::from_draft(PagedDraft::of(lineage), self)
                .merging(other)
                .finish_within(bytes_max)
        };
        Allowance::blocking(JOIN_LOADS * bytes_max).attempt(merge).or(Err(JoinError::NeedsElements))
    }
}
