//! A sequence of elements with O(log n) access by rank, stored as a copy-on-write B-tree.
//!
//! A clone shares all nodes with the original, and a change copies only the nodes on one path. So a snapshot of a
//! collection costs the same at any size. Callers keep the elements sorted, and search with [`Tree::partition_point`].
//! Adjacent elements with the same key are always in one leaf.
//!
//! A node may be a page on disk, which is read at its first use. The module `paged` explains what happens if that fails.
//!
//! | file | contents |
//! |---|---|
//! | `change` | inserting and removing by rank |
//! | `edits` | keeping small changes beside a page |
//! | `batch` | adding many elements together |
//! | `names` | telling whether a name is new |
//! | `diff` | comparing two trees |
//! | `summary` | facts about a subtree that are known without reading it |
//! | `page` | reading and evicting pages |
//! | `write` | turning changed nodes into pages |
//! | `patch` | storing a page as its difference from an earlier one |
//! | `label` | giving all elements the write of a rename |
//! | `prefetch` | overlapping the cache misses of a node's items |

mod batch;
mod change;
mod diff;
mod edits;
mod label;
mod names;
mod page;
mod patch;
mod prefetch;
mod summary;
#[cfg(test)]
mod tests;
mod write;

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use self::batch::Batch;
pub(super) use self::diff::{Changes, Diff, Difference};
pub(super) use self::edits::Edit;
pub(super) use self::label::{Label, Labeller};
use self::page::Page;
pub(super) use self::page::{PageIds, PageReader, Role};
use self::patch::Base;
pub(super) use self::patch::base_of;
pub(super) use self::summary::{Summary, writer_hash};
pub(super) use self::write::PageWriter;
use super::Element;
use super::element::Key;

/// The most elements of a leaf, and the most children of a branch.
const WIDTH_MAX: usize = 32;

/// The [`Tree::page_id`] of a node that is no page.
const NO_PAGE: u64 = u64::MAX;

#[derive(Clone)]
pub(crate) struct Tree {
    len: usize,
    /// A copy of the page's id. With it, a pass over a branch skips the cells of unchanged children.
    page_id: u64,
    cell: Arc<Cell>,
}

/// The order of the fields keeps the origin in the cache line of the reference count.
#[repr(C)]
struct Cell {
    origin: Origin,
    /// The distance from the leaves.
    height: u8,
    /// The result of [`Tree::changed_nodes`], or 0 if it is unknown.
    changed_nodes: AtomicU32,
    /// The memory of its edits and their view.
    memory_bytes: AtomicU64,
    /// It stays empty for a page without edits.
    node: OnceLock<Node>,
    summary: OnceLock<Summary>,
}

impl Cell {
    fn new(origin: Origin, height: u8, node: OnceLock<Node>, summary: Option<Summary>) -> Self {
        let summary = summary.map_or_else(OnceLock::new, OnceLock::from);
        Self { origin, height, changed_nodes: 0.into(), memory_bytes: 0.into(), node, summary }
    }
}

/// A page, and the changes that it does not include.
#[derive(Clone)]
struct Reference {
    page: Arc<Page>,
    /// The separator of its last element.
    bound: Arc<Element>,
    edits: Bytes,
}

/// The source of a cell's node.
enum Origin {
    /// The node exists only in memory. If it is a changed copy of a page, it has the base for its patch.
    Memory(Option<Arc<Base>>),
    /// The node is this page with its edits.
    Page(Reference),
    /// The node is that of this tree, with one element in place of all that have the same key.
    Resolved(Tree),
    /// The node is that of another tree, with more elements.
    Batch(Batch),
}

/// All leaves are at the same depth, and only the root may be empty.
#[derive(Clone)]
pub(crate) enum Node {
    Leaf(Vec<Arc<Element>>),
    Branch(Vec<Tree>),
}

impl Node {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(items) => items.len(),
            Self::Branch(children) => children.iter().map(Tree::len).sum(),
        }
    }

    fn height(&self) -> u8 {
        match self {
            Self::Leaf(_) => 0,
            Self::Branch(children) => children[0].cell.height + 1,
        }
    }

    fn width(&self) -> usize {
        match self {
            Self::Leaf(items) => items.len(),
            Self::Branch(children) => children.len(),
        }
    }
}

