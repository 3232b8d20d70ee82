//! Removes many elements from paged contents in the background (see `paged/background`).
//!
//! The program runs again when the job has ended, and its other changes may differ in that run. So the job works on the
//! contents as they were read, and each run repeats its own changes on the result. That result is also the start for the
//! program's next large removal.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::super::paged::{Memo, Miss, may_defer};
use super::super::revise::pairs;
use super::super::sum;
use super::super::tree::is_same_key;
use super::indexes::score_rank;
use super::{Contents, Delta, Element, Elements, Key, Kind, PagedOrigin, find, ranks_with};
use crate::clock::Actor;

/// A job is replaced this often by one for other elements. A script may choose other elements in every run.
const REPLACEMENTS_MAX: usize = 3;

/// A result still serves a range of scores that has grown by this part, as a range that ends at the current time does.
const GROWTH_PART: usize = 16;

/// The elements that a command removes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Selection {
    ScoreRanks(Range<usize>),
    Ranks(Arc<[usize]>),
    Names(Arc<[Bytes]>),
}

/// The background removal from one state.
#[derive(Debug, Default)]
pub(super) struct Trims {
    /// The contents of that state. They lack their origin, because that reference would be a cycle.
    start: OnceLock<Contents>,
    result: Memo<Selection, Contents>,
    was_postponed: AtomicBool,
    replacements: AtomicUsize,
}

impl Trims {
    /// Returns the selection for the job, which may be a little less than the wanted one.
    fn choose(&self, wanted: &Selection) -> Selection {
        match (self.result.input(), wanted) {
            (Some(Selection::ScoreRanks(known)), Selection::ScoreRanks(all))
                if all.start == known.start
                    && (known.end..=known.end + known.len() / GROWTH_PART).contains(&all.end) =>
            {
                return Selection::ScoreRanks(known);
            }
            (Some(known), _)
                if known != *wanted
                    && self.replacements.fetch_add(1, Relaxed) < REPLACEMENTS_MAX =>
            {
                self.result.clear();
            }
            _ => {}
        }
        wanted.clone()
    }
}

/// The large removals of a write, already applied to the stored elements.
#[derive(Debug)]
pub(in crate::object::collection) struct Trim {
    /// The removals.
    pub(crate) delta: Delta,
    /// The stored elements that remain.
    pub(crate) kept: Elements,
    /// The number of touched elements of each writer.
    pub(crate) removed: BTreeMap<Actor, usize>,
    /// The elements of the touched keys that are numbers or were incremented. They may need receipts.
    pub(crate) numbers: Vec<Arc<Element>>,
}

impl Trim {
    fn of(delta: Delta) -> Self {
        let (mut kept, mut finger) = (delta.stored.clone(), delta.stored.finger());
        let ranks: Vec<_> =
            delta.touched.iter().flat_map(|it| finger.ranks_with(it.key())).collect();
        let (mut removed, mut elements) = (BTreeMap::new(), Vec::with_capacity(ranks.len()));
        kept.remove_ranks(&ranks, |element| {
            *removed.entry(element.id.actor).or_default() += 1;
            elements.push(Arc::clone(element));
        });
        for (first, last) in delta.cuts.iter().flat_map(pairs) {
            kept.cut(find(&kept, first.key()).0..kept.rank_after(last.key()));
        }
        // The tree keeps its summaries, so the write need not compute them.
        kept.summary();
        let is_number = |it: &Arc<Element>| {
            it.is_incremented()
                || (it.kind() == Some(Kind::Hash) && sum::number(it.value()).is_some())
        };
        let numbers = elements.chunk_by(is_same_key).filter(|all| all.iter().any(is_number));
        Self { delta, kept, removed, numbers: numbers.flatten().cloned().collect() }
    }
}

impl Contents {
    /// Makes these contents the start of background removals, unless they have changes.
    pub(in crate::object::collection) fn start_trims(&self) {
        if let Some((origin, delta)) = self.origin.as_ref().zip(self.delta.as_ref())
            && delta.touched.len() == 0
            && delta.cuts.is_none()
        {
            origin.trims.start.get_or_init(|| Self { origin: None, ..self.clone() });
        }
    }

