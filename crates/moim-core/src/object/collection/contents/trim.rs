//! Removes a long range of scores from a paged sorted set in the background (see `paged/background`).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::super::paged::{BACKGROUND_REMOVALS_MIN, Miss};
use super::super::revise::pairs;
use super::super::tree::is_same_key;
use super::{Contents, Delta, Element, Elements, Key, Kind, find, ranks_with};
use crate::clock::Actor;

/// The first removal of a write, already applied to the stored elements.
#[derive(Debug)]
pub(in crate::object::collection) struct Trim {
    /// The removal. It has either touched elements or cuts.
    pub(crate) delta: Delta,
    /// The stored elements that remain.
    pub(crate) kept: Elements,
    /// The number of touched elements of each writer.
    pub(crate) removed: BTreeMap<Actor, usize>,
    /// The elements of the touched members that were incremented. They may need receipts.
    pub(crate) incremented: Vec<Arc<Element>>,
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
        let members = elements.chunk_by(is_same_key);
        let incremented = members.filter(|all| all.iter().any(|it| it.is_incremented()));
        Self { delta, kept, removed, incremented: incremented.flatten().cloned().collect() }
    }
}

impl Contents {
    /// Returns the contents without these ranks in the order of scores, or `None` if the caller must remove them itself.
    pub(super) fn trimmed_in_background(&self, score_ranks: Range<usize>) -> Option<Self> {
        let (origin, delta) = self.origin.as_ref().zip(self.delta.as_ref())?;
        if self.kind != Kind::SortedSet
            || score_ranks.len() < BACKGROUND_REMOVALS_MIN
            || !origin.lineage.base.has_background()
            || delta.stored.summary().has_several_kinds()
            || !ranks_with(&delta.stored, Key::Restart).is_empty()
        {
            return None;
        }
        if self.changes > 0 || self.is_renamed {
            // If an earlier program has made the changes, this one starts the next step.
            if !origin.has_postponed_trim.swap(true, Relaxed) {
                Miss::Later.raise();
            }
            return None;
        }
        let mut contents = self.clone();
        let trimmed = origin.trim.get(&origin.lineage.base, score_ranks.clone(), move || {
            contents.remove_by_score(score_ranks);
            let delta = contents.delta.take().map(|removal| {
                let unchanged = Delta::of(removal.stored.clone());
                Delta { trim: Some(Arc::new(Trim::of(removal))), ..unchanged }
            });
            // The origin keeps this result, so a reference to it would be a cycle.
            Self { delta, origin: None, ..contents }
        })?;
        Some(Self { origin: self.origin.clone(), ..trimmed })
    }
}
