//! A sequence with O(log n) access by rank, stored as a copy-on-write B-tree.
//!
//! A clone shares all nodes with the original, and a change copies only the nodes on one path. So a snapshot of a
//! collection costs the same at any size. The tree does not compare items: callers keep them sorted, and search with
//! [`Tree::partition_point`].

use std::cmp::Ordering;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// The most items of a leaf, and the most children of a branch.
const WIDTH_MAX: usize = 32;

/// A node that gets narrower than this is merged with its neighbour.
const WIDTH_MIN: usize = WIDTH_MAX / 4;

/// Removing more than this part of the items rebuilds the branches once, instead of descending for each item.
const REMOVED_SINGLY_PART: usize = 256;

#[derive(Clone)]
pub(super) struct Tree<T> {
    len: usize,
    node: Arc<Node<T>>,
}

/// All leaves are at the same depth, and only the root may be empty.
#[derive(Clone)]
enum Node<T> {
    Leaf(Vec<T>),
    Branch(Vec<Tree<T>>),
}

impl<T> Tree<T> {
    fn of(node: Node<T>) -> Self {
        let len = match &node {
            Node::Leaf(items) => items.len(),
            Node::Branch(children) => children.iter().map(Self::len).sum(),
        };
        Self { len, node: Arc::new(node) }
    }

    /// Returns the tree that has these leaves.
    fn above(mut level: Vec<Self>) -> Self {
        while level.len() > 1 {
            level = pack(level, Node::Branch);
        }
        level.pop().unwrap_or_default()
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, rank: usize) -> Option<&T> {
        (rank < self.len).then(|| {
            let (leaf, at) = self.leaf_of(rank);
            &leaf[at]
        })
    }

    pub(super) fn last(&self) -> Option<&T> {
        match &*self.node {
            Node::Leaf(items) => items.last(),
            Node::Branch(children) => children.last()?.last(),
        }
    }

    /// Returns the number of leading items for which `is_before` holds. It must hold for no later item.
    pub(super) fn partition_point(&self, mut is_before: impl FnMut(&T) -> bool) -> usize {
        let (mut tree, mut rank) = (self, 0);
        loop {
            match &*tree.node {
                Node::Leaf(items) => return rank + items.partition_point(is_before),
                Node::Branch(children) => {
                    let at = children[..children.len() - 1]
                        .partition_point(|child| child.last().is_some_and(&mut is_before));
                    rank += children[..at].iter().map(Self::len).sum::<usize>();
                    tree = &children[at];
                }
            }
        }
    }

    pub(super) fn iter(&self) -> Iter<'_, T> {
        self.range(0..self.len)
    }

    /// Iterates over the items with these ranks. Ranks beyond the end are ignored.
    pub(super) fn range(&self, ranks: Range<usize>) -> Iter<'_, T> {
        Iter { tree: self, ranks: ranks.start..ranks.end.min(self.len), front: &[], back: &[] }
    }

    /// Returns the leaf that holds a rank, and the position in that leaf.
    fn leaf_of(&self, rank: usize) -> (&[T], usize) {
        match &*self.node {
            Node::Leaf(items) => (items, rank),
            Node::Branch(children) => {
                let (at, rank) = child_of(children, rank);
                children[at].leaf_of(rank)
            }
        }
    }

    fn width(&self) -> usize {
        match &*self.node {
            Node::Leaf(items) => items.len(),
            Node::Branch(children) => children.len(),
        }
    }
}

/// Whether one pass over `len` items is faster than `count` searches among them.
pub(super) fn is_many(count: usize, len: usize) -> bool {
    count > WIDTH_MAX && count > len / 16
}

/// Returns the child that holds a rank, and the rank within that child. The rank after the end belongs to the last child.
fn child_of<T>(children: &[Tree<T>], mut rank: usize) -> (usize, usize) {
    let mut at = 0;
    while at + 1 < children.len() && rank >= children[at].len {
        rank -= children[at].len;
        at += 1;
    }
    (at, rank)
}

impl<T: Clone> Tree<T> {
    pub(super) fn insert(&mut self, rank: usize, item: T) {
        self.insert_below(rank, item);
        if let Some(right) = self.split() {
            *self = Self::of(Node::Branch(vec![self.clone(), right]));
        }
    }

