//! Gives all elements of a tree the same write, without reading its pages. A renamed collection needs that.
//!
//! The version of the volume records the write in a *label*. Older pages get that write when they are read.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BufMut;

use super::super::element::WriteId;
use super::super::paged::Miss;
use super::{Element, Node, PageReader, Reference, Tree, edits};
use crate::clock::Hlc;
use crate::codec::{DecodeError, Put, Reader};
use crate::object::encoding::{actor, put_actor};

/// The write of all elements in the pages with an id below `end_id`.
#[derive(Debug)]
pub(crate) struct Label {
    write: WriteId,
    end_id: u64,
}

impl Label {
    pub(super) fn write_of(&self, page_id: u64) -> Option<WriteId> {
        (page_id < self.end_id).then_some(self.write)
    }

    pub(crate) fn put(label: Option<&Self>, out: &mut Vec<u8>) {
        out.push(label.is_some().into());
        if let Some(Self { write, end_id }) = label {
            out.put_varint(*end_id);
            out.put_u64(write.time.as_u64());
            put_actor(out, write.actor);
        }
    }

    pub(crate) fn take(reader: &mut Reader) -> Result<Option<Arc<Self>>, DecodeError> {
        if reader.count("flag of a label", 1)? == 0 {
            return Ok(None);
        }
        let end_id = reader.varint("end of a label")?;
        let time = Hlc::from_u64(reader.u64("time of a label")?);
        Ok(Some(Arc::new(Self { write: WriteId { time, actor: actor(reader)? }, end_id })))
    }
}

/// Labels a changed tree and then its stored version, so that the two still share their cells.
pub(crate) struct Labeller {
    pub(crate) label: Arc<Label>,
    /// The pages to which the changed tree refers, by id.
    shared: BTreeMap<u64, Tree>,
}

impl Labeller {
    /// All pages of the trees must have an id below `end_id`.
    pub(in crate::object::collection) fn new(write: WriteId, end_id: u64) -> Self {
        Self { label: Arc::new(Label { write, end_id }), shared: BTreeMap::new() }
    }

    /// Returns the page in a new cell. `node` is the page's own.
    fn label_page(&self, tree: &Tree, old: &Reference, node: Option<Node>) -> Tree {
        let write = self.label.write;
        let source = PageReader { label: Some(Arc::clone(&self.label)), ..old.page.source.clone() };
        let edits = edits::labelled(&old.edits, write).unwrap_or_else(|_| Miss::Unreadable.raise());
        let summary = tree.summary().with_write(Some(write));
        let page = old.page.with_node(&source, node);
        Tree::of_page(
            tree.len,
            Reference { page, bound: Arc::clone(&old.bound), edits },
            Some(summary),
        )
    }

    /// Visits only the nodes that are not pages. No two elements may have the same key.
    pub(crate) fn label_changed(&mut self, tree: &Tree) -> Tree {
        if let Some(reference) = tree.reference() {
            let labelled = self.label_page(tree, reference, None);
            self.shared.insert(tree.page_id, labelled.clone());
            return labelled;
        }
        let id = self.label.write;
        Tree::of(match tree.node() {
            Node::Leaf(items) => Node::Leaf(
                items.iter().map(|it| Arc::new(Element::clone(it).labelled(id))).collect(),
            ),
            Node::Branch(children) => {
                Node::Branch(children.iter().map(|it| self.label_changed(it)).collect())
            }
        })
    }

    /// The result serves only to find the pages that the changed tree has dropped.
    pub(crate) fn label_stored(&self, tree: &Tree) -> Tree {
        if let Some(shared) = tree.page().and_then(|page| self.shared.get(&page.ids.own)) {
            return shared.clone();
        }
        let node = match tree.loaded_stored_node() {
            Some(Node::Branch(children)) => {
                Some(Node::Branch(children.iter().map(|it| self.label_stored(it)).collect()))
            }
            Some(Node::Leaf(_)) | None => None,
        };
        match tree.reference() {
            Some(reference) => self.label_page(tree, reference, node),
            None => node.map_or_else(|| tree.clone(), Tree::of),
        }
    }
}
