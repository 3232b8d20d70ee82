//! Turns the changed nodes of a tree into new pages, and finds the pages that they replace. This reads no page.
//!
//! Neighbouring pages are merged only if one write changes both.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::super::paged::{Garbage, Name, PageWrites, Rule, Shape};
use super::{Base, Element, Node, PageReader, Role, Summary, Tree, is_same_key, pack};

/// A page has room for this many items, however long their names are. Its parent stores a copy of its last name.
const ITEMS_MIN: u64 = 8;

/// A node that fills at most this part of a page is merged with a neighbour that has changed too.
const SPARSE_PART: u64 = 3;

/// Writes one tree of a version.
pub(crate) struct PageWriter<'a> {
    source: PageReader,
    role: Role,
    shape: Shape,
    writes: &'a mut PageWrites,
    next_id: &'a mut u64,
    /// The rows that the new tree no longer needs, by id.
    garbage: BTreeMap<u64, Garbage>,
    buffer: Vec<u8>,
}

impl<'a> PageWriter<'a> {
    pub(crate) fn new(
        source: PageReader,
        role: Role,
        next_id: &'a mut u64,
        writes: &'a mut PageWrites,
    ) -> Self {
        let (shape, garbage) = (source.volume.pager.shape, BTreeMap::new());
        let buffer = Vec::with_capacity(4 << 10);
        Self { source, role, shape, writes, next_id, garbage, buffer }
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
        let mut level = self.write_level(&[new]);
        while level.len() > 1 {
            level = self.write_nodes(self.branches(level), None, None);
        }
        dropped.extend(self.garbage.into_values());
        level.pop().unwrap_or_default()
    }

    /// Writes subtrees of one height. Adjacent changed nodes are packed together, unless each can be a patch.
    fn write_level(&mut self, trees: &[&Tree]) -> Vec<Tree> {
        let (mut level, shape) = (Vec::with_capacity(trees.len() + 1), self.shape);
        let are_packed = |a: &&Tree, b: &&Tree| {
            a.page().or_else(|| b.page()).is_none()
                && (b.base().is_none() || is_sparse(a, shape) || is_sparse(b, shape))
        };
        for run in trees.chunk_by(are_packed) {
            if run[0].page().is_some() {
                level.push(run[0].clone());
                continue;
            }
            let (mut items, mut children) = (Vec::new(), Vec::new());
            for tree in run {
                match tree.node() {
                    Node::Leaf(more) => items.extend_from_slice(more),
                    Node::Branch(more) => children.extend(more),
                }
            }
            let nodes: Vec<_> = if children.is_empty() {
                // Packing can fill a page a little too much. Its next change should not have to split it.
                let slack_bytes = if run.len() == 1 { shape.page_bytes / 4 } else { 0 };
                let stay_together = |a: &_, b: &_| is_same_key(a, b) && Rule::KeyInOneLeaf.holds();
                pack(items, shape.page_bytes + slack_bytes, |it| weight(it, shape), stay_together)
                    .map(Node::Leaf)
                    .collect()
            } else {
                let children = self.write_level(&children);
                self.branches(children)
            };
            // A leaf that is neither split nor merged keeps the summary that its last change has computed.
            let summary = match (run, &nodes[..]) {
                ([leaf], [Node::Leaf(_)]) if leaf.is_in_memory() => leaf.cell.summary.get(),
                _ => None,
            };
            level.extend(self.write_nodes(nodes, run[0].base().map(Arc::as_ref), summary));
        }
        level
    }

    fn branches(&self, children: Vec<Tree>) -> Vec<Node> {
        let shape = self.shape;
        let weight = |child: &Tree| {
            let bytes = child.page().map_or(0, |page| page.entry.len() as u64);
            bytes.min(shape.page_bytes / ITEMS_MIN).max(shape.slot_bytes())
        };
        pack(children, shape.page_bytes, weight, |_, _| false).map(Node::Branch).collect()
    }

    /// Writes the nodes that replace one page. The first or the last may take over that page's base.
    fn write_nodes(
        &mut self,
        nodes: Vec<Node>,
        base: Option<&Base>,
        summary: Option<&Summary>,
    ) -> Vec<Tree> {
        let count = nodes.len();
        let write = |(at, node): (usize, Node)| {
            let encoded = node.encode(self.role, &mut self.buffer);
            let rows = self.store(&encoded, base.filter(|_| at == 0 || at + 1 == count));
            Tree::new_page(node, summary, &encoded, &self.source, self.role, rows, &mut self.buffer)
        };
        nodes.into_iter().enumerate().map(write).collect()
    }

    /// Stores a page, and returns its id and its base. Each row belongs to one page, so only a dropped row can be a base.
    fn store(&mut self, page: &Bytes, base: Option<&Base>) -> (u64, Base) {
        let base = base.filter(|it| self.garbage.get(&it.id).is_some_and(|row| !row.has_children));
        if let Some(same) =
            base.filter(|it| it.page == page && self.source.write_of(it.id).is_none())
        {
            self.garbage.remove(&same.id);
            return (same.id, Base::new(same.id, same.page.clone()));
        }
        let id = *self.next_id;
        *self.next_id += 1;
        let whole = || (page.clone(), Base::new(id, page.clone()));
        let (row, base) = base.and_then(|it| it.patch(page)).unwrap_or_else(whole);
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
        let node = self.cell.node.get();
        if let Some(ids) = self.page_ids() {
            if kept.binary_search(&ids.own).is_ok() {
                return;
            }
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
    if let Some(page) = tree.page() {
        ids.push(page.ids.own);
    } else if let Node::Branch(children) = tree.node() {
        for child in children {
            list_pages(child, ids);
        }
    }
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
