//! Collects many new elements beside a large tree, and adds them together when its nodes are needed.
//!
//! A bulk load only asks whether each key is new. Neither that question nor the comparison with the
//! old tree needs the new nodes, so a command's own copy of the tree never gets them.

use std::sync::{Arc, OnceLock};

use super::{Cell, Edit, Element, Node, Origin, Role, Tree, WIDTH_MAX};

/// A write with at least this many changes collects its new elements. Small trees need fewer.
const BATCH_MIN: usize = 32;

/// A tree with additions that its nodes do not include.
#[derive(Clone)]
pub(super) struct Batch {
    pub(super) base: Tree,
    pub(super) added: Tree,
    role: Role,
}

impl Batch {
    /// Returns the root with all additions. It is not split, so that the height stays.
    pub(super) fn root(&self) -> Node {
        let mut root = self.base.node().clone();
        let purpose = self.base.purpose_of(self.added.len);
        for element in self.added.iter() {
            root.edit(&Edit::adding(Arc::clone(element)), self.role, purpose);
        }
        root
    }

    /// See [`Tree::unloaded`].
    pub(super) fn unloaded(&self) -> Tree {
        Self { base: self.base.unloaded(), ..self.clone() }.into_tree()
    }

    fn into_tree(self) -> Tree {
        let (len, height) = (self.base.len + self.added.len, self.base.cell.height);
        Tree::of_cell(len, Cell::new(Origin::Batch(self), height, OnceLock::new(), None))
    }

    pub(super) fn bound(&self) -> Option<&Arc<Element>> {
        [&self.base, &self.added]
            .into_iter()
            .filter_map(Tree::bound)
            .max_by(|a, b| self.role.order(a, b))
    }
}

impl Tree {
    /// Whether a write with this many changes should use [`Self::add_later`].
    pub(crate) fn prefers_batch(&self, changes: usize) -> bool {
        self.allows_edits() && changes >= (self.len / WIDTH_MAX).clamp(2, BATCH_MIN)
    }

    /// Adds an element whose key is new. This reads no page.
    pub(crate) fn add_later(&mut self, element: Arc<Element>, role: Role) {
        let mut batch = match self.batch() {
            Some(batch) if self.cell.node.get().is_none() => batch.clone(),
            _ => Batch { base: self.completed(), added: Self::default(), role },
        };
        // Without the old cell, the additions are not shared and need no copy.
        self.clone_from(&batch.base);
        let rank = batch.added.partition_point(|it| role.order(it, &element).is_lt());
        batch.added.insert(rank, element);
        *self = batch.into_tree();
    }

    /// Returns an equal tree whose nodes include the additions.
    pub(crate) fn completed(&self) -> Self {
        let mut tree = self.clone();
        if self.batch().is_some() {
            tree.node_mut();
            tree.raise_root();
        }
        tree
    }

    pub(super) fn batch(&self) -> Option<&Batch> {
        if let Origin::Batch(batch) = &self.cell.origin { Some(batch) } else { None }
    }
}
