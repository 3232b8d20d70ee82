//! Inserts and removes elements. A change reads only the pages that it changes.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{Element, Node, Origin, Tree, WIDTH_MAX, child_of, is_same_key};

/// A node that gets narrower than this is merged with its neighbour, unless one of them is a page.
const WIDTH_MIN: usize = WIDTH_MAX / 4;

impl Tree {
    pub(crate) fn insert(&mut self, rank: usize, item: Arc<Element>) {
        self.insert_below(rank, item);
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
            self.remove_below(ranks, 0, &mut visit);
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
    fn node_mut(&mut self) -> &mut Node {
        if !self.is_in_memory() || Arc::strong_count(&self.cell) > 1 {
            *self = self.copy_root();
        }
        let cell = Arc::get_mut(&mut self.cell).expect("the cell is not shared");
        cell.summary.take();
        *cell.changed_nodes.get_mut() = 0;
        cell.node.get_mut().expect("the cell was made with its node")
    }

    fn insert_below(&mut self, rank: usize, item: Arc<Element>) {
        match self.node_mut() {
            Node::Leaf(items) => items.insert(rank, item),
            Node::Branch(children) => {
                let (mut at, mut rank) = child_of(children, rank);
                if rank == 0
                    && at > 0
                    && children[at - 1].bound().is_some_and(|last| last.key() == item.key())
                {
                    (at, rank) = (at - 1, children[at - 1].len);
                }
                children[at].insert_below(rank, item);
                if let Some(right) = children[at].split() {
                    children.insert(at + 1, right);
                }
            }
        }
        self.len += 1;
    }

    /// `start` is the rank of this subtree's first element.
    fn remove_below(
        &mut self,
        ranks: &[usize],
        mut start: usize,
        visit: &mut impl FnMut(&Arc<Element>),
    ) {
        match self.node_mut() {
            Node::Leaf(items) => {
                for (earlier, rank) in ranks.iter().enumerate() {
                    visit(&items.remove(rank - start - earlier));
                }
            }
            Node::Branch(children) => {
                let (mut rest, mut has_narrow) = (ranks, false);
                for child in children.iter_mut() {
                    let end = start + child.len;
                    if rest.first().is_some_and(|&rank| rank < end) {
                        let own;
                        (own, rest) = rest.split_at(rest.partition_point(|&rank| rank < end));
                        child.remove_below(own, start, visit);
                        has_narrow |= child.node().width() < WIDTH_MIN;
                    }
                    start = end;
                }
                if has_narrow {
                    merge_narrow(children);
                }
            }
        }
        self.len -= ranks.len();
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

    fn lower_root(&mut self) {
        if self.len == 0 {
            *self = Self::default();
        }
        while let Some(Node::Branch(children)) = self.cell.node.get()
            && let [only] = &children[..]
        {
            *self = only.clone();
        }
    }

    /// Splits off the second half of a node that is too wide.
    fn split(&mut self) -> Option<Self> {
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

/// Drops the empty children, and merges the narrow ones with their neighbours.
fn merge_narrow(children: &mut Vec<Tree>) {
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