impl Tree {
    fn of(node: Node) -> Self {
        Self::with_base(node, None)
    }

    #[inline]
    fn of_cell(len: usize, cell: Cell) -> Self {
        let page_id = if let Origin::Page(it) = &cell.origin { it.page.ids.own } else { NO_PAGE };
        Self { len, page_id, cell: Arc::new(cell) }
    }

    fn with_base(node: Node, base: Option<Arc<Base>>) -> Self {
        let (len, height) = (node.len(), node.height());
        Self::of_cell(len, Cell::new(Origin::Memory(base), height, node.into(), None))
    }

    fn of_page(len: usize, reference: Reference, summary: Option<Summary>) -> Self {
        let height = reference.page.height;
        Self::of_cell(len, Cell::new(Origin::Page(reference), height, OnceLock::new(), summary))
    }

    /// Like [`Self::node`], for a search. Later edits then keep this node up to date.
    fn searched_node(&self) -> &Node {
        if let Some(page) = self.page() {
            page.is_searched.store(true, Relaxed);
        }
        self.node()
    }

    /// Returns the root node if it is in memory.
    fn loaded_node(&self) -> Option<&Node> {
        match self.reference() {
            Some(it) if it.edits.is_empty() => it.page.node.get(),
            _ => self.cell.node.get(),
        }
    }

    /// Like [`Self::node`], but without the edits of a page.
    pub(super) fn stored_node(&self) -> &Node {
        self.page().map_or_else(|| self.node(), Page::node)
    }

    /// Returns that node if it is in memory.
    fn loaded_stored_node(&self) -> Option<&Node> {
        self.page().map_or(&self.cell.node, |page| &page.node).get()
    }

    /// Returns the root node, and reads it first if necessary.
    pub(super) fn node(&self) -> &Node {
        let Cell { node, origin, .. } = &*self.cell;
        match origin {
            Origin::Memory(_) => node.get().expect("the cell was made with its node"),
            Origin::Page(reference) if reference.edits.is_empty() => reference.page.node(),
            Origin::Page(reference) => {
                reference.page.note_use();
                node.get_or_init(|| self.view(reference))
            }
            Origin::Batch(batch) => node.get_or_init(|| batch.root()),
            Origin::Resolved(tree) => node.get_or_init(|| match tree.node() {
                Node::Leaf(items) => {
                    Node::Leaf(items.chunk_by(is_same_key).map(super::sum::resolve).collect())
                }
                Node::Branch(children) => {
                    Node::Branch(children.iter().map(Self::resolved).collect())
                }
            }),
        }
    }

    /// Returns the tree with one element for each key. Concurrent elements are resolved when their leaf is first used.
    pub(super) fn resolved(&self) -> Self {
        let summary = *self.summary();
        if summary.keys == self.len {
            return self.clone();
        }
        let (height, origin) = (self.cell.height, Origin::Resolved(self.clone()));
        Self::of_cell(summary.keys, Cell::new(origin, height, OnceLock::new(), Some(summary)))
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, rank: usize) -> Option<&Arc<Element>> {
        (rank < self.len).then(|| {
            let (leaf, at) = self.leaf_of(rank);
            &leaf[at]
        })
    }

    /// Returns the last element or its [separator](Element::separator). This reads no page.
    pub(super) fn bound(&self) -> Option<&Arc<Element>> {
        match &self.cell.origin {
            Origin::Page(reference) => Some(&reference.bound),
            Origin::Resolved(tree) => tree.bound(),
            Origin::Batch(batch) => batch.bound(),
            Origin::Memory(_) => match self.node() {
                Node::Leaf(items) => items.last(),
                Node::Branch(children) => children.last()?.bound(),
            },
        }
    }

    /// Returns the number of leading elements for which `is_before` holds. It must hold for no later element, and may be
    /// called with separators.
    pub(super) fn partition_point(&self, is_before: impl FnMut(&Arc<Element>) -> bool) -> usize {
        self.finger().partition_point(is_before)
    }

