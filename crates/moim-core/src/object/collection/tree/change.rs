//! Inserts and removes elements by rank. A change reads only the pages that it changes.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::super::paged::Rule;
use super::edits::{Edited, Purpose};
use super::{Edit, Element, NO_PAGE, Node, Origin, Tree, WIDTH_MAX, child_of, is_same_key};

/// A node that gets narrower than this is merged with its neighbour, unless one of them is a page.
const WIDTH_MIN: usize = WIDTH_MAX / 4;

impl Tree {
    pub(crate) fn insert(&mut self, rank: usize, item: Arc<Element>) {
        self.insert_below(rank, &Edit::adding(item), self.purpose_of(1));
        self.raise_root();
    }

    pub(super) fn raise_root(&mut self) {
        if let Some(right) = self.split() {
            *self = Self::of(Node::Branch(vec![self.clone(), right]));
        }
    }

    pub(crate) fn replace(&mut self, rank: usize, item: Arc<Element>) -> Arc<Element> {
        match self.node_mut() {
            Node::Leaf(items) => std::mem::replace(&mut items[rank], item),
            Node::Branch(children) => {
                let (at, rank) = child_of(children, rank);
                children[at].replace(rank, item)
            }
        }
    }

    pub(crate) fn remove(&mut self, rank: usize) -> Arc<Element> {
        let mut removed = None;
        self.remove_ranks(&[rank], |item| removed = Some(Arc::clone(item)));
        removed.expect("the rank exists")
    }

    /// Removes the elements with these ascending ranks, and passes them to `visit` in order.
    pub(crate) fn remove_ranks(&mut self, ranks: &[usize], mut visit: impl FnMut(&Arc<Element>)) {
        debug_assert!(ranks.is_sorted_by(|a, b| a < b), "the ranks must ascend");
        if !ranks.is_empty() {
            let mut removed = Vec::with_capacity(ranks.len());
            self.remove_below(ranks, 0, self.purpose_of(ranks.len()), &mut removed);
            for edit in removed {
                visit(&edit.element);
            }
            self.lower_root();
        }
    }

    /// Removes a range in O(log n). The subtrees within it are not read.
    pub(crate) fn cut(&mut self, ranks: Range<usize>) {
        if !ranks.is_empty() {
            self.cut_below(ranks);
            self.lower_root();
        }
    }

    /// Returns the elements with these ranks, in O(log n).
    pub(crate) fn slice(&self, ranks: Range<usize>) -> Self {
        let mut slice = self.clone();
        slice.cut(ranks.end..self.len);
        slice.cut(0..ranks.start);
        slice
    }

    /// Counts the leaves that are not pages.
    pub(crate) fn changed_leaves(&self) -> usize {
        match self.cell.node.get().filter(|_| self.is_in_memory()) {
            Some(Node::Leaf(_)) => 1,
            Some(Node::Branch(children)) => children.iter().map(Self::changed_leaves).sum(),
            None => 0,
        }
    }

    /// Counts the nodes that are not pages. The count is computed once for each changed node.
    pub(crate) fn changed_nodes(&self) -> u32 {
        if self.len == 0 || !self.is_in_memory() {
            return 0;
        }
        let mut count = self.cell.changed_nodes.load(Relaxed);
        if count == 0 {
            count = 1;
            if let Node::Branch(children) = self.node() {
                count += children
                    .iter()
                    .filter(|it| it.is_in_memory())
                    .map(Self::changed_nodes)
                    .sum::<u32>();
            }
            self.cell.changed_nodes.store(count, Relaxed);
        }
        count
    }

    pub(super) fn is_in_memory(&self) -> bool {
        !self.is_page() && matches!(self.cell.origin, Origin::Memory(_))
    }

    /// Returns an equal tree whose root is in memory and is not shared.
    fn copy_root(&self) -> Self {
        let node = self.node();
        if self.cell.needs_prefetch() {
            node.prefetch_counts();
        }
        let copy = match node {
            Node::Leaf(items) => {
                // The spare place saves an insertion from allocating again.
                let mut copy = Vec::with_capacity(items.len() + 1);
                copy.extend_from_slice(items);
                Node::Leaf(copy)
            }
            Node::Branch(children) => Node::Branch(children.clone()),
        };
        Self::with_base(copy, self.base().cloned())
    }

    /// Returns the root node for a change. It is copied first if it is shared or is a page.
    pub(super) fn node_mut(&mut self) -> &mut Node {
        if self.cell.node.get().is_none() || Arc::strong_count(&self.cell) > 1 {
            *self = self.copy_root();
        }
        let base = (!self.is_in_memory()).then(|| self.base().cloned());
        let cell = Arc::get_mut(&mut self.cell).expect("the cell is not shared");
        if let Some(base) = base {
            cell.discharge();
            cell.origin = Origin::Memory(base);
            self.page_id = NO_PAGE;
        }
        cell.summary.take();
        *cell.changed_nodes.get_mut() = 0;
        cell.node.get_mut().expect("the cell was made with its node")
    }

    /// Returns whether the element is the only one with its key.
    fn insert_below(&mut self, rank: usize, edit: &Edit, purpose: Purpose) -> bool {
        let item = &edit.element;
        let is_alone = match self.node_mut() {
            Node::Leaf(items) => {
                items.insert(rank, Arc::clone(item));
                purpose != Purpose::LowTree && is_alone(items, rank)
            }
            Node::Branch(children) => {
                let (mut at, mut rank) = child_of(children, rank);
                if rank == 0
                    && at > 0
                    && children[at - 1].bound().is_some_and(|last| last.key() == item.key())
                {
                    (at, rank) = (at - 1, children[at - 1].len);
                }
                let child = &mut children[at];
                let before = child.edited(purpose);
                let is_alone = child.insert_below(rank, edit, purpose);
                child.keep_page(before, std::slice::from_ref(edit), is_alone, purpose);
                if let Some(right) = child.split() {
                    children.insert(at + 1, right);
                }
                is_alone
            }
        };
        self.len += 1;
        is_alone
    }