    pub(super) fn remove(&mut self, rank: usize) -> T {
        let item = self.remove_below(rank);
        if let Node::Branch(children) = &*self.node
            && let [only] = &children[..]
        {
            *self = only.clone();
        }
        item
    }

    /// Removes the items with these ascending ranks, and passes them to `visit` in order. The other leaves stay shared
    /// with the tree's clones.
    pub(super) fn remove_ranks(&mut self, ranks: &[usize], mut visit: impl FnMut(&T)) {
        debug_assert!(ranks.is_sorted_by(|a, b| a < b), "the ranks must ascend");
        if ranks.len() <= WIDTH_MIN.max(self.len / REMOVED_SINGLY_PART) {
            for (earlier, rank) in ranks.iter().enumerate() {
                visit(&self.remove(rank - earlier));
            }
            return;
        }
        let (mut leaves, mut loose) = (Vec::new(), Vec::new());
        let (mut ranks, mut start) = (ranks.iter().copied().peekable(), 0);
        self.for_each_leaf(&mut |leaf, items| {
            let is_intact = ranks.peek().is_none_or(|&rank| rank >= start + items.len());
            if is_intact && !(1..WIDTH_MIN).contains(&loose.len()) {
                leaves.extend(pack(std::mem::take(&mut loose), Node::Leaf));
                leaves.push(leaf.clone());
            } else {
                for (rank, item) in (start..).zip(items) {
                    match ranks.next_if_eq(&rank) {
                        Some(_) => visit(item),
                        None => loose.push(item.clone()),
                    }
                }
            }
            start += items.len();
        });
        if let Some(last) = leaves.pop_if(|_| (1..WIDTH_MIN).contains(&loose.len())) {
            loose.splice(0..0, last.iter().cloned());
        }
        leaves.extend(pack(loose, Node::Leaf));
        *self = Self::above(leaves);
    }

    fn for_each_leaf(&self, visit: &mut impl FnMut(&Self, &[T])) {
        match &*self.node {
            Node::Leaf(items) => visit(self, items),
            Node::Branch(children) => children.iter().for_each(|it| it.for_each_leaf(visit)),
        }
    }

    pub(super) fn replace(&mut self, rank: usize, item: T) -> T {
        match Arc::make_mut(&mut self.node) {
            Node::Leaf(items) => std::mem::replace(&mut items[rank], item),
            Node::Branch(children) => {
                let (at, rank) = child_of(children, rank);
                children[at].replace(rank, item)
            }
        }
    }

    fn insert_below(&mut self, rank: usize, item: T) {
        self.len += 1;
        match Arc::make_mut(&mut self.node) {
            Node::Leaf(items) => items.insert(rank, item),
            Node::Branch(children) => {
                let (at, rank) = child_of(children, rank);
                children[at].insert_below(rank, item);
                if let Some(right) = children[at].split() {
                    children.insert(at + 1, right);
                }
            }
        }
    }

    fn remove_below(&mut self, rank: usize) -> T {
        self.len -= 1;
        match Arc::make_mut(&mut self.node) {
            Node::Leaf(items) => items.remove(rank),
            Node::Branch(children) => {
                let (at, rank) = child_of(children, rank);
                let item = children[at].remove_below(rank);
                if children[at].width() < WIDTH_MIN && children.len() > 1 {
                    let left = at.saturating_sub(1);
                    let right = children.remove(left + 1);
                    children[left].append(right);
                    if let Some(right) = children[left].split() {
                        children.insert(left + 1, right);
                    }
                }
                item
            }
        }
    }

    /// Splits off the second half of a node that is too wide.
    fn split(&mut self) -> Option<Self> {
        let half = Some(self.width()).filter(|&width| width > WIDTH_MAX)? / 2;
        let right = Self::of(match Arc::make_mut(&mut self.node) {
            Node::Leaf(items) => Node::Leaf(items.split_off(half)),
            Node::Branch(children) => Node::Branch(children.split_off(half)),
        });
        self.len -= right.len;
        Some(right)
    }

