//! Turns the changed nodes of a tree into new pages, and finds the pages that they replace. This reads no page.
//!
//! Neighbouring pages are merged only if one write changes both.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::super::paged::{Garbage, Name, PageWrites, Rule, Shape};
use super::patch::PatchBuffers;
use super::prefetch::prefetch_bytes;
use super::{Base, Element, Node, PageReader, Role, Summary, Tree, WIDTH_MAX, is_same_key, pack};

/// A page has room for this many items, however long their names are. Its parent stores a copy of its last name.
const ITEMS_MIN: u64 = 8;

/// A node that fills at most this part of a page is merged with a neighbour that has changed too.
const SPARSE_PART: u64 = 3;

/// Writes one tree of a version.
pub(crate) struct PageWriter<'a> {
    source: PageReader,
    shape: Shape,
    writes: &'a mut PageWrites,
    next_id: &'a mut u64,
    /// The rows that the new tree no longer needs, by id.
    garbage: BTreeMap<u64, Garbage>,
    /// The encoding of the current page, and that of its entry.
    page: Vec<u8>,
    entry: Vec<u8>,
    patch_buffers: PatchBuffers,
    has_fingerprints: bool,
    /// Whether the new leaves stay in memory.
    keeps_leaves: bool,
}

impl<'a> PageWriter<'a> {
    pub(crate) fn new(
        source: PageReader,
        next_id: &'a mut u64,
        writes: &'a mut PageWrites,
        keeps_leaves: bool,
    ) -> Self {
        let (shape, garbage) = (source.volume.pager.shape, BTreeMap::new());
        Self {
            source,
            shape,
            writes,
            next_id,
            garbage,
            page: Vec::new(),
            entry: Vec::new(),
            patch_buffers: PatchBuffers::default(),
            has_fingerprints: false,
            keeps_leaves,
        }
    }

    /// Returns `new` as pages. `replaced` has the rows of the last version that it no longer uses. They are added to
    /// `dropped`, unless they become the bases of patches.
    pub(crate) fn write(
        mut self,
        new: &Tree,
        replaced: Vec<Garbage>,
        dropped: &mut Vec<Garbage>,
    ) -> Tree {
        self.garbage = replaced.into_iter().map(|row| (row.id, row)).collect();
        // Like edits, fingerprints would only enlarge the small writes of a volume without tails.
        self.has_fingerprints = self.source.role == Role::Elements
            && self.source.volume.pager.edit_bytes() > 0
            && (self.source.volume.has_tails() || self.garbage.len() > WIDTH_MAX)
            && new.allows_edits()
            && new.summary().has_scanned();
        let mut level = self.write_level(&[new]);
        while level.len() > 1 {
            let nodes = branches(std::mem::take(&mut level), self.shape);
            self.write_nodes(nodes, None, None, &mut level);
        }
        dropped.extend(self.garbage.into_values());
        level.pop().unwrap_or_default()
    }

    /// Writes subtrees of one height. Adjacent changed nodes are packed together, unless each can be a patch.
    fn write_level(&mut self, trees: &[&Tree]) -> Vec<Tree> {
        let (mut level, shape) = (Vec::with_capacity(trees.len() + 1), self.shape);
        let are_packed = |a: &&Tree, b: &&Tree| {
            !a.is_page()
                && !b.is_page()
                && (b.base().is_none() || is_sparse(a, shape) || is_sparse(b, shape))
        };
        for run in trees.chunk_by(are_packed) {
            if run[0].is_page() {
                level.push(run[0].clone());
                continue;
            }
            let (mut items, mut children) = (Vec::new(), Vec::new());
            for tree in run {
                tree.node().prefetch_items();
                match tree.node() {
                    Node::Leaf(more) => items.extend_from_slice(more),
                    Node::Branch(more) => children.extend(more),
                }
            }
            let base = run[0].base().map(Arc::as_ref);
            if children.is_empty() {
                // Packing can fill a page a little too much. Its next change should not have to split it.
                let slack_bytes = if run.len() == 1 { shape.page_bytes / 4 } else { 0 };
                let stay_together = |a: &_, b: &_| is_same_key(a, b) && Rule::KeyInOneLeaf.holds();
                let leaves = pack(
                    items,
                    shape.page_bytes + slack_bytes,
                    |it| weight(it, shape),
                    stay_together,
                );
                let summary = match run {
                    [leaf] if leaf.is_in_memory() => leaf.cell.summary.get(),
                    _ => None,
                };
                self.write_nodes(leaves.map(Node::Leaf), base, summary, &mut level);
            } else {
                let nodes = branches(self.write_level(&children), shape);
                self.write_nodes(nodes, base, None, &mut level);
            }
        }
        level
    }

