//! Removes many elements at once.
//!
//! Removing one element searches several trees. A removal of many elements makes one pass over each tree instead. A range
//! of a paged list or stream is not even read. If a paged sorted set keeps few members, only those are visited.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::super::tree::{Edit, is_many, keeps_few};
use super::indexes::score_rank;
use super::trim::Selection;
use super::{Contents, Element, Elements, Kind, find};

/// Up to this many elements are removed one by one.
const REMOVED_SINGLY_MAX: usize = 16;

/// Cutting around a kept member takes about this many times as long as visiting it.
const SCATTERED_COST: usize = 4;

impl Contents {
    /// Removes the elements with these ranks. Ranks beyond the end are ignored.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        let ranks = ranks.start..ranks.end.min(self.len());
        if self.is_paged()
            && ranks.len() > 2
            && !self.elements.summary_of(ranks.clone()).has_indexed()
        {
            return self.cut(ranks);
        }
        self.remove_ranks(&ranks.collect::<Vec<_>>());
    }

    /// Removes a range of a paged collection without reading it. The caller updates the index of scores.
    pub(super) fn cut(&mut self, ranks: Range<usize>) {
        let Some(delta) = self.delta.as_mut().filter(|_| !ranks.is_empty()) else { return };
        delta.removes_elements = true;
        let cuts = delta.cuts.get_or_insert_default();
        for end in
            [ranks.start, ranks.end - 1].into_iter().filter_map(|rank| self.elements.get(rank))
        {
            cuts.insert(cuts.len(), Arc::clone(end));
        }
        self.bytes = self.bytes.saturating_sub(self.elements.summary_of(ranks.clone()).bytes);
        self.changes += 1;
        self.elements.cut(ranks);
    }

    /// Removes a range that a command on another node has cut. A sorted set then keeps few members, so its index is
    /// built again from those.
    pub(super) fn repeat_cut(&mut self, ranks: Range<usize>) {
        if self.is_paged() && self.kind == Kind::SortedSet {
            self.cut(ranks);
            self.by_score = Arc::default();
        } else {
            self.remove_range(ranks);
        }
    }

    /// Removes a range of scores from a paged sorted set, by cutting out the gaps between the other members.
    fn cut_by_score(&mut self, score_ranks: Range<usize>) {
        let mut index = self.score_index().clone();
        index.cut(score_ranks);
        let mut kept: Vec<usize> = index.iter().map(|it| self.rank_from(it.name())).collect();
        kept.sort_unstable();
        let mut end = self.len();
        for rank in kept.into_iter().rev() {
            self.cut(rank + 1..end);
            end = rank;
        }
        self.cut(0..end);
        self.by_score = Arc::new(index.into());
    }

    /// Removes the elements with these ranks, which must ascend and exist.
    pub fn remove_ranks(&mut self, ranks: &[usize]) {
        if self.trim(ranks.len(), || Selection::Ranks(ranks.into())).is_none() {
            self.remove_ranks_now(ranks);
        }
    }

    /// Removes the fields or members with these names, and returns the number of those that existed.
    pub fn remove_names<'a>(
        &mut self,
        names: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
    ) -> usize {
        let before = self.len();
        let select = || Selection::Names(names.clone().map(Bytes::copy_from_slice).collect());
        if self.trim(names.len(), select).is_none() {
            for name in names {
                self.remove(name);
            }
        }
        before - self.len()
    }

    pub(super) fn remove_ranks_now(&mut self, ranks: &[usize]) {
        if ranks.len() <= REMOVED_SINGLY_MAX {
            for &rank in ranks.iter().rev() {
                self.remove_at(rank);
            }
            return;
        }
        let removed = self.take(ranks);
        if let Some(index) = Arc::make_mut(&mut self.by_score).get_mut() {
            let indexed: Vec<_> = removed.iter().filter(|it| it.is_indexed()).collect();
            if self.origin.is_none() && is_many(indexed.len(), index.len()) {
                self.by_score = Arc::default();
            } else if self.origin.is_some() {
                for element in &indexed {
                    index.edit_index(&Edit::removing(Arc::new(element.separator())), indexed.len());
                }
            } else {
                let mut ranks: Vec<_> = indexed.iter().map(|it| score_rank(index, it)).collect();
                ranks.sort_unstable();
                index.remove_ranks(&ranks, |_| {});
            }
        }
        self.note_removed(removed);
    }

    /// Removes the elements that have these ranks in the order of scores.
    pub fn remove_by_score(&mut self, score_ranks: Range<usize>) {
        let ranks = score_ranks.start..score_ranks.end.min(self.score_index().len());
        if self.trim(ranks.len(), || Selection::ScoreRanks(ranks.clone())).is_none() {
            self.remove_by_score_now(ranks);
        }
    }

    pub(super) fn remove_by_score_now(&mut self, score_ranks: Range<usize>) {
        let index = self.score_index();
        if self.is_paged()
            && self.kind == Kind::SortedSet
            && keeps_few(self.len(), SCATTERED_COST * (self.len() - score_ranks.len()))
        {
            return self.cut_by_score(score_ranks);
        }
        let chosen = index.range(score_ranks.clone());
        let ranks = if !self.is_paged()
            && is_many(score_ranks.len(), self.len())
            && let (Some(first), Some(last)) = (chosen.clone().next(), chosen.clone().next_back())
        {
            let is_chosen = |it: &Element| {
                it.is_indexed() && it.score_order(first).is_ge() && it.score_order(last).is_le()
            };
            let ranked = self.elements.iter().enumerate();
            ranked.filter(|(_, it)| is_chosen(it)).map(|(rank, _)| rank).collect()
        } else {
            let (mut names, mut finger): (Vec<&[u8]>, _) =
                (chosen.map(|it| &it.name()[..]).collect(), self.elements.finger());
            names.sort_unstable();
            names
                .into_iter()
                .map(|name| finger.partition_point(|it| &it.name()[..] < name))
                .collect::<Vec<_>>()
        };
        if ranks.len() <= REMOVED_SINGLY_MAX {
            return self.remove_ranks_now(&ranks);
        }
        let removed = self.take(&ranks);
        if let Some(index) = Arc::make_mut(&mut self.by_score).get_mut() {
            index.cut(score_ranks);
        }
        self.note_removed(removed);
    }

    /// Removes elements from the tree and from the counts. Returns them in the order of their keys.
    fn take(&mut self, ranks: &[usize]) -> Vec<Arc<Element>> {
        let mut removed = Vec::with_capacity(ranks.len());
        self.elements.remove_ranks(ranks, |element| {
            self.bytes = self.bytes.saturating_sub(element.bytes());
            self.expiring -= usize::from(self.kind == Kind::Hash && element.is_indexed());
            removed.push(Arc::clone(element));
        });
        self.changes += ranks.len() as u64;
        removed
    }

    /// Updates the index of scans and the delta.
    fn note_removed(&mut self, removed: Vec<Arc<Element>>) {
        if (!self.is_paged() && is_many(removed.len(), self.len())) || !self.has_scan_index() {
            self.by_hash = Arc::default();
        } else {
            for element in &removed {
                self.update_scan_index(Some(element), None);
            }
        }
        let Some(delta) = &mut self.delta else { return };
        delta.removes_elements = true;
        if is_many(removed.len(), delta.touched.len()) {
            delta.touched = union(&delta.touched, removed);
            return;
        }
        for element in removed {
            if let (rank, None) = find(&delta.touched, element.key()) {
                delta.touched.insert(rank, element);
            }
        }
    }
}

/// Merges two sequences that are sorted by key. Of two elements with the same key, the touched one stays.
fn union(touched: &Elements, removed: Vec<Arc<Element>>) -> Elements {
    let mut all = Vec::with_capacity(touched.len() + removed.len());
    let mut removed = removed.into_iter().peekable();
    for element in touched.iter() {
        all.extend(std::iter::from_fn(|| removed.next_if(|it| it.key() < element.key())));
        removed.next_if(|it| it.key() == element.key());
        all.push(Arc::clone(element));
    }
    all.extend(removed);
    all.into()
}