    /// Keeps the page that a changed node was `before`, if that page can take these edits.
    fn keep_page(
        &mut self,
        before: Option<Edited>,
        edits: &[Edit],
        are_alone: bool,
        purpose: Purpose,
    ) {
        let Some(before) = before else { return };
        let edited = if are_alone || !Rule::EditsHaveOwnKeys.holds() {
            before.with(edits, purpose)
        } else {
            None
        };
        if edited.is_none() {
            self.settle();
        }
        self.end_change(edited);
    }

    /// `start` is the rank of this subtree's first element. Returns whether each removed element
    /// was the only one with its key.
    fn remove_below(
        &mut self,
        ranks: &[usize],
        mut start: usize,
        purpose: Purpose,
        removed: &mut Vec<Edit>,
    ) -> bool {
        let mut are_alone = purpose != Purpose::LowTree;
        match self.node_mut() {
            Node::Leaf(items) => {
                for (earlier, rank) in ranks.iter().enumerate() {
                    let at = rank - start - earlier;
                    are_alone = are_alone && is_alone(items, at);
                    removed.push(Edit::removing(items.remove(at)));
                }
            }
            Node::Branch(children) => {
                let (mut rest, mut has_narrow) = (ranks, false);
                for child in children.iter_mut() {
                    let end = start + child.len;
                    if rest.first().is_some_and(|&rank| rank < end) {
                        let own;
                        (own, rest) = rest.split_at(rest.partition_point(|&rank| rank < end));
                        let before = child.edited(purpose);
                        let is_plain = child.remove_below(own, start, purpose, removed);
                        child.keep_page(
                            before,
                            &removed[removed.len() - own.len()..],
                            is_plain,
                            purpose,
                        );
                        are_alone &= is_plain;
                        has_narrow |= child.is_narrow();
                    }
                    start = end;
                }
                if has_narrow {
                    merge_narrow(children);
                }
            }
        }
        self.len -= ranks.len();
        are_alone
    }

    /// Whether it is a changed node that should be merged with a neighbour.
    pub(super) fn is_narrow(&self) -> bool {
        self.is_in_memory() && self.node().width() < WIDTH_MIN
    }

    fn cut_below(&mut self, ranks: Range<usize>) {
        if ranks.len() < self.len {
            match self.node_mut() {
                Node::Leaf(items) => drop(items.drain(ranks.clone())),
                Node::Branch(children) => {
                    let mut start = 0;
                    for child in children.iter_mut() {
                        let own = ranks.start.saturating_sub(start)
                            ..ranks.end.saturating_sub(start).min(child.len);
                        start += child.len;
                        if !own.is_empty() {
                            child.cut_below(own);
                        }
                    }
                    merge_narrow(children);
                }
            }
        }
        // The caller drops a subtree whose length is 0.
        self.len -= ranks.len();
    }

    pub(super) fn lower_root(&mut self) {
        if self.len == 0 {
            *self = Self::default();
        }
        while let Some(Node::Branch(children)) = self.loaded_node()
            && let [only] = &children[..]
        {
            *self = only.clone();
        }
        // A salvage finds edits only in pages, so the root's own entry must have none.
        if self.reference().is_some_and(|it| !it.edits.is_empty()) {
            self.node_mut();
            self.lower_root();
        }
    }

    /// Splits off the second half of a changed node that is too wide.
    pub(super) fn split(&mut self) -> Option<Self> {
        if self.is_page() {
            return None;
        }
        let half = Some(self.node().width()).filter(|&width| width > WIDTH_MAX)? / 2;
        let right = Self::of(match self.node_mut() {
            Node::Leaf(items) => {
                let mut places = (half..items.len()).chain((1..half).rev());
                let at = places.find(|&at| !is_same_key(&items[at - 1], &items[at]))?;
                Node::Leaf(items.split_off(at))
            }
            Node::Branch(children) => Node::Branch(children.split_off(half)),
        });
        self.len -= right.len;
        Some(right)
    }

    fn append(&mut self, right: &Self) {
        match (self.node_mut(), right.node()) {
            (Node::Leaf(items), Node::Leaf(more)) => items.extend_from_slice(more),
            (Node::Branch(children), Node::Branch(more)) => children.extend_from_slice(more),
            _ => unreachable!("all leaves are at the same depth"),
        }
        self.len += right.len;
    }
}

/// Whether no neighbour has the key of the item at this position.
fn is_alone(items: &[Arc<Element>], at: usize) -> bool {
    let neighbours = [at.checked_sub(1), Some(at + 1)].into_iter().flatten();
    neighbours.filter_map(|it| items.get(it)).all(|it| !is_same_key(it, &items[at]))
}

/// Drops the empty children, and merges the narrow ones with their neighbours.
pub(super) fn merge_narrow(children: &mut Vec<Tree>) {
    children.retain(|child| child.len > 0);
    let mut at = 1;
    while let Some(pair) = children.get(at - 1..=at) {
        if pair.iter().all(Tree::is_in_memory)
            && pair.iter().any(|it| it.node().width() < WIDTH_MIN)
        {
            let right = children.remove(at);
            children[at - 1].append(&right);
            let Some(right) = children[at - 1].split() else { continue };
            children.insert(at, right);
        }
        at += 1;
    }
}