    /// Writes the nodes that replace one page, and adds them to `level`. The first or the last may
    /// take over that page's base. A single node keeps the `summary` of its last change.
    fn write_nodes(
        &mut self,
        nodes: impl Iterator<Item = Node>,
        base: Option<&Base>,
        summary: Option<&Summary>,
        level: &mut Vec<Tree>,
    ) {
        let mut nodes = nodes.enumerate().peekable();
        while let Some((at, node)) = nodes.next() {
            let is_last = nodes.peek().is_none();
            node.encode(self.source.role, &mut self.page);
            let rows = self.store(if at == 0 || is_last { base } else { None });
            let summary = if at == 0 && is_last { summary } else { None };
            let Self { page, source, entry, has_fingerprints, .. } = self;
            let page = Tree::new_page(node, summary, page, source, rows, *has_fingerprints, entry);
            level.push(if self.keeps_leaves || page.is_branch() { page } else { page.unloaded() });
        }
    }

    /// Stores the current page, and returns its id and its base. Each row belongs to one page, so
    /// only a dropped row can be a base.
    fn store(&mut self, base: Option<&Base>) -> (u64, Base) {
        let page = &self.page[..];
        let base = base.filter(|it| self.garbage.get(&it.id).is_some_and(|row| !row.has_children));
        if let Some(base) = base {
            prefetch_bytes(&base.page);
        }
        if let Some(same) =
            base.filter(|it| it.page == page && self.source.write_of(it.id).is_none())
        {
            self.garbage.remove(&same.id);
            return (same.id, Base::new(same.id, same.page.clone()));
        }
        let id = *self.next_id;
        *self.next_id += 1;
        let whole = || {
            let row = Bytes::copy_from_slice(page);
            (row.clone(), Base::new(id, row))
        };
        let (row, base) =
            base.and_then(|it| it.patch(page, &mut self.patch_buffers)).unwrap_or_else(whole);
        self.garbage.remove(&base.id);
        self.writes.push((self.source.volume.key(Name::Page(id)), Some(row)));
        (id, base)
    }
}

impl Tree {
    /// Lists the rows of the pages that `new` no longer uses. It must have been made by changing a clone of this tree.
    pub(crate) fn list_replaced(&self, new: &Self, rows: &mut Vec<Garbage>) {
        if Arc::ptr_eq(&self.cell, &new.cell) {
            return;
        }
        let mut kept = Vec::new();
        list_pages(new, &mut kept);
        kept.sort_unstable();
        self.retire(&kept, rows);
    }

    fn retire(&self, kept: &[u64], rows: &mut Vec<Garbage>) {
        if kept.binary_search(&self.page_id).is_ok() {
            return;
        }
        let node = if Rule::GarbageIgnoresViews.holds() {
            self.loaded_stored_node()
        } else {
            self.loaded_node()
        };
        if let Some(ids) = self.page_ids() {
            // The new tree cannot refer to a child of a branch that was never read.
            let has_children = self.is_branch() && node.is_none() && Rule::SubtreeIsGarbage.holds();
            rows.extend(Garbage::of(ids, has_children));
        }
        if let Some(Node::Branch(children)) = node {
            for child in children {
                child.retire(kept, rows);
            }
        }
    }
}

/// Lists the pages to which the changed nodes of a tree refer.
fn list_pages(tree: &Tree, ids: &mut Vec<u64>) {
    if tree.is_page() {
        ids.push(tree.page_id);
    } else if let Node::Branch(children) = tree.node() {
        for child in children {
            list_pages(child, ids);
        }
    }
}

fn branches(children: Vec<Tree>, shape: Shape) -> impl Iterator<Item = Node> {
    let weight = move |child: &Tree| {
        let bytes = child.page().map_or(0, |page| page.entry.len() as u64);
        bytes.min(shape.page_bytes / ITEMS_MIN).max(shape.slot_bytes())
    };
    pack(children, shape.page_bytes, weight, |_, _| false).map(Node::Branch)
}

/// The part of a page that an element takes, in bytes.
fn weight(element: &Element, shape: Shape) -> u64 {
    let excess_bytes = (element.name().len() as u64).saturating_sub(shape.page_bytes / ITEMS_MIN);
    (element.bytes() - excess_bytes).max(shape.slot_bytes())
}

fn is_sparse(tree: &Tree, shape: Shape) -> bool {
    let bytes_max = shape.page_bytes / SPARSE_PART;
    match tree.node() {
        node if node.width() as u64 * shape.slot_bytes() > bytes_max => false,
        Node::Leaf(items) => items.iter().map(|it| weight(it, shape)).sum::<u64>() <= bytes_max,
        Node::Branch(_) => true,
    }
}