    fn append(&mut self, right: Self) {
        self.len += right.len;
        match (Arc::make_mut(&mut self.node), Arc::unwrap_or_clone(right.node)) {
            (Node::Leaf(items), Node::Leaf(more)) => items.extend(more),
            (Node::Branch(children), Node::Branch(more)) => children.extend(more),
            _ => unreachable!("all leaves are at the same depth"),
        }
    }
}

/// The items in which two sorted trees differ, in order.
pub(super) struct Changes<'tree, T> {
    /// The items that only the old tree has, with their ranks in it.
    pub(super) removed: Vec<(usize, &'tree T)>,
    pub(super) added: Vec<&'tree T>,
}

/// A position in a tree. The items come first, then the subtrees from the last list to the first.
struct Cursor<'tree, T> {
    items: &'tree [T],
    subtrees: Vec<&'tree [Tree<T>]>,
    rank: usize,
}

impl<'tree, T> Cursor<'tree, T> {
    fn new(tree: &'tree Tree<T>) -> Self {
        Self { items: &[], subtrees: vec![std::slice::from_ref(tree)], rank: 0 }
    }

    /// Returns the subtree that starts at this position.
    fn subtree(&self) -> Option<&'tree Tree<T>> {
        self.subtrees.last().filter(|_| self.items.is_empty())?.first()
    }

    fn take_subtree(&mut self) -> &'tree Tree<T> {
        let siblings = self.subtrees.pop().and_then(<[_]>::split_first);
        let (first, rest) = siblings.expect("a subtree starts here");
        self.subtrees.extend(Some(rest).filter(|rest| !rest.is_empty()));
        first
    }

    fn descend(&mut self) {
        match &*self.take_subtree().node {
            Node::Leaf(items) => self.items = items,
            Node::Branch(children) => self.subtrees.push(children),
        }
    }

    fn take_item(&mut self) -> (usize, &'tree T) {
        self.rank += 1;
        (self.rank - 1, self.items.split_off_first().expect("an item is here"))
    }
}

impl<T> Tree<Arc<T>> {
    /// Compares this tree with `new`. Both must be sorted by `order`. Nodes that they share are skipped.
    pub(super) fn changes_to<'tree>(
        &'tree self,
        new: &'tree Self,
        order: impl Fn(&T, &T) -> Ordering,
    ) -> Changes<'tree, Arc<T>> {
        let (mut old, mut new) = (Cursor::new(self), Cursor::new(new));
        let mut changes = Changes { removed: Vec::new(), added: Vec::new() };
        loop {
            match (old.subtree(), new.subtree()) {
                (Some(a), Some(b)) if Arc::ptr_eq(&a.node, &b.node) => {
                    old.rank += old.take_subtree().len;
                    new.take_subtree();
                }
                (Some(a), Some(b)) if a.len < b.len => new.descend(),
                (Some(_), _) => old.descend(),
                (None, Some(_)) => new.descend(),
                (None, None) => match (old.items.first(), new.items.first()) {
                    (None, None) => return changes,
                    (Some(a), Some(b)) if Arc::ptr_eq(a, b) || order(a, b).is_eq() => {
                        old.take_item();
                        new.take_item();
                    }
                    (Some(a), b) if b.is_none_or(|b| order(a, b).is_lt()) => {
                        changes.removed.push(old.take_item());
                    }
                    _ => changes.added.push(new.take_item().1),
                },
            }
        }
    }
}

impl<T> Default for Tree<T> {
    fn default() -> Self {
        Self::of(Node::Leaf(Vec::new()))
    }
}

impl<T> From<Vec<T>> for Tree<T> {
    fn from(items: Vec<T>) -> Self {
        if items.len() <= WIDTH_MAX {
            return Self::of(Node::Leaf(items));
        }
        Self::above(pack(items, Node::Leaf))
    }
}

/// Distributes parts evenly over as few nodes as possible.
fn pack<P, T>(parts: Vec<P>, node: impl Fn(Vec<P>) -> Node<T>) -> Vec<Tree<T>> {
    let nodes = parts.len().div_ceil(WIDTH_MAX);
    let mut parts = parts.into_iter();
    let next = |nodes_left| {
        let width = parts.len() / nodes_left;
        Tree::of(node(parts.by_ref().take(width).collect()))
    };
    (1..=nodes).rev().map(next).collect()
}

