//! The elements of a paged collection, with the indexes and counts that follow from them.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::super::contents::{ranks_with, sort_key};
use super::super::head::Head;
use super::super::tree::{Edit, Tree, keeps_few, writer_hash};
use super::super::{Element, sum};
use super::{Rule, scan_index};

/// A removed range of up to this many elements is visited without a look at its summaries.
const VISITED_MAX: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Trees {
    pub(crate) elements: Tree,
    /// The indexes have one entry for each key, after concurrent elements are resolved. They are ordered by kind first.
    pub(crate) by_score: Tree,
    pub(crate) by_hash: Tree,
    /// The number of elements by [`writer_hash`].
    pub(super) writers: BTreeMap<u64, usize>,
}

impl Trees {
    /// Returns the trees for other elements. This takes O(log n) for each element that differs.
    pub(super) fn with_elements(&self, new: &Tree) -> Self {
        if keeps_few(self.elements.len(), new.len()) && new.summary().has_scanned() {
            return Self::default().with_elements(new);
        }
        let (old, mut next) = (&self.elements, Self { elements: new.completed(), ..self.clone() });
        let (changes, mut removed) = (old.changes_to(new), Vec::new());
        for ranks in changes.removed {
            let mut uncount = |writer, count| {
                next.writers.entry(writer).and_modify(|left| *left = left.saturating_sub(count));
            };
            if ranks.len() <= VISITED_MAX {
                removed.extend(old.range(ranks).inspect(|it| uncount(writer_hash(it.id.actor), 1)));
            } else {
                old.count_writers(ranks.clone(), uncount);
                old.search(ranks, |it| !it.has_indexed(), |_, element| removed.push(element));
            }
        }
        for run in changes.added.chunk_by(|a, b| a.id.actor == b.id.actor) {
            *next.writers.entry(writer_hash(run[0].id.actor)).or_default() += run.len();
        }
        next.writers.retain(|_, count| *count > 0);
        next.update_indexes(changed_keys((old, removed), (new, changes.added)));
        next
    }

    /// Takes the resolved element before and after the change, for each changed key.
    fn update_indexes(&mut self, keys: impl Iterator<Item = Change>) {
        let (mut by_score, mut by_hash) = (IndexChanges::default(), IndexChanges::default());
        for (before, after) in keys {
            if before.is_some() != after.is_some() {
                let entry = |it: &Arc<Element>| it.is_scanned().then(|| scan_index::entry(it));
                by_hash.removed.extend(before.as_ref().and_then(entry));
                by_hash.added.extend(after.as_ref().and_then(entry));
            }
            let entry = |it: Arc<Element>| it.is_indexed().then(|| Arc::new(it.separator()));
            by_score.removed.extend(before.and_then(entry));
            by_score.added.extend(after.and_then(entry));
        }
        by_score.apply(&mut self.by_score, sort_key);
        by_hash.apply(&mut self.by_hash, scan_index::prefix);
    }

    /// Returns the trees for the same elements with the write of a rename. The indexes do not depend on writes.
    pub(super) fn with_labelled(&self, elements: Tree) -> Self {
        let writer = Some((elements.summary().writer, elements.len())).filter(|it| it.1 > 0);
        Self { writers: writer.into_iter().collect(), elements, ..self.clone() }
    }

    /// Sets the number of elements of each writer. Returns whether the head lists the writers of all elements.
    pub(super) fn count_into(&self, head: &mut Head) -> bool {
        for writer in &mut head.writers {
            writer.elements = self.writers.get(&writer_hash(writer.actor)).copied().unwrap_or(0);
        }
        head.writers.iter().map(|writer| writer.elements).sum::<usize>() == self.elements.len()
    }

    pub(super) fn all(&self) -> [&Tree; 3] {
        [&self.elements, &self.by_score, &self.by_hash]
    }

    pub(super) fn map(&self, change: impl FnMut(&Tree) -> Tree) -> Self {
        let [elements, by_score, by_hash] = self.all().map(change);
        Self { elements, by_score, by_hash, writers: self.writers.clone() }
    }
}

/// The element of a key before and after a change.
type Change = (Option<Arc<Element>>, Option<Arc<Element>>);

/// A tree, and its elements that the other tree lacks.
type Side<'a> = (&'a Tree, Vec<&'a Arc<Element>>);

/// Iterates over the changed keys that may be in an index. Yields the resolved element before and after the change.
fn changed_keys<'a>(old: Side<'a>, new: Side<'a>) -> impl Iterator<Item = Change> {
    let mut sides = [old, new].map(|(tree, changed)| {
        (tree, changed.into_iter().filter(|it| it.is_indexed() || it.is_scanned()).peekable())
    });
    std::iter::from_fn(move || {
        let key = sides
            .iter_mut()
            .filter_map(|(_, changed)| changed.peek().copied())
            .map(|it| it.key())
            .min()?;
        let has_concurrent = sides.iter().any(|(tree, _)| tree.summary().keys < tree.len());
        let resolved = sides.each_mut().map(|(tree, changed)| {
            let last = std::iter::from_fn(|| changed.next_if(|it| it.key() == key)).last();
            if !has_concurrent {
                return last.cloned();
            }
            let all: Vec<_> = tree.range(ranks_with(tree, key)).cloned().collect();
            (!all.is_empty()).then(|| sum::resolve(&all))
        });
        Some(resolved.into())
    })
}

#[derive(Default)]
struct IndexChanges {
    removed: Vec<Arc<Element>>,
    added: Vec<Arc<Element>>,
}

impl IndexChanges {
    /// Sorting by `number` brings the changes of each page together.
    fn apply(mut self, index: &mut Tree, number: impl Fn(&Element) -> u64) {
        self.removed.sort_by_cached_key(|it| number(it));
        self.added.sort_by_cached_key(|it| number(it));
        let changes = self.removed.len() + self.added.len();
        if Rule::IndexFollowsRemovals.holds() {
            for entry in self.removed {
                index.edit_index(&Edit::removing(entry), changes);
            }
        }
        for entry in self.added {
            index.edit_index(&Edit::adding(entry), changes);
        }
    }
}