    /// Removes `count` elements in a background job. Returns `None` if the caller must remove them itself.
    pub(super) fn trim(&mut self, count: usize, select: impl FnOnce() -> Selection) -> Option<()> {
        let (origin, delta) = self.origin.as_ref().zip(self.delta.as_ref())?;
        let (trims, base) = (&origin.trims, &origin.lineage.base);
        if !base.removes_in_background(count)
            || delta.cuts.is_some()
            || delta.stored.summary().has_several_kinds()
            || !ranks_with(&delta.stored, Key::Restart).is_empty()
        {
            return None;
        }
        let start = Self { origin: self.origin.clone(), ..trims.start.get()?.clone() };
        // If an earlier program has made changes, this one starts the next step, and a job on this state would be wasted.
        if (self.changes > 0 || self.is_renamed)
            && may_defer()
            && !trims.was_postponed.swap(true, Relaxed)
        {
            Miss::Later.raise();
        }
        let selection = select();
        let wanted = self.selection_in(&start, &selection, &delta.touched)?;
        let chosen = trims.choose(&wanted);
        let input = chosen.clone();
        let mut next = trims.result.get(base, chosen.clone(), move || start.trimmed(&input))?;
        if let (Selection::ScoreRanks(done), Selection::ScoreRanks(all)) = (chosen, wanted) {
            next.remove_by_score_now(all.start..all.end - done.len());
        }
        self.repeat_changes(&mut next, &selection, &delta.touched);
        let Self { elements, by_score, bytes, expiring, origin, delta: removals, .. } = next;
        let Delta { adds_elements, sets_deadline, .. } = *delta;
        let delta = Some(Delta { adds_elements, sets_deadline, ..removals? });
        let changes = self.changes + (self.len() - elements.len()) as u64;
        *self =
            Self { elements, by_score, bytes, expiring, delta, origin, changes, ..self.clone() };
        Some(())
    }

    /// Selects the same elements in the contents `start`, which differ from these only in the `touched` keys.
    fn selection_in(
        &self,
        start: &Self,
        selection: &Selection,
        touched: &Elements,
    ) -> Option<Selection> {
        Some(match selection {
            Selection::ScoreRanks(ranks) => {
                let (own, index) = (self.score_index(), start.score_index());
                let (first, last) = own.get(ranks.start).zip(own.get(ranks.end - 1))?;
                let end = index.partition_point(|it| it.score_order(last).is_le());
                Selection::ScoreRanks(score_rank(index, first)..end)
            }
            Selection::Ranks(ranks) => {
                let places = |it: &Arc<Element>| {
                    (ranks_with(&self.elements, it.key()), start.elements.rank_after(it.key()))
                };
                let places: Vec<_> =
                    std::iter::once((0..0, 0)).chain(touched.iter().map(places)).collect();
                let translate = |&rank: &usize| {
                    let (own, end) =
                        &places[places.partition_point(|(own, _)| own.start <= rank) - 1];
                    Some(end + rank.checked_sub(own.end)?)
                };
                Selection::Ranks(ranks.iter().filter_map(translate).collect())
            }
            Selection::Names(_) => selection.clone(),
        })
    }

    /// Does the work of the job.
    fn trimmed(mut self, selection: &Selection) -> Self {
        if let Some(earlier) = self.delta.as_mut().and_then(|it| it.trim.take()) {
            self.delta = Some(earlier.delta.clone());
        }
        match selection {
            Selection::ScoreRanks(ranks) => self.remove_by_score_now(ranks.clone()),
            Selection::Ranks(ranks) => self.remove_ranks_now(ranks),
            Selection::Names(names) => {
                let rank_of = |name: &Bytes| {
                    let rank = self.rank_from(name);
                    (self.at(rank)?.name() == name).then_some(rank)
                };
                let mut ranks: Vec<_> = names.iter().filter_map(rank_of).collect();
                ranks.sort_unstable();
                ranks.dedup();
                self.remove_ranks_now(&ranks);
            }
        }
        self.delta = self.delta.map(|removals| {
            let unchanged = Delta::of(removals.stored.clone());
            Delta { trim: Some(Arc::new(Trim::of(removals))), ..unchanged }
        });
        self.origin =
            self.origin.map(|it| Arc::new(PagedOrigin::new(it.lineage.clone(), it.digest)));
        self.start_trims();
        self
    }

    /// Gives the `touched` keys of `next` the elements that they have in these contents, unless those are selected.
    fn repeat_changes(&self, next: &mut Self, selection: &Selection, touched: &Elements) {
        for key in touched.iter().map(|it| it.key()) {
            let (rank, element) = find(&self.elements, key);
            let is_selected = |it: &Element| match selection {
                Selection::ScoreRanks(ranks) => {
                    it.is_indexed() && ranks.contains(&score_rank(self.score_index(), it))
                }
                Selection::Ranks(ranks) => ranks.binary_search(&rank).is_ok(),
                Selection::Names(_) => false,
            };
            if let Some(element) = element.filter(|it| !is_selected(it)) {
                next.put_pending(Element::clone(element));
            } else if let (rank, Some(_)) = find(&next.elements, key) {
                next.remove_at(rank);
            }
        }
        if let Selection::Names(names) = selection {
            let is_touched = |name: &&Bytes| {
                let rank = touched.partition_point(|it| it.name() < *name);
                touched.get(rank).is_some_and(|it| it.name() == *name)
            };
            for name in names.iter().filter(is_touched) {
                next.remove(name);
            }
        }
    }
}