impl<T: PartialEq> PartialEq for Tree<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.node, &other.node)
            || (self.len == other.len && self.iter().eq(other.iter()))
    }
}

impl<T: Eq> Eq for Tree<T> {}

impl<T: fmt::Debug> fmt::Debug for Tree<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// An iterator over a range of ranks. It descends from the root once for each leaf.
#[derive(Clone)]
pub(super) struct Iter<'tree, T> {
    tree: &'tree Tree<T>,
    ranks: Range<usize>,
    /// The rest of the current leaf at each end.
    front: &'tree [T],
    back: &'tree [T],
}

impl<'tree, T> Iterator for Iter<'tree, T> {
    type Item = &'tree T;

    fn next(&mut self) -> Option<&'tree T> {
        let rank = self.ranks.next()?;
        if self.front.is_empty() {
            let (leaf, at) = self.tree.leaf_of(rank);
            self.front = &leaf[at..];
        }
        self.front.split_off_first()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl<T> DoubleEndedIterator for Iter<'_, T> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let rank = self.ranks.next_back()?;
        if self.back.is_empty() {
            let (leaf, at) = self.tree.leaf_of(rank);
            self.back = &leaf[..=at];
        }
        self.back.split_off_last()
    }
}

impl<T> ExactSizeIterator for Iter<'_, T> {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn a_tree_behaves_like_a_vector_and_leaves_its_clones_alone(
            start in 0_usize..2_500,
            bursts in prop::collection::vec((0_u8..4, any::<usize>(), 1_usize..900), 0..12),
        ) {
            let mut model: Vec<usize> = (0..start).collect();
            let mut tree = Tree::from(model.clone());
            for (action, at, count) in bursts {
                let (old_tree, old_model) = (tree.clone(), model.clone());
                if action == 3 {
                    let ranks: Vec<_> = (at % (model.len() + 1)..model.len()).step_by(1 + count % 3 * (count % 50)).take(count).collect();
                    let mut visited = Vec::new();
                    tree.remove_ranks(&ranks, |&item| visited.push(item));
                    let expected: Vec<_> = ranks.iter().rev().map(|&rank| model.remove(rank)).collect();
                    prop_assert!(visited.iter().eq(expected.iter().rev()));
                }
                for item in (0..count).filter(|_| action < 3) {
                    let rank = at % (model.len() + 1);
                    if action == 0 || model.is_empty() {
                        tree.insert(rank, item);
                        model.insert(rank, item);
                    } else if action == 1 {
                        let rank = rank % model.len();
                        prop_assert_eq!(tree.remove(rank), model.remove(rank));
                    } else {
                        let rank = (rank + item) % model.len();
                        prop_assert_eq!(tree.replace(rank, item), std::mem::replace(&mut model[rank], item));
                    }
                }
                let from = at % (model.len() + 1);
                prop_assert!(tree.iter().eq(&model));
                prop_assert!(tree.range(from..usize::MAX).rev().eq(model[from..].iter().rev()));
                prop_assert_eq!((tree.get(from), tree.last()), (model.get(from), model.last()));
                prop_assert!(old_tree.iter().eq(&old_model));
            }
        }
    }

    #[test]
    fn a_search_finds_every_rank() {
        let tree = Tree::from((0..3_000).collect::<Vec<usize>>());
        for rank in 0..=3_000 {
            assert_eq!(tree.partition_point(|&item| item < rank), rank);
        }
    }

    #[test]
    fn a_change_of_a_clone_copies_only_one_leaf() {
        let marker = Arc::new(());
        let tree = Tree::from(vec![Arc::clone(&marker); 50_000]);
        let mut clone = tree.clone();
        clone.remove(20_000);
        assert!(Arc::strong_count(&marker) <= 1 + tree.len() + WIDTH_MAX);
    }

    #[test]
    fn removing_a_long_range_copies_only_the_leaves_at_its_ends() {
        let marker = Arc::new(());
        let tree = Tree::from(vec![Arc::clone(&marker); 50_000]);
        let mut clone = tree.clone();
        clone.remove_ranks(&(1_000..31_000).collect::<Vec<_>>(), |_| {});
        assert_eq!(clone.len(), 20_000);
        assert!(Arc::strong_count(&marker) <= 1 + tree.len() + 3 * WIDTH_MAX);
    }
}
