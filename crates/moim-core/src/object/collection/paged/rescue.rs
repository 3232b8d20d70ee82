//! Keeps a version readable when a consistent group deletes its volume. The group cannot wait for this node's readers.

use std::sync::{Arc, Weak};

use super::super::tree::{Node, Tree};
use super::inspect::rows_of;
use super::volume::locked;
use super::{Name, PagedVersion, Volume, attempt};

impl PagedVersion {
    /// Registers a reader that cannot start again, such as a backup. The registration ends when the result is dropped.
    pub fn register_reader(&self) -> Arc<Self> {
        let (reader, mut readers) = (Arc::new(self.unloaded()), locked(&self.volume().readers));
        readers.retain(|it| it.strong_count() > 0);
        readers.push(Arc::downgrade(&reader));
        reader
    }

    fn rescue_pages(&self) {
        let mut unread = Vec::from(self.trees.all().map(Tree::unloaded));
        while let Some(tree) = unread.pop() {
            for id in rows_of(&tree) {
                let row = self.volume().read(Name::Page(id));
                locked(&self.pin.rescued).extend(row.map(|row| (id, row)));
            }
            if tree.is_branch()
                && let Node::Branch(children) = tree.node()
            {
                unread.extend_from_slice(children);
            }
        }
    }
}

impl Volume {
    /// Announces the deletion of all its rows. The pages of registered readers move into memory.
    pub fn before_deletion(&self) {
        let readers = std::mem::take(&mut *locked(&self.readers));
        for version in readers.iter().filter_map(Weak::upgrade) {
            // The reader reports an unreadable page when it reaches that page.
            _ = attempt(|| version.rescue_pages());
        }
    }
}