    /// Starts a series of searches.
    pub(super) fn finger(&self) -> Finger<'_> {
        Finger { tree: self, start: 0, leaf: &[] }
    }

    /// Returns the leaf in which a search ends, after the rank of its first element.
    fn leaf_for(
        &self,
        mut is_before: impl FnMut(&Arc<Element>) -> bool,
    ) -> (usize, &[Arc<Element>]) {
        let (mut tree, mut rank) = (self, 0);
        loop {
            let node = tree.searched_node();
            // The upper levels are in the CPU's cache, because many searches pass them.
            if self.cell.height > tree.cell.height + 1 && tree.is_page() {
                node.prefetch_counts();
            }
            match node {
                Node::Leaf(items) => return (rank, items),
                Node::Branch(children) => {
                    let at = children[..children.len() - 1]
                        .partition_point(|child| child.bound().is_some_and(&mut is_before));
                    rank += children[..at].iter().map(Self::len).sum::<usize>();
                    tree = &children[at];
                }
            }
        }
    }

    /// Returns the number of elements whose key is at most `key`. It reads no page that ends with this key.
    pub(super) fn rank_after(&self, key: Key<'_>) -> usize {
        if self.bound().is_none_or(|last| last.key() <= key) {
            return self.len;
        }
        match self.node() {
            Node::Leaf(items) => items.partition_point(|it| it.key() <= key),
            Node::Branch(children) => {
                let at =
                    children.partition_point(|it| it.bound().is_some_and(|last| last.key() < key));
                children[..at].iter().map(Self::len).sum::<usize>() + children[at].rank_after(key)
            }
        }
    }

    pub(super) fn iter(&self) -> Iter<'_> {
        self.range(0..self.len)
    }

    /// Iterates over the elements with these ranks. Ranks beyond the end are ignored.
    pub(super) fn range(&self, ranks: Range<usize>) -> Iter<'_> {
        Iter { tree: self, ranks: ranks.start..ranks.end.min(self.len), front: &[], back: &[] }
    }

    /// Returns the lowest subtree that has exactly these ranks.
    pub(super) fn subtree(&self, ranks: Range<usize>) -> Option<&Self> {
        if let Node::Branch(children) = self.node() {
            let (at, start) = child_of(children, ranks.start);
            if start + ranks.len() <= children[at].len {
                return children[at].subtree(start..start + ranks.len());
            }
        }
        (ranks == (0..self.len)).then_some(self)
    }

    /// Returns the leaf that holds a rank, and the position in that leaf.
    fn leaf_of(&self, rank: usize) -> (&[Arc<Element>], usize) {
        match self.searched_node() {
            Node::Leaf(items) => (items, rank),
            Node::Branch(children) => {
                let (at, rank) = child_of(children, rank);
                children[at].leaf_of(rank)
            }
        }
    }

    /// Whether both are the same node, or the same page with the same edits.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.cell, &other.cell)
            || (self.page_id == other.page_id
                && self
                    .reference()
                    .zip(other.reference())
                    .is_some_and(|(a, b)| a.page.is_same(&b.page) && a.edits == b.edits))
    }

    fn base(&self) -> Option<&Arc<Base>> {
        match &self.cell.origin {
            Origin::Memory(base) => base.as_ref(),
            Origin::Page(reference) => reference.page.base.get(),
            Origin::Resolved(_) => None,
            Origin::Batch(batch) => batch.base.base(),
        }
    }

    fn is_page(&self) -> bool {
        self.page_id != NO_PAGE
    }

    fn page(&self) -> Option<&Page> {
        self.reference().map(|it| &*it.page)
    }

    fn reference(&self) -> Option<&Reference> {
        if let Origin::Page(reference) = &self.cell.origin { Some(reference) } else { None }
    }
}

/// Whether one pass over `len` elements is faster than `count` searches among them.
pub(super) fn is_many(count: usize, len: usize) -> bool {
    count > WIDTH_MAX && count > len / 16
}

/// Whether a large removal from a paged collection is faster if it visits only the `kept` of its `len` elements.
pub(super) fn keeps_few(len: usize, kept: usize) -> bool {
    len > 4_096 && kept < len / 4
}

pub(super) fn is_same_key(a: &Arc<Element>, b: &Arc<Element>) -> bool {
    a.id != b.id && a.key() == b.key()
}

/// Returns the child that holds a rank, and the rank within that child. The rank after the end belongs to the last child.
fn child_of(children: &[Tree], mut rank: usize) -> (usize, usize) {
    let mut at = 0;
    while at + 1 < children.len() && rank >= children[at].len {
        rank -= children[at].len;
        at += 1;
    }
    (at, rank)
}

