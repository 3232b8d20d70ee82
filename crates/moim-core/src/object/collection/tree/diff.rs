//! Compares two trees in storage order. It reads neither the subtrees that they share nor those that were removed whole.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use super::{Element, Node, Tree};
use crate::sort::CompactSort as _;

/// The elements in which two trees differ, in order.
pub(crate) struct Changes<'tree> {
    /// The ranks of the elements that only the old tree has. The ranges do not touch each other.
    pub(crate) removed: Vec<Range<usize>>,
    pub(crate) added: Vec<&'tree Arc<Element>>,
}

/// One step of a comparison.
pub(crate) enum Difference<'tree> {
    /// Both trees have the next element or subtree.
    None,
    Removed(&'tree Arc<Element>),
    RemovedAll(&'tree Tree),
    Added(&'tree Arc<Element>),
}

/// A position in a tree. The items come first, then the subtrees from the last list to the first.
struct Cursor<'tree> {
    items: &'tree [Arc<Element>],
    subtrees: Vec<&'tree [Tree]>,
    rank: usize,
}

impl<'tree> Cursor<'tree> {
    fn new(tree: &'tree Tree, rank: usize) -> Self {
        let subtrees = if tree.len == 0 { Vec::new() } else { vec![std::slice::from_ref(tree)] };
        let mut cursor = Self { items: &[], subtrees, rank: 0 };
        while cursor.rank < rank {
            match cursor.subtree() {
                Some(next) if cursor.rank + next.len > rank => cursor.descend(),
                _ => cursor.skip(),
            }
        }
        cursor
    }

    /// Returns the subtree that starts at this position.
    fn subtree(&self) -> Option<&'tree Tree> {
        self.subtrees.last().filter(|_| self.items.is_empty())?.first()
    }

    fn take_subtree(&mut self) -> &'tree Tree {
        let siblings = self.subtrees.pop().and_then(<[_]>::split_first);
        let (first, rest) = siblings.expect("a subtree starts here");
        self.subtrees.extend(Some(rest).filter(|rest| !rest.is_empty()));
        first
    }

    fn descend(&mut self) {
        match self.take_subtree().node() {
            Node::Leaf(items) => self.items = items,
            Node::Branch(children) => self.subtrees.push(children),
        }
    }

    /// Moves past the next item or subtree.
    fn skip(&mut self) {
        self.rank +=
            if self.items.split_off_first().is_some() { 1 } else { self.take_subtree().len };
    }
}

/// A comparison in progress.
pub(crate) struct Diff<'tree> {
    old: Cursor<'tree>,
    new: Cursor<'tree>,
}

impl<'tree> Diff<'tree> {
    /// Starts at these ranks of the two trees.
    pub(crate) fn new(old: &'tree Tree, new: &'tree Tree, ranks: (usize, usize)) -> Self {
        Self { old: Cursor::new(old, ranks.0), new: Cursor::new(new, ranks.1) }
    }

    /// Moves past the next items or sibling subtrees, as far as both trees share their memory.
    fn skip_shared(&mut self) {
        let Self { old, new } = self;
        let mut len =
            old.items.iter().zip(new.items).take_while(|(a, b)| Arc::ptr_eq(a, b)).count();
        (old.items, new.items) = (&old.items[len..], &new.items[len..]);
        if old.items.is_empty()
            && new.items.is_empty()
            && let Some((ours, theirs)) = old.subtrees.last_mut().zip(new.subtrees.last_mut())
        {
            // A list of siblings is never empty, so the last one stays.
            while ours.len().min(theirs.len()) > 1 && Arc::ptr_eq(&ours[0].cell, &theirs[0].cell) {
                len += ours[0].len;
                ours.split_off_first();
                theirs.split_off_first();
            }
        }
        old.rank += len;
        new.rank += len;
    }

    /// Returns the ranks at which the next step starts.
    pub(crate) fn ranks(&self) -> (usize, usize) {
        (self.old.rank, self.new.rank)
    }
}

impl<'tree> Iterator for Diff<'tree> {
    type Item = Difference<'tree>;

    fn next(&mut self) -> Option<Self::Item> {
        let Self { old, new } = self;
        let ends_before =
            |tree: &Tree, next: &Element| tree.bound().is_some_and(|it| it.key() < next.key());
        let difference = loop {
            match (old.subtree(), new.subtree()) {
                (Some(a), Some(b)) if a.is_same(b) => break Difference::None,
                (Some(a), Some(b)) if a.cell.height <= b.cell.height => new.descend(),
                (Some(a), None) if new.items.first().is_none_or(|b| ends_before(a, b)) => {
                    break Difference::RemovedAll(a);
                }
                (Some(_), _) => old.descend(),
                (None, Some(_)) => new.descend(),
                (None, None) => break compare(old.items.first(), new.items.first())?,
            }
        };
        if !matches!(difference, Difference::Added(_)) {
            old.skip();
        }
        if matches!(difference, Difference::Added(_) | Difference::None) {
            new.skip();
        }
        Some(difference)
    }
}

fn compare<'tree>(
    old: Option<&'tree Arc<Element>>,
    new: Option<&'tree Arc<Element>>,
) -> Option<Difference<'tree>> {
    let (Some(old), Some(new)) = (old, new) else {
        return old.map(Difference::Removed).or_else(|| new.map(Difference::Added));
    };
    Some(match if Arc::ptr_eq(old, new) { Ordering::Equal } else { old.storage_order(new) } {
        Ordering::Less => Difference::Removed(old),
        Ordering::Equal => Difference::None,
        Ordering::Greater => Difference::Added(new),
    })
}

impl Tree {
    /// Compares this tree with `new`.
    pub(crate) fn changes_to<'tree>(&'tree self, new: &'tree Self) -> Changes<'tree> {
        if let Some(batch) = new.batch()
            && batch.added.summary().oldest > self.summary().newest
        {
            let mut changes = self.changes_to(&batch.base);
            changes.added.extend(batch.added.iter());
            changes.added.compact_sort_by(|a, b| a.storage_order(b));
            return changes;
        }
        let mut changes = Changes { removed: Vec::new(), added: Vec::new() };
        let (mut diff, mut start) = (Diff::new(self, new, (0, 0)), 0);
        while let Some(difference) = diff.next() {
            let end = diff.old.rank;
            match (difference, changes.removed.last_mut()) {
                (Difference::None, _) => {}
                (Difference::Added(element), _) => changes.added.push(element),
                (_, Some(last)) if last.end == start => last.end = end,
                _ => changes.removed.push(start..end),
            }
            diff.skip_shared();
            start = diff.old.rank;
        }
        changes
    }

    /// Iterates over the elements in these ranges, with their ranks.
    pub(crate) fn ranked(
        &self,
        ranges: &[Range<usize>],
    ) -> impl Iterator<Item = (usize, &Arc<Element>)> {
        ranges.iter().flat_map(|ranks| ranks.clone().zip(self.range(ranks.clone())))
    }
}
