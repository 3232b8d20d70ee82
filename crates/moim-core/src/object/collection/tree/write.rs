//! Turns the changed nodes of a tree into new pages, and finds the pages that they replace. This reads no page.

use std::sync::Arc;

use super::super::paged::{Garbage, Name, PageWrites, Volume};
use super::{Node, Role, Tree, is_same_key, pack};

/// A branch has room for this many children, however long their separators are.
const CHILDREN_MIN: u64 = 8;

/// Writes the trees of one version.
pub(crate) struct PageWriter<'a> {
    volume: &'a Arc<Volume>,
    writes: &'a mut PageWrites,
    pub(crate) next_id: u64,
    /// The pages that the new version no longer has.
    pub(crate) garbage: Vec<Garbage>,
    /// The old pages that the new pages of the current tree refer to.
    kept: Vec<u64>,
    buffer: Vec<u8>,
}

impl<'a> PageWriter<'a> {
    pub(crate) fn new(volume: &'a Arc<Volume>, next_id: u64, writes: &'a mut PageWrites) -> Self {
        Self {
            volume,
            writes,
            next_id,
            garbage: Vec::new(),
            kept: Vec::new(),
            buffer: Vec::with_capacity(4 << 10),
        }
    }

    /// Returns `new` as pages. It must have been made by changing a clone of `old`, which consists of pages.
    pub(crate) fn write(&mut self, old: &Tree, new: &Tree, role: Role) -> Tree {
        self.kept.clear();
        let mut level = self.write_level(&[new], role);
        while level.len() > 1 {
            level = self.write_branches(level, role);
        }
        self.kept.sort_unstable();
        self.retire(old);
        level.pop().unwrap_or_default()
    }

    /// Writes subtrees of one height. Adjacent changed nodes are packed together.
    fn write_level(&mut self, trees: &[&Tree], role: Role) -> Vec<Tree> {
        let (mut level, shape) = (Vec::with_capacity(trees.len() + 1), self.volume.pager.shape);
        for run in trees.chunk_by(|a, b| a.page().is_none() && b.page().is_none()) {
            if let Some(page) = run[0].page() {
                self.kept.push(page.id);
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
            if children.is_empty() {
                let leaves = pack(
                    items,
                    shape.page_bytes,
                    |it| it.bytes().max(shape.slot_bytes()),
                    is_same_key,
                );
                level.extend(leaves.map(|items| self.write_node(Node::Leaf(items), role)));
            } else {
                let children = self.write_level(&children, role);
                level.extend(self.write_branches(children, role));
            }
        }
        level
    }

    fn write_branches(&mut self, children: Vec<Tree>, role: Role) -> Vec<Tree> {
        let shape = self.volume.pager.shape;
        let weight = |child: &Tree| {
            let bytes = child.page().map_or(0, |page| page.entry.len() as u64);
            bytes.min(shape.page_bytes / CHILDREN_MIN).max(shape.slot_bytes())
        };
        let branches = pack(children, shape.page_bytes, weight, |_, _| false);
        branches.map(|children| self.write_node(Node::Branch(children), role)).collect()
    }

    fn write_node(&mut self, node: Node, role: Role) -> Tree {
        let (tree, encoded) =
            Tree::new_page(node, role, (self.volume, self.next_id), &mut self.buffer);
        self.writes.push((self.volume.key(Name::Page(self.next_id)), Some(encoded)));
        self.next_id += 1;
        tree
    }

    fn retire(&mut self, old: &Tree) {
        let Some((id, is_branch)) =
            old.page_id().filter(|(id, _)| self.kept.binary_search(id).is_err())
        else {
            return;
        };
        // The new tree cannot refer to a child of a branch that was never read.
        let node = old.cell.node.get();
        self.garbage.push(Garbage { id, has_children: is_branch && node.is_none() });
        if let Some(Node::Branch(children)) = node {
            for child in children {
                self.retire(child);
            }
        }
    }
}