impl Default for Tree {
    fn default() -> Self {
        Self::of(Node::Leaf(Vec::new()))
    }
}

impl From<Vec<Arc<Element>>> for Tree {
    fn from(items: Vec<Arc<Element>>) -> Self {
        if items.len() <= WIDTH_MAX {
            return Self::of(Node::Leaf(items));
        }
        let leaves = pack(items, WIDTH_MAX as u64, |_| 1, is_same_key);
        let mut level: Vec<_> = leaves.map(Node::Leaf).map(Self::of).collect();
        while level.len() > 1 {
            level = pack(level, WIDTH_MAX as u64, |_| 1, |_, _| false)
                .map(Node::Branch)
                .map(Self::of)
                .collect();
        }
        level.pop().unwrap_or_default()
    }
}

/// Distributes parts evenly over as few groups of about `capacity` as possible. Inseparable neighbours stay in one group.
fn pack<P>(
    parts: Vec<P>,
    capacity: u64,
    weight: impl Fn(&P) -> u64,
    is_inseparable: impl Fn(&P, &P) -> bool,
) -> impl Iterator<Item = Vec<P>> {
    let mut left: u64 = parts.iter().map(&weight).sum();
    let mut parts = parts.into_iter();
    std::iter::from_fn(move || {
        if (1..=capacity).contains(&left) {
            left = 0;
            return Some(std::mem::take(&mut parts).collect());
        }
        let (rest, mut count) = (parts.as_slice(), 0);
        let left_after = left - left.checked_div(left.div_ceil(capacity))?;
        while count < rest.len()
            && (count == 0
                || left > left_after + weight(&rest[count]) / 2
                || is_inseparable(&rest[count - 1], &rest[count]))
        {
            left -= weight(&rest[count]);
            count += 1;
        }
        Some(parts.by_ref().take(count).collect())
    })
}

impl PartialEq for Tree {
    fn eq(&self, other: &Self) -> bool {
        self.is_same(other) || (self.len == other.len && self.iter().eq(other.iter()))
    }
}

impl Eq for Tree {}

impl fmt::Debug for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.loaded_node() {
            Some(Node::Leaf(items)) => items.fmt(f),
            Some(Node::Branch(children)) => children.fmt(f),
            None => write!(f, "{} unread elements", self.len),
        }
    }
}

/// Searches that first try the leaf of the previous search. That is fast for many searches in ascending order.
pub(super) struct Finger<'tree> {
    tree: &'tree Tree,
    start: usize,
    leaf: &'tree [Arc<Element>],
}

impl Finger<'_> {
    /// See [`Tree::partition_point`].
    pub(super) fn partition_point(
        &mut self,
        mut is_before: impl FnMut(&Arc<Element>) -> bool,
    ) -> usize {
        if !matches!(self.leaf, [first, .., last] if !is_before(last) && is_before(first)) {
            (self.start, self.leaf) = self.tree.leaf_for(&mut is_before);
        }
        self.start + self.leaf.partition_point(is_before)
    }

    /// Returns the ranks of the elements with this key.
    pub(super) fn ranks_with(&mut self, key: Key<'_>) -> Range<usize> {
        let first = self.partition_point(|it| it.key() < key);
        first
            ..first
                + self.leaf[first - self.start..].iter().take_while(|it| it.key() == key).count()
    }
}

/// An iterator over a range of ranks. It descends from the root once for each leaf.
#[derive(Clone)]
pub(super) struct Iter<'tree> {
    tree: &'tree Tree,
    ranks: Range<usize>,
    /// The rest of the current leaf at each end.
    front: &'tree [Arc<Element>],
    back: &'tree [Arc<Element>],
}

impl<'tree> Iterator for Iter<'tree> {
    type Item = &'tree Arc<Element>;

    fn next(&mut self) -> Option<Self::Item> {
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

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let rank = self.ranks.next_back()?;
        if self.back.is_empty() {
            let (leaf, at) = self.tree.leaf_of(rank);
            self.back = &leaf[..=at];
        }
        self.back.split_off_last()
    }
}

impl ExactSizeIterator for Iter<'_> {}
